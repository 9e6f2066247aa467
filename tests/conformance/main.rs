//! Tests the state machine of VRRP. Each test has the number of its section in RFC 9568 (version 3) or RFC 3768
//! (version 2).

#![allow(clippy::unwrap_used)]

mod groups;

use haclusterd_engine::time::Instant;
use haclusterd_engine::vrrp::{ADDRESS_OWNER, Advert, LEAVING, Router, Send, Settings, State, Version};
use std::net::IpAddr;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);
const ME: [u8; 4] = [10, 0, 0, 11];

fn settings(version: Version) -> Settings {
    Settings {
        version,
        interval: SECOND,
        preempt: true,
        preempt_delay: Duration::ZERO,
        eager: false,
        startup_delay: Duration::ZERO,
    }
}

/// A virtual router, its clock, and the priorities of the adverts that it has sent.
struct Case {
    router: Router,
    now: Instant,
    sent: Vec<u8>,
}

impl Case {
    fn of(settings: Settings, priority: u8) -> Case {
        let now = Instant::from_micros(1_000_000_000);
        let mut case = Case { router: Router::new(settings), now, sent: Vec::new() };
        let started = case.router.set_priority(Some(priority), now);
        case.record(started);
        case
    }

    fn v3(priority: u8) -> Case {
        Case::of(settings(Version::V3), priority)
    }

    fn master(priority: u8) -> Case {
        let mut case = Case::v3(priority);
        case.wait(SECOND * 4);
        assert_eq!(case.router.state(), State::Master);
        case.sent.clear();
        case
    }

    fn record(&mut self, sent: Option<Send>) {
        self.sent.extend(sent.map(|Send(priority)| priority));
    }

    /// Lets time pass, and runs the router's timers.
    fn wait(&mut self, span: Duration) {
        let end = self.now + span;
        while let Some(due) = self.router.deadline().filter(|due| *due <= end) {
            self.now = due.max(self.now);
            let sent = self.router.expire(true, self.now);
            self.record(sent);
        }
        self.now = end;
    }

    fn receive_from(&mut self, host: u8, priority: u8, interval: Duration) {
        let advert = Advert { source: IpAddr::from([10, 0, 0, host]), priority, interval };
        let sent = self.router.heard(&advert, Some(ME.into()), self.now);
        self.record(sent);
    }

    fn receive(&mut self, priority: u8) {
        self.receive_from(12, priority, SECOND);
    }

    fn assert_state(&self, state: State) {
        assert_eq!(self.router.state(), state);
    }

    /// How long the router waits before it becomes the master, if it receives no more adverts.
    fn takes_over_after(mut self) -> Duration {
        let begin = self.now;
        while self.router.state() == State::Backup {
            self.wait(MS);
        }
        self.now.since(begin)
    }
}

#[test]
fn rfc9568_6_4_3_late_advert_does_not_shift_the_next_one() {
    let mut case = Case::master(100);
    let due = case.router.deadline().unwrap();
    case.now = due + MS * 30;
    let sent = case.router.expire(true, case.now);
    case.record(sent);
    assert_eq!(case.router.deadline(), Some(due + SECOND), "the next advert is on time");
    case.now = due + SECOND * 5;
    let sent = case.router.expire(true, case.now);
    case.record(sent);
    assert_eq!(case.router.deadline(), Some(case.now + SECOND), "missed adverts are not sent later");
    assert_eq!(case.sent, [100, 100]);
}

#[test]
fn rfc9568_6_1_skew_time_depends_on_the_masters_interval() {
    // 3 × 1 s + (256 − 100) × 1 s / 256
    assert_eq!(Case::v3(100).takes_over_after(), MS * 3610);
    assert_eq!(Case::v3(254).takes_over_after(), MS * 3008);
    let fast = Settings { interval: MS * 10, ..settings(Version::V3) };
    assert_eq!(Case::of(fast, 254).takes_over_after(), MS * 31);
}

#[test]
fn rfc3768_6_1_skew_time_does_not_depend_on_the_interval() {
    let slow = Settings { interval: SECOND * 3, ..settings(Version::V2) };
    assert_eq!(Case::of(slow, 100).takes_over_after(), MS * 9610);
}

#[test]
fn rfc9568_6_4_1_address_owner_starts_as_master() {
    let case = Case::v3(ADDRESS_OWNER);
    case.assert_state(State::Master);
    assert_eq!(case.sent, [ADDRESS_OWNER]);
}

#[test]
fn rfc9568_6_4_1_other_routers_start_as_backup() {
    let case = Case::v3(254);
    case.assert_state(State::Backup);
    assert!(case.sent.is_empty());
}

#[test]
fn keepalived_state_master_waits_one_interval_and_the_shortest_skew() {
    let eager = Settings { eager: true, ..settings(Version::V2) };
    assert_eq!(Case::of(eager, 100).takes_over_after(), MS * 1004);
}

#[test]
fn rfc9568_6_4_2_backup_sends_nothing_when_it_stops() {
    let mut case = Case::v3(100);
    assert_eq!(case.router.stop(), None);
    case.assert_state(State::Init);
    assert_eq!(case.router.deadline(), None);
}

#[test]
fn rfc9568_6_4_2_backup_becomes_master_when_adverts_stop() {
    let mut case = Case::v3(100);
    case.wait(MS * 3610);
    case.assert_state(State::Master);
    assert_eq!(case.sent, [100]);
    case.wait(SECOND);
    assert_eq!(case.sent, [100, 100], "every Advertisement_Interval");
}

#[test]
fn rfc9568_6_4_2_after_priority_zero_backup_only_waits_for_the_skew_time() {
    let mut case = Case::v3(100);
    case.receive(LEAVING);
    assert_eq!(case.takes_over_after(), MS * 610);
}

#[test]
fn rfc9568_6_4_2_advert_with_higher_or_equal_priority_restarts_the_timer() {
    for priority in [100, 101, ADDRESS_OWNER] {
        let mut case = Case::v3(100);
        case.wait(SECOND * 3);
        case.receive(priority);
        assert_eq!(case.takes_over_after(), MS * 3610);
    }
}

#[test]
fn rfc9568_6_4_2_backup_uses_the_masters_interval() {
    let mut case = Case::v3(100);
    case.receive_from(12, 200, MS * 100);
    // 3 × 100 ms + 156 × 100 ms / 256
    assert_eq!(case.takes_over_after(), MS * 361);
}

#[test]
fn rfc9568_6_4_2_with_preemption_a_lower_priority_is_ignored() {
    let mut case = Case::v3(100);
    case.wait(SECOND * 3);
    case.receive(99);
    assert_eq!(case.takes_over_after(), MS * 610);
}

#[test]
fn rfc9568_6_4_2_without_preemption_a_lower_priority_is_accepted() {
    let mut case = Case::of(Settings { preempt: false, ..settings(Version::V3) }, 200);
    case.wait(SECOND * 3);
    case.receive(1);
    assert_eq!(case.takes_over_after(), MS * 3219);
}

#[test]
fn keepalived_preempt_delay_begins_with_the_first_lower_priority() {
    let mut case = Case::of(Settings { preempt_delay: SECOND * 2, ..settings(Version::V3) }, 200);
    for _ in 0..3 {
        case.receive(100);
        case.assert_state(State::Backup);
        case.wait(SECOND);
    }
    // The third advert came after the delay and was ignored.
    assert!(case.takes_over_after() < SECOND * 2);
}

#[test]
fn rfc9568_6_4_3_master_sends_priority_zero_when_it_stops() {
    let mut case = Case::master(100);
    let sent = case.router.stop();
    case.record(sent);
    assert_eq!(case.sent, [LEAVING]);
    case.assert_state(State::Init);
}

#[test]
fn rfc9568_6_4_3_master_answers_priority_zero_at_once() {
    let mut case = Case::master(100);
    case.receive(LEAVING);
    case.assert_state(State::Master);
    assert_eq!(case.sent, [100]);
}

#[test]
fn rfc9568_6_4_3_master_becomes_backup_after_a_higher_priority() {
    let mut case = Case::master(100);
    case.receive_from(12, 101, MS * 100);
    case.assert_state(State::Backup);
    assert_eq!(case.sent, [100], "the new master must learn that there was another one");
    assert_eq!(case.takes_over_after(), MS * 361, "with the new master's interval");
}

#[test]
fn rfc9568_6_4_3_at_equal_priority_the_higher_address_is_master() {
    let mut case = Case::master(100);
    case.receive_from(10, 100, SECOND);
    case.assert_state(State::Master);
    assert_eq!(case.sent, [100]);
    case.receive_from(12, 100, SECOND);
    case.assert_state(State::Backup);
}

#[test]
fn rfc9568_6_4_3_master_answers_a_lower_priority_at_once() {
    let mut case = Case::master(100);
    case.receive(99);
    case.assert_state(State::Master);
    assert_eq!(case.sent, [100]);
}

#[test]
fn master_that_becomes_ineligible_resigns_and_restarts_as_backup() {
    let mut case = Case::master(100);
    let sent = case.router.set_priority(None, case.now);
    case.record(sent);
    assert_eq!(case.sent, [LEAVING]);
    case.wait(SECOND * 10);
    case.assert_state(State::Init);
    let sent = case.router.set_priority(Some(100), case.now);
    case.record(sent);
    assert_eq!(case.sent, [LEAVING]);
    assert_eq!(case.takes_over_after(), MS * 3610);
}

#[test]
fn backup_that_may_not_become_master_yet_waits_again() {
    let mut case = Case::v3(100);
    case.now = case.now + MS * 3610;
    assert!(case.router.wants(case.now));
    assert_eq!(case.router.expire(false, case.now), None);
    assert!(case.router.wants(case.now + MS), "the other routers of its group must see that it wants to");
    case.receive(100);
    assert!(!case.router.wants(case.now + MS));
    assert_eq!(case.takes_over_after(), MS * 3610);
}

#[test]
fn restarted_master_stays_master_while_its_backups_still_wait() {
    for (left, state) in [(MS * 10, State::Master), (Duration::ZERO, State::Backup)] {
        let now = Instant::from_micros(1_000_000_000);
        let mut router = Router::new(settings(Version::V2));
        router.inherit(now + left);
        let sent = router.set_priority(Some(100), now);
        assert_eq!((router.state(), sent.is_some()), (state, state == State::Master));
    }
}

/// No backup takes over until three intervals after the last advert. Until then, a host whose daemon hangs may still
/// answer.
#[test]
fn master_stops_answering_before_a_backup_can_take_over() {
    let mut case = Case::master(100);
    case.wait(SECOND / 2);
    let until = case.router.until().unwrap();
    case.wait(SECOND);
    assert_eq!(case.router.until().unwrap(), until + SECOND);
    case.receive(200);
    assert_eq!(case.router.until(), None);
}

#[test]
fn master_answers_one_advert_of_each_kind_in_an_interval() {
    let mut case = Case::master(100);
    for round in 1..=3 {
        // Each of them could be the reply to this router's answer.
        for (host, priority) in [(12, 50), (10, 100), (11, 100), (12, LEAVING)].repeat(20) {
            case.receive_from(host, priority, SECOND);
            case.wait(MS);
        }
        assert_eq!(std::mem::take(&mut case.sent), [100, 100], "round {round}");

        case.wait(SECOND);
        assert_eq!(std::mem::take(&mut case.sent), [100]);
    }
}
