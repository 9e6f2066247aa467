//! The order of the candidates for a VIP, as the engine has decided it. Commands only print it.

use serde::{Deserialize, Serialize};

/// What clients would get from a node. Less is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Service {
    /// Nothing is known against it.
    Serves,
    /// It answers, but has a flaw, such as a bad page or a full log disk.
    Impaired,
    /// Its service runs, but port tests or the cloud say that clients would not reach it.
    Blocked,
    /// Its service is down.
    Dead,
}

/// One candidate for a VIP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rank {
    /// Name of the node.
    pub node: String,
    /// What clients would get there.
    pub service: Service,
    /// It could own the VIP at once.
    pub is_ready: bool,
    /// Why it ranks after the candidate before it. `None`: it is the first one.
    pub behind_because: Option<String>,
    /// It fails no worse than the owner, so `standby` hands the VIP over to it.
    pub is_as_healthy_as_owner: bool,
    /// When it would get the VIP by priority. `None`: no priority of the owner would move the VIP there.
    pub preemption: Option<Preemption>,
}

/// The condition for a switchover by priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preemption {
    /// The owner's effective priority must fall below this.
    pub below: u8,
    /// And stay there for this time.
    pub delay_ms: u64,
}
