//! Gateways that answer probes for addresses that they do not have.

use crate::in_parallel;
use crate::lab::Lab;
use crate::net::{CLIENT, Net, STRANGER};
use haclusterd_proto::ethernet::Header;
use haclusterd_proto::{MacAddr, arp, ndp};
use nix::sys::socket::{LinkAddr, MsgFlags, recvfrom, sendto};
use socket2::{Domain, Socket, Type};
use std::net::IpAddr;
use std::os::fd::AsRawFd;

const GATEWAY: MacAddr = MacAddr([2, 0, 0, 0, 9, 9]);
const VIPS: &str = "10.0.0.100/24,fd00::100/64";

/// Answers the probes for all addresses that begin with one of the prefixes.
fn start_gateway(prefixes: &'static [&str]) {
    let all = i32::from((libc::ETH_P_ALL as u16).to_be());
    let open = move || Socket::new(Domain::PACKET, Type::RAW, Some(all.into())).unwrap();
    let socket = Net.inside(STRANGER, open).join().unwrap();
    std::thread::spawn(move || {
        let mut frame = [0; 128];
        while let Ok((len, Some(link))) = recvfrom::<LinkAddr>(socket.as_raw_fd(), &mut frame) {
            if let Some((target, answer)) = answer_to(&frame[..len])
                && (frame[0] & 1 == 1 || frame[..6] == GATEWAY.0)
                && prefixes.iter().any(|prefix| target.to_string().starts_with(prefix))
            {
                let _ = sendto(socket.as_raw_fd(), &answer, &link, MsgFlags::empty());
            }
        }
    });
}

fn answer_to(frame: &[u8]) -> Option<(IpAddr, Vec<u8>)> {
    if let Ok(probe) = ndp::Repr::parse(frame) {
        // RFC 4861, 7.2.8: a proxy does not override.
        let answer = ndp::Repr { flags: 0, ..ndp::Repr::unsolicited(GATEWAY, probe.target) };
        return probe.from.is_unspecified().then(|| (probe.target.into(), answer.emit()));
    }
    let probe = arp::Repr::parse(frame).ok().filter(|probe| probe.sender.is_unspecified())?;
    let answer = arp::Repr {
        ethernet: Header { to: probe.sender_mac, from: GATEWAY },
        target_mac: probe.sender_mac,
        target: probe.sender,
        ..arp::Repr::gratuitous_reply(GATEWAY, probe.target)
    };
    Some((probe.target.into(), answer.emit().to_vec()))
}

fn start_behind_gateway(nodes: usize, prefixes: &'static [&str]) -> Lab {
    let mut lab = Lab::form(&vec!["member"; nodes], VIPS);
    (1..=nodes).rev().for_each(|host| lab.node(host).stop());
    start_gateway(prefixes);
    (1..=nodes).for_each(|host| lab.node(host).start());
    lab
}

#[test]
fn pair_fails_over_behind_a_proxy_for_its_subnets() {
    in_parallel(|| {
        let mut lab = start_behind_gateway(2, &["10.0.0.", "fd00:"]);
        lab.until_owned_by(1);
        lab.until_ok(1..=2);
        lab.net.set_carrier(1, false);
        lab.node(1).kill();
        lab.until_owned_by(2);
    });
}

#[test]
fn only_real_hosts_are_conflicts_behind_a_proxy() {
    in_parallel(|| {
        let lab = start_behind_gateway(3, &["1", "fd00:"]);
        lab.until_owned_by(1);
        lab.until_ok(1..=3);
        let refusal = lab.nodes[0].run(&["vip", "add", "10.0.0.10/24"]);
        assert!(String::from_utf8_lossy(&refusal.stderr).contains("already answers"), "{refusal:?}");
        lab.nodes[0].must(&["vip", "add", "10.0.0.101/24"]);
        lab.net.ip(CLIENT, "address add 10.0.0.100/24 dev eth0");
        lab.until("the conflict is reported", |lab| {
            String::from_utf8_lossy(&lab.nodes[1].run(&["status"]).stdout).contains("outside the cluster")
        });
    });
}

#[test]
fn forced_move_overrules_a_host_for_absent_nodes_and_after_restarts() {
    in_parallel(|| {
        let mut lab = start_behind_gateway(3, &["10.0.0.100"]);
        lab.node(1).kill();
        lab.until("status names the remedy", |lab| {
            lab.vip_status(3)["reason"].to_string().contains("move --force")
        });
        for node in ["lb2", "lb3"] {
            lab.until("the refusal names the remedy", |lab| {
                let refusal = lab.nodes[2].run(&["move", "10.0.0.100", node]);
                String::from_utf8_lossy(&refusal.stderr).contains("move --force")
            });
        }
        lab.nodes[2].must(&["move", "--force", "10.0.0.100", "lb2"]);
        assert!(String::from_utf8_lossy(&lab.nodes[2].run(&["status"]).stdout).contains("are ignored"));
        lab.node(1).start();
        lab.until("lb1 ignores the host too", |lab| lab.nodes[0].log().contains("overruled"));
        lab.until_ok(1..=3);
        (1..=3).for_each(|host| lab.node(host).stop());
        [1, 3].into_iter().for_each(|host| lab.node(host).start());
        lab.until_owned_by(1);
    });
}
