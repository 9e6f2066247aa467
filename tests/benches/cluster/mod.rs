//! A cluster of engines that receive each other's messages at once. The benchmarks measure it once nothing changes
//! any more.

use haclusterd_engine::health::{CheckConfig, Outcome};
use haclusterd_engine::time::{Instant, Timers};
use haclusterd_engine::{Action, Config, Engine, Input, VipConfig};
use haclusterd_proto::cluster::{Message, VoterSet};
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{AddrId, ClusterId, Incarnation, MacAddr, NodeId, VipId};
use std::collections::VecDeque;
use std::time::Duration;

const CLUSTER: ClusterId = ClusterId([7; 16]);
const TIMERS: Timers = Timers { advert: Duration::from_millis(50), lease: Duration::from_millis(500) };
const VOTERS: usize = 3;

/// The engines of all nodes, and the time.
#[derive(Clone, Debug)]
pub struct Cluster {
    pub engines: Vec<Engine>,
    pub now: Instant,
}

fn node(at: usize) -> NodeId {
    NodeId([u8::try_from(at + 1).expect("at most 254 nodes"); 16])
}

fn config(at: usize, vips: u64) -> Config {
    let addr = ([10, 0, 0, 1], 7946).into();
    let priority = if at == 0 { 150 } else { 100 };
    let vip = |id| VipConfig::new(VipId(id), &format!("vip{id}"), vec![AddrId(id)]);
    let record = MemberRecord {
        base_priority: priority,
        ..MemberRecord::new(node(at), format!("n{at}"), addr, Incarnation(at as u128 + 1))
    };
    Config {
        voters_max: VOTERS,
        vips: (1..=vips).map(vip).collect(),
        checks: vec![CheckConfig::new("nginx", 1, 1, 0)],
        ..Config::new(CLUSTER, record, TIMERS)
    }
}

impl Cluster {
    /// A cluster in which the first node owns all VIPs and nothing changes any more.
    pub fn at_rest(nodes: usize, vips: u64) -> Cluster {
        let now = Instant::from_micros(1_000_000_000);
        let set = VoterSet { voters: (0..VOTERS).map(node).collect(), ..VoterSet::first(CLUSTER, node(0)) };
        let engine = |at| Engine::new(config(at, vips), Some(set.clone()), now);
        let mut cluster = Cluster { engines: (0..nodes).map(engine).collect(), now };
        for at in 0..nodes {
            let link = (1..=vips).map(|id| (VipId(id), Ok(MacAddr([2; 6])))).collect();
            cluster.feed(at, Input::Interfaces(link));
            let (name, part) = ("nginx".to_owned(), String::new());
            cluster.feed(at, Input::Check { name, part, outcome: Outcome::Pass });
            for other in (0..nodes).filter(|other| *other != at) {
                let record = config(other, 0).record;
                cluster.feed(at, Input::Member(Box::new(record)));
            }
        }
        cluster.run(Duration::from_secs(20));
        cluster
    }

    /// Runs the cluster for this time.
    pub fn run(&mut self, span: Duration) {
        let end = self.now + span;
        while let Some((at, next)) = self.next().filter(|(_, next)| *next < end) {
            self.now = self.now.max(next);
            self.feed(at, Input::Deadline);
        }
        self.now = end;
    }

    /// Lets the first node's check fail, and runs until other nodes own all VIPs.
    pub fn fail_over(&mut self) {
        let outcome = Outcome::Certain("it has exited".into());
        self.feed(0, Input::Check { name: "nginx".into(), part: String::new(), outcome });
        self.run(TIMERS.lease);
    }

    /// The engine with the next deadline, and that deadline.
    fn next(&self) -> Option<(usize, Instant)> {
        let deadlines = self.engines.iter().enumerate();
        deadlines.filter_map(|(at, engine)| Some((at, engine.deadline(self.now)?))).min_by_key(|(_, at)| *at)
    }

    /// Gives an engine an input, and carries out all actions that follow from it.
    fn feed(&mut self, at: usize, input: Input) {
        let mut todo = VecDeque::from([(at, input)]);
        while let Some((at, input)) = todo.pop_front() {
            let actions = self.engines[at].handle(input, self.now);
            todo.extend(follow(at, actions));
        }
    }

    /// The adverts that a node sends at its next advert interval, with their receivers.
    pub fn adverts(&mut self, at: usize) -> Vec<(usize, Message)> {
        self.run(TIMERS.advert * 2);
        loop {
            let (due, next) = self.next().expect("adverts are always due");
            self.now = self.now.max(next);
            if due == at {
                let actions = self.engines[at].handle(Input::Deadline, self.now);
                let sent: Vec<_> = actions.into_iter().filter_map(advert).collect();
                if !sent.is_empty() {
                    return sent;
                }
            } else {
                self.feed(due, Input::Deadline);
            }
        }
    }

    /// A message as the input of an engine.
    pub fn input(from: usize, message: Message) -> Input {
        Input::Message { from: node(from), message }
    }
}

fn advert(action: Action) -> Option<(usize, Message)> {
    match action {
        Action::Send { to, message: message @ Message::Advert(_) } => {
            Some((usize::from(to.0[0]) - 1, message))
        }
        _ => None,
    }
}

/// The inputs that follow from a node's actions. As in the daemon, the kernel answers for many VIPs at once.
fn follow(at: usize, actions: Vec<Action>) -> Vec<(usize, Input)> {
    let (mut inputs, mut installed, mut removed) = (Vec::new(), Vec::new(), Vec::new());
    for action in actions {
        match action {
            Action::Send { to, message } => {
                inputs.push((usize::from(to.0[0]) - 1, Cluster::input(at, message)))
            }
            Action::Install { vip, .. } => installed.push((vip, Ok(()))),
            Action::Remove(vip) => removed.push((vip, Ok(()))),
            _ => {}
        }
    }

    if !removed.is_empty() {
        inputs.push((at, Input::Removed(removed)));
    }
    if !installed.is_empty() {
        inputs.push((at, Input::Installed(installed)));
    }
    inputs
}
