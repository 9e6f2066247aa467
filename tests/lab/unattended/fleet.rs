//! Hosts that only run the script of deploy/cloud/cloud-init.yaml. The lab stands in for DNS, `aws` and `systemctl`.

use crate::cloud::{self, fake::Fake};
use crate::lab::{Lab, answering_host};
use crate::net::{Net, STRANGER};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::fs;
use std::process::Child;
use std::time::{Duration, Instant};

pub struct Fleet {
    pub lab: Lab,
    size: usize,
    token: String,
    cloud: Option<Fake>,
    /// The name of each host that DNS lists.
    pub names: BTreeMap<usize, String>,
    scripts: Vec<Child>,
}

impl Fleet {
    /// DNS lists the first `size` of the hosts.
    pub fn new(size: usize, hosts: usize, is_in_aws: bool) -> Fleet {
        let mut lab = Lab::hosts(hosts, "10.0.0.100/24");
        let cloud = is_in_aws.then(|| {
            // The fake needs port 80 of that host.
            lab.node(STRANGER).kill_nginx();
            crate::timing::until("the port is free", || Net.must(STRANGER, "ss -Hltn").trim().is_empty());
            Fake::new("aws", cloud::PRIVATE)
        });
        if let Some(fake) = &cloud {
            lab.nodes
                .iter_mut()
                .filter(|node| node.host != STRANGER)
                .for_each(|node| cloud::connect(node, fake));
        }

        let token = lab.nodes[0].must(&["token", "generate"]);
        let names = (1..=size).map(|host| (host, format!("lb{host}"))).collect();
        Fleet { lab, size, token, cloud, names, scripts: Vec::new() }
    }

    pub fn boot(&mut self, host: usize, name: &str) {
        self.names.insert(host, name.into());
        let records = self.names.keys().map(|host| format!("10.0.0.{} lb.example.internal\n", 10 + host));
        fs::write("/run/hosts", records.collect::<String>()).unwrap();

        let file = include_str!("../../../deploy/cloud/cloud-init.yaml");
        let script = (file.split_once("content: |").unwrap().1)
            .replace("HOSTS=3", &format!("HOSTS={}", self.size))
            .replace("=10m", "=15s")
            .replace("/etc/haclusterd", &format!("/run/{host}"))
            .replace(
                "--nginx",
                if self.cloud.is_some() { "--nginx --cloud aws" } else { "--nginx --cloud none" },
            );
        let script = format!(
            "mount --bind /run/hosts /etc/hosts; hostname {name}; export RESOLV_MULTI=on
             aws() {{ echo {}; }}
             haclusterd() {{ \"$0\" \"$@\"; }}
             systemctl() {{ \"$0\" run & echo $! >/run/{host}/pid; }}
             {script}",
            self.token.trim()
        );

        let node = &self.lab.nodes[host - 1];
        let shell = ["unshare", "--uts", "--mount", "sh", "-c", &script].map(String::from);
        let log = fs::OpenOptions::new().create(true).append(true).open(node.log_file()).unwrap();
        let mut command = node.daemon_command(&[&node.wrapper[..], &shell].concat(), &[]);
        self.scripts.push(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
    }

    pub fn terminate(&mut self, host: usize, is_clean: bool) {
        let pid = fs::read_to_string(format!("/run/{host}/pid")).unwrap();
        let pid = Pid::from_raw(pid.trim().parse().unwrap()).unwrap();
        kill_process(pid, if is_clean { Signal::TERM } else { Signal::KILL }).unwrap();
        self.until("the daemon has ended", |fleet| fleet.lab.nodes[host - 1].ask("status").is_none());

        Net.batch(host, ["link set eth0 down", "address flush to 10.0.0.100"].map(String::from).into_iter());
        self.names.remove(&host);
    }

    pub fn owner(&self) -> usize {
        answering_host(Net, self.lab.vip[0]).unwrap()[2..].parse().unwrap()
    }

    /// Waits until all scripts have succeeded, and all hosts are OK and vote.
    pub fn until_whole(&mut self) {
        self.until("the scripts have ended", |fleet| {
            fleet.scripts.iter_mut().all(|it| it.try_wait().unwrap().is_some())
        });
        assert!(self.scripts.drain(..).all(|mut script| script.wait().unwrap().success()));

        let mode = if self.size == 2 { "two-node" } else { "quorum" };
        self.until("the cluster is whole", |fleet| {
            fleet.names.keys().all(|host| {
                let node = &fleet.lab.nodes[host - 1];
                let cluster = &node.ask("status").unwrap_or_default()["cluster"];
                node.document().members.len() == fleet.size
                    && cluster["voters_in_contact"] == fleet.size
                    && cluster["mode"] == mode
                    && cluster["voters_settling"] == false
                    && node.run(&["status"]).status.success()
            })
        });
    }

    /// Asks rarely, because each question costs real time.
    pub fn until(&mut self, what: &str, is_true: impl Fn(&mut Fleet) -> bool) {
        let began = Instant::now();
        while !is_true(self) {
            assert!(began.elapsed() < Duration::from_secs(90), "waited in vain until {what}");
            std::thread::sleep(Duration::from_millis(if began.elapsed().as_secs() < 1 { 10 } else { 500 }));
        }
    }
}
