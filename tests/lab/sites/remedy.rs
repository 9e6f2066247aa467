//! Finds the haclusterd commands in the `fix` of a problem, and runs them.

use crate::lab::Lab;
use std::fmt;

/// Commands that change nothing. Their exit codes describe the cluster.
const QUESTIONS: [&str; 7] = ["check", "doctor", "events", "explain", "members", "simulate", "status"];

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Remedy {
    /// The host on which to run it.
    pub host: usize,
    words: Vec<String>,
}

/// The number in a name such as `lb2`.
pub fn host_named(name: &str) -> Option<usize> {
    name.strip_prefix("lb")?.parse().ok()
}

impl Remedy {
    /// The commands in a fix that this host has printed, except those with a placeholder.
    pub fn all_in(fix: &str, printed_on: usize) -> Vec<Remedy> {
        let mut all = Vec::new();
        for clause in fix.split("; ") {
            let (condition, commands) = clause.rsplit_once(": ").unwrap_or(("", clause));
            let named = condition.split("on ").skip(1).find_map(|rest| host_named(rest.get(..3)?));
            let Some(command) = commands.strip_prefix("haclusterd ") else { continue };
            if !command.contains(char::is_uppercase) {
                let words = command.split(' ').filter(|word| *word != "--watch").map(str::to_owned);
                all.push(Remedy { host: named.unwrap_or(printed_on), words: words.collect() });
            }
        }
        all
    }

    pub fn is_question(&self) -> bool {
        QUESTIONS.contains(&self.words[0].as_str()) || self.has("--help")
    }

    /// Returns false if the command is only meant for hosts that are off, and one of them runs. `contacts`: the hosts that
    /// the command's host reaches.
    pub fn applies(&self, running: &[usize], contacts: &[usize]) -> bool {
        if !running.contains(&self.host) {
            return false;
        }
        if self.words[0] == "remove" {
            return !self
                .words
                .iter()
                .filter_map(|word| host_named(word))
                .any(|host| running.contains(&host));
        }
        !self.has("--others-powered-off") || running.iter().all(|host| contacts.contains(host))
    }

    /// Runs the command. The error is its refusal.
    pub fn run(&self, lab: &Lab) -> Result<(), String> {
        let done = lab.nodes[self.host - 1].run(&self.words.iter().map(String::as_str).collect::<Vec<_>>());
        if done.status.success() || self.is_question() && !done.stdout.is_empty() {
            return Ok(());
        }
        Err(String::from_utf8_lossy(&done.stderr).trim().to_owned())
    }

    fn has(&self, option: &str) -> bool {
        self.words.iter().any(|word| word == option)
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "`{}` on lb{}", self.words.join(" "), self.host)
    }
}

#[test]
fn commands_are_found_with_their_hosts() {
    for (fix, found) in [
        ("haclusterd move web lb2", "`move web lb2` on lb1"),
        (
            "on lb3: systemctl start haclusterd; if it is lost for good: haclusterd remove lb3",
            "`remove lb3` on lb1",
        ),
        ("on lb2: repair that, and test it: haclusterd check --run", "`check --run` on lb2"),
        ("haclusterd move web NODE --force", ""),
    ] {
        assert_eq!(Remedy::all_in(fix, 1).iter().map(Remedy::to_string).collect::<String>(), found);
    }
}
