//! Tells the engine which sites this host has, and finds the problems that need a clock or nginx's files.

use crate::config::{Config, Vip};
use crate::engine::Listing;
use crate::io::checks::nginx::{self, Found, Progress, SiteFacts};
use haclusterd_proto::Level;
use haclusterd_proto::control::Snapshot;
use haclusterd_proto::problem::{Code, Problem, ProblemKind};
use haclusterd_proto::sites::{self, Sites, Survey, Tls};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The sites of all nginx of this host that clients of a VIP could use.
#[derive(Default)]
pub(in crate::daemon) struct OwnSites {
    /// The results and addresses from which the survey was made.
    found: Vec<Arc<Found>>,
    ips: BTreeSet<IpAddr>,
    /// When they have arrived.
    found_at: Option<SystemTime>,
    survey: Arc<Survey>,
    /// The survey has the sites that 0.7.0 would list.
    is_for_earlier_release: bool,
    /// A connected member runs 0.7.0 or earlier. It lists the sites in `local/`, and none behind `stream`. If this host did otherwise,
    /// one of the two would lack sites.
    has_earlier_member: bool,
    /// The progress in the last [`Listing`]. `None`: there was none.
    progress: Option<Progress>,
    /// Why nginx's files fail their test. All hosts get it, so it quotes nothing from them.
    error: Option<String>,
}

impl OwnSites {
    /// Returns what the engine must learn. `facts`: those of each check of nginx. `now`: seconds since 1970.
    pub(crate) fn update(&mut self, facts: &[SiteFacts], config: &Config, now: i64) -> Option<Listing> {
        let progress = facts.iter().map(|it| it.progress).max().unwrap_or(Progress::Impossible);
        let found: Vec<Arc<Found>> = facts.iter().filter_map(|it| it.found.clone()).collect();
        let ips = config.all_vips().filter(|vip| !config.ignores_nginx(vip)).flat_map(Vip::ips).collect();
        self.error = facts.iter().find_map(|it| it.error.as_deref()).map(nginx::public);

        let mut is_new = !found.iter().map(Arc::as_ptr).eq(self.found.iter().map(Arc::as_ptr));
        if is_new {
            self.found_at = Some(SystemTime::now());
        }
        is_new |= ips != self.ips;
        is_new |= self.is_for_earlier_release != self.has_earlier_member;
        if is_new {
            self.is_for_earlier_release = self.has_earlier_member;
            self.survey = Arc::new(Survey {
                sites: on_vips(&found, &ips, self.is_for_earlier_release),
                expired_until: None,
            });
            (self.found, self.ips) = (found, ips);
        }

        let ends = sites::each(&self.survey.sites).filter_map(|(_, _, tls)| tls.ends());
        let expired_until = ends.filter(|ends| *ends <= now).max();
        if expired_until != self.survey.expired_until {
            Arc::make_mut(&mut self.survey).expired_until = expired_until;
            is_new = true;
        }

        is_new |= self.progress.replace(progress) != Some(progress);
        is_new.then(|| match progress {
            Progress::Pending => Listing::Pending,
            Progress::Impossible => Listing::Impossible,
            Progress::Ended if self.found.len() < facts.len() => Listing::Failed,
            Progress::Ended => Listing::Found {
                survey: self.survey.clone(),
                digest: self.digest(),
                workers: combine(self.found.iter().map(|it| it.load.workers())),
                reads: self.found.iter().map(|it| it.load.reads).collect::<Option<Vec<u64>>>().map(combine),
                at: now,
            },
        })
    }

    /// The last result of the first check of nginx, and when it has arrived.
    pub(crate) fn first(&self) -> Option<(Arc<Found>, SystemTime)> {
        self.found.first().cloned().zip(self.found_at)
    }

    /// The digest of all files that the checks have read.
    pub(crate) fn digest(&self) -> u64 {
        combine(self.found.iter().map(|it| it.digest))
    }

    /// Notes the members' levels, for the next [`OwnSites::update`].
    pub(crate) fn on_snapshot(&mut self, snapshot: &Snapshot) {
        let mut levels = snapshot.members.iter().filter_map(|member| member.level);
        self.has_earlier_member = levels.any(|level| level < Level::FILES);
    }

    /// L3, L7. `now`: seconds since 1970.
    pub(crate) fn problems(&self, snapshot: &Snapshot, now: i64) -> Vec<Problem> {
        let node = &snapshot.node;
        let mut problems = Vec::from_iter(
            self.error.as_ref().map(|error| ProblemKind::NginxFilesFail { node, error }.into()),
        );

        // A second address is no further site.
        let mut old = BTreeMap::new();
        for (socket, name, tls) in sites::each(&self.survey.sites) {
            if let Tls::Certificate { ends, due, .. } = tls
                && due <= now
            {
                old.insert((name, socket.port()), ends);
            }
        }
        if let Some(((name, port), &ends)) = old.iter().min_by_key(|(_, ends)| **ends) {
            let sites = &sites::and_more(&sites::label(name, *port), old.len());
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(ends.max(0).unsigned_abs());
            let time = &humantime::format_rfc3339_seconds(time).to_string();
            problems.push(ProblemKind::OldCertificate { node, sites, has_expired: ends <= now, time }.into());
        }
        problems
    }
}

/// Makes one value of those of all checks. Equal ones count once, because several checks can watch the same nginx.
fn combine(values: impl IntoIterator<Item = u64>) -> u64 {
    BTreeSet::from_iter(values).into_iter().fold(0, |all, value| all ^ value)
}

/// The sites at these addresses, or at all addresses of their families.
fn on_vips(found: &[Arc<Found>], ips: &BTreeSet<IpAddr>, is_for_earlier_release: bool) -> Sites {
    let is_on_vip = |ip: IpAddr| {
        ips.contains(&ip) || (ip.is_unspecified() && ips.iter().any(|vip| vip.is_ipv4() == ip.is_ipv4()))
    };

    let mut all = Sites::new();
    for found in found {
        let left_out = if is_for_earlier_release { &found.behind_stream } else { &found.local };
        for (socket, name, tls) in sites::each(&found.sites).filter(|(socket, ..)| is_on_vip(socket.ip())) {
            if !left_out.contains(&(socket, name.to_owned())) {
                all.entry(socket).or_default().insert(name.to_owned(), tls);
            }
        }
    }
    all
}

/// L3: a note for each node that lacks a site, until that is among the `problems`.
pub(super) fn notes(snapshot: &Snapshot, problems: &[Problem]) -> Vec<String> {
    let mut notes = Vec::new();
    for member in snapshot.members.iter().filter(|member| member.lacks_sites()) {
        let Some((first, count)) =
            member.sites.as_ref().and_then(|it| Some((it.first_lack.as_ref()?, it.lacking)))
        else {
            continue;
        };
        let about_sites = [Code::LacksSites, Code::OwnerLacksSites, Code::OldCertificate];
        if !problems.iter().any(|it| it.subject.as_ref() == Some(&member.name) && it.is_any(&about_sites)) {
            notes.push(format!(
                "{} lacks {}; see `haclusterd sites`",
                member.name,
                sites::and_more(first, count)
            ));
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_check_of_the_same_nginx_changes_no_digest() {
        let digest = |digests: &[u64]| {
            let found = |digest: &u64| Arc::new(Found { digest: *digest, ..Found::default() });
            OwnSites { found: digests.iter().map(found).collect(), ..OwnSites::default() }.digest()
        };
        assert_eq!([digest(&[5]), digest(&[5, 5]), digest(&[5, 5, 5])], [5; 3]);
        assert_eq!(digest(&[5, 6, 5]), digest(&[6, 5]));
        assert_ne!(digest(&[5, 6]), digest(&[5, 7]));
    }

    #[test]
    fn earlier_release_gets_the_local_sites_and_none_behind_stream() {
        let [shared, behind, own] = [80, 443, 8080].map(|port| std::net::SocketAddr::from(([0; 4], port)));
        let sites =
            Sites::from([shared, behind, own].map(|socket| (socket, [("a".into(), Tls::None)].into())));
        let [local, behind_stream] = [own, behind].map(|socket| [(socket, "a".into())].into());
        let found = [Arc::new(Found { sites, local, behind_stream, ..Found::default() })];
        let ips = [IpAddr::from([192, 0, 2, 1])].into();

        assert!(on_vips(&found, &ips, true).into_keys().eq([shared, own]));
        assert!(on_vips(&found, &ips, false).into_keys().eq([shared, behind]));
    }
}
