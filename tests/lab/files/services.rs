//! Other services than nginx on the host: HAProxy, and those with commands.

use super::{PATH, THREE, VIP, has, mount_shared, prepare, served, shared, sharing, trust, write_site};
use crate::lab::Lab;
use crate::net::Net;
use crate::node::Node;
use crate::orders::{ends, said};
use crate::proxy::backups::Server;
use crate::{haproxy, in_parallel};
use std::cell::RefCell;
use std::fs;
use std::net::TcpListener;

fn write_frontend(node: &Node, directives: &str, text: &str) {
    let config = format!(
        "frontend web\n mode http\n timeout client 1m\n {directives}\n \
         http-request return status 200 content-type text/plain string {text}\n"
    );
    fs::write(shared(node).join("conf.d/web.cfg"), config).unwrap();
}

/// It only passes its test with both of its `-f` arguments, and with its environment.
fn start_haproxy(node: &Node) -> Server {
    let dir = shared(node).display().to_string();
    Server::start(node.host, "env", &format!("LIMIT=100 haproxy -W -db -f {dir}/main.cfg -f {dir}/conf.d"))
}

/// nginx is merely installed.
fn with_haproxy() -> (Lab, Vec<Server>) {
    let servers = RefCell::new(Vec::new());
    let lab = Lab::form_with(THREE, VIP, |node| {
        mount_shared(node);
        haproxy::check_only(node);
        node.extra_config = node.extra_config.replace(&format!("haproxy{}", node.host), "haproxy");
        fs::create_dir_all(shared(node).join("conf.d")).unwrap();
        fs::write(shared(node).join("main.cfg"), "global\n nbthread 1\n maxconn \"$LIMIT\"\n").unwrap();
        write_frontend(node, "bind :80", "v1");
        servers.borrow_mut().push(start_haproxy(node));
    });
    lab.until("HAProxy answers", |lab| (1..=3).all(|host| served(lab, host) == "v1"));
    lab.nodes.iter().for_each(|node| trust(node, &["lb1", "lb2", "lb3"]));
    lab.until_ok(1..=3);
    lab.nodes[0].must(&["files", "push"]);
    (lab, servers.into_inner())
}

fn occupy(host: usize, port: u16) -> TcpListener {
    Net.inside(host, move || TcpListener::bind(("0.0.0.0", port)).unwrap()).join().unwrap()
}

fn all_served(lab: &Lab) -> Vec<String> {
    lab.nodes.iter().map(|node| served(lab, node.host)).collect()
}

#[test]
fn haproxy_gets_a_change_but_no_typo_port_in_use_or_closed_port() {
    in_parallel(|| {
        let (lab, _servers) = with_haproxy();
        let (owner, term) = (&lab.nodes[0], lab.vip_status(1)["term"].clone());
        write_frontend(owner, "bind :80", "v2");
        ends(
            &lab,
            1,
            "files push",
            0,
            "lb2  tested, reloaded\nlb3  tested, reloaded\nlb1  tested, reloaded\n",
        );
        assert_eq!(all_served(&lab), ["v2"; 3]);

        write_frontend(owner, "bind :80\n typo", "v3");
        ends(&lab, 1, "files push", 1, "unknown keyword 'typo'");
        assert!(!owner.must(&["events"]).contains("typo"));

        let _other_program = occupy(3, 81);
        write_frontend(owner, "bind :80\n bind :81", "v3");
        ends(&lab, 1, "files push", 1, "lb3  HAProxy has refused the reload");
        write_frontend(owner, "bind :82", "v3");
        ends(&lab, 1, "files push", 1, "lb2  port 80 is no longer open; restored");
        assert_eq!(all_served(&lab), ["v2"; 3]);
        assert_eq!(lab.vip_status(1)["term"], term);

        ends(&lab, 1, "files restore", 0, "changed conf.d/web.cfg");
        ends(&lab, 1, "files trust lb2 --path /mnt/other", 1, "neither nginx nor HAProxy is known to read");
        ends(&lab, 1, "files undo", 0, "lb1  tested, reloaded\n");
        assert_eq!(all_served(&lab), ["v1"; 3]);
    });
}

#[test]
fn preferred_host_with_an_outdated_haproxy_does_not_get_the_vip() {
    in_parallel(|| {
        let (mut lab, _servers) = with_haproxy();
        lab.node(1).stop();
        lab.until_owned_by(2);
        write_frontend(&lab.nodes[1], "bind :80\n bind :81", "v2");
        lab.nodes[1].must(&["files", "push"]);

        let other_program = occupy(1, 81);
        lab.node(1).start();
        lab.until("lb1 reports that it cannot catch up", |lab| {
            said(&lab.nodes[1].run(&["status"])).contains("lb1 cannot catch up")
        });
        assert_eq!(lab.vip_status(2)["owner"], "lb2");
        ends(&lab, 2, "explain", 0, "lacks the newest version of the shared files");

        drop(other_program);
        lab.nodes[0].must(&["files", "restore"]);
        lab.until_owned_by(1);
        assert_eq!(served(&lab, 1), "v2");
    });
}

/// Gives the node commands for its nginx, as for one in a container.
fn trust_with_commands(node: &Node) -> std::process::Output {
    let nginx = node.nginx.start_line();
    let (test, reload) = (format!("{nginx} -t"), format!("{nginx} -s reload"));
    node.run(&["files", "trust", "lb1", "lb2", "--path", PATH, "--test", &test, "--reload", &reload])
}

const PING: &str = "[[check]]\nname = 'ping'\nkind = 'http'\nurl = 'http://127.0.0.1/'\ntimeout = '9s'\n";

fn with_commands() -> Lab {
    let lab = Lab::form_with(&THREE[..2], VIP, |node| {
        prepare(node);
        (node.watches_nginx, node.finds_nginx) = (false, false);
        node.extra_config = PING.into();
    });
    ends(&lab, 1, "files trust lb2", 1, "with the commands for the service in --test and --reload");
    lab.nodes.iter().for_each(|node| assert!(trust_with_commands(node).status.success()));
    lab.until_ok(1..=2);
    lab.nodes[0].must(&["files", "push"]);
    lab
}

#[test]
fn commands_load_a_change_and_a_failed_check_or_refused_reload_takes_it_back() {
    in_parallel(|| {
        let mut lab = with_commands();
        write_site(&lab.nodes[0], "return 200 v2;");
        ends(&lab, 1, "files push", 0, "lb2  tested, reloaded\nlb1  tested, reloaded\n");
        ends(&lab, 1, "files push", 0, "lb1  has these files already");

        write_site(&lab.nodes[0], "return 503;");
        ends(
            &lab,
            1,
            "files push",
            1,
            "lb2  the check ping now fails: http://127.0.0.1/: answered 503; restored",
        );
        let other_program = occupy(2, 81);
        write_site(&lab.nodes[0], "listen 81; return 200 v3;");
        ends(&lab, 1, "files push", 1, "lb2  nginx has refused the reload");
        assert_eq!(all_served(&lab), ["v2"; 2]);

        drop(other_program);
        lab.node(2).kill_nginx();
        lab.until("lb2's port is closed", |lab| served(lab, 2).is_empty());
        ends(&lab, 1, "files push", 0, "lb2  tested; the service does not run");
        assert!(has(&lab.nodes[1], "v3"));
    });
}

#[test]
fn commands_of_a_second_service_leave_the_checked_nginx_its_test_and_reload() {
    in_parallel(|| {
        let lab = sharing(2);
        (1..=2)
            .for_each(|host| ends(&lab, host, "files trust lb1 lb2 --test true --reload true", 0, "shares"));
        write_site(&lab.nodes[0], "typo;");
        ends(&lab, 1, "files push", 1, "unknown directive");
        write_site(&lab.nodes[0], "return 200 v2;");
        lab.nodes[0].must(&["files", "push"]);
        assert_eq!(all_served(&lab), ["v2"; 2]);
    });
}

#[test]
fn missing_or_hanging_command_changes_nothing() {
    in_parallel(|| {
        let lab = with_commands();
        ends(&lab, 2, "files trust lb1 --test true --reload /no/such", 1, "/no/such does not exist");

        let (backup, config) = (&lab.nodes[1], lab.nodes[1].config());
        write_site(&lab.nodes[0], "return 200 v2;");
        for (old, new, error) in [
            ("reload = [", "reload = ['no-such', ", "lb2  the reload command cannot be run: no-such"),
            (
                "test = [",
                "test = ['sh', '-c', 'sleep 99', ",
                "lb2  the test command (sh) has not ended within 30 s",
            ),
        ] {
            backup.set_config(&config.replace(old, new));
            backup.must(&["reload"]);
            ends(&lab, 1, "files push", 1, error);
            assert!(has(backup, "v1"));
            assert_eq!(all_served(&lab), ["v1"; 2]);
        }
    });
}

#[test]
fn file_that_a_container_has_mounted_is_refused() {
    in_parallel(|| {
        let lab = sharing(2);
        let backup = &lab.nodes[1];
        let (site, inside) = (shared(backup).join("a.site"), backup.nginx.root().join("inside"));
        let script = backup.nginx.root().join("container");
        fs::write(&inside, "").unwrap();
        let (site, inside) = (site.display(), inside.display());
        fs::write(&script, format!("mount --bind {site} {inside} && touch {inside}.ready && exec sleep 999"))
            .unwrap();
        let container = Server::start(2, "unshare", &format!("--mount sh {}", script.display()));
        lab.until("the file is mounted", |_| backup.nginx.root().join("inside.ready").exists());

        let advice = format!("{PATH}/a.site is mounted into a container, which would keep its old contents");
        assert!(said(&trust_with_commands(backup)).contains(&advice));
        fs::write(shared(&lab.nodes[0]).join("other"), "").unwrap();
        lab.nodes[0].must(&["files", "push"]);
        write_site(&lab.nodes[0], "return 200 v2;");
        ends(&lab, 1, "files push", 1, &advice);
        assert!(has(backup, "v1"));

        drop(container);
        lab.nodes[0].must(&["files", "push"]);
    });
}
