//! The sequence numbers of adverts with an HMAC, by which a receiver notices copies of old ones.
//!
//! A number is the sender's clock: seconds since 1970 in the upper 32 bits, and a fraction of a second in the next 16. The
//! lower 16 bits count adverts of the same moment. Numbers are compared modulo 2^64 (RFC 1982).

use crate::config::Hmac;
use haclusterd_proto::vrrp::hmac::Verdict;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

/// Maximum number of senders that are remembered. Only holders of a key can be senders.
const MAX_SENDERS: usize = 256;

/// The last sequence number that was sent, and that of each sender, by VRID and address.
#[derive(Debug, Default)]
pub(crate) struct Sequences {
    sent: u64,
    received: BTreeMap<(u8, IpAddr), u64>,
}

impl Sequences {
    /// The sequence number of the next advert.
    pub(crate) fn next(&mut self, hmac: &Hmac, now: SystemTime) -> u64 {
        let now = number(now);
        // After the clock was set back, receivers that check the time would reject a number that only continues.
        self.sent = if is_after(now, self.sent) || is_outside(hmac, self.sent, now) {
            now
        } else {
            self.sent.wrapping_add(1)
        };
        self.sent
    }

    /// Whether an advert of this virtual router is authentic and new.
    pub(crate) fn accept(
        &mut self,
        hmac: &Hmac,
        sender: (u8, IpAddr),
        verdict: Verdict,
        now: SystemTime,
    ) -> bool {
        let sequence = match verdict {
            Verdict::Missing => return !hmac.required,
            Verdict::Invalid => return false,
            Verdict::Valid(sequence) => sequence,
        };
        let now = number(now);
        // A number outside the window is no longer needed, because the time alone shows that such an advert is old.
        let last = self.received.get(&sender).filter(|last| !is_outside(hmac, **last, now));
        if is_outside(hmac, sequence, now) || last.is_some_and(|last| !is_after(sequence, *last)) {
            return false;
        }
        if self.received.len() >= MAX_SENDERS && !self.received.contains_key(&sender) {
            self.received.pop_first();
        }
        self.received.insert(sender, sequence);
        true
    }
}

fn number(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let fraction = (u64::from(since.subsec_nanos()) << 16) / 1_000_000_000;
    since.as_secs() << 32 | fraction << 16
}

fn is_after(number: u64, other: u64) -> bool {
    number.wrapping_sub(other).cast_signed() > 0
}

/// Whether the time of a number differs too much from this host's. Never true without a window.
fn is_outside(hmac: &Hmac, number: u64, now: u64) -> bool {
    let seconds = |number: u64| (number >> 32) as u32;
    let difference = seconds(number).wrapping_sub(seconds(now)).cast_signed().unsigned_abs();
    !hmac.window.is_zero() && Duration::from_secs(difference.into()) > hmac.window
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn hmac(window: Duration) -> Hmac {
        Hmac { keys: Vec::new(), window, sends: true, required: true }
    }

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + SECOND * u32::try_from(seconds).unwrap()
    }

    fn sender(last: u8) -> (u8, IpAddr) {
        (51, [10, 0, 0, last].into())
    }

    #[test]
    fn each_advert_is_accepted_once_from_each_sender() {
        let (hmac, now) = (hmac(SECOND * 5), at(1000));
        let (mut ours, mut theirs) = (Sequences::default(), Sequences::default());
        let adverts = [0, 0, 1].map(|after| ours.next(&hmac, at(1000 + after)));
        let mut accept = |host, number| theirs.accept(&hmac, sender(host), Verdict::Valid(number), now);
        assert!(adverts.iter().all(|number| accept(1, *number)));
        assert!(adverts.iter().all(|number| !accept(1, *number)));
        assert!(accept(2, adverts[0]));
        assert!(!theirs.accept(&hmac, sender(1), Verdict::Invalid, now));
    }

    #[test]
    fn old_adverts_are_refused_and_a_wrong_clock_recovers() {
        let hmac = hmac(SECOND * 5);
        let (mut ours, mut theirs) = (Sequences::default(), Sequences::default());
        let mut accept = |number, now| theirs.accept(&hmac, sender(1), Verdict::Valid(number), at(now));
        let ahead = ours.next(&hmac, at(2000));
        assert!(!accept(ahead, 1000) && accept(ahead, 2004));
        let corrected = ours.next(&hmac, at(1000));
        assert!(accept(corrected, 1000) && !accept(corrected, 1006));
    }

    #[test]
    fn without_a_window_the_clocks_may_differ() {
        let hmac = hmac(Duration::ZERO);
        let (mut ours, mut theirs) = (Sequences::default(), Sequences::default());
        let mut accept = |number| theirs.accept(&hmac, sender(1), Verdict::Valid(number), at(1));
        let first = ours.next(&hmac, at(2000));
        let second = ours.next(&hmac, at(1000));
        assert!(accept(first) && accept(second) && !accept(first));
    }

    #[test]
    fn advert_without_a_trailer_is_only_accepted_if_none_is_required() {
        let mut sequences = Sequences::default();
        let mut accept = |required| {
            let hmac = Hmac { required, ..hmac(SECOND) };
            sequences.accept(&hmac, sender(1), Verdict::Missing, at(1))
        };
        assert!(accept(false) && !accept(true));
    }
}
