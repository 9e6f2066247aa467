//! This host's nginx. [`Service`](haclusterd_files::host::Service) describes the methods.

use super::worker::Worker;
use crate::io::checks::nginx::{self, Reading, Visits};
use crate::io::files::places::{Place, Places};
use crate::io::files::read::Stamp;
use crate::io::locked;
use crate::io::sys::local;
use haclusterd_files::host::{Rejection, Sites};
use haclusterd_files::message::Inspection;
use haclusterd_files::scope::Scope;
use haclusterd_files::tree::Digest;
use haclusterd_proto::sites::{self, Tls};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

pub(super) struct Nginx<'a> {
    worker: &'a Worker,
    scope: &'a Scope,
    /// The configuration that has last passed its test.
    tested: RefCell<Option<Arc<Reading>>>,
    has_failed: Cell<bool>,
    /// Where the files of the first test listen. Those are the files from before the change.
    first_sockets: OnceCell<BTreeSet<SocketAddr>>,
    visits: Cell<Option<Visits>>,
}

impl<'a> Nginx<'a> {
    pub(super) fn new(worker: &'a Worker, scope: &'a Scope) -> Nginx<'a> {
        let (tested, has_failed, first_sockets, visits) = Default::default();
        Nginx { worker, scope, tested, has_failed, first_sockets, visits }
    }

    fn tested(&self) -> Option<Arc<Reading>> {
        self.tested.borrow().clone()
    }

    fn loaded_at(&self) -> Option<SystemTime> {
        let reloader = self.worker.files.nginx();
        let known = self.worker.files.reports.own_survey().map(|(found, _)| found.load);
        self.worker.wait(async move { reloader.loaded_at(known).await })
    }

    /// Refuses files that give this host another member's address instead of its own. nginx would refuse them too, but
    /// `ip_nonlocal_bind` hides the mistake.
    fn check_addresses(&self, sockets: &BTreeSet<SocketAddr>) -> Result<(), String> {
        let (files, before) = (&self.worker.files, self.first_sockets.get_or_init(|| sockets.clone()));
        let has_own =
            |port| sockets.iter().any(|it| it.port() == port && files.node.directory.is_own(it.ip()));
        for member in files.other_hosts() {
            let addresses = [
                files.node.directory.address_of(member.node()),
                files.node.directory.second_of(member.node()),
            ];
            let is_theirs =
                |socket: &&SocketAddr| addresses.iter().flatten().any(|it| it.ip() == socket.ip());
            let mut new = sockets.difference(before).filter(is_theirs);
            if let Some(socket) = new.find(|it| !local::has_address(it.ip()) && !has_own(it.port())) {
                return Err(format!(
                    "nginx would listen on {socket}, an address of {}: move that server into nginx's local/",
                    member.name
                ));
            }
        }
        Ok(())
    }

    /// The log keeps nginx's own words.
    fn reject(&self, error: String) -> Rejection {
        let file = nginx::place_of(&error).map(|(file, _)| file);
        let is_shared = |file: &PathBuf| matches!(Places::new(self.scope).of(file), Place::Shared(_));
        let public = nginx::public(&error);
        if public != error {
            tracing::warn!("shared files: {error}");
        }
        Rejection {
            public: public.replace("`nginx -t` on that host", "haclusterd's log on that host"),
            may_quote_own_file: !file.is_none_or(|it| is_shared(&it)),
            whole: error,
            is_of_setup: false,
        }
    }

    pub(super) fn test(&self) -> Result<Sites, Rejection> {
        let reloader = self.worker.files.nginx();
        self.judge(self.worker.wait(async move { reloader.test().await }))
    }

    /// `None`: a shared file has changed since the last test, or that has failed.
    pub(super) fn recall_test(&self) -> Option<Sites> {
        let reloader = self.worker.files.nginx();
        let last = self.worker.wait(async move { reloader.recall_test().await })?;
        (Stamp::of(self.scope).changed_at < last.began).then(|| self.judge(Ok(last)).ok())?
    }

    fn judge(&self, result: Result<Reading, String>) -> Result<Sites, Rejection> {
        let sockets = result.iter().flat_map(|it| &it.info.outline.sites).map(|site| site.address).collect();
        let result = self.check_addresses(&sockets).and(result);

        self.has_failed.set(result.is_err());
        let tested = result.map_err(|error| self.reject(error))?;
        let sites = nginx::sites_of(&tested.info);
        self.tested.replace(Some(Arc::new(tested)));
        Ok(sites)
    }

    pub(super) fn reload(&self) -> Result<bool, Rejection> {
        let tested = self.tested().ok_or_else(|| self.reject("the files were not tested".into()))?;
        let reloader = self.worker.files.nginx();
        let sites = nginx::sites_of(&tested.info);
        let runs = self
            .worker
            .wait(async move { reloader.reload(&tested).await })
            .map_err(|error| self.reject(error))?;
        *locked(&self.worker.files.reloaded) = Some((SystemTime::now(), sites));
        Ok(runs)
    }

    pub(super) fn running_sites(&self) -> Sites {
        let (reports, mut running) = (&self.worker.files.reports, Sites::new());
        let mut add = |(socket, name, tls): (SocketAddr, &str, Tls)| {
            running.insert(sites::label(name, socket.port()), tls.ends());
        };
        let Some(loaded_at) = self.loaded_at() else { return running };
        // The survey takes some seconds after a reload.
        if let Some((_, sites)) =
            locked(&self.worker.files.reloaded).as_ref().filter(|(at, _)| loaded_at <= *at)
        {
            return sites.clone();
        }

        // A new daemon surveys the disk, or fails to. Then only the stored survey says what nginx has loaded.
        match reports.own_survey().filter(|_| reports.loaded_instead_of_survey().is_none()) {
            Some((found, at)) if loaded_at <= at => {
                let is_shared = |(socket, name, _): &(SocketAddr, &str, Tls)| {
                    !found.local.contains(&(*socket, (*name).into()))
                };
                sites::each(&found.sites).filter(is_shared).for_each(&mut add);
            }
            // It is from before the last reload.
            Some(_) => {}
            None => reports.stored_survey().iter().flat_map(|it| sites::each(&it.sites)).for_each(&mut add),
        }
        running
    }

    pub(super) fn runs_present_files(&self) -> bool {
        let Some(loaded_at) = self.loaded_at().filter(|_| !self.has_failed.get()) else { return false };
        // A new daemon has not seen the workers from before a crash.
        let reports = &self.worker.files.reports;
        if reports.own_survey().is_some_and(|(_, at)| loaded_at <= at)
            && reports.loaded_instead_of_survey().is_some()
        {
            return false;
        }

        let is_older =
            |tested: Arc<Reading>| nginx::last_change(&tested.info.outline).is_some_and(|at| at < loaded_at);
        self.tested().is_none_or(is_older) && Stamp::of(self.scope).changed_at < loaded_at
    }

    /// How long the check of nginx may need to read the files after a reload. It would take later ones for loaded.
    pub(super) fn reading_time(&self) -> Duration {
        self.tested().map(|tested| Duration::from_secs(1) + tested.took).unwrap_or_default()
    }

    pub(super) fn ask_sites(&self, only: &BTreeSet<String>, changed: &BTreeSet<PathBuf>) {
        let Some(tested) = self.tested() else { return };
        let (outline, places) = (&tested.info.outline, Places::new(self.scope));
        let changes = |file: &&PathBuf| {
            changed.contains(*file)
                || matches!(places.of(file), Place::Shared(real) if changed.contains(&real))
        };
        let changed = outline.files.iter().chain(&outline.certificates).filter(changes).cloned().collect();
        let only = only.clone();
        let visits =
            self.worker.wait(async move { Visits::before(&tested.info, Some(&only), &changed).await });
        self.visits.set(Some(visits));
    }

    pub(super) fn compare_sites(&self) -> Result<usize, String> {
        let Some((visits, tested)) = self.visits.take().zip(self.tested()) else { return Ok(0) };
        self.worker.wait(async move { visits.after(&tested.info).await })
    }

    pub(super) fn inspect(&self, sites: &BTreeSet<String>) -> Inspection {
        let Some(tested) = self.tested() else { return Inspection::default() };
        let (outline, places) = (tested.info.outline.clone(), Places::new(self.scope));
        let sites = sites.clone();
        let codes = self.worker.wait(async move { nginx::status_codes(&tested.info, &sites).await });

        let mut inspection = Inspection { codes, ..Inspection::default() };
        for (file, digest) in outline.compared_files() {
            if let Place::Outside(file) = places.of(&file) {
                inspection.files.insert(file, digest);
            }
        }
        for file in &outline.certificates {
            if let Place::Outside(real) = places.of(file) {
                inspection
                    .certificates
                    .insert(file.clone(), Digest::of(&std::fs::read(real).unwrap_or_default()).short());
            }
        }
        inspection
    }
}
