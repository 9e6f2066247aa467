//! Sends this host's edits, or an earlier version, to all hosts that it trusts.
//!
//! 1. The hosts are reserved in the order of their names, so that two pushes follow each other.
//! 2. The next version is the newest one with this host's edits. Each host says whether it would accept that.
//! 3. All hosts ask their sites. Then one after the other installs the version. Those without a VIP go first, so clients normally
//!    never see a version that fails.
//! 4. After a failure, the earlier hosts restore their files. But a host whose own edits may be the cause is only left out, like
//!    one that is lost.
//!
//! A push goes on if its command is interrupted. If the pushing daemon dies, the hosts that have installed the version keep it, and the
//! others catch up. Each path has its own versions, so a renewal does not send unfinished edits of `/etc/nginx`.

mod inspect;
mod parties;
mod prepare;

use crate::host::{Host, Unreached, locked};
use crate::message::{Blame, Failed, Offer, Reply, Request};
use crate::plan::{self, Plan};
use crate::scope::{is_bookkeeping, is_certbots};
use crate::store::Store;
use crate::tree::{Contents, full};
use crate::words::{self, UNCHANGED};
use crate::{Result, watch};
use haclusterd_proto::files::{PushOptions, PushReport, PushResult, StepState};
use parties::{Parties, Phase};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Mutex;

/// Carries out `files push` or `files undo`. The report grows meanwhile, and gets its result at the end.
pub fn run(host: &Host, options: &PushOptions, report: &Mutex<PushReport>) {
    let paths = if options.paths.is_empty() { &host.scope.paths } else { &options.paths };
    let is_renewal = !options.undo && !options.overwrite && paths.iter().all(|path| is_certbots(path));
    let parties = Parties::new(host, report, is_renewal);
    let mut push =
        Push { host, options, report, is_renewal, parties, plans: Vec::new(), contents: Contents::new() };

    let result = push.steps();
    if let Err(why) = &result
        && !options.dry_run
    {
        let reasons = push.parties.reasons().iter().chain([why]).map(|it| it.replace('\n', "; "));
        let event = format!("`haclusterd {}` has failed on {}", options.command(), host.name);
        host.cluster.note(true, &format!("{event}: {}", Vec::from_iter(reasons).join("; ")));
    }
    if is_renewal && !options.dry_run {
        push.note_renewal();
    }

    // The next command must find the new version.
    drop(push);
    locked(report).result = Some(PushResult { ok: result.is_ok(), text: result.err().unwrap_or_default() });
}

struct Push<'a> {
    host: &'a Host<'a>,
    options: &'a PushOptions,
    report: &'a Mutex<PushReport>,
    /// Only certbot's path is pushed. No other host can stop that, except by a failed test.
    is_renewal: bool,
    parties: Parties<'a>,
    plans: Vec<Plan>,
    contents: Contents,
}

impl Push<'_> {
    fn steps(&mut self) -> Result<()> {
        self.options.paths.iter().try_for_each(|path| self.host.check_path(path))?;
        self.parties.gather()?;
        let lineages = self.prepare().map_err(|why| format!("{UNCHANGED}: {why}"))?;
        locked(self.report).paths = self.plans.iter().map(|plan| plan.changes.clone()).collect();

        self.offer(&lineages)?;
        self.parties.put_owners_last();
        let sites = self.compared_sites().or_else(|| self.running_sites());
        if self.options.dry_run {
            for at in self.parties.in_phase(Phase::Waiting) {
                self.parties.step(at, StepState::WouldAccept, "would accept it");
            }
            return self.parties.check_complete();
        }

        let own_name = self.host.name;
        self.parties
            .ask_all(Phase::Waiting, |it| Request::Prepare(sites.clone().filter(|_| it.name == own_name)));
        let new_sites = self.install()?;
        self.note_way_back();

        let inspected = if self.is_renewal { Ok(()) } else { self.inspect(new_sites) };
        self.parties.check_complete().and(inspected)
    }

    /// Asks all hosts whether they would accept the new versions.
    fn offer(&mut self, lineages: &prepare::Lineages) -> Result<()> {
        let PushOptions { overwrite, force, .. } = *self.options;
        for (path, lineage) in lineages.iter().filter(|_| !overwrite) {
            for (name, _) in &lineage.forks {
                let advice = format!(
                    "compare with `haclusterd files diff {name}`; then run `haclusterd files push --overwrite` on the host with the \
                     right files"
                );
                let why = format!("has got another push of {}, which this host has missed", path.display());
                self.parties.refuse_by_name(name, &why, &advice);
            }
        }

        let trees: Vec<_> = self.plans.iter().map(|plan| plan.outline.clone()).collect();
        let offer = Offer { trees, overwrite, force, is_renewal: self.is_renewal, foreign: BTreeSet::new() };
        let replies = self.parties.ask_all(Phase::Waiting, |party| {
            let forked =
                lineages.iter().filter(|(_, it)| it.forks.iter().any(|(name, _)| *name == party.name));
            Request::Offer(Offer { foreign: forked.map(|(path, _)| path.clone()).collect(), ..offer.clone() })
        });

        for (at, reply) in replies {
            match reply {
                Reply::Wants { wanted, has_edits } => self.parties.accept(at, wanted, has_edits),
                Reply::Conflicts(files) => self.judge_conflicts(at, &files, lineages),
                Reply::Unreadable(why) => self.parties.leave_out(at, StepState::Skipped, &why),
                other => self.parties.miss(at, other.unexpected()),
            }
        }
        self.parties.check_refusals()
    }

    /// Only an edit of a file that this very push changes stops it.
    fn judge_conflicts(&mut self, at: usize, files: &[PathBuf], lineages: &prepare::Lineages) {
        let (party, list) = (self.parties.get(at), words::some(files));
        let name = party.name.clone();
        let is_pushed = |file: &PathBuf| {
            self.plans.iter().filter(|plan| party.ready.versions.contains_key(&plan.changes.path)).any(
                |plan| {
                    let mut names =
                        plan.changes.changed.iter().chain(&plan.changes.added).chain(&plan.changes.removed);
                    names.any(|name| full(&plan.changes.path, name).starts_with(file))
                },
            )
        };
        let is_first_push = lineages
            .iter()
            .any(|(path, it)| it.parent.is_none() && files.iter().any(|file| file.starts_with(path)));

        if is_first_push {
            let advice = format!(
                "compare with `haclusterd files diff {name}`; then run `haclusterd files push --overwrite` on the host with the right \
                 files"
            );
            self.parties.refuse(at, &format!("has other files: {list}"), &advice);
        } else if files.iter().any(is_pushed) {
            let restore = words::restore(files);
            let advice = format!(
                "compare with `haclusterd files diff {name}`; to drop its edits, run on {name}: `{restore}`"
            );
            self.parties.refuse(at, &format!("has edited the same files: {list}"), &advice);
        } else {
            let text = format!(
                "cannot catch up, because it has other files: {list}; run on {name}: `haclusterd files restore`"
            );
            self.parties.leave_out(at, StepState::Skipped, &text);
        }
    }

    /// The sites whose answers must not get worse on this host, whose files are the new ones already: those that any other has.
    /// Also reports those that the push removes.
    fn compared_sites(&self) -> Option<BTreeSet<String>> {
        let others =
            || self.parties.all().filter(|it| it.name != self.host.name && it.phase == Phase::Waiting);
        let before = others().filter_map(|it| it.ready.sites.clone()).reduce(|all, more| &all | &more)?;

        let own = self.parties.all().find(|it| it.name == self.host.name)?;
        let is_current =
            |path| others().all(|it| it.ready.versions.get(path) == own.ready.versions.get(path));
        let sends_all = !self.options.undo && !own.has_edits && self.host.scope.paths.iter().all(is_current);
        let unedited = others().filter(|it| !it.has_edits).filter_map(|it| it.ready.sites.clone());
        if let (Some(before), Some(after)) = (unedited.reduce(|all, more| &all & &more), &own.ready.sites)
            && sends_all
        {
            locked(self.report).removed_sites = before.difference(after).cloned().collect();
        }
        Some(before)
    }

    /// `None`: they are not known.
    fn running_sites(&self) -> Option<BTreeSet<String>> {
        let sites = self.host.service.running_sites();
        (!sites.is_empty()).then(|| sites.into_keys().collect())
    }

    /// Returns the sites that any host has got.
    fn install(&mut self) -> Result<BTreeSet<String>> {
        let (mut all_new_sites, mut may_have_spread) = (BTreeSet::new(), false);
        for at in self.parties.in_phase(Phase::Waiting) {
            let mut contents = self.contents.clone();
            contents.retain(|digest, _| self.parties.get(at).wanted.contains(digest));

            match self.parties.ask(at, Request::Install(contents)) {
                Ok(Reply::Installed { text, new_sites }) => {
                    all_new_sites.extend(new_sites);
                    self.parties.finish(at, &text);
                }
                Ok(Reply::Failed(failed)) if failed.blame == Blame::Host || self.lags(at) => {
                    self.parties.fail(
                        at,
                        &failed,
                        "; it goes without this push, because the cause may be in its own files",
                    );
                }
                Ok(Reply::Failed(failed)) => return Err(self.take_back(at, &failed, may_have_spread)),
                Ok(other) => self.parties.leave_out(at, StepState::Failed, &other.unexpected().to_string()),
                Err(Unreached::Refused(why)) => self.parties.leave_out(at, StepState::Failed, &why),
                Err(Unreached::Lost) => {
                    may_have_spread = true;
                    self.parties.lose(at);
                }
            }
        }
        Ok(all_new_sites)
    }

    /// Whether the host has missed a version of a path that this push does not bring. That may be why it fails.
    fn lags(&self, at: usize) -> bool {
        let number = |ready: &crate::message::Ready, path| ready.versions.get(path).map(|it| it.number);
        let mut paths =
            self.host.scope.paths.iter().filter(|path| self.plans.iter().all(|it| it.changes.path != **path));
        paths.any(|path| {
            self.parties.all().any(|it| number(&it.ready, path) > number(&self.parties.get(at).ready, path))
        })
    }

    /// Returns the result of the push. `may_have_spread`: a lost host may have the new versions.
    fn take_back(&mut self, at: usize, failed: &Failed, may_have_spread: bool) -> String {
        self.parties.fail(at, failed, "");
        let is_restored = self.parties.undo();
        if failed.blame == Blame::Answer {
            self.parties.note_refusal();
        }

        let mut advice = match failed.blame {
            Blame::Answer => {
                "; repair the files, or add --force if all hosts are meant to behave that way".into()
            }
            Blame::Removal => format!("; {}", plan::advice_on_removal(self.options)),
            Blame::Files | Blame::Host if self.options.undo => String::new(),
            Blame::Files | Blame::Host => {
                "; repair them, or drop them with `haclusterd files restore`".into()
            }
        };
        // All hosts would catch up with such a host. So the others record later versions with the old files.
        if may_have_spread || !is_restored {
            let reverts: Vec<_> = self.plans.iter().filter_map(|plan| plan.revert.clone()).collect();
            if reverts.is_empty() {
                advice = "; a host that was not restored may bring it back".into();
            }
            self.parties.tell_all(&Request::Supersede(reverts));
        }

        let edits = if self.options.undo {
            String::new()
        } else {
            format!(", and your edits stay on {}", self.host.name)
        };
        format!("the push was taken back{edits}{advice}")
    }

    /// Prints the command that brings back what the new versions have replaced.
    fn note_way_back(&self) {
        let has_earlier_version =
            |plan: &&Plan| plan.outline.records.last().is_some_and(|it| it.before.is_some());
        let mut changes: Vec<_> =
            self.plans.iter().filter(has_earlier_version).map(|it| &it.changes).collect();
        changes.retain(|it| {
            let replaces =
                !it.removed.is_empty() || it.changed.iter().any(|name| !is_bookkeeping(&it.path, name));
            replaces || (!it.is_empty() && !is_certbots(&it.path))
        });
        if changes.is_empty() || self.parties.in_phase(Phase::Installed).is_empty() {
            return;
        }

        let mut command = "haclusterd files undo".to_owned();
        if changes.iter().any(|it| is_certbots(&it.path)) {
            command.extend(changes.iter().map(|it| format!(" {}", words::quoted(&it.path))));
        }
        locked(self.report).notes.push(format!("to take this back: {command}"));
    }

    /// Remembers the running hosts that a renewed certificate has not reached, so that `status` reports them at once.
    fn note_renewal(&self) {
        let has_news = match self.plans.first() {
            Some(plan) => !plan.changes.is_empty(),
            None => watch::has_unpushed_certificates(self.host),
        };
        if has_news
            && self.parties.is_reserved()
            && let Err(why) = Store::open(self.host.disk)
                .and_then(|store| store.change_notes(|notes| notes.unsent_to = self.parties.unreached()))
        {
            self.host.cluster.note(true, &why);
        }
    }
}
