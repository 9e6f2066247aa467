//! `haclusterd token`: join tokens.

mod stopped;

use super::voter;
use crate::cli::output::table::{self, Cell};
use crate::cli::output::{human, print};
use crate::cli::unit;
use crate::cli::{Paths, ask};
use crate::config::{self, Kind};
use crate::io::api::control;
use crate::io::cluster::identity::random;
use crate::io::cluster::state;
use clap::Subcommand;
use haclusterd_proto::Role;
use haclusterd_proto::control::{Request, Response, Snapshot, TokenRequest, TokenSummary};
use haclusterd_proto::token::{NEVER, UNLIMITED};
use haclusterd_proto::token::{Token, TokenId};
use std::path::Path;
use std::time::Duration;
use stopped::Stopped;

const HEADER: [&str; 6] = ["ID", "STATE", "USES", "NODE", "ROLE", "EXPIRES"];

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum Command {
    /// Create a join token, and print the command that a new node runs with it.
    #[command(after_help = "\
A node that can decide alone needs no daemon for this: the only voter, or one of
two. The token can then be used once its daemon runs.

Example: haclusterd token create --node lb2

Exit codes:
  0  done
  1  refused, or too few voters answer
  3  the daemon does not answer")]
    Create(Create),
    /// Print a token for a cluster that does not exist yet.
    #[command(after_help = "\
This needs no daemon, and stores nothing. A cluster that `join --create-with` or
`init --token-file` creates with the token accepts it until it is revoked.

Example: haclusterd token generate

Exit codes:
  0  done")]
    Generate,
    /// List the join tokens. Used, expired and revoked ones stay listed for a day.
    #[command(after_help = "\
Example: haclusterd token list

Exit codes:
  0  done
  3  the daemon does not answer")]
    List {
        /// Format: table or json
        #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT", hide_possible_values = true)]
        output: print::Output,
    },
    /// Revoke a join token. Nodes that joined with it stay members.
    #[command(after_help = "\
This needs a running daemon if another voter knows the token.

Example: haclusterd token revoke ID

Exit codes:
  0  done
  1  refused, for example because there is no such token
  3  the daemon does not answer")]
    Revoke {
        /// ID of the token, as `haclusterd token list` shows it
        id: TokenId,
    },
}

#[derive(Debug, Clone, clap::Args)]
pub(in crate::cli) struct Create {
    /// How long the token is valid, or never to let it last until it is revoked
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = crate::cli::config_parser(lifetime))]
    ttl: Duration,
    /// Number of nodes that can join with it, or unlimited
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = uses)]
    uses: u32,
    /// Only let a node with this name join [default: any name]
    #[arg(long, value_name = "NAME", value_parser = crate::cli::config_parser(config::name))]
    node: Option<String>,
    /// Role of the new node: member or witness
    #[arg(long, default_value = "member", value_parser = crate::cli::config_parser(str::parse::<Role>))]
    role: Role,
    /// First remove this lost node, and let a host join with its name and role
    #[arg(long, value_name = "NAME", conflicts_with_all = ["ttl", "node", "uses", "role", "quiet"], add = crate::cli::complete::nodes())]
    replace: Option<String>,
    #[command(flatten)]
    answers: voter::Answers,
    /// Print only the token
    #[arg(short, long)]
    quiet: bool,
}

fn lifetime(text: &str) -> Result<Duration, humantime::DurationError> {
    if text == "never" { Ok(Duration::from_secs(NEVER)) } else { humantime::parse_duration(text) }
}

fn uses(text: &str) -> Result<u32, std::num::ParseIntError> {
    if text == "unlimited" { Ok(UNLIMITED) } else { text.parse() }
}

fn describe_uses(uses: u32) -> String {
    if uses == UNLIMITED { "unlimited".into() } else { uses.to_string() }
}

fn is_lasting(token: &TokenSummary) -> bool {
    token.expires_s.unsigned_abs() > NEVER / 2
}

pub(in crate::cli) fn run(command: &Command, paths: &Paths) -> u8 {
    let result = match command {
        Command::Create(args) => create(args, paths),
        Command::Generate => Ok(format!("{}\n", Token { id: TokenId(random()), secret: random() })),
        Command::List { output } => {
            let tokens = Stopped::find(paths).map_or_else(|| tokens(&paths.socket), |node| Ok(node.list()));
            tokens.map(|tokens| list(&tokens, *output))
        }
        Command::Revoke { id } => change(paths, TokenRequest::Revoke { id: *id }).map(|text| text + "\n"),
    };
    ask::print_or_fail(result)
}

/// Has the daemon make a change, or makes it in the state directory. Returns the answer.
fn change(paths: &Paths, request: TokenRequest) -> Result<String, u8> {
    match Stopped::find(paths) {
        Some(node) => node.change(request).map_err(|error| crate::cli::fail(&error)),
        None => ask::request_change(&paths.socket, &Request::Tokens(request), ask::CHANGE_TIMEOUT),
    }
}

/// Has the cluster create a token.
///
/// # Errors
/// Returns the exit code, after printing the reason.
pub(in crate::cli) fn request(socket: &Path, request: TokenRequest) -> Result<Token, u8> {
    let text = ask::request_change(socket, &Request::Tokens(request), ask::CHANGE_TIMEOUT)?;
    text.parse().map_err(|error| crate::cli::fail(&error))
}

/// The tokens of the cluster. Fails like [`request`].
pub(in crate::cli) fn tokens(socket: &Path) -> Result<Vec<TokenSummary>, u8> {
    ask::request(socket, &Request::Tokens(TokenRequest::List), crate::cli::ANSWER_TIMEOUT, |response| {
        match response {
            Response::Tokens(tokens) => Some(tokens),
            _ => None,
        }
    })
}

/// Warns of each token that can still be used, or revokes it. The node `name` has the keys of all tokens, not only of its own.
pub(in crate::cli) fn after_removal(name: &str, must_revoke: bool, socket: &Path) {
    for token in tokens(socket).unwrap_or_default().iter().filter(|token| token.state == "ready") {
        let Ok(id) = token.id.parse() else { continue };
        let revoke = Request::Tokens(TokenRequest::Revoke { id });
        if must_revoke && ask::request_change(socket, &revoke, ask::CHANGE_TIMEOUT).is_ok() {
            print::text(&format!("token {id} is revoked, because {name} could join again with it\n"));
            if is_lasting(token) {
                print::error(
                    "warning: new hosts cannot join until they get another token: haclusterd token create --ttl never --uses unlimited",
                );
            }
        } else {
            print::error(&format!(
                "{name} may know the valid token {id}; if you do not trust that host, run `haclusterd token revoke {id}`"
            ));
        }
    }
}

fn create(args: &Create, paths: &Paths) -> Result<String, u8> {
    if let Some(name) = &args.replace {
        let role = role_of(name, &ask::snapshot(&paths.socket, None)?).ok_or_else(|| {
            crate::cli::fail(&format!("there is no member {name}; see `haclusterd members`"))
        })?;
        return match voter::remove(&voter::Remove::named(name, &args.answers), &paths.socket) {
            0 => create(&Create { replace: None, node: Some(name.clone()), role, ..args.clone() }, paths),
            code => Err(code),
        };
    }
    let Create { ttl, uses, node, role, quiet, .. } = args;
    let wanted = TokenRequest::Create { ttl_s: ttl.as_secs(), uses: *uses, node: node.clone(), role: *role };
    let token: Token = change(paths, wanted)?.parse().map_err(|error| crate::cli::fail(&error))?;
    if *quiet {
        return Ok(format!("{token}\n"));
    }
    let config = paths.load().map_err(|error| crate::cli::fail(&error))?;
    // This node may be a witness.
    let members = control::snapshot(&paths.socket, crate::cli::ANSWER_TIMEOUT)
        .map(|snapshot| snapshot.members)
        .unwrap_or_default();
    let nginx = config.checks.iter().any(|check| matches!(check.kind, Kind::Nginx(_)))
        || members.iter().flat_map(|member| &member.checks).any(|check| check.name == "nginx");
    // The new node gets the checks of the cluster settings anyway.
    let shared = state::load_settings(&paths.state_dir).is_some_and(|settings| {
        config::ParsedSettings::of_text(&settings.text).is_ok_and(|parsed| parsed.has_check_of_kind("nginx"))
    });
    Ok(instructions(args, &token, config.node.listen, nginx && !shared)
        + advice(*role, &config.cluster.managed_from))
}

/// A witness often runs on a host that is trusted less than the members.
fn advice(role: Role, managed_from: &[String]) -> &'static str {
    if role != Role::Witness || !managed_from.is_empty() {
        return "";
    }
    "\nA witness can change the VIPs, routes and checks of all nodes. To limit that, list the\n\
     trusted nodes as managed_from in [cluster]: haclusterd settings edit\n"
}

/// The role of a member. A voter is also known if this daemon has never been in contact with it.
fn role_of(name: &String, snapshot: &Snapshot) -> Option<Role> {
    let role = snapshot.members.iter().find(|member| member.name == *name).map(|member| member.role);
    role.or(snapshot.cluster.witnesses.contains(name).then_some(Role::Witness)).or(snapshot
        .cluster
        .voters
        .contains(name)
        .then_some(Role::Member))
}

/// Returns the command that joins with `token`. `nginx`: it needs `--nginx`.
fn instructions(args: &Create, token: &Token, member: std::net::SocketAddr, nginx: bool) -> String {
    let name = args.node.as_ref().map(|name| format!(" --name {name}")).unwrap_or_default();
    let sudo = crate::cli::output::sudo::prefix();
    // The new host is probably set up like this one.
    let start = if unit::exists() { format!(" && {sudo}systemctl start haclusterd") } else { String::new() };
    let role = match args.role {
        Role::Member if nginx => " --nginx",
        Role::Member => "",
        Role::Witness => " --role witness",
    };
    format!(
        "Run this on the new node:\n\n\
         echo {token} | {sudo}haclusterd join {member} --token-file -{name}{role}{start}\n\n\
         Valid for: {}. Number of nodes: {}. To revoke the token: haclusterd token revoke {}\n",
        if args.ttl.as_secs() >= NEVER {
            "ever".into()
        } else {
            humantime::format_duration(args.ttl).to_string()
        },
        describe_uses(args.uses),
        token.id
    )
}

fn list(tokens: &[TokenSummary], output: print::Output) -> String {
    if output == print::Output::Json {
        return print::json(&tokens);
    }
    let mut rows = vec![HEADER.map(Cell::from).to_vec()];
    for token in tokens {
        let node = token.node.clone().unwrap_or_else(|| "any".into());
        let uses = describe_uses(token.uses_left);
        let expires = if is_lasting(token) { "never".into() } else { human::remaining(token.expires_s) };
        let cells = [token.id.clone(), token.state.clone(), uses, node, token.role.to_string(), expires];
        rows.push(cells.map(Cell::from).to_vec());
    }
    table::render(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_for_a_witness_advises_managed_from_until_it_is_set() {
        assert!(advice(Role::Witness, &[]).contains("managed_from"));
        assert_eq!([advice(Role::Witness, &["lb1".into()]), advice(Role::Member, &[])], ["", ""]);
    }
}
