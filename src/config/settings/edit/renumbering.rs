//! Recognizes a VIP whose addresses were changed in a file, so that it keeps the keys that only the cluster settings have.

use super::tables::{Shared, SharedVip, Table};
use crate::config::key::vip::{ADDRESSES, FIND_INTERFACE, NAME};
use std::collections::BTreeMap;

const REMEDY: &str = "if a VIP still needs that, write it into its table, or use `haclusterd settings edit`";

/// The VIPs of a file before and after an edit, and those of the cluster settings.
pub(super) struct Renumbering<'a> {
    old: &'a Shared,
    new: &'a Shared,
    present: &'a Shared,
    /// The position of the old file's VIP with each address.
    by_address: BTreeMap<&'a str, usize>,
    /// The only old VIP without a name that is gone, if only one was added.
    only_gone: Option<usize>,
}

impl<'a> Renumbering<'a> {
    pub(crate) fn new(old: &'a Shared, new: &'a Shared, present: &'a Shared) -> Renumbering<'a> {
        let mut by_address = BTreeMap::new();
        for (at, vip) in old.vips.iter().enumerate() {
            by_address.extend(vip.table.nets().into_iter().map(|net| (net, at)));
        }

        let unmatched =
            |vip: &SharedVip, other: &Shared| other.find(vip).is_none() && other.named(vip).is_none();
        let gone: Vec<usize> = (0..old.vips.len()).filter(|at| unmatched(&old.vips[*at], new)).collect();
        let added = new.vips.iter().filter(|vip| unmatched(vip, old)).count();
        let only_gone = gone.first().copied().filter(|_| gone.len() == 1 && added == 1);
        Renumbering { old, new, present, by_address, only_gone }
    }

    /// The position in the old file of the VIP that `vip` was. `None`: it is a new one, or that is unclear.
    pub(crate) fn predecessor(&self, vip: &SharedVip) -> Option<usize> {
        // A name only identifies a VIP whose addresses are gone from the file.
        let is_gone = |at: &usize| self.new.find(&self.old.vips[*at]).is_none();
        if let Some(at) = self.old.named(vip).filter(is_gone) {
            return Some(at);
        }

        // The other nodes only learn the interface of a VIP that is added.
        if !is_anonymous(vip) || vip.interface.is_some() || self.present.find(vip).is_some() {
            return None;
        }
        let at = self.with_address_of(vip).or(self.only_gone).filter(is_gone)?;
        let old = &self.old.vips[at];
        (is_anonymous(old) && self.new.named(old).is_none() && self.present.find(old).is_some()).then_some(at)
    }

    /// A warning if the VIP at `position` gets the keys of the `old` one, although they share neither name, address nor place.
    pub(crate) fn warn_of_guess(&self, vip: &SharedVip, position: usize, old: &SharedVip) -> Option<String> {
        let is_clear = old.name == vip.name
            || self.with_address_of(vip).is_some()
            || self.old.find(old) == Some(position);
        if is_clear {
            return None;
        }

        let keys = self.keys_only_in_settings(old)?;
        Some(format!(
            "vip {} replaces vip {}, and keeps its {keys}; if it is another VIP, change that with `haclusterd settings edit`",
            vip.name, old.name
        ))
    }

    /// A warning if an added VIP gets an address of another one, but not its keys.
    pub(crate) fn warn_of_added(&self, vip: &SharedVip) -> Option<String> {
        let old = &self.old.vips[self.with_address_of(vip)?];
        let keys = self.keys_only_in_settings(old)?;
        Some(format!("vip {} is added without {keys} of vip {}; {REMEDY}", vip.name, old.name))
    }

    /// A warning if a VIP ends with keys that the file never had, and another one may be meant to replace it.
    pub(crate) fn warn_of_removed(&self, vip: &SharedVip, is_any_added: bool) -> Option<String> {
        let at = self.old.find(vip)?;
        let keys = self.keys_only_in_settings(&self.old.vips[at])?;

        let is_merged =
            |new: &SharedVip| new.table.nets().iter().any(|net| self.by_address.get(net) == Some(&at));
        (is_any_added || self.new.vips.iter().any(is_merged))
            .then(|| format!("vip {} is removed with its {keys}; {REMEDY}", vip.name))
    }

    fn with_address_of(&self, vip: &SharedVip) -> Option<usize> {
        vip.table.nets().iter().find_map(|net| self.by_address.get(net).copied())
    }

    /// The values in which the cluster settings differ from a VIP of the old file, as a list. `None`: there are none.
    fn keys_only_in_settings(&self, old: &SharedVip) -> Option<String> {
        let shared = &self.present.vips[self.present.find(old)?].table;
        let mut values = Vec::new();

        for key in Table::keys_of(&[shared]) {
            let is_of_address =
                [NAME.name(), ADDRESSES.name(), FIND_INTERFACE.name()].contains(&key.as_str());
            if !is_of_address && shared.get(&key).is_some() && shared.get(&key) != old.table.get(&key) {
                values.push(format!("{key} = {}", shared.text(&key)));
            }
        }
        (!values.is_empty()).then(|| values.join(", "))
    }
}

/// Whether the table declares a VIP that is named after an address, as by default.
fn is_anonymous(vip: &SharedVip) -> bool {
    !vip.is_only_for_host && vip.table.nets().iter().any(|net| net.split('/').next() == Some(&vip.name))
}
