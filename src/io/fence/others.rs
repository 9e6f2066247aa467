//! Reads what other programs have in nftables.

use super::rules::NFTA_RULE_CHAIN;
use super::table::{NFT_MSG_GETCHAIN, NFT_MSG_GETRULE, NFTA_TABLE_NAME};
use super::table::{NFTA_CHAIN_HOOK, NFTA_CHAIN_NAME, NFTA_CHAIN_POLICY, NFTA_HOOK_HOOKNUM};
use super::wire::{TableFamily, attribute, octets, text};

const NF_INET_LOCAL_IN: u32 = 1;
const NF_DROP: u32 = 0;

/// A chain that can drop packets for this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InputChain {
    /// nft's name for the family of its table.
    pub family: &'static str,
    pub table: String,
    pub name: String,
}

/// The chains of other programs that see packets for this host's IPv4 or IPv6 addresses, and that have rules or drop by
/// default. Empty if this process may not read them.
#[must_use]
pub fn input_chains(is_ipv4: bool) -> Vec<InputChain> {
    let Ok(mut socket) = super::socket() else { return Vec::new() };
    let own_family = if is_ipv4 { (TableFamily::Ip, "ip") } else { (TableFamily::Ip6, "ip6") };
    let mut found = Vec::new();
    for (family, family_name) in [(TableFamily::Inet, "inet"), own_family] {
        let chains = socket.list(family, NFT_MSG_GETCHAIN, "list chains", |_| ()).ok().flatten();
        for (table, name, drops) in chains.iter().flatten().filter_map(|chain| input_chain(chain)) {
            let rules = socket.list(family, NFT_MSG_GETRULE, "list rules", |question| {
                question.text(NFTA_TABLE_NAME, table).text(NFTA_RULE_CHAIN, name);
            });
            let has_rules = rules.ok().flatten().is_some_and(|rules| !rules.is_empty());
            if (drops || has_rules) && !table.starts_with("haclusterd") {
                found.push(InputChain { family: family_name, table: table.into(), name: name.into() });
            }
        }
    }
    found
}

/// Table and name of a chain with the hook input, and whether it drops by default.
fn input_chain(chain: &[u8]) -> Option<(&str, &str, bool)> {
    let number = |bytes| octets(bytes, 0).map(u32::from_be_bytes);
    if number(attribute(attribute(chain, NFTA_CHAIN_HOOK)?, NFTA_HOOK_HOOKNUM)?)? != NF_INET_LOCAL_IN {
        return None;
    }
    let drops = number(attribute(chain, NFTA_CHAIN_POLICY)?)? == NF_DROP;
    Some((text(attribute(chain, NFTA_TABLE_NAME)?)?, text(attribute(chain, NFTA_CHAIN_NAME)?)?, drops))
}
