//! Follows the host's address, if the node has found that itself.

use crate::config::file::{replace_config, set_node_key};
use crate::config::{self, Config, Vip, key};
use crate::daemon::keepalived::migration;
use crate::daemon::options::Options;
use crate::daemon::start::{Configured, Files};
use crate::io::cluster::state::address::FoundAddress;
use crate::io::sys::local;
use crate::io::sys::netlink::lifetimes::{self, Fleeting};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

/// An address that returns within this time is not replaced.
const PATIENCE: Duration = Duration::from_secs(3);

pub(in crate::daemon) struct OwnAddress {
    /// `None`: the address is fixed.
    found: Option<FoundAddress>,
    /// When the host last had it, or the daemon has started.
    seen_at: Instant,
    has_warned: bool,
}

impl OwnAddress {
    pub(crate) fn new(config: &Config, options: &Options) -> OwnAddress {
        let listen = config.node.listen.ip();
        let mut found = FoundAddress::load(&options.state_dir, listen);

        // The interface may have got addresses for other purposes since the last start.
        let present = FoundAddress::new(listen, &local::networks().unwrap_or_default());
        let unwritten = found.as_ref().and_then(FoundAddress::unwritten);
        let present = present.map(|present| present.with_unwritten(unwritten));
        if let Some(present) = present.filter(|present| found.as_ref().is_some_and(|old| old != present)) {
            let (stored, dir) = (present.clone(), options.state_dir.clone());
            tokio::task::spawn_blocking(move || stored.store(&dir));
            found = Some(present);
        }

        OwnAddress { found, seen_at: Instant::now(), has_warned: false }
    }

    /// Returns true if the node has a new `listen`, so that the daemon must start again.
    pub(crate) fn follow(&mut self, config: &Config, options: &Options) -> bool {
        let Some(next) = self.successor(config) else { return false };
        let old = config.node.listen;
        let new = SocketAddr::new(next.ip(), old.port());

        let result = store(&next, old, new, options);
        match &result {
            Ok(()) => tracing::warn!("this host no longer has {old}, so this node restarts with {new}"),
            Err(_) if std::mem::replace(&mut self.has_warned, true) => {}
            Err(error) => tracing::error!("cannot change node.listen to {new}: {error}"),
        }
        result.is_ok()
    }

    fn successor(&mut self, config: &Config) -> Option<FoundAddress> {
        let found = self.found.as_ref()?;
        let listen = config.node.listen.ip();
        let mut networks = local::networks().ok()?;
        if networks.iter().any(|(_, net)| net.addr() == listen) {
            self.seen_at = Instant::now();
        }
        if self.seen_at.elapsed() < PATIENCE {
            return None;
        }

        let fleeting = lifetimes::fleeting();
        networks.retain(|(_, net)| {
            let is_vip = config.all_vips().flat_map(Vip::all).any(|address| address.ip() == net.addr());
            !is_vip && fleeting.get(&net.addr()) != Some(&Fleeting::Temporary)
        });
        found.successor(listen, &networks)
    }
}

fn store(next: &FoundAddress, old: SocketAddr, new: SocketAddr, options: &Options) -> Result<(), String> {
    let files = Files::read(options).map_err(|error| error.to_string())?;
    if files.configured.config.node.listen != old {
        return Err("the file already has another address; restart the daemon".into());
    }

    next.store(&options.state_dir).map_err(|error| error.to_string())?;
    if files.configured.config.is_keepalived_conf() {
        return migration::set_listen(&options.state_dir, new);
    }

    let unwritten = match write_listen(&files.configured.file, new, options) {
        Ok(()) => None,
        Err(error) => {
            tracing::warn!("the state directory keeps the new address, because the file cannot: {error}");
            Some(listen_in_file(&files.configured)?)
        }
    };
    if unwritten == next.unwritten() {
        return Ok(());
    }
    next.clone().with_unwritten(unwritten).store(&options.state_dir).map_err(|error| error.to_string())
}

/// An operator may have corrected the file since the last change of the address.
fn listen_in_file(configured: &Configured) -> Result<IpAddr, String> {
    let mut reader = configured.reader.clone();
    reader.moved_listen = None;

    let parsed = reader.parse(&configured.file, configured.settings.as_ref());
    Ok(parsed.map_err(|error| error.to_string())?.0.node.listen.ip())
}

fn write_listen(file: &str, listen: SocketAddr, options: &Options) -> Result<(), String> {
    let mut file = config::settings::settle::parse(file)?;
    set_node_key(&mut file, key::node::LISTEN.name(), listen.to_string());

    let path = options.config.path().canonicalize().map_err(|error| error.to_string())?;
    replace_config(&path, &file.to_string())
}
