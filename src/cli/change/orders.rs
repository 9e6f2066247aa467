//! `haclusterd standby`, `unstandby`, `move` and `reload`.

use super::{disks, effect, settings};
use crate::cli::output::print;
use crate::cli::output::prompt::{CANCELED, Confirmation};
use crate::cli::output::table::printable;
use crate::cli::show::{explain, simulate, status};
use crate::cli::{ANSWER_TIMEOUT, ask, complete, fail, no_daemon};
use crate::io::api::control;
use haclusterd_proto::control::{NodeCommand, Request, Response, Snapshot, Vip};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// A command waits for a cloud until this time has passed.
const CLOUD_TIMEOUT: Duration = Duration::from_secs(120);
/// An error of the cloud only ends that wait if it lasts this long.
const CLOUD_PATIENCE: Duration = Duration::from_secs(10);

/// Time that the new owner's service gets to start, for example by a hook, before `standby --wait` warns.
const SERVICE_PATIENCE: Duration = Duration::from_secs(10);

/// In place of a node's name: ends a move, so that the priorities decide again.
const AUTO: &str = "auto";

/// The node for which a command is meant.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Target {
    /// Name of the node [default: this one]
    #[arg(add = complete::nodes())]
    node: Option<String>,
}

impl Target {
    /// Sends the command, prints the result, waits for its effect, and returns the exit code.
    pub(crate) fn send(&self, command: NodeCommand, socket: &Path) -> u8 {
        let node = self.node.as_deref();
        let code = ask::request_and_print(socket, &ask::on(node, Request::Node(command)), ANSWER_TIMEOUT);
        effect::after(code, node, socket)
    }
}

/// Hand over all VIPs of a node, and let it own none until `unstandby`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The node still votes. It stays in standby after a restart, too. If a VIP would have no
owner once its host is stopped, this prints DO NOT STOP. On a terminal, it asks first.

Example: haclusterd standby --wait && reboot

Exit codes:
  0  done, and the host can be stopped
  1  refused, or a VIP has no new owner within 30 s (120 s in a slow cloud)
  2  the node is in standby, but its host must not be stopped
  3  the daemon does not answer")]
pub(in crate::cli) struct Standby {
    #[command(flatten)]
    target: Target,
    /// Wait until other nodes own its VIPs, and until it has drained all connections
    #[arg(long)]
    wait: bool,
    /// Like --wait, but wait for connections at most this long [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = crate::cli::config_parser(humantime::parse_duration))]
    timeout: Option<Duration>,
    /// Continue even if a VIP then has no owner, or loses HTTPS
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

impl Standby {
    fn waits(&self) -> bool {
        self.wait || self.timeout.is_some()
    }
}

/// Move a VIP to a node, whatever the priorities and preferences are.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
If the node fails later, another one takes over. The node gets the VIP back when
it is healthy, until the move ends: after the time in --for, or with the next
move. A move outlasts restarts and upgrades. It ranks before the VIP's `prefer`,
but not before its `only` or `role`.

With --force, all nodes also ignore the hosts outside the cluster that answer for
the VIP now, even after the move has ended. Use that only for an ARP proxy.

Example: haclusterd move 10.0.0.100 lb2 --for 1h

Exit codes:
  0  the node owns the VIP
  1  refused, not stored, or not done within 30 s (120 s in a slow cloud)
  3  the daemon does not answer")]
pub(in crate::cli) struct Move {
    /// Name or address of the VIP
    #[arg(add = complete::vips())]
    vip: String,
    /// Name of the node, or `auto` to let preferences and priorities decide again
    #[arg(add = complete::nodes())]
    node: String,
    /// End the move after this time, for example 1h
    #[arg(long = "for", value_name = "TIME", value_parser = crate::cli::config_parser(humantime::parse_duration))]
    lasts: Option<Duration>,
    /// Move it even if that node's ports are closed or its disk is full, or the cloud's API fails
    #[arg(long)]
    force: bool,
}

pub(in crate::cli) fn standby(args: &Standby, socket: &Path) -> u8 {
    let node = args.target.node.as_deref();
    let name = match ask::snapshot(socket, None) {
        Ok(snapshot) => node.map_or(snapshot.node, str::to_owned),
        Err(code) => return code,
    };

    let earlier_warning = simulate::outage_without(&name, socket);
    if let Some(warning) = &earlier_warning
        && !args.force
        && !args.confirmation.agrees(&format!("{}\nPut it in standby anyway?", printable(warning)))
    {
        return fail(&CANCELED);
    }

    let code = effect::after(enter_standby(args, socket), node, socket);
    if code == 0 && args.waits() {
        print_owners(None, socket);
    }
    match code {
        0 if earlier_warning.is_some() || args.waits() => judge_stop(&name, earlier_warning, socket),
        code => code,
    }
}

/// Says if the host of a node in standby must not be stopped, and returns the exit code. Only the state after the handover
/// counts, because another node may have failed or become ready meanwhile.
fn judge_stop(name: &str, earlier_warning: Option<String>, socket: &Path) -> u8 {
    let began = Instant::now();
    let warning = loop {
        let forecast = match simulate::forecast(vec![name.to_owned()], socket) {
            Ok(forecast) => forecast,
            Err(code) => return code,
        };

        let warning = simulate::outage(name, &forecast);
        if earlier_warning.is_some() {
            // A stop takes nothing from a VIP that has lost its owner by this command, as with `--force`.
            let has_lost_one = forecast.vips.iter().any(|vip| vip.owner.is_none() && vip.new_owner.is_none());
            break if has_lost_one { warning.or(earlier_warning) } else { warning };
        }
        if warning.is_none() || began.elapsed() >= SERVICE_PATIENCE {
            break warning;
        }
        std::thread::sleep(ask::POLL_INTERVAL);
    };

    let Some(warning) = warning else { return 0 };
    print::error(&printable(&warning));
    simulate::UNOWNED
}

fn enter_standby(args: &Standby, socket: &Path) -> u8 {
    let node = args.target.node.as_deref();
    if let Err(code) = wait_for_voters(socket) {
        return code;
    }
    let request = ask::on(node, Request::Node(NodeCommand::Standby { on: true, force: args.force }));
    let text = match ask::request_change(socket, &request, ask::CHANGE_TIMEOUT) {
        Ok(text) => text,
        Err(code) => return code,
    };
    let is_handed_over = |snapshot: &Snapshot| {
        let name = node.unwrap_or(&snapshot.node);
        snapshot.members.iter().any(|member| member.name == name && member.vips.is_empty())
            && snapshot
                .vips
                .iter()
                .all(|vip| vip.owner.as_ref().map_or(args.force, |owner| owner != name && has_arrived(vip)))
    };
    if !args.waits() {
        return ask::succeed(&text);
    }
    let began = Instant::now();
    match wait_for_move(socket, None, is_handed_over, || ()) {
        Ok(Some(_)) => match wait_for_connections(socket, node, began, args.timeout) {
            Ok(()) => ask::succeed(&text),
            Err(code) => code,
        },
        Ok(None) => fail(&format!(
            "{text}; but not all VIPs have a new owner after {} s: see `haclusterd status`",
            began.elapsed().as_secs()
        )),
        Err(code) => code,
    }
}

/// Waits until VIPs can move again after a change of the voters. Another node could not wait that long with its answer.
fn wait_for_voters(socket: &Path) -> Result<(), u8> {
    if ask::snapshot(socket, None)?.cluster.voters_settling {
        ask::wait_until(socket, "the new voters have settled", |now| !now.cluster.voters_settling, || ())?;
    }
    Ok(())
}

/// Like [`ask::wait_until`], but waits longer while a cloud is carrying out a move. `to`: the only VIP that counts, and its node.
pub(in crate::cli) fn wait_for_move(
    socket: &Path,
    to: Option<(&str, &str)>,
    is_done: impl Fn(&Snapshot) -> bool,
    repeat: impl Fn(),
) -> Result<Option<Snapshot>, u8> {
    let is_under_way = |vip: &Vip| {
        let counts = |owner| to.is_none_or(|to| to == (vip.name.as_str(), owner));
        vip.owner.as_deref().is_some_and(counts)
            && !has_arrived(vip)
            && vip.cloud.as_ref().is_some_and(|it| it.error.is_none())
    };
    let (began, limit) = (Instant::now(), Cell::new(ask::CHANGE_TIMEOUT));
    let limit = |now: &Snapshot| {
        if now.vips.iter().any(is_under_way) {
            limit.set((began.elapsed() + CLOUD_PATIENCE).clamp(ask::CHANGE_TIMEOUT, CLOUD_TIMEOUT));
        }
        limit.get()
    };
    let what = to.map_or("other nodes own the VIPs".into(), |(vip, node)| format!("{node} has {vip}"));
    ask::wait_within(socket, &what, is_done, repeat, limit)
}

/// False while a cloud has not followed the owner.
pub(in crate::cli) fn has_arrived(vip: &Vip) -> bool {
    vip.cloud.as_ref().is_none_or(|cloud| cloud.routes_to_owner)
}

/// Waits until the node has finished the connections of all VIPs, and prints how many are left. The daemon limits this time
/// (`finish` in `[[vip]]`). `timeout` counts from `began`.
fn wait_for_connections(
    socket: &Path,
    node: Option<&str>,
    began: Instant,
    timeout: Option<Duration>,
) -> Result<(), u8> {
    let mut printed = Vec::new();
    let mut has_explained = false;
    loop {
        let snapshot = ask::snapshot(socket, node)?;
        let finishing = snapshot.vips.iter().map(|vip| (&vip.name, &vip.finishing));
        let here = finishing.flat_map(|(vip, all)| all.iter().map(move |one| (vip, one)));
        let here = here.filter(|(_, finishing)| finishing.node == snapshot.node);
        if !has_explained
            && here.clone().any(|(_, finishing)| finishing.connections > Some(0) || finishing.http3)
        {
            has_explained = true;
            explain_wait(&snapshot.node, socket);
        }

        let lines: Vec<String> = here
            .map(|(vip, finishing)| format!("{} of {vip}", status::describe_finishing(finishing)))
            .collect();
        if lines.is_empty() {
            return Ok(());
        }
        if lines != printed {
            print::text(&lines.iter().map(|line| printable(line) + "\n").collect::<String>());
            printed = lines;
        }
        if let Some(timeout) = timeout
            && began.elapsed() >= timeout
        {
            let timeout = humantime::format_duration(timeout);
            print::text(&format!("stopped waiting after {timeout}; the remaining connections stay open\n"));
            return Ok(());
        }
        std::thread::sleep(ask::POLL_INTERVAL);
    }
}

/// A daemon that does not run, or ends meanwhile, has nothing to hand over. One that hangs must not delay the proxy for long.
pub(in crate::cli) fn hand_over(socket: &Path) -> u8 {
    const TIMEOUT: Duration = Duration::from_secs(10);

    match control::ask(socket, &Request::HandOver, TIMEOUT) {
        Ok(Response::Done(text)) => print::text(&format!("{text}\n")),
        Ok(Response::Error(why)) => return fail(&why),
        Ok(_) => return fail(&"unexpected answer"),
        Err(error) => print::text(&format!("nothing to wait for: {error}\n")),
    }
    0
}

/// Says how the wait ends, because some connections never end by themselves.
fn explain_wait(node: &str, socket: &Path) {
    let mut note = "note: connections that are still open after the VIP's `finish` are reset".to_owned();
    if checks_nginx(socket) {
        note += &format!("; a reload of nginx on {node} ends HTTP/2 and gRPC connections sooner");
    }
    print::error(&printable(&note));
}

fn checks_nginx(socket: &Path) -> bool {
    let Ok(Response::Config(tables)) = control::ask(socket, &Request::Config, ANSWER_TIMEOUT) else {
        return false;
    };
    let mut values = tables.iter().filter(|table| table.table == "check").flat_map(|table| &table.values);
    values.any(|one| one.key == "kind" && one.value.trim_matches('"') == "nginx")
}

pub(in crate::cli) fn reload(force: settings::Force, socket: &Path) -> u8 {
    let before = match ask::snapshot(socket, None) {
        Ok(snapshot) => snapshot,
        Err(code) => return code,
    };
    let code = ask::request_and_print(socket, &force.wrap(Request::Reload), ask::CHANGE_TIMEOUT);
    // A node whose file must change too follows later, so this is no reason to fail.
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    while Instant::now() < deadline
        && let Ok(now) = control::snapshot(socket, ANSWER_TIMEOUT)
        && now.cluster.settings_version != before.cluster.settings_version
    {
        if settings::is_used_by_all(&now) {
            for warning in now.warnings.iter().filter(|warning| !before.warnings.contains(warning)) {
                print::error(&format!("warning: {}", printable(warning)));
            }
            break;
        }
        std::thread::sleep(ask::POLL_INTERVAL);
    }
    effect::after(code, None, socket)
}

pub(in crate::cli) fn move_vip(args: &Move, socket: &Path) -> u8 {
    let code = effect::after(request_move(args, socket), Some(&args.node), socket);
    if code == 0 {
        print_owners(Some(&args.vip), socket);
    }
    code
}

/// Says where a VIP is now, or where all are. The change is made, so a daemon that no longer answers is no error.
fn print_owners(only: Option<&str>, socket: &Path) {
    let Ok(snapshot) = control::snapshot(socket, ANSWER_TIMEOUT) else { return };
    let vips = match only {
        Some(_) => explain::find(&snapshot, only).map(std::slice::from_ref).unwrap_or_default(),
        None => &snapshot.vips,
    };

    let mut by_owner: BTreeMap<Option<&str>, Vec<&str>> = BTreeMap::new();
    for vip in vips {
        by_owner.entry(vip.owner.as_deref()).or_default().push(&vip.name);
    }
    for (owner, names) in by_owner {
        let subject = match names.len() {
            1 => format!("{} is", names[0]),
            2..=4 => format!("{} are", names.join(", ")),
            count => format!("{count} VIPs are"),
        };
        print::text(&(printable(&format!("{subject} now on {}", owner.unwrap_or("no node"))) + "\n"));
    }
}

fn request_move(args: &Move, socket: &Path) -> u8 {
    let snapshot = match control::snapshot(socket, ANSWER_TIMEOUT) {
        Ok(snapshot) => snapshot,
        Err(error) => return no_daemon(&error),
    };
    let vip = match explain::find(&snapshot, Some(&args.vip)) {
        Ok(vip) => vip.name.clone(),
        Err(reason) => return fail(&reason),
    };

    let to = (args.node != AUTO).then(|| args.node.clone());
    if let Some(to) = &to
        && !args.force
        && let Some(problem) = disks::lasting(|| disks::problem_of(to, &snapshot, socket))
    {
        return fail(&format!(
            "{vip} was not moved: {problem}; to move it only until the daemon there restarts, add --force"
        ));
    }

    let for_s = args.lasts.map(|span| u32::try_from(span.as_secs()).unwrap_or(u32::MAX).max(1));
    let request = Request::Node(match to.clone() {
        Some(to) if args.force => NodeCommand::ForcedMove { vip: vip.clone(), to, for_s },
        to => NodeCommand::Move { vip: vip.clone(), to, for_s },
    });
    let is_moved = |snapshot: &Snapshot| {
        snapshot.vips.iter().any(|one| one.name == vip && one.owner == to && has_arrived(one))
    };
    // The request is repeated, because the daemon's message to the other nodes may have been lost.
    let repeat = || drop(control::ask(socket, &request, ask::CHANGE_TIMEOUT));
    let began = Instant::now();
    match ask::request_change(socket, &request, ask::CHANGE_TIMEOUT) {
        Err(code) => code,
        Ok(text) if to.is_none() => confirm_move(&text, &vip, None, &snapshot, socket),
        Ok(text) => match wait_for_move(socket, Some((&vip, &args.node)), is_moved, repeat) {
            Ok(Some(_)) => confirm_move(&text, &vip, to.as_deref(), &snapshot, socket),
            Ok(None)
                if ask::snapshot(socket, None)
                    .is_ok_and(|now| now.vips.iter().any(|one| one.name == vip && one.owner == to)) =>
            {
                fail(&format!(
                    "{} owns {vip}, but the cloud has not followed yet: see `haclusterd status`",
                    args.node
                ))
            }
            Ok(None) => cancel_move(socket, &vip, &args.node, &request, began.elapsed()),
            Err(code) => code,
        },
    }
}

/// Prints the result of a move that is done, and returns the exit code. It fails if a node could not store its part.
fn confirm_move(text: &str, vip: &str, to: Option<&str>, before: &Snapshot, socket: &Path) -> u8 {
    let mut storing = Vec::from_iter(to);

    // The target of the last move must store its end. If that was its only one, it deletes the file, which needs no room.
    let target_of = |name: &str| before.vips.iter().find(|one| one.name == name)?.moved_to.as_deref();
    if let Some(last) = target_of(vip)
        && before.vips.iter().any(|other| other.name != vip && other.moved_to.as_deref() == Some(last))
    {
        storing.push(last);
    }

    match disks::lasting(|| storing.iter().find_map(|node| disks::problem_of(node, before, socket))) {
        Some(problem) => fail(&format!("{text}, but a restart of a daemon will undo that: {problem}")),
        None => ask::succeed(text),
    }
}

/// Cancels a move that was not done in time, because a move some minutes later would surprise the operator. Prints why it
/// was not done, and returns the exit code.
fn cancel_move(socket: &Path, vip: &str, node: &str, request: &Request, waited: Duration) -> u8 {
    // By now, the daemon may know why the node cannot own the VIP.
    let reason = match control::ask(socket, request, ask::CHANGE_TIMEOUT) {
        Ok(Response::Error(reason)) => reason,
        _ => "see `haclusterd status`".into(),
    };
    let auto = Request::Node(NodeCommand::Move { vip: vip.to_owned(), to: None, for_s: None });
    let result = match ask::request_change(socket, &auto, ANSWER_TIMEOUT) {
        Ok(_) => "the move is canceled".to_owned(),
        Err(_) => format!("the move could not be canceled: run `haclusterd move {vip} auto`"),
    };
    fail(&format!("{vip} did not move to {node} within {} s: {reason}; {result}", waited.as_secs()))
}
