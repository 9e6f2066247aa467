//! Reads one line of `virtual_ipaddress` or `virtual_ipaddress_excluded`.

use crate::finding::{Findings, Kind};
use crate::model::Address;
use crate::tree::Statement;
use crate::value::{invalid, net};
use std::net::IpAddr;

/// `None`: the address is invalid, which is reported.
pub(crate) fn read(statement: &Statement, findings: &mut Findings) -> Option<Address> {
    let (ip, length) =
        statement.key.split_once('/').map_or((statement.key.as_str(), None), |(ip, n)| (ip, Some(n)));
    let Ok(ip) = ip.parse::<IpAddr>() else {
        let what = format!("expected an IP address, got {}", statement.key);
        invalid(findings, statement, what, "correct or remove it; keepalived ignores it too");
        return None;
    };
    let net = net(findings, statement, ip, length);
    let mut address = Address {
        at: statement.at.clone(),
        net,
        interface: None,
        label: None,
        is_deprecated: false,
        is_tracked: true,
    };
    let mut words = statement.args.iter().map(|word| word.text.as_str());
    while let Some(word) = words.next() {
        attribute(&mut address, word, &mut words, statement, findings);
    }
    Some(address)
}

/// Reads a word after the address, with its value from `words` if it has one.
fn attribute<'w>(
    address: &mut Address,
    word: &str,
    words: &mut impl Iterator<Item = &'w str>,
    statement: &Statement,
    findings: &mut Findings,
) {
    let mut differs = |what: String, remedy: &str| findings.add(Kind::Differs, &statement.at, what, remedy);
    let ip = address.net.addr();
    let has_ipv6_subnet = ip.is_ipv6() && address.net.prefix_len() < 128;
    let has_value = matches!(
        word,
        "dev" | "label" | "brd" | "broadcast" | "scope" | "peer" | "preferred_lft" | "track_group"
    );
    let value = if has_value { words.next() } else { None };
    match (word, value) {
        (_, None) if has_value => {
            invalid(
                findings,
                statement,
                format!("{ip}: {word} has no value"),
                "write one, or remove the word",
            );
        }
        ("dev", Some(name)) => address.interface = Some(name.to_owned()),
        ("label", Some(name)) => address.label = Some(name.to_owned()),
        ("brd" | "broadcast", Some(_)) => {
            differs(format!("{ip} gets no broadcast address"), "the kernel does not need one")
        }
        ("scope", Some("global" | "0")) => {}
        ("scope", Some(scope)) => differs(
            format!("{ip} gets the scope global, not {scope}"),
            "remove the scope, unless a program depends on it",
        ),
        ("peer", Some(peer)) if peer.split('/').next().is_none_or(|ip| ip.parse::<IpAddr>().is_err()) => {
            let what = format!("expected a peer address, got {peer}");
            invalid(findings, statement, what, "correct or remove it; keepalived ignores it too");
        }
        ("peer", Some(_)) => findings.add(
            Kind::Missing,
            &statement.at,
            format!("{ip}: peer has no equivalent"),
            "write the address without a peer",
        ),
        ("preferred_lft", Some("forever")) if has_ipv6_subnet => {}
        ("preferred_lft", Some(_)) if has_ipv6_subnet => {
            address.is_deprecated = true;
            differs(
                format!(
                    "{ip}: with preferred_lft, it and the addresses that move with it are added as /128 or /32"
                ),
                "if a program such as radvd reads their prefix length, remove preferred_lft",
            );
        }
        ("preferred_lft", Some(_)) => differs(
            format!("{ip}: the kernel never chooses this source address by itself"),
            "bind to it, or write src in a route",
        ),
        // These are always so in haclusterd, or have no meaning for addresses that move.
        ("noprefixroute" | "nodad" | "-nodad" | "home" | "mngtmpaddr" | "autojoin", None) => {}
        ("no_track", None) => {
            address.is_tracked = false;
            differs(
                format!("{ip} is added again if something removes it"),
                "to remove it, edit the file and reload",
            );
        }
        ("use_vmac", None) => findings.add(
            Kind::Missing,
            &statement.at,
            format!("{ip}: a virtual MAC on another interface has no equivalent"),
            "write a separate virtual router for it",
        ),
        ("track_group", Some(_)) => differs(format!("{ip}: track_group has no effect"), "remove it"),
        _ => invalid(
            findings,
            statement,
            format!("{ip}: unknown word {word}"),
            "write one address per line; keepalived ignores the word too",
        ),
    }
}
