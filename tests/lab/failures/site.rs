//! Runs the rows of the table on one cluster, one after the other.

use super::connections::{Connections, Fate};
use super::newcomers::Newcomers;
use super::{Event, Expected};
use crate::lab::Lab;
use crate::node::Node;
use crate::timing;
use std::time::Duration;

/// A failover only resets the waiting clients that the owner has listed, which it does once a second.
const LISTING_TIME: Duration = Duration::from_millis(1500);
/// Time in which a harmless event would show an effect.
const CALM_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Site {
    /// As in README: equal priorities, and one IPv4 address.
    Pair,
    /// With falling priorities, and with IPv6 too.
    ThreeHosts,
}

impl Site {
    pub fn run(self, events: Vec<Event>) {
        let wanted = std::env::var("EVENT").unwrap_or_default();
        let mut lab = self.form();
        for event in events.iter().filter(|event| event.name.contains(&wanted)) {
            self.settle(&lab);
            self.check(&mut lab, event);

            let repaired = lab.observe_during(&format!("{}: repaired", event.name), |lab| {
                (event.repair)(lab);
                lab.until_ok(1..=lab.nodes.len());
                if self == Site::ThreeHosts {
                    lab.until_only_at(1);
                }
            });
            if self == Site::ThreeHosts {
                repaired.never_two();
            }
        }
    }

    fn form(self) -> Lab {
        let prepare = |node: &mut Node| {
            let note = format!("echo $HACLUSTERD_STATE >>{}", hooks_file(node.host));
            node.finds_nginx = true;
            node.extra_config = format!("\n[[hook]]\nname = 'note'\ncommand = ['/bin/sh', '-c', '{note}']\n");
        };

        if self == Site::ThreeHosts {
            return Lab::form_with(&["member"; 3], "10.0.0.100/24,fd00::100/64", prepare);
        }

        let lab = Lab::form_with(&["member"; 2], "10.0.0.100/24", prepare);
        lab.nodes[0].must(&["priority", "set", "100"]);
        lab
    }

    /// Makes lb1 the owner of a cluster without any past.
    fn settle(self, lab: &Lab) {
        for node in &lab.nodes {
            node.must(&["clear-failures"]);
        }
        if lab.vip_status(2)["owned_here"] == true {
            lab.nodes[1].must(&["standby"]);
            lab.nodes[1].must(&["unstandby"]);
        }
        lab.until_only_at(1);
        lab.until_ok(1..=lab.nodes.len());

        for host in 1..=lab.nodes.len() {
            let state = if host == 1 { "owner" } else { "backup" };
            timing::until("the hooks have run", || hooks_of(host).last().is_some_and(|last| last == state));
        }
    }

    fn check(self, lab: &mut Lab, event: &Event) {
        let Expected { moves, hooks, verdict, fates } = event.expected(self);
        let name = event.name;
        let hooks_before: Vec<usize> = (1..=lab.nodes.len()).map(|host| hooks_of(host).len()).collect();
        let connections = Connections::open(lab, (lab.vip[0], 80).into());
        if fates.contains(&Fate::Ends) {
            std::thread::sleep(LISTING_TIME + timing::stall());
        }

        let mut newcomers = None;
        let seen = lab.observe_during(name, |lab| {
            newcomers = Some(Newcomers::start((lab.vip[0], 80).into()));
            (event.inject)(lab);
            if moves {
                lab.until_owned_by(2);
            }
            if event.leaves_address {
                lab.until_only_at(2);
            }
            std::thread::sleep(CALM_TIME);
        });
        let answering: &[&str] = if moves { &["lb1", "lb2"] } else { &["lb1"] };
        for client in &seen.clients {
            assert_eq!(client.answered, answering, "{name}: {seen:?}");
            assert!(timing::is_timely(client.gap, event.max_gap), "{name}: {seen:?}");
        }
        let may_overlap = event.leaves_address || (self == Site::Pair && event.splits_pair);
        if !may_overlap {
            seen.never_two().ends_with(answering.len());
        }
        (event.also)(lab, &seen);

        let judge = &lab.nodes[answering.len() - 1];
        timing::until(&format!("{name}: status says {verdict}"), || {
            judge.run(&["status"]).stdout.starts_with(verdict.as_bytes())
        });
        connections.assert_fates(name, fates);
        newcomers.unwrap().assert_fates(name, event.expected(self));

        let of_lb2: &[&str] = if moves { &["owner"] } else { &[] };
        for (host, (before, expected)) in (1..).zip(hooks_before.into_iter().zip([hooks, of_lb2, &[]])) {
            timing::until(&format!("{name}: lb{host} runs the hooks {expected:?}"), || {
                hooks_of(host).len() >= before + expected.len()
            });
            assert_eq!(hooks_of(host)[before..], *expected, "{name}: hooks of lb{host}");
        }
    }
}

fn hooks_file(host: usize) -> String {
    format!("/run/hooks{host}")
}

/// The states for which the host has run its hook.
fn hooks_of(host: usize) -> Vec<String> {
    std::fs::read_to_string(hooks_file(host)).unwrap_or_default().lines().map(str::to_owned).collect()
}
