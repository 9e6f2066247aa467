//! One virtual router for IPv4 or IPv6: the state machine of RFC 9568, 6.4, and of RFC 3768, 6.4, where version 2
//! differs.
//!
//! ```text
//!            eligible                    the master is silent
//!   Init ---------------> Backup -------------------------------> Master
//!     ^                   |    <-------------------------------   |
//!     |      ineligible   |         a better advert               |
//!     +-------------------+---------------------------------------+
//! ```
//! It knows nothing of addresses, health and groups. It receives its priority, and says when to send an advert. Where
//! the RFC leaves a choice, it does the same as keepalived.

pub use crate::interface::vrrp::{Settings, Version};

use crate::time::Instant;
use haclusterd_proto::vrrp::VrrpPriority;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::time::Duration;

/// Priority of a master that stops (5.2.4).
pub const LEAVING: u8 = VrrpPriority::LEAVING.0;
/// Priority of the router that owns the addresses itself (5.2.4).
pub const ADDRESS_OWNER: u8 = VrrpPriority::ADDRESS_OWNER.0;
/// Number of adverts that a backup may miss before it takes over (6.1).
const MAX_MISSED_ADVERTS: u32 = 3;
/// After a stall, a backup gets this long to read the adverts that have arrived meanwhile.
const CATCH_UP_TIME: Duration = Duration::from_millis(50);

/// The contents of an advert that has passed all checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advert {
    /// The sender's address.
    pub source: IpAddr,
    /// The sender's priority. 0: it stops being the master.
    pub priority: u8,
    /// The sender's interval. In version 2, it is always the same as this router's.
    pub interval: Duration,
}

/// The state of a virtual router. RFC 9568 calls a master *Active*.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// The router is ineligible (6.4.1).
    Init,
    /// Another router is the master (6.4.2).
    Backup,
    /// This router serves the addresses (6.4.3).
    Master,
}

/// An advert with this priority must be sent now.
#[must_use]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Send(pub u8);

/// The state machine of one virtual router.
#[derive(Clone, Debug, Serialize)]
pub struct Router {
    settings: Settings,
    state: State,
    priority: u8,
    /// Init: `None`. Backup: when the master counts as lost. Master: when the next advert is due.
    timer: Option<Instant>,
    /// Master_Adver_Interval (6.1): the interval in the master's last advert.
    master_interval: Duration,
    /// The master is lost, but the other routers of the group could not take over yet.
    takeover_due: bool,
    /// Since when adverts of a master with a lower priority arrive.
    lower_master_since: Option<Instant>,
    /// When the last advert was sent.
    advertised_at: Instant,
    /// Until when this master answers no further advert of a master that stops, and of one with a lower priority.
    answered_leaving_until: Instant,
    answered_lower_until: Instant,
    /// An earlier incarnation was the master, and no other router takes over before this time.
    resumes_until: Instant,
    /// When the daemon has started.
    started_at: Instant,
}

impl Router {
    /// A router that is ineligible until it gets a priority.
    #[must_use]
    pub fn new(settings: Settings) -> Router {
        let master_interval = settings.interval;
        Router {
            settings,
            state: State::Init,
            priority: 0,
            timer: None,
            master_interval,
            takeover_due: false,
            lower_master_since: None,
            advertised_at: Instant::default(),
            answered_leaving_until: Instant::default(),
            answered_lower_until: Instant::default(),
            resumes_until: Instant::default(),
            started_at: Instant::default(),
        }
    }

    /// Lets the router be master from the start, if it starts before `until`: an earlier incarnation was the master,
    /// and the other routers wait until then.
    pub fn inherit(&mut self, until: Instant) {
        self.resumes_until = until;
    }

    /// Lets [`Settings::startup_delay`] begin.
    pub(crate) fn note_start(&mut self, now: Instant) {
        self.started_at = now;
    }

    /// Notes that the daemon has stood still until now, so it cannot know yet whether the master was silent.
    pub(crate) fn note_stall(&mut self, now: Instant) {
        if self.state == State::Backup {
            self.timer = self.timer.max(Some(now + CATCH_UP_TIME));
        }
    }

    /// The present state.
    #[must_use]
    pub fn state(&self) -> State {
        self.state
    }

    /// The priority in this router's adverts.
    #[must_use]
    pub(crate) fn priority(&self) -> u8 {
        self.priority
    }

    /// When [`Router::expire`] must be called.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.timer
    }

    /// Until when no other router takes over, if all receive this master's adverts. A master whose daemon hangs must
    /// not answer for longer. `None`: this router is not the master.
    #[must_use]
    pub fn until(&self) -> Option<Instant> {
        let silence = self.settings.interval * MAX_MISSED_ADVERTS;
        (self.state == State::Master).then(|| self.advertised_at + silence)
    }

    /// Changes the settings. The present timer continues.
    pub(crate) fn configure(&mut self, settings: Settings) {
        self.settings = settings;
    }

    /// Sets the priority. `None`: the router is ineligible, because something on this host has failed.
    pub fn set_priority(&mut self, priority: Option<u8>, now: Instant) -> Option<Send> {
        match (self.state, priority) {
            (State::Init, Some(priority)) => {
                self.priority = priority;
                self.start(now)
            }
            (State::Init, None) => None,
            (_, Some(priority)) => {
                self.priority = priority;
                None
            }
            (_, None) => self.stop(),
        }
    }

    /// Startup (6.4.1).
    fn start(&mut self, now: Instant) -> Option<Send> {
        self.master_interval = self.settings.interval;
        if self.priority == ADDRESS_OWNER || now < self.resumes_until {
            return Some(self.become_master(now));
        }
        self.state = State::Backup;
        let wait = if self.settings.eager { self.eager_wait() } else { self.down_interval() };
        self.timer = Some(now.max(self.started_at + self.settings.startup_delay) + wait);
        None
    }

    /// The time until this backup takes over. `None`: [`Settings::startup_delay`] does not keep it back.
    pub(crate) fn startup_wait(&self, now: Instant) -> Option<Duration> {
        let end = self.started_at + self.settings.startup_delay;
        let timer = self.timer?;
        (now < end && end < timer).then(|| timer.since(now))
    }

    /// The time until a router with `eager` takes over, as in keepalived: one interval and the shortest skew.
    fn eager_wait(&self) -> Duration {
        self.settings.interval + Duration::from_secs(1) / 256
    }

    /// Shutdown (6.4.2, step 335, and 6.4.3, step 655): the daemon stops, or something on this host has failed.
    pub fn stop(&mut self) -> Option<Send> {
        let was = std::mem::replace(&mut self.state, State::Init);
        (self.timer, self.takeover_due, self.lower_master_since) = (None, false, None);
        (was == State::Master).then_some(Send(LEAVING))
    }

    /// Returns true if this router is or should be the master: no advert of the last one has arrived in time.
    #[must_use]
    pub fn wants(&self, now: Instant) -> bool {
        match self.state {
            State::Init => false,
            State::Backup => self.takeover_due || self.timer.is_some_and(|at| at <= now),
            State::Master => true,
        }
    }

    /// Does what is due. `may`: all routers of the group should be master, too.
    pub fn expire(&mut self, may: bool, now: Instant) -> Option<Send> {
        if self.state == State::Backup && may && self.wants(now) {
            return Some(self.become_master(now));
        }
        if self.timer.is_none_or(|at| at > now) {
            return None;
        }
        match self.state {
            State::Init => None,
            State::Backup => {
                self.takeover_due = true;
                self.timer = Some(now + self.down_interval());
                None
            }
            State::Master => {
                // Counted from the time at which this advert was due, so that late ones do not add up.
                let next = self.timer.map(|due| due + self.settings.interval).filter(|next| *next > now);
                let send = self.advertise(now);
                self.timer = next.or(self.timer);
                Some(send)
            }
        }
    }

    /// Takes over (6.4.2, step 360).
    fn become_master(&mut self, now: Instant) -> Send {
        (self.state, self.takeover_due, self.lower_master_since) = (State::Master, false, None);
        self.advertise(now)
    }

    /// Makes a master a backup, because another router of its group is no longer a master.
    pub(crate) fn yield_now(&mut self, now: Instant) {
        if self.state == State::Master {
            self.become_backup(self.settings.interval, now);
        }
    }

    /// Lets a master send its next advert now, unless another router may have taken over already.
    pub(super) fn advertise_early(&mut self, now: Instant) -> Option<Send> {
        (now < self.until()?).then(|| self.advertise(now))
    }

    fn advertise(&mut self, now: Instant) -> Send {
        self.advertised_at = now;
        self.timer = Some(now + self.settings.interval);
        Send(self.priority)
    }

    /// Processes an advert. `me`: the address from which this router sends its adverts.
    pub fn heard(&mut self, advert: &Advert, me: Option<IpAddr>, now: Instant) -> Option<Send> {
        match self.state {
            State::Init => None,
            State::Backup => {
                self.heard_as_backup(advert, now);
                None
            }
            State::Master => self.heard_as_master(advert, me, now),
        }
    }

    /// 6.4.2, steps 415 to 465.
    fn heard_as_backup(&mut self, advert: &Advert, now: Instant) {
        if advert.priority == LEAVING {
            self.timer = Some(now + self.skew());
        } else if advert.priority >= self.priority || !self.preempts(now) {
            self.lower_master_since = self.lower_master_since.filter(|_| advert.priority < self.priority);
            (self.master_interval, self.takeover_due) = (advert.interval, false);
            self.timer = Some(now + self.down_interval());
        }
        // Otherwise the advert is discarded. So the timer runs out, and this router takes over from the one with the
        // lower priority.
    }

    /// Returns true if this router may take over from a master with a lower priority.
    fn preempts(&mut self, now: Instant) -> bool {
        let since = *self.lower_master_since.get_or_insert(now);
        self.settings.preempt && now >= since + self.settings.preempt_delay
    }

    /// 6.4.3, steps 705 to 765.
    fn heard_as_master(&mut self, advert: &Advert, me: Option<IpAddr>, now: Instant) -> Option<Send> {
        let tie = advert.priority == self.priority && me.is_some_and(|me| advert.source > me);
        if advert.priority != LEAVING && (advert.priority > self.priority || tie) {
            self.become_backup(advert.interval, now);
            // The better master must learn that clients may still send to this host, so that it announces its addresses. This is
            // keepalived's `higher_prio_send_advert`.
            return Some(Send(self.priority));
        }
        // Another master is stopping, or has a lower priority. Its backups and the switches must learn at once which
        // master counts. But the answer can cause another advert, for example if NAT lets both masters win a tie. So it is
        // sent once in an interval.
        let answered_until = match advert.priority {
            LEAVING => &mut self.answered_leaving_until,
            _ => &mut self.answered_lower_until,
        };
        if now < *answered_until {
            return None;
        }

        *answered_until = now + self.settings.interval;
        Some(self.advertise(now))
    }

    fn become_backup(&mut self, interval: Duration, now: Instant) {
        (self.state, self.lower_master_since, self.master_interval) = (State::Backup, None, interval);
        self.takeover_due = false;
        self.timer = Some(now + self.down_interval());
    }

    /// Skew_Time (6.1): lets the router with the highest priority take over first. In version 2, it is a fraction of
    /// a second, whatever the interval.
    fn skew(&self) -> Duration {
        let unit = match self.settings.version {
            Version::V2 => Duration::from_secs(1),
            Version::V3 => self.master_interval,
        };
        unit * (256 - u32::from(self.priority)) / 256
    }

    /// Master_Down_Interval (6.1): time without an advert after which the master is lost.
    fn down_interval(&self) -> Duration {
        self.master_interval * MAX_MISSED_ADVERTS + self.skew()
    }
}
