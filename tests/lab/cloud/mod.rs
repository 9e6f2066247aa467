//! VIPs that a cloud moves, with a fake of each cloud.

mod apis;
mod doctor;
pub mod fake;
mod guests;
mod metadata;
mod rules;

use crate::lab::{Lab, answering_host};
use crate::net::{Net, STRANGER};
use crate::node::Node;
use crate::orders::{ends, said};
use crate::{in_parallel, in_virtual_time};
use fake::{Fake, Fault, Request};
use rustix::process::Signal;
use serde_json::json;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::thread::sleep;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
pub const PRIVATE: &str = "10.0.0.100";
pub const PUBLIC: &str = "203.0.113.7";
pub const ROUTED: &str = "172.16.0.100";
const TOKEN_FILE: &str = "/run/cloud-token";

/// Starts three nodes in a cloud, and waits until all could move the VIP.
pub fn form(cloud: &'static str, vip: &str, prepare: impl Fn(&mut Node)) -> (Lab, Fake) {
    form_in(Fake::new(cloud, vip), vip, prepare)
}

fn form_in(fake: Fake, vip: &str, prepare: impl Fn(&mut Node)) -> (Lab, Fake) {
    let lab = Lab::form_with(&["member"; 3], vip, |node| {
        prepare(node);
        connect(node, &fake);
    });
    lab.until("lb2 is next", |lab| lab.vip_status(1)["next_owner"] == "lb2");
    until_served_by(&lab, 1);
    (lab, fake)
}

/// Puts the node into the cloud, which starts with the first one.
pub fn connect(node: &mut Node, fake: &Fake) {
    let cloud = fake.state().cloud;
    fake.state().nodes.insert(node.host);
    if node.host == 1 {
        fs::write(TOKEN_FILE, "secret0\n").unwrap();
        fs::set_permissions(TOKEN_FILE, PermissionsExt::from_mode(0o600)).unwrap();
        if cloud == "oracle" {
            Net.must(1, "openssl req -x509 -newkey rsa:2048 -nodes -subj /OU=opc-tenant:tenancy1 -keyout /run/key.pem -out /run/cert.pem");
        }
        fake.start();
    }
    Net.ip(node.host, "route add 169.254.169.254 via 10.0.0.19");
    let variables = [
        "AWS_ENDPOINT_URL",
        "AZURE_API_URL",
        "DIGITALOCEAN_API_URL",
        "GOOGLE_API_URL",
        "HCLOUD_ENDPOINT",
        "ORACLE_API_URL",
    ];
    node.wrapper.extend([
        "env".into(),
        "AWS_ACCESS_KEY_ID=".into(),
        format!("SSL_CERT_FILE={}", fake::CA_FILE),
    ]);
    node.wrapper.extend(variables.map(|name| format!("{name}={}", fake::URL)));
    node.init_options = vec!["--cloud", cloud].leak();
    node.config_changes.push(("[node]", format!("[node]\ncloud_token_file = '{TOKEN_FILE}'")));
}

pub fn until_served_by(lab: &Lab, host: usize) {
    lab.until_owned_by(host);
    lab.until(&format!("lb{host} answers"), |lab| {
        answering_host(lab.net, lab.vip[0]) == Some(format!("lb{host}"))
    });
}

fn until_status_has(lab: &Lab, host: usize, text: &str) {
    lab.until(text, |lab| {
        String::from_utf8_lossy(&lab.nodes[host - 1].run(&["status", "-o", "wide"]).stdout).contains(text)
    });
}

fn is_move(request: &Request) -> bool {
    request.body.contains("AllowReassignment=true")
}

/// lb2 loses the permission to write. `status` says so with this text, and lb3 takes over in its place.
fn fails_over((lab, fake): &mut (Lab, Fake), lacks: &str) {
    fake.state().denied.insert(2);
    lab.node(2).kill();
    lab.node(2).start();
    until_status_has(lab, 3, lacks);
    lab.until_in_contact(3, 3);
    lab.net.cut(1);
    until_served_by(lab, 3);
    until_status_has(lab, 2, "routes to lb3 since ");
    assert_eq!(lab.vip_status(3)["cloud"]["unable"], json!(["lb2"]));
    lab.net.reconnect();
    until_served_by(lab, 1);
    assert!(lab.nodes.iter().all(|node| !node.log().contains("secret0")));
}

/// Like [`fails_over`], for a route. Before that, the cloud would drop the VIP's packets on lb3 for a while.
fn fails_over_by_route(cluster: &mut (Lab, Fake), lacks: &str, drops: &str) {
    let (lab, fake) = &*cluster;
    fake.state().no_forwarding.insert(3);
    lab.nodes[2].must(&["reload"]);
    until_status_has(lab, 1, drops);
    fake.state().no_forwarding.clear();
    lab.until("lb3 has checked again", |lab| lab.vip_status(1)["cloud"]["unable"] == json!([]));
    fails_over(cluster, lacks);
}

#[test]
fn aws_moves_a_private_address() {
    in_parallel(|| {
        fails_over(&mut form("aws", PRIVATE, |_| ()), "lacks the permission ec2:AssignPrivateIpAddresses")
    });
}

#[test]
fn aws_moves_an_ipv6_address() {
    in_parallel(|| {
        fails_over(&mut form("aws", "fd00::100", |_| ()), "lacks the permission ec2:AssignIpv6Addresses")
    });
}

#[test]
fn aws_moves_an_elastic_address() {
    in_parallel(|| fails_over(&mut form("aws", PUBLIC, |_| ()), "lacks the permission ec2:AssociateAddress"));
}

/// Each node listens in a subnet of its own.
#[test]
fn aws_moves_routes_between_zones() {
    in_parallel(|| {
        let mut cluster = form("aws", ROUTED, |node| {
            let (host, zone) = (node.host, ["10.0.1", "10.0.2", "10.0.3"][node.host - 1]);
            node.listen_network = zone;
            Net.must(STRANGER, "sysctl -qw net.ipv4.ip_forward=1");
            Net.ip(STRANGER, &format!("address add {zone}.1/24 dev eth0"));
            Net.ip(host, &format!("address add {zone}.1{host}/24 dev eth0"));
            Net.ip(host, &format!("route add 10.0.0.0/16 via {zone}.1"));
        });
        fails_over_by_route(&mut cluster, "lacks the permission ec2:ReplaceRoute", "--no-source-dest-check");
        assert_eq!(cluster.1.state().holders[&cluster.0.vip[0]], [Some(1); 2]);
    });
}

#[test]
fn azure_moves_routes() {
    in_parallel(|| {
        let mut cluster = form("azure", ROUTED, |_| ());
        fails_over_by_route(
            &mut cluster,
            "lacks the permission Microsoft.Network/routeTables/routes/write",
            "--ip-forwarding",
        );
        assert_eq!(cluster.1.state().holders[&cluster.0.vip[0]], [Some(1); 2]);
    });
}

#[test]
fn google_moves_a_route() {
    in_parallel(|| {
        fails_over_by_route(
            &mut form("google", ROUTED, |_| ()),
            "lacks the permission compute.routes.create",
            "canIpForward",
        )
    });
}

#[test]
fn hetzner_moves_a_floating_ip() {
    in_parallel(|| fails_over(&mut form("hetzner", "2001:db8::7", |_| ()), "Read & Write"));
}

#[test]
fn hetzner_moves_a_floating_network_once_and_for_only_one_vip() {
    in_parallel(|| {
        let (lab, fake) = form_in(Fake::new("hetzner", "2001:db8::7"), "2001:db8::7,2001:db8::8", |_| ());
        let moves =
            || fake.state().requests.iter().filter(|(request, _)| request.body.contains("server")).count();
        let before = moves();
        lab.nodes[0].must(&["move", "2001:db8::7", "lb2"]);
        until_served_by(&lab, 2);
        assert_eq!(moves() - before, 1);

        let refusal = "share the floating IP 2001:db8::/64";
        let second = "\n[[vip]]\naddresses = ['2001:db8::9']\ncloud = 'hetzner'\n";
        let settings = lab.nodes[0].must(&["settings", "show"]);
        let file = lab.nodes[0].log_file().with_file_name("settings.toml");
        fs::write(&file, settings.clone() + second).unwrap();
        ends(&lab, 1, &format!("settings apply --force {}", file.display()), 1, refusal);
        ends(&lab, 1, "vip add 2001:db8::9", 1, refusal);
        lab.nodes[0].set_config(&(lab.nodes[0].config() + second));
        ends(&lab, 1, "check", 1, refusal);
        ends(&lab, 1, "reload", 1, refusal);
        assert_eq!(lab.nodes[0].must(&["settings", "show"]), settings);
    });
}

#[test]
fn init_refuses_two_vips_in_one_floating_network() {
    in_parallel(|| {
        let lab = Lab::hosts(1, "2001:db8::7");
        let init = "init --name lb1 --listen 10.0.0.11 --cloud hetzner --vip 2001:db8::7 --vip 2001:db8::9";
        ends(&lab, 1, init, 1, "share the floating IP 2001:db8::/64");
        assert!(!lab.nodes[0].state().join("cluster.json").exists());
    });
}

/// An earlier release has accepted them.
#[test]
fn stored_vips_in_one_floating_network_are_served_and_reported() {
    in_parallel(|| {
        let fake = Fake::new("hetzner", "2001:db8::7");
        let mut lab = Lab::form_with(&["member"], "2001:db8::7", |node| connect(node, &fake));
        lab.node(1).stop();
        let mut document = lab.nodes[0].document();
        document.settings.text +=
            "\n[[vip]]\nname = 'blog'\naddresses = ['2001:db8::9']\ncloud = 'hetzner'\n";
        lab.nodes[0].set_document(document);
        lab.node(1).start();

        let report = "share the floating IP 2001:db8::/64";
        until_status_has(&lab, 1, report);
        until_served_by(&lab, 1);
        ends(&lab, 1, "check", 0, report);
        lab.nodes[0].must(&["reload"]);
        lab.nodes[0].must(&["vip", "add", "2001:db8:1::9"]);
        lab.nodes[0].must(&["vip", "remove", "blog"]);
        lab.until("the report has ended", |lab| !said(&lab.nodes[0].run(&["status"])).contains(report));
    });
}

#[test]
fn oracle_moves_a_private_address() {
    in_parallel(|| fails_over(&mut form("oracle", PRIVATE, |_| ()), "dynamic group needs the policy"));
}

/// On DigitalOcean, no check can find a missing permission to write.
#[test]
fn owner_that_cannot_move_the_vip_hands_it_over() {
    in_parallel(|| {
        let (mut lab, fake) = form("digitalocean", PUBLIC, |_| ());
        fake.state().denied.insert(2);
        lab.node(1).kill_nginx();
        until_status_has(&lab, 1, "lb2 owns 203.0.113.7, but cannot move it on DigitalOcean");
        assert_eq!(lab.vip_status(1)["state"], "unreachable");
        until_served_by(&lab, 3);
        sleep(SECOND * 2);
        assert_eq!(lab.vip_status(3)["owner"], "lb3");
        fs::set_permissions(TOKEN_FILE, PermissionsExt::from_mode(0o644)).unwrap();
        lab.nodes[0].must(&["reload"]);
        until_status_has(&lab, 1, "chmod 600");
    });
}

#[test]
fn check_does_not_take_a_free_address() {
    in_parallel(|| {
        let fake = Fake::new("aws", PRIVATE);
        let lab = Lab::create(&["member"], PRIVATE, |node| {
            connect(node, &fake);
            // As a change of the cluster settings, this would be refused while the check fails.
            node.only_files = true;
            node.config_changes.push(("[cluster]", "[cluster]\nall_failed = 'release'".into()));
            node.kill_nginx();
            fake.state().denied.insert(1);
        });
        ends(&lab, 1, "config show", 0, "all_failed = \"release\"");
        until_status_has(&lab, 1, "lacks the permission");
        fake.state().denied.clear();
        until_status_has(&lab, 1, "calls to AWS succeed again");
        assert_eq!(fake.state().moves, []);
    });
}

#[test]
fn throttling_lost_answers_and_expired_credentials_only_delay_a_move() {
    in_parallel(|| {
        let (lab, fake) = form("aws", PRIVATE, |_| ());
        let mut faults =
            [Fault::Throttled, Fault::Throttled, Fault::AnswerLost, Fault::AnswerLost].into_iter();
        fake.state().fault = Box::new(move |request| if is_move(request) { faults.next() } else { None });
        fake.state().credentials += 1;
        lab.nodes[0].must(&["move", PRIVATE, "lb2"]);
        until_served_by(&lab, 2);
    });
}

#[test]
fn credentials_that_expire_during_a_check_cost_no_rank() {
    in_parallel(|| {
        let (lab, fake) = form("aws", PRIVATE, |_| ());
        let mut expiry = Some(Fault::CredentialsExpire);
        fake.state().fault = Box::new(move |request| expiry.take_if(|_| request.host == 2));
        fake.state().requests.clear();
        lab.nodes[1].must(&["reload"]);

        lab.until("lb2 has new credentials", |_| {
            let state = fake.state();
            let of_lb2 = state.requests.iter().filter(|(request, _)| request.host == 2);
            state.credentials == 1
                && of_lb2.skip_while(|(_, status)| *status == 200).any(|(_, status)| *status == 200)
        });
        assert!(!lab.nodes[1].log().contains("RequestExpired"));
    });
}

/// lb2 cannot deliver its call, and then hangs. Its kernel must not deliver the call when the network works again.
#[test]
fn call_does_not_outlive_the_lease() {
    in_virtual_time(|| {
        let (mut lab, fake) = form("aws", PRIVATE, |_| ());
        sleep(SECOND * 2);
        let before = fake.state().moves.len();
        lab.net.add_switch_rules("api", "forward", "iifname p2 tcp dport 443 drop");
        lab.node(1).kill_nginx();
        lab.until("lb2 takes over", |lab| lab.vip_status(2)["owned_here"] == true);
        lab.node(2).signal(Signal::STOP);
        until_served_by(&lab, 3);
        lab.net.remove_switch_rules("api");
        sleep(SECOND * 2);
        // Otherwise, lb2 would take the VIP over again.
        lab.net.add_switch_rules("nodes", "forward", "iifname p2 udp dport 7946 drop");
        lab.node(2).signal(Signal::CONT);
        sleep(SECOND);
        assert_eq!(fake.state().moves.len(), before + 1);
    });
}

#[test]
fn cloud_is_detected() {
    in_parallel(|| {
        let (dir, net) = (tempfile::tempdir().unwrap(), Net::new(1));
        let mut node = Node::new(net, dir.path().into(), 1);
        let firmware = "mount -t tmpfs tmpfs /sys/class; mkdir -p /sys/class/dmi/id /sys/class/net/eth0/device; \
                        echo 'Amazon EC2' >/sys/class/dmi/id/sys_vendor; exec \"$0\" \"$@\"";
        node.wrapper = ["sh", "-c", firmware].map(String::from).into();
        let output = |node: &Node, line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            String::from_utf8(node.daemon_command(&node.wrapper, &words).output().unwrap().stdout).unwrap()
        };
        assert!(
            output(&node, "init --name lb1 --listen 10.0.0.11 --interface eth0 --vip 10.0.0.100")
                .contains("runs on AWS")
        );
        assert!(node.config().contains("cloud = \"aws\""));
        node.set_config(&node.config().replace("cloud = \"aws\"", ""));
        let warning = "ARP does not move 10.0.0.100: add cloud = \"aws\"";
        assert!(output(&node, "doctor").contains(warning));
        node.start();
        assert!((0..100).inspect(|_| sleep(SECOND / 10)).any(|_| output(&node, "status").contains(warning)));
        for (product, is_cloud) in [("vServer", true), ("AX41-NVMe", false)] {
            let hetzner = format!("echo {product} >/sys/class/dmi/id/product_name; echo Hetzner");
            node.wrapper[2] = firmware.replace("echo 'Amazon EC2'", &hetzner);
            assert_eq!(output(&node, "doctor").contains("runs on Hetzner Cloud"), is_cloud, "{product}");
        }
    });
}
