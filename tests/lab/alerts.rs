//! One node sends one alert when the verdict changes or a VIP moves.

use crate::hooks::write_script;
use crate::lab::Lab;
use crate::net::CLIENT;
use crate::{in_parallel, in_virtual_time};
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

const VIP: &str = "10.0.0.100/24";
const THREE: &[&str] = &["member"; 3];
/// Longer than a second node waits before it sends an alert.
const SILENCE: Duration = Duration::from_secs(15);

/// Adds a hook for alerts to all nodes, once the cluster is well.
fn add_hook(lab: &Lab, keys: &str) {
    lab.until_settled();
    lab.until_ok(1..=3);
    for node in &lab.nodes {
        node.set_config(&format!("{}\n[[hook]]\nname = 'pager'\nalerts = true\n{keys}\n", node.config()));
        node.must(&["reload"]);
    }
}

/// Returns a function that reads all alerts so far.
fn record_alerts(lab: &Lab, dir: &Path) -> impl Fn() -> Vec<Value> + use<> {
    let (script, file) = (dir.join("pager"), dir.join("alerts"));
    write_script(&script, &format!("cat >> {}", file.display()));
    add_hook(lab, &format!("command = ['{}']", script.display()));
    move || {
        let text = fs::read_to_string(&file).unwrap_or_default();
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }
}

#[test]
fn power_failure_of_the_first_sender_is_one_alert_and_its_return_another() {
    in_virtual_time(|| {
        let (mut lab, dir) = (Lab::form(THREE, VIP), tempfile::tempdir().unwrap());
        let alerts = record_alerts(&lab, dir.path());
        lab.node(1).kill();
        lab.until("there is an alert", |_| !alerts().is_empty());
        sleep(SILENCE);
        let [alert] = &alerts()[..] else { panic!("{:#?}", alerts()) };
        assert_eq!(alert["title"], "DEGRADED: 10.0.0.100 moved from lb1 to lb2: lb1 stopped answering");
        assert!(alert["text"].as_str().unwrap().contains("on lb1: systemctl start haclusterd"), "{alert}");
        lab.node(1).start();
        lab.until_owned_by(1);
        sleep(SILENCE);
        lab.until("all is well again", |_| alerts().last().is_some_and(|last| last["verdict"] == "OK"));
        assert_eq!(alerts().len(), 2, "{:#?}", alerts());
        assert_eq!(alerts()[1]["moves"][0]["to"], "lb1", "{:#?}", alerts());
    });
}

#[test]
fn reboot_in_standby_is_no_alert() {
    in_parallel(|| {
        let (mut lab, dir) = (Lab::form(THREE, VIP), tempfile::tempdir().unwrap());
        let alerts = record_alerts(&lab, dir.path());
        lab.nodes[0].must(&["standby", "--wait"]);
        lab.node(1).stop();
        sleep(SILENCE);
        lab.node(1).start();
        lab.until_ok(1..=3);
        lab.nodes[0].must(&["unstandby"]);
        lab.until_owned_by(1);
        sleep(SILENCE);
        assert_eq!(alerts(), Vec::<Value>::new());
        assert_eq!(lab.nodes[2].must(&["alert", "test"]), "hook pager: sent\n");
        assert_eq!(alerts()[0]["test"], true);
    });
}

#[test]
fn end_of_an_outage_is_an_alert_even_during_maintenance() {
    in_parallel(|| {
        let (mut lab, dir) = (Lab::form(&["member", "member", "witness"], VIP), tempfile::tempdir().unwrap());
        let alerts = record_alerts(&lab, dir.path());
        let last_is = |verdict: &str| alerts().last().is_some_and(|last| last["verdict"] == verdict);
        lab.nodes[1].must(&["standby"]);
        lab.node(1).kill_nginx();
        lab.until("the outage is reported", |_| last_is("DOWN"));
        lab.node(1).start_nginx();
        lab.until("its end is reported", |_| last_is("DEGRADED"));
    });
}

#[test]
fn alertmanager_has_an_alert_while_a_backup_is_down() {
    in_parallel(|| {
        let (mut lab, dir) = (Lab::form(THREE, VIP), tempfile::tempdir().unwrap());
        add_hook(&lab, "webhook = 'http://10.0.0.10:9093/api/v2/alerts'\nformat = 'alertmanager'");
        assert_eq!(lab.nodes[0].run(&["alert", "test"]).status.code(), Some(1));
        fs::write(dir.path().join("config"), "route: {receiver: none}\nreceivers: [{name: none}]\n").unwrap();
        let mut command = lab.net.command(CLIENT, "prometheus-alertmanager");
        command.args(["--config.file=config", "--storage.path=.", "--cluster.listen-address="]);
        let mut server = command.current_dir(dir.path()).stderr(Stdio::null()).spawn().unwrap();
        lab.until("the test alert arrives", |lab| lab.nodes[0].run(&["alert", "test"]).status.success());
        let is_firing = |lab: &Lab| {
            lab.net
                .must(CLIENT, "curl -s http://10.0.0.10:9093/api/v2/alerts")
                .contains("HaclusterdClusterDegraded")
        };
        lab.node(3).kill();
        lab.until("the alert fires", is_firing);
        lab.node(3).start();
        lab.until_ok(1..=3);
        lab.until("the alert has ended", |lab| !is_firing(lab));
        server.kill().unwrap();
        server.wait().unwrap();
    });
}

#[test]
fn removed_node_sends_no_alert_and_blames_no_owner() {
    in_virtual_time(|| {
        let mut lab = Lab::form(THREE, VIP);
        let dir = tempfile::tempdir().unwrap();
        let alerts = record_alerts(&lab, dir.path());

        lab.node(3).kill();
        lab.until("lb3 is removed", |lab| lab.nodes[0].run(&["remove", "lb3"]).status.success());
        lab.node(3).start();
        sleep(SILENCE * 2);

        assert!(alerts().iter().all(|alert| alert["node"] != "lb3"), "{:#?}", alerts());
        let status = String::from_utf8(lab.nodes[2].run(&["status"]).stdout).unwrap();
        assert!(status.contains("was removed") && !status.contains("remove the address"), "{status}");
    });
}

#[test]
fn hosts_that_wait_for_the_last_voter_name_it_and_the_way_out() {
    in_virtual_time(|| {
        let (mut lab, dir) = (Lab::form(THREE, VIP), tempfile::tempdir().unwrap());
        let alerts = record_alerts(&lab, dir.path());
        (1..=3).rev().for_each(|host| lab.node(host).stop());
        (2..=3).for_each(|host| lab.node(host).start());

        let command = "voter recover --keep lb2 --others-powered-off";
        let has_remedy = |text: &str| text.contains("on lb1: systemctl start") && text.contains(command);
        lab.until("there is an alert", |_| {
            alerts().iter().any(|alert| has_remedy(alert["text"].as_str().unwrap()))
        });
        lab.until("both log an error", |lab| {
            lab.nodes[1..]
                .iter()
                .all(|node| node.log().lines().any(|line| line.contains("ERROR") && has_remedy(line)))
        });
        crate::orders::ends(&lab, 2, command, 0, "");
        lab.until_only_at(2);
    });
}
