//! Draws a site and its event, and writes the keepalived.conf of its hosts.

use super::event::Event;
use super::network::{Network, VLANS};
use super::service::Service;
use crate::sites::site::pick;
use fastrand::Rng;
use std::fmt;
use std::path::Path;

/// lb1 has the highest priority, and is the first master.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    pub seed: u64,
    pub service: Service,
    pub network: Network,
    pub hosts: usize,
    pub has_old_fence: bool,
    pub is_busy: bool,
    pub preempts: bool,
    /// A failed check lowers the priority, instead of causing the state FAULT.
    pub has_weight: bool,
    /// Each interface has an instance of its own, in one sync group. Otherwise, one instance has all addresses.
    pub has_group: bool,
    /// `notify_backup` takes 40 s.
    pub has_slow_script: bool,
    /// After `migrate --finish`, HAProxy gets the check of `init --haproxy`.
    pub has_proxy_check: bool,
    pub event: Event,
}

impl Plan {
    pub fn draw(seed: u64) -> Plan {
        let rng = &mut Rng::with_seed(seed);
        let service = pick(rng, &Service::ALL);
        let networks: Vec<Network> =
            Network::ALL.into_iter().filter(|network| service.fits(*network)).collect();
        let mut plan = Plan {
            seed,
            service,
            network: pick(rng, &networks),
            hosts: pick(rng, &[2, 2, 3, 3, 5]),
            has_old_fence: rng.bool(),
            is_busy: rng.u8(..8) == 0,
            preempts: rng.u8(..3) > 0,
            has_weight: false,
            has_group: false,
            has_slow_script: false,
            has_proxy_check: false,
            event: Event::Nothing,
        };
        plan.has_group = rng.bool() && plan.addresses().len() > 1;
        // Otherwise, keepalived would ignore the check.
        plan.has_weight = rng.bool() && plan.preempts && !plan.has_group;
        plan.event = Event::draw(rng, &plan);
        plan.has_slow_script = rng.u8(..6) == 0;

        if service == Service::Haproxy {
            plan.has_proxy_check = rng.u8(..3) > 0;
            plan.event = pick(rng, &[plan.event, plan.event, Event::Rush]);
        }
        plan
    }

    pub fn is_ipv6(&self) -> bool {
        self.network == Network::Ipv6Only || self.service == Service::Ipv6Router
    }

    /// The VIP on the clients' network.
    pub fn vip(&self) -> &'static str {
        match self.service {
            Service::Ipv6Router => "fd01::1",
            _ if self.is_ipv6() => "fd00::100",
            _ => "10.0.0.100",
        }
    }

    /// Each interface with its VIPs. The clients' network comes last, where a list that is cut off would lack it.
    pub fn addresses(&self) -> Vec<(String, Vec<String>)> {
        let mut all = Vec::new();
        if self.network == Network::Vlans {
            let address =
                |n| if self.is_ipv6() { format!("fd03:{n}::1/64") } else { format!("10.3.{n}.1/24") };
            all.extend((1..=VLANS).map(|n| (format!("vlan{n}"), vec![address(n)])));
        }
        let mut front = vec![format!("{}/{}", self.vip(), if self.is_ipv6() { 64 } else { 24 })];
        match self.service {
            Service::NatGateway => all.push(("eth2".into(), vec!["10.2.0.100/24".into()])),
            Service::Ipv6Router => {
                all.push(("eth2".into(), vec!["fd02::100/64".into()]));
                front.insert(0, "fe80::1/64".into());
            }
            _ => {}
        }
        all.push(("eth0".into(), front));
        all
    }

    /// `dir` has the host's scripts `check` and `hook`.
    pub fn keepalived_conf(&self, host: usize, dir: &Path) -> String {
        let (dir, weight) = (dir.display(), if self.has_weight { "weight -100" } else { "" });
        let mut text = format!(
            "global_defs {{\n router_id lb{host}\n script_user root\n}}\n\
             vrrp_script service {{\n script \"{dir}/check\"\n interval 1\n timeout 5\n fall 2\n {weight}\n}}\n"
        );
        let mut scripts = format!("track_script {{\n service\n }}\n notify \"{dir}/hook\"\n");
        if self.has_slow_script {
            scripts += " notify_backup \"/bin/sleep 40\"\n";
        }
        let addresses = self.addresses();
        if !self.has_group {
            return text + &self.instance(host, 1, &addresses, &scripts);
        }
        let names: String = (1..=addresses.len()).map(|vrid| format!(" VI_{vrid}\n")).collect();
        text += &format!("vrrp_sync_group all {{\n group {{\n{names} }}\n {scripts}}}\n");
        text.extend(addresses.chunks(1).zip(1..).map(|(one, vrid)| self.instance(host, vrid, one, "")));
        text
    }

    fn instance(&self, host: usize, vrid: usize, addresses: &[(String, Vec<String>)], more: &str) -> String {
        let interface =
            if self.network == Network::AdvertLink { "eth1" } else { &addresses.last().unwrap().0 };
        let lines =
            addresses.iter().flat_map(|(dev, all)| all.iter().map(move |net| format!(" {net} dev {dev}\n")));
        format!(
            "vrrp_instance VI_{vrid} {{\n state BACKUP\n interface {interface}\n virtual_router_id {vrid}\n priority {}\n \
             advert_int 1\n {}\n virtual_ipaddress {{\n{} }}\n {more}}}\n",
            220 - 20 * host,
            if self.preempts { "" } else { "nopreempt" },
            lines.collect::<String>(),
        )
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "seed {}: {:?}, {:?}, {} hosts, ", self.seed, self.service, self.network, self.hosts)?;
        for (is_set, word) in [
            (self.has_old_fence, "old fence"),
            (self.is_busy, "busy"),
            (!self.preempts, "nopreempt"),
            (self.has_weight, "weight"),
            (self.has_group, "sync group"),
            (self.has_slow_script, "slow script"),
            (self.has_proxy_check, "is_proxy"),
        ] {
            if is_set {
                write!(f, "{word}, ")?;
            }
        }
        write!(f, "{:?}", self.event)
    }
}
