//! `haclusterd status`: shows the owner of each VIP, and what needs attention. Monitoring can use the exit code.

mod survival;

use crate::cli::output::human::{self, marked};
use crate::cli::output::print::{self, Output, SnapshotArgs};
use crate::cli::output::table::{self, Cell, Tone, paint, printable};
use crate::cli::{ANSWER_TIMEOUT, absent, no_daemon};
use crate::io::api::control;
use haclusterd_proto::control::{
    Cluster, Event, Finishing, Health, Member, MemberState, Mode, Snapshot, Vip, VipState,
};
use haclusterd_proto::summary::{Problem, State, Summary};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

const HEADER: [&str; 8] = ["VIP", "OWNER", "STATE", "ADDRESSES", "IF", "SINCE", "LEASE", "NEXT"];
/// Further columns of `-o wide`.
const WIDE_HEADER: [&str; 2] = ["TERM", "ID"];
/// A column's header, and the text of its cell. `None`: the VIP does not have the key.
type Key = (&'static str, fn(&Vip) -> Option<String>);
/// Further columns, each of which is shown if a VIP has that key.
pub(in crate::cli) const KEYS: [Key; 4] = [
    ("CHECKS", |vip| Some(list(vip.checks.as_ref()?).unwrap_or("none".into()))),
    ("ROLE", |vip| vip.role.clone()),
    ("PREFER", |vip| list(&vip.prefer)),
    ("ONLY", |vip| list(&vip.only)),
];
/// Number of problems that are shown without `-o wide`.
const MAX_PROBLEMS: usize = 20;

pub(crate) const NO_DAEMON: u8 = 3;

/// Show the owner of each VIP, and what needs attention.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
In the table, an asterisk marks the node that answers. `-o wide` adds the
voters, releases, leases, reasons and recent events.

Example: haclusterd status --watch 5

Exit codes:
  0  OK: every VIP is served, and nothing needs attention
  1  DEGRADED: a node or a voter is missing, a health check does not pass, or
     any node has a warning
  2  DOWN: a VIP is unowned, moving, unreachable, in conflict, or on a node
     whose service is down; UNKNOWN: this node is cut off from the others
  3  the daemon does not answer")]
pub(crate) struct Args {
    #[command(flatten)]
    snapshot: SnapshotArgs,
    /// First wait until the daemon runs and the state is OK
    #[arg(long, conflicts_with = "watch", group = "waiting")]
    wait: bool,
    /// Only wait until this node is ready to serve; exit with 0 or 1
    #[arg(long, conflicts_with = "watch", group = "waiting")]
    wait_ready: bool,
    /// Stop waiting after this time
    #[arg(long, value_name = "TIME", default_value = "60s", requires = "waiting")]
    #[arg(value_parser = crate::cli::config_parser(humantime::parse_duration))]
    timeout: Duration,
}

pub(crate) fn run(args: &Args, socket: &Path) -> u8 {
    let output = args.snapshot.output;
    args.snapshot.watch(|| {
        let snapshot = control::snapshot(socket, ANSWER_TIMEOUT).map_err(|error| absent::describe(&error));
        snapshot.map(|snapshot| formatted(&snapshot, output))
    });
    let timeout = if args.wait || args.wait_ready { args.timeout } else { Duration::ZERO };
    let snapshot = match until(socket, timeout, if args.wait_ready { is_ready } else { is_ok }) {
        Ok(snapshot) => snapshot,
        Err(error) => return no_daemon(&error),
    };

    print::text(&formatted(&snapshot, output));
    if args.wait_ready { u8::from(!is_ready(&snapshot)) } else { exit_code(&snapshot) }
}

/// The first snapshot that fulfills the condition, or the answer at the end of this time.
fn until(
    socket: &Path,
    timeout: Duration,
    condition: fn(&Snapshot) -> bool,
) -> Result<Snapshot, control::ControlError> {
    let began = Instant::now();
    loop {
        let answer = control::snapshot(socket, ANSWER_TIMEOUT);
        if answer.as_ref().is_ok_and(condition) || began.elapsed() >= timeout {
            return answer;
        }
        std::thread::sleep(crate::cli::ask::POLL_INTERVAL);
    }
}

fn is_ok(snapshot: &Snapshot) -> bool {
    exit_code(snapshot) == 0 && !snapshot.cluster.voters_settling
}

/// Whether this node's checks let it serve, it could get a lease, and the cluster does not wait for its vote.
fn is_ready(snapshot: &Snapshot) -> bool {
    let cluster = &snapshot.cluster;
    let Some(own) = snapshot.members.iter().find(|member| member.is_self) else { return false };
    // A failed check may only lower the priority.
    let has_failed = own.health == Health::Failed && own.priority.is_none();
    if has_failed || own.health == Health::Unknown || own.state != MemberState::Alive {
        return false;
    }
    if cluster.mode == Mode::Joining
        || cluster.voters_settling
        || cluster.voters_in_contact < voters_needed(cluster)
    {
        return false;
    }

    let has_all_voters = cluster.voters_in_contact == cluster.voters.len() && !cluster.lacks_voters;
    cluster.voters.contains(&own.name) || has_all_voters
}

fn formatted(snapshot: &Snapshot, output: Output) -> String {
    match output {
        Output::Json => json(snapshot),
        output => render(snapshot, output == Output::Wide),
    }
}

pub(crate) fn exit_code(snapshot: &Snapshot) -> u8 {
    snapshot.summary().state as u8
}

/// Alive members with a check that has failed, is saturated, or warns.
pub(in crate::cli) fn members_with_problems(snapshot: &Snapshot) -> impl Iterator<Item = &Member> {
    snapshot.members.iter().filter(|member| has_problem(member))
}

fn has_problem(member: &Member) -> bool {
    let is_reported = matches!(member.health, Health::Warn | Health::Failed | Health::Saturated);
    member.state == MemberState::Alive && is_reported
}

/// `docs/reference/json.md` describes this output.
pub fn json(snapshot: &Snapshot) -> String {
    #[derive(Serialize)]
    struct Status<'a> {
        cluster: &'a Cluster,
        vips: &'a [Vip],
        warnings: &'a [String],
        events: &'a [Event],
        counters: &'a BTreeMap<String, u64>,
    }
    let Snapshot { cluster, vips, warnings, events, counters, .. } = snapshot;
    print::snapshot_json(snapshot, Status { cluster, vips, warnings, events, counters })
}

pub(crate) fn render(snapshot: &Snapshot, wide: bool) -> String {
    let health = snapshot.summary();
    let mut out = headline(&health) + &problems(&health, wide) + "\n";
    if wide {
        out += &summary(snapshot);
    } else if health.state != State::Ok {
        // Released Ansible roles search for these words.
        out += &format!("{}\n", voters(&snapshot.cluster));
    }
    out += &releases(snapshot, wide);
    out += &if wide || snapshot.vips.is_empty() { vips(snapshot, true) } else { owners(snapshot) };
    if health.state != State::Down {
        out.extend(survival::lines(snapshot).iter().map(|line| printable(line) + "\n"));
    }
    out.extend(snapshot.cluster.differences.iter().map(|text| format!("note: {}\n", printable(text))));
    out.extend(unverified(snapshot));
    for vip in &snapshot.vips {
        if let (Some(node), false) = (&vip.moved_to, wide) {
            out += &printable(&format!(
                "moved to {node} by an operator; to undo: haclusterd move {} auto",
                vip.name
            ));
            out += "\n";
        }
        out.extend(describe_cloud(vip).map(|text| format!("{}: {text}\n", vip.name)));
        for finishing in &vip.finishing {
            out += &format!("{} of {}\n", describe_finishing(finishing), vip.name);
        }
    }
    let events: Vec<_> = snapshot
        .events
        .iter()
        .map(|event| vec![format!("  {}", human::duration(event.age_ms)).into(), (&event.text).into()])
        .collect();
    if wide && !events.is_empty() {
        out += "events:\n";
        out += &table::render(&events);
    }
    out
}

pub(in crate::cli) fn tone(state: State) -> Tone {
    match state {
        State::Ok => Tone::Good,
        State::Degraded => Tone::Warn,
        State::Down => Tone::Bad,
    }
}

/// The first line of `status` and `members`.
pub(in crate::cli) fn headline(health: &Summary) -> String {
    format!("{}  {}\n", paint(&health.word(), tone(health.state)), printable(&health.text))
}

/// What is broken, since when, and how to fix it.
pub(in crate::cli) fn problems(health: &Summary, all: bool) -> String {
    let lines = |Problem { text, age_ms, fix, .. }: &Problem| {
        let age = age_ms.map(|ms| format!("for {}: ", human::duration(ms))).unwrap_or_default();
        let fix = fix.as_ref().map(|fix| format!("    fix: {}\n", printable(fix))).unwrap_or_default();
        format!("  {age}{}\n{fix}", printable(text))
    };
    let hidden = if all { 0 } else { health.problems.len().saturating_sub(MAX_PROBLEMS) };
    let rest = (hidden > 0).then(|| format!("  and {hidden} more: haclusterd status -o wide\n"));
    health.problems[..health.problems.len() - hidden].iter().map(lines).chain(rest).collect()
}

/// A note about the nodes that no test can show to work. `None`: there are none.
fn unverified(snapshot: &Snapshot) -> Option<String> {
    let names: BTreeSet<&str> =
        snapshot.vips.iter().flat_map(|vip| &vip.unverified).map(String::as_str).collect();
    let names = printable(&Vec::from_iter(names).join(", "));
    (!names.is_empty())
        .then(|| format!("note: unverified: {names}; other nodes cannot connect there, nor to the owner\n"))
}

/// Whether the cloud has followed the owner. `None`: no cloud moves the VIP, or it has no owner.
fn describe_cloud(vip: &Vip) -> Option<String> {
    let (cloud, owner) = vip.cloud.as_ref().zip(vip.owner.as_ref())?;
    let kind = cloud.kind;
    Some(match cloud.took_ms {
        Some(ms) => format!("{kind} routes to {owner} since {:.1} s after the takeover", ms as f64 / 1000.0),
        None if cloud.routes_to_owner => format!("{kind} routes to {owner}"),
        None => format!("{kind} does not route to {owner} yet"),
    })
}

/// For example `lb1 is finishing 3 connections`.
pub(crate) fn describe_finishing(finishing: &Finishing) -> String {
    let connections = match finishing.connections {
        None => "connections".to_owned(),
        Some(1) => "1 connection".to_owned(),
        Some(count) => format!("{count} connections"),
    };
    let what = match finishing.connections {
        _ if !finishing.http3 => connections,
        None | Some(0) => "HTTP/3".to_owned(),
        Some(_) => format!("{connections} and HTTP/3"),
    };
    format!("{} is draining {what}", finishing.node)
}

fn summary(snapshot: &Snapshot) -> String {
    let cluster = &snapshot.cluster;
    let total = snapshot.members.iter().filter(|member| member.state != MemberState::Left).count();
    let alive = cluster.members_alive;
    let members = format!("members {alive}/{total} alive");
    let members = paint(&members, if alive < total { Tone::Warn } else { Tone::Plain });
    let id = &cluster.id;
    let protection = printable(&cluster.protection);
    format!("cluster {id}  {members}  {}  mode {}: {protection}\n", voters(cluster), cluster.mode)
}

/// The members' releases, if they differ. `wide`: always, and with the cluster's level, which limits a rollback.
fn releases(snapshot: &Snapshot, wide: bool) -> String {
    let mut names: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for member in &snapshot.members {
        if !member.version.is_empty() && member.state != MemberState::Left {
            names.entry(&member.version).or_default().push(&member.name);
        }
    }
    let level = snapshot.cluster.level;
    if names.len() < 2 && !wide {
        return String::new();
    }
    let all: Vec<String> =
        names.iter().map(|(version, names)| format!("{version} ({})", names.join(", "))).collect();
    let level = if wide { format!("  the cluster needs level {level}") } else { String::new() };
    format!("releases {}{level}\n", printable(&all.join(", ")))
}

/// How many voters a node must reach to own a VIP.
pub(in crate::cli) fn voters_needed(cluster: &Cluster) -> usize {
    if cluster.mode == Mode::TwoNode { 1 } else { cluster.quorum }
}

fn voters(cluster: &Cluster) -> String {
    let (contact, voters, need) = (cluster.voters_in_contact, cluster.voters.len(), voters_needed(cluster));
    if cluster.mode == Mode::Joining {
        return "voters not known yet".into();
    }
    let tone = match () {
        () if contact < need => Tone::Bad,
        () if contact < voters => Tone::Warn,
        () => Tone::Plain,
    };
    paint(&format!("voters {contact}/{voters} in contact (need {need})"), tone)
}

/// The short table of the VIPs. It has their addresses unless these are their names.
fn owners(snapshot: &Snapshot) -> String {
    let has_name = |vip: &Vip| vip.addresses.first().is_none_or(|first| first.addr().to_string() != vip.name);
    let health = snapshot.summary();
    let has_names = snapshot.vips.iter().any(has_name);
    let is_shown = |header: &str| !matches!(header, "IF" | "LEASE") && (header != "ADDRESSES" || has_names);
    let rows = [HEADER.iter().map(Cell::from).collect()]
        .into_iter()
        .chain(snapshot.vips.iter().map(|vip| row(vip, &health, false, &[])));
    let shorten = |row: Vec<Cell>| {
        row.into_iter().zip(HEADER).filter(|(_, header)| is_shown(header)).map(|(cell, _)| cell).collect()
    };
    table::render(&rows.map(shorten).collect::<Vec<_>>())
}

pub(in crate::cli) fn vips(snapshot: &Snapshot, wide: bool) -> String {
    if snapshot.vips.is_empty() {
        return "no VIP is configured on this node\n".into();
    }
    let more = if wide { WIDE_HEADER.as_slice() } else { &[] };
    let is_used = |(_, text): &Key| snapshot.vips.iter().any(|vip| text(vip).is_some());
    let keys: Vec<Key> = KEYS.into_iter().filter(is_used).collect();
    let header = HEADER.iter().chain(more).chain(keys.iter().map(|(header, _)| header)).chain(&["WHY"]);
    let mut rows = vec![header.map(Cell::from).collect()];
    let health = snapshot.summary();
    rows.extend(snapshot.vips.iter().map(|vip| row(vip, &health, wide, &keys)));
    table::render(&rows)
}

/// The names with commas. `None`: there are none.
fn list(names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| names.join(","))
}

fn row(vip: &Vip, health: &Summary, wide: bool, keys: &[Key]) -> Vec<Cell> {
    // The state alone does not show that the owner serves no clients.
    let failure = health.problem_of(&vip.name).filter(|_| vip.state == VipState::Active);
    let tone = match vip.state {
        VipState::Active if failure.is_some() => Tone::Bad,
        VipState::Active => Tone::Good,
        VipState::Moving => Tone::Warn,
        VipState::Unowned | VipState::Conflict | VipState::Unreachable => Tone::Bad,
    };
    let time = |ms: Option<u64>| Cell::from(ms.map(human::duration).unwrap_or_default());
    let mut row = vec![
        if vip.name.is_empty() { addresses(vip, false) } else { vip.name.clone() }.into(),
        vip.owner.as_deref().map(|owner| marked(owner, vip.owned_here)).unwrap_or_default().into(),
        Cell::new(if failure.is_some() { "down" } else { vip.state.as_str() }, tone),
        addresses(vip, wide).into(),
        (&vip.interface).into(),
        time(vip.owner_age_ms),
        time(vip.lease_remaining_ms),
        vip.next_owner.clone().unwrap_or_default().into(),
    ];
    if wide {
        row.extend([vip.term.to_string().into(), vip.id.to_string().into()]);
    }
    row.extend(keys.iter().map(|(_, text)| Cell::from(text(vip).unwrap_or_default())));
    row.push(failure.map_or(&vip.reason, |problem| &problem.text).into());
    row
}

/// All addresses of a VIP, or the first one and the number of others: `10.0.0.100/24 +1`.
fn addresses(vip: &Vip, all: bool) -> String {
    match vip.addresses.as_slice() {
        [first, rest @ ..] if !all && !rest.is_empty() => format!("{first} +{}", rest.len()),
        addresses => addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::output::table::plain;
    use crate::cli::sample;

    const OK: u8 = 0;
    const DEGRADED: u8 = 1;
    const DOWN: u8 = 2;

    /// The output after the summary.
    fn details(snapshot: &Snapshot, wide: bool) -> String {
        plain(&render(snapshot, wide)).split_once("\n\n").unwrap().1.into()
    }

    #[test]
    fn health_comes_first_and_then_what_to_do() {
        assert!(
            plain(&render(&sample::three_nodes(), false))
                .starts_with("OK  1 of 1 VIPs served, 3 of 3 nodes alive\n\n")
        );
        assert_eq!(
            plain(&render(&sample::lb3_failed(), false)).split_once("\n\n").unwrap().0,
            "\
DEGRADED  1 of 1 VIPs served, 2 of 3 nodes alive
  for 41s: lb3 has failed: no adverts are received from it
    fix: on lb3: systemctl start haclusterd; if it runs, check the network, and open UDP port 7946; if it is lost for good: haclusterd remove lb3"
        );
    }

    #[test]
    fn vip_without_a_check_is_only_owned() {
        let says = |change: fn(&mut Snapshot)| {
            let mut snapshot = sample::three_nodes();
            change(&mut snapshot);
            snapshot.summary().text
        };
        let owned = "1 of 1 VIPs owned, 3 of 3 nodes alive";
        assert_eq!(says(|it| it.members[0].checks.clear()), owned);
        assert_eq!(says(|it| it.vips[0].checks = Some(Vec::new())), owned);
        assert_eq!(says(|it| it.members[0].checks[0].name = "bgp".into()), owned);
        assert_eq!(says(|it| it.members[1].checks.clear()), owned.replace("owned", "served"));
    }

    #[test]
    fn vip_on_a_node_without_nginx_is_down() {
        let mut snapshot = sample::three_nodes();
        snapshot.members[0].health = Health::Failed;
        assert_eq!(exit_code(&snapshot), DEGRADED, "the check only has a weight");
        snapshot.members[0].priority = None;
        assert_eq!(exit_code(&snapshot), DOWN);
        assert!(details(&snapshot, false).contains("web  lb1 *  down "));
        assert!(vips(&snapshot, false).contains("\x1b[31mdown"));
    }

    #[test]
    fn three_healthy_nodes() {
        let snapshot = sample::three_nodes();
        assert_eq!(
            details(&snapshot, false),
            "\
VIP  OWNER  STATE   ADDRESSES         SINCE  NEXT
web  lb1 *  active  10.0.0.100/24 +1  4d2h   lb2
the cluster would survive the failure of any one node
"
        );
        assert_eq!(exit_code(&snapshot), OK);
    }

    #[test]
    fn one_failed_node_is_degraded() {
        let snapshot = sample::lb3_failed();
        assert_eq!(
            details(&snapshot, false),
            "\
voters 2/3 in contact (need 2)
VIP  OWNER  STATE   ADDRESSES         SINCE  NEXT
web  lb1 *  active  10.0.0.100/24 +1  4d2h   -
the cluster would survive a clean stop of lb1 or lb2, but not a crash
web: AWS routes to lb1 since 0.9 s after the takeover
lb2 is draining 3 connections of web
"
        );
        assert_eq!(exit_code(&snapshot), DEGRADED);
    }

    #[test]
    fn two_healthy_nodes_are_not_degraded() {
        let snapshot = sample::two_nodes();
        assert_eq!(
            details(&snapshot, false),
            "\
VIP  OWNER  STATE   ADDRESSES         SINCE  NEXT
web  lb1 *  active  10.0.0.100/24 +1  4d2h   lb2
the cluster would survive the failure of any one node
with two voters, a VIP may have two owners if the network splits
"
        );
        assert_eq!(exit_code(&snapshot), OK);
    }

    #[test]
    fn a_conflict_shows_the_mac_address_of_the_other_host() {
        let snapshot = sample::conflict();
        assert_eq!(
            details(&snapshot, false),
            "\
voters 3/3 in contact (need 2)
VIP               OWNER  STATE     ADDRESSES         SINCE  NEXT
10.0.0.100/24 +1  -      conflict  10.0.0.100/24 +1  -      -
"
        );
        assert_eq!(exit_code(&snapshot), DOWN);
        let warning = "conflict: 02:00:00:00:00:99, outside the cluster, answers for 10.0.0.100";
        assert!(plain(&render(&snapshot, false)).contains(warning));
    }

    #[test]
    fn keys_that_choose_the_owner_have_columns() {
        let mut snapshot = sample::own_checks();
        // Without a degree, the failure on lb2 would count for db, as in the first releases.
        snapshot.members[1].failure = Some(haclusterd_proto::control::Degree::Down);
        assert_eq!(plain(&vips(&snapshot, false)), "\
VIP  OWNER  STATE   ADDRESSES         IF    SINCE  LEASE  NEXT  CHECKS   ROLE     PREFER   ONLY     WHY
web  lb1 *  active  10.0.0.100/24 +1  eth0  4d2h   0.4s   lb2   nginx    -        -        -        priority 150 > 100
api  lb1 *  active  10.0.0.100/24 +1  eth0  4d2h   0.4s   -     haproxy  -        lb2,lb1  lb1,lb2  priority 150 > 100
db   lb2    active  10.0.0.100/24 +1  eth0  4d2h   0.4s   -     -        primary  -        -        priority 150 > 100
");
    }

    #[test]
    fn no_vip_and_no_voters_yet() {
        let mut snapshot = sample::three_nodes();
        snapshot.vips.clear();
        assert_eq!(exit_code(&snapshot), OK);
        (snapshot.cluster.mode, snapshot.cluster.protection) = (Mode::Joining, "none yet".into());
        assert_eq!(
            details(&snapshot, false),
            "\
voters not known yet
no VIP is configured on this node
"
        );
        assert_eq!(exit_code(&snapshot), DEGRADED);
    }

    #[test]
    fn wide_shows_every_address_and_event() {
        let mut snapshot = sample::three_nodes();
        snapshot.events = (1..8).map(|age| sample::event(age * 5000, "something happened")).collect();
        assert_eq!(details(&snapshot, true), "\
cluster 3f9a01bc5d6e7f8091a2b3c4d5e6f708  members 3/3 alive  voters 3/3 in contact (need 2)  mode quorum: at most one owner, by the lease of a majority
releases 0.1.0 (lb1, lb2, lb3)  the cluster needs level 6
VIP  OWNER  STATE   ADDRESSES                   IF    SINCE  LEASE  NEXT  TERM  ID                WHY
web  lb1 *  active  10.0.0.100/24,fd00::100/64  eth0  4d2h   0.4s   lb2   7     00c0ffee00c0ffee  priority 150 > 100
the cluster would survive the failure of any one node
events:
  5.0s  something happened
  10s   something happened
  15s   something happened
  20s   something happened
  25s   something happened
  30s   something happened
  35s   something happened
");
        assert_eq!(plain(&render(&snapshot, false)).matches("happened").count(), 0);
    }

    #[test]
    fn very_long_names_widen_their_column() {
        let mut snapshot = sample::conflict();
        snapshot.warnings.clear();
        snapshot.vips[0].name = "v".repeat(70);
        assert_eq!(details(&snapshot, false), "\
voters 3/3 in contact (need 2)
VIP                                                                     OWNER  STATE     ADDRESSES         SINCE  NEXT
vvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvvv  -      conflict  10.0.0.100/24 +1  -      -
");
    }

    #[test]
    fn survivor_of_a_pair_needs_no_second_voter() {
        let mut cluster = sample::three_nodes().cluster;
        cluster.voters.pop();
        cluster.voters_in_contact = 1;
        assert_eq!(plain(&voters(&cluster)), "voters 1/2 in contact (need 2)");
        cluster.mode = Mode::TwoNode;
        assert_eq!(plain(&voters(&cluster)), "voters 1/2 in contact (need 1)");
    }

    #[test]
    fn states_can_have_colors() {
        let lines = render(&sample::conflict(), false);
        assert!(
            lines.contains("\x1b[31mconflict\x1b[0m") && lines.contains("\x1b[31mDOWN\x1b[0m"),
            "{lines}"
        );
    }

    #[test]
    fn each_problem_makes_the_cluster_degraded() {
        let cases: [fn(&mut Snapshot); 5] = [
            |snapshot| snapshot.members[1].state = MemberState::Suspect,
            |snapshot| snapshot.members[1].health = Health::Failed,
            |snapshot| snapshot.members[1].health = Health::Warn,
            |snapshot| snapshot.cluster.voters_in_contact = 2,
            |snapshot| snapshot.warnings.push("fix this".into()),
        ];
        for (number, add_problem) in cases.into_iter().enumerate() {
            let mut snapshot = sample::three_nodes();
            add_problem(&mut snapshot);
            assert_eq!(exit_code(&snapshot), DEGRADED, "case {number}");
            snapshot.vips[0].state = VipState::Moving;
            assert_eq!(exit_code(&snapshot), DOWN, "case {number}");
        }
        let mut snapshot = sample::three_nodes();
        snapshot.members[2].state = MemberState::Left;
        assert_eq!(exit_code(&snapshot), OK);
    }

    #[test]
    fn restart_of_nginx_is_suggested_unless_its_log_disk_has_failed() {
        use haclusterd_proto::control::Health;
        for (reason, fix) in [
            ("nginx: the log disk at /var/log is read-only", "haclusterd check --run"),
            ("nginx: the log disk does not answer within 1s", "haclusterd check --run"),
            ("nginx: http://127.0.0.1/disk answers with 500", "sh -c 'nginx -t && systemctl restart nginx'"),
        ] {
            let mut snapshot = Snapshot { health: None, ..sample::three_nodes() };
            let member = &mut snapshot.members[1];
            member.health = Health::Failed;
            member.reason = reason.into();
            member.checks[0].health = Health::Failed;
            member.checks[0].reason = reason.into();
            let suggested = snapshot.summary().problems.remove(0).fix.unwrap();
            assert!(suggested.ends_with(fix), "{reason}: {suggested}");
        }
    }

    #[test]
    fn planned_stop_of_the_others_is_no_lost_contact() {
        for (standby, stopped) in [(false, false), (true, false), (false, true)] {
            let mut snapshot = sample::three_nodes();
            for member in snapshot.members.iter_mut().filter(|member| !member.is_self) {
                member.state = haclusterd_proto::control::MemberState::Failed;
                (member.standby, member.stopped) = (standby, stopped);
            }
            assert_eq!(snapshot.hears_nobody(), !standby && !stopped);
        }
    }

    #[test]
    fn remedy_names_the_node_that_may_change_the_cluster() {
        for (manager, end) in [
            ("lb1", "good: haclusterd remove lb3"),
            ("lb2", "on lb2: haclusterd remove lb3"),
            ("lb3", "open UDP port 7946"),
        ] {
            let mut snapshot = Snapshot { health: None, ..sample::lb3_failed() };
            snapshot.cluster.managed_from = vec![manager.into()];
            let fix = snapshot.summary().problems.remove(0).fix.unwrap();
            assert!(fix.ends_with(end), "{fix}");
        }
    }

    #[test]
    fn refused_voter_is_reported_instead_of_its_failure_and_a_recovery() {
        let mut snapshot = sample::lb3_failed();
        snapshot.cluster.voters_in_contact = 1;
        let codes = |reported| -> Vec<String> {
            snapshot.summary_with(reported).problems.into_iter().map(|problem| problem.code).collect()
        };

        assert_eq!(codes(Vec::new()), ["no_majority", "node_failed"]);
        let refusal = haclusterd_proto::problem::ProblemKind::TooOld { node: "lb3", is_pair: false };
        assert_eq!(codes(vec![refusal.into()]), ["release_too_old"]);
    }

    #[test]
    fn backup_shows_the_conflict_that_masters_report() {
        for (vip, state) in [("web", State::Down), ("other", State::Degraded)] {
            let conflict = haclusterd_proto::problem::ProblemKind::TwoMasters { vip, why: "adverts" };
            assert_eq!(sample::three_nodes().summary_with(vec![conflict.into()]).state, state);
        }
    }

    #[test]
    fn remedy_names_the_service_that_runs() {
        let mut snapshot = Snapshot { health: None, ..sample::lb3_failed() };
        snapshot.cluster.as_keepalived = true;
        let fix = snapshot.summary().problems.remove(0).fix.unwrap();
        assert!(fix.starts_with("on lb3: systemctl start keepalived;"), "{fix}");
    }
}
