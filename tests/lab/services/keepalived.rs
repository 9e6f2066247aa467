//! Runs the same virtual servers with keepalived and haclusterd, and compares what `ipvsadm` shows.

use super::{Connections, SECOND};
use crate::finishing::start_backend;
use crate::net::Net;
use crate::nginx::Nginx;
use crate::node::Node;
use crate::rival::Keepalived;
use crate::with_ipvs;
use rustix::process::Signal;
use std::fs;
use std::thread::sleep;

const KEEPALIVED: usize = 1;
const HACLUSTERD: usize = 2;

#[test]
fn virtual_servers_behave_as_in_keepalived() {
    with_ipvs(|| {
        let (dir, net) = (tempfile::tempdir().unwrap(), Net::new(4));
        let path = |name: &str, host: usize| dir.path().join(format!("{name}{host}"));
        let [mut third, fourth] = [3, 4].map(|host| Nginx::new(net, path("nginx", host), host));
        let config = |host: usize| {
            let note = format!("/bin/sh -c 'echo $0 >>{}'", path("notes", host).display());
            include_str!("keepalived.conf").replace("$NOTE", &note).replace("$SYNC_ID", &host.to_string())
        };
        let mut keepalived = Keepalived::start(net, path("lb", KEEPALIVED), KEEPALIVED, &config(KEEPALIVED));
        let (mut node, file) = (Node::new(net, path("lb", HACLUSTERD), HACLUSTERD), path("conf", HACLUSTERD));
        fs::write(&file, config(HACLUSTERD)).unwrap();
        let options = ["--keepalived-conf", file.to_str().unwrap()];
        node.start_with(&options);
        let same = |command: &str, case: &str| {
            let [theirs, ours] = [KEEPALIVED, HACLUSTERD].map(|host| net.must(host, command));
            let log = fs::read_to_string(path("lb", HACLUSTERD).join("log")).unwrap();
            assert!(theirs == ours, "{case}\nkeepalived:\n{theirs}\nhaclusterd:\n{ours}\n{log}");
            ours
        };
        // Returns the table once all checks have noticed the change.
        let compare = |case: &str| {
            sleep(SECOND * 5);
            let notes = |host| {
                let text = fs::read_to_string(path("notes", host)).unwrap_or_default();
                let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
                // keepalived runs its programs at the same time.
                lines.sort();
                lines
            };
            let table = same("ipvsadm -Sn", case);
            assert_eq!(notes(KEEPALIVED), notes(HACLUSTERD), "{case}");
            table
        };
        let healthy = compare("start");
        for command in ["ipvsadm -Ln", "ipvsadm -Ln --thresholds", "ipvsadm -L --timeout"] {
            same(command, "start");
        }
        assert!(healthy.contains("10.0.0.100:80 -r 10.0.0.14:80 -g -w 1"), "{healthy}");
        assert_eq!(net.must(HACLUSTERD, "ipvsadm -L --daemon").matches("mcast=eth0, syncid=2").count(), 2);
        third.kill();
        assert!(!compare("dead nginx").contains("10.0.0.100:80 -r 10.0.0.13"));
        fourth.signal(Signal::STOP);
        assert!(compare("slow nginx").contains("10.0.0.100:80 -r 10.0.0.19"));
        third.start();
        fourth.signal(Signal::CONT);
        assert_eq!(compare("recovery"), healthy);

        for host in [3, 4] {
            start_backend(net, host);
            net.must(host, "sysctl net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2");
            net.ip(host, "address add 10.0.0.100 dev lo");
        }
        net.ip(HACLUSTERD, "address add 10.0.0.100 dev eth0");
        let mut connections = Connections::open(net, &[[10, 0, 0, 100].into()], &[80; 4]);
        keepalived.reload("weight 3", "weight 5");
        let changed = config(HACLUSTERD).replace("weight 3", "weight 5");
        fs::write(&file, &changed).unwrap();
        node.signal(Signal::HUP);
        assert_eq!(compare("reload"), healthy.replace("-w 3", "-w 5"));
        connections.survive("reload");

        let foreign = "-A -t 10.0.0.200:80 -s rr";
        [KEEPALIVED, HACLUSTERD]
            .into_iter()
            .for_each(|host| drop(net.must(host, &format!("ipvsadm {foreign}"))));
        net.must(HACLUSTERD, "ipvsadm -D -t 10.0.0.100:81");
        net.must(HACLUSTERD, "ipvsadm -e -t 10.0.0.100:80 -r 10.0.0.13 -w 9");
        compare("changes by hand");

        node.kill();
        connections.survive("no daemon");
        keepalived.reload("fwmark 8", "fwmark 9");
        fs::write(&file, changed.replace("fwmark 8", "fwmark 9")).unwrap();
        node.start_with(&options);
        compare("restart with another service");
        connections.survive("restart");

        keepalived.stop();
        node.signal(Signal::TERM);
        node.reap();
        assert_eq!(compare("stop").trim(), foreign);
        assert_eq!(net.must(HACLUSTERD, "ipvsadm -L --daemon"), "");
    });
}
