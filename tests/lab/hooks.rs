//! Notify scripts and FIFOs get the same calls as from keepalived, and a failed hook is repeated until it succeeds.

use crate::lab::Lab;
use crate::net::{CLIENT, Net};
use crate::nginx::Nginx;
use crate::node::Node;
use crate::rival::Keepalived;
use crate::{in_parallel, netns, timed, timing};
use rustix::fs::{CWD, FileType, Mode, OFlags};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

const HACLUSTERD: usize = 1;
const KEEPALIVED: usize = 2;
const RIVAL: usize = 3;
const STATES: [&str; 4] = ["master", "backup", "fault", "stop"];
/// VI_2 and VI_3 belong to the group G1.
const NAMES: [&str; 3] = ["VI_1", "VI_2", "VI_3"];

/// A directory with a notify script that records its arguments, and with a notify FIFO.
struct Recorder {
    dir: PathBuf,
    fifo: OwnedFd,
}

impl Recorder {
    fn new(dir: PathBuf) -> Recorder {
        fs::create_dir_all(&dir).unwrap();
        write_script(&dir.join("note"), &format!("echo \"$*\" >> {}/out", dir.display()));
        let path = dir.join("fifo");
        rustix::fs::mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
        let fifo = rustix::fs::open(&path, OFlags::RDWR | OFlags::NONBLOCK, Mode::empty()).unwrap();
        Recorder { dir, fifo }
    }

    fn note(&self) -> String {
        self.dir.join("note").display().to_string()
    }

    /// Returns all calls for each virtual router and group, in order: of the generic and the specific scripts, and
    /// lines of the FIFO.
    fn calls(&self) -> BTreeMap<String, Vec<String>> {
        let mut calls: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for line in self.lines() {
            let (tag, words) = line.split_once(' ').unwrap_or((&line, ""));
            let (subject, which) = tag.split_once('/').unwrap();
            let kind = if which == "any" { "generic" } else { "specific" };
            calls.entry(format!("{subject} {kind}")).or_default().push(format!("{which} {words}"));
        }
        let mut bytes = [0; 65536];
        let length = rustix::io::read(&self.fifo, &mut bytes).unwrap();
        for line in String::from_utf8_lossy(&bytes[..length]).lines() {
            let subject = line.split(' ').nth(1).unwrap();
            calls.entry(format!("{subject} by the FIFO")).or_default().push(line.to_owned());
        }
        calls
    }

    fn lines(&self) -> Vec<String> {
        let text = fs::read_to_string(self.dir.join("out")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Returns true if each virtual router and the group have entered this state `times` times.
    fn have_entered(&self, state: &str, times: usize) -> bool {
        let lines = self.lines();
        let calls = |name: &str| lines.iter().filter(|line| **line == format!("{name}/{state}")).count();
        NAMES.iter().chain(&["G1"]).all(|name| calls(name) == times)
    }
}

pub fn write_script(path: &Path, body: &str) {
    fs::write(path, format!("#!/bin/sh\n{body}\n")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

fn haclusterd_config(recorder: &Recorder) -> String {
    let notify = |name: &str| {
        let note = recorder.note();
        let each = STATES.map(|state| format!("notify_{state} = ['{note}', '{name}/{state}']\n")).concat();
        format!("{each}notify = ['{note}', '{name}/any']\n")
    };
    let mut text = format!(
        "[notify]\nfifo = '{}/fifo'\n[[group]]\nname = 'G1'\n{}",
        recorder.dir.display(),
        notify("G1")
    );
    for (name, number) in NAMES.iter().zip(1..) {
        let group = if number > 1 { "group = 'G1'\n" } else { "" };
        text += &format!(
            "[[vrrp]]\nname = '{name}'\nvrid = {}\npriority = 10{number}\naddresses = ['10.0.0.{}/24']\n\
             advert_interval = '1s'\n{group}{}",
            50 + number,
            100 + number,
            notify(name)
        );
    }
    text
}

fn keepalived_config(recorder: &Recorder) -> String {
    let notify = |name: &str| {
        let note = recorder.note();
        let each = STATES.map(|state| format!(" notify_{state} \"{note} {name}/{state}\"\n")).concat();
        format!("{each} notify \"{note} {name}/any\"\n")
    };
    let mut text = format!(
        "global_defs {{\n script_user root\n notify_fifo {}/fifo\n}}\n\
         vrrp_sync_group G1 {{\n group {{\n VI_2\n VI_3\n }}\n{}}}\n",
        recorder.dir.display(),
        notify("G1")
    );
    for (name, number) in NAMES.iter().zip(1..) {
        text += &instance(name, 60 + number, 100 + number, 110 + number, &notify(name));
    }
    text
}

/// Returns the keepalived.conf of a host that is the master of all six virtual routers whenever it runs.
fn rival_config() -> String {
    let six = [51, 52, 53, 61, 62, 63];
    six.map(|vrid| instance(&format!("R{vrid}"), vrid, 200, vrid + 50, "")).concat()
}

fn instance(name: &str, vrid: u8, priority: u8, address: u8, more: &str) -> String {
    format!(
        "vrrp_instance {name} {{\n state BACKUP\n interface eth0\n version 3\n virtual_router_id {vrid}\n \
         priority {priority}\n advert_int 1\n{more} virtual_ipaddress {{\n  10.0.0.{address}/24\n }}\n}}\n"
    )
}

#[test]
fn notify_scripts_get_the_same_calls_as_from_keepalived() {
    in_parallel(|| {
        let dir = tempfile::tempdir().unwrap();
        let net = Net::new(3);
        let [ours, theirs] = ["ours", "theirs"].map(|name| Recorder::new(dir.path().join(name)));
        let mut node = Node::new(net, dir.path().join("lb1"), HACLUSTERD);
        node.init_without_vip();
        node.set_config(&(node.config() + &haclusterd_config(&ours)));
        let _nginx = Nginx::new(net, dir.path().join("nginx"), KEEPALIVED);
        let mut keepalived =
            Keepalived::new(net, dir.path().join("lb2"), KEEPALIVED, &keepalived_config(&theirs));
        let mut rival = Keepalived::new(net, dir.path().join("lb3"), RIVAL, &rival_config());
        let until = |state: &str, times: usize| {
            let limit = Instant::now() + timing::PATIENCE;
            while ![&ours, &theirs].iter().all(|recorder| recorder.have_entered(state, times)) {
                assert!(
                    Instant::now() < limit,
                    "{state} {times}\n{:#?}\n{:#?}\n{}",
                    ours.lines(),
                    theirs.lines(),
                    fs::read_to_string(dir.path().join("lb1/log")).unwrap_or_default()
                );
                sleep(Duration::from_millis(20));
            }
        };
        node.start();
        keepalived.start_again();
        until("master", 1);
        [HACLUSTERD, KEEPALIVED].into_iter().for_each(|host| net.set_carrier(host, false));
        until("fault", 1);
        [HACLUSTERD, KEEPALIVED].into_iter().for_each(|host| net.set_carrier(host, true));
        until("master", 2);
        rival.start_again();
        until("backup", 3);
        rival.stop();
        until("master", 3);
        node.signal(Signal::TERM);
        keepalived.stop();
        node.reap();
        until("stop", 1);
        sleep(Duration::from_millis(100));
        let calls = ours.calls();
        assert_eq!(calls, theirs.calls());
        assert_eq!(calls["G1 generic"][..2], ["any GROUP G1 BACKUP 0", "any GROUP G1 MASTER 0"]);
        assert_eq!(calls["\"VI_1\" by the FIFO"].last().unwrap(), "INSTANCE \"VI_1\" STOP 101");
        net.end();
    });
}

#[test]
fn failed_hook_is_repeated_even_if_the_daemon_is_killed_while_it_runs() {
    timed(|| {
        let dir = tempfile::tempdir().unwrap();
        let (hook, out) = (dir.path().join("hook"), dir.path().join("out"));
        // The hook fails twice, hangs in the third run, and then succeeds.
        let body = format!(
            "out={}\n[ $HACLUSTERD_STATE = owner ] || exit 0\necho \"$HACLUSTERD_VIP $HACLUSTERD_EPOCH\" >> $out\n\
             case $(wc -l < $out) in\n1|2) echo no rights; exit 1;;\n3) exec sleep 30;;\nesac",
            out.display()
        );
        write_script(&hook, &body);
        let more = format!("[[hook]]\nname = 'cloud'\ncommand = ['{}']\n", hook.display());
        let mut lab = Lab::form_with(&["member"], "10.0.0.100/24", |node| {
            node.extra_config = more.clone();
            // The only voter renews nothing after a restart (V0), so both restarts must fit into one lease.
            node.only_files = true;
            node.config_changes
                .push((timing::LONG_TIMERS, "advert_interval = '500ms'\nlease = '20s'".into()));
        });
        let runs = || fs::read_to_string(&out).unwrap_or_default().lines().count();
        lab.until("the hook has failed twice", |lab| {
            let status = lab.nodes[0].ask("status").unwrap_or_default();
            runs() >= 2 && status["warnings"].to_string().contains("hook cloud fails")
        });
        lab.until("the hook runs a third time", |_| runs() == 3);
        lab.node(1).kill();
        lab.node(1).start();
        lab.until("the hook runs again after the restart", |_| runs() == 4);
        lab.until("the hook has succeeded", |lab| {
            let counters = lab.nodes[0].ask("status").unwrap_or_default()["counters"].clone();
            counters["hooks_run"].as_u64() > Some(0) && counters["hooks_failed"] == 0
        });
        lab.until("the success is stored on disk", |lab| {
            let file = lab.nodes[0].state().join("hooks.json");
            fs::read_to_string(file).is_ok_and(|text| !text.contains("\"owed\":true"))
        });
        let shown = lab.nodes[0].ask("status").unwrap();
        assert!(!shown["warnings"].to_string().contains("hook"), "{shown}");
        let text = fs::read_to_string(&out).unwrap();
        assert!(
            text.lines().all(|line| Some(line) == text.lines().next()),
            "the owner must not change: {text}"
        );
        // The next incarnation of the daemon does not repeat a hook that has succeeded.
        lab.node(1).kill();
        lab.node(1).start();
        lab.until_owned_by(1);
        sleep(Duration::from_millis(300));
        assert_eq!(runs(), 4);
    });
}

#[test]
fn hooks_learn_the_end_of_a_renamed_or_removed_vip_and_no_backup_takes_it() {
    in_parallel(|| {
        let dir = tempfile::tempdir().unwrap();
        let (hook, out) = (dir.path().join("hook"), dir.path().join("out"));
        let line = "$HACLUSTERD_NODE $HACLUSTERD_VIP $HACLUSTERD_STATE";
        write_script(&hook, &format!("[ $HACLUSTERD_VIP = 10.0.0.100 ] || echo {line} >> {}", out.display()));
        let more = format!("[[hook]]\nname = 'route'\ncommand = ['{}']\n", hook.display());
        let lab = Lab::form_with(&["member"; 3], "10.0.0.100/24", |node| node.extra_config = more.clone());
        let calls = || fs::read_to_string(&out).unwrap_or_default();

        // Otherwise, the node that applies the settings first may own the VIP for a moment.
        lab.nodes[0].must(&["vip", "add", "10.0.0.101/24", "--name", "api", "--only", "lb1"]);
        lab.until("the hook of the owner has run", |_| calls().contains("api owner"));
        lab.nodes[0].must(&["vip", "set", "api", "--clear", "only"]);

        let owner = calls().lines().find_map(|line| line.strip_suffix(" api owner")).unwrap().to_owned();
        let settings = dir.path().join("settings");
        fs::write(&settings, lab.nodes[0].must(&["settings", "show"]).replace("\"api\"", "\"www\"")).unwrap();
        lab.nodes[0].must(&["settings", "apply", settings.to_str().unwrap()]);
        let renamed = format!("{owner} www owner\n");
        lab.until("the hook has run with the new name", |_| calls().contains(&renamed));

        let _client =
            lab.net.inside(CLIENT, || std::net::TcpStream::connect("10.0.0.101:80").unwrap()).join().unwrap();
        lab.nodes.iter().find(|node| node.name() == owner).unwrap().must(&["vip", "remove", "www", "--yes"]);
        lab.until("the hook has learned the end", |_| calls().contains(&format!("{owner} www backup")));

        let calls = calls();
        let of_owner: Vec<&str> = calls.lines().filter_map(|line| line.strip_prefix(&owner)).collect();
        assert!(of_owner.ends_with(&[" api owner", " api backup", " www owner", " www backup"]), "{calls}");
        assert!(calls.matches("owner").count() == 2 && !calls.contains("fault"), "{calls}");
    });
}

#[test]
fn group_sees_only_the_server_of_a_webhook() {
    in_parallel(|| {
        const GROUP: u32 = 4242;
        let dir = tempfile::tempdir().unwrap();
        let (groups, settings) = (dir.path().join("group"), dir.path().join("settings"));
        fs::write(&groups, format!("haclusterd:x:{GROUP}:\n{}", fs::read_to_string("/etc/group").unwrap()))
            .unwrap();
        netns::run(&format!("mount --bind {} /etc/group", groups.display()));
        let lab = Lab::form(&["member"], "10.0.0.100/24");
        let node = &lab.nodes[0];
        netns::run(&format!("chmod -R go+X {}", node.log_file().ancestors().nth(2).unwrap().display()));
        let as_group = |words: &str| {
            let output = node.run_as((65534, GROUP), &words.split(' ').collect::<Vec<_>>());
            String::from_utf8(output.stdout).unwrap()
        };
        let apply = |text: String| {
            fs::write(&settings, text).unwrap();
            node.run(&["settings", "apply", settings.to_str().unwrap()]).status.success()
        };

        let hook = "\n[[hook]]\nname = 'chat'\nwebhook = 'http://127.0.0.1:9/S3CRET'\n";
        assert!(apply(node.must(&["settings", "show"]) + hook));
        lab.until("the hook has failed", |_| as_group("status").contains("hook chat fails"));
        for words in
            ["settings show", "settings history -o wide", "settings history -o json", "status -o json"]
        {
            let shown = as_group(words);
            assert!(shown.contains("http://127.0.0.1:9") && !shown.contains("S3CRET"), "{words}: {shown}");
        }
        assert!(!as_group("events").contains("S3CRET"));

        assert!(!apply(as_group("settings show")), "that would destroy the URL");
        assert!(node.must(&["settings", "show"]).contains("S3CRET"));
    });
}
