//! Tips for a mistyped command line. clap suggests the most similar word, but `reset` is no substitute for `restart`.

use super::Cli;
use crate::io::cluster::join::token_file;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Error, Parser};
use std::ffi::OsString;

/// The only options that can come before a command. Each has a value.
const GLOBAL_OPTIONS: [&str; 3] = ["--config", "--state-dir", "--socket"];

/// Commands of any level that destroy something, and options that turn off a safeguard.
const NEVER_SUGGESTED: &[&str] = &[
    "leave",
    "migrate",
    "recover",
    "remove",
    "reset",
    "revoke",
    "rotate-key",
    "undo",
    "--force",
    "--others-powered-off",
    "--powered-off",
    "--replace",
    "--yes",
];

/// Commands that people guess, and the tip for them.
const GUESSES: &[(&[&str], &str)] = &[
    (&["restart"], "to restart the daemon: systemctl restart haclusterd"),
    (&["start"], "to start the daemon: systemctl start haclusterd"),
    (&["stop", "shutdown"], "to stop the daemon: systemctl stop haclusterd"),
    (
        &[
            "vip move",
            "vip failover",
            "vip switch",
            "failover",
            "switchover",
            "takeover",
            "promote",
            "relocate",
        ],
        "to move a VIP: haclusterd move VIP NODE",
    ),
    (
        &["drain", "maintenance", "pause", "demote", "release", "reboot"],
        "to hand over this node's VIPs: haclusterd standby",
    ),
    (&["resume", "undrain", "online"], "to let this node own VIPs again: haclusterd unstandby"),
    (
        &["refresh", "reread", "config reload", "settings reload"],
        "to apply this node's file: haclusterd reload",
    ),
    (&["validate", "config check", "config test"], "to check this node's file: haclusterd check"),
    (&["edit", "config edit", "settings set"], "to change the cluster settings: haclusterd settings edit"),
    (
        &["repair", "recover", "restore", "leader"],
        "to see the owners, the problems and their remedies: haclusterd status",
    ),
    (&["log", "logs"], "to see what has happened: haclusterd events"),
    (&["node", "nodes", "peers"], "to list the nodes: haclusterd members"),
    (&["vip show", "vip status"], "to list the VIPs: haclusterd vip list"),
    (&["token new", "token renew"], "to create a token: haclusterd token create"),
    (&["voter reset"], "to let the cluster choose the voters: haclusterd voter auto"),
    (&["version"], "to print the version: haclusterd --version"),
];

/// Parses the command line. The error has only harmless tips.
pub(super) fn parse(words: &[OsString]) -> Result<Cli, Error> {
    if has_misplaced_token(words) {
        let tip = "a join token cannot be an argument, because all users of this host can read those; run: \
                   echo TOKEN | haclusterd join MEMBER --token-file -\n";
        return Err(Error::raw(ErrorKind::InvalidValue, tip));
    }

    Cli::try_parse_from(words).map_err(|mut error| {
        remove_harmful_tips(&mut error);
        if error.kind() == ErrorKind::InvalidSubcommand
            && let Some(tip) = tip_for_guess(words)
        {
            error.remove(ContextKind::SuggestedSubcommand);
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        }
        error
    })
}

/// Any other error would show the token, and a name server would get it as a host's name. `token revoke` may have one.
fn has_misplaced_token(words: &[OsString]) -> bool {
    !words.iter().any(|word| word == "revoke")
        && words.iter().any(|word| token_file::token_in(&word.to_string_lossy()).is_ok())
}

fn remove_harmful_tips(error: &mut Error) {
    if let Some(ContextValue::Strings(mut names)) = error.remove(ContextKind::SuggestedSubcommand) {
        names.retain(|name| !NEVER_SUGGESTED.contains(&name.as_str()));
        if names.is_empty() {
            // Without any tip, this would leave an empty line.
            error.remove(ContextKind::Suggested);
        } else {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(names));
        }
    }
    if let Some(ContextValue::String(option)) = error.get(ContextKind::SuggestedArg)
        && NEVER_SUGGESTED.contains(&option.as_str())
    {
        error.remove(ContextKind::SuggestedArg);
        // The usage line has the suggested option too.
        error.remove(ContextKind::Usage);
    }
}

fn tip_for_guess(words: &[OsString]) -> Option<&'static str> {
    let positions = command_positions(words);
    let typed: String =
        positions.iter().map(|at| words[*at].to_string_lossy().to_lowercase() + " ").collect();
    let is_typed = |guess: &&str| typed.starts_with(&format!("{guess} "));
    GUESSES.iter().find(|(guesses, _)| guesses.iter().any(is_typed)).map(|(_, tip)| *tip)
}

/// The positions of all words except the program's name, options, and the values of global options.
fn command_positions(words: &[OsString]) -> Vec<usize> {
    let is_option = |at: usize| words[at].as_encoded_bytes().starts_with(b"-");
    let is_value = |at: usize| GLOBAL_OPTIONS.iter().any(|option| words[at - 1] == *option);
    (1..words.len()).filter(|at| !is_option(*at) && !is_value(*at)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `None`: the command line is valid.
    fn error_of(line: &str) -> Option<Error> {
        parse(&format!("haclusterd {line}").split(' ').map(OsString::from).collect::<Vec<_>>()).err()
    }

    #[test]
    fn no_tip_destroys_something() {
        let lines = [
            "restart",
            "rest",
            "remote",
            "lease",
            "rotate",
            "vip move",
            "vip rename",
            "voter move",
            "voter discover",
            "token invoke",
            "settings und",
            "standby --for 1h",
        ];
        for line in lines {
            let text = error_of(line).unwrap().to_string();
            assert!(!NEVER_SUGGESTED.iter().any(|word| text.contains(word)), "{text}");
        }
    }

    #[test]
    fn token_in_the_wrong_place_is_recognized_and_not_shown() {
        let token = "hacl1.aaaaaaaa.aaaaaaaaaaaaaaaaaaaaaaaaaa";
        for start in
            ["join ", "join lb1 ", "join lb1 --token ", "join lb1 --token-file ", "join lb1 --token="]
        {
            let text = error_of(&format!("{start}{token}")).unwrap().to_string();
            assert!(text.contains("--token-file -") && !text.contains(token), "{text}");
        }
        assert!(error_of("join hacl1.example.com").is_none());
    }

    #[test]
    fn harmless_words_are_still_suggested() {
        for (line, tip) in [("stauts", "'status'"), ("vip lst", "'list'"), ("standby --wiat", "'--wait'")] {
            assert!(error_of(line).unwrap().to_string().contains(tip), "{line}");
        }
    }

    #[test]
    fn each_guess_gets_a_command_that_exists() {
        for (guesses, tip) in GUESSES {
            for guess in *guesses {
                let error = error_of(&format!("--socket /s {guess} web")).unwrap();
                assert!(error.to_string().contains(tip) && error.exit_code() == 2, "{error}");
            }
            if let Some((_, command)) = tip.split_once(": haclusterd ") {
                assert!(error_of(command).is_none_or(|error| error.exit_code() == 0), "{tip}");
            }
        }
    }
}
