//! Access to the kernel, the network, programs and files. These modules carry out the engine's decisions and report
//! events to it, but decide nothing themselves.

pub mod api;
pub(crate) mod balance;
pub mod checks;
pub(crate) mod cloud;
pub mod cluster;
pub mod fence;
pub mod files;
pub mod finishing;
pub(crate) mod hooks;
pub mod host;
pub mod sys;
pub mod vrrp;

use crate::engine::Input;
use std::io::Result;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Receives an input for the engine. It must not block.
pub(crate) type Inputs = Arc<dyn Fn(Input) + Send + Sync>;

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

/// The algorithms of all TLS and QUIC connections.
#[allow(deprecated, reason = "rustls deprecates ring because it has no post-quantum algorithms")]
fn crypto_provider() -> Arc<rustls::crypto::CryptoProvider> {
    rustls::crypto::ring::default_provider().into()
}
