//! Finds the differences between this host and those that it trusts. Each host only reports its own side.
//!
//! No remedy may remove a site that clients get. So they advise `files restore`, which refuses that, and a push only where it is
//! known to be harmless.

use crate::catch_up::Newest;
use crate::host::{Host, Member, locked};
use crate::message::Heads;
use crate::scope::is_certbots;
use crate::store::Notes;
use crate::watch::{self, Answer, Memory};
use crate::{Result, words};
use haclusterd_proto::problem::{Problem, ProblemKind};
use std::path::Path;

/// What a round has found out.
pub(crate) struct Facts<'a> {
    pub answers: &'a [(String, Answer)],
    /// The answers that compare with this host's versions.
    pub others: &'a [(&'a str, &'a Heads)],
    pub forks: Vec<(&'a str, &'a Path)>,
    pub newest: Newest,
    pub notes: Notes,
}

/// Forgets the notes that no longer hold. `is_cleared`: the operator accepts the hosts that do not trust this one.
pub(crate) fn review(notes: &mut Notes, host: &Host, answers: &[(String, Answer)], is_cleared: bool) {
    let memory = locked(host.memory);
    let answer = |name: &str| answers.iter().find(|it| it.0 == name).map(|it| &it.1);
    let certificates = memory.disks.iter().find(|(path, _)| is_certbots(path));
    notes.unsent_to.retain(|name| {
        let Some((path, own)) = certificates else { return false };
        match answer(name) {
            Some(Answer::Heads(heads)) => heads
                .paths
                .get(path)
                .is_some_and(|head| !head.includes_yours || (own.edits.is_some() && head.disk != own.digest)),
            Some(_) => true,
            None => name == host.name && own.edits.is_some(),
        }
    });

    notes.untrusting.retain(|name| answer(name).is_some_and(|it| !matches!(it, Answer::Heads(_))));
    for (name, answer) in answers {
        if is_cleared && matches!(answer, Answer::Untrusting) {
            notes.untrusting.insert(name.clone());
        }
    }
}

pub(crate) fn find(host: &Host, facts: &Facts) -> Result<Vec<Problem>> {
    let (node, memory, mut problems) = (host.name, locked(host.memory).clone(), Vec::new());
    let is_running = |name: &&String| {
        facts.answers.iter().any(|(other, it)| other == *name && !matches!(it, Answer::None))
    };
    let unsent: Vec<&str> = facts.notes.unsent_to.iter().filter(is_running).map(String::as_str).collect();
    if !unsent.is_empty() {
        problems.push(ProblemKind::RenewalUnsent { node, others: &unsent.join(", ") }.into());
    }

    let is_missed = |path: &Path, id| memory.version(path).is_none_or(|own| !own.includes(id));
    let missed = facts.newest.iter().find(|(path, (_, id))| is_missed(path, id));
    if let (Some((_, (ahead, _))), Some(stuck)) = (missed, &memory.stuck) {
        let restore = &words::restore(&stuck.obstacle.files);
        problems.push(ProblemKind::FilesOutdated { node, ahead, why: &stuck.obstacle.why, restore }.into());
    }
    // Both sides would report it.
    if let Some((other, path)) = facts.forks.iter().find(|(other, _)| node < *other) {
        problems.push(ProblemKind::FilesForked { node, other, path }.into());
    }

    // An upgrade waits until `status` is OK, and no push could end a difference meanwhile.
    if facts.answers.iter().any(|(_, answer)| matches!(answer, Answer::Old)) {
        return Ok(problems);
    }

    for (other, answer) in facts.answers {
        match answer {
            Answer::Untrusting if !facts.notes.untrusting.contains(other) => {
                problems.push(ProblemKind::FilesOneWay { node, other }.into());
            }
            // A daemon that has just started has not read its paths.
            Answer::Heads(heads) if !heads.paths.is_empty() => {
                let unshared: Vec<_> =
                    host.scope.paths.iter().filter(|it| !heads.paths.contains_key(*it)).collect();
                if !unshared.is_empty() {
                    problems.push(
                        ProblemKind::FilesOtherPaths { node, other, paths: &words::some(unshared) }.into(),
                    );
                }
            }
            _ => {}
        }
    }
    problems.extend(difference(host, &memory, facts)?);
    Ok(problems)
}

/// Edits that another host lacks, or equal files that the hosts have not all loaded. Hosts in standby are not compared.
fn difference(host: &Host, memory: &Memory, facts: &Facts) -> Result<Option<Problem>> {
    let differs = |heads: &Heads, path: &Path| {
        heads.paths.get(path).is_some_and(|it| it.disk != memory.disks[path].digest)
    };
    let has_loaded_other =
        |heads: &Heads| heads.loaded.zip(memory.loaded).is_some_and(|(theirs, own)| theirs != own);
    let is_equal = |heads: &Heads| memory.disks.keys().all(|path| !differs(heads, path));
    if facts.others.iter().all(|(_, heads)| is_equal(heads) && !has_loaded_other(heads)) {
        return Ok(None);
    }

    let (node, members) = (host.name, host.cluster.members()?);
    let is = |name: &str, test: fn(&Member) -> bool| members.iter().any(|it| it.name == name && test(it));
    if is(node, |it| it.is_in_standby) {
        return Ok(None);
    }
    let others = || facts.others.iter().filter(|(name, _)| !is(name, |it| it.is_in_standby));

    let mut edited = Vec::new();
    for (path, disk) in &memory.disks {
        let Some((other, _)) = others().find(|(_, heads)| differs(heads, path)) else { continue };
        let Some(edits) = &disk.edits else { continue };
        if memory.version(path).is_some() {
            edited.push(edits.as_str());
        } else if !facts.newest.contains_key(path) {
            return Ok(Some(ProblemKind::FilesUnpushed { node, other, path }.into()));
        }
    }
    if !edited.is_empty() {
        let is_live = is(node, |it| it.owns_vip) && watch::is_push_harmless(host);
        return Ok(Some(ProblemKind::FilesEdited { node, files: &edited.join(", "), is_live }.into()));
    }

    let other = others().find(|(other, heads)| node < *other && has_loaded_other(heads));
    let other = other.filter(|_| others().all(|(_, heads)| is_equal(heads)));
    Ok(other.map(|(other, _)| ProblemKind::FilesNotLoaded { node, other }.into()))
}
