//! Chooses the faults and their times from a seed. Only the owner, which some faults affect, is not known in advance.

use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Killed,
    Paused,
    Restarted,
    CutOff,
    ReceivesNothing,
    SendsNothing,
    Lossy,
    LossyEverywhere,
    Delayed,
    DelayedEverywhere,
    Reordered,
    LinkDown,
    AddressDeleted,
    OwnAddressRenewed,
    VipAddedByHand,
    NewMac,
    RulesFlushed,
    RulesLoaded,
    NginxKilled,
    EveryNginxKilled,
    NginxHung,
    ClockForward,
    ClockBack,
    Busy,
    Copied,
    OtherLease,
    /// While the node changes the cluster document.
    KilledWhileChanging,
}

const ALL: [Kind; 27] = [
    Kind::Killed,
    Kind::Paused,
    Kind::Restarted,
    Kind::CutOff,
    Kind::ReceivesNothing,
    Kind::SendsNothing,
    Kind::Lossy,
    Kind::LossyEverywhere,
    Kind::Delayed,
    Kind::DelayedEverywhere,
    Kind::Reordered,
    Kind::LinkDown,
    Kind::AddressDeleted,
    Kind::OwnAddressRenewed,
    Kind::VipAddedByHand,
    Kind::NewMac,
    Kind::RulesFlushed,
    Kind::RulesLoaded,
    Kind::NginxKilled,
    Kind::EveryNginxKilled,
    Kind::NginxHung,
    Kind::ClockForward,
    Kind::ClockBack,
    Kind::Busy,
    Kind::Copied,
    Kind::OtherLease,
    Kind::KilledWhileChanging,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The node that owns the VIP when the fault begins.
    Owner,
    Host(usize),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    pub kind: Kind,
    pub target: Target,
    /// Time from the start of the round.
    pub after: Duration,
    pub duration: Duration,
}

/// One or two faults, and the pause after them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Round {
    pub faults: Vec<Fault>,
    pub pause: Duration,
    /// Whether the next round waits until all nodes agree on an owner.
    pub wait_for_owner: bool,
}

/// An endless sequence of rounds.
#[derive(Debug)]
pub struct Plan {
    rng: fastrand::Rng,
    hosts: usize,
    kinds: Vec<Kind>,
    /// Kinds that have not come yet. Each kind comes once before any kind comes again, so a short run has many of them.
    left: Vec<Kind>,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Killed => "daemon killed",
            Kind::Paused => "daemon paused",
            Kind::Restarted => "planned restart",
            Kind::CutOff => "host cut off",
            Kind::ReceivesNothing => "nothing reaches host",
            Kind::SendsNothing => "nothing leaves host",
            Kind::Lossy => "20 % loss, one host",
            Kind::LossyEverywhere => "20 % loss everywhere",
            Kind::Delayed => "25 to 75 ms delay, one host",
            Kind::DelayedEverywhere => "10 to 30 ms delay, all",
            Kind::Reordered => "reordered, 20 % doubled",
            Kind::LinkDown => "link down",
            Kind::AddressDeleted => "address deleted",
            Kind::OwnAddressRenewed => "host's address renewed",
            Kind::VipAddedByHand => "VIP added by hand",
            Kind::NewMac => "new MAC address",
            Kind::RulesFlushed => "nft flush ruleset",
            Kind::RulesLoaded => "nft -f, 30,000 addresses",
            Kind::NginxKilled => "nginx killed",
            Kind::EveryNginxKilled => "every nginx killed",
            Kind::NginxHung => "nginx hangs",
            Kind::ClockForward => "wall clock 20 h ahead",
            Kind::ClockBack => "wall clock 20 h back",
            Kind::Busy => "machine busy",
            Kind::Copied => "host copied",
            Kind::OtherLease => "restart, other lease",
            Kind::KilledWhileChanging => "killed during a change",
        }
    }

    pub fn stops_daemon(self) -> bool {
        matches!(
            self,
            Kind::Killed | Kind::Paused | Kind::Restarted | Kind::OtherLease | Kind::KilledWhileChanging
        )
    }

    pub fn stops_nginx(self) -> bool {
        matches!(self, Kind::NginxKilled | Kind::NginxHung | Kind::EveryNginxKilled)
    }

    /// The host cannot send to others, or cannot receive from them.
    pub fn isolates(self) -> bool {
        matches!(
            self,
            Kind::CutOff
                | Kind::ReceivesNothing
                | Kind::SendsNothing
                | Kind::LinkDown
                | Kind::OwnAddressRenewed
        )
    }

    pub fn affects_all_hosts(self) -> bool {
        matches!(
            self,
            Kind::LossyEverywhere
                | Kind::DelayedEverywhere
                | Kind::Reordered
                | Kind::Busy
                | Kind::EveryNginxKilled
        )
    }

    /// Returns true for faults that need netem(8).
    pub fn needs_netem(self) -> bool {
        matches!(self, Kind::Delayed | Kind::DelayedEverywhere | Kind::Reordered)
    }

    /// Returns true if one host must not have both faults: they affect the same process, undo each other, or need a
    /// running daemon to restore what an operator has flushed.
    pub fn excludes(self, other: Kind) -> bool {
        let steps = |kind| matches!(kind, Kind::ClockForward | Kind::ClockBack);
        // Only a running daemon keeps an address silent that was added by hand.
        let daemon =
            |kind: Kind| kind.stops_daemon() || matches!(kind, Kind::RulesFlushed | Kind::VipAddedByHand);
        let lan = |kind| matches!(kind, Kind::OwnAddressRenewed | Kind::LinkDown | Kind::NewMac);
        self == other
            || (lan(self) && lan(other))
            || (daemon(self) && daemon(other))
            || (steps(self) && steps(other))
            || (self.stops_nginx() && other.stops_nginx())
    }

    /// Returns true if no host may have the other fault at the same time.
    pub fn rules_out(self, other: Kind) -> bool {
        match self {
            Kind::EveryNginxKilled => other.stops_nginx(),
            // There is only one host for copies.
            Kind::Copied => other == Kind::Copied,
            _ => false,
        }
    }

    /// Duration in milliseconds.
    fn duration(self, rng: &mut fastrand::Rng) -> u64 {
        match self {
            // One of three killed daemons is started again at once.
            Kind::Killed if rng.u8(0..3) == 0 => 0,
            Kind::Killed | Kind::KilledWhileChanging => rng.u64(100..3000),
            Kind::Paused => rng.u64(100..5000),
            Kind::Restarted => rng.u64(0..1000),
            Kind::CutOff | Kind::ReceivesNothing | Kind::SendsNothing | Kind::LinkDown => rng.u64(100..4000),
            Kind::Lossy
            | Kind::LossyEverywhere
            | Kind::Delayed
            | Kind::DelayedEverywhere
            | Kind::Reordered => rng.u64(1000..5000),
            Kind::AddressDeleted | Kind::RulesLoaded => 0,
            // A node that does not own the VIP restores its fence within a second.
            Kind::RulesFlushed => 1500,
            Kind::OwnAddressRenewed => rng.u64(20..500),
            Kind::VipAddedByHand => rng.u64(500..5000),
            Kind::NewMac => 0,
            Kind::Copied => rng.u64(500..4000),
            Kind::OtherLease => rng.u64(500..4000),
            Kind::NginxKilled | Kind::EveryNginxKilled => rng.u64(100..3000),
            Kind::NginxHung => rng.u64(500..6000),
            Kind::ClockForward | Kind::ClockBack => rng.u64(500..4000),
            Kind::Busy => rng.u64(500..4000),
        }
    }
}

impl Plan {
    /// Uses all kinds of faults for which `is_possible` returns true.
    pub fn new(seed: u64, hosts: usize, is_possible: impl Fn(Kind) -> bool) -> Plan {
        let kinds = ALL.into_iter().filter(|kind| is_possible(*kind)).collect();
        Plan { rng: fastrand::Rng::with_seed(seed), hosts, kinds, left: Vec::new() }
    }

    fn fault(&mut self, after: u64) -> Fault {
        if self.left.is_empty() {
            self.left.extend(&self.kinds);
            self.rng.shuffle(&mut self.left);
        }
        let kind = self.left.pop().expect("NEMESIS_FAULTS must name a fault that is possible here");
        let at = self.rng.usize(1..=self.hosts);
        let target = if self.rng.bool() { Target::Owner } else { Target::Host(at) };
        let duration = Duration::from_millis(kind.duration(&mut self.rng));
        Fault { kind, target, after: Duration::from_millis(after), duration }
    }
}

impl Iterator for Plan {
    type Item = Round;

    fn next(&mut self) -> Option<Round> {
        let mut faults = vec![self.fault(0)];
        if self.rng.u8(0..3) == 0 {
            let after = self.rng.u64(0..1000);
            faults.push(self.fault(after));
        }
        let pause = Duration::from_millis(self.rng.u64(200..2000));
        Some(Round { faults, pause, wait_for_owner: self.rng.bool() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn plan_depends_only_on_the_seed() {
        let plan = |seed| Plan::new(seed, 3, |_| true).take(50).collect::<Vec<_>>();
        assert_eq!(plan(7), plan(7));
        assert_ne!(plan(7), plan(8));
    }

    #[test]
    fn plan_contains_every_kind_of_fault() {
        let kinds: BTreeSet<Kind> =
            Plan::new(1, 3, |_| true).take(300).flat_map(|r| r.faults).map(|f| f.kind).collect();
        assert_eq!(kinds.len(), ALL.len());
    }
}
