//! Lists the sites that nginx has loaded, with their certificates. No result of the check depends on that.

use super::conf::{Outline, Site};
use super::files::{self, Files};
use super::handshakes::{Answer, Certificate, Round};
use super::loads::{Load, Sample};
use super::processes::Place;
use super::{Configuration, NginxState, Shared, processes};
use crate::config::Nginx;
use crate::io::locked;
use crate::io::sys::clock;
use crate::io::sys::heap::Loan;
use crate::io::sys::sockets::Listener;
use glob::Pattern;
use haclusterd_proto::sites::{self, MAX_SITES, Sites, Tls};
use std::collections::{HashMap, HashSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_secs(3600);
/// A site that may recover without a reload is asked again after the first time, which doubles up to the second.
const RETRY_INTERVALS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(60));
/// A survey needs about this many bytes for each site with a certificate.
const SITE_MEMORY: usize = 4096;
/// After a reload, the old workers still accept connections for 100 ms, with the old certificates.
const RELOAD_TIME: Duration = Duration::from_secs(1);

/// What is known about the sites of one nginx.
#[derive(Debug, Clone, Default)]
pub(crate) struct SiteFacts {
    pub progress: Progress,
    /// The result of the last survey that has ended.
    pub found: Option<Arc<Found>>,
    /// Why nginx's files have failed their last test. It can quote secrets: see [`public`](super::public).
    pub error: Option<String>,
}

/// How far the survey has got since nginx's last start or reload.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Progress {
    /// It has a result, or has failed.
    Ended,
    #[default]
    Pending,
    /// The daemon cannot read this nginx.
    Impossible,
}

/// The result of a survey.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Found {
    pub sites: Sites,
    /// Those of `sites` that belong to the host, by address and name.
    pub local: HashSet<(SocketAddr, String)>,
    /// Those of `sites` whose names only a server behind `stream` has.
    pub behind_stream: HashSet<(SocketAddr, String)>,
    pub digest: u64,
    /// The files that nginx has loaded, except those that belong to the host, each with a hash of its text.
    pub files: Vec<(PathBuf, u64)>,
    pub load: Load,
}

/// Keeps the [`SiteFacts`] of a check current.
pub(super) struct Survey {
    shared: Arc<Shared>,
    host_sites: Arc<[Pattern]>,
    tasks: JoinSet<()>,
}

impl Survey {
    pub(crate) fn new(nginx: &Nginx, shared: Arc<Shared>) -> Survey {
        let host_sites = nginx.host_sites.iter().filter_map(|name| Pattern::new(name).ok()).collect();
        Survey { shared, host_sites, tasks: JoinSet::new() }
    }

    /// Begins again, because nginx has started, stopped or reloaded.
    pub(crate) fn follow(&mut self, state: &NginxState) {
        self.tasks = JoinSet::new();
        let mut facts = locked(&self.shared.sites);
        let Ok(master) = &state.master else {
            facts.progress = if state.is_unclear() { Progress::Impossible } else { Progress::Pending };
            facts.error = None;
            return;
        };

        match &state.configuration {
            Configuration::Reading => facts.progress = Progress::Pending,
            Configuration::Hidden => {
                *facts = SiteFacts { progress: Progress::Impossible, ..SiteFacts::default() }
            }
            // nginx has not loaded an invalid configuration, so the last result stays.
            Configuration::Invalid(error) => {
                (facts.progress, facts.error) = (Progress::Ended, Some(error.clone()))
            }
            Configuration::Read { info, command, at } => {
                locked(&self.shared.http_sockets).clone_from(&info.http_sockets);
                locked(&self.shared.quic_sockets).clone_from(&info.quic_sockets);
                // The files and ports of a container are not those of this host.
                if master.place >= Place::Container {
                    *facts = SiteFacts { progress: Progress::Impossible, ..SiteFacts::default() };
                    return;
                }

                (facts.progress, facts.error) = (Progress::Pending, None);
                let files =
                    Files { outline: info.outline.clone(), log_dirs: info.log_dirs.clone(), read_at: *at };
                *locked(&self.shared.files) = Some(files.clone());
                self.tasks.spawn(files::watch(command.clone(), files, self.shared.clone()));
                self.tasks.spawn(run(
                    master.pid,
                    state.sample.clone(),
                    info.outline.clone(),
                    self.host_sites.clone(),
                    self.shared.clone(),
                ));
            }
        }
    }
}

/// What the processes and the files show.
struct Loaded {
    sites: Vec<Site>,
    /// These sockets for IPv6 also accept IPv4, and nginx has no other one for that.
    for_both_families: Vec<SocketAddr>,
    /// They are only read now, because nginx does not notice a later change.
    certificates: HashMap<PathBuf, Option<Certificate>>,
    load: Load,
}

impl Loaded {
    /// `sample`: from before the files were read. Later workers may have loaded other files. This can block.
    fn read(master: u32, sample: &Sample, outline: &Outline, host_sites: &[Pattern]) -> Loaded {
        let inodes = processes::socket_inodes(&processes::open_files(master).unwrap_or_default());
        let listeners = processes::listeners(master, &inodes);
        let ports: HashSet<u16> = listeners.iter().map(|listener| listener.address.port()).collect();

        // The files may have a port that nginx has not loaded, or name an address by a host name.
        let mut sites = outline.sites.clone();
        sites.retain(|site| inodes.is_empty() || ports.contains(&site.address.port()));

        // The site without a name is only local if all blocks at its address are.
        let local_sockets: HashSet<SocketAddr> = sites
            .iter()
            .filter(|site| site.is_local && site.name.is_empty())
            .map(|site| site.address)
            .collect();
        let sockets = listeners.iter().map(|listener| listener.address);
        sites.extend(sockets.filter(|socket| !local_sockets.contains(socket)).map(Site::of_socket));
        sites.retain(|Site { name, address, .. }| {
            !host_sites.iter().any(|it| it.matches(name) || it.matches(&sites::label(name, address.port())))
        });

        let mut certificates = HashMap::new();
        for file in sites.iter().filter_map(|site| site.tls.as_ref()?.file.as_ref()) {
            certificates.entry(file.clone()).or_insert_with(|| Certificate::read(file));
        }

        let takes_ipv4 = |it: &&Listener| it.address.is_ipv6() && it.may_accept(any_ipv4(it.address));
        let for_both_families = listeners.iter().filter(takes_ipv4).map(|it| it.address).collect();
        Loaded { sites, for_both_families, certificates, load: sample.load(master) }
    }

    /// The addresses and names of some sites.
    fn keys(&self, is_wanted: fn(&Site) -> bool) -> HashSet<(SocketAddr, String)> {
        let mut keys = HashSet::new();
        for site in self.sites.iter().filter(|site| is_wanted(site)) {
            keys.insert((site.address, site.name.clone()));
            if self.for_both_families.contains(&site.address) {
                keys.insert((any_ipv4(site.address), site.name.clone()));
            }
        }
        keys
    }

    fn by_file(&self, site: &Site) -> Tls {
        let file = site.tls.as_ref().and_then(|tls| tls.file.as_ref());
        let certificate = file.and_then(|file| self.certificates.get(file)?.as_ref());
        certificate.map(|certificate| certificate.for_name(&site.name)).unwrap_or_default()
    }

    /// Asks these sites. Returns all sites, and those that may recover without a reload.
    async fn ask<'a>(&'a self, asked: &HashSet<usize>, before: &Sites) -> (Sites, HashSet<usize>) {
        let (mut all, mut again, mut round) = (Sites::new(), HashSet::new(), Round::<'a>::new());
        for (at, site) in self.sites.iter().enumerate() {
            let mut state = Tls::None;
            if let Some(tls) = &site.tls {
                let is_asked = asked.contains(&at);
                let answer = if is_asked { round.ask(site, tls).await } else { Answer::None };
                let last = before.get(&site.address).and_then(|names| names.get(&site.name)).copied();
                state = match &answer {
                    Answer::Shows(certificate) => certificate.for_name(&site.name),
                    Answer::Refused => Tls::Refused,
                    Answer::CannotAsk => self.by_file(site),
                    Answer::None => {
                        last.filter(|last| *last != Tls::None).unwrap_or_else(|| self.by_file(site))
                    }
                };

                // nginx reads a certificate that is given by a variable for each handshake.
                let is_bad = state == Tls::Refused
                    || matches!(state, Tls::Certificate { due, .. } if due <= clock::wall());
                if is_asked && (matches!(answer, Answer::None) || (is_bad && tls.file.is_none())) {
                    again.insert(at);
                }
            }
            all.entry(site.address).or_default().entry(site.name.clone()).or_insert(state);
        }

        for socket in &self.for_both_families {
            if let Some(names) = all.get(socket).cloned() {
                all.entry(any_ipv4(*socket)).or_insert(names);
            }
        }
        (all, again)
    }
}

fn any_ipv4(socket: SocketAddr) -> SocketAddr {
    (Ipv4Addr::UNSPECIFIED, socket.port()).into()
}

async fn run(
    master: u32,
    sample: Sample,
    outline: Arc<Outline>,
    host_sites: Arc<[Pattern]>,
    shared: Arc<Shared>,
) {
    let digest = outline.digest;
    let files = outline.compared_files();
    let loaded = spawn_blocking(move || Loaded::read(master, &sample, &outline, &host_sites)).await;
    let Some(loaded) = loaded.ok().filter(|loaded| loaded.sites.len() <= MAX_SITES / 2) else {
        tracing::warn!("nginx has more than {} sites, so the hosts' sites are not compared", MAX_SITES / 2);
        locked(&shared.sites).progress = Progress::Impossible;
        return;
    };

    let with_tls: HashSet<usize> =
        (0..loaded.sites.len()).filter(|at| loaded.sites[*at].tls.is_some()).collect();
    if !with_tls.is_empty() {
        sleep(RELOAD_TIME).await;
    }

    loop {
        let (mut asked, mut pause, began) = (with_tls.clone(), RETRY_INTERVALS.0, Instant::now());
        loop {
            let memory = Loan::default();
            memory.note(SITE_MEMORY * asked.len());
            let before = locked(&shared.sites).found.clone();
            let (sites, again) =
                loaded.ask(&asked, before.as_ref().map_or(&Sites::new(), |it| &it.sites)).await;
            let found = Arc::new(Found {
                sites,
                local: loaded.keys(|site| site.is_local),
                behind_stream: loaded.keys(|site| site.is_behind_stream() && !site.name.is_empty()),
                digest,
                files: files.clone(),
                load: loaded.load,
            });
            {
                let mut facts = locked(&shared.sites);
                facts.progress = Progress::Ended;
                facts.found = before.filter(|before| *before == found).or(Some(found));
            }
            drop(memory);

            if again.is_empty() || began.elapsed() >= INTERVAL {
                break;
            }
            sleep(pause).await;
            (asked, pause) = (again, RETRY_INTERVALS.1.min(pause * 2));
        }
        tokio::time::sleep_until(began + INTERVAL).await;
    }
}
