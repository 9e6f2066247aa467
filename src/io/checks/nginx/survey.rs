//! Finds out what nginx offers to clients: its ports and its certificates. No result of the check depends on that.

use super::super::tls::{self, Validity};
use super::conf::TlsSite;
use super::running::Place;
use super::{NginxState, Shared, liveness, processes};
use crate::io::locked;
use crate::io::sys::local;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

/// Maximum number of certificates that are looked at.
pub(crate) const MAX_SITES: usize = 256;
const INTERVAL: Duration = Duration::from_secs(3600);
/// After a reload, the old workers still accept connections for 100 ms, with the old certificates.
const RELOAD_TIME: Duration = Duration::from_secs(1);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_FILE: u64 = 64 * 1024;

/// What an nginx offers to clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Offer {
    /// Where it listens for TCP. `None`: the daemon cannot see that.
    pub sockets: Option<BTreeSet<SocketAddr>>,
    /// The dates of each site's certificate. A site is a name and a port.
    pub certificates: BTreeMap<String, Validity>,
    /// All sites with a certificate, also if its dates are unknown. `None`: they are unknown, or too many.
    pub sites: Option<BTreeSet<String>>,
    /// nginx is down. Its certificates stay, so that a restart does not hide the old ones of other nodes.
    pub is_down: bool,
}

/// Keeps the offer of a check current.
pub(super) struct Survey {
    shared: Arc<Shared>,
    /// Those of the last valid configuration.
    sites: Vec<TlsSite>,
    /// The workers at the last look.
    workers: Vec<u32>,
    task: JoinSet<()>,
}

impl Survey {
    pub(crate) fn new(shared: Arc<Shared>) -> Survey {
        Survey { shared, sites: Vec::new(), workers: Vec::new(), task: JoinSet::new() }
    }

    /// Begins again, because nginx has started, stopped or reloaded.
    pub(crate) fn follow(&mut self, state: &NginxState) {
        if let Some(info) = &state.info {
            locked(&self.shared.http_sockets).clone_from(&info.http_sockets);
        }

        // nginx has not loaded an invalid configuration, nor the certificates that it names.
        if state.info.is_none() && !state.workers.is_empty() && state.workers == self.workers {
            return;
        }
        self.workers.clone_from(&state.workers);

        self.task = JoinSet::new();
        // The ports in a container's own network are not those of the VIP.
        let Some(master) = state.master.as_ref().ok().filter(|master| master.place < Place::OwnNetwork)
        else {
            let mut offer = locked(&self.shared.offer);
            *offer = match offer.take() {
                Some(Offer { certificates, .. }) if state.master.is_err() => {
                    Some(Offer { certificates, is_down: true, ..Offer::default() })
                }
                _ => None,
            };
            return;
        };

        let all_sites = state.info.as_ref().map(|info| &info.tls_sites).filter(|all| all.len() <= MAX_SITES);
        locked(&self.shared.offer).get_or_insert_default().sites =
            all_sites.map(|all| all.iter().map(TlsSite::label).collect());
        locked(&self.shared.offer).get_or_insert_default().is_down = false;

        if let Some(info) = &state.info {
            self.sites = info.tls_sites.iter().take(MAX_SITES).cloned().collect();
        }
        if master.place == Place::Container {
            self.sites.iter_mut().for_each(|site| site.file = None);
        }
        self.task.spawn(run(master.pid, self.sites.clone(), self.shared.clone()));
    }
}

async fn run(master: u32, sites: Vec<TlsSite>, shared: Arc<Shared>) {
    let sockets = spawn_blocking(move || sockets_of(master)).await.unwrap_or_default();
    locked(&shared.offer).get_or_insert_default().sockets.clone_from(&sockets);

    // Only now, because nginx does not notice a later change of a file.
    let files = sites.clone();
    let read =
        move || files.iter().filter_map(|it| Some((it.label(), validity_in(it.file.as_ref()?)?))).collect();
    let mut certificates: BTreeMap<String, Validity> = spawn_blocking(read).await.unwrap_or_default();
    sleep(RELOAD_TIME).await;

    loop {
        for site in &sites {
            // The files may have a port that nginx has not loaded, and on which another program listens.
            let listens =
                sockets.as_ref().is_none_or(|all| all.iter().any(|it| it.port() == site.address.port()));
            if listens && let Ok(Some(validity)) = timeout(HANDSHAKE_TIMEOUT, served_validity(site)).await {
                certificates.insert(site.label(), validity);
            }
        }
        locked(&shared.offer).get_or_insert_default().certificates.clone_from(&certificates);
        sleep(INTERVAL).await;
    }
}

fn sockets_of(master: u32) -> Option<BTreeSet<SocketAddr>> {
    let inodes = processes::socket_inodes(&processes::open_files(master)?);
    let listeners = processes::listeners(master, &inodes);
    (!inodes.is_empty()).then(|| listeners.iter().map(|listener| listener.address).collect())
}

/// The dates of the first certificate in a file.
fn validity_in(file: &Path) -> Option<Validity> {
    let file = std::fs::File::open(file).ok()?;
    Validity::of(&CertificateDer::from_pem_reader(file.take(MAX_FILE)).ok()?)
}

/// The dates of the certificate that a client gets. `None`: this host cannot ask its own nginx.
async fn served_validity(site: &TlsSite) -> Option<Validity> {
    let address = liveness::reachable(site.address);
    if !site.may_connect || !(address.ip().is_loopback() || local::has_address(address.ip())) {
        return None;
    }

    let name = match &site.name {
        Some(name) => ServerName::try_from(name.replace('*', "any")).ok()?,
        None => address.ip().into(),
    };
    let connector = tokio_rustls::TlsConnector::from(tls::config(None).ok()?);
    let stream = connector.connect(name, TcpStream::connect(address).await.ok()?).await.ok()?;
    Validity::of(stream.get_ref().1.peer_certificates()?.first()?)
}
