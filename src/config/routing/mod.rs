//! Parses routes and rules that move with a VIP, in the words of iproute2: `default via 10.0.0.1 table 100`,
//! `from 10.0.0.100 lookup 100`. An error is a short text, to be shown after the route or rule.

mod route;
mod rule;
mod table;

pub(crate) use route::{Hop, Position, Preference, Route, RouteKind};
pub(crate) use rule::{Action, Rule};

use super::interfaces::is_interface_name;
use ipnet::IpNet;
use std::net::IpAddr;
use std::str::{FromStr, SplitWhitespace};

/// `ipv6` is the family of a route that contains no address.
pub(crate) fn route(text: &str, ipv6: bool) -> Result<Route, String> {
    route::read(text, ipv6)
}

/// `ipv6` is the family of a rule that contains no address.
pub(crate) fn rule(text: &str, ipv6: bool) -> Result<Rule, String> {
    rule::read(text, ipv6)
}

/// The words of a route or rule that were not read yet.
struct Words<'t> {
    rest: SplitWhitespace<'t>,
    /// Family of the addresses read so far. `None`: there was no address.
    ipv6: Option<bool>,
}

impl<'t> Words<'t> {
    fn new(text: &'t str) -> Words<'t> {
        Words { rest: text.split_whitespace(), ipv6: None }
    }

    /// The value after `word`.
    fn value(&mut self, word: &str) -> Result<&'t str, String> {
        self.rest.next().ok_or_else(|| format!("{word} has no value"))
    }

    fn number<T: TryFrom<u32>>(&mut self, word: &str) -> Result<T, String> {
        let value = self.value(word)?;
        let number = number(value).and_then(|n| T::try_from(n).ok());
        number.ok_or_else(|| format!("expected a valid number after {word}, got {value}"))
    }

    fn address(&mut self, word: &str) -> Result<IpAddr, String> {
        let value = self.value(word)?;
        let address =
            value.parse().map_err(|_| format!("expected an IP address after {word}, got {value}"))?;
        self.check_family(address)?;
        Ok(address)
    }

    /// Fails if an earlier address has the other family.
    fn check_family(&mut self, address: IpAddr) -> Result<(), String> {
        match self.ipv6.replace(address.is_ipv6()) {
            Some(ipv6) if ipv6 != address.is_ipv6() => Err("IPv4 and IPv6 are mixed".into()),
            _ => Ok(()),
        }
    }

    /// An address without a prefix length gets /32 or /128.
    fn net(&mut self, text: &str) -> Result<IpNet, String> {
        let address = || text.parse::<IpAddr>().ok().map(IpNet::from);
        let net = text.parse().ok().or_else(address);
        let net: IpNet = net.ok_or_else(|| format!("expected an IP address or network, got {text}"))?;
        self.check_family(net.addr())?;
        Ok(net)
    }

    fn interface(&mut self, word: &str) -> Result<String, String> {
        let name = self.value(word)?;
        if !is_interface_name(name) {
            return Err(format!("expected an interface name after {word}, got {name}"));
        }
        Ok(name.to_owned())
    }
}

/// Stores the value of `word`. Fails if there is one already.
fn set_once<T>(field: &mut Option<T>, word: &str, value: T) -> Result<(), String> {
    match field.replace(value) {
        None => Ok(()),
        Some(_) => Err(format!("{word} is given twice")),
    }
}

/// A decimal number, or a hexadecimal one that begins with `0x`.
fn number(text: &str) -> Option<u32> {
    match text.strip_prefix("0x") {
        Some(digits) => u32::from_str_radix(digits, 16).ok(),
        None => text.parse().ok(),
    }
}

/// `7` or `7-9`, as the first and last number.
fn range<T: FromStr + PartialOrd + Copy>(word: &str, text: &str) -> Result<(T, T), String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let parse = || Some((first.parse().ok()?, last.parse().ok()?));
    let range: Option<(T, T)> = parse().filter(|(first, last)| first <= last);
    range.ok_or_else(|| format!("expected a number or a range such as 7-9 after {word}, got {text}"))
}
