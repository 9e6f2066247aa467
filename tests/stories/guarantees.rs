//! Guarantees 2 to 7. They only look at the simulated disks, at what nginx serves, at the history, and at what was printed.

use crate::admin;
use crate::daemon::STORE;
use crate::machine::{CERTBOT, CHECKED_SITE, Configuration, Files, Node, PATHS};
use crate::story::is_ok;
use crate::world::{Command, Fault, Fuse, World};
use haclusterd_proto::files::{Occasion, PushOptions, PushReport, StepState};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

type Seen = BTreeSet<&'static str>;

const DIFFERENT_FILES: &str = "guarantee 2: hosts have different files";
const DIFFERENT_LOADS: &str = "guarantee 2: hosts have loaded different files";
const DONE: &str = "guarantee 3: a push has succeeded";
const RESTORED: &str = "guarantee 3: a restore has succeeded";
const COPIED: &str = "guarantee 4: an edit was replaced";
const UNDONE: &str = "guarantee 4: the printed command has taken a push back";
const ADVISED: &str = "guarantee 5: advice has changed the owner's files";
const PUSHED_PAST_EDITS: &str = "guarantee 6: a push has passed another host's edits";
const RENEWED_PAST_EDITS: &str = "guarantee 6: a renewal has passed another host's edits";
const TAKEN_BACK: &str = "guarantee 7: a push was taken back";
const SUPERSEDED: &str = "guarantee 7: a push was taken back while a host was lost";
const CHECK_FAILED: &str = "guarantee 7: a check has stopped a push to a service with commands";
const INTERRUPTED: &str = "guarantee 7: a daemon has died during a change";
pub const SITUATIONS: &[&str] = &[
    DIFFERENT_FILES,
    DIFFERENT_LOADS,
    DONE,
    RESTORED,
    COPIED,
    UNDONE,
    ADVISED,
    PUSHED_PAST_EDITS,
    RENEWED_PAST_EDITS,
    TAKEN_BACK,
    SUPERSEDED,
    CHECK_FAILED,
    INTERRUPTED,
];

/// Guarantee 2: at rest, two hosts have the same files and have loaded them, or a problem names one of the hosts.
pub fn ok_means_equal(world: &World, seen: &mut Seen) {
    let mut world = world.clone();
    let problems = world.rest();
    for (a, b) in
        world.all().flat_map(|a| world.reached(a).into_iter().map(move |b| (a, b))).filter(|(a, b)| a < b)
    {
        let (one, other) = (world.get(a), world.get(b));
        let scopes = [&one.scope, &other.scope];
        if one.files.compared(&scopes) != other.files.compared(&scopes) {
            seen.insert(DIFFERENT_FILES);
            let names_one = problems.iter().any(|(at, it)| {
                world.reaches(a, *at) && (it.text.contains(&one.name) || it.text.contains(&other.name))
            });
            assert!(
                names_one,
                "guarantee 2: h{a} and h{b} have different files, but status says {problems:#?}"
            );
        } else if world.known_load(a).zip(world.known_load(b)).is_some_and(|(one, other)| one != other) {
            seen.insert(DIFFERENT_LOADS);
            assert!(
                problems.iter().any(|(at, _)| world.reaches(a, *at)),
                "guarantee 2: h{a} and h{b} have loaded different files"
            );
        }
    }
}

/// One command, or one round of a daemon.
pub struct Step<'a> {
    pub before: &'a World,
    /// A daemon that has died runs again.
    pub after: &'a World,
    pub command: Option<(usize, &'a Command, &'a PushReport)>,
    pub is_advised: bool,
    pub struck: Option<Fuse>,
}

impl Step<'_> {
    pub fn check(&self, seen: &mut Seen) {
        for at in self.after.all() {
            self.nothing_is_lost(at, seen);
            self.version_is_whole(at, seen);
        }
        self.only_a_failed_test_reverts();
        if self.is_advised {
            self.advice_removes_no_site(seen);
        }

        match self.command {
            Some((at, Command::Push(options), _)) if options.dry_run => {
                let is_same = |at| {
                    self.before.get(at).files == self.after.get(at).files
                        && self.before.versions(at) == self.after.versions(at)
                };
                assert!(self.after.all().all(is_same), "a dry run on h{at} has changed files");
            }
            Some((at, Command::Push(options), report)) => {
                self.idle_renewal_changes_nothing(at, options);
                self.certificate_keeps_its_renewal(at, options);
                self.no_check_begins_to_fail(options, report, seen);
                self.push_is_done(at, options, report, seen);
                self.printed_command_takes_it_back(at, report, seen);
                self.edits_stop_no_push(at, options, seen);
                self.failed_push_is_taken_back(at, options, report, seen);
            }
            Some((at, Command::Restore(options), report)) if options.files.is_empty() => {
                self.restore_is_done(at, report, seen)
            }
            _ => {}
        }
    }

    /// Guarantee 7
    fn no_check_begins_to_fail(&self, options: &PushOptions, report: &PushReport, seen: &mut Seen) {
        if !self.before.has_commands || options.force || self.struck.is_some() {
            return;
        }

        if admin::printed(report).contains("the check now fails") {
            seen.insert(CHECK_FAILED);
        }
        let passes = |world: &World, at| {
            world.get(at).loaded.as_ref().and_then(|it| it.get(CHECKED_SITE)).is_some_and(|site| site.works)
        };
        for at in self.after.all().filter(|at| is_ok(report) && passes(self.before, *at)) {
            assert!(passes(self.after, at), "guarantee 7: the push has broken the check of h{at}");
        }
    }

    /// certbot's timer pushes twice a day, whatever unfinished edits the hosts have.
    fn idle_renewal_changes_nothing(&self, pusher: usize, options: &PushOptions) {
        let is_current = self.before.all().all(|at| self.before.versions(at) == self.before.versions(pusher));
        let has_news = self.before.versions(pusher).is_empty()
            || self.before.edits(pusher).iter().any(|(root, _)| *root == CERTBOT);
        if is_renewal(options) && is_current && !has_news && self.struck.is_none() {
            for at in self.after.all() {
                let (before, after) = (self.before.get(at), self.after.get(at));
                assert!(
                    before.files == after.files && before.loaded == after.loaded,
                    "an idle renewal has changed h{at}"
                );
            }
        }
    }

    /// Guarantee 4: no `status` shows that a host has lost that file, so its loss must not spread.
    fn certificate_keeps_its_renewal(&self, pusher: usize, options: &PushOptions) {
        let was_newest = self
            .before
            .reached(pusher)
            .iter()
            .all(|at| self.before.versions(*at) == self.before.versions(pusher));
        let has = |world: &World, name| world.pushed(pusher).get(CERTBOT, name).is_some();
        if !options.undo
            && was_newest
            && has(self.before, "renewal/shop.conf")
            && has(self.after, "live/shop")
        {
            assert!(
                has(self.after, "renewal/shop.conf"),
                "guarantee 4: the certificate will not be renewed again"
            );
        }
    }

    fn has_died(&self, at: usize) -> bool {
        self.struck.is_some_and(|fuse| fuse.host == at && fuse.fault != Fault::IsCutOff)
    }

    fn assert_loaded(&self, at: usize) {
        let machine = self.after.get(at);
        let on_disk = machine.files.configuration(&machine.name).ok();
        assert!(
            machine.loaded.is_none() || machine.loaded == on_disk,
            "guarantee 3: h{at} has not loaded its files"
        );
    }

    /// Guarantee 3
    fn push_is_done(&self, pusher: usize, options: &PushOptions, report: &PushReport, seen: &mut Seen) {
        if !is_ok(report) || self.has_died(pusher) {
            return;
        }

        seen.insert(DONE);
        let is_sent = |root: &str| report.paths.iter().any(|it| it.path == Path::new(root));
        let edits = self.before.edits(pusher).into_iter().filter(|(root, _)| is_sent(root) && !options.undo);
        let edits: Vec<_> = edits.collect();
        // A host that was cut off meanwhile still runs.
        let is_down = |at| {
            report.steps.iter().any(|it| it.host == format!("h{at}") && it.text.starts_with("is down"))
                && self.struck.is_some()
        };
        for at in self.before.reached(pusher).into_iter().filter(|at| !self.has_died(*at) && !is_down(*at)) {
            for path in PATHS.into_iter().filter(|root| is_sent(root)).map(Path::new) {
                assert_eq!(
                    self.after.versions(at).get(path),
                    self.after.versions(pusher).get(path),
                    "guarantee 3: h{at} lacks the version"
                );
            }
            for (root, name) in edits
                .iter()
                .filter(|(root, name)| !self.after.get(at).scope.belongs_to_host(Path::new(root), name))
            {
                // A file that was removed before this host has got it is that host's own.
                if self.before.pushed(at).get(root, name).is_none()
                    && self.before.get(pusher).files.get(root, name).is_none()
                {
                    continue;
                }
                let file = |world: &World, at| {
                    world.get(at).files.get(root, name).filter(|it| it.text.is_some()).cloned()
                };
                assert_eq!(
                    file(self.after, at),
                    file(self.before, pusher),
                    "guarantee 3: h{at} lacks {root}/{name}"
                );
            }
            if !is_renewal(options)
                || !edits.is_empty() && self.before.versions(at) != self.after.versions(at)
            {
                self.assert_loaded(at);
            }
        }
    }

    /// Guarantee 3
    fn restore_is_done(&self, at: usize, report: &PushReport, seen: &mut Seen) {
        if !is_ok(report) || self.struck.is_some() {
            return;
        }

        seen.insert(RESTORED);
        let own = self.after.versions(at);
        let edits = self.after.edits(at);
        assert!(
            edits.iter().all(|(root, _)| !own.contains_key(Path::new(root))),
            "guarantee 3: h{at} still has {edits:?}"
        );
        for (path, version) in self.after.reached(at).into_iter().flat_map(|other| self.after.versions(other))
        {
            assert!(
                own.get(&path).is_some_and(|own| own.includes(version.id())),
                "guarantee 3: h{at} lacks a version of {path:?}"
            );
        }
        self.assert_loaded(at);
    }

    /// Guarantee 4: each replaced file is in the host's history, or in a copy whose command was printed, with its mode.
    fn nothing_is_lost(&self, at: usize, seen: &mut Seen) {
        let (before, after) = (self.before.get(at), self.after.get(at));
        let printed =
            self.command.map(|it| admin::printed(it.2)).unwrap_or_default() + &after.events.concat();
        for root in PATHS.map(Path::new) {
            for (name, node) in before.files.0.get(root).into_iter().flatten() {
                if node.text.is_none()
                    || after.files.get(root, name) == Some(node)
                    || self.is_in_history(at, root, name, node)
                {
                    continue;
                }

                seen.insert(COPIED);
                let is_copy = |copy: &&PathBuf| {
                    copy.starts_with(STORE)
                        && copy.ends_with(root.strip_prefix("/").unwrap())
                        && after.files.get(copy, name) == Some(node)
                };
                let copy = after.files.0.keys().rfind(is_copy);
                assert!(copy.is_some(), "guarantee 4: h{at} has lost {root:?} {name}");
                let is_printed = after
                    .files
                    .0
                    .keys()
                    .filter(is_copy)
                    .any(|copy| printed.contains(&format!("{}/. {}", copy.display(), root.display())));
                assert!(
                    is_printed || self.has_died(at),
                    "guarantee 4: no command brings {root:?} {name} back to h{at}"
                );
            }
        }
    }

    fn is_in_history(&self, at: usize, root: &Path, name: &str, node: &Node) -> bool {
        let records = self.after.history(at).remove(root).unwrap_or_default();
        records
            .iter()
            .rev()
            .any(|record| self.after.trees(at, [(root, &record.tree)]).get(root, name) == Some(node))
    }

    /// Guarantee 4
    fn printed_command_takes_it_back(&self, at: usize, report: &PushReport, seen: &mut Seen) {
        let was_newest = self
            .before
            .reached(at)
            .iter()
            .all(|other| self.before.versions(*other) == self.before.versions(at));
        if !is_ok(report) || self.struck.is_some() || !was_newest {
            return;
        }

        let scope = self.before.get(at).scope.clone();
        let (old, new) = (self.before.pushed(at), self.after.pushed(at));
        let is_kept = |files: &Files| {
            old.compared(&[&scope]).iter().all(|((root, name), node)| files.get(root, name) == Some(node))
        };
        if is_kept(&new) {
            return;
        }

        let command =
            report.notes.iter().find_map(|note| admin::parse(note.strip_prefix("to take this back: ")?));
        let world = self.after.clone();
        let undone =
            world.run(at, &admin::forced(&command.expect("guarantee 4: the push has printed no way back")));
        if is_ok(&undone) {
            seen.insert(UNDONE);
            assert!(
                is_kept(&world.pushed(at)),
                "guarantee 4: the printed command has not brought the files back"
            );
        } else {
            // The old files may need what other paths no longer have.
            let text = admin::printed(&undone);
            assert!(
                text.contains("nginx refuses")
                    || text.contains("has edit")
                    || text.contains("answer differently"),
                "guarantee 4: the printed command fails: {text}"
            );
        }
    }

    /// Guarantee 5. A site may go if an earlier push has removed it, or if no disk has it. With commands, only the check protects one.
    fn advice_removes_no_site(&self, seen: &mut Seen) {
        let owner = self.before.owner;
        let (before, after) = (self.before.get(owner), self.after.get(owner));
        if self.struck.is_some_and(|fuse| fuse.host == owner) {
            return;
        }
        if before.files != after.files {
            seen.insert(ADVISED);
        }

        let has = |files: &Files, label: &str| {
            let file = format!("/{}.conf", label.trim_end_matches(":443"));
            files.compared(&[]).keys().any(|(_, name)| name.ends_with(&file))
        };
        let is_known = |label: &str| !self.before.has_commands || label == CHECKED_SITE;
        for (label, _) in before.loaded.iter().flatten().filter(|(label, site)| site.works && is_known(label))
        {
            let is_served = after.loaded.as_ref().is_some_and(|sites| sites.contains_key(label));
            let is_nowhere =
                self.before.reached(owner).iter().all(|at| !has(&self.before.get(*at).files, label));
            let own = self.before.versions(owner);
            let is_later = |at: &usize| {
                own.iter().any(|(path, own)| {
                    self.before.versions(*at).get(path).is_some_and(|it| it != own && it.includes(own.id()))
                })
            };
            let was_removed = has(&self.before.pushed(owner), label)
                && self.before.all().filter(is_later).any(|at| !has(&self.before.pushed(at), label));
            let is_taken_back =
                self.after.failures.borrow().iter().any(|(at, loaded)| *at == owner && loaded.is_some())
                    && before.is_touched;
            assert!(
                is_served || is_nowhere || was_removed || is_taken_back,
                "guarantee 5: clients have lost {label}"
            );
        }
    }

    /// Guarantee 6: if a sound push only adds or changes files that no other host has edited, all hosts without edits get it.
    fn edits_stop_no_push(&self, pusher: usize, options: &PushOptions, seen: &mut Seen) {
        let (before, hosts) = (self.before, self.before.reached(pusher));
        let is_sent =
            |root: &str| options.paths.is_empty() || options.paths.iter().any(|it| it == Path::new(root));
        let own = before.get(pusher);
        let edits: Vec<_> = before.edits(pusher).into_iter().filter(|(root, _)| is_sent(root)).collect();
        let is_plain = |(root, name): &(&str, String)| {
            own.files.get(root, name).is_some_and(|it| it.text.is_some())
                && before.pushed(pusher).get(root, name).is_none_or(|it| it.text.is_some())
        };
        let is_current =
            |at: &usize| before.versions(*at) == before.versions(pusher) || before.versions(*at).is_empty();
        if options.undo
            || options.overwrite
            || self.struck.is_some()
            || edits.is_empty()
            || !edits.iter().all(is_plain)
            || before.versions(pusher).len() < PATHS.len()
            || !hosts.iter().all(is_current)
        {
            return;
        }

        let mut files = before.pushed(pusher);
        for (root, name) in &edits {
            files.put(root, name, own.files.get(root, name).unwrap().clone());
        }
        let works = |sites: Configuration| {
            sites.values().all(|site| site.works)
                && own.loaded.iter().flatten().all(|(label, _)| sites.contains_key(label))
        };
        let is_sound = hosts.iter().all(|at| files.configuration(&format!("h{at}")).is_ok_and(works));
        let others = || hosts.iter().filter(|at| **at != pusher);
        let has_conflict = others().any(|at| {
            !before.versions(*at).is_empty()
                && before.edits(*at).iter().any(|(root, name)| {
                    edits
                        .iter()
                        .any(|it| it.0 == *root && (it.1.starts_with(name) || name.starts_with(&it.1)))
                })
        });
        if !is_sound
            || (has_conflict && !is_renewal(options))
            || PATHS.iter().any(|root| is_sent(root) && own.files.get(root, ".").is_none())
        {
            return;
        }

        for at in others().filter(|at| before.is_clean(**at)) {
            if others().any(|other| !before.edits(*other).is_empty()) {
                seen.insert(if is_renewal(options) { RENEWED_PAST_EDITS } else { PUSHED_PAST_EDITS });
            }
            for (root, name) in edits
                .iter()
                .filter(|(root, name)| !before.get(*at).scope.belongs_to_host(Path::new(root), name))
            {
                assert_eq!(
                    self.after.get(*at).files.get(root, name),
                    own.files.get(root, name),
                    "guarantee 6: h{at} has not got {root}/{name}"
                );
            }
        }
    }

    /// Guarantee 7: no step of a daemon, whole or interrupted, makes an edit. nginx runs what it ran before, the disk, or the version.
    fn version_is_whole(&self, at: usize, seen: &mut Seen) {
        let (before, after) = (self.before.get(at), self.after.get(at));
        if after.events.iter().any(|event| event.contains("was interrupted")) {
            seen.insert(INTERRUPTED);
        }

        let restores_some = matches!(self.command, Some((host, Command::Restore(options), _)) if host == at && !options.files.is_empty());
        let earlier = self.before.edits(at);
        for edit @ (root, name) in &self.after.edits(at) {
            let is_as_before =
                earlier.contains(edit) && before.files.get(root, name) == after.files.get(root, name);
            assert!(is_as_before || restores_some, "guarantee 7: h{at} has half of a version: {root}/{name}");
        }
        if before.loaded == after.loaded || after.loaded.is_none() {
            return;
        }

        let mut pushed = after.files.clone();
        pushed.0.extend(self.after.pushed(at).0);
        let [on_disk, of_version] =
            [&after.files, &pushed].map(|files| files.configuration(&after.name).ok());
        // If the files from before fail their test, nginx cannot return to them.
        assert!(
            after.loaded == on_disk || after.loaded == of_version || of_version.is_none(),
            "guarantee 7: h{at} runs neither its files nor its version"
        );

        let has_booted = self.struck.is_some_and(|fuse| fuse.host == at && fuse.fault == Fault::PowerFails);
        let has_failed = self.after.failures.borrow().contains(&(at, after.loaded.clone()));
        let has_no_way_back = self.before.versions(at).len() < PATHS.len()
            || of_version.is_none()
            || after.loaded == of_version;
        assert!(
            !has_failed || has_booted || has_no_way_back,
            "guarantee 7: h{at} runs files that have failed their test"
        );
    }

    /// Guarantee 7
    fn only_a_failed_test_reverts(&self) {
        let reverts = |world: &World| {
            let records = world.all().flat_map(|at| world.history(at).into_values().flatten());
            BTreeSet::from_iter(records.filter(|it| it.origin.occasion == Occasion::Revert).map(|it| it.id))
        };
        let steps = self.command.map_or(&[][..], |it| &it.2.steps);
        let is_reverted = steps.iter().any(|step| step.state == StepState::Restored)
            || !reverts(self.after).is_subset(&reverts(self.before));
        let has_failed =
            steps.iter().any(|step| step.state == StepState::Failed && !step.text.contains("lost"));
        assert!(!is_reverted || has_failed, "guarantee 7: a push that has passed was reverted");

        for at in self.after.all() {
            let new = self.after.versions(at);
            let is_kept = self
                .before
                .versions(at)
                .iter()
                .all(|(path, old)| new.get(path).is_some_and(|it| it.includes(old.id())));
            assert!(is_kept, "guarantee 7: h{at} has gone back to an earlier version");
        }
    }

    /// Guarantee 7: a push that has failed on a host without edits is on no host in the end, not on one that was lost either.
    fn failed_push_is_taken_back(
        &self,
        pusher: usize,
        options: &PushOptions,
        report: &PushReport,
        seen: &mut Seen,
    ) {
        let (before, failures) = (self.before, self.after.failures.borrow());
        let is_current = before.all().all(|at| before.versions(at) == before.versions(pusher));
        let is_judge = |at: usize| {
            at != pusher
                && before.is_clean(at)
                && before.get(at).files.configuration(&format!("h{at}")).is_ok()
                && self.struck.is_none_or(|fuse| fuse.host != at)
        };
        if !is_current
            || !failures.iter().any(|(at, _)| is_judge(*at))
            || self.struck.is_some_and(|fuse| fuse.host == pusher)
            || options.overwrite
        {
            return;
        }

        seen.insert(if self.struck.is_some() { SUPERSEDED } else { TAKEN_BACK });
        assert!(!is_ok(report), "guarantee 3: a push that has failed exits with 0");
        let mut world = self.after.clone();
        world.all().for_each(|at| world.change(at).side = 0);
        let problems = world.rest();
        for at in world.all().filter(|at| before.is_clean(*at) && before.get(*at).is_running) {
            // A host does not return by itself to files that break a site there. It reports that.
            let old = before.pushed(at).configuration(&format!("h{at}"));
            let is_reported = problems.iter().any(|(host, it)| *host == at && it.code == "files_outdated");
            if is_reported && !old.is_ok_and(|sites| sites.values().all(|site| site.works)) {
                continue;
            }
            assert_eq!(
                world.pushed(at),
                before.pushed(at),
                "guarantee 7: h{at} has a version that has failed"
            );
        }
    }
}

fn is_renewal(options: &PushOptions) -> bool {
    !options.undo && !options.overwrite && options.paths == [Path::new(CERTBOT)]
}
