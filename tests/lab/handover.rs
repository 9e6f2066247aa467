//! Moves a VIP from VRRP to the cluster. The VIP stays on its host, and no client notices.

use crate::lab::Lab;
use crate::{in_parallel, in_virtual_time, timing};
use rustix::process::Signal;
use std::net::IpAddr;
use std::time::Duration;

const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 100));
const CLUSTER_CONFIG: &str = "[[vip]]\naddresses = ['10.0.0.100/24']\n";

fn vrrp_config() -> String {
    let interval = timing::vrrp_interval();
    format!("[[vrrp]]\nvrid = 51\nadvert_interval = '{interval:?}'\naddresses = ['10.0.0.100/24']\n")
}

/// Starts a cluster that does not know the VIP yet.
fn form() -> Lab {
    let mut lab = Lab::form(&["member", "member", "witness"], "10.0.0.99/24");
    lab.vip = vec![ADDRESS];
    lab
}

fn reload(lab: &mut Lab, host: usize, base: &str, more: &[&str]) {
    lab.node(host).set_config(&(base.to_owned() + &more.concat()));
    lab.node(host).signal(Signal::HUP);
}

fn owned_by_the_cluster(lab: &Lab, host: usize) -> bool {
    let status = lab.nodes[host - 1].ask("status").unwrap_or_default();
    let vips = status["vips"].as_array().cloned().unwrap_or_default();
    vips.iter()
        .any(|vip| vip["name"] == "10.0.0.100" && vip["owned_here"] == true && vip["term"].as_u64() > Some(0))
}

/// Configures the VIP in the cluster as well, and then removes VRRP from the hosts in this order.
fn move_to_cluster(order: [usize; 2]) {
    let mut lab = form();
    let bases = [lab.node(1).config(), lab.node(2).config()];
    for host in [1, 2] {
        reload(&mut lab, host, &bases[host - 1], &[&vrrp_config()]);
    }
    let net = lab.net;
    lab.until("lb1 is the master", |_| net.has_address(1, ADDRESS) && !net.has_address(2, ADDRESS));
    let seen = lab.observe("VRRP and the cluster", Duration::from_secs(2), |lab| {
        [1, 2]
            .iter()
            .for_each(|&host| reload(lab, host, &bases[host - 1], &[CLUSTER_CONFIG, &vrrp_config()]));
        lab.until("the cluster's owner is the master", |lab| owned_by_the_cluster(lab, 1));
    });
    assert_eq!((seen.holding.order.as_slice(), seen.failed()), (&[1][..], 0), "{seen:?}");
    let seen = lab.observe("VRRP removed", Duration::from_secs(2), |lab| {
        order.iter().for_each(|&host| {
            reload(lab, host, &bases[host - 1], &[CLUSTER_CONFIG]);
            std::thread::sleep(Duration::from_secs(1));
        });
    });
    assert_eq!((seen.holding.order.as_slice(), seen.failed()), (&[1][..], 0), "{seen:?}");
    lab.observe_move("owner cut off after that", 2, |lab| lab.net.cut(1)).never_two();
}

#[test]
fn vip_moves_from_vrrp_to_the_cluster_without_a_failed_request() {
    in_parallel(|| {
        move_to_cluster([1, 2]);
        move_to_cluster([2, 1]);
    });
}

/// While both are configured, VRRP decides which node has the VIP. Until VRRP is removed, the way back is open.
#[test]
fn vrrp_decides_while_the_vip_is_in_both_configurations() {
    in_virtual_time(|| {
        let mut lab = form();
        let bases = [lab.node(1).config(), lab.node(2).config()];
        // One after the other, because the first master keeps the VIP, whatever its priority.
        reload(&mut lab, 1, &bases[0], &[&vrrp_config()]);
        lab.until("lb1 is the master", |lab| lab.net.has_address(1, ADDRESS));
        reload(&mut lab, 2, &bases[1], &[&vrrp_config()]);
        lab.until("lb2 has the virtual router", |lab| lab.nodes[1].log().contains(": backup"));
        reload(&mut lab, 1, &bases[0], &[CLUSTER_CONFIG, &vrrp_config()]);
        lab.until("the cluster's owner is the master", |lab| owned_by_the_cluster(lab, 1));
        reload(&mut lab, 2, &bases[1], &[CLUSTER_CONFIG, &vrrp_config()]);
        lab.until("lb2 knows the owner", |lab| lab.nodes[1].log().contains("10.0.0.100: owned by lb1"));
        let seen = lab.observe_move("the master's nginx is killed", 2, |lab| {
            lab.node(1).kill_nginx();
        });
        // The client sends a request every 5 ms. A busy daemon may need longer than that to notice nginx's end.
        assert!(seen.failed() <= 2, "requests that were under way when nginx died: {seen:?}");
        assert!(
            timing::is_timely(seen.never_two().gap(), Duration::from_millis(200)),
            "the backup must accept the advert with priority 0: {seen:?}"
        );
        lab.until("lb2 also owns the VIP in the cluster", |lab| owned_by_the_cluster(lab, 2));
        lab.node(1).start_nginx();
        let seen = lab.observe("back to VRRP", Duration::from_secs(2), |lab| {
            [1, 2].iter().for_each(|&host| reload(lab, host, &bases[host - 1], &[&vrrp_config()]));
        });
        seen.never_two();
        assert!(seen.failed() <= 1, "a request that was under way when lb1 took it back: {seen:?}");
    });
}

/// The cluster's lease is much shorter than the three intervals for which a master keeps its addresses.
#[test]
fn renewals_of_a_vip_leave_a_virtual_router_its_own_end() {
    in_parallel(|| {
        let mut lab = Lab::form_with(&["member", "member", "witness"], "10.0.0.99/24", |node| {
            // Only lb1 gets the virtual router, and so only lb1 must get the VIP.
            node.only_files = true;
            // After the restart, a check without a result within 3 s would cost it the VIP.
            node.watches_nginx = false;
        });
        lab.vip = vec![ADDRESS];
        let base = lab.nodes[0].config();
        let router = vrrp_config().replace("100ms", "1s");
        let keeps_own_end = |lab: &Lab| {
            let set = |name: &str| lab.net.fence_set(1, name);
            lab.until("the router has its own end and the VIP the common one", |_| {
                set("lease4").contains("10.0.0.100") && set("kept4").contains("10.0.0.99")
            });
            for _ in 0..20 {
                let own = set("lease4");
                assert!(own.contains("10.0.0.100") && !set("kept4").contains("10.0.0.100"), "{own}");
                std::thread::sleep(Duration::from_millis(100));
            }
        };
        reload(&mut lab, 1, &base, &[&router]);
        keeps_own_end(&lab);
        lab.node(1).restart();
        keeps_own_end(&lab);
        // The addresses of a VIP that also has a virtual router follow that router.
        reload(&mut lab, 1, &base, &[&router, CLUSTER_CONFIG]);
        keeps_own_end(&lab);
        lab.until_owned_by(1);
        let seen = lab.observe("virtual router removed", Duration::from_secs(4), |lab| {
            reload(lab, 1, &base, &[CLUSTER_CONFIG]);
        });
        assert_eq!((seen.holding.order.as_slice(), seen.failed()), (&[1][..], 0), "{seen:?}");
        assert!(lab.net.fence_set(1, "kept4").contains("10.0.0.100"));
    });
}
