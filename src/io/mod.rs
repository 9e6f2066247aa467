//! Access to the kernel, the network, programs and files. These modules carry out the engine's decisions and report
//! events to it, but decide nothing themselves.

pub mod adverts;
pub mod checks;
pub mod clock;
pub mod cloud;
pub mod command;
pub mod connection_limit;
pub mod connections;
pub mod control;
pub mod events;
pub mod executor;
pub mod fence;
pub mod fence_thread;
pub mod gossip;
pub mod hooks;
mod http;
pub mod identity;
pub mod ipvs;
pub mod join;
pub mod list_cache;
pub mod local;
pub mod memory;
pub mod name_service;
pub mod neighbor;
pub mod netlink;
pub mod quic;
pub mod realtime;
pub mod saved_state;
pub mod services;
pub mod signals;
pub mod sockets;
pub mod state;
pub mod survey;
pub mod sysctl;
pub mod systemd;
pub mod virtual_macs;
pub mod vrrp;
pub mod web;

use std::io::Result;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A type whose values keep the same open descriptor until they are dropped.
pub(crate) trait StableDescriptor: AsFd + AsRawFd {}

impl StableDescriptor for socket2::Socket {}
impl StableDescriptor for std::os::fd::OwnedFd {}

/// Lets tokio wait until the descriptor can be read.
fn watch_descriptor<T: StableDescriptor>(descriptor: T) -> Result<AsyncFd<T>> {
    watch_for(descriptor, Interest::READABLE | Interest::ERROR)
}

/// Lets tokio wait for these events of the descriptor.
#[allow(unsafe_code)]
fn watch_for<T: StableDescriptor>(descriptor: T, interest: Interest) -> Result<AsyncFd<T>> {
    // SAFETY: see `StableDescriptor`.
    Ok(unsafe { AsyncFd::register_with_interest(descriptor, interest) }?)
}

/// Locks also after a panic of another task: the data under these locks is consistent at any time.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
