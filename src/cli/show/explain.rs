//! `haclusterd explain`: shows which nodes could own a VIP, and how the priority of each is made up.

use super::{members, status};
use crate::cli::output::human::marked;
use crate::cli::output::print::{self, Output};
use crate::cli::output::table::{self, Cell, Tone};
use crate::cli::{ANSWER_TIMEOUT, fail, no_daemon};
use crate::io::api::control;
use haclusterd_proto::Role;
use haclusterd_proto::control::{Health, Member, MemberState, Need, Request, Response, Snapshot, Vip};
use haclusterd_proto::member::CheckState;
use haclusterd_proto::ranking::{Preemption, Rank, Service};
use ipnet::IpNet;
use serde::Serialize;
use std::path::Path;
use std::time::Duration;

const HEADER: [&str; 5] = ["NODE", "SOURCE", "VALUE", "STATE", "REASON"];
/// Position of the column STATE.
const STATE: usize = 3;

/// Show why a VIP has its owner, and how the priority of each node is made up.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example: haclusterd explain 10.0.0.100

Exit codes:
  0  done
  1  there is no such VIP
  3  the daemon does not answer")]
pub(crate) struct Args {
    /// Name or address; can be left out if there is only one VIP
    #[arg(add = crate::cli::complete::vips())]
    vip: Option<String>,
    /// Format: table or json
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT", hide_possible_values = true)]
    output: Output,
}

pub(crate) fn run(args: &Args, socket: &Path) -> u8 {
    let snapshot = match control::snapshot(socket, ANSWER_TIMEOUT) {
        Ok(snapshot) => snapshot,
        Err(error) => return no_daemon(&error),
    };
    let vip = match find(&snapshot, args.vip.as_deref()) {
        Ok(vip) => vip,
        Err(reason) => return fail(&reason),
    };
    print::text(&match args.output {
        Output::Json => json(vip, &snapshot.members),
        _ => render(&with_ranking(vip, socket, ANSWER_TIMEOUT), &snapshot),
    });
    0
}

/// Returns the VIP with its ranking. That stays empty if the daemon does not answer.
pub(super) fn with_ranking(vip: &Vip, socket: &Path, timeout: Duration) -> Vip {
    let mut vip = vip.clone();
    if let Ok(Response::Ranking(ranking)) =
        control::ask(socket, &Request::Ranking { vip: vip.name.clone() }, timeout)
    {
        vip.ranking = ranking;
    }
    vip
}

/// Returns the VIP with the name or address `wanted`. Without `wanted`, returns the only VIP.
///
/// # Errors
/// Returns a message if there is no such VIP, or if `wanted` is missing and there is not exactly one VIP.
pub(in crate::cli) fn find<'a>(snapshot: &'a Snapshot, wanted: Option<&str>) -> Result<&'a Vip, String> {
    let names = || snapshot.vips.iter().map(|vip| vip.name.as_str()).collect::<Vec<_>>().join(", ");
    let Some(wanted) = wanted else {
        return match snapshot.vips.as_slice() {
            [vip] => Ok(vip),
            _ => Err(format!("name a VIP; this node knows: {}", names())),
        };
    };
    let matches = |vip: &&Vip| {
        let is_address = |net: &IpNet| net.addr().to_string() == wanted || net.to_string() == wanted;
        vip.name == wanted || vip.addresses.iter().any(is_address)
    };
    let found = snapshot.vips.iter().find(matches);
    found.ok_or_else(|| format!("there is no VIP {wanted}; this node knows: {}", names()))
}

/// `docs/reference/json.md` describes this output.
fn json(vip: &Vip, members: &[Member]) -> String {
    #[derive(Serialize)]
    struct Explanation<'a> {
        vip: &'a Vip,
        members: Vec<&'a Member>,
    }
    let members = members.iter().filter(|member| could_own(member) && vip.allows(member)).collect();
    print::json(&Explanation { vip, members })
}

/// Whether the node could own a VIP if its checks and its settings allow it.
fn could_own(member: &Member) -> bool {
    member.role == Role::Member && matches!(member.state, MemberState::Alive | MemberState::Suspect)
}

pub(in crate::cli) fn render(vip: &Vip, snapshot: &Snapshot) -> String {
    let members = &snapshot.members;
    let owner = vip.owner.as_deref().map_or("no known owner".into(), |owner| format!("owned by {owner}"));
    let mut text = format!("{}: {owner}: {}\n", vip.name, table::printable(&vip.reason));
    match &vip.next_owner {
        Some(next) => text += &format!("next owner: {next}{}\n", takeover_condition(vip, next)),
        None if vip.owner.is_some() => text += &format!("next owner: {}\n", no_next_owner(vip)),
        None => {}
    }
    for (key, value) in status::KEYS {
        text.extend(
            value(vip).map(|value| format!("{}: {}\n", key.to_lowercase(), table::printable(&value))),
        );
    }
    let mut rows = vec![HEADER.iter().map(Cell::from).collect()];
    let (candidates, others): (Vec<_>, Vec<_>) =
        members.iter().partition(|member| could_own(member) && vip.allows(member));
    for member in candidates {
        rows.extend(calculation(vip, member, &snapshot.cluster.roles));
    }
    for member in others {
        let reason = match member.role {
            Role::Witness => "a witness never owns a VIP",
            Role::Member if could_own(member) => "not in only",
            Role::Member if member.stopped => "stopped",
            Role::Member => member.state.as_str(),
        };
        rows.push(row(&marked(&member.name, member.is_self), "= priority", "out", None, reason));
    }
    text + &table::render(&rows) + &ranking(&vip.ranking) + &ports(vip, members)
}

/// The table of each port on each node that could own the VIP, after an empty line. Empty without binding ports.
fn ports(vip: &Vip, members: &[Member]) -> String {
    if vip.ports.is_empty() {
        return String::new();
    }

    let header = vip.ports.iter().map(|port| Cell::from(format!("PORT {port}")));
    let mut rows = vec![[Cell::from("NODE")].into_iter().chain(header).collect::<Vec<Cell>>()];
    for member in members.iter().filter(|member| could_own(member) && vip.allows(member)) {
        let mut row = vec![marked(&member.name, member.is_self).into()];
        for port in &vip.ports {
            row.push(match vip.closed_ports.iter().find(|it| it.node == member.name && it.port == *port) {
                None => Cell::new("open", Tone::Good),
                Some(closed) if closed.is_filtered => {
                    Cell::new("listens, but other nodes cannot connect", Tone::Warn)
                }
                Some(_) => Cell::new("nothing listens", Tone::Bad),
            });
        }
        rows.push(row);
    }
    format!("\n{}", table::render(&rows))
}

/// The table of the candidates, after an empty line. Empty if there are none.
fn ranking(ranks: &[Rank]) -> String {
    if ranks.is_empty() {
        return String::new();
    }

    let mut rows = vec![["RANK", "NODE", "CLIENTS", "WHY"].iter().map(Cell::from).collect()];
    let mut before = "";
    for (rank, number) in ranks.iter().zip(1..) {
        let service = match rank.service {
            Service::Serves => Cell::new("served", Tone::Good),
            Service::Impaired => Cell::new("served, but degraded", Tone::Warn),
            Service::Blocked => Cell::new("blocked", Tone::Bad),
            Service::Dead => Cell::new("not served", Tone::Bad),
        };

        let mut why = Vec::new();
        if let Some(reason) = &rank.behind_because {
            why.push(format!("after {before}: {reason}"));
        }
        if !rank.is_ready {
            why.push("it cannot take over at once".into());
        }

        let why = if why.is_empty() { Cell::blank() } else { why.join("; ").into() };
        rows.push(vec![number.to_string().into(), rank.node.as_str().into(), service, why]);
        before = &rank.node;
    }
    format!("\n{}", table::render(&rows))
}

/// Why a VIP with an owner has no next one.
fn no_next_owner(vip: &Vip) -> String {
    match vip.needs.iter().flatten().find(|need| Some(&need.node) == vip.owner.as_ref()) {
        Some(Need { node, safe_to_stop: true }) => {
            format!("none after a crash of {node}; only a clean stop, `standby` or `move` hands it over")
        }
        None if vip.needs.is_none() && vip.term == 0 => {
            "not known, because VRRP does not show backups".into()
        }
        _ => "none, because no other node could take over after a failure; see `haclusterd status`".into(),
    }
}

/// When the next owner takes over, as the end of a sentence. Empty if the VIP has no owner.
fn takeover_condition(vip: &Vip, next: &str) -> String {
    let Some(owner) = vip.owner.as_deref() else { return String::new() };
    let fails = if vip.role.is_some() { "fails or loses the role" } else { "fails" };

    match vip.rank_of(next) {
        Some(Rank { is_as_healthy_as_owner: false, .. }) => format!(", if {owner} {fails}"),
        Some(Rank { preemption: Some(Preemption { below, delay_ms }), .. }) => {
            let mut text =
                format!(", if {owner} {fails}, goes into standby, or gets a priority below {below}");
            if *delay_ms > 0 {
                text += &format!(" for {}", humantime::format_duration(Duration::from_millis(*delay_ms)));
            }
            text
        }
        _ => format!(", if {owner} {fails} or goes into standby"),
    }
}

/// The node's effective priority for the VIP. `None`: it is not a candidate.
fn priority(vip: &Vip, member: &Member) -> Option<u8> {
    vip.priorities.iter().find(|own| own.node == member.name).map_or(member.priority, |own| own.priority)
}

/// The node's place in the VIP's `prefer`, from 0. `None`: it is not listed.
fn place(vip: &Vip, node: &str) -> Option<usize> {
    vip.prefer.iter().position(|name| name == node)
}

/// The rows of one node: the base priority, the effect of each check that counts for the VIP, and the resulting priority.
/// `roles`: the checks that are roles of any VIP.
fn calculation(vip: &Vip, member: &Member, roles: &[String]) -> Vec<Vec<Cell>> {
    let base = member.base_priority;
    let mut rows =
        vec![row(&marked(&member.name, member.is_self), "base priority", &base.to_string(), None, "")];
    let checks: Vec<&CheckState> = member.checks.iter().filter(|check| vip.counts(check, roles)).collect();
    let mut sum = Some(i32::from(base));
    for check in &checks {
        let value = check.priority_change.map_or("out".to_owned(), |change| format!("{change:+}"));
        rows.push(row("", &check.name, &value, Some(check.health), &check.reason));
        sum = sum.zip(check.priority_change).map(|(sum, change)| sum + i32::from(change));
    }
    if let Some(role) = member.checks.iter().find(|check| Some(&check.name) == vip.role.as_ref()) {
        let has_role = members::passes(role.health);
        let mut cells = row("", &role.name, if has_role { "+0" } else { "out" }, None, &role.reason);
        cells[STATE] = if has_role { Cell::new("has role", Tone::Good) } else { "no role".into() };
        rows.push(cells);
        sum = sum.filter(|_| has_role);
    }

    let expected = sum.map(|sum| sum.clamp(1, 254));
    let mut result = priority(vip, member);
    // A blocked node does not advertise its priority for this VIP.
    if !member.is_self && result.is_some() && vip.blocked.contains(&member.name) {
        result = expected.and_then(|sum| sum.try_into().ok());
    }
    if let Some(result) = result.map(i32::from).filter(|result| Some(*result) != expected) {
        let value = expected.map_or("in".to_owned(), |expected| format!("{:+}", result - expected));
        let is_excused = member.failure.is_none()
            && checks.iter().any(|check| check.health == Health::Failed && check.priority_change.is_none())
            && vip.priorities.iter().all(|own| own.node != member.name);
        let (part, why) = match is_excused {
            true => ("excused", "another host gets no answer from the gateway either"),
            false => ("this VIP", "it has its own priority on this node, or its own weights"),
        };
        rows.push(row("", part, &value, None, why));
    }
    let value = result.map_or("out".to_owned(), |priority| priority.to_string());
    rows.push(row("", "= priority", &value, None, &remarks(vip, member, sum)));
    rows
}

/// What affects the rank of a node, but is not visible in the `sum` of its rows.
fn remarks(vip: &Vip, member: &Member, sum: Option<i32>) -> String {
    let is_candidate = priority(vip, member).is_some();
    let mut remarks = Vec::new();
    if !is_candidate && sum.is_some() {
        remarks.push(match member.reason.as_str() {
            _ if member.standby => "in standby".to_owned(),
            _ if vip.closed_ports.iter().any(|it| it.node == member.name && !it.is_filtered) => {
                "see its ports".to_owned()
            }
            reason if member.priority.is_none() && !reason.is_empty() => reason.to_owned(),
            _ => {
                format!("it cannot own this VIP now; to see why, run `haclusterd status` on {}", member.name)
            }
        });
    }
    if sum.is_some_and(|sum| sum != sum.clamp(1, 254)) {
        remarks.push("limited to the range 1 to 254".into());
    }
    if is_candidate && let Some(at) = place(vip, &member.name) {
        remarks.push(format!("number {} in prefer, which ranks before priorities", at + 1));
    }
    remarks.join("; ")
}

fn row(node: &str, source: &str, value: &str, health: Option<Health>, reason: &str) -> Vec<Cell> {
    let state = match health {
        Some(Health::Failed) => Cell::new("failed", Tone::Bad),
        Some(Health::Ok) => Cell::new("ok", Tone::Good),
        Some(health) => Cell::new(health.as_str(), Tone::Warn),
        None => Cell::blank(),
    };
    let cell = |text: &str| if text.is_empty() { Cell::blank() } else { text.into() };
    vec![cell(node), source.into(), value.into(), state, cell(reason)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::output::table::plain;
    use crate::cli::sample;

    fn state(name: &str, health: Health, priority_change: Option<i16>, reason: &str) -> CheckState {
        CheckState { name: name.into(), health, priority_change, reason: reason.into() }
    }

    #[test]
    fn the_calculation_of_each_priority_is_shown_with_remarks() {
        let mut snapshot = sample::three_nodes();
        let [lb1, lb2, lb3] = snapshot.members.as_mut_slice() else { panic!() };
        lb1.checks = vec![
            state("nginx", Health::Saturated, Some(0), "nginx: 512 worker_connections are not enough"),
            state("gateway", Health::Failed, Some(-20), "gateway: no answer within 1s"),
        ];
        lb1.priority = Some(130);
        lb2.checks = vec![state("nginx", Health::Failed, None, "nginx: process 7 has exited")];
        lb2.priority = None;
        lb3.checks = vec![state("bonus", Health::Ok, Some(200), "")];
        lb3.priority = Some(254);
        let text = plain(&render(&snapshot.vips[0], &snapshot));
        assert_eq!(
            text,
            "\
web: owned by lb1: priority 150 > 100
next owner: lb2, if lb1 fails or goes into standby
NODE   SOURCE         VALUE  STATE      REASON
lb1 *  base priority  150
       nginx          +0     saturated  nginx: 512 worker_connections are not enough
       gateway        -20    failed     gateway: no answer within 1s
       = priority     130
lb2    base priority  100
       nginx          out    failed     nginx: process 7 has exited
       = priority     out
lb3    base priority  100
       bonus          +200   ok
       = priority     254               limited to the range 1 to 254
"
        );
    }

    #[test]
    fn only_what_counts_for_the_vip_is_shown() {
        let snapshot = sample::own_checks();
        let shown = |at: usize| {
            plain(&render(&snapshot.vips[at], &snapshot)).splitn(3, '\n').last().unwrap().to_owned()
        };
        assert_eq!(
            shown(0),
            "\
checks: nginx
NODE   SOURCE         VALUE  STATE  REASON
lb1 *  base priority  150
       nginx          +0     ok
       = priority     150
lb2    base priority  100
       nginx          +0     ok
       = priority     100
lb3    base priority  100
       nginx          +0     ok
       this VIP       -10           it has its own priority on this node, or its own weights
       = priority     90
"
        );
        assert_eq!(
            shown(1),
            "\
checks: haproxy
prefer: lb2,lb1
only: lb1,lb2
NODE   SOURCE         VALUE  STATE   REASON
lb1 *  base priority  150
       haproxy        +0     ok
       = priority     150            number 2 in prefer, which ranks before priorities
lb2    base priority  100
       haproxy        out    failed  haproxy: answered 503
       = priority     out
lb3    = priority     out            not in only
"
        );
        assert_eq!(
            shown(2),
            "\
role: primary
NODE   SOURCE         VALUE  STATE     REASON
lb1 *  base priority  150
       primary        out    no role   primary: answered 503
       = priority     out
lb2    base priority  100
       primary        +0     has role
       = priority     100
lb3    base priority  100
       primary        out    no role   primary: answered 503
       = priority     out
"
        );
    }

    #[test]
    fn ranking_says_when_the_next_owner_takes_over() {
        let first = Rank {
            node: "lb1".into(),
            service: Service::Serves,
            is_ready: true,
            behind_because: None,
            is_as_healthy_as_owner: true,
            preemption: None,
        };
        let mut second =
            Rank { node: "lb2".into(), behind_because: Some("any rule".into()), ..first.clone() };
        let shown = |second: &Rank| {
            let mut snapshot = sample::three_nodes();
            snapshot.vips[0].ranking = [first.clone(), second.clone()].into();
            plain(&render(&snapshot.vips[0], &snapshot))
        };

        assert!(shown(&second).contains("next owner: lb2, if lb1 fails or goes into standby\n"));
        assert!(shown(&second).ends_with("1     lb1   served\n2     lb2   served   after lb1: any rule\n"));

        second.preemption = Some(Preemption { below: 100, delay_ms: 5000 });
        assert!(shown(&second).contains("fails, goes into standby, or gets a priority below 100 for 5s\n"));

        second.is_as_healthy_as_owner = false;
        assert!(shown(&second).contains("next owner: lb2, if lb1 fails\n"));
    }

    #[test]
    fn a_vip_is_found_by_its_name_and_by_its_addresses() {
        let snapshot = sample::three_nodes();
        for name in [Some("web"), Some("10.0.0.100"), Some("fd00::100/64"), None] {
            assert_eq!(find(&snapshot, name).unwrap().name, "web");
        }
        assert_eq!(find(&snapshot, Some("x")).unwrap_err(), "there is no VIP x; this node knows: web");
    }
}
