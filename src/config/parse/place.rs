//! Parses an address with its interface and label, as iproute2 writes them: `IP[/LENGTH] [dev INTERFACE] [label LABEL]`.

use super::values::{interface, router_address};
use crate::config::{Address, Fault};

/// Maximum length of a label in the kernel: `IFNAMSIZ` without the final zero byte.
const MAX_LABEL: usize = 15;
const FORM: &str = "write IP[/LENGTH] [dev INTERFACE] [label LABEL]";

/// Parses an entry of `addresses`.
pub(in crate::config) fn address(text: &str) -> Result<Address, Fault> {
    let mut words = text.split_whitespace();
    let net = router_address(words.next().unwrap_or_default())?;
    let mut address = Address { net, interface: None, label: None };
    while let Some(word) = words.next() {
        let field = match word {
            "dev" => &mut address.interface,
            "label" => &mut address.label,
            _ => return Err(Fault::new(format!("{text:?}: unknown word {word}"), FORM)),
        };
        let value = words.next().ok_or_else(|| Fault::new(format!("{text:?}: {word} has no value"), FORM))?;
        if field.replace(value.to_owned()).is_some() {
            return Err(Fault::new(format!("{text:?}: {word} is given twice"), "remove one"));
        }
    }
    address.interface.as_deref().map(interface).transpose()?;
    if address.label.is_some() && net.addr().is_ipv6() {
        let what = format!("{text:?}: an IPv6 address cannot have a label");
        return Err(Fault::new(what, "remove the label"));
    }
    Ok(address)
}

/// The label, if it is valid. Unlike iproute2, the kernel and keepalived do not require that it begins with the interface name.
pub(in crate::config) fn checked_label(label: &str) -> Result<String, Fault> {
    let ok = (1..=MAX_LABEL).contains(&label.len()) && label.bytes().all(|byte| byte.is_ascii_graphic());
    ok.then(|| label.to_owned())
        .ok_or_else(|| Fault::expected("a label of up to 15 characters, such as eth0:vip", label))
}

/// Gives the VIP's label to its IPv4 addresses without `dev` and `label`, and checks all labels.
pub(super) fn set_labels(addresses: &mut [Address], label: Option<&String>) -> Result<(), Fault> {
    for address in addresses {
        if address.interface.is_none() && address.label.is_none() && address.ip().is_ipv4() {
            address.label = label.cloned();
        }
        address.label.as_deref().map(checked_label).transpose()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Vip};
    use std::path::Path;

    #[test]
    fn address_is_printed_as_it_is_parsed() {
        for text in ["10.0.0.9/24", "10.0.0.9/24 dev eth1 label eth1:web", "fd00::9/64 dev eth1"] {
            assert_eq!(address(text).unwrap().to_string(), text);
        }
        let reordered = address(" 10.0.0.9  label eth1:web dev eth1").unwrap();
        assert_eq!(reordered.to_string(), "10.0.0.9/32 dev eth1 label eth1:web");
    }

    #[test]
    fn mistakes_in_addresses_are_named() {
        for (text, part) in [
            ("", "expected an address such as 10.0.0.100/24 or fd00::100/64, got \"\""),
            ("10.0.0.9/24 brd +", "unknown word brd"),
            ("10.0.0.9/24 dev", "dev has no value"),
            ("10.0.0.9/24 dev a dev b", "dev is given twice"),
            ("10.0.0.9/24 dev a/b", "expected an interface name"),
            ("fd00::9 label eth0:x", "an IPv6 address cannot have a label"),
        ] {
            let error = address(text).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
        let mut too_long = [address("10.0.0.9/24 label eth0:1234567890a").unwrap()];
        assert!(set_labels(&mut too_long, None).is_err());
        let mut plain = [address("10.0.0.9/24").unwrap(), address("fd00::9").unwrap()];
        set_labels(&mut plain, Some(&"eth0:x".to_owned())).unwrap();
        assert_eq!((plain[0].label.as_deref(), &plain[1].label), (Some("eth0:x"), &None));
    }

    fn router(keys: &str) -> Result<Vec<Vip>, String> {
        let text = format!(
            "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n[[vrrp]]\nvrid = 51\n{keys}"
        );
        let config = Config::parse(&text, Path::new("t.toml"));
        config
            .map(|config| config.routers.into_iter().map(|r| r.vip).collect())
            .map_err(|error| error.to_string())
    }

    fn shown(addresses: &[Address]) -> Vec<String> {
        addresses.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn excluded_addresses_may_have_both_families() {
        let both = router(
            "addresses = ['10.0.0.9/24', '10.1.0.9 dev eth1']\nlabel = 'eth0:v'\nexcluded = ['fd00::9/64', '10.0.0.8/24']",
        );
        let [vip] = &both.unwrap()[..] else { panic!("one family") };
        assert_eq!(shown(&vip.addresses), ["10.0.0.9/24 label eth0:v", "10.1.0.9/32 dev eth1"]);
        assert_eq!(shown(&vip.excluded), ["fd00::9/64", "10.0.0.8/24 label eth0:v"]);
        assert!(!vip.is_ipv6() && vip.ips().count() == 2 && vip.all().count() == 4);
        let alone = router("excluded = ['fd00::9/64', '10.0.0.8/24']").unwrap();
        assert!(alone.len() == 1 && !alone[0].is_ipv6() && alone[0].name == "fd00::9");
        let split =
            router("addresses = ['10.0.0.9', 'fd00::9']\nexcluded = ['fd00::8', '10.0.0.8']").unwrap();
        let excluded: Vec<_> = split.iter().flat_map(|vip| shown(&vip.excluded)).collect();
        assert_eq!(excluded, ["10.0.0.8/32", "fd00::8/128"]);
    }

    #[test]
    fn excluded_addresses_are_checked_like_the_others() {
        let many = (0..65).map(|n| format!("'10.2.0.{}'", n + 1)).collect::<Vec<_>>().join(",");
        for (keys, part) in [
            ("", "vrrp.addresses: missing"),
            ("addresses = []", "vrrp.name: missing"),
            ("excluded = []", "vrrp.addresses: missing"),
            (
                "addresses = ['10.0.0.9']\nexcluded = ['10.0.0.9']",
                "vrrp.excluded: 10.0.0.9 is already in the VIP 10.0.0.9",
            ),
            ("excluded = ['10.0.0.1']", "vrrp.excluded: 10.0.0.1 is also node.listen"),
            ("excluded = ['10.0.0.9 label eth1:1234567890a']", "vrrp.excluded: expected a label"),
            (&format!("excluded = [{many}]"), "vrrp.excluded: 65 addresses"),
            (
                "addresses = ['10.0.0.9']\n[[vip]]\naddresses = ['10.0.0.9']\nexcluded = ['10.0.0.8']",
                "vip.excluded",
            ),
            (
                "addresses = ['10.0.0.9']\nexcluded = ['10.0.0.8']\n[[vip]]\naddresses = ['10.0.0.9']",
                "vrrp.addresses: some, but not all, are in the VIP",
            ),
            (
                "addresses = ['10.0.0.9 dev eth1']\n[[vip]]\naddresses = ['10.0.0.9']",
                "vrrp.addresses: differs from the VIP",
            ),
        ] {
            let error = router(keys).unwrap_err();
            assert!(error.contains(part), "{keys}: {error}");
        }
    }
}
