//! VIPs that FRR or BIRD exports, with the configuration that `init --bgp` prints. The client's host is the router, and runs FRR.

use crate::cloud::until_served_by;
use crate::lab::Lab;
use crate::net::{CLIENT, Net};
use crate::{frr, in_parallel};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Child;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Speaker {
    Frr,
    Bird,
}

/// Two nodes with BGP daemons, a witness, and a router.
pub struct Network {
    pub lab: Lab,
    speaker: Speaker,
    /// The processes of the hosts 0 to 2. The BGP daemon is the last one.
    daemons: [Vec<Child>; 3],
}

impl Network {
    pub fn form(speaker: Speaker, ipv6: bool, bfd: bool) -> Network {
        let (vip, router, family) =
            if ipv6 { ("fd99::1", "fd00::10", "ipv6") } else { ("10.99.0.1", "10.0.0.10", "ipv4") };
        let lab = Lab::form_with(&["member", "member", "witness"], vip, |node| {
            node.init_options = vec!["--bgp", router].leak()
        });
        let mut command = vec!["init", "--bgp", router];
        command.extend(bfd.then_some("--bgp-bfd"));
        let printed = lab.nodes[0].must(&command);
        assert_eq!(printed.contains("bfd"), bfd, "{printed}");
        let (frr, bird) = printed.split_at(printed.find("# BIRD").unwrap());
        let mut of_router = "router bgp 65000\n no bgp ebgp-requires-policy\n".to_owned();
        for host in [1, 2] {
            let neighbor = format!(" neighbor {}{host}", &router[..router.len() - 1]);
            of_router += &format!(
                "{neighbor} remote-as 65001\n{neighbor} passive\n address-family {family}\n{neighbor} activate\n exit\n"
            );
            of_router.extend(bfd.then(|| format!("{neighbor} bfd\n")));
        }
        let mut network = Network { lab, speaker, daemons: Default::default() };
        let of_nodes = if speaker == Speaker::Frr { frr } else { bird };
        for (host, config) in [&of_router, of_nodes, of_nodes].into_iter().enumerate() {
            let dir = dir(host);
            fs::create_dir(&dir).unwrap();
            fs::set_permissions(&dir, PermissionsExt::from_mode(0o777)).unwrap();
            fs::write(dir.join("bgpd.conf"), config).unwrap();
            for name in ["zebra", "bfdd"].into_iter().filter(|_| host == CLIENT || speaker == Speaker::Frr) {
                fs::write(dir.join(name).with_extension("conf"), "").unwrap();
                network.daemons[host].push(frr::daemon(Net, host, &dir, name));
                frr::until(|| dir.join(name).with_extension("vty").exists());
            }
            network.start_bgp(host);
        }
        network.until_ready();
        network
    }

    pub fn until_ready(&self) {
        until_served_by(&self.lab, 1);
        self.lab.until("both have a session", |lab| lab.nodes[0].run(&["status"]).status.success());
        until_served_by(&self.lab, 1);
    }

    pub fn start_bgp(&mut self, host: usize) {
        self.daemons[host].push(match self.speaker {
            Speaker::Bird if host != CLIENT => Net
                .command(host, "bird")
                .current_dir(dir(host))
                .args(["-f", "-c", "bgpd.conf", "-s", "control"])
                .spawn()
                .unwrap(),
            _ => frr::daemon(Net, host, &dir(host), "bgpd"),
        });
    }

    pub fn signal_bgp(&self, host: usize, signal: Signal) {
        kill_process(Pid::from_child(self.daemons[host].last().unwrap()), signal).unwrap();
    }

    /// What the router's `vtysh` prints.
    pub fn show(&self, what: &str) -> String {
        let done = Net
            .command(CLIENT, "vtysh")
            .arg("--vty_socket")
            .arg(dir(CLIENT))
            .args(["-c", &format!("show {what}")])
            .output();
        String::from_utf8(done.unwrap().stdout).unwrap()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}{}", self.show("bgp summary"), self.show("bgp all"));
            (0..3).for_each(|host| {
                println!("{}", fs::read_to_string(dir(host).join("bgpd")).unwrap_or_default())
            });
        }
        for daemon in self.daemons.iter_mut().flatten() {
            let _ = (daemon.kill(), daemon.wait());
        }
    }
}

fn dir(host: usize) -> PathBuf {
    format!("/run/bgp{host}").into()
}

/// `end`: the signal that lets the BGP daemon fail.
fn router_follows_the_owner(speaker: Speaker, ipv6: bool, end: Signal) {
    let network = Network::form(speaker, ipv6, false);
    let lab = &network.lab;
    lab.net.cut(1);
    until_served_by(lab, 2);
    // The router still has the route of lb1, so the metric has decided.
    let paths = network.show(&format!("bgp {} {}", if ipv6 { "ipv6" } else { "ipv4" }, lab.vip[0]));
    assert!(paths.contains("2 available") && paths.contains("best (MED)"), "{paths}");
    lab.net.reconnect();
    network.until_ready();
    network.signal_bgp(1, end);
    until_served_by(lab, 2);
    assert!(lab.nodes[0].log().contains("handed over: bgp: no BGP session"));
    let routes = lab.net.must(1, "ip route show table all");
    assert!(!routes.contains(&format!("{} ", lab.vip[0])), "{routes}");
}

#[test]
fn frr_exports_the_vip_until_it_is_killed() {
    in_parallel(|| router_follows_the_owner(Speaker::Frr, false, Signal::KILL));
}

#[test]
fn frr_exports_an_ipv6_vip() {
    in_parallel(|| router_follows_the_owner(Speaker::Frr, true, Signal::KILL));
}

#[test]
fn bird_exports_the_vip_until_it_hangs() {
    in_parallel(|| router_follows_the_owner(Speaker::Bird, false, Signal::STOP));
}

#[test]
fn bird_exports_an_ipv6_vip() {
    in_parallel(|| router_follows_the_owner(Speaker::Bird, true, Signal::KILL));
}

fn bfd_comes_up(speaker: Speaker) {
    let network = Network::form(speaker, false, true);
    network.lab.until("BFD is up", |_| network.show("bfd peers brief").matches(" up").count() == 2);
}

#[test]
fn frr_uses_bfd_if_asked() {
    in_parallel(|| bfd_comes_up(Speaker::Frr));
}

#[test]
fn bird_uses_bfd_if_asked() {
    in_parallel(|| bfd_comes_up(Speaker::Bird));
}

#[test]
fn status_names_the_state_of_the_session() {
    in_parallel(|| {
        let lab =
            Lab::form_with(&["member"], "10.99.0.1", |node| node.init_options = &["--bgp", "10.0.0.10"]);
        let until_status_has = |text: &str| {
            lab.until(text, |lab| {
                String::from_utf8_lossy(&lab.nodes[0].run(&["status"]).stdout).contains(text)
            });
        };
        let listen = |host| Net.inside(host, || TcpListener::bind("0.0.0.0:179").unwrap()).join().unwrap();
        until_status_has("start FRR or BIRD");
        let (_daemon, router) = (listen(1), listen(CLIENT));
        until_status_has("the BGP daemon runs");
        Net.nft(
            CLIENT,
            "table ip wall { chain in { type filter hook input priority 0; tcp dport 179 drop; }; }",
        );
        let connecting = Net.inside(1, || TcpStream::connect("10.0.0.10:179").unwrap());
        until_status_has("10.0.0.10 does not answer");
        Net.nft(CLIENT, "delete table ip wall");
        let _session = connecting.join().unwrap();
        drop(router.accept().unwrap());
        until_status_has("10.0.0.10 has closed it");
    });
}
