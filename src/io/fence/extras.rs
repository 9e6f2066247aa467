//! Finds out what the kernel's nftables can do. Vendors backport features, so its version does not tell.

use super::copies::{self, Copies, Purpose};
use super::socket::{Refusal, Socket};
use super::table::{self, EGRESS, Family, Features, Hook, INGRESS, SetKind};
use super::wire::{Batch, Bytes};
use super::{FenceError, elements, plain, rules};
use crate::io::sys::netlink::LOOPBACK;
use std::net::IpAddr;

/// The table in which features are tried. The same transaction deletes it.
const TRIAL: &str = "haclusterd-trial";

/// The features that only spare clients some waiting.
pub struct Extras {
    /// See [`Features::log`].
    pub can_log: bool,
    /// See [`Features::forward`].
    pub can_forward: bool,
    /// The address families for which the kernel can copy packets.
    pub copyable: Vec<Family>,
}

impl Extras {
    /// This makes the kernel load modules, for which neither a renewal nor a takeover must wait.
    pub fn test(socket: &mut Socket) -> Extras {
        let can_log = try_rule(socket, &INGRESS, rules::log_packet).is_ok();
        let forward = |list: &mut Bytes| {
            rules::load_value(list, &[0; 4]);
            rules::forward(list, Family::V4);
        };
        let can_forward = try_rule(socket, &INGRESS, forward).is_ok();
        let trial: Copies = [IpAddr::from([0; 4]), IpAddr::from([0; 16])].map(|to| (to, Vec::new())).into();
        let can_copy = |family: &Family| {
            let mut batch = Batch::begin(None);
            copies::replace(&mut batch, Purpose::Trial, *family, &trial);
            copies::replace(&mut batch, Purpose::Trial, *family, &Copies::new());
            socket.commit(batch).is_ok()
        };
        Extras { can_log, can_forward, copyable: Family::BOTH.into_iter().filter(can_copy).collect() }
    }
}

/// Tests the features on which the fence's layout depends. `use_egress`: use that hook if the kernel has it.
///
/// # Errors
/// If there can be no fence.
pub fn test_layout(socket: &mut Socket, use_egress: bool) -> Result<Features, FenceError> {
    let local = |list: &mut Bytes| rules::require_local(list, rules::DESTINATION);
    // A refusal takes the kernel some milliseconds, so the usual case comes first.
    if use_egress && try_rule(socket, &EGRESS, local).is_ok() {
        return Ok(Features { egress: true, match_local: true, ..Features::default() });
    }
    try_rule(socket, &INGRESS, rules::pass_packet)?;
    let egress = use_egress && try_rule(socket, &EGRESS, rules::pass_packet).is_ok();
    let match_local = try_rule(socket, &INGRESS, local).is_ok();
    let ignores_expiration = try_table(socket, |batch| {
        table::new_set(batch, TRIAL, "trial", Family::V4.key(), SetKind::Fixed(1));
        elements::add_with_only_expiration(batch, (TRIAL, "trial"), &[0; 4]);
    });
    if ignores_expiration.is_ok() {
        return Err(FenceError::unsupported(table::EXPIRATION_STEP));
    }
    Ok(Features { egress, match_local, ..Features::default() })
}

/// A warning for each feature that the kernel lacks. Empty if this process may not find that out.
#[must_use]
pub fn missing_features() -> Vec<String> {
    let tested = super::socket().and_then(|mut socket| {
        let features = test_layout(&mut socket, true)?;
        let mut batch = Batch::begin(None);
        for family in features.families() {
            batch.in_family(*family, |batch| plain::remove(batch, TRIAL));
        }
        socket.commit(batch).map_err(|_| FenceError::unsupported(table::OUTPUT_STEP))?;
        Ok(lacks(features, &Extras::test(&mut socket)))
    });
    match tested {
        Ok(lacks) => lacks,
        Err(error @ FenceError::Unsupported { .. }) => vec![format!("no fence: {error}")],
        Err(_) => Vec::new(),
    }
}

/// A warning for each optional feature that is missing.
pub fn lacks(features: Features, extras: &Extras) -> Vec<String> {
    let all = [
        (
            features.match_local,
            "CONFIG_NFT_FIB_NETDEV",
            "this host briefly answers for a VIP that is added by hand",
        ),
        (
            extras.can_log,
            "CONFIG_NFT_LOG or CONFIG_NFT_LIMIT",
            "after a failover, the newest clients may wait in vain",
        ),
        (extras.can_forward, "CONFIG_NFT_FWD_NETDEV", "a switchover to this host resets open connections"),
        (
            extras.copyable.contains(&Family::V4),
            "CONFIG_NFT_DUP_IPV4",
            "a switchover to this host delays open connections",
        ),
    ];
    let missing = all.into_iter().filter(|(is_there, ..)| !is_there);
    missing
        .map(|(_, option, effect)| {
            format!("this kernel lacks {option}, so {effect}: use a kernel that has it")
        })
        .collect()
}

fn try_rule(socket: &mut Socket, hook: &Hook, rule: impl FnOnce(&mut Bytes)) -> Result<(), Refusal> {
    let loopback = socket.device(LOOPBACK).unwrap_or_default();
    try_table(socket, |batch| {
        table::new_chain(batch, TRIAL, hook, "trial", Some(&loopback));
        rules::add_rule(batch, TRIAL, "trial", rule);
    })
}

/// The kernel refuses the transaction if it lacks something that `fill` adds.
fn try_table(socket: &mut Socket, fill: impl FnOnce(&mut Batch)) -> Result<(), Refusal> {
    let mut batch = Batch::begin(None);
    plain::new_table(&mut batch, TRIAL);
    fill(&mut batch);
    table::delete_table(&mut batch, TRIAL);
    socket.commit(batch)
}
