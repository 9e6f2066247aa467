//! `haclusterd members`: shows each member that this node knows, including failed ones.

use super::status;
use crate::cli::ANSWER_TIMEOUT;
use crate::cli::output::human::{self, marked, short};
use crate::cli::output::print::{self, Output, SnapshotArgs};
use crate::cli::output::table::{self, Cell, Tone};
use crate::io::api::control::{self, ControlError};
use haclusterd_proto::Role;
use haclusterd_proto::control::{Health, Member, MemberState, Snapshot};
use serde::Serialize;
use std::path::Path;

const HEADER: [&str; 9] = ["NODE", "ADDRESS", "STATE", "CHECKS", "PRIO", "VIPS", "SEEN", "RTT", "VERSION"];
/// This column follows CHECKS if a VIP has a role.
const ROLES: (usize, &str) = (4, "ROLES");
/// Further columns of `-o wide`.
const WIDE_HEADER: [&str; 6] = ["ID", "ROLE", "VOTER", "INCARNATION", CONFIG, "REASON"];
/// This column is also shown without `-o wide` while the configuration of a member differs.
const CONFIG: &str = "CONFIG";

pub(crate) const OK: u8 = 0;
pub(crate) const UNREACHABLE: u8 = 1;
pub(crate) const NO_MATCH: u8 = 2;

/// Show the state of each node.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
States:
  alive    adverts arrive
  suspect  3 adverts missed
  failed   6 adverts missed, or a majority of voters lost contact with the node
  stopped  shut down cleanly; `failed` in the JSON and for --state
  left     left the cluster for good
  joining  known, but no advert received yet
  standby  alive, but an operator keeps it from owning VIPs

CHECKS shows the worst result of a node's checks, and which checks have it. If a
VIP follows a role, ROLES shows the roles that each node has.

Example: haclusterd members -o wide

Exit codes:
  0  done
  1  the daemon does not answer
  2  no node is in the state of --state")]
pub(crate) struct Args {
    #[command(flatten)]
    snapshot: SnapshotArgs,
    /// Only nodes that are alive, suspect, failed, left or joining
    #[arg(long)]
    state: Option<MemberState>,
}

pub(crate) fn run(args: &Args, socket: &Path) -> u8 {
    let output = args.snapshot.output;
    args.snapshot.watch(|| ask(args, socket).map(|snapshot| formatted(&snapshot, output)));
    let snapshot = match ask(args, socket) {
        Ok(snapshot) => snapshot,
        Err(error) => {
            print::error(&crate::cli::absent::describe(&error));
            return UNREACHABLE;
        }
    };
    print::text(&formatted(&snapshot, output));
    if snapshot.members.is_empty() {
        print::error("no node is in this state");
    }
    exit_code(&snapshot)
}

/// Returns a snapshot that only has the members in the state of `--state`.
fn ask(args: &Args, socket: &Path) -> Result<Snapshot, ControlError> {
    let mut snapshot = control::snapshot(socket, ANSWER_TIMEOUT)?;
    snapshot.health = Some(snapshot.summary());
    snapshot.members.retain(|member| args.state.is_none_or(|state| member.state == state));
    Ok(snapshot)
}

fn formatted(snapshot: &Snapshot, output: Output) -> String {
    match output {
        Output::Json => json(snapshot),
        output => status::headline(&snapshot.summary()) + &render(snapshot, output == Output::Wide),
    }
}

pub(crate) fn exit_code(snapshot: &Snapshot) -> u8 {
    if snapshot.members.is_empty() { NO_MATCH } else { OK }
}

/// `docs/reference/json.md` describes this output.
pub fn json(snapshot: &Snapshot) -> String {
    #[derive(Serialize)]
    struct Members<'a> {
        members: &'a [Member],
    }
    let Snapshot { members, .. } = snapshot;
    print::snapshot_json(snapshot, Members { members })
}

pub(crate) fn render(snapshot: &Snapshot, wide: bool) -> String {
    let any_differs = snapshot.members.iter().any(|member| member.config_differs);
    let more = match (wide, any_differs) {
        (true, _) => WIDE_HEADER.as_slice(),
        (false, true) => &[CONFIG],
        (false, false) => &[],
    };
    let roles = &snapshot.cluster.roles;
    let mut header: Vec<Cell> = HEADER.iter().chain(more).map(Cell::from).collect();
    if !roles.is_empty() {
        header.insert(ROLES.0, ROLES.1.into());
    }
    let mut rows = vec![header];
    rows.extend(snapshot.members.iter().map(|member| row(member, roles, more)));
    table::render(&rows)
}

/// `roles`: the checks that are roles of VIPs. `more`: the header of the additional columns.
fn row(member: &Member, roles: &[String], more: &[&str]) -> Vec<Cell> {
    let mut row = vec![
        marked(&member.name, member.is_self).into(),
        addresses(member),
        match member.standby && is_present(member) {
            true => Cell::new("standby", Tone::Warn),
            false if member.stopped => Cell::new("stopped", Tone::Warn),
            false => Cell::new(member.state.as_str(), state_tone(member.state)),
        },
        checks(member, roles),
        // Without its record, the priority is not known.
        if member.version.is_empty() && !is_present(member) { String::new() } else { priority(member) }
            .into(),
        member.vips.len().to_string().into(),
        member.last_advert_ms.filter(|_| !member.is_self).map(human::duration).unwrap_or_default().into(),
        member
            .rtt_us
            .filter(|_| is_present(member) && !member.is_self)
            .map(human::round_trip)
            .unwrap_or_default()
            .into(),
        (&member.version).into(),
    ];
    if !roles.is_empty() {
        let own = member.checks.iter().filter(|check| roles.contains(&check.name) && passes(check.health));
        let names: Vec<&str> = own.filter(|_| is_present(member)).map(|check| check.name.as_str()).collect();
        row.insert(ROLES.0, names.join(",").into());
    }
    if more == [CONFIG] {
        row.push(config(member));
    } else if !more.is_empty() {
        row.extend([
            member.id.short().into(),
            member.role.as_str().into(),
            if member.voter { "yes" } else { "no" }.into(),
            short(&member.incarnation).into(),
            config(member),
            (&member.reason).into(),
        ]);
    }
    row
}

fn addresses(member: &Member) -> Cell {
    let second = member.second_address.map(|second| format!(",{second}")).unwrap_or_default();
    let tone = if member.silent_address.is_some() { Tone::Warn } else { Tone::Plain };
    Cell::new(member.known_address().map(|address| format!("{address}{second}")).unwrap_or_default(), tone)
}

/// `same` or `differs`: the member's configuration, compared with that of the node that answers. The version of the member's
/// cluster settings comes first, if it has some: `3 same`.
fn config(member: &Member) -> Cell {
    let version =
        if member.settings_version > 0 { format!("{} ", member.settings_version) } else { String::new() };
    match member.config_differs {
        true => Cell::new(format!("{version}differs"), Tone::Warn),
        false => format!("{version}same").into(),
    }
}

/// Whether the member's last report of its health and its priority still counts.
fn is_present(member: &Member) -> bool {
    matches!(member.state, MemberState::Alive | MemberState::Suspect)
}

fn state_tone(state: MemberState) -> Tone {
    match state {
        MemberState::Alive => Tone::Good,
        MemberState::Suspect | MemberState::Joining => Tone::Warn,
        MemberState::Failed => Tone::Bad,
        MemberState::Left => Tone::Plain,
    }
}

/// Whether a check with this result passes.
pub(in crate::cli) fn passes(health: Health) -> bool {
    matches!(health, Health::Ok | Health::Warn | Health::Saturated)
}

/// The worst result of the member's checks. Unless all is well, also the checks that have it: `failed (app)`.
fn checks(member: &Member, roles: &[String]) -> Cell {
    let (word, tone) = match member.health {
        _ if member.role == Role::Witness => ("witness", Tone::Plain),
        _ if !is_present(member) => ("-", Tone::Plain),
        Health::Ok => ("ok", Tone::Good),
        Health::Warn => ("warn", Tone::Warn),
        Health::Failed => ("failed", Tone::Bad),
        Health::Unknown => ("unknown", Tone::Warn),
        Health::Unchecked => ("-", Tone::Plain),
        Health::Saturated => ("saturated", Tone::Warn),
    };
    let worst =
        member.checks.iter().filter(|check| check.health == member.health && !roles.contains(&check.name));
    let names: Vec<&str> = worst.map(|check| check.name.as_str()).collect();
    if names.is_empty() || matches!(tone, Tone::Plain | Tone::Good) {
        return Cell::new(word, tone);
    }
    Cell::new(format!("{word} ({})", names.join(",")), tone)
}

/// The priority: `100`, `90/100` if checks change it from 100 to 90, or `out/100` if the node is not a candidate.
fn priority(member: &Member) -> String {
    let base = member.base_priority;
    match member.priority {
        _ if member.role == Role::Witness => "-".into(),
        None if is_present(member) => format!("out/{base}"),
        Some(now) if is_present(member) && now != base => format!("{now}/{base}"),
        _ => base.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::output::table::plain;
    use crate::cli::sample;

    #[test]
    fn three_healthy_nodes() {
        let snapshot = sample::three_nodes();
        assert_eq!(
            plain(&render(&snapshot, false)),
            "\
NODE   ADDRESS         STATE  CHECKS  PRIO  VIPS  SEEN  RTT    VERSION
lb1 *  10.0.0.11:7946  alive  ok      150   1     -     -      0.1.0
lb2    10.0.0.12:7946  alive  ok      100   0     0.1s  0.4ms  0.1.0
lb3    10.0.0.13:7946  alive  ok      100   0     0.1s  0.4ms  0.1.0
"
        );
        assert_eq!(exit_code(&snapshot), OK);
    }

    #[test]
    fn one_failed_node_stays_listed() {
        assert_eq!(
            plain(&render(&sample::lb3_failed(), false)),
            "\
NODE   ADDRESS         STATE   CHECKS  PRIO  VIPS  SEEN  RTT    VERSION
lb1 *  10.0.0.11:7946  alive   ok      150   1     -     -      0.1.0
lb2    10.0.0.12:7946  alive   ok      100   0     0.1s  0.4ms  0.1.0
lb3    10.0.0.13:7946  failed  -       100   0     41s   -      0.1.0
"
        );
    }

    #[test]
    fn the_wide_table_shows_all_kinds_of_members_and_reasons_on_one_line() {
        assert_eq!(plain(&render(&sample::all_kinds_of_members(), true)), "\
NODE   ADDRESS         STATE    CHECKS   PRIO     VIPS  SEEN  RTT    VERSION  ID        ROLE     VOTER  INCARNATION  CONFIG   REASON
lb1 *  10.0.0.11:7946  alive    ok       100      1     -     -      0.1.0    01010101  member   yes    a1a1a1a1     same     -
lb2    10.0.0.12:7946  alive    failed   90/100   0     0.1s  0.4ms  0.1.0    02020202  member   yes    a2a2a2a2     same     slow: no answer within 1s
lb3    10.0.0.13:7946  alive    failed   out/100  0     0.1s  0.4ms  0.1.0    03030303  member   yes    a3a3a3a3     same     no answer within 1s
lb4    10.0.0.14:7946  alive    unknown  100      0     0.1s  0.4ms  0.1.0    04040404  member   no     a4a4a4a4     differs  -
lb5    10.0.0.15:7946  suspect  -        100      0     0.1s  0.4ms  0.1.0    05050505  member   no     a5a5a5a5     same     -
wit1   10.0.0.16:7946  alive    witness  -        0     0.1s  0.4ms  0.1.0    06060606  witness  no     a6a6a6a6     same     -
lb7    10.0.0.17:7946  left     -        100      0     0.1s  -      0.1.0    07070707  member   no     a7a7a7a7     same     -
lb8    10.0.0.18:7946  joining  -        -        0     -     -      -        08080808  member   no     a8a8a8a8     same     -
");
    }

    #[test]
    fn failed_check_is_named_and_a_missing_role_is_no_failure() {
        assert_eq!(
            plain(&render(&sample::own_checks(), false)),
            "\
NODE   ADDRESS         STATE  CHECKS            ROLES    PRIO     VIPS  SEEN  RTT    VERSION
lb1 *  10.0.0.11:7946  alive  ok                -        150      1     -     -      0.1.0
lb2    10.0.0.12:7946  alive  failed (haproxy)  primary  out/100  0     0.1s  0.4ms  0.1.0
lb3    10.0.0.13:7946  alive  ok                -        100      0     0.1s  0.4ms  0.1.0
"
        );
    }

    #[test]
    fn very_long_names_widen_their_column() {
        let mut snapshot = sample::two_nodes();
        snapshot.members[1].name = "n".repeat(63);
        assert_eq!(plain(&render(&snapshot, false)), "\
NODE                                                             ADDRESS         STATE  CHECKS  PRIO  VIPS  SEEN  RTT    VERSION
lb1 *                                                            10.0.0.11:7946  alive  ok      150   1     -     -      0.1.0
nnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnn  10.0.0.12:7946  alive  ok      100   0     0.1s  0.4ms  0.1.0
");
    }

    #[test]
    fn states_and_health_can_have_colors() {
        let lines = render(&sample::lb3_failed(), false);
        assert!(lines.contains("\x1b[31mfailed\x1b[0m  -"), "{lines}");
        assert!(lines.contains("\x1b[32malive\x1b[0m   \x1b[32mok\x1b[0m"), "{lines}");
    }

    #[test]
    fn no_member_in_the_requested_state() {
        let mut snapshot = sample::three_nodes();
        snapshot.members.clear();
        assert_eq!(plain(&render(&snapshot, false)).lines().count(), 1);
        assert_eq!(exit_code(&snapshot), NO_MATCH);
    }
}
