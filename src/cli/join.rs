//! `haclusterd join`: makes this host a member of a cluster.

use super::{FAILED, NodeArgs, Paths, print};
use crate::config::file::{replace_config, write_config};
use crate::config::{self, Config, NewNode, Node, Vip};
use crate::io::join::{Joined, NodeRequest, join};
use crate::io::{cloud, identity};
use haclusterd_proto::token::Token;
use std::io::Read;
use std::net::SocketAddr;
use std::path::Path;

const TOKEN_VARIABLE: &str = "HACLUSTERD_TOKEN";
/// Maximum number of bytes read from a token file. A token has 41 characters.
const MAX_TOKEN_FILE: u64 = 4096;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Address of any member of the cluster [default port: 7946]
    #[arg(value_name = "MEMBER[:PORT]", value_parser = super::config_parser(config::address))]
    pub peer: SocketAddr,
    /// File with the join token, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<String>,
    /// Then run the daemon, in the foreground
    #[arg(long)]
    pub run: bool,
    #[command(flatten)]
    pub node: NodeArgs,
}

/// An exit code, and the message to print.
pub(super) type Failure = (u8, String);

pub(super) fn run(args: &Args, paths: &Paths) -> u8 {
    args.node.warn_if_missing();
    if let Err((code, message)) = join_cluster(args, paths) {
        print::error(&message);
        return code;
    }
    if args.run {
        return super::run(super::RunArgs::default(), paths);
    }
    print::text("The daemon starts with: systemctl start haclusterd\n");
    0
}

/// Joins the cluster, and writes the configuration. Does not start the daemon.
pub(super) fn join_cluster(args: &Args, paths: &Paths) -> Result<(), Failure> {
    let failed = |message: String| (FAILED, message);
    let (token, new_node, Node { name, role, listen, .. }) = prepare(args, paths).map_err(failed)?;
    let request = NodeRequest { name, role, listen, state_dir: paths.state_dir.clone() };
    let bind = SocketAddr::new(listen.ip(), 0);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| failed(error.to_string()))?;
    let joined = super::prompt::waiting(&format!("for {}", args.peer), || {
        runtime.block_on(join(args.peer, bind, &token, request))
    });
    let joined = joined.map_err(|error| (error.exit_code(), error.to_string()))?;
    drop(runtime);
    let seeds = joined.peers.iter().copied().filter(|peer| *peer != listen).take(8).collect();
    finish(args, paths, &joined, new_node, seeds).map_err(failed)
}

/// Makes the checks that need no network, so that a mistake does not use up the token.
fn prepare(args: &Args, paths: &Paths) -> Result<(Token, Option<NewNode>, Node), String> {
    let new_node = args.node.new_node(vec![args.peer])?;
    let config = match &new_node {
        // The cluster's VIPs and timers are not known yet.
        Some(new_node) => Config::parse(&new_node.to_toml(Some("")), &paths.config),
        None => Config::load(&paths.config, None),
    };
    let node = config.map_err(|error| error.to_string())?.node;
    if new_node.is_some() && paths.config.symlink_metadata().is_ok() {
        return Err(format!(
            "{} already exists, and was not changed: move it away, or choose another file with --config",
            paths.config.display()
        ));
    }
    args.node.missing_interface().map_or(Ok(()), |name| {
        Err(format!(
            "interface {name} does not exist: create it, or correct --interface; the token was not used"
        ))
    })?;
    identity::refuse_existing(&paths.state_dir).map_err(|error| error.to_string())?;
    Ok((read_token(args.token_file.as_deref())?, new_node, node))
}

/// Adds the addresses of the cluster's members to an existing configuration file, unless it has some. Returns the new text,
/// and whether it was written.
fn add_seeds(path: &Path, seeds: &[SocketAddr]) -> (String, Result<(), String>) {
    let line = format!("seeds = {:?}\n", seeds.iter().map(ToString::to_string).collect::<Vec<_>>());
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) => return (line, Err(format!("{}: {error}", path.display()))),
    };
    let has_seeds = text.lines().any(|line| line.trim_start().starts_with("seeds"));
    let text = if has_seeds { text } else { text.replacen("[node]\n", &format!("[node]\n{line}"), 1) };
    let written = replace_config(path, &text);
    (text, written)
}

fn read_token(file: Option<&str>) -> Result<Token, String> {
    let text = match file {
        Some("-") => read_from("standard input", std::io::stdin())?,
        Some(path) => {
            let opened = std::fs::File::open(Path::new(path)).map_err(|error| format!("{path}: {error}"))?;
            read_from(path, opened)?
        }
        None => std::env::var(TOKEN_VARIABLE).map_err(|_| {
            format!("no join token: use --token-file FILE (- for standard input), or set {TOKEN_VARIABLE}")
        })?,
    };
    text.trim().parse().map_err(|error| format!("invalid join token: {error}"))
}

fn read_from(name: &str, source: impl Read) -> Result<String, String> {
    let mut text = String::new();
    source.take(MAX_TOKEN_FILE).read_to_string(&mut text).map_err(|error| format!("{name}: {error}"))?;
    Ok(text)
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
            // The VIPs are known now, and may be on another network than the member.
            let draft =
                Config::parse_with(&new_node.to_toml(Some(&joined.settings)), &paths.config, settings);
            let interface = args.node.interface_for(
                draft.iter().flat_map(|config| &config.vips).flat_map(Vip::ips),
                new_node.listen,
            );
            let text = NewNode { seeds, interface, ..new_node }.to_toml(Some(&joined.settings));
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
    let config = Config::parse_with(&text, &paths.config, settings).map_err(|error| {
        format!(
            "joined the cluster, but the daemon cannot start before you correct the configuration:\n{error}"
        )
    })?;
    cloud::missing(&config).iter().for_each(|warning| print::error(&format!("warning: {warning}")));
    if !args.node.vip.is_empty() {
        print::error("warning: --vip was ignored, because the VIPs come from the cluster");
    }
    print::text(&format!(
        "{} joined cluster {}\n{}",
        joined.document.name_of(joined.identity.node),
        joined.document.cluster.to_string().chars().take(8).collect::<String>(),
        super::new_node::describe(&config.node, paths)
    ));
    Ok(())
}
