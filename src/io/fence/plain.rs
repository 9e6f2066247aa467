//! Small nftables tables beside the fence. No lease depends on them, so nothing checks whether they have been changed.
//! Each update replaces the whole table in one transaction.

use super::table::{self, Hook, INGRESS_STEP, NFT_MSG_NEWTABLE, NFTA_TABLE_NAME, TABLE_STEP};
use super::wire::{Batch, Bytes, NLM_F_CREATE};
use super::{FenceError, elements, present, rules, socket};
use std::time::Duration;

/// Where these tables receive packets: behind the fence's chains.
pub const INGRESS: Hook = Hook { name: "ingress", number: 0, priority: -900, step: INGRESS_STEP };

/// Rules that can cut clients off end after this time. A table can outlast the daemon, also in a saved ruleset.
pub const LIFETIME: Duration = Duration::from_secs(30);
const CURRENT: &str = "current";

/// A rule for the packets of one interface: the interface's index, and a function that writes the rule's expressions.
pub type Rule<'a> = (u32, Box<dyn Fn(&mut Bytes) + 'a>);

/// Replaces the table by one with these rules, in one chain for each interface. Rules for interfaces that do not exist
/// are left out. Without rules, the table is only removed.
pub fn replace(name: &str, hook: &Hook, all: &[Rule<'_>]) -> Result<(), FenceError> {
    let mut socket = socket()?;
    let mut batch = Batch::begin(None);
    remove(&mut batch, name);
    if !all.is_empty() {
        new_table(&mut batch, name);
        new_lifetime(&mut batch, name);
    }
    for (ifindex, device) in present(&socket, all.iter().map(|(ifindex, _)| *ifindex)) {
        let chain = format!("{}-{ifindex}", hook.name);
        table::new_chain(&mut batch, name, hook, &chain, Some(&device));
        for (_, fill) in all.iter().filter(|(other, _)| *other == ifindex) {
            rules::add_rule(&mut batch, name, &chain, |list| fill(list));
        }
    }
    Ok(socket.commit(batch)?)
}

/// Creates the table's timer for [`require_current`], and starts it.
pub fn new_lifetime(batch: &mut Batch, name: &str) {
    table::new_timer(batch, name, CURRENT);
    renew(batch, name);
}

/// Starts the table's [`LIFETIME`] again.
pub fn renew(batch: &mut Batch, name: &str) {
    elements::set_timer(batch, (name, CURRENT), Some(LIFETIME), LIFETIME);
}

/// Matches within the table's [`LIFETIME`].
pub fn require_current(list: &mut Bytes) {
    rules::require_running(list, CURRENT);
}

/// Removes the table if there is one.
pub fn remove(batch: &mut Batch, name: &str) {
    // Only an existing table can be deleted.
    new_table(batch, name);
    table::delete_table(batch, name);
}

pub fn new_table(batch: &mut Batch, name: &str) {
    batch.add(NFT_MSG_NEWTABLE, NLM_F_CREATE, TABLE_STEP, |table| {
        table.text(NFTA_TABLE_NAME, name);
    });
}

/// Creates a table that only this socket can change, and that ends with it.
pub fn new_owned_table(batch: &mut Batch, name: &str) {
    const NFT_TABLE_F_OWNER: u32 = 2;
    batch.add(NFT_MSG_NEWTABLE, NLM_F_CREATE, TABLE_STEP, |table| {
        table.text(NFTA_TABLE_NAME, name).number(table::NFTA_TABLE_FLAGS, NFT_TABLE_F_OWNER);
    });
}
