//! Snapshots for tests of the commands' output.

use haclusterd_proto::cloud::{Cloud, CloudStatus};
use haclusterd_proto::control::{
    ClosedPort, Cluster, Event, Finishing, Health, Member, MemberState, Mode, Need, Removal, SCHEMA,
    Snapshot, Vip, VipPriority, VipState,
};
use haclusterd_proto::history::OwnerChange;
use haclusterd_proto::member::CheckState;
use haclusterd_proto::service::{Forwarding, ServerState, ServiceState};
use haclusterd_proto::sites::{MemberSites, SiteCell, SiteRow, SiteState, SiteTable};
use haclusterd_proto::{Level, Role};

const DAY_MS: u64 = 86_400_000;
const DAY_S: i64 = 86_400;
/// The time of [`sites`], in seconds since 1970.
pub(crate) const SITES_AT: i64 = 1_800_000_000;

/// Three healthy nodes. lb1 answers, and owns the only VIP, which has two addresses.
pub(crate) fn three_nodes() -> Snapshot {
    Snapshot {
        services: [].into(),
        health: None,
        schema: SCHEMA,
        version: "0.1.0".into(),
        node: "lb1".into(),
        cluster: Cluster {
            id: "3f9a01bc5d6e7f8091a2b3c4d5e6f708".into(),
            mode: Mode::Quorum,
            protection: "at most one owner, by the lease of a majority".into(),
            voters: ["lb1", "lb2", "lb3"].map(String::from).into(),
            settings_version: 0,
            voters_version: 3,
            witnesses: vec![],
            as_keepalived: false,
            voters_settling: false,
            voters_chosen: false,
            lacks_voters: false,
            deputies: Default::default(),
            meant_as_pair: None,
            expected_nodes: None,
            managed_from: vec![],
            voters_change: None,
            voters_change_canceled: None,
            voters_in_contact: 3,
            quorum: 2,
            members_alive: 3,
            fence: true,
            roles: vec![],
            shared_failures: vec![],
            differences: vec![],
            keepalived_nodes: vec![],
            nodes_with_only_weights: vec![],
            level: Level::OLDEST,
        },
        members: vec![member(1, 150), member(2, 100), member(3, 100)],
        vips: vec![Vip {
            name: "web".into(),
            id: "00c0ffee00c0ffee".parse().unwrap(),
            addresses: vec!["10.0.0.100/24".parse().unwrap(), "fd00::100/64".parse().unwrap()],
            interface: "eth0".into(),
            owner: Some("lb1".into()),
            owned_here: true,
            state: VipState::Active,
            term: 7,
            owner_age_ms: Some(4 * DAY_MS + 7_300_000),
            lease_remaining_ms: Some(430),
            neighbors_asked: Some(4),
            neighbors_acked: Some(3),
            neighbors_silent: vec!["10.0.0.7".into()],
            finishing: vec![],
            cloud: None,
            moved_to: None,
            next_owner: Some("lb2".into()),
            reason: "priority 150 > 100".into(),
            checks: None,
            role: None,
            prefer: vec![],
            only: vec![],
            owner_failure: None,
            priorities: vec![],
            unowned_ms: None,
            blocked: vec![],
            unverified: vec![],
            ports: vec![],
            closed_ports: vec![],
            owner_answers: false,
            ranking: Default::default(),
            needs: Some(vec![]),
            unfit_backups: vec![],
            unfit_nodes: vec![],
            other_interfaces: vec![],
            dead_link: None,
        }],
        warnings: vec![],
        events: vec![],
        counters: [("packets_dropped".to_owned(), 0)].into(),
    }
}

pub(crate) fn moves() -> Vec<OwnerChange> {
    vec![OwnerChange {
        unix_ms: 1_796_140_000_123,
        vip: "web".into(),
        term: 8,
        from: Some("lb1".into()),
        to: "lb2".into(),
        cause: "lb1 stopped answering".into(),
        unowned_ms: Some(512),
        noted_by: "lb2".into(),
    }]
}

pub(crate) fn lb3_failed() -> Snapshot {
    let mut snapshot = three_nodes();
    snapshot.vips[0].finishing = vec![Finishing { node: "lb2".into(), connections: Some(3), http3: false }];
    snapshot.vips[0].priorities = vec![priority("lb2", Some(90))];
    snapshot.vips[0].ports = vec![80, 443];
    snapshot.vips[0].closed_ports = vec![ClosedPort { node: "lb2".into(), port: 443, is_filtered: true }];
    snapshot.services = [service()].into();
    snapshot.vips[0].cloud = Some(CloudStatus {
        kind: Cloud::Aws,
        is_missed: false,
        routes_to_owner: true,
        took_ms: Some(900),
        error: None,
        unable: vec![],
    });
    let lb3 = &mut snapshot.members[2];
    (lb3.state, lb3.priority, lb3.last_advert_ms) = (MemberState::Failed, None, Some(41_300));
    lb3.unchanged_ms = 41_000;
    lb3.removal = Some(Removal::Plain);
    snapshot.vips[0].needs =
        Some(["lb1", "lb2"].map(|node| Need { node: node.into(), safe_to_stop: true }).into());
    snapshot.vips[0].next_owner = None;
    (snapshot.cluster.voters_in_contact, snapshot.cluster.members_alive) = (2, 2);
    snapshot.events = vec![event(41_000, "lb3 failed"), event(DAY_MS, "lb1 took web: priority 150 > 100")];
    snapshot.health = Some(snapshot.summary());
    snapshot
}

/// `web` counts nginx, `api` counts haproxy, which has failed on lb2, and `db` follows the primary, which is lb2.
pub(crate) fn own_checks() -> Snapshot {
    let mut snapshot = three_nodes();
    snapshot.cluster.roles = vec!["primary".into()];
    for member in &mut snapshot.members {
        let is_lb2 = member.name == "lb2";
        member.checks.extend([check("haproxy", !is_lb2), check("primary", is_lb2)]);
    }
    let lb2 = &mut snapshot.members[1];
    lb2.health = Health::Failed;
    lb2.priority = None;
    lb2.reason = lb2.checks[1].reason.clone();
    let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
    let web = Vip {
        checks: Some(names(&["nginx"])),
        priorities: vec![priority("lb2", Some(100)), priority("lb3", Some(90))],
        ..snapshot.vips.remove(0)
    };
    let api = Vip {
        name: "api".into(),
        checks: Some(names(&["haproxy"])),
        prefer: names(&["lb2", "lb1"]),
        only: names(&["lb1", "lb2"]),
        priorities: vec![],
        next_owner: None,
        ..web.clone()
    };
    let db = Vip {
        name: "db".into(),
        checks: None,
        role: Some("primary".into()),
        owner: Some("lb2".into()),
        owned_here: false,
        priorities: vec![priority("lb1", None), priority("lb2", Some(100)), priority("lb3", None)],
        next_owner: None,
        ..web.clone()
    };
    snapshot.vips = vec![web, api, db];
    snapshot
}

fn priority(node: &str, priority: Option<u8>) -> VipPriority {
    VipPriority { node: node.into(), priority }
}

fn check(name: &str, passes: bool) -> CheckState {
    CheckState {
        name: name.into(),
        health: if passes { Health::Ok } else { Health::Failed },
        priority_change: passes.then_some(0),
        reason: if passes { String::new() } else { format!("{name}: answered 503") },
    }
}

pub(crate) fn two_nodes() -> Snapshot {
    let mut snapshot = three_nodes();
    snapshot.members.truncate(2);
    let cluster = &mut snapshot.cluster;
    (cluster.mode, cluster.protection) = (Mode::TwoNode, "best effort, guarded by ARP".into());
    cluster.voters.truncate(2);
    (cluster.voters_in_contact, cluster.members_alive) = (2, 2);
    snapshot.vips[0].lease_remaining_ms = None;
    snapshot
}

pub(crate) fn conflict() -> Snapshot {
    let mut snapshot = three_nodes();
    let vip = &mut snapshot.vips[0];
    (vip.state, vip.owner, vip.owned_here, vip.name) = (VipState::Conflict, None, false, String::new());
    (vip.owner_age_ms, vip.lease_remaining_ms, vip.next_owner) = (None, None, None);
    vip.needs = None;
    vip.reason = "02:00:00:00:00:99 answers for 10.0.0.100".into();
    snapshot.warnings =
        vec!["conflict: 02:00:00:00:00:99, outside the cluster, answers for 10.0.0.100".into()];
    snapshot
}

/// One member for each combination of state, role and health that the table of members shows differently.
pub(crate) fn all_kinds_of_members() -> Snapshot {
    let mut snapshot = three_nodes();
    let mut members = (1..=8).map(|number| member(number, 100)).collect::<Vec<_>>();
    (members[1].health, members[1].priority) = (Health::Failed, Some(90));
    members[1].reason = "slow: no answer within 1s".into();
    (members[2].health, members[2].priority) = (Health::Failed, None);
    members[2].reason = "no answer\nwithin 1s".into();
    (members[3].health, members[3].config_differs) = (Health::Unknown, true);
    (members[4].health, members[4].state) = (Health::Unchecked, MemberState::Suspect);
    (members[5].role, members[5].name) = (Role::Witness, "wit1".into());
    members[6].state = MemberState::Left;
    (members[7].state, members[7].version) = (MemberState::Joining, String::new());
    (members[7].last_advert_ms, members[7].rtt_us) = (None, None);
    snapshot.members = members;
    snapshot
}

pub(crate) fn event(age_ms: u64, text: &str) -> Event {
    Event { age_ms, text: text.into() }
}

fn member(number: u8, base_priority: u8) -> Member {
    let is_self = number == 1;
    Member {
        name: format!("lb{number}"),
        id: haclusterd_proto::NodeId([number; 16]),
        is_self,
        address: ([10, 0, 0, 10 + number], 7946).into(),
        state: MemberState::Alive,
        role: Role::Member,
        voter: number <= 3,
        standby: false,
        stopped: false,
        removal: None,
        health: Health::Ok,
        failure: None,
        reason: String::new(),
        base_priority,
        priority: Some(base_priority),
        hold_down_ms: None,
        unchanged_ms: 4 * DAY_MS,
        checks: vec![check("nginx", true)],
        vips: if is_self { vec!["web".into()] } else { vec![] },
        last_advert_ms: (!is_self).then_some(120),
        rtt_us: (!is_self).then_some(410),
        version: "0.1.0".into(),
        incarnation: format!("{:02x}", 0xa0 + number).repeat(16),
        settings_version: 0,
        config_differs: false,
        level: Some(Level::OLDEST),
        unreadable: false,
        second_address: None,
        silent_address: None,
        sites: Some(MemberSites { first_expiry: Some(SITES_AT + 61 * DAY_S), ..MemberSites::default() }),
        awaits_results: false,
    }
}

fn service() -> ServiceState {
    let server = |host: u8, health, weight: Option<u32>, reason: &str| ServerState {
        address: ([10, 0, 0, host], 80).into(),
        node: None,
        method: Forwarding::Dr,
        health,
        weight,
        active_connections: weight.map_or(0, |_| 12),
        inactive_connections: weight.map_or(0, |_| 340),
        reason: reason.into(),
    };
    ServiceState {
        name: "shop".into(),
        address: "tcp 10.0.0.100:80".into(),
        scheduler: "wlc".into(),
        has_quorum: true,
        error: String::new(),
        servers: vec![
            server(21, Health::Ok, Some(2), ""),
            server(22, Health::Failed, None, "http: http://10.0.0.22:80/up: answered 502"),
        ],
    }
}

/// lb3 has missed a new site, and lb2 a renewal.
pub(crate) fn sites() -> (Snapshot, SiteTable) {
    let mut snapshot = three_nodes();
    let lb3 = snapshot.members[2].sites.get_or_insert_default();
    (lb3.lacking, lb3.first_lack, lb3.behind) =
        (1, Some("shop.example.com:443".into()), vec!["lb1".into(), "lb2".into()]);

    let hosts = ["lb1", "lb2", "lb3"].map(String::from);
    let days = |days: i64| SiteCell { state: SiteState::Ok, expires: Some(SITES_AT + days * DAY_S) };
    let without_tls = |state| SiteCell { state, expires: None };
    let rows = [
        ("shop.example.com:443", [days(89), days(89), without_tls(SiteState::Missing)]),
        ("www.example.com:443", [days(61), days(12), days(61)]),
        ("www.example.com:80", [without_tls(SiteState::Ok); 3]),
    ];
    let sites = rows.map(|(site, cells)| SiteRow {
        site: site.into(),
        hosts: hosts.iter().cloned().zip(cells).collect(),
    });
    (snapshot, SiteTable { hosts: hosts.into(), sites: sites.into() })
}
