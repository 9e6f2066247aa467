//! Parses the tables of a file or of the cluster settings. A reader reports each mistake, and goes on.

pub(crate) mod check;
pub(crate) mod cluster;
pub(super) mod files;
pub(crate) mod hmac;
pub(crate) mod hooks;
pub(crate) mod key;
pub(crate) mod kinds;
pub(crate) mod node;
pub(crate) mod place;
mod placement;
pub(crate) mod routing;
pub(crate) mod section;
pub(crate) mod service;
pub(crate) mod track;
#[cfg(test)]
mod typed_tests;
pub(crate) mod types;
pub(crate) mod url;
pub(crate) mod values;
mod vip;
pub(crate) mod vrrp;
mod webhook;

use super::error::{ConfigError, Fault, Problems};
use super::{Node, Vip, Web};
pub(crate) use files::{path as shared_path, pattern as ignore_pattern};
use haclusterd_proto::cloud::Cloud;
use haclusterd_proto::cluster::{MAX_ADDRESSES, MAX_VIPS};
use section::Section;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use toml::de::DeTable;

/// Maximum number of addresses of a node, in all `[[vip]]` and `[[vrrp]]` together. The fence guards four times as many,
/// because it also guards removed addresses for some time.
pub(super) const MAX_NODE_ADDRESSES: usize = 1024;
// So an advert has room for the addresses of every valid configuration.
const _: () = assert!(MAX_NODE_ADDRESSES <= MAX_ADDRESSES);
/// Maximum number of addresses that clouds move. Each needs its own calls.
const MAX_CLOUD_ADDRESSES: usize = 64;

/// Parses TOML. `path` only appears in the error.
pub(super) fn syntax<'t>(text: &'t str, path: &Path) -> Result<DeTable<'t>, ConfigError> {
    let error = match DeTable::parse(text) {
        Ok(root) => return Ok(root.into_inner()),
        Err(error) => error,
    };

    let at = error.span().map_or(0, |span| span.start);
    let fault = Fault::new(error.message().to_owned(), "correct the TOML syntax of this line");
    let mut problems = Problems::new(text, path);
    problems.add(at, "syntax", fault);
    problems.into_result(None)
}

pub(super) fn web(file: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Web> {
    let mut s = file.optional_table(problems, key::root::WEB)?;
    let listen = s.require(problems, key::web::LISTEN);
    let page = s.get(problems, key::web::PAGE);
    let hosts = s.read(problems, key::web::HOSTS).unwrap_or_default();
    s.report_unknown_keys(problems);
    Some(Web { listen: listen?, page, hosts })
}

pub(super) fn vips(
    file: &mut Section<'_>,
    problems: &mut Problems<'_>,
    node: Option<&Node>,
    seen: &mut Seen,
) -> Vec<Vip> {
    let mut vips = Vec::new();
    for mut section in file.tables(problems, key::root::VIP) {
        vips.extend(vip::read(&mut section, problems, node, seen, &vips));
        section.report_unknown_keys(problems);
    }
    if vips.len() > MAX_VIPS {
        let fault = Fault::new(format!("{} VIPs", vips.len()), format!("the maximum is {MAX_VIPS}"));
        file.report(problems, key::root::VIP, fault);
    }
    let in_clouds = vips.iter().filter(|vip| vip.announce.cloud().is_some()).flat_map(Vip::ips).count();
    if in_clouds > MAX_CLOUD_ADDRESSES {
        let remedy = format!("the maximum is {MAX_CLOUD_ADDRESSES}, because clouds limit the rate of calls");
        let fault = Fault::new(format!("{in_clouds} addresses with cloud"), remedy);
        file.report(problems, key::root::VIP, fault);
    }
    for (cloud, remedy) in [
        (Cloud::Aws, "use private VIPs, and associate the Elastic IP addresses with them"),
        (Cloud::DigitalOcean, "remove the others"),
    ] {
        let addresses = vips.iter().filter(|vip| vip.announce.cloud() == Some(cloud)).flat_map(Vip::ips);
        if addresses.filter(|ip| super::is_public_ipv4(*ip)).count() > 1 {
            let fault = Fault::new(format!("{cloud} gives a host only one public VIP"), remedy);
            file.report(problems, key::root::VIP, fault);
        }
    }
    if seen.addresses.len() > MAX_NODE_ADDRESSES {
        let what = format!("{} addresses", seen.addresses.len());
        let remedy = format!("a node can have at most {MAX_NODE_ADDRESSES}, with those of [[vrrp]]");
        file.report(problems, key::root::VIP, Fault::new(what, remedy));
    }
    seen.vips.clone_from(&vips);
    vips
}

/// Values read so far that the rest of the file must not repeat, or refers to.
#[derive(Default)]
pub(super) struct Seen {
    /// The node's own address.
    pub listen: Option<IpAddr>,
    pub second_listen: Option<IpAddr>,
    /// Each address, with the name of its VIP.
    pub addresses: BTreeMap<IpAddr, String>,
    /// Names of VIPs and virtual routers.
    pub names: BTreeSet<String>,
    /// What makes each route or rule unique, with the name of its VIP.
    pub routing: BTreeMap<String, String>,
    /// While the cluster settings are read: the addresses of those VIPs whose interface is in the file.
    pub with_interface: BTreeSet<IpAddr>,
    /// Checks that virtual routers track: offset in the text, and name.
    pub tracked: Vec<(usize, String)>,
    /// All `[[vip]]`. Filled before any `[[vrrp]]` is read: a virtual router may have the addresses of a VIP while the VIP
    /// is moved from VRRP to the cluster.
    pub vips: Vec<Vip>,
    pub router_addresses: BTreeSet<IpAddr>,
    /// The link-local addresses of virtual routers, with their interfaces.
    pub link_local: BTreeSet<(IpAddr, Option<String>)>,
}

impl Seen {
    pub(crate) fn new(node: &Node) -> Seen {
        let second_listen = node.second_listen.map(|second| second.ip());
        Seen { listen: Some(node.listen.ip()), second_listen, ..Seen::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use proptest::prelude::*;

    fn errors(text: &str) -> String {
        Config::parse(text, Path::new("h.toml")).unwrap_err().to_string()
    }

    #[test]
    fn mistakes_are_reported_with_line_key_and_remedy() {
        let text = "[node]\nname = 'LB 1'\nlisten = '0.0.0.0'\nprioritty = 3\n[cluster]\nvoters_max = 4\n";
        let all = errors(text);
        for part in [
            "h.toml:2: node.name: \"LB 1\" is not a node name; ",
            "h.toml:3: node.listen: 0.0.0.0 is not the address of one host; ",
            "h.toml:4: node.prioritty: unknown key; did you mean priority?",
            "h.toml:6: cluster.voters_max: expected 1, 3, 5 or 7, got 4",
        ] {
            assert!(all.contains(part), "{part} is not in\n{all}");
        }
    }

    #[test]
    fn second_address_is_neither_the_first_one_nor_a_vip() {
        for (second, message) in [
            ("10.0.0.1:7000", "h.toml:4: node.second_listen: 10.0.0.1 is also node.listen; use this host's"),
            ("0.0.0.0", "h.toml:4: node.second_listen: 0.0.0.0 is not the address of one host; write"),
            ("eth1", "h.toml:4: node.second_listen: expected an address such as"),
            ("10.1.0.9", "h.toml:7: vip.addresses: 10.1.0.9 is also node.second_listen; use"),
        ] {
            let all = errors(&format!(
                "[node]\nname = 'a'\nlisten = '10.0.0.1'\nsecond_listen = '{second}'\ninterface = 'eth0'\n\
                 [[vip]]\naddresses = ['10.1.0.9']"
            ));
            assert!(all.contains(message), "{all}");
        }
    }

    #[test]
    fn numbers_have_no_quotes() {
        let message = |priority: &str| {
            let text = format!("[node]\nname = 'a'\nlisten = '10.0.0.1'\npriority = {priority}\n");
            errors(&text).replace("h.toml:4: node.priority: ", "")
        };
        assert_eq!(message("300"), "expected a number from 1 to 254, got 300");
        assert_eq!(message("'nginx'"), "expected a number from 1 to 254, got \"nginx\"");
        assert_eq!(message("'150'"), "expected a number without quotes, got a text");
        assert_eq!(message("0x10"), "not in decimal notation; write the number with the digits 0 to 9");
        assert_eq!(message("true"), "expected a whole number, got a boolean");
    }

    #[test]
    fn repeated_addresses_and_missing_interfaces_are_reported() {
        let node = "[node]\nname = 'a'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n";
        let vip = "[[vip]]\naddresses = ['10.0.0.9']\n";
        assert!(errors(&format!("{node}{vip}{vip}")).contains("10.0.0.9 is already in the VIP 10.0.0.9"));
        assert!(errors(&format!("{node}[[vip]]\naddresses = ['10.0.0.1']")).contains("is also node.listen"));
        assert!(
            errors("[node]\nname = 'a'\nlisten = '10.0.0.1'\n[[vip]]\naddresses = ['10.0.0.9']")
                .contains("vip.interface: missing")
        );
    }

    #[test]
    fn too_many_addresses_are_reported_where_they_are() {
        let table = |name: &str, from: usize, count: usize| {
            let all: Vec<String> =
                (from..from + count).map(|n| format!("'10.1.{}.{}'", n / 256, n % 256)).collect();
            format!("[[{name}]]\naddresses = [{}]\n", all.join(", "))
        };
        let parse = |tables: &str| {
            let node = "[node]\nname = 'a'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n";
            Config::parse(&format!("{node}{tables}"), Path::new("h.toml")).map_err(|error| error.to_string())
        };
        let router = |from, count| table("vrrp", from, count) + "vrid = 1\n";
        assert!(parse(&(table("vip", 0, 1000) + &router(1000, 24))).is_ok());
        assert_eq!(
            parse(&table("vip", 0, 1025)).unwrap_err(),
            "h.toml:5: vip: 1025 addresses; a node can have at most 1024, with those of [[vrrp]]"
        );
        assert_eq!(
            parse(&(table("vip", 0, 1000) + &router(1000, 25))).unwrap_err(),
            "h.toml:7: vrrp: 1025 addresses, with those of [[vip]]; a node can have at most 1024"
        );
    }

    #[test]
    fn lease_has_at_least_four_advert_intervals() {
        let node = "[node]\nname = 'a'\nlisten = '10.0.0.1'\n";
        assert!(
            errors(&format!("{node}[cluster]\nadvert_interval = '100ms'\nlease = '300ms'"))
                .contains("at least 4 times")
        );
        assert!(errors(&format!("{node}[cluster]\nlease = '300ms'")).contains("must be set together"));
        assert!(
            errors(&format!("{node}[cluster]\nprofile = 'lan'\nlease = '300ms'")).contains("conflicts with")
        );
    }

    #[test]
    fn syntax_errors_name_the_line() {
        assert!(errors("[node]\nname = \n").starts_with("h.toml:2: syntax: "));
        assert!(errors("").contains("node.name: missing"));
    }

    proptest! {
        #[test]
        fn no_text_makes_the_parser_panic(text in "(\\[|\\]|node|vip|cluster|check|kind|nginx|=|'|\"|\n|[a-z0-9./:-]| ){0,80}") {
            let _ = Config::parse(&text, Path::new("x"));
        }
    }
}
