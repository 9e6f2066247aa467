//! Parses `[node]`.

use super::section::Section;
use super::{key, values};
use crate::config::error::{Fault, Problems};
use crate::config::{DEFAULT_PORT, Node, Seed};
use std::str::FromStr;

const MAX_SEEDS: usize = 16;

pub(in crate::config) fn read(section: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Node> {
    let name = section.require(problems, key::node::NAME);
    let listen = section.require(problems, key::node::LISTEN);
    let second_listen = section.read(problems, key::node::SECOND_LISTEN);
    if let Some((first, second)) = listen.zip(second_listen)
        && first.ip() == second.ip()
    {
        let remedy = "use this host's address on another network, or remove the key";
        let fault = Fault::new(format!("{} is also node.listen", first.ip()), remedy);
        section.report(problems, key::node::SECOND_LISTEN, fault);
    }
    let role = section.get(problems, key::node::ROLE);
    let priority = section.get(problems, key::node::PRIORITY);
    let interface = section.read(problems, key::node::INTERFACE);
    let seeds = section.read(problems, key::node::SEEDS).unwrap_or_default();
    if seeds.len() > MAX_SEEDS {
        let fault = Fault::new(format!("{} seeds", seeds.len()), format!("the maximum is {MAX_SEEDS}"));
        section.report(problems, key::node::SEEDS, fault);
    }
    let token_file = section.read(problems, key::node::TOKEN_FILE);
    let notify_wait = section.read(problems, key::node::NOTIFY_WAIT);
    let dscp = section.get(problems, key::node::DSCP);
    let realtime = section.get(problems, key::node::REALTIME);
    let track_connections = section.get(problems, key::node::TRACK_CONNECTIONS);
    let cloud_token_file = section.get(problems, key::node::CLOUD_TOKEN_FILE);
    section.report_unknown_keys(problems);
    Some(Node {
        name: name?,
        listen: listen?,
        second_listen,
        role,
        priority,
        interface,
        seeds: seeds.iter().filter_map(Seed::address).collect(),
        seed_names: seeds.into_iter().filter(|seed| seed.address().is_none()).collect(),
        token_file,
        dscp,
        notify_wait,
        realtime,
        track_connections,
        cloud_token_file,
    })
}

impl FromStr for Seed {
    type Err = Fault;

    fn from_str(text: &str) -> Result<Seed, Fault> {
        if let Ok(address) = values::address(text) {
            return Ok(Seed::Address(address));
        }
        let (name, port) =
            text.split_once(':').map_or((text, Ok(DEFAULT_PORT)), |(name, port)| (name, port.parse()));
        let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
            && name.chars().any(|c| c.is_ascii_alphabetic());
        match port {
            Ok(port) if is_name => Ok(Seed::Name(name.into(), port)),
            _ => Err(Fault::expected("a host name or an address, such as lb1 or 10.0.0.11:7946", text)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_is_an_address_or_a_name() {
        assert_eq!("lb1.example.com:1".parse().ok(), Some(Seed::Name("lb1.example.com".into(), 1)));
        assert_eq!("fd00::1".parse().ok(), Some(Seed::Address("[fd00::1]:7946".parse().unwrap())));
        assert!(["10.0.0.300", "lb1:x", "lb 1", ""].iter().all(|text| text.parse::<Seed>().is_err()));
    }
}
