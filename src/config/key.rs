//! Names of the keys that nodes share, for the parser and the writers.
//!
//! Each value is a field of `Cluster` or `Vip`. The parser, `write` and
//! `digest` list all fields, without `..`, so a new one does not compile until each of them
//! handles it. A new key also needs a [level](super::level).

// [cluster]
pub const VOTERS_MAX: &str = "voters_max";
pub const ON_MINORITY: &str = "on_minority";
pub const ALL_FAILED: &str = "all_failed";
pub const PROFILE: &str = "profile";
pub const ADVERT_INTERVAL: &str = "advert_interval";
pub const LEASE: &str = "lease";
pub const GATEWAY: &str = "gateway";
pub const STRICT_HEALTH: &str = "strict_health";
pub const MANAGED_FROM: &str = "managed_from";
pub const LEVEL: &str = "level";

// [[vip]]
pub const NAME: &str = "name";
pub const ADDRESSES: &str = "addresses";
pub const ROUTES: &str = "routes";
pub const RULES: &str = "rules";
pub const PREEMPT: &str = "preempt";
pub const PREEMPT_DELAY: &str = "preempt_delay";
pub const ANNOUNCE_REFRESH: &str = "announce_refresh";
pub const FINISH: &str = "finish";
pub const BALANCE: &str = "balance";
pub const CLOUD: &str = "cloud";
pub const ANNOUNCE: &str = "announce";
pub const CHECKS: &str = "checks";
pub const ROLE: &str = "role";
pub const PREFER: &str = "prefer";
pub const FIND_INTERFACE: &str = "find_interface";
pub const ONLY: &str = "only";
