//! The changes of the VIPs' owners and the outages, as `haclusterd history` shows them.

use crate::member::line;
use serde::{Deserialize, Serialize};

/// A VIP has got an owner. `history -o json` prints this, so its field names are public.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerChange {
    /// When, in milliseconds since 1970.
    pub unix_ms: u64,
    /// Name of the VIP.
    pub vip: String,
    /// The term of the new owner. Together with the VIP and that owner, it identifies the change.
    pub term: u64,
    /// Name of the previous owner. `None`: there was none, or it is not known.
    pub from: Option<String>,
    /// Name of the new owner.
    pub to: String,
    /// Why the previous owner has lost the VIP.
    pub cause: String,
    /// Time for which the VIP had no owner. `None`: not known.
    pub unowned_ms: Option<u64>,
    /// Name of the node that has noted the change: the new owner, unless its note is missing.
    pub noted_by: String,
}

impl OwnerChange {
    /// Maximum length of a name in bytes.
    const MAX_NAME: usize = 64;
    /// Maximum length of the cause in bytes.
    pub const MAX_CAUSE: usize = 256;

    /// Shortens all texts to their limits, and removes their control characters.
    #[must_use]
    pub fn bounded(self) -> OwnerChange {
        let name = |name: &str| line(name, OwnerChange::MAX_NAME);
        OwnerChange {
            vip: name(&self.vip),
            from: self.from.as_deref().map(name),
            to: name(&self.to),
            cause: line(&self.cause, OwnerChange::MAX_CAUSE),
            noted_by: name(&self.noted_by),
            ..self
        }
    }
}

/// A time in which clients could not use a VIP. `history -o json` prints this, so its field names are public.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// When it began, in milliseconds since 1970.
    pub unix_ms: u64,
    /// Name of the VIP.
    pub vip: String,
    /// Its length. `None`: it still lasts.
    pub down_ms: Option<u64>,
    /// What was wrong at first.
    pub cause: String,
    /// The VIP had no known owner at first.
    pub unowned: bool,
    /// The node that has noted it is cut off, so other nodes may serve the VIP.
    pub cut_off: bool,
    /// Name of the node that has noted it first.
    pub noted_by: String,
}

impl Outage {
    /// When it ended, in milliseconds since 1970. `u64::MAX`: it still lasts.
    #[must_use]
    pub fn end_ms(&self) -> u64 {
        self.unix_ms.saturating_add(self.down_ms.unwrap_or(u64::MAX))
    }

    /// Shortens all texts to their limits, and removes their control characters.
    #[must_use]
    pub fn bounded(self) -> Outage {
        Outage {
            vip: line(&self.vip, OwnerChange::MAX_NAME),
            cause: line(&self.cause, OwnerChange::MAX_CAUSE),
            noted_by: line(&self.noted_by, OwnerChange::MAX_NAME),
            ..self
        }
    }
}
