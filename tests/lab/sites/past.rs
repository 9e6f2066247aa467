//! Draws what an operator has done on a site before its fault. After each action, all nodes run and lb1 owns the VIP.

use super::fault::OWNER;
use super::site::{Site, pick};
use crate::lab::Lab;
use fastrand::Rng;
use std::fmt;

const MAX_ACTIONS: usize = 3;
/// Names of the VIPs that the client does not use.
pub const SECOND_VIP: &str = "second";
pub const ROUTER: &str = "router";

#[derive(Debug, Clone, Copy)]
pub struct Action {
    /// The member on which the operator works.
    host: usize,
    kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Reload,
    Prefer,
    Undo,
    SecondVip,
    VirtualRouter,
    Move,
    Standby,
    Restart,
    Stop,
    Rejoin,
    Vote,
    /// All other daemons are killed, and return after `voter recover`.
    Recovery,
}

/// Each kind of action is drawn at most once.
pub fn draw(rng: &mut Rng, site: &Site) -> Vec<Action> {
    use Kind::*;
    let mut kinds =
        vec![Reload, Prefer, Undo, SecondVip, VirtualRouter, Move, Standby, Restart, Stop, Rejoin];
    if site.nodes() > 2 {
        kinds.extend([Vote, Recovery]);
    }
    let mut past = Vec::new();
    for _ in 0..rng.usize(..=MAX_ACTIONS) {
        let kind = pick(rng, &kinds);
        kinds.retain(|other| *other != kind);
        past.push(Action { host: rng.usize(1..=site.members), kind });
    }
    past
}

impl Action {
    /// Returns true if the action waits for no lease.
    pub fn is_quick(&self) -> bool {
        matches!(self.kind, Kind::Reload | Kind::Prefer | Kind::Undo)
    }

    pub fn perform(&self, site: &Site, lab: &mut Lab) {
        let (host, vip) = (self.host, lab.vip[0]);
        until_at_rest(site, lab);
        match self.kind {
            Kind::Reload => self.run(lab, "reload"),
            Kind::Prefer => self.run(lab, &format!("vip set {vip} --prefer lb{OWNER}")),
            Kind::Undo => {
                self.run(lab, &format!("vip set {vip} --no-preempt"));
                self.run(lab, "settings undo");
            }
            Kind::SecondVip => self.run(lab, &format!("vip add 10.0.0.101/24 --name {SECOND_VIP}")),
            Kind::VirtualRouter => add_router(site, lab),
            Kind::Move => {
                self.run(lab, &format!("move {vip} lb{host}"));
                self.run(lab, &format!("move {vip} auto"));
            }
            Kind::Standby => {
                self.run(lab, "standby --wait");
                self.run(lab, "unstandby");
            }
            Kind::Restart => lab.node(host).restart(),
            Kind::Stop => {
                lab.node(host).stop();
                lab.node(host).start();
            }
            Kind::Rejoin => self.rejoin(lab),
            Kind::Vote => {
                let voters = lab.node(host).ask("status").unwrap()["cluster"]["voters"].to_string();
                let change = if voters.contains(&format!("lb{host}")) { "remove" } else { "add" };
                self.run(lab, &format!("voter {change} lb{host}"));
                self.run(lab, "voter auto");
            }
            Kind::Recovery => self.recover(site, lab),
        }
        until_at_rest(site, lab);
    }

    fn run(&self, lab: &Lab, command: &str) {
        lab.nodes[self.host - 1].must(&command.split(' ').collect::<Vec<_>>());
    }

    fn rejoin(&self, lab: &mut Lab) {
        self.run(lab, "leave");
        lab.node(self.host).reap();
        let (node, member) = (&lab.nodes[self.host - 1], &lab.nodes[usize::from(self.host == 1)]);
        // The old file has the node's priority and its virtual router.
        let file = node.config();
        node.delete_state();
        node.join(member, 100, "member");
        node.set_config(&file);
        lab.node(self.host).start();
    }

    fn recover(&self, site: &Site, lab: &mut Lab) {
        let others = site.hosts().filter(|other| *other != self.host);
        others.clone().for_each(|other| lab.node(other).kill());
        let node = &lab.nodes[self.host - 1];
        lab.until("the last node has lost the others, and accepts the recovery", |_| {
            node.run(&["voter", "recover", "--keep", &node.name(), "--others-powered-off"]).status.success()
        });
        lab.until_owned_by(self.host);
        others.for_each(|other| lab.node(other).start());
    }
}

fn add_router(site: &Site, lab: &Lab) {
    for node in &lab.nodes[..site.members] {
        let table = format!("\n[[vrrp]]\nname = '{ROUTER}'\nvrid = 51\naddresses = ['10.0.0.102/24']\n");
        node.set_config(&(node.config() + &table));
        node.must(&["reload"]);
    }
}

fn until_at_rest(site: &Site, lab: &Lab) {
    lab.until("all nodes say OK, and have all voters", |lab| {
        lab.nodes.iter().all(|node| {
            let status = node.ask("status").unwrap_or_default();
            let cluster = &status["cluster"];
            status["health"]["state"] == "OK"
                && cluster["members_alive"] == site.nodes()
                && cluster["voters_in_contact"].as_u64() >= Some(site.nodes().min(3) as u64)
                && (site.nodes() == 2 || cluster["mode"] == "quorum")
                && cluster["voters_settling"] != true
        })
    });
    lab.until_owned_by(OWNER);
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let text = match self.kind {
            Kind::Reload => "reload",
            Kind::Prefer => "vip set",
            Kind::Undo => "settings undo",
            Kind::SecondVip => "vip add",
            Kind::VirtualRouter => return f.write_str("virtual router"),
            Kind::Move => "move",
            Kind::Standby => "standby",
            Kind::Restart => "restart",
            Kind::Stop => "clean stop",
            Kind::Rejoin => "rejoin",
            Kind::Vote => "change of vote",
            Kind::Recovery => "recovery",
        };
        write!(f, "{text} on lb{}", self.host)
    }
}
