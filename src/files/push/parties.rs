//! The hosts that take part in a push, and what the report says about each.

use crate::Result;
use crate::host::{Host, Link, Member, Standing, Unreached, locked};
use crate::message::{Failed, Ready, Reply, Request};
use crate::receiver::Session;
use crate::tree::{Digest, List};
use crate::words::{self, UNCHANGED};
use haclusterd_proto::files::{PushReport, Step, StepState};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Mutex;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// It is reserved, and has not got the new version yet.
    Waiting,
    Installed,
    /// It runs, but does not get the new version, or has taken it back.
    Out,
    Down,
}

pub(super) struct Party<'a> {
    pub name: String,
    pub phase: Phase,
    pub ready: Ready,
    pub wanted: BTreeSet<Digest>,
    /// It keeps edits beside the new version.
    pub has_edits: bool,
    owns_vip: bool,
    /// `None`: it is this host, or cannot be reached.
    link: Option<Box<dyn Link + 'a>>,
}

pub(super) struct Parties<'a> {
    host: &'a Host<'a>,
    report: &'a Mutex<PushReport>,
    /// A host that refuses is only left out.
    is_renewal: bool,
    all: Vec<Party<'a>>,
    /// This host's side of the push.
    own: Session,
    is_reserved: bool,
    /// What to do about the first refusal. `None`: no host has refused.
    advice: Option<String>,
    /// What has gone wrong on the hosts, for the events.
    reasons: Vec<String>,
    /// When the last step ended.
    stepped_at: u64,
}

impl<'a> Parties<'a> {
    pub(super) fn new(host: &'a Host<'a>, report: &'a Mutex<PushReport>, is_renewal: bool) -> Parties<'a> {
        let (own, stepped_at) = (Session::new(host.name), host.cluster.now_ms());
        let (all, reasons) = (Vec::new(), Vec::new());
        Parties { host, report, is_renewal, all, own, is_reserved: false, advice: None, reasons, stepped_at }
    }

    /// Reserves all running trusted hosts, and asks for their versions.
    pub(super) fn gather(&mut self) -> Result<()> {
        for Member { name, standing, owns_vip, .. } in self.host.cluster.members()? {
            if standing == Standing::Untrusted {
                self.report(&name, StepState::Untrusted, "is not trusted here, and gets nothing");
                continue;
            }

            let (ready, wanted) = (Ready::default(), BTreeSet::new());
            self.all.push(Party {
                name,
                phase: Phase::Waiting,
                ready,
                wanted,
                has_edits: false,
                owns_vip,
                link: None,
            });
            let at = self.all.len() - 1;
            match standing {
                Standing::Down => self.set_down(at),
                Standing::Old => {
                    self.leave_out(
                        at,
                        StepState::Skipped,
                        "has the last release, and catches up after its upgrade",
                    );
                }
                Standing::Running | Standing::Untrusted => self.reserve(at)?,
            }
        }

        for (at, reply) in self.ask_all(Phase::Waiting, |_| Request::Describe) {
            match reply {
                Reply::Ready(ready) => self.all[at].ready = ready,
                other => self.miss(at, other.unexpected()),
            }
        }
        self.check_refusals()
    }

    fn reserve(&mut self, at: usize) -> Result<()> {
        let name = self.all[at].name.clone();
        if name != self.host.name {
            match self.host.cluster.open(&name) {
                Ok(link) => self.all[at].link = Some(link),
                Err(why) => {
                    self.miss(at, why);
                    return Ok(());
                }
            }
        }

        match self.ask(at, Request::Reserve) {
            Ok(Reply::Done) => self.is_reserved |= name == self.host.name,
            Ok(Reply::Busy) => {
                return Err(format!("{UNCHANGED}: {name} is busy with another push: try again"));
            }
            Ok(other) => self.miss(at, other.unexpected()),
            Err(why) => self.miss(at, why),
        }
        Ok(())
    }

    pub(super) fn is_reserved(&self) -> bool {
        self.is_reserved
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Party<'a>> {
        self.all.iter()
    }

    pub(super) fn get(&self, at: usize) -> &Party<'a> {
        &self.all[at]
    }

    pub(super) fn in_phase(&self, phase: Phase) -> Vec<usize> {
        (0..self.all.len()).filter(|at| self.all[*at].phase == phase).collect()
    }

    pub(super) fn links(&mut self) -> impl Iterator<Item = &mut Box<dyn Link + 'a>> {
        self.all.iter_mut().filter_map(|party| party.link.as_mut())
    }

    pub(super) fn reasons(&self) -> &[String] {
        &self.reasons
    }

    /// The running hosts that lack the new version.
    pub(super) fn unreached(&self) -> BTreeSet<String> {
        let lacking = self.all.iter().filter(|it| matches!(it.phase, Phase::Waiting | Phase::Out));
        lacking.map(|it| it.name.clone()).collect()
    }

    /// See [`Session::set_pushed`].
    pub(super) fn set_pushed(&mut self, lists: BTreeMap<PathBuf, List>) {
        self.own.set_pushed(lists);
    }

    /// See [`Session::note_refusal`].
    pub(super) fn note_refusal(&mut self) {
        self.reasons.extend(self.own.note_refusal(self.host).err());
    }

    /// Among equal hosts, this one comes last, because its edits are known to fit it.
    pub(super) fn put_owners_last(&mut self) {
        self.all.sort_by_key(|party| (party.owns_vip, party.name == self.host.name));
    }

    // Conversations.

    pub(super) fn ask(&mut self, at: usize, request: Request) -> Result<Reply, Unreached> {
        let party = &mut self.all[at];
        match &mut party.link {
            Some(link) => link.ask(request),
            None if party.name == self.host.name => self.own.answer(self.host, request).accepted(),
            None => Err(Unreached::Lost),
        }
    }

    /// Lets the hosts in this phase work at the same time.
    fn ask_at_once(
        &mut self,
        phase: Phase,
        request: impl Fn(&Party) -> Request,
    ) -> Vec<(usize, Result<Reply, Unreached>)> {
        let mut asked = self.in_phase(phase);
        for at in &asked {
            let request = request(&self.all[*at]);
            if let Some(link) = &mut self.all[*at].link {
                link.send(request);
            }
        }

        let mut replies = Vec::new();
        asked.sort_by_key(|at| self.all[*at].link.is_some());
        for at in asked {
            let reply = match &mut self.all[at].link {
                Some(link) => link.receive(),
                None => self.ask(at, request(&self.all[at])),
            };
            replies.push((at, reply));
        }
        replies.sort_by_key(|(at, _)| *at);
        replies
    }

    /// The same, but the hosts that do not reply drop out.
    pub(super) fn ask_all(
        &mut self,
        phase: Phase,
        request: impl Fn(&Party) -> Request,
    ) -> Vec<(usize, Reply)> {
        let mut replies = Vec::new();
        for (at, reply) in self.ask_at_once(phase, request) {
            match reply {
                Ok(reply) => replies.push((at, reply)),
                Err(why) if phase == Phase::Waiting => self.miss(at, why),
                Err(_) => {}
            }
        }
        replies
    }

    pub(super) fn tell_all(&mut self, request: &Request) {
        for phase in [Phase::Waiting, Phase::Out] {
            self.ask_at_once(phase, |_| request.clone());
        }
    }

    /// Returns true if all hosts that have installed the version have their earlier files again.
    pub(super) fn undo(&mut self) -> bool {
        let mut is_restored = true;
        for (at, reply) in self.ask_at_once(Phase::Installed, |_| Request::Undo) {
            self.all[at].phase = Phase::Out;
            match reply {
                Ok(_) => self.step(at, StepState::Restored, "restored"),
                Err(why) => {
                    self.leave_out(at, StepState::Failed, &format!("NOT RESTORED: {why}"));
                    is_restored = false;
                }
            }
        }
        is_restored
    }

    // What becomes of a host.

    pub(super) fn accept(&mut self, at: usize, wanted: BTreeSet<Digest>, has_edits: bool) {
        (self.all[at].wanted, self.all[at].has_edits) = (wanted, has_edits);
    }

    pub(super) fn finish(&mut self, at: usize, text: &str) {
        self.all[at].phase = Phase::Installed;
        self.step(at, StepState::Done, text);
    }

    /// The push goes on without this host, and ends with an error.
    pub(super) fn leave_out(&mut self, at: usize, state: StepState, text: &str) {
        self.all[at].phase = Phase::Out;
        self.reasons.push(format!("{}: {text}", self.all[at].name));
        self.step(at, state, text);
    }

    pub(super) fn fail(&mut self, at: usize, failed: &Failed, consequence: &str) {
        self.all[at].phase = Phase::Out;
        self.reasons.push(format!("{}: {}", self.all[at].name, failed.text));
        self.step(
            at,
            StepState::Failed,
            &words::extend(failed.whole.as_ref().unwrap_or(&failed.text), consequence),
        );
    }

    /// The host stops the push, unless that is a renewal. `advice` can be empty.
    pub(super) fn refuse(&mut self, at: usize, why: &str, advice: &str) {
        if self.is_renewal && self.all[at].name != self.host.name {
            let separator = if advice.is_empty() { "" } else { "; " };
            return self.leave_out(at, StepState::Skipped, &format!("{why}{separator}{advice}"));
        }
        self.leave_out(at, StepState::Refused, why);
        self.advice.get_or_insert_with(|| advice.into());
    }

    pub(super) fn refuse_by_name(&mut self, name: &str, why: &str, advice: &str) {
        if let Some(at) = self.all.iter().position(|it| it.name == name && it.phase == Phase::Waiting) {
            self.refuse(at, why, advice);
        }
    }

    /// The host has not answered as it should, before it has changed anything.
    pub(super) fn miss(&mut self, at: usize, why: Unreached) {
        match why {
            Unreached::Refused(why) => self.refuse(at, &why, ""),
            Unreached::Lost if self.host.cluster.has_failed(&self.all[at].name) => self.set_down(at),
            Unreached::Lost => self.lose(at),
        }
    }

    pub(super) fn lose(&mut self, at: usize) {
        self.all[at].link = None;
        self.leave_out(at, StepState::Down, "was lost, and catches up when it returns");
    }

    fn set_down(&mut self, at: usize) {
        (self.all[at].phase, self.all[at].link) = (Phase::Down, None);
        self.step(at, StepState::Down, "is down, and catches up when it returns");
    }

    pub(super) fn check_refusals(&self) -> Result<()> {
        match self.advice.as_deref() {
            None => Ok(()),
            Some("") => Err(UNCHANGED.into()),
            Some(advice) => Err(format!("{UNCHANGED}; {advice}")),
        }
    }

    /// Fails unless each running trusted host has taken part to the end.
    pub(super) fn check_complete(&self) -> Result<()> {
        let out: Vec<&str> =
            self.all.iter().filter(|it| it.phase == Phase::Out).map(|it| &*it.name).collect();
        if out.is_empty() {
            return Ok(());
        }
        Err(format!("the push does not reach {}", out.join(", ")))
    }

    pub(super) fn step(&mut self, at: usize, state: StepState, text: &str) {
        self.report(&self.all[at].name.clone(), state, text);
    }

    fn report(&mut self, name: &str, state: StepState, text: &str) {
        let now = self.host.cluster.now_ms();
        let took_ms = now.saturating_sub(std::mem::replace(&mut self.stepped_at, now));
        locked(self.report).steps.push(Step { host: name.into(), state, text: text.into(), took_ms });
    }
}

impl Drop for Parties<'_> {
    fn drop(&mut self) {
        self.all.clear();
        self.own.end(self.host);
    }
}
