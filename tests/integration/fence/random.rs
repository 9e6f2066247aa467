//! Runs random commands on the fence, while another program changes the ruleset. After each command, compares
//! the kernel's sets, as nft lists them, with a model: no entry outlasts its lease, and none ends much earlier.
//!
//! `FENCE_SEED` selects other commands, and `FENCE_COMMANDS` sets their number.

use super::client::last_tick;
use super::{EARLY, after, index, run, wired};
use fastrand::Rng;
use haclusterd::engine::time::Instant;
use haclusterd::io::fence::{Fence, FenceEntry, FenceError};
use haclusterd::io::sys::{clock, realtime};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

const ADDRESSES: u32 = 400;
/// The leases that frames can renew.
const LEASES: [Duration; 2] = [Duration::from_millis(400), Duration::from_secs(8)];
/// How much too late an entry may end: 5 ms for sending it, and a jiffy for rounding.
const LATE: Duration = Duration::from_millis(15);
/// The fence guards an address for 30 s, and renews that after 10 s.
const MIN_GUARD: Duration = Duration::from_secs(19);

/// The time for which some packets of an address may pass.
#[derive(Debug, Clone, Copy)]
struct Lease {
    since: Instant,
    until: Instant,
    /// False: the fence has reported an error, or the lease had ended before it was extended.
    is_promised: bool,
}

impl Lease {
    /// The common end can be a tenth too early, and the frame that renews it another tenth.
    fn earliest_end(self) -> Instant {
        self.since + (self.until.since(self.since) * 4 / 5).saturating_sub(EARLY)
    }
}

#[derive(Debug, Clone, Copy)]
enum State {
    Closed,
    Open(Lease),
    Finishing,
}

/// What the model knows about a guarded address.
#[derive(Debug, Clone, Copy)]
struct Guarded {
    state: State,
    requested_at: Instant,
    follows_router: bool,
    /// Another program may have removed it from a set since the last command for it.
    is_flushed: bool,
}

/// The only key of a timer, as nft prints it.
const TIMER: &str = "0x01000000";

/// The elements of all sets, each with the time that it has left. The key has the set's name without its
/// family.
struct Listing {
    elements: HashMap<(String, String), Duration>,
    began: Instant,
    ended: Instant,
}

impl Listing {
    fn read() -> Listing {
        let began = last_tick();
        let text = run("nft list table netdev haclusterd");
        let ended = clock::now();
        let mut elements = HashMap::new();
        for set in text.split("\tset ").skip(1) {
            let name = set.split(' ').next().unwrap().trim_end_matches(['4', '6']);
            let Some((_, list)) = set.split_once("elements = {") else { continue };
            for element in list.split_once('}').unwrap().0.split(',') {
                let key = element.split_whitespace().next().unwrap();
                let left = match element.split_once("expires ") {
                    Some((_, left)) => parse_time(left.trim()),
                    // nft leaves out a time of zero.
                    None if element.contains("timeout") => Duration::ZERO,
                    None => Duration::from_secs(u32::MAX.into()),
                };
                elements.insert((name.to_owned(), key.to_owned()), left);
            }
        }
        Listing { elements, began, ended }
    }

    fn left(&self, set: &str, key: impl ToString) -> Option<Duration> {
        self.elements.get(&(set.to_owned(), key.to_string())).copied()
    }

    /// For how long the rules let all packets of this address pass, if it is guarded.
    fn open_for(&self, addr: IpAddr) -> Option<Duration> {
        // The element alone must end in time, because the timer runs for all addresses.
        let own = self.left("leased", TIMER).and(self.left("lease", addr));
        own.max(self.left("kept", addr).and(self.left("alive", TIMER)))
    }

    fn finishing_for(&self, addr: IpAddr) -> Option<Duration> {
        self.left("finish", addr).and(self.left("finishing", TIMER))
    }

    /// Compares the time that the kernel has `left` with the lease. Returns true if packets had to pass.
    fn compare(
        &self,
        left: Option<Duration>,
        lease: Option<Lease>,
        is_flushed: bool,
    ) -> Result<bool, String> {
        let Some(lease) = lease else {
            return left.map_or(Ok(false), |left| Err(format!("passes for {left:?} without a lease")));
        };
        if let Some(left) = left
            && self.began + left > lease.until + LATE
        {
            return Err(format!("outlasts its lease by {} ms", after(self.began + left, lease.until)));
        }
        let must_pass = lease.is_promised && !is_flushed && lease.earliest_end() > self.ended;
        let end = self.ended + left.unwrap_or_default();
        if must_pass && end < lease.earliest_end() {
            return Err(format!("ends {} ms before its lease", after(lease.until, end)));
        }
        Ok(must_pass)
    }
}

/// Parses nft's format, for example `1s20ms`.
fn parse_time(text: &str) -> Duration {
    let numbers = text.split(char::is_alphabetic).filter(|part| !part.is_empty());
    let units = text.split(char::is_numeric).filter(|part| !part.is_empty());
    let part = |(number, unit): (&str, &str)| match unit {
        "ms" => Duration::from_millis(number.parse().unwrap()),
        "s" => Duration::from_secs(number.parse().unwrap()),
        _ => panic!("unexpected time {text}"),
    };
    numbers.zip(units).map(part).sum()
}

/// The fence and its model.
struct Trial {
    rng: Rng,
    fence: Fence,
    ifindex: u32,
    guarded: BTreeMap<IpAddr, Guarded>,
    finish: Option<Lease>,
    /// The addresses that follow a virtual router in the present configuration.
    routers: BTreeSet<IpAddr>,
}

impl Trial {
    /// Between one and all addresses, often the first ones, so that commands meet.
    fn draw_addresses(&mut self) -> Vec<IpAddr> {
        let most = self.rng.choice([1, 3, 20, 100, ADDRESSES]).unwrap();
        let count = self.rng.u32(1..=most);
        let first = if self.rng.bool() { 0 } else { self.rng.u32(0..=ADDRESSES - count) };
        let address = |number: u32| match number % 3 {
            2 => Ipv6Addr::from_bits((0xfd00 << 112) + u128::from(number)).into(),
            _ => Ipv4Addr::from_bits(0x0a08_0000 + number).into(),
        };
        (first..first + count).map(address).collect()
    }

    fn draw_lease(&mut self) -> Lease {
        let others = [0, 8, 40, 2000].map(Duration::from_millis);
        let whole = if self.rng.u8(..4) == 0 { self.rng.choice(others) } else { self.rng.choice(LEASES) };
        let percent = if self.rng.bool() { self.rng.u32(92..=100) } else { self.rng.u32(50..=100) };
        let since = clock::now();
        Lease { since, until: since + whole.unwrap() * percent / 100, is_promised: true }
    }

    fn set(&mut self, addr: IpAddr, state: State) -> FenceEntry {
        let requested_at = clock::now();
        let follows_router = self.routers.contains(&addr);
        self.guarded.insert(addr, Guarded { state, requested_at, follows_router, is_flushed: false });
        let until = if let State::Open(lease) = state { lease.until } else { requested_at };
        FenceEntry { ifindex: self.ifindex, addr, until, follows_router, is_lasting: false }
    }

    fn open(&mut self, addrs: &[IpAddr], lease: Lease) -> Result<(), FenceError> {
        let are_equal = self.rng.u8(..4) > 0;
        let mut entries = Vec::new();
        for addr in addrs {
            let own = if are_equal { lease } else { self.draw_lease() };
            entries.push(self.set(*addr, State::Open(own)));
        }
        if self.rng.bool() && self.fence.try_open(&entries) {
            return Ok(());
        }
        self.fence.open(&entries).map(drop)
    }

    fn extend_all(&mut self, lease: Lease) -> Result<(), FenceError> {
        let is_done = self.rng.bool() && self.fence.try_keep(lease.until);
        let outcome = if is_done { Ok(()) } else { self.fence.keep(lease.until).map(drop) };
        let now = clock::now();
        for guarded in self.guarded.values_mut() {
            // Only the next command for a closed address sends it again.
            guarded.is_flushed &= matches!(guarded.state, State::Closed);
            if let State::Open(old) = &mut guarded.state
                && !guarded.follows_router
            {
                *old = Lease { is_promised: old.is_promised && old.until > now, ..lease };
            }
        }
        outcome
    }

    /// Turns VIPs into virtual routers and the other way round. Their addresses are renewed at once.
    fn reload(&mut self, addrs: &[IpAddr], lease: Lease) -> Result<(), FenceError> {
        self.routers = &self.routers ^ &addrs.iter().copied().collect();
        self.open(addrs, lease)
    }

    fn close(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        for addr in addrs {
            if self.guarded.contains_key(addr) {
                self.set(*addr, State::Closed);
            }
        }
        self.fence.close(addrs)
    }

    fn guard(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        let finishing = self.addresses_in(|state| matches!(state, State::Finishing));
        let state = |addr| if finishing.contains(addr) { State::Finishing } else { State::Closed };
        let entries = addrs.iter().map(|addr| self.set(*addr, state(addr))).collect();
        self.fence.guard(entries, addrs)
    }

    fn finish(&mut self, addrs: &[IpAddr], lease: Lease) -> Result<(), FenceError> {
        self.finish = Some(lease);
        let entry = |addr: &IpAddr| FenceEntry { until: lease.until, ..self.set(*addr, State::Finishing) };
        let entries: Vec<_> = addrs.iter().map(entry).collect();
        self.fence.finish(&entries)
    }

    fn extend_finish(&mut self, lease: Lease) -> Result<(), FenceError> {
        self.finish = Some(lease);
        self.fence.extend_finish(lease.until)?;
        // Without such connections, the command does not look at the table.
        self.fence.repair().map(drop)
    }

    /// Starts the next incarnation, which resumes these addresses.
    fn restart(&mut self, addrs: &[IpAddr], lease: Lease) -> Result<(), FenceError> {
        self.guarded.clear();
        // The start does not report entries that were too late.
        let state = State::Open(Lease { is_promised: false, ..lease });
        let entries: Vec<_> = addrs.iter().map(|addr| self.set(*addr, state)).collect();
        self.fence = Fence::start(&entries, if self.rng.u8(..4) == 0 { &[] } else { &LEASES })?;
        Ok(())
    }

    fn addresses_in(&self, is_wanted: fn(State) -> bool) -> Vec<IpAddr> {
        self.guarded.iter().filter(|(_, guarded)| is_wanted(guarded.state)).map(|(addr, _)| *addr).collect()
    }

    /// Changes the ruleset as another program.
    fn disturb(&mut self) {
        let set = self.rng.choice(["guard4", "lease4", "kept4", "kept6", "finish4"]).unwrap();
        let command = match self.rng.u8(..4) {
            0 => "nft flush ruleset".to_owned(),
            1 => "nft delete table netdev haclusterd".to_owned(),
            2 => format!("nft add table inet other{}", self.rng.u32(..)),
            _ => {
                for guarded in self.guarded.values_mut() {
                    guarded.is_flushed = true;
                }
                format!("nft flush set netdev haclusterd {set}")
            }
        };
        println!("{command}");
        run(&command);
    }

    fn run_command(&mut self) {
        let addrs = self.draw_addresses();
        let lease = self.draw_lease();
        let (name, outcome) = match self.rng.u8(..35) {
            0..7 => ("open", self.open(&addrs, lease)),
            7..12 => {
                let open = self.addresses_in(|state| matches!(state, State::Open(_)));
                ("extend each open address", self.open(&open, lease))
            }
            12..19 => ("extend all", self.extend_all(lease)),
            19..22 => ("close", self.close(&addrs)),
            22..24 => ("guard", self.guard(&addrs)),
            24..27 => ("finish", self.finish(&addrs, lease)),
            27..29 => ("extend finish", self.extend_finish(lease)),
            29..31 => ("repair", self.fence.repair().map(drop)),
            31..34 => ("reload", self.reload(&addrs, lease)),
            _ => ("restart", self.restart(&addrs, lease)),
        };
        let left = lease.until.since(lease.since);
        println!("{name}: {} addresses from {}, {left:?}: {outcome:?}", addrs.len(), addrs[0]);
        // A busy machine may be too slow. Then entries may be missing, but none may be late.
        if let Err(error) = outcome {
            assert!(matches!(error, FenceError::Late { .. }), "{error}");
            let open = self.guarded.values_mut().filter_map(|guarded| match &mut guarded.state {
                State::Open(lease) => Some(lease),
                State::Closed | State::Finishing => None,
            });
            for lease in open.chain(&mut self.finish) {
                lease.is_promised = false;
            }
        }
    }

    /// Compares the kernel with the model. Returns true if an address had to pass.
    fn compare(&mut self) -> bool {
        let listing = Listing::read();
        let mut had_to_pass = false;
        for (addr, guarded) in &self.guarded {
            let must_be_guarded = !guarded.is_flushed && listing.ended < guarded.requested_at + MIN_GUARD;
            assert!(!must_be_guarded || listing.left("guard", addr).is_some(), "{addr} is not guarded");
            let has_common_end = !guarded.is_flushed && listing.left("kept", addr).is_some();
            assert!(!(guarded.follows_router && has_common_end), "{addr} has the common end: {guarded:?}");
            let (open, finish) = match guarded.state {
                State::Closed => (None, None),
                State::Open(lease) => (Some(lease), None),
                State::Finishing => (None, self.finish),
            };
            let all = [
                ("open", listing.open_for(*addr), open),
                ("finishing", listing.finishing_for(*addr), finish),
            ];
            for (kind, left, lease) in all {
                match listing.compare(left, lease, !must_be_guarded) {
                    Ok(must_pass) => had_to_pass |= must_pass,
                    Err(fault) => panic!("{addr} ({kind}) {fault}: {guarded:?}"),
                }
            }
        }
        had_to_pass
    }
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

#[test]
fn no_entry_outlasts_its_lease_after_random_commands() {
    wired(|| async {
        let (seed, commands) = (setting("FENCE_SEED", 1), setting("FENCE_COMMANDS", 150));
        println!("FENCE_SEED={seed}");
        realtime::raise();
        let mut trial = Trial {
            rng: Rng::with_seed(seed),
            fence: Fence::start(&[], &LEASES).unwrap(),
            ifindex: index("v0"),
            guarded: BTreeMap::new(),
            finish: None,
            routers: BTreeSet::new(),
        };
        // The fence does not repair a table that guards nothing.
        trial.guard(&[Ipv4Addr::new(10, 8, 0, 0).into()]).unwrap();
        let mut with_promises = 0;
        for _ in 0..commands {
            if trial.rng.u8(..6) == 0 {
                trial.disturb();
            }
            trial.run_command();
            with_promises += u64::from(trial.compare());
        }
        assert!(
            with_promises > commands / 4,
            "only {with_promises} commands left an address that had to pass"
        );
    });
}
