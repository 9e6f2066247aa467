//! Hosts whose keepalived was replaced by haclusterd under that name: its command line, its files, and `haclusterd migrate`.

mod borrowed;
mod causes;
mod migration;
mod sites;

use crate::lab::{self, Observation};
use crate::net::Net;
use crate::netns::session;
use crate::node::{Node, own_program};
use crate::rival::{Keepalived, VIP};
use crate::{in_parallel, timed, timing};
use rustix::process::Pid;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::Output;
use std::thread::sleep;
use std::time::{Duration, Instant};

struct Site {
    net: Net,
    nodes: Vec<Node>,
    dir: tempfile::TempDir,
}

/// An instance on eth0 that is quick to elect a master.
fn instance(name: &str, vrid: u8, priority: u8, addresses: &str, more: &str) -> String {
    format!(
        "vrrp_instance {name} {{\n interface eth0\n virtual_router_id {vrid}\n priority {priority}\n version 3\n advert_int 1\n \
         virtual_ipaddress {{\n{addresses}\n}}\n{more}\n}}\n"
    )
}

impl Site {
    fn new(hosts: usize) -> Site {
        let (dir, net) = (tempfile::tempdir().unwrap(), Net::new(hosts));
        symlink(own_program(), dir.path().join("keepalived")).unwrap();
        let mut nodes: Vec<Node> =
            (1..=hosts).map(|host| Node::new(net, dir.path().join(format!("lb{host}")), host)).collect();
        nodes.iter_mut().for_each(|node| node.variables.push(timing::FORCE_LONG_TIMERS));
        Site { net, nodes, dir }
    }

    fn path(&self, host: usize, name: &str) -> PathBuf {
        self.dir.path().join(format!("lb{host}/{name}"))
    }

    fn read(&self, host: usize, name: &str) -> String {
        fs::read_to_string(self.path(host, name)).unwrap_or_default()
    }

    /// Writes a file, and returns its path.
    fn write(&self, host: usize, name: &str, mode: u32, text: &str) -> String {
        let path = self.path(host, name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        path.display().to_string()
    }

    /// Runs `keepalived` with the host's files.
    fn keepalived(&self, host: usize, options: &[&str]) -> Output {
        let mut command = self.net.command(host, self.dir.path().join("keepalived").to_str().unwrap());
        command.current_dir(self.path(host, "")).args(["-G", "-f", "conf", "-p", "pid"]).args(options);
        command
            .env("HACLUSTERD_STATE_DIR", self.path(host, "state"))
            .env("HACLUSTERD_SOCKET", self.path(host, "socket"));
        command
            .env("TMPDIR", self.path(host, ""))
            .env("SITE", "lab")
            .envs([timing::FORCE_LONG_TIMERS])
            .output()
            .unwrap()
    }

    fn start(&self, host: usize, conf: &str) {
        self.write(host, "conf", 0o644, conf);
        let started = self.keepalived(host, &[]);
        assert!(started.status.success(), "{started:?}");

        if let Some(daemon) = self.read(host, "pid").trim().parse().ok().and_then(Pid::from_raw) {
            session::pass_priority_to(daemon);
        }
    }

    /// `name`: as for `--signum`.
    fn signal(&self, host: usize, name: &str) {
        let number = String::from_utf8(self.keepalived(host, &[&format!("--signum={name}")]).stdout).unwrap();
        self.net.must(host, &format!("kill -{} {}", number.trim(), self.read(host, "pid").trim()));
    }

    /// Has the daemon write a dump, and returns it.
    fn dump(&self, host: usize, signal: &str, file: &str) -> String {
        let _ = fs::remove_file(self.path(host, file));
        self.signal(host, signal);
        self.until(file, || !self.read(host, file).is_empty());
        self.read(host, file)
    }

    fn until(&self, what: &str, is_true: impl Fn() -> bool) {
        let limit = Instant::now() + timing::PATIENCE;
        while !is_true() {
            assert!(Instant::now() < limit, "never: {what}\n{}", self.about());
            sleep(Duration::from_millis(100));
        }
    }

    /// Asserts that the command fails, and names the remedy.
    fn refuses(&self, host: usize, command: &str, remedy: &str) {
        let done = self.nodes[host - 1].run(&command.split(' ').collect::<Vec<_>>());
        let error = String::from_utf8_lossy(&done.stderr);
        assert!(done.status.code() == Some(1) && error.contains(remedy), "{command}: {done:?}");
    }

    fn about(&self) -> String {
        let of = |node: &Node| {
            ["status", "events"].map(|it| String::from_utf8(node.run(&[it]).stdout).unwrap()).concat()
        };
        self.nodes.iter().map(of).collect()
    }

    fn until_vip_on(&self, host: usize) {
        self.until("the VIP is on one host", || {
            self.net.has_address_alone(self.nodes.len().min(2), host, VIP)
        });
    }

    fn observe(&self, case: &str, steps: impl FnOnce()) -> Observation {
        let seen = lab::observe(self.net, &[1, 2], &[VIP], || {
            steps();
            sleep(Duration::from_secs(2));
        });
        lab::record(case, &seen);
        seen
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for host in 1..=self.nodes.len() {
            let pid = self.read(host, "pid").trim().parse().ok().and_then(rustix::process::Pid::from_raw);
            let _ = pid.map(|pid| rustix::process::kill_process(pid, rustix::process::Signal::KILL));
        }
        self.net.end();
    }
}

#[test]
fn addresses_have_their_prefix_length_and_the_host_keeps_its_own() {
    in_parallel(|| {
        let site = Site::new(1);
        let conf = |v4: u8, v6: u8| {
            let excluded = format!("virtual_ipaddress_excluded {{\n fd00::100/{v6}\n}}");
            instance("V", 51, 100, &format!("{VIP}/{v4}"), &excluded)
        };
        let has = |parts: &[&str]| {
            let all = site.net.must(1, "ip -o address show dev eth0");
            all.lines().any(|line| parts.iter().all(|part| line.contains(part)))
        };
        let is_secondary = || has(&[&format!("{VIP}/24"), "secondary"]) && !has(&["/32"]);
        site.start(1, &conf(32, 128));
        site.until("the address is deprecated", || has(&["fd00::100/128", "deprecated"]));
        site.write(1, "conf", 0o644, &conf(24, 64));
        site.signal(1, "RELOAD");
        site.until("both have their length", || {
            is_secondary() && has(&["fd00::100/64", "preferred_lft 172"])
        });
        site.until("the guard outlasts that lifetime", || {
            site.net.nft(1, "list ruleset").contains("fd00::100 timeout 2d30s")
        });
        site.net.must(1, "ip address del 10.0.0.11/24 dev eth0");
        site.net.must(1, "ip address add 10.0.0.11/24 dev eth0");
        site.net.must(1, "ip route add 192.0.2.0/24 via 10.0.0.10");
        site.until("the VIP is behind the host's address", is_secondary);
        site.signal(1, "STOP");
        site.until("both are gone", || !has(&[&format!("{VIP}/")]) && !has(&["fd00::100/"]));
        let routes = site.net.must(1, "ip route show table all");
        for route in
            ["192.0.2.0/24 via", "10.0.0.0/24 dev eth0 proto kernel", "fd00::/64 dev eth0 proto kernel"]
        {
            assert!(routes.contains(route), "{routes}");
        }
    });
}

/// `netplan apply` does that on a host with DHCP.
#[test]
fn master_that_loses_its_own_address_says_that_it_leaves() {
    in_parallel(|| {
        let site = Site::new(2);
        let unicast = "unicast_peer {\n10.0.0.12\n}";
        let instances =
            [(51, "", true), (52, unicast, true), (53, "use_vmac", true), (54, "state MASTER", false)];
        let conf = instances.map(|(vrid, more, _)| {
            instance(&format!("VI_{vrid}"), vrid, 150, &format!("10.0.0.{vrid}/24"), more)
        });

        // An advert has its VRID in the second byte, and its priority in the third.
        site.net.nft(
            2,
            "table netdev adverts { chain in { type filter hook ingress device eth0 priority 0; }; }",
        );
        for (vrid, ..) in instances {
            let is_leaving = format!("ip saddr 10.0.0.11 ip protocol 112 @nh,168,8 {vrid} @nh,176,8 0");
            site.net.nft(2, &format!("add counter netdev adverts of{vrid}; add rule netdev adverts in {is_leaving} counter name of{vrid}"));
        }
        let has_left =
            |vrid| site.net.nft(2, &format!("list counter netdev adverts of{vrid}")).contains("packets 1 ");
        let is_master = |vrid| site.net.has_address(1, [10, 0, 0, vrid].into());

        site.start(1, &conf.concat());
        site.until("all are master", || instances.iter().all(|(vrid, ..)| is_master(*vrid)));
        site.net.must(1, "ip address del 10.0.0.11/24 dev eth0");
        site.until("only those with state BACKUP have said so", || {
            instances.iter().all(|(vrid, _, says)| !is_master(*vrid) && has_left(*vrid) == *says)
        });
    });
}

#[test]
fn status_names_the_startup_delay() {
    in_parallel(|| {
        let site = Site::new(1);
        site.start(
            1,
            &format!(
                "global_defs {{\n vrrp_startup_delay 600\n}}\n{}",
                instance("VI_1", 51, 150, "10.0.0.100", "")
            ),
        );
        site.until("status names it", || {
            let status = crate::orders::said(&site.nodes[0].run(&["status"]));
            status.starts_with("DOWN") && status.contains("because of vrrp_startup_delay")
        });
    });
}

#[test]
fn check_without_a_first_line_only_fails_after_it_has_passed() {
    in_parallel(|| {
        let site = Site::new(1);
        let ok = site.path(1, "ok").display().to_string();
        let script = site.write(1, "check", 0o755, &format!("rm {ok}\n"));
        let instance = instance("V", 51, 100, &VIP.to_string(), "track_script {\n c\n}");
        site.start(1, &format!("vrrp_script c {{\n script {script}\n user root\n timeout 5\n}}\n{instance}"));
        site.until_vip_on(1);
        fs::write(ok, "").unwrap();
        site.until("the VIP is gone", || !site.net.has_address_alone(1, 1, VIP));
    });
}

#[test]
fn script_that_keepalived_drops_gets_a_warning_that_changes_no_exit_code() {
    in_parallel(|| {
        let site = Site::new(1);
        let scripts = "global_defs {\n enable_script_security\n}\nvrrp_script old {\n script /bin/false\n}\n";
        let instance = instance("VI_1", 51, 150, "10.0.0.100/24", "track_script {\n old\n}");
        let file = site.write(1, "conf", 0o644, &format!("{scripts}{instance}"));

        let real = site.net.command(1, "keepalived").args(["-t", "-f", &file]).output().unwrap();
        let is_dropped = String::from_utf8_lossy(&real.stderr).contains("script old - removing");

        for output in [site.keepalived(1, &["-t"]), site.nodes[0].run(&["import", "--strict", &file])] {
            let has_warned = String::from_utf8_lossy(&output.stderr).contains("conf:5: keepalived ignores");
            assert_eq!((output.status.code(), has_warned), (Some(0), is_dropped), "{output:?}\n{real:?}");
        }
    });
}

#[test]
fn command_line_signals_and_dumps_are_those_of_keepalived() {
    in_parallel(|| {
        let site = Site::new(1);
        let conf = instance("VI_1", 51, 150, "10.0.0.100/24", "");
        for (text, code) in [
            ("", 0),
            ("vrrp_script s {\n script /bin/true\n}", 6),
            ("no_such_word", 5),
            ("global_defs {\n vrrp_version\n}", 2),
        ] {
            site.write(1, "conf", 0o644, &format!("{conf}{text}\n"));
            assert_eq!(site.keepalived(1, &["-t"]).status.code(), Some(code), "{text}");
        }
        assert!(site.keepalived(1, &["--version"]).stderr.starts_with(b"Keepalived v2.2.7 (haclusterd "));
        site.start(1, &conf);
        let pid = site.read(1, "pid");
        assert_eq!(fs::read_to_string(format!("/proc/{}/comm", pid.trim())).unwrap(), "keepalived\n");
        assert_eq!(site.keepalived(1, &[]).stderr, b"daemon is already running\n");
        site.until_vip_on(1);

        site.write(1, "victim", 0o644, "");
        symlink("victim", site.path(1, "keepalived.json")).unwrap();
        site.signal(1, "JSON");
        site.until("the link is replaced", || !site.read(1, "keepalived.json").is_empty());
        assert_eq!(site.read(1, "victim"), "");
        let json: Value = serde_json::from_str(&site.read(1, "keepalived.json")).unwrap();
        assert_eq!(
            (&json[0]["data"]["state"], &json[0]["stats"]["become_master"]),
            (&2.into(), &1.into()),
            "{json}"
        );
        assert_eq!(json[0]["data"]["vips"][0], "10.0.0.100/24 dev eth0 scope global set");
        assert!(site.dump(1, "DATA", "keepalived.data").contains("\n   State = MASTER\n"));
        assert!(site.dump(1, "STATS_CLEAR", "keepalived.stats").contains("\n  Became master: 1\n"));
        assert!(site.dump(1, "STATS", "keepalived.stats").contains("\n  Became master: 0\n"));

        site.signal(1, "STOP");
        site.until("the pid file is gone", || !site.path(1, "pid").exists());
        assert!(!site.net.has_address(1, VIP));
    });
}

/// The expected lines are those of keepalived 2.2.7.
#[test]
fn slow_script_is_no_fault_and_its_first_result_decides() {
    in_parallel(|| {
        let site = Site::new(1);
        let (gate, states) = (site.path(1, "gate"), site.path(1, "states"));
        let check = site.write(
            1,
            "check",
            0o755,
            &format!("#!/bin/sh\nuntil [ -e {} ]; do sleep 0.1; done\n", gate.display()),
        );
        let notify = site.write(1, "notify", 0o755, &format!("#!/bin/sh\necho $3 >>{}\n", states.display()));
        let script = format!("vrrp_script slow {{\n script {check}\n interval 60\n rise 4\n init_fail\n}}\n");
        let keys = format!(
            "use_vmac\n track_script {{\n slow\n }}\n virtual_ipaddress_excluded {{\n 10.0.0.102/24\n }}\n notify {notify}"
        );
        site.start(1, &(script + &instance("VI_1", 51, 150, "10.0.0.100/24", &keys)));
        sleep(Duration::from_secs(2));
        assert!(site.dump(1, "DATA", "keepalived.data").contains("\n   Status = BAD\n"));
        site.write(1, "gate", 0o644, "");
        site.until("the host is master", || site.read(1, "states").contains("MASTER"));
        assert_eq!(site.read(1, "states"), "BACKUP\nMASTER\n");
        let data = site.dump(1, "DATA", "keepalived.data");
        let addresses = "   Virtual IP (1):\n     10.0.0.100/24 dev vrrp.51@eth0 scope global set\n   \
                         Virtual IP Excluded :\n     10.0.0.102/24 dev vrrp.51@eth0 scope global set\n";
        assert!(
            data.contains(addresses) && data.contains("   Interface = vrrp.51, vmac on eth0\n"),
            "{data}"
        );
        let json: Value = serde_json::from_str(&site.dump(1, "JSON", "keepalived.json")).unwrap();
        assert_eq!(json[0]["data"]["evips"][0], "10.0.0.102/24 dev vrrp.51@eth0 scope global set");
    });
}

#[test]
fn device_that_is_named_as_a_pid_file_stays() {
    in_parallel(|| {
        let site = Site::new(1);
        site.write(1, "conf", 0o644, &instance("VI_1", 51, 150, "10.0.0.100/24", ""));
        // This number needs no privilege.
        site.net.must(1, &format!("mknod {} c 0 0", site.path(1, "device").display()));
        assert!(site.keepalived(1, &["-r", "device"]).status.success());
        site.until_vip_on(1);
        assert!(fs::metadata(site.path(1, "device")).unwrap().file_type().is_char_device());
    });
}

#[test]
fn scripts_that_cannot_run_keep_no_host_from_serving() {
    in_parallel(|| {
        let site = Site::new(1);
        let ran = site.path(1, "ran").display().to_string();
        let scripts = [
            site.write(1, "group", 0o775, &format!("#!/bin/sh\necho $SITE >{ran}\n")),
            site.write(1, "everybody", 0o777, &format!("#!/bin/sh\ntouch {ran}-unsafe\nexit 1\n")),
            site.write(1, "plain", 0o644, "#!/bin/sh\nexit 1\n"),
            site.write(1, "windows", 0o755, "#!/bin/sh\r\nexit 1\r\n"),
            "not-in-path".to_owned(),
        ];
        let conf = |scripts: &[String]| {
            let blocks =
                scripts.iter().zip(0..).map(|(path, n)| format!("vrrp_script s{n} {{\n script {path}\n}}\n"));
            let names: String = (0..scripts.len()).map(|n| format!("s{n}\n")).collect();
            blocks.collect::<String>()
                + &instance("VI_1", 51, 150, "10.0.0.100/24", &format!("track_script {{\n{names}}}"))
        };
        site.start(1, &conf(&scripts));
        site.until_vip_on(1);
        let status = || String::from_utf8(site.nodes[0].run(&["status"]).stdout).unwrap();
        site.until("status names each", || {
            ["chmod go-w", "chmod +x", "CRLF", "not-in-path"].iter().all(|text| status().contains(text))
        });
        // Each run empties the file before it writes.
        site.until("the script has run with its variable", || site.read(1, "ran") == "lab\n");
        assert!(!site.path(1, "ran-unsafe").exists());
        for script in scripts {
            let file = site.write(1, "one", 0o644, &conf(std::slice::from_ref(&script)));
            assert_eq!(site.nodes[0].run(&["import", "--strict", &file]).status.code(), Some(1), "{script}");
        }
    });
}

#[test]
fn unusual_file_elects_one_master_with_keepalived() {
    in_parallel(|| {
        let site = Site::new(2);
        let conf = |host: usize, priority: u8| {
            let touch =
                |name: &str| format!("{name}_script \"/usr/bin/touch {}\"", site.path(host, name).display());
            let routes = "virtual_routes {\n 10.5.0.0/16 dev eth0 protocol static\n}";
            format!(
                "global_defs {{\n vrrp_mcast_group4 224.0.100.7\n {}\n {}\n notification_email\n a@example.com\n}}\n}}\n}}\n\
                 static_ipaddress {{\n 10.7.0.{host}/24 dev eth0\n}}\nstatic_routes {{\n 10.8.0.0/16 via 10.7.0.9 dev eth0\n}}\n{}",
                touch("startup"),
                touch("shutdown"),
                instance("VI_1", 51, priority, "10.0.0.100\n10.0.0.100 label eth0:1", routes),
            )
        };
        let other = Keepalived::start(site.net, site.path(2, "etc"), 2, &conf(2, 100));
        site.until_vip_on(2);
        site.start(1, &conf(1, 150));
        site.until_vip_on(1);
        let routes = || site.net.must(1, "ip route");
        site.until("the virtual route follows the address", || routes().contains("10.5.0.0/16"));
        assert!(routes().contains("10.8.0.0/16 via 10.7.0.9"), "{}", routes());
        assert_eq!(["startup", "shutdown"].map(|name| site.path(1, name).exists()), [true, false]);
        other.reload("priority 100", "priority 200");
        site.until_vip_on(2);
        site.signal(1, "STOP");
        site.until("the shutdown script has run", || site.path(1, "shutdown").exists());
        assert!(!routes().contains("10.7.0."), "{}", routes());
    });
}

#[test]
fn link_local_address_is_served_on_two_links_and_outlasts_a_carrier() {
    in_parallel(|| {
        let site = Site::new(1);
        site.net.must(1, "ip link add a0 up type veth peer name b0");
        site.net.must(1, "ip link set b0 up");
        let on_other = instance("B", 52, 100, "fe80::1/64", "dont_track_primary").replace("eth0", "a0");
        let started = Instant::now();
        site.start(
            1,
            &format!(
                "global_defs {{\n vrrp_startup_delay 4\n}}\n{}{on_other}",
                instance("A", 51, 100, "fe80::1/64", "")
            ),
        );
        let is_on =
            |link: &str| site.net.must(1, &format!("ip address show dev {link}")).contains("fe80::1/");
        site.until("both links have it", || is_on("eth0") && is_on("a0"));
        assert!(started.elapsed() > Duration::from_secs(4));
        site.net.must(1, "ip link set b0 down");
        site.net.set_carrier(1, false);
        site.until("the tracked link has lost it", || !is_on("eth0"));
        sleep(Duration::from_secs(1));
        assert!(is_on("a0"));
    });
}

#[test]
fn sync_group_follows_the_link_of_an_address() {
    in_parallel(|| {
        let site = Site::new(2);
        for (host, priority) in [(1, 150), (2, 100)] {
            site.net.must(host, "ip link add a0 up type veth peer name b0");
            site.net.must(host, "ip link set b0 up");
            site.net.must(host, "ip link add idle up type veth");
            let conf = format!(
                "vrrp_sync_group G {{\n group {{\n A\n B\n}}\n}}\n{}{}",
                instance("A", 51, priority, "10.0.0.100/24\n10.6.0.1/24 dev idle no_track", ""),
                instance("B", 52, priority, "10.5.0.1/24 dev a0", "dont_track_primary"),
            );
            site.start(host, &conf);
        }
        site.until_vip_on(1);
        site.net.must(1, "ip link set b0 down");
        site.until_vip_on(2);
        site.until("status names the link", || {
            let status = site.nodes[0].run(&["status"]);
            !status.status.success() && String::from_utf8_lossy(&status.stdout).contains("interface a0")
        });
        site.net.must(1, "ip link set b0 up");
        site.until_vip_on(1);
    });
}

#[test]
fn sync_group_moves_to_a_cluster_and_back_unnoticed() {
    timed(|| {
        let site = Site::new(2);
        for (host, priority) in [(1, 150), (2, 100)] {
            let [told, fail] = ["told", "fail"].map(|name| site.path(host, name).display().to_string());
            let notify = format!(
                "notify {}",
                site.write(host, "notify", 0o755, &format!("#!/bin/sh\necho $1 $2 $3 >>{told}\n"))
            );
            let tracks = format!("{notify}\ntrack_script {{\n web weight -60\n}}");
            let conf = format!(
                "vrrp_script web {{\n script \"/usr/bin/test ! -e {fail}\"\n timeout 5\n}}\n\
                 vrrp_sync_group G {{\n group {{\n A\n B\n}}\n sync_group_tracking_weight\n {notify}\n}}\n{}{}",
                instance(
                    "A",
                    52,
                    priority,
                    "10.0.0.101/24",
                    &format!("{tracks}\nvirtual_routes {{\n 10.5.0.0/16 dev eth0\n}}")
                ),
                instance("B", 51, priority, "10.0.0.100/24", &tracks),
            );
            // The master must start again within three advert intervals, also if the machine stalls.
            let interval = if timing::is_patient() { "advert_int 2" } else { "advert_int 1" };
            site.start(host, &conf.replace("advert_int 1", interval));
            // Else the backup could be master for a moment, and its scripts could report that late.
            site.until_vip_on(1);
        }
        let until_master = |master: usize| {
            site.until_vip_on(master);
            for (host, state) in [(master, "MASTER"), (3 - master, "BACKUP")] {
                for name in ["INSTANCE A", "INSTANCE B", "GROUP G"] {
                    let last = || {
                        site.read(host, "told")
                            .lines()
                            .rfind(|line| line.starts_with(name))
                            .map(str::to_owned)
                    };
                    site.until(&format!("{name} {state}"), || last() == Some(format!("{name} {state}")));
                }
                assert_eq!(site.net.must(host, "ip route").contains("10.5.0.0"), host == master);
            }
        };
        let fail_over = || {
            site.write(1, "fail", 0o644, "");
            until_master(2);
            fs::remove_file(site.path(1, "fail")).unwrap();
            until_master(1);
        };
        let step = |case: &str, host: usize, words: &[&str]| {
            let (before, mut printed) = ([1, 2].map(|host| site.read(host, "told").len()), String::new());
            let seen =
                site.observe(case, || printed = site.nodes[host - 1].must(&[&["migrate"], words].concat()));
            assert_eq!(
                (seen.holding.order.as_slice(), seen.failed()),
                (&[1][..], 0),
                "{case}: {}",
                site.about()
            );
            let new = |host: usize| site.read(host, "told").split_off(before[host - 1]);
            assert!(
                new(1).lines().all(|line| line.ends_with("MASTER"))
                    && new(2).lines().all(|line| line.ends_with("BACKUP")),
                "{case}: {:?}\n{}",
                [1, 2].map(new),
                site.about()
            );
            for node in &site.nodes {
                site.until("status is OK", || node.run(&["status"]).status.success());
            }
            printed
        };
        until_master(1);
        let token =
            site.write(1, "token", 0o600, &step("backup migrates", 2, &["--hosts", "2", "--name", "lb2"]));
        fail_over();
        step("master migrates", 1, &["10.0.0.12", "--hosts", "2", "--name", "lb1", "--token-file", &token]);
        site.until("VRRP has ended", || {
            site.nodes.iter().all(|node| {
                node.ask("status").is_some_and(|status| {
                    status["health"]["state"] == "OK" && !status["vips"].to_string().contains("VRRP")
                })
            })
        });
        let pooled = site
            .net
            .inside(crate::net::CLIENT, || std::net::TcpStream::connect((VIP, 80)))
            .join()
            .unwrap()
            .unwrap();
        pooled.set_read_timeout(Some(timing::PATIENCE)).unwrap();
        fail_over();
        crate::clients::assert_reset(&[pooled]);
        assert!(site.nodes.iter().all(|node| !node.log().contains("draining")));
        assert_eq!(site.dump(1, "DATA", "keepalived.data").matches("   State = MASTER").count(), 2);
        // As in keepalived, a weight only lowers the priority.
        [1, 2].iter().for_each(|host| drop(site.write(*host, "fail", 0o644, "")));
        sleep(Duration::from_secs(3));
        until_master(1);
        [1, 2].iter().for_each(|host| fs::remove_file(site.path(*host, "fail")).unwrap());
        sleep(Duration::from_secs(3));
        until_master(1);
        step("backup goes back", 2, &["--undo"]);
        step("master goes back", 1, &["--undo"]);
        fail_over();
        assert!(!site.read(1, "told").contains("-vrrp"));
    });
}

#[test]
fn migration_needs_the_number_of_hosts_unless_the_file_lists_them() {
    in_parallel(|| {
        let site = Site::new(2);
        let unicast = instance("U", 52, 100, "10.0.0.101/24", "unicast_peer {\n10.0.0.13\n10.0.0.14\n}");
        site.start(1, &(instance("M", 51, 100, &format!("{VIP}/24"), "") + &unicast));
        site.start(2, &unicast.replace("10.0.0.101", "10.0.0.102"));
        for node in &site.nodes {
            site.until("the daemon answers", || node.run(&["members"]).status.success());
        }
        assert!(site.nodes[1].must(&["migrate", "--name", "lb2"]).contains("--hosts 3"));

        for command in ["migrate --name lb1", "migrate 10.0.0.12 --name lb1"] {
            site.refuses(1, command, "M uses multicast");
            assert!(!site.path(1, "state/keepalived-cluster").exists());
        }
        site.nodes[0].must(&["migrate", "--name", "lb1", "--hosts", "4"]);
        assert!(site.nodes[0].must(&["migrate"]).contains("--hosts 4"));
    });
}

#[test]
fn read_only_state_directory_only_prevents_a_migration() {
    in_parallel(|| {
        let site = Site::new(1);
        let state = site.path(1, "state");
        fs::create_dir_all(&state).unwrap();
        crate::netns::run(&format!("mount -t tmpfs -o ro,mode=700 tmpfs {}", state.display()));
        site.start(1, &instance("V", 51, 100, &format!("{VIP}/24"), ""));
        site.until_vip_on(1);
        site.nodes[0].must(&["status"]);

        let refusal = site.nodes[0].run(&["migrate"]);
        assert!(String::from_utf8_lossy(&refusal.stderr).contains("writable state directory"), "{refusal:?}");
        crate::netns::run(&format!("umount {}", state.display()));
    });
}

#[test]
fn leftover_address_is_removed_once_another_host_is_master() {
    in_parallel(|| {
        let site = Site::new(2);
        let conf = |priority| instance("V", 51, priority, &format!("{VIP}/24"), "");
        site.start(2, &conf(100));
        site.until_vip_on(2);
        site.net.ip(1, &format!("address add {VIP}/24 dev eth0"));
        site.start(1, &conf(150));
        site.until_vip_on(1);
        site.until("the address is the daemon's", || site.net.must(1, "ip -4 address").contains("dynamic"));

        site.net.ip(2, &format!("address add {VIP}/24 dev eth0"));
        site.until_vip_on(1);
        site.signal(1, "STOP");
        site.until_vip_on(2);
    });
}

#[test]
fn own_addresses_of_a_virtual_router_are_no_leftovers() {
    in_parallel(|| {
        let site = Site::new(2);
        let conf = |priority, first_priority| {
            instance("OWNER", 50, first_priority, "fd00::99/64", "")
                + &instance(
                    "V",
                    51,
                    priority,
                    &format!("{VIP}/24"),
                    "virtual_ipaddress_excluded {\n fd00::100/64\n}",
                )
        };
        site.start(1, &conf(150, 150));
        site.until_vip_on(1);
        site.net.ip(2, "address del 10.0.0.12/24 dev eth0");
        site.net.ip(2, &format!("address add {VIP}/24 dev eth0"));
        site.net.ip(2, "address add fd00::99/64 dev eth0 nodad");
        site.start(2, &conf(100, 255));

        // The removal of this one shows that the daemon has judged the others.
        let has = |address: &str| site.net.must(2, "ip address").contains(address);
        for _ in 0..3 {
            site.net.ip(2, "address add fd00::100/64 dev eth0 nodad");
            site.until("it is removed", || !has("fd00::100/"));
        }
        assert!(has(&format!("{VIP}/24")) && has("fd00::99/64"));
    });
}
