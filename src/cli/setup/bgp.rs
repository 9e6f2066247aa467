//! The configuration for FRR and BIRD that `haclusterd init --bgp` prints. It is the same on all nodes.
//!
//! The route servers of AWS and Google Cloud should work as routers, but that is untested. They need a VIP outside the network's ranges,
//! IP forwarding for the instances, and both of their addresses in `--bgp`. AWS also needs route propagation for the clients' route tables.
//!
//! Azure's Route Server may ignore the metric, so a host that is cut off gets traffic until its session times out. It also needs an AS
//! number of 16 bits outside 65515 to 65520.

use crate::io::sys::local::interface_near;
use crate::io::sys::netlink::routing::PROTOCOL;
use ipnet::IpNet;
use std::net::IpAddr;

/// Returns the configurations with which a node in the autonomous system `own_as` exports these VIPs to these routers.
///
/// # Errors
/// There is no router for the family of one of the VIPs, or `bfd` is set and a router is in another subnet.
pub(in crate::cli) fn configurations(
    vips: &[IpAddr],
    routers: &[IpAddr],
    own_as: u32,
    bfd: bool,
) -> Result<String, String> {
    if let Some(vip) = vips.iter().find(|vip| routers.iter().all(|router| router.is_ipv4() != vip.is_ipv4()))
    {
        return Err(format!(
            "--bgp: {vip} needs a router of the same address family; repeat --bgp with such an address"
        ));
    }
    if bfd && let Some(router) = routers.iter().find(|router| interface_near(**router).is_none()) {
        return Err(format!("--bgp-bfd: {router} is not in a subnet of this host; remove --bgp-bfd"));
    }
    let (frr, bird) = (frr(vips, routers, own_as, bfd), bird(routers, own_as, bfd));
    let daemons = if bfd { "bgpd=yes and bfdd=yes" } else { "bgpd=yes" };
    Ok(format!(
        "# FRR: /etc/frr/frr.conf on each node. Also set {daemons} in /etc/frr/daemons.\n{frr}\n\
         # BIRD 2: /etc/bird/bird.conf on each node.\n{bird}"
    ))
}

fn family(ip: &IpAddr) -> &'static str {
    if ip.is_ipv4() { "ipv4" } else { "ipv6" }
}

/// Returns the configuration for FRR. With `bfd`, the routers must already have BFD. Otherwise, FRR 10.3 gets no session.
fn frr(vips: &[IpAddr], routers: &[IpAddr], own_as: u32, bfd: bool) -> String {
    let mut text = String::new();
    for (name, word) in [("ipv4", "ip"), ("ipv6", "ipv6")] {
        for (number, vip) in (1..).zip(vips.iter().filter(|vip| family(vip) == name)) {
            text += &format!("{word} prefix-list vips seq {number} permit {}\n", IpNet::from(*vip));
        }
        if routers.iter().any(|router| family(router) == name) {
            text +=
                &format!("route-map vips-{name} permit 10\n match {word} address prefix-list vips\nexit\n");
        }
    }
    text += &format!("route-map nothing deny 10\nexit\nrouter bgp {own_as}\n no bgp default ipv4-unicast\n");
    for router in routers {
        let family = family(router);
        let option = match interface_near(*router) {
            None => format!(" neighbor {router} ebgp-multihop\n"),
            Some(_) if bfd => format!(" neighbor {router} bfd\n"),
            Some(_) => String::new(),
        };
        text += &format!(
            " neighbor {router} remote-as external
 neighbor {router} timers 3 9
 neighbor {router} timers connect 2
 neighbor {router} advertisement-interval 0
{option} address-family {family} unicast
  redistribute connected route-map vips-{family}
  neighbor {router} activate
  neighbor {router} route-map nothing in
  neighbor {router} route-map vips-{family} out
 exit-address-family
"
        );
    }
    text + "exit\n"
}

fn bird(routers: &[IpAddr], own_as: u32, bfd: bool) -> String {
    let bfd_protocol = if bfd { "protocol bfd { }\n" } else { "" };
    let mut text = format!(
        "protocol device {{ }}
{bfd_protocol}filter vips {{
  # haclusterd adds a route to each VIP that this node owns.
  if krt_source != {PROTOCOL} || krt_prefsrc != net.ip then reject;
  bgp_med = krt_metric;
  accept;
}}
"
    );
    for name in
        ["ipv4", "ipv6"].into_iter().filter(|name| routers.iter().any(|router| family(router) == *name))
    {
        text += &format!(
            "protocol kernel {{ learn; scan time 1; {name} {{ import where krt_source = {PROTOCOL}; export none; }}; }}\n"
        );
    }
    for router in routers {
        let family = family(router);
        let option = match interface_near(*router) {
            None => "  multihop;\n",
            Some(_) if bfd => "  bfd on;\n",
            Some(_) => "",
        };
        text += &format!(
            "protocol bgp {{
  local as {own_as};
  neighbor {router} external;
  hold time 9;
  connect delay time 1;
  connect retry time 2;
  error wait time 1, 10;
{option}  {family} {{ import none; export filter vips; }};
}}
"
        );
    }
    text
}
