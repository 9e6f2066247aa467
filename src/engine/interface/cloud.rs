//! Calls to a cloud's API, and their results.

use crate::time::Instant;
use serde::{Deserialize, Serialize};

/// What a call does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Purpose {
    /// Has the cloud send the VIP's packets to this host.
    Move,
    /// Asks where the cloud sends them.
    Locate,
    /// Like `Locate`. Also renews the credentials and tests the permissions for `Move`, without changing anything.
    Check,
}

/// One or more requests to the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Call {
    /// Rises with each call. A new call cancels the one before.
    pub number: u64,
    /// What it does.
    pub purpose: Purpose,
    /// From this time on, nothing may be sent, unless the same call gets a later end.
    pub until: Instant,
}

/// Where the cloud sends the packets of an address. Of several addresses, the greatest value counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Location {
    /// To this host.
    Here,
    /// The cloud is still carrying out a move.
    Moving,
    /// To another host, or to none.
    Elsewhere,
}

/// The result of a call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallResult {
    /// `None`: the call has not found that out.
    pub location: Option<Location>,
    /// What has failed, with the remedy. `None`: nothing.
    pub problem: Option<String>,
}
