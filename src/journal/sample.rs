//! Records a short journal of a single node, for tests.

#![allow(clippy::unwrap_used, reason = "only tests use it")]

use super::{Header, Recorder, record};
use haclusterd_engine::health::{CheckConfig, Outcome};
use haclusterd_engine::restart::ResumeState;
use haclusterd_engine::time::{Instant, Timers};
use haclusterd_engine::{Action, Config, Engine, Input, VipConfig};
use haclusterd_proto::cluster::VoterSet;
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{AddrId, ClusterId, Incarnation, MacAddr, NodeId, VipId};
use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;

pub(crate) const STARTED: Instant = Instant::from_micros(81_234_567);
pub(crate) const WEB: VipId = VipId(u64::MAX);
const NODE: NodeId = NodeId([0xab; 16]);
const CLUSTER: ClusterId = ClusterId([7; 16]);

fn config() -> Config {
    let record = MemberRecord {
        base_priority: 150,
        config_digest: u64::MAX,
        version: "0.1.0".into(),
        generation: 1,
        ..MemberRecord::new(NODE, "lb1".into(), ([10, 0, 0, 11], 7946).into(), Incarnation(u128::MAX))
    };
    let vip = VipConfig::new(WEB, "web", vec![AddrId(1)]);
    let timers = Timers { advert: Duration::from_millis(50), lease: Duration::from_millis(500) };
    Config {
        vips: vec![vip],
        checks: vec![CheckConfig::new("nginx", 1, 1, 0)],
        ..Config::new(CLUSTER, record, timers)
    }
}

pub(crate) fn header() -> Header {
    Header::new(config(), Some(VoterSet::first(CLUSTER, NODE)), ResumeState::default(), STARTED)
}

/// Records three seconds in which the node takes over its VIP. Returns the number of inputs.
pub fn run(path: &Path) -> usize {
    let (mut recorder, writing) = record(path).unwrap();
    recorder.begin(&header());
    let mut engine = header().engine();
    let mut pending = VecDeque::from([
        Input::Interfaces(vec![(WEB, Ok(MacAddr([2, 0, 0, 0, 0, 1])))]),
        Input::Check { name: "nginx".into(), part: String::new(), outcome: Outcome::Pass },
    ]);
    let (mut now, mut inputs) = (STARTED, 0);
    while now.since(STARTED) < Duration::from_secs(3) {
        let input = pending.pop_front().unwrap_or_else(|| {
            now = engine.deadline(now).unwrap().max(now + Duration::from_micros(1));
            Input::Deadline
        });
        inputs += 1;
        pending.extend(feed(&mut recorder, &mut engine, input, now));
    }
    drop(recorder);
    writing.finish();
    inputs
}

/// Lets the engine handle an input, and records both. Returns the results of its actions as new inputs.
fn feed(recorder: &mut Recorder, engine: &mut Engine, input: Input, now: Instant) -> Vec<Input> {
    recorder.input(now, &input);
    let actions = engine.handle(input, now);
    recorder.actions(&actions);
    let result = |action| match action {
        Action::Install { vip, .. } => Some(Input::Installed(vec![(vip, Ok(()))])),
        _ => None,
    };
    actions.into_iter().filter_map(result).collect()
}
