//! `haclusterd join`: makes this host a member of a cluster.

pub(in crate::cli) mod member;

use super::{init, new_node};
use crate::cli::change::new_vip;
use crate::cli::output::print;
use crate::cli::{FAILED, NodeArgs, Paths};
use crate::config::edit::{self, Shared};
use crate::config::file::{replace_config, write_config};
use crate::config::{self, Config, NewNode, Node, Vip};
use crate::engine::membership;
use crate::io::cloud;
use crate::io::cluster::join::{Joined, NodeRequest, join};
use crate::io::sys::local;
use haclusterd_proto::Role;
use haclusterd_proto::settings::Settings;
use haclusterd_proto::token::{Token, TokenError};
use member::Member;
use std::io::Read;
use std::net::SocketAddr;
use std::path::Path;

const TOKEN_VARIABLE: &str = "HACLUSTERD_TOKEN";
const WHERE_FROM: &str = "`haclusterd token create` on a member prints the whole command with a token";
/// Maximum number of bytes read from a token file. A token has 41 characters.
const MAX_TOKEN_FILE: u64 = 4096;

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Args {
    /// Host name or address of any member of the cluster [default port: 7946]
    #[arg(value_name = "MEMBER[:PORT]", value_parser = crate::cli::config_parser(str::parse::<Member>))]
    pub peer: Member,
    /// File with the token from `haclusterd token create`, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<String>,
    /// Then run the daemon, in the foreground
    #[arg(long)]
    pub run: bool,
    #[command(flatten)]
    pub node: NodeArgs,
}

/// Exit code if the member cannot be reached.
pub(in crate::cli) const UNREACHABLE: u8 = 10;

/// An exit code, and the message to print.
pub(in crate::cli) type Failure = (u8, String);

pub(in crate::cli) fn run(args: &Args, paths: &Paths) -> u8 {
    args.node.warn_if_missing();
    if let Err((code, message)) = join_cluster(args, paths) {
        print::error(&message);
        return code;
    }
    if args.run {
        return crate::cli::run(crate::cli::RunArgs::default(), paths);
    }
    print::text("The daemon starts with: systemctl start haclusterd\n");
    0
}

/// Joins the cluster, and writes the configuration. Does not start the daemon.
pub(in crate::cli) fn join_cluster(args: &Args, paths: &Paths) -> Result<(), Failure> {
    let failed = |message: String| (FAILED, message);
    // These need no network, so that a mistake does not use up the token.
    new_node::refuse_used_host(paths, !args.node.use_config).map_err(failed)?;
    let token = read_token(args.token_file.as_deref()).map_err(failed)?;
    let mut first_failure = None;
    for peer in args.peer.addresses().map_err(|message| (UNREACHABLE, message))? {
        match join_through(peer, &token, args, paths) {
            Err(failure @ (UNREACHABLE, _)) => drop(first_failure.get_or_insert(failure)),
            result => return result,
        }
    }
    first_failure.map_or(Ok(()), Err)
}

fn join_through(peer: SocketAddr, token: &Token, args: &Args, paths: &Paths) -> Result<(), Failure> {
    let failed = |message: String| (FAILED, message);
    let new_node = args.node.new_node(vec![peer]).map_err(failed)?;
    let config = match &new_node {
        // The cluster's VIPs and timers are not known yet.
        Some(new_node) => Config::parse(&new_node.to_toml(Some("")), &paths.config),
        // A hook may name a VIP of the cluster settings.
        None => Config::load(&paths.config, None).or_else(|error| {
            let own = config::read(&paths.config).map(|file| Shared::extract(&file))?;
            Config::load(&paths.config, Some(&Settings { version: 1, text: own })).map_err(|_| error)
        }),
    };
    let Node { name, role, listen, second_listen, .. } =
        config.map_err(|error| failed(error.to_string()))?.node;
    let request = NodeRequest { name, role, listen, state_dir: paths.state_dir.clone() };
    let second = second_listen.filter(|second| local::is_source_to(second.ip(), peer.ip()));
    let bind = SocketAddr::new(second.unwrap_or(listen).ip(), 0);
    let (joined, seeds) = ask_member(peer, bind, token, request)?;
    finish(args, paths, &joined, new_node, seeds).map_err(failed)
}

/// Asks `peer` to add this node. Returns its answer, and the seeds for the next start.
pub(in crate::cli) fn ask_member(
    peer: SocketAddr,
    bind: SocketAddr,
    token: &Token,
    request: NodeRequest,
) -> Result<(Joined, Vec<SocketAddr>), Failure> {
    let listen = request.listen;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| (FAILED, error.to_string()))?;
    let joined = crate::cli::output::prompt::waiting(&format!("for {peer}"), || {
        runtime.block_on(join(peer, bind, token, request))
    });
    let joined = joined.map_err(|error| (error.exit_code(), error.to_string()))?;
    let seeds = joined.peers.iter().copied().filter(|peer| *peer != listen).take(8).collect();
    Ok((joined, seeds))
}

/// Adds the addresses of the cluster's members to an existing configuration file, unless it has some. Returns the new text,
/// and whether it was written.
fn add_seeds(path: &Path, seeds: &[SocketAddr]) -> (String, Result<(), String>) {
    let line = format!("seeds = {:?}\n", seeds.iter().map(ToString::to_string).collect::<Vec<_>>());
    let text = match config::read(path) {
        Ok(text) => text,
        Err(error) => return (line, Err(error.to_string())),
    };
    let has_seeds = text.lines().any(|line| line.trim_start().starts_with("seeds"));
    let text = if has_seeds { text } else { text.replacen("[node]\n", &format!("[node]\n{line}"), 1) };
    let written = replace_config(path, &text);
    (text, written)
}

pub(in crate::cli) fn read_token(file: Option<&str>) -> Result<Token, String> {
    let text = match file {
        Some("-") => read_from("standard input", std::io::stdin())?,
        Some(path) => {
            let opened = std::fs::File::open(Path::new(path)).map_err(|error| format!("{path}: {error}"))?;
            read_from(path, opened)?
        }
        None => std::env::var(TOKEN_VARIABLE).map_err(|_| {
            format!(
                "no join token: {WHERE_FROM}; pass it with --token-file FILE (- for standard input), or in {TOKEN_VARIABLE}"
            )
        })?,
    };
    token_in(&text).map_err(|error| format!("invalid join token: {error}; {WHERE_FROM}"))
}

/// Finds the token in a text, which may also have quotes, or be the whole output of `token create`.
fn token_in(text: &str) -> Result<Token, TokenError> {
    let text = text.to_ascii_lowercase();
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '.');
    let found = words.filter_map(|word| Some((word.parse::<Token>().ok()?, word)));
    let mut found: Vec<(Token, &str)> = found.collect();
    found.dedup_by_key(|(_, word)| *word);
    match found.pop() {
        Some((token, _)) if found.is_empty() => Ok(token),
        _ => text.parse(),
    }
}

fn read_from(name: &str, source: impl Read) -> Result<String, String> {
    let mut bytes = Vec::new();
    source.take(MAX_TOKEN_FILE).read_to_end(&mut bytes).map_err(|error| format!("{name}: {error}"))?;
    config::decode(bytes).map_err(|_| format!("{name} is not a text with a join token; {WHERE_FROM}"))
}

/// `[cluster]` and `[[vip]]` for the new node's file. With routes or rules there, 0.2.0 would ignore later changes of them.
fn copy_for_file(config: &Config) -> String {
    let mut config = config.clone();
    for vip in &mut config.vips {
        vip.routes.clear();
        vip.rules.clear();
    }
    config.shared_toml()
}

/// Writes the configuration file, checks it, and prints the result.
fn finish(
    args: &Args,
    paths: &Paths,
    joined: &Joined,
    new_node: Option<NewNode>,
    seeds: Vec<SocketAddr>,
) -> Result<(), String> {
    let settings = Some(&joined.document.settings).filter(|settings| settings.version > 0);
    let (text, written) = match new_node {
        Some(new_node) => {
            // The VIPs are known now, and may be on another network than the member. Any interface will do to read them.
            let draft = NewNode { interface: Some("eth0".into()), ..new_node.clone() };
            let draft = Config::parse_with(&draft.to_toml(Some(&joined.settings)), &paths.config, settings);
            // With cluster settings, the offer only says whether the operator works with files.
            let copy = draft.as_ref().ok().filter(|_| settings.is_some() && !joined.settings.is_empty());
            let shared = copy.map_or_else(|| joined.settings.clone(), copy_for_file);
            let vips: Vec<_> = draft.iter().flat_map(|config| &config.vips).flat_map(Vip::ips).collect();
            let second_listen = args.node.second_for(&vips, new_node.listen);
            let interface = args.node.interface_for(vips, new_node.listen);
            let text = NewNode { seeds, interface, second_listen, ..new_node }
                .to_toml_beside(Some(&shared), &joined.document.settings.text);
            let written = write_config(&paths.config, &text);
            (text, written)
        }
        None => add_seeds(&paths.config, &seeds),
    };
    written.map_err(|error| {
        format!(
            "joined the cluster, but {error}\nWrite this text to {} yourself:\n{text}",
            paths.config.display()
        )
    })?;
    init::note_applied(&text, &paths.state_dir)?;
    let mut config = Config::parse_with(&text, &paths.config, settings).map_err(|error| {
        format!(
            "joined the cluster, but the daemon cannot start before you correct the configuration:\n{error}"
        )
    })?;
    config.find_interfaces(&local::networks().unwrap_or_default());
    let differences = |settings: &Settings| {
        edit::differences(&Shared::of_file(&text, &paths.config).ok()?, &settings.text).ok()
    };
    let unused = settings
        .and_then(differences)
        .into_iter()
        .flatten()
        .map(|line| format!("{line}; the cluster settings count"));
    for warning in cloud::missing(&config).into_iter().chain(config.lacks.clone()).chain(unused) {
        print::error(&format!("warning: {warning}"));
    }
    new_node::warn_if_fleeting(&config.node);
    // Those that are placed by their subnet are in `lacks`.
    for vip in config.vips.iter().filter(|vip| config.node.role == Role::Member && !vip.is_placed_by_subnet())
    {
        for address in
            vip.addresses.iter().filter(|address| address.net.prefix_len() < address.net.max_prefix_len())
        {
            if let Some(on) = vip.link_of(address).filter(|name| *name != "lo") {
                new_vip::warn_of_subnets(&[address.net], on);
            }
        }
    }
    if !args.node.vip.is_empty() {
        print::error("warning: --vip was ignored, because the VIPs come from the cluster");
    }
    print::text(&format!(
        "{} joined cluster {}\n{}{}",
        joined.document.name_of(joined.identity.node),
        joined.document.cluster.to_string().chars().take(8).collect::<String>(),
        new_node::describe(&config.node, paths),
        describe_voters(joined, config.cluster.voters_max)
    ));
    Ok(())
}

/// The present voters, and what the new node changes about them.
fn describe_voters(joined: &Joined, voters_max: usize) -> String {
    let document = &joined.document;
    let mut names: Vec<String> = document.voters.voters.iter().map(|node| document.name_of(*node)).collect();
    names.sort_unstable();

    let change = match membership::displaced_voter(document, joined.identity.node, voters_max) {
        Some(voter) => format!("this witness takes the vote of {} once it runs", document.name_of(voter)),
        None if names.len() < voters_max => format!("the cluster adds running nodes up to {voters_max}"),
        None => "this node gets no vote".into(),
    };
    format!("voters: {}; {change}\n", names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "hacl1.aaaaaaaa.aaaaaaaaaaaaaaaaaaaaaaaaaa";

    #[test]
    fn token_is_found_in_files_as_people_save_them() {
        let wide: Vec<u8> =
            format!("\u{feff}{TOKEN}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let texts = [
            format!("\u{feff}{TOKEN}\r\n"),
            format!("\"{TOKEN}\"\n\n"),
            TOKEN.to_uppercase(),
            format!(
                "Run this on the new node:\n\necho {TOKEN} | haclusterd join 10.0.0.11:7946 --token-file -\n"
            ),
        ];
        for bytes in texts.into_iter().map(String::into_bytes).chain([wide]) {
            let text = read_from("file", bytes.as_slice()).unwrap();
            assert_eq!(token_in(&text).unwrap().to_string(), TOKEN, "{text:?}");
        }
    }

    #[test]
    fn two_tokens_or_a_part_of_one_are_refused() {
        assert!(token_in(&format!("{TOKEN}\n{}\n", TOKEN.replacen("aaaa", "bbbb", 1))).is_err());
        assert!(token_in(&TOKEN[..30]).is_err());
    }
}
