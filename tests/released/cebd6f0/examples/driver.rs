// A program for the engine of 0.5.0. Three nodes elect an owner, whose service then dies and recovers. The VIP only
// returns once the service has had its time to start.

use haclusterd_engine::health::{CheckConfig, Outcome};
use haclusterd_engine::time::{Instant, Timers};
use haclusterd_engine::{Action, Config, Engine, Input, VipConfig};
use haclusterd_proto::cluster::VoterSet;
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{AddrId, ClusterId, Incarnation, MacAddr, NodeId, Role, VipId};
use std::time::Duration;

fn main() {
    let (cluster, vip, ms) = (ClusterId([1; 16]), VipId(1), Duration::from_millis);
    let id = |node: u8| NodeId([node; 16]);
    let others = |node| (1..=3).filter(move |other| *other != node);
    let nginx = |outcome| Input::Check { name: "nginx".into(), part: String::new(), outcome };
    let voters = VoterSet { voters: vec![id(1), id(2), id(3)], ..VoterSet::first(cluster, id(1)) };

    let (mut now, mut engines) = (Instant::default(), Vec::new());
    let mut inputs = vec![(now + ms(8000), 1, nginx(Outcome::Fail("nginx has exited".into())))];
    inputs.push((now + ms(10_000), 1, nginx(Outcome::Pass)));
    for node in 1..=3 {
        let address = ([10, 0, 0, 10 + node], 7946).into();
        let mut record = MemberRecord::new(id(node), format!("lb{node}"), address, Incarnation(node.into()));
        record.base_priority = 160 - 10 * node;

        let mut config = Config::new(cluster, record, Timers { advert: ms(50), lease: ms(500) });
        config.vips = vec![VipConfig::new(vip, "web", vec![AddrId(1)])];
        config.vips[0].start_time = ms(3000);
        config.checks = vec![CheckConfig::new("nginx", 1, 1, 0)];
        config.marks_repetitions = true;
        engines.push(Engine::new(config, Some(voters.clone()), now));

        inputs.push((now, node, Input::Interfaces(vec![(vip, Ok(MacAddr([2, 0, 0, 0, 0, node])))])));
        inputs.push((now, node, nginx(Outcome::Pass)));
        inputs.extend(others(node).map(|other| (now, node, Input::Connected(id(other), Role::Member))));
    }

    let mut announced_by = Vec::new();
    let mut announced_at = now;
    while now < Instant::default() + ms(16_000) {
        for (engine, node) in engines.iter().zip(1..) {
            let due = engine.deadline(now).filter(|due| inputs.iter().all(|(at, ..)| due < at));
            inputs.extend(due.map(|due| (due, node, Input::Deadline)));
        }
        inputs.sort_by_key(|(at, ..)| *at);
        let (at, node, input) = inputs.remove(0);
        now = now.max(at);

        for action in engines[usize::from(node) - 1].handle(input, now) {
            let mut send = |to, input| inputs.push((now + ms(1), to, input));
            match action {
                Action::Send { to, message } => send(to.0[0], Input::Message { from: id(node), message }),
                Action::Publish(record) => others(node).for_each(|to| send(to, Input::Member(record.clone()))),
                Action::Install { vip, .. } => send(node, Input::Installed(vec![(vip, Ok(()))])),
                Action::Remove(vip) => send(node, Input::Removed(vec![(vip, Ok(()))])),
                Action::Announce(_) => {
                    announced_by.push(node);
                    announced_at = now;
                }
                Action::ProbeNeighbors(vip) => send(node, Input::NeighborAnswered(vec![vip])),
                _ => {}
            }
        }
    }
    assert_eq!(announced_by, [1, 2, 1]);
    assert_eq!(announced_at.since(Instant::default()).as_secs(), 13);
}
