//! `haclusterd doctor --cloud`: proves before a failure that the cloud would move the VIPs.

use super::{OK, PROBLEMS_FOUND};
use crate::cli::change::orders::{has_arrived, wait_for_move};
use crate::cli::output::{print, table};
use crate::cli::setup::running;
use crate::cli::{ANSWER_TIMEOUT, absent, ask, fail};
use crate::config::Config;
use crate::io::api::control;
use crate::io::cloud::{self, Step};
use haclusterd_proto::Role;
use haclusterd_proto::control::{
    Health, Member, MemberState, NodeCommand, Request, Response, Snapshot, Vip, VipState,
};
use haclusterd_proto::problem::Code;
use std::path::Path;
use std::time::{Duration, Instant};

/// A move ends by itself after this number of seconds, in case the command is interrupted.
const MOVE_SECONDS: u32 = 300;
/// Other nodes connect to a moved VIP, and report within this time if that fails.
const OBSERVATION_TIME: Duration = Duration::from_secs(10);

/// Prints the results, and counts the failures.
#[derive(Default)]
struct Report {
    failures: usize,
}

impl Report {
    fn heading(text: &str) {
        print::text(&format!("\n{}\n", table::printable(text)));
    }

    fn line(&mut self, name: &str, took: Option<Duration>, result: &Result<String, String>) {
        self.failures += usize::from(result.is_err());
        let word = if result.is_ok() { "ok" } else { "FAILED" };
        let (Ok(text) | Err(text)) = result;
        let took = took.map(|took| format!(" ({:.2} s)", took.as_secs_f64())).unwrap_or_default();
        print::text(&(table::printable(&format!("  {word:6}  {name}: {text}{took}")) + "\n"));
    }
}

pub(super) fn run(config: &Config, moves: bool, socket: &Path) -> u8 {
    if config.vips.iter().all(|vip| vip.announce.cloud().is_none()) {
        let found = cloud::missing(config).pop();
        return fail(&found.unwrap_or_else(|| "no VIP has the key cloud; see docs/guide/cloud.md".into()));
    }
    print::text(&format!("haclusterd {} on {}\n", crate::release::VERSION, config.node.name));
    let mut report = Report::default();
    let snapshot = control::snapshot(socket, ANSWER_TIMEOUT);
    let is_witness = snapshot.as_ref().is_ok_and(|it| it.cluster.witnesses.contains(&it.node));
    if config.node.role == Role::Witness || is_witness {
        Report::heading("this node is a witness, which needs no access to the cloud");
    } else if let Err(error) = try_api(config, socket, &mut report) {
        return fail(&error);
    }
    match &snapshot {
        Ok(snapshot) => {
            for vip in snapshot.vips.iter().filter(|vip| vip.cloud.is_some()) {
                show_nodes(vip, snapshot, &mut report);
            }
        }
        Err(error) if moves => return fail(&absent::describe(error)),
        Err(error) => {
            Report::heading(&format!("nothing is known of other nodes: {}", absent::describe(error)))
        }
    }
    if moves && report.failures > 0 {
        Report::heading("no VIP is moved until these problems are fixed");
    } else if let (true, Ok(snapshot)) = (moves, &snapshot) {
        for vip in snapshot.vips.iter().filter(|vip| vip.cloud.is_some()) {
            move_around(vip, snapshot, socket, &mut report);
        }
    }
    Report::heading(match report.failures {
        0 if moves => "no problems found",
        0 if snapshot.is_err() => "no problems found on this host; run this again when the daemon runs",
        0 => "no problems found; for a real move, which interrupts clients, add --move",
        _ => {
            "problems found; after you have fixed a node's access, `haclusterd clear-failures` there checks it again"
        }
    });
    if report.failures == 0 { OK } else { PROBLEMS_FOUND }
}

fn try_api(config: &Config, socket: &Path, report: &mut Report) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let environment = runtime.block_on(running::environment(socket));
    runtime.block_on(cloud::trial(config, environment, |vip, cloud, ip, steps| {
        Report::heading(&format!("{vip}: {ip} on {cloud}, from this host"));
        for Step { name, took, result } in steps {
            report.line(name, Some(took), &result);
        }
    }));
    runtime.shutdown_background();
    Ok(())
}

/// The members that may own the VIP, except those in standby.
fn candidates<'a>(vip: &'a Vip, snapshot: &'a Snapshot) -> impl Iterator<Item = &'a Member> {
    snapshot.members.iter().filter(|member| {
        let is_witness = member.role == Role::Witness || snapshot.cluster.witnesses.contains(&member.name);
        let is_allowed = vip.only.is_empty() || vip.only.contains(&member.name);
        !is_witness && is_allowed && !member.standby && member.state != MemberState::Left
    })
}

/// Shows what the daemons have found in their own checks.
fn show_nodes(vip: &Vip, snapshot: &Snapshot, report: &mut Report) {
    let Some(cloud) = &vip.cloud else { return };
    Report::heading(&format!("{}: as the daemons report it", vip.name));
    for Member { name, state, .. } in candidates(vip, snapshot) {
        let result = if *state != MemberState::Alive {
            Err("no adverts are received from it".into())
        } else if vip.owner.as_ref() == Some(name) {
            owner_result(vip)
        } else if cloud.unable.contains(name) {
            Err(cloud_error(name, &vip.name, snapshot).unwrap_or("its check of the API fails".into()))
        } else {
            Ok("it reports no problem".into())
        };
        report.line(name, None, &result);
    }
}

/// Why the node could not move the VIP in its cloud.
fn cloud_error(node: &str, vip: &str, snapshot: &Snapshot) -> Option<String> {
    let problems = snapshot.summary().problems.into_iter();
    let of_node = problems.filter(|it| it.is(Code::CloudUnusable) && it.subject.as_deref() == Some(node));
    of_node.map(|problem| problem.text).find(|text| text.split(' ').any(|word| word == vip))
}

/// Whether the VIP works on its owner.
fn owner_result(vip: &Vip) -> Result<String, String> {
    let Some(cloud) = &vip.cloud else { return Err("no cloud moves it".into()) };
    match &cloud.error {
        Some(error) => Err(error.clone()),
        None if !cloud.routes_to_owner => Err(format!("{} has not followed yet", cloud.kind)),
        None if vip.state != VipState::Active => Err(vip.reason.clone()),
        None if cloud.is_missed => {
            Err("other nodes cannot connect to the VIP, and no client is served; check the firewall rules"
                .into())
        }
        None => Ok(format!("{} routes to it", cloud.kind)),
    }
}

/// Moves the VIP to each other candidate and back to its owner. Then the election decides again.
fn move_around(vip: &Vip, snapshot: &Snapshot, socket: &Path, report: &mut Report) {
    Report::heading(&format!("{}: real moves", vip.name));
    let Some(owner) = &vip.owner else { return report.line("owner", None, &Err("there is none".into())) };
    if let Some(node) = &vip.moved_to {
        let text =
            format!("an operator has moved it to {node}; first run `haclusterd move {} auto`", vip.name);
        return report.line("owner", None, &Err(text));
    }
    let has_role = |member: &&Member| {
        let passes =
            |role: &str| member.checks.iter().any(|it| it.name == role && it.health != Health::Failed);
        vip.role.as_deref().is_none_or(passes)
    };
    let others: Vec<&String> =
        candidates(vip, snapshot).filter(has_role).map(|it| &it.name).filter(|it| *it != owner).collect();
    if others.is_empty() {
        return report.line("nodes", None, &Err("no other node could own it".into()));
    }
    print::text(&table::printable(&format!(
        "  each move is watched for {} s; if you interrupt this, the move lasts {MOVE_SECONDS} s, or until `haclusterd move {} auto`",
        OBSERVATION_TIME.as_secs(),
        vip.name
    )));
    print::text("\n");
    for node in others.into_iter().chain([owner]) {
        let began = Instant::now();
        let result = move_to(&vip.name, node, socket);
        let took = began.elapsed();
        report.line(
            &format!("to {node}"),
            Some(took),
            &result.and_then(|()| observe(&vip.name, node, socket)),
        );
    }
    if let Err(error) = request_move(&vip.name, None, None, socket) {
        report.line("end", None, &Err(format!("{error}; run `haclusterd move {} auto`", vip.name)));
    }
}

fn request_move(vip: &str, to: Option<&str>, for_s: Option<u32>, socket: &Path) -> Result<(), String> {
    let request = Request::Node(NodeCommand::Move { vip: vip.into(), to: to.map(str::to_owned), for_s });
    match control::ask(socket, &request, ask::CHANGE_TIMEOUT) {
        Ok(Response::Error(reason)) => Err(reason),
        Ok(_) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

fn move_to(name: &str, node: &str, socket: &Path) -> Result<(), String> {
    let request = || request_move(name, Some(node), Some(MOVE_SECONDS), socket);
    request()?;
    let is_over = |snapshot: &Snapshot| {
        let has_failed =
            |vip: &Vip| vip.cloud.as_ref().is_some_and(|it| it.unable.iter().any(|it| it == node));
        let has_moved = |vip: &Vip| vip.owner.as_deref() == Some(node) && has_arrived(vip);
        snapshot.vips.iter().any(|vip| vip.name == name && (has_moved(vip) || has_failed(vip)))
    };
    let waited = wait_for_move(socket, Some((name, node)), is_over, || drop(request()));
    waited.map_err(|_| "the daemon does not answer")?;
    // The daemon knows why a node cannot take the VIP.
    request()
}

/// Whether the VIP works on the node, once other nodes have tried it.
fn observe(name: &str, node: &str, socket: &Path) -> Result<String, String> {
    std::thread::sleep(OBSERVATION_TIME);
    let snapshot = control::snapshot(socket, ANSWER_TIMEOUT).map_err(|error| error.to_string())?;
    let vip = snapshot.vips.iter().find(|vip| vip.name == name && vip.owner.as_deref() == Some(node));
    owner_result(vip.ok_or("the VIP is not there; run `haclusterd events`")?)
}
