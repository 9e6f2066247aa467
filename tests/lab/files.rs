//! `haclusterd files`, with real nginx. Each daemon sees its host's directory `shared` as [`PATH`].

mod edits;
mod lasting;
mod outside;
mod services;

use crate::administration::until_reported;
use crate::disk::Disk;
use crate::lab::{Lab, answering_host};
use crate::nginx::Place;
use crate::node::Node;
use crate::orders::{ends, said};
use crate::{hostile, in_parallel, timing};
use haclusterd::io::cluster::identity::Identity;
use serde_json::Value;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::{Child, Stdio};

pub const PATH: &str = "/mnt";
const VIP: &str = "10.0.0.100/24";
const THREE: &[&str] = &["member"; 3];

pub fn shared(node: &Node) -> PathBuf {
    node.nginx.root().join("shared")
}

pub fn prepare(node: &mut Node) {
    fs::create_dir_all(shared(node)).unwrap();
    write_site(node, "return 200 v1;");
    node.nginx.serve("http { access_log off; include shared/*.site; }", Place::Host);
    node.finds_nginx = true;
    mount_shared(node);
}

fn mount_shared(node: &mut Node) {
    let mount = format!("mount --bind {} {PATH} && exec \"$@\"", shared(node).display());
    node.wrapper = ["unshare", "--mount", "sh", "-c", &mount, "sh"].map(str::to_owned).into();
}

pub fn write_site(node: &Node, directives: &str) {
    fs::write(
        shared(node).join("a.site"),
        format!("server {{ listen 80; server_name a.test; {directives} }}\n"),
    )
    .unwrap();
}

pub fn has(node: &Node, text: &str) -> bool {
    fs::read_to_string(shared(node).join("a.site")).unwrap().contains(text)
}

pub fn trust(node: &Node, names: &[&str]) {
    node.must(&[&["files", "trust", "--path", PATH], names].concat());
}

/// Members that trust each other, and have a first version.
pub fn sharing(hosts: usize) -> Lab {
    sharing_with(hosts, |_| {})
}

fn sharing_with(hosts: usize, change: impl Fn(&mut Node)) -> Lab {
    let lab = Lab::form_with(&THREE[..hosts], VIP, |node| {
        prepare(node);
        change(node);
    });
    lab.nodes.iter().for_each(|node| trust(node, &["lb1", "lb2", "lb3"][..hosts]));
    lab.until_ok(1..=hosts);
    lab.nodes[0].must(&["files", "push"]);
    lab
}

/// What the host's nginx answers.
pub fn served(lab: &Lab, host: usize) -> String {
    answering_host(lab.net, IpAddr::from([10, 0, 0, 10 + host as u8])).unwrap_or_default()
}

#[track_caller]
pub fn until_all_have(lab: &Lab, version: &str) {
    let has_it = |lab: &Lab, node: &Node| has(node, version) && served(lab, node.host) == version;
    lab.until(&format!("all hosts serve {version}"), |lab| lab.nodes.iter().all(|node| has_it(lab, node)));
}

fn start_push(node: &Node, options: &[&str]) -> Child {
    let mut command = node.command(&[&["files", "push"], options].concat());
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// The text of the file in all copies that `--overwrite` has kept on the hosts.
fn copies(lab: &Lab) -> String {
    let dirs =
        lab.nodes.iter().flat_map(|node| fs::read_dir(node.state().join("files/overwritten"))).flatten();
    dirs.flat_map(|dir| fs::read_to_string(dir.unwrap().path().join("mnt/a.site"))).collect()
}

#[test]
fn push_changes_the_backups_first_and_undo_takes_it_back() {
    in_parallel(|| {
        let lab = sharing(3);
        let term = lab.vip_status(1)["term"].clone();
        write_site(&lab.nodes[1], "return 200 v2;");
        fs::write(shared(&lab.nodes[1]).join("new"), "").unwrap();
        ends(&lab, 2, "files diff", 0, "-server { listen 80; server_name a.test; return 200 v1; }\n+server");
        ends(&lab, 1, "files diff lb2", 0, "--- /mnt/new\tlb2: ");
        ends(
            &lab,
            2,
            "files push --dry-run",
            0,
            "/mnt: 1 changed, 1 added\n  changed a.site\n  added   new\nlb3  would accept",
        );
        assert!(has(&lab.nodes[2], "v1"));

        let report: Value =
            serde_json::from_str(&lab.nodes[1].must(&["files", "push", "-o", "json"])).unwrap();
        let steps = report["steps"].as_array().unwrap();
        assert!(steps.iter().map(|step| &step["host"]).eq(["lb3", "lb2", "lb1"].iter()), "{report}");
        assert_eq!(steps[2]["text"], "tested, reloaded, 1 site answers as before");
        assert_eq!([1, 2, 3].map(|host| served(&lab, host)), ["v2"; 3]);
        ends(&lab, 1, "events", 0, "lb2 pushed /mnt: 1 changed, 1 added");
        ends(&lab, 3, "files history", 0, "root@lb2  a.site and 1 more");
        ends(&lab, 2, "events", 0, "haclusterd files push");
        ends(&lab, 1, "files push", 0, "/mnt: unchanged\nlb2  has these files already");

        ends(&lab, 3, "files undo", 0, "/mnt: 1 changed, 1 removed");
        assert_eq!([1, 2, 3].map(|host| served(&lab, host)), ["v1"; 3]);
        assert_eq!(lab.vip_status(1)["term"], term);
    });
}

#[test]
fn typo_refused_reload_and_wrong_upstream_reach_no_owner() {
    in_parallel(|| {
        let lab = sharing(3);
        let (owner, zone) = (&lab.nodes[0], shared(&lab.nodes[0]).join("zone.site"));
        fs::write(&zone, "limit_req_zone $host zone=a:1m rate=1r/s;").unwrap();
        owner.must(&["files", "push"]);
        let workers = [0, 2].map(|at| lab.nodes[at].nginx.workers());

        write_site(owner, "typo;");
        ends(&lab, 1, "files push", 1, "unknown directive \"typo\"");
        fs::write(owner.nginx.root().join("only-here"), "").unwrap();
        write_site(owner, "include only-here;");
        ends(&lab, 1, "files push", 1, "only-here\" failed (2: No such file or directory)");
        write_site(owner, "location / { proxy_pass http://127.0.0.1:1; }");
        ends(&lab, 1, "files push", 1, "lb2  a.test:80 and 1 more now answers 502, before 200; restored");
        assert!(has(owner, "proxy_pass") && has(&lab.nodes[1], "v1"));
        write_site(owner, "return 200 v1;");
        fs::write(&zone, "limit_req_zone $uri zone=a:1m rate=1r/s;").unwrap();
        ends(&lab, 1, "files push", 1, "lb2  nginx has refused the reload: limit_req");

        assert_eq!([0, 2].map(|at| lab.nodes[at].nginx.workers()), workers);
        until_all_have(&lab, "v1");
        fs::remove_file(zone).unwrap();
        write_site(owner, "return 404;");
        ends(&lab, 1, "files push --force", 0, "lb1  tested, reloaded\n");
    });
}

#[test]
fn failure_on_the_pusher_restores_all_hosts_and_keeps_its_edits() {
    in_parallel(|| {
        let lab = sharing(2);
        fs::write(lab.nodes[0].nginx.root().join("only-here"), "return 503;").unwrap();
        write_site(&lab.nodes[0], "include only-*; return 200 v2;");
        ends(&lab, 1, "files push", 1, "now answers 503, before 200; restored\nlb2  restored");

        assert!(has(&lab.nodes[0], "v2") && has(&lab.nodes[1], "v1"));
        lab.until("both serve the last push", |lab| served(lab, 1) == "v1" && served(lab, 2) == "v1");
        // The checks look for new workers every 2 s, and report 2 s later.
        std::thread::sleep(std::time::Duration::from_secs(5));
        assert!(!lab.nodes[0].must(&["sites"]).contains("behind"));

        write_site(&lab.nodes[0], "return 200 v3;");
        ends(&lab, 1, "files push", 0, "1 changed");
    });
}

#[test]
fn edit_in_another_path_that_fails_at_a_push_is_not_left_loaded() {
    in_parallel(|| {
        let lab = Lab::form_with(&THREE[..2], VIP, |node| {
            prepare(node);
            fs::create_dir(shared(node).join("sites")).unwrap();
            fs::write(
                shared(node).join("a.site"),
                "server { listen 80; include shared/sites/*; return 200 v1; }",
            )
            .unwrap();
        });
        for node in &lab.nodes {
            node.must(&["files", "trust", "lb1", "lb2", "--path", "/mnt/sites", "--path", "/mnt/keys"]);
        }
        lab.nodes[0].must(&["files", "push"]);

        fs::write(shared(&lab.nodes[1]).join("sites/edit"), "return 503;").unwrap();
        fs::create_dir(shared(&lab.nodes[0]).join("keys")).unwrap();
        fs::write(shared(&lab.nodes[0]).join("keys/new"), "").unwrap();
        ends(&lab, 1, "files push /mnt/keys", 1, "lb2  *:80 now answers 503, before 200; restored");
        assert_eq!(served(&lab, 2), "v1");
        assert!(shared(&lab.nodes[1]).join("sites/edit").exists());
    });
}

#[test]
fn file_that_cannot_be_replaced_leaves_the_old_version() {
    in_parallel(|| {
        let mut lab = sharing(2);
        fs::write(shared(&lab.nodes[0]).join("old"), "").unwrap();
        lab.nodes[0].must(&["files", "push"]);
        let mount = format!("--bind {PATH}/a.site {PATH}/a.site && exec");
        lab.node(2).wrapper[4] = lab.nodes[1].wrapper[4].replace("exec", &format!("mount {mount}"));
        lab.node(2).restart();
        lab.until_ok(1..=2);

        fs::remove_file(shared(&lab.nodes[0]).join("old")).unwrap();
        write_site(&lab.nodes[0], "return 200 v2;");
        ends(
            &lab,
            1,
            "files push",
            1,
            "lb2  cannot write /mnt/a.site: Device or resource busy (os error 16); restored",
        );
        assert!(shared(&lab.nodes[1]).join("old").exists());
    });
}

#[test]
fn new_host_is_not_asked_for_sites_that_it_never_had() {
    in_parallel(|| {
        let lab = Lab::form_with(THREE, VIP, prepare);
        for node in &lab.nodes[..2] {
            trust(node, &["lb1", "lb2"]);
            fs::write(shared(node).join("0.site"), "server { listen 80; server_name api.test; return 401; }")
                .unwrap();
            node.nginx.reload();
        }
        lab.until("both have loaded it", |lab| served(lab, 1).is_empty() && served(lab, 2).is_empty());
        lab.nodes[0].must(&["files", "push"]);

        lab.nodes.iter().for_each(|node| trust(node, &["lb1", "lb2", "lb3"]));
        ends(&lab, 1, "files push --overwrite", 0, "lb3  tested, reloaded");
    });
}

#[test]
fn rate_limit_and_removed_site_are_no_failures() {
    in_parallel(|| {
        let lab = sharing(2);
        let sites = |count| {
            let site = |n| {
                format!(
                    "server {{ listen 80; server_name s{n}.test; limit_req zone=a; location / {{ empty_gif; }} }}\n"
                )
            };
            "limit_req_zone all zone=a:1m rate=1r/s;\n".to_owned() + &String::from_iter((0..count).map(site))
        };
        for (count, text) in [(6, "1 added"), (5, "sites that go: s5.test:80\n")] {
            fs::write(shared(&lab.nodes[0]).join("many.site"), sites(count)).unwrap();
            ends(&lab, 1, "files push", 0, text);
        }
    });
}

#[test]
fn no_edit_is_lost_if_two_hosts_push_at_once() {
    in_parallel(|| {
        let lab = sharing(3);
        write_site(&lab.nodes[0], "return 200 v2;");
        write_site(&lab.nodes[1], "return 200 v3;");
        ends(&lab, 1, "files push", 1, "lb2  has edited the same files: /mnt/a.site");
        assert!(has(&lab.nodes[2], "v1"));

        let pushes = [0, 1].map(|at| start_push(&lab.nodes[at], &["--overwrite"]));
        let outputs = pushes.map(|push| push.wait_with_output().unwrap());
        assert!(outputs.iter().all(|output| output.status.success()), "{outputs:?}");

        let (winner, loser) = if has(&lab.nodes[2], "v2") { ("v2", "v3") } else { ("v3", "v2") };
        until_all_have(&lab, winner);
        assert!(copies(&lab).contains(loser));
    });
}

/// nginx does not include the file that changes, so only the version shows that the host is behind.
#[test]
fn host_that_was_off_catches_up_before_it_gets_the_vip() {
    in_parallel(|| {
        let mut lab = sharing(3);
        let key = |node: &Node| shared(node).join("key");
        lab.node(1).stop();
        lab.until_owned_by(2);
        fs::write(key(&lab.nodes[1]), "renewed").unwrap();
        ends(&lab, 2, "files push", 0, "lb1  is down, and catches up when it returns");

        fs::write(key(&lab.nodes[0]), "edited").unwrap();
        lab.node(1).start();
        until_reported(
            &lab,
            "lb1 cannot catch up with the files of lb2: it has edited the same files: /mnt/key",
        );
        ends(&lab, 1, "sites", 0, "lb1 is behind lb2, lb3");
        ends(
            &lab,
            1,
            "files push",
            1,
            "a push that this host has missed has changed the same files: /mnt/key",
        );
        assert_eq!(lab.vip_status(1)["owner"], "lb2");

        lab.node(1).stop();
        fs::remove_file(key(&lab.nodes[0])).unwrap();
        lab.node(1).start();
        lab.until_owned_by(1);
        assert_eq!(fs::read_to_string(key(&lab.nodes[0])).unwrap(), "renewed");
        ends(&lab, 1, "events", 0, "caught up with lb2: /mnt: 1 added");
        lab.until_ok(1..=3);
    });
}

/// lb1 pushes to lb2, then to lb3, and then loads the files itself.
fn kill_at_each_step(victim: usize) {
    type Step = fn(&Lab, &str) -> bool;
    let steps: [Step; 5] = [
        |_, _| true,
        |lab, version| has(&lab.nodes[1], version),
        |lab, version| served(lab, 2) == version,
        |lab, version| has(&lab.nodes[2], version),
        |lab, version| served(lab, 1) == version,
    ];

    let mut lab = sharing(3);
    for (number, has_reached) in steps.into_iter().enumerate() {
        let (old, new) = (format!("v{}", number + 1), format!("v{}", number + 2));
        write_site(&lab.nodes[0], &format!("return 200 {new};"));
        let mut push = start_push(&lab.nodes[0], &[]);
        timing::until("the push has reached the step", || has_reached(&lab, &new));
        push.kill().unwrap();
        push.wait().unwrap();
        if victim > 0 {
            lab.node(victim).kill();
            lab.node(victim).start();
        }

        lab.until("each backup has loaded a whole version", |lab| {
            let is_whole = |version: &str| {
                (1..3).all(|at| has(&lab.nodes[at], version) && served(lab, at + 1) == version)
            };
            is_whole(&old) || is_whole(&new)
        });
        assert!(has(&lab.nodes[0], &new), "the edit is lost at step {number}");
        lab.until("the push can be repeated", |lab| lab.nodes[0].run(&["files", "push"]).status.success());
        until_all_have(&lab, &new);
        lab.until_owned_by(1);
        lab.until_ok(1..=3);
    }
    assert_eq!(copies(&lab), "");
}

#[test]
fn command_that_is_killed_at_any_step_leaves_whole_versions() {
    in_parallel(|| kill_at_each_step(0));
}

#[test]
fn pusher_that_is_killed_at_any_step_leaves_whole_versions() {
    in_parallel(|| kill_at_each_step(1));
}

#[test]
fn receiver_that_is_killed_at_any_step_leaves_whole_versions() {
    in_parallel(|| kill_at_each_step(2));
}

#[test]
fn version_that_has_failed_does_not_spread_from_a_lost_host() {
    in_parallel(|| {
        let mut lab = sharing(3);
        fs::write(lab.nodes[2].nginx.root().join("only-here"), "return 503;").unwrap();
        write_site(&lab.nodes[0], "include only-*; return 200 v2;");
        let push = start_push(&lab.nodes[0], &[]);
        timing::until("lb2 has passed", || has(&lab.nodes[2], "v2"));
        lab.node(2).kill();
        let output = push.wait_with_output().unwrap();
        assert!(said(&output).contains("lb2  NOT RESTORED: the connection was lost"), "{output:?}");

        lab.node(2).start();
        lab.until("all serve the last push", |lab| (1..=3).all(|host| served(lab, host) == "v1"));
        assert!(has(&lab.nodes[0], "v2"));
    });
}

#[test]
fn full_disk_and_unknown_owner_change_nothing() {
    in_parallel(|| {
        let mut lab = sharing(2);
        let file = shared(&lab.nodes[0]).join("large");
        write_site(&lab.nodes[0], "return 200 v2;");
        fs::write(&file, vec![0; 5 << 20]).unwrap();
        std::os::unix::fs::chown(&file, Some(54321), None).unwrap();
        ends(&lab, 1, "files push", 1, "cannot share /mnt/large: its user 54321 has no name");
        std::os::unix::fs::chown(&file, Some(0), None).unwrap();

        let _disk = Disk::new(&shared(&lab.nodes[1]));
        write_site(&lab.nodes[1], "return 200 v1;");
        lab.node(2).restart();
        lab.until_ok(1..=2);
        ends(&lab, 1, "files push --overwrite", 1, "lb2  the disk of /mnt is full");
        assert!(has(&lab.nodes[1], "v1") && served(&lab, 1) == "v1");
        lab.node(2).kill();
    });
}

/// What lb1 answers if this host, whose daemon is stopped, asks for its files. Empty: nothing.
fn answer_to(lab: &Lab, host: usize) -> String {
    let (state, address) = (lab.nodes[host - 1].state(), format!("10.0.0.{}:7946", 10 + host));
    let request = r#"{"fetch":{"path":"/mnt","source":"disk"}}"#;
    let ask = move || {
        hostile::member::converse(
            &state,
            address.parse().unwrap(),
            "10.0.0.11:7946".parse().unwrap(),
            request,
        )
    };
    lab.net.inside(host, ask).join().unwrap()
}

#[test]
fn untrusted_member_witness_and_removed_host_get_no_files() {
    in_parallel(|| {
        let mut lab = Lab::form_with(&["member", "member", "witness", "member"], VIP, prepare);
        ends(&lab, 1, "files push", 1, "lb1 shares no files: run `haclusterd files trust`");
        ends(&lab, 1, "files trust lb3", 1, "lb3 is a witness");
        trust(&lab.nodes[3], &["lb1"]);
        ends(&lab, 4, "files push --overwrite", 1, "lb1  lb1 shares no files");

        trust(&lab.nodes[0], &["lb2"]);
        ends(&lab, 4, "files push --overwrite", 1, "lb1 does not trust the key of lb4");
        ends(&lab, 4, "files diff lb1", 1, "lb1 does not trust the key of lb4");
        ends(&lab, 1, "files push /etc", 1, "files.paths on lb1 does not list /etc");

        let witness = Identity::load(&lab.nodes[2].state()).unwrap().public_key().fingerprint();
        lab.nodes[0].edit("trusted = [", &format!("trusted = [\"lb3 {witness}\","));
        trust(&lab.nodes[0], &["lb4"]);
        lab.node(4).stop();
        assert!(answer_to(&lab, 4).contains("a.site"));
        lab.until("lb4 is removed", |lab| {
            lab.nodes[0].run(&["remove", "lb4", "--force", "--yes"]).status.success()
        });
        assert!(!answer_to(&lab, 4).contains("a.site"));

        lab.node(3).kill();
        assert!(answer_to(&lab, 3).contains("only shares files with members that are not witnesses"));
    });
}

#[test]
fn trusted_name_with_another_key_gets_no_files_until_it_is_trusted_again() {
    in_parallel(|| {
        let lab = Lab::form_with(&THREE[..2], VIP, prepare);
        lab.nodes.iter().for_each(|node| trust(node, &["lb1", "lb2"]));
        ends(&lab, 2, "rotate-key", 0, "run on the other hosts: haclusterd files trust lb2");
        until_reported(&lab, "lb1 shares no files with lb2, which has a new key");
        ends(&lab, 2, "files diff lb1", 1, "lb1 does not trust the key of lb2");
        ends(&lab, 1, "files push", 1, "lb1 does not trust the key of lb2");

        trust(&lab.nodes[0], &["lb2"]);
        assert!(lab.nodes[0].config().contains(lab.nodes[1].must(&["files", "key"]).trim()));
        lab.nodes[1].must(&["files", "push"]);
        lab.until_ok(1..=2);
    });
}
