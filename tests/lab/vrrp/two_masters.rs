//! A firewall that drops adverts makes two masters, and `status` and `doctor` say so.

use super::pair::{HACLUSTERD, OTHER, Pair, keepalived};
use super::way::{AdvertFormat, V2, V3, V3_IPV6};
use super::{VIRTUAL_MAC, for_each_format, stdout};
use crate::{in_parallel, timing};

pub const FIREWALL: &str = "add table inet fw; add chain inet fw input { type filter hook input priority 0; }; \
                        add rule inet fw input meta l4proto 112 drop";

/// haclusterd has the lower priority and gets no adverts, so only its probes can find keepalived.
fn two_masters(format: AdvertFormat) -> Pair {
    let pair = Pair::form(keepalived, format, 100, 150);
    pair.until_on(OTHER);
    pair.net.nft(HACLUSTERD, FIREWALL);
    until_state_is(&pair, "conflict");
    pair
}

fn until_state_is(pair: &Pair, state: &str) {
    timing::until(&format!("{}: the state is {state}", pair.format.name), || {
        pair.haclusterd.ask("status").is_some_and(|status| status["vips"][0]["state"] == state)
    });
}

#[test]
fn firewall_is_named_until_it_is_opened() {
    let formats = [
        AdvertFormat { name: "v3 unicast", unicast: true, ..V3 },
        V3_IPV6,
        VIRTUAL_MAC,
        AdvertFormat { name: "v3 IPv6 virtual MAC", virtual_mac: Some("00:00:5e:00:02:33"), ..V3_IPV6 },
    ];
    in_parallel(|| {
        for_each_format(&formats, |format| {
            let pair = two_masters(format);
            for command in ["status", "doctor"] {
                timing::until(&format!("{command} names the protocol"), || {
                    let output = pair.haclusterd.run(&[command]);
                    !output.status.success() && stdout(&output).contains("IP protocol 112")
                });
            }
            pair.net.nft(HACLUSTERD, "delete table inet fw");
            pair.until_on(OTHER);
            until_state_is(&pair, "active");
        });
    });
}

/// The other host stands for a gateway that answers every ARP request.
#[test]
fn answers_of_the_default_gateway_do_not_count() {
    in_parallel(|| {
        let pair = two_masters(V2);
        let link = pair.net.must(OTHER, "ip -brief link show eth0");
        let mac = link.split_whitespace().nth(2).unwrap();
        pair.net.ip(HACLUSTERD, &format!("neigh replace 10.0.0.12 lladdr {mac} dev eth0 nud stale"));
        pair.net.ip(HACLUSTERD, "route replace default via 10.0.0.12");
        until_state_is(&pair, "active");
    });
}
