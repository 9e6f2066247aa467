//! Reads what other programs have in nftables.

use super::rules::NFTA_RULE_CHAIN;
use super::socket::Socket;
use super::table::{NFT_MSG_GETCHAIN, NFT_MSG_GETRULE, NFTA_TABLE_NAME};
use super::table::{NFTA_CHAIN_HOOK, NFTA_CHAIN_NAME, NFTA_CHAIN_POLICY, NFTA_CHAIN_TYPE, NFTA_HOOK_HOOKNUM};
use super::wire::{Bytes, TableFamily, attribute, octets, text};
use std::fs;

const NF_INET_LOCAL_IN: u32 = 1;
const NF_INET_LOCAL_OUT: u32 = 3;
const NF_INET_POST_ROUTING: u32 = 4;
const NF_DROP: u32 = 0;

/// A chain that can drop packets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain {
    /// nft's name for the family of its table.
    pub family: &'static str,
    pub table: String,
    pub name: String,
}

/// The chains of other programs that see packets for this host's IPv4 or IPv6 addresses, and that have rules or drop by
/// default. Empty if this process may not read them.
#[must_use]
pub fn input_chains(is_ipv4: bool) -> Vec<Chain> {
    chains(is_ipv4, &[NF_INET_LOCAL_IN]).unwrap_or_default()
}

/// Whether another program may drop or reroute packets that this host sends.
#[must_use]
pub(crate) fn filters_output(is_ipv4: bool) -> bool {
    has_legacy_filter(is_ipv4)
        || chains(is_ipv4, &[NF_INET_LOCAL_OUT, NF_INET_POST_ROUTING]).is_none_or(|all| !all.is_empty())
}

/// Whether iptables without nftables is in use.
#[must_use]
pub(crate) fn has_legacy_filter(is_ipv4: bool) -> bool {
    let file = if is_ipv4 { "ip_tables_names" } else { "ip6_tables_names" };
    let tables = fs::read_to_string(format!("/proc/thread-self/net/{file}"));
    tables.is_ok_and(|tables| tables.lines().any(|table| table == "filter"))
}

/// `None`: they cannot be read, or have changed meanwhile.
fn chains(is_ipv4: bool, hooks: &[u32]) -> Option<Vec<Chain>> {
    let mut socket = super::socket().ok()?;
    let own_family = if is_ipv4 { (TableFamily::Ip, "ip") } else { (TableFamily::Ip6, "ip6") };
    let mut found = Vec::new();
    for (family, family_name) in [(TableFamily::Inet, "inet"), own_family] {
        let has_hook = |chain: &[u8]| filter_chain(chain, hooks).is_some();
        let chains = socket.list(family, NFT_MSG_GETCHAIN, "list chains", |_| (), has_hook).ok()??;
        for (table, name, drops) in chains.iter().filter_map(|chain| filter_chain(chain, hooks)) {
            if !table.starts_with("haclusterd") && (drops || may_have_rules(&mut socket, family, table, name))
            {
                found.push(Chain { family: family_name, table: table.into(), name: name.into() });
            }
        }
    }
    Some(found)
}

fn may_have_rules(socket: &mut Socket, family: TableFamily, table: &str, chain: &str) -> bool {
    let ask = |question: &mut Bytes| {
        question.text(NFTA_TABLE_NAME, table).text(NFTA_RULE_CHAIN, chain);
    };
    let mut is_first = true;
    let rules = socket.list(family, NFT_MSG_GETRULE, "list rules", ask, |_| std::mem::take(&mut is_first));
    !matches!(rules, Ok(Some(rules)) if rules.is_empty())
}

/// Table and name of a chain with one of these hooks, and whether it drops by default. Chains for NAT do not count.
fn filter_chain<'a>(chain: &'a [u8], hooks: &[u32]) -> Option<(&'a str, &'a str, bool)> {
    let number = |bytes| octets(bytes, 0).map(u32::from_be_bytes);
    let hook = number(attribute(attribute(chain, NFTA_CHAIN_HOOK)?, NFTA_HOOK_HOOKNUM)?)?;
    if !hooks.contains(&hook) || text(attribute(chain, NFTA_CHAIN_TYPE)?)? == "nat" {
        return None;
    }
    let drops = number(attribute(chain, NFTA_CHAIN_POLICY)?)? == NF_DROP;
    Some((text(attribute(chain, NFTA_TABLE_NAME)?)?, text(attribute(chain, NFTA_CHAIN_NAME)?)?, drops))
}
