//! Tests groups of virtual routers that change their state together, like keepalived's sync groups.

use haclusterd_engine::hooks::StateChange;
use haclusterd_engine::routers::RouterConfig;
use haclusterd_engine::time::{Instant, Timers};
use haclusterd_engine::vrrp::receive::ReceivedAdvert;
use haclusterd_engine::vrrp::{Settings, Version};
use haclusterd_engine::{Action, Config, Engine, Input};
use haclusterd_proto::cluster::VoterSet;
use haclusterd_proto::control::VipState;
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{ClusterId, Incarnation, MacAddr, NodeId, VipId};
use std::net::IpAddr;
use std::time::Duration;

const ME: NodeId = NodeId([1; 16]);
const SECOND: Duration = Duration::from_secs(1);
const V4: VipId = VipId(4);
const V6: VipId = VipId(6);

struct Node {
    config: Config,
    engine: Engine,
    now: Instant,
    /// Virtual routers and the priorities that they advertised.
    sent: Vec<(VipId, u8)>,
    installed: Vec<VipId>,
    /// How often an address was added or renewed.
    installs: usize,
    announced: Vec<VipId>,
    /// How many of those were not marked as repetitions.
    urgent_announcements: usize,
    /// The state changes for which hooks would run.
    changes: Vec<StateChange>,
}

fn router(vip: VipId, priority: u8, address: &str) -> RouterConfig {
    let settings = Settings {
        version: Version::V3,
        interval: SECOND,
        preempt: true,
        preempt_delay: Duration::ZERO,
        eager: false,
        startup_delay: Duration::ZERO,
    };
    RouterConfig {
        vip,
        name: format!("r{}", vip.0),
        vrid: 51,
        settings,
        priority,
        addresses: vec![address.parse().unwrap()],
        peers: Vec::new(),
        group: Some("both".into()),
        track: None,
        announce_refresh: Duration::ZERO,
    }
}

impl Node {
    fn new(priorities: [u8; 2]) -> Node {
        let cluster = ClusterId([7; 16]);
        let now = Instant::from_micros(1_000_000_000);
        let record = MemberRecord::new(ME, "lb1".into(), ([10, 0, 0, 11], 7946).into(), Incarnation(1));
        let timers = Timers { advert: SECOND / 20, lease: SECOND / 2 };
        let config = Config {
            routers: vec![router(V4, priorities[0], "10.0.0.100"), router(V6, priorities[1], "fd00::100")],
            ..Config::new(cluster, record, timers)
        };
        let voters = VoterSet::first(cluster, ME);
        let engine = Engine::new(config.clone(), Some(voters), now);
        let mut node = Node {
            config,
            engine,
            now,
            sent: Vec::new(),
            installed: Vec::new(),
            installs: 0,
            announced: Vec::new(),
            urgent_announcements: 0,
            changes: Vec::new(),
        };
        for (vip, primary) in [(V4, "10.0.0.11"), (V6, "fe80::11")] {
            node.feed(Input::Interfaces(vec![(vip, Ok(MacAddr([2; 6])))]));
            node.feed(Input::Primary { vip, address: Some(primary.parse().unwrap()) });
        }
        node
    }

    fn feed(&mut self, input: Input) {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            for action in self.engine.handle(input, self.now) {
                match action {
                    Action::Vrrp { vip, priority } => self.sent.push((vip, priority)),
                    Action::Install { vip, .. } => {
                        self.installed.push(vip);
                        self.installs += 1;
                        inputs.push(Input::Installed(vec![(vip, Ok(()))]));
                    }
                    Action::Announce(vip) => {
                        self.announced.push(vip);
                        self.urgent_announcements += 1;
                    }
                    Action::AnnounceAgain(vip) => self.announced.push(vip),
                    Action::Notify(changed) => self.changes.push(*changed),
                    Action::Remove(vip) => {
                        self.installed.retain(|other| *other != vip);
                        inputs.push(Input::Removed(vec![(vip, Ok(()))]));
                    }
                    _ => {}
                }
            }
        }
        self.installed.sort_unstable();
        self.installed.dedup();
    }

    fn wait(&mut self, span: Duration) {
        let end = self.now + span;
        while self.now < end {
            self.now = self.now + Duration::from_millis(10);
            self.feed(Input::Deadline);
        }
    }

    fn receive(&mut self, vip: VipId, source: &str, priority: u8) {
        self.receive_with_address(vip, source, priority, if vip == V4 { "10.0.0.100" } else { "fd00::100" });
    }

    fn receive_with_address(&mut self, vip: VipId, source: &str, priority: u8, address: &str) {
        let addresses: Vec<IpAddr> = vec![address.parse().unwrap()];
        let heard = ReceivedAdvert {
            vip,
            source: source.parse().unwrap(),
            hops: 255,
            multicast: true,
            version: Version::V3,
            priority,
            interval: SECOND,
            addresses,
            authentic: true,
            other_checksum: None,
        };
        self.feed(Input::Vrrp(Box::new(heard)));
    }
}

#[test]
fn group_becomes_master_together_with_its_slowest_router() {
    let mut node = Node::new([200, 100]);
    node.wait(SECOND * 3 + Duration::from_millis(300));
    assert!(node.installed.is_empty(), "with priority 200, a single router takes over after 3.22 s");
    node.wait(SECOND);
    assert!(node.installed.contains(&V6), "{:?}", node.sent);
    node.wait(SECOND * 4);
    assert_eq!(node.installed, [V4, V6]);
}

#[test]
fn group_becomes_backup_together_after_one_higher_priority() {
    let mut node = Node::new([100, 100]);
    node.wait(SECOND * 8);
    assert_eq!(node.installed, [V4, V6]);
    node.receive(V6, "fe80::12", 200);
    assert!(node.installed.is_empty());
    assert!(!node.sent.contains(&(V4, 0)), "the other router does not send priority 0");
    for _ in 0..5 {
        node.wait(SECOND);
        node.receive(V6, "fe80::12", 200);
    }
    assert!(node.installed.is_empty(), "the IPv4 router waits although it receives no adverts");
}

#[test]
fn fault_of_one_router_stops_the_group_and_is_shown() {
    let mut node = Node::new([100, 100]);
    node.wait(SECOND * 8);
    node.sent.clear();
    node.feed(Input::Primary { vip: V6, address: None });
    assert_eq!(node.sent, [(V4, 0), (V6, 0)]);
    assert!(node.installed.is_empty());
    let status = node.engine.snapshot(node.now);
    assert!(
        status.vips[0].reason.contains("r6 in the same group: its interface has no address"),
        "{:?}",
        status.vips
    );
    node.feed(Input::Primary { vip: V6, address: Some("fe80::11".parse().unwrap()) });
    node.wait(SECOND * 8);
    assert_eq!(node.installed, [V4, V6]);
}

#[test]
fn changed_vrid_replaces_the_virtual_router() {
    let mut node = Node::new([100, 100]);
    node.wait(SECOND * 8);
    node.sent.clear();
    let mut config = node.config.clone();
    config.routers[0].vrid = 52;
    node.feed(Input::Reconfigure(Box::new(config)));
    assert_eq!(node.sent.first(), Some(&(V4, 0)), "its old backups can take over at once");
    assert!(!node.installed.contains(&V4));
}

#[test]
fn warning_is_shown_until_its_cause_is_fixed() {
    let mut node = Node::new([100, 100]);
    let shown = |node: &Node| node.engine.snapshot(node.now).warnings.join("; ");
    node.receive_with_address(V4, "10.0.0.12", 200, "10.0.0.7");
    assert!(shown(&node).contains("r4: the advert from 10.0.0.12 for VRID 51 is for other addresses"));
    node.wait(SECOND * 16);
    assert_eq!(shown(&node), "");
}

#[test]
fn another_group_of_hosts_with_the_same_vrid_is_ignored() {
    let mut node = Node::new([100, 100]);
    for _ in 0..8 {
        node.receive_with_address(V4, "10.0.0.12", 200, "10.0.0.7");
        node.wait(SECOND);
    }
    assert_eq!(node.installed, [V4, V6]);
}

/// After a partition, clients may still send to the other master.
#[test]
fn master_announces_its_addresses_after_the_advert_of_a_worse_one() {
    let mut node = Node::new([100, 100]);
    node.wait(SECOND * 30);
    node.announced.clear();
    node.receive(V4, "10.0.0.12", 50);
    assert_eq!(node.announced, [V4, V6], "the whole group");
}

#[test]
fn address_owner_announces_after_a_valid_advert_of_a_lower_priority() {
    let mut node = Node::new([255, 255]);
    node.wait(SECOND * 30);
    node.announced.clear();
    let urgent = node.urgent_announcements;

    node.receive(V4, "10.0.0.12", 255);
    node.receive_with_address(V4, "10.0.0.12", 100, "10.0.0.7");
    assert_eq!(node.announced, []);

    node.receive(V4, "10.0.0.12", 100);
    assert_eq!(node.announced, [V4, V6], "the whole group");

    node.wait(SECOND * 10);
    assert_eq!(node.announced.len(), 2 * 9, "a whole round");
    assert_eq!(node.urgent_announcements, urgent, "all wait for the budget for ARP");
    assert_eq!(node.installed, [V4, V6]);
}

#[test]
fn shutdown_removes_the_addresses_and_sends_priority_zero() {
    let mut node = Node::new([100, 100]);
    node.wait(SECOND * 8);
    node.sent.clear();
    node.feed(Input::Shutdown { leave: false });
    assert_eq!(node.sent, [(V4, 0), (V6, 0)]);
    assert!(node.installed.is_empty());
}

#[test]
fn hooks_run_like_keepalived_notify_scripts_and_never_twice() {
    let mut node = Node::new([100, 100]);
    let assert_changes = |node: &mut Node, part: &str| {
        let words = |c: &StateChange| format!("{} {} {}", c.name, c.part.vrrp(), c.priority);
        let mut all: Vec<String> = std::mem::take(&mut node.changes).iter().map(words).collect();
        assert_eq!(all.pop(), Some(format!("both {part} 0")));
        all.sort();
        assert_eq!(all, [format!("r4 {part} 100"), format!("r6 {part} 100")]);
    };
    assert_changes(&mut node, "BACKUP");
    node.wait(SECOND * 8);
    assert_changes(&mut node, "MASTER");
    node.feed(Input::Primary { vip: V6, address: None });
    assert_changes(&mut node, "FAULT");
    node.feed(Input::Primary { vip: V6, address: Some("fe80::11".parse().unwrap()) });
    assert_changes(&mut node, "BACKUP");
    node.wait(SECOND * 8);
    assert_changes(&mut node, "MASTER");
    node.feed(Input::Shutdown { leave: false });
    assert_changes(&mut node, "STOP");
    node.wait(SECOND * 4);
    assert!(node.changes.is_empty(), "{:?}", node.changes);
}

#[test]
fn hooks_get_the_old_and_the_new_owner() {
    let mut node = Node::new([100, 100]);
    let changes = |node: &mut Node| {
        let all = std::mem::take(&mut node.changes);
        let own = all.into_iter().rfind(|changed| changed.name == "r4").unwrap();
        [own.part.word().to_owned(), own.old_owner, own.new_owner]
    };
    for _ in 0..3 {
        node.receive(V4, "10.0.0.12", 200);
        node.receive(V6, "fe80::12", 200);
        node.wait(SECOND);
    }
    assert_eq!(changes(&mut node), ["backup", "", ""], "no adverts have been received at the start");
    node.wait(SECOND * 8);
    assert_eq!(changes(&mut node), ["owner", "10.0.0.12", "lb1"]);
    node.feed(Input::Primary { vip: V4, address: None });
    assert_eq!(changes(&mut node), ["fault", "lb1", ""], "a silent router does not count as the owner");
    node.feed(Input::Primary { vip: V4, address: Some("10.0.0.11".parse().unwrap()) });
    node.wait(SECOND * 8);
    node.receive(V4, "10.0.0.13", 200);
    assert_eq!(changes(&mut node), ["backup", "lb1", "10.0.0.13"]);
}

/// Each renewal makes the kernel list all its addresses, which is the main cost with hundreds of virtual routers.
#[test]
fn address_is_renewed_once_per_advert() {
    let mut node = Node::new([100, 100]);
    node.wait(SECOND * 8);
    node.installs = 0;
    node.wait(SECOND * 10);
    assert_eq!(node.installs, 2 * 10);
}

const OTHER_ANSWERS: Input = Input::AddressAnswered { vip: V4, mac: MacAddr([2, 0, 0, 0, 0, 12]) };

fn has_conflict(node: &Node) -> bool {
    node.engine.snapshot(node.now).vips[0].state == VipState::Conflict
}

#[test]
fn second_master_is_reported_while_it_lasts_and_changes_nothing() {
    let signs: [fn(&mut Node); 2] =
        [|node| node.feed(OTHER_ANSWERS), |node| node.receive(V4, "10.0.0.12", 50)];
    for sign in signs {
        let mut node = Node::new([200, 200]);
        node.wait(SECOND * 10);
        let changes = node.changes.len();
        sign(&mut node);
        node.wait(SECOND * 2);
        assert!(!has_conflict(&node), "a single sign may come from a partition that has just healed");
        sign(&mut node);
        node.feed(Input::Reconfigure(Box::new(node.config.clone())));
        assert!(has_conflict(&node));
        let snapshot = node.engine.snapshot(node.now);
        assert!(snapshot.warnings[0].contains("IP protocol 112"));
        assert!(snapshot.summary().problems[0].fix.as_ref().unwrap().contains("IP protocol 112"));
        node.wait(SECOND * 5);
        assert!(!has_conflict(&node));
        assert_eq!((node.installed, node.changes.len()), (vec![V4, V6], changes));
    }
}

#[test]
fn previous_master_that_is_slow_to_remove_its_addresses_is_no_conflict() {
    let mut node = Node::new([200, 200]);
    for _ in 0..60 {
        node.wait(SECOND / 10);
        node.feed(OTHER_ANSWERS);
        assert!(!has_conflict(&node));
    }
    assert_eq!(node.installed, [V4, V6]);
}

#[test]
fn master_ignores_the_adverts_that_it_sends_to_its_own_address() {
    let mut node = Node::new([100, 100]);
    node.config.routers[0].peers = ["10.0.0.11", "10.0.0.12"].map(|peer| peer.parse().unwrap()).into();
    node.feed(Input::Reconfigure(Box::new(node.config.clone())));
    node.wait(SECOND * 12);
    node.sent.clear();
    node.announced.clear();

    // The priority may have changed since the advert was sent.
    for priority in [100, 150, 50, 0, 100] {
        node.feed(Input::Vrrp(Box::new(ReceivedAdvert {
            vip: V4,
            source: "10.0.0.11".parse().unwrap(),
            hops: 255,
            multicast: false,
            version: Version::V3,
            priority,
            interval: SECOND,
            addresses: node.config.routers[0].addresses.clone(),
            authentic: true,
            other_checksum: None,
        })));
    }
    assert_eq!((node.sent, node.announced, node.installed), (vec![], vec![], vec![V4, V6]));
}
