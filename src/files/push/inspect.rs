//! The end of a push: finds what nginx needs, and what the push has not brought to all hosts.

use super::Push;
use super::parties::Phase;
use crate::host::locked;
use crate::message::{Inspection, Reply, Request};
use crate::{Result, words};
use haclusterd_proto::sites::and_more;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Of more new sites, an even sample is asked. Thousands would take longer than the rest of the push.
const MAX_ASKED: usize = 200;

impl Push<'_> {
    /// Fails if the hosts answer differently for a new site, or have loaded different files from outside the paths.
    pub(super) fn inspect(&mut self, new_sites: BTreeSet<String>) -> Result<()> {
        // An odd step also reaches both ports of such sites.
        let step = new_sites.len().div_ceil(MAX_ASKED) | 1;
        let new_sites: BTreeSet<String> = new_sites.into_iter().step_by(step).collect();
        let mut hosts = Vec::new();
        for (at, reply) in self.parties.ask_all(Phase::Installed, |_| Request::Inspect(new_sites.clone())) {
            // `status` reports the others.
            if let Reply::Inspection(inspection) = reply
                && !self.parties.get(at).has_edits
            {
                hosts.push((self.parties.get(at).name.clone(), inspection));
            }
        }

        let certificates = differing(&hosts, |it| &it.certificates);
        if !certificates.is_empty() {
            let note = format!("not shared, and different between the hosts: {}", words::some(&certificates));
            locked(self.report).notes.push(note);
        }

        let files = differing(&hosts, |it| &it.files);
        if let Some(first) = files.first() {
            let remedy = self.host.scope.directory_for(first).map_or(
                "move them into a shared path".into(),
                |directory| {
                    let paths = self.host.scope.paths.iter().map(PathBuf::as_path).chain([directory]);
                    let options = String::from_iter(paths.map(|it| format!(" --path {}", words::quoted(it))));
                    format!("repeat `files trust` on each host with{options}")
                },
            );
            return Err(format!(
                "the hosts have the pushed files, but nginx has also loaded files that differ and are not shared: {}\nto share \
                 them, {remedy}; if they are meant to differ, list them in files.ignore",
                words::some(&files)
            ));
        }
        compare_codes(&hosts, &new_sites)
    }
}

/// The files whose contents any host lacks. Their names may differ.
fn differing(
    hosts: &[(String, Inspection)],
    files: impl Fn(&Inspection) -> &BTreeMap<PathBuf, u64>,
) -> BTreeSet<&PathBuf> {
    let digests: Vec<BTreeSet<&u64>> = hosts.iter().map(|(_, it)| files(it).values().collect()).collect();
    let all = hosts.iter().flat_map(|(_, it)| files(it));
    all.filter(|(_, digest)| digests.iter().any(|of_host| !of_host.contains(digest)))
        .map(|(file, _)| file)
        .collect()
}

fn compare_codes(hosts: &[(String, Inspection)], sites: &BTreeSet<String>) -> Result<()> {
    let codes =
        |site: &str| Vec::from_iter(hosts.iter().filter_map(|(name, it)| Some((name, *it.codes.get(site)?))));
    let differing: Vec<&String> =
        sites.iter().filter(|site| codes(site).array_windows().any(|[a, b]| a.1 != b.1)).collect();
    let Some(first) = differing.first() else { return Ok(()) };

    let answers: Vec<String> = codes(first).iter().map(|(name, code)| format!("{code} on {name}")).collect();
    Err(format!(
        "the hosts have the pushed files, but answer differently for {}: {}\nif its pages are outside the shared paths, copy them, or \
         add their directory with `files trust --path`",
        and_more(first, differing.len()),
        answers.join(", ")
    ))
}
