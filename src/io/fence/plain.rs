//! Small nftables tables beside the fence. No lease depends on them, so nothing checks whether their rules have been changed.
//! Each update replaces the whole table in one transaction.

use super::elements;
use super::rules;
use super::saved::TIMER_KEY;
use super::socket::Socket;
use super::table::{self, Family, Hook, NFT_MSG_NEWTABLE, NFTA_TABLE_NAME};
use super::wire::{self, Batch, Bytes, NLM_F_CREATE};
use super::{FenceError, socket};
use std::time::Duration;

/// Where these tables receive packets: behind the fence's chains.
pub(crate) const INGRESS: Hook = Hook { priority: -900, ..table::INGRESS };
pub(crate) const PREROUTING: Hook = Hook { priority: -900, ..table::PREROUTING };

/// Rules that can cut clients off end after this time. A table can outlast the daemon.
pub(crate) const LIFETIME: Duration = Duration::from_secs(30);
const CURRENT: &str = "current";

/// Replaces the tables with this name by those that `fill` creates.
pub(crate) fn replace(name: &str, fill: impl FnOnce(&mut Batch, &Socket)) -> Result<(), FenceError> {
    let mut socket = socket()?;
    let mut batch = Batch::begin(None);
    remove_everywhere(&mut batch, &mut socket, name);
    fill(&mut batch, &socket);
    if batch.is_empty() { Ok(()) } else { Ok(socket.commit(batch)?) }
}

/// The kernel's handles of the tables with this name in the families ip and ip6. A table that was removed and loaded again
/// has another one. `None`: they cannot be read now.
pub(crate) fn handles(name: &str) -> Option<Vec<Vec<u8>>> {
    let mut socket = socket().ok()?;
    let is_named = |table: &[u8]| wire::attribute(table, NFTA_TABLE_NAME).and_then(wire::text) == Some(name);

    let mut handles = Vec::new();
    for family in Family::BOTH {
        let tables = socket.list(family.into(), table::NFT_MSG_GETTABLE, "list tables", |_| (), is_named);
        for table in tables.ok()?? {
            handles.push(wire::attribute(&table, table::NFTA_TABLE_HANDLE)?.to_vec());
        }
    }
    Some(handles)
}

/// Creates the table's timer for [`require_current`], and starts it.
pub(crate) fn new_lifetime(batch: &mut Batch, name: &str) {
    table::new_timer(batch, name, CURRENT);
    renew(batch, name);
}

/// Like [`new_lifetime`], but the timer never ends. So it only keeps a saved copy of the table from having an effect.
pub(crate) fn new_endless_lifetime(batch: &mut Batch, name: &str) {
    table::new_timer(batch, name, CURRENT);
    elements::add_message(batch, elements::NFT_MSG_NEWSETELEM, (name, CURRENT), |list| {
        elements::add_element(list, &TIMER_KEY, None);
    });
}

/// Starts the table's [`LIFETIME`] again.
pub(crate) fn renew(batch: &mut Batch, name: &str) {
    elements::set_timer(batch, (name, CURRENT), Some(LIFETIME), LIFETIME);
}

/// Matches within the table's lifetime, and never in a table from a saved ruleset.
pub(crate) fn require_current(list: &mut Bytes) {
    rules::require_running(list, CURRENT);
}

/// Removes the table if there is one.
pub(crate) fn remove(batch: &mut Batch, name: &str) {
    // Only an existing table can be deleted.
    new_table(batch, name);
    table::delete_table(batch, name);
}

/// Removes the tables with this name in all families.
pub(crate) fn remove_everywhere(batch: &mut Batch, socket: &mut Socket, name: &str) {
    for family in table::families_with(socket, name) {
        batch.in_family(family, |batch| remove(batch, name));
    }
}

pub(crate) fn new_table(batch: &mut Batch, name: &str) {
    batch.add(NFT_MSG_NEWTABLE, NLM_F_CREATE, table::table_step(batch), |table| {
        table.text(NFTA_TABLE_NAME, name);
    });
}

/// Creates a table that only this socket can change, and that ends with it.
pub(crate) fn new_owned_table(batch: &mut Batch, name: &str) {
    const NFT_TABLE_F_OWNER: u32 = 2;
    batch.add(NFT_MSG_NEWTABLE, NLM_F_CREATE, table::table_step(batch), |table| {
        table.text(NFTA_TABLE_NAME, name).number(table::NFTA_TABLE_FLAGS, NFT_TABLE_F_OWNER);
    });
}
