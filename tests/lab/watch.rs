//! Records which hosts have the addresses of the VIP at every moment, with a netlink monitor on each host.
//!
//! A host counts as holder if it has at least one address of the VIP. So two hosts overlap if each has one of its
//! addresses. The monitor uses the daemon's own netlink code, so the result is compared with iproute2 at the end. An
//! FRR host always has the address. It counts as holder while its macvlan has a carrier.

use crate::frr::MACVLAN;
use crate::net::Net;
use crate::netns::Machine;
use haclusterd::io::sys::netlink::{Event, Kernel};
use haclusterd::io::sys::realtime;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::sync::watch;

#[derive(Debug, Clone, Copy)]
pub struct Change {
    pub at: Instant,
    /// How long the monitor had to wait for a processor just before. The change may have happened this much earlier.
    pub delay: Duration,
    pub host: usize,
    /// With its prefix length, because a host may have the same address twice with different lengths.
    address: IpNet,
    pub has: bool,
}

pub struct AddressMonitor {
    addresses: Vec<IpAddr>,
    hosts: Vec<usize>,
    changes: Arc<Mutex<Vec<Change>>>,
    /// The threads end when this is dropped.
    stop: watch::Sender<()>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Debug)]
pub struct Holding {
    /// How long more than one host had the VIP.
    pub overlap: Duration,
    /// How long no host had the VIP, after the first one got it.
    pub unowned: Duration,
    /// Hosts that have the VIP at the end.
    pub holders: Vec<usize>,
    /// Hosts that got the VIP, in order.
    pub order: Vec<usize>,
}

/// Index of the loopback interface. A host that only finishes connections has the VIP there.
const LOOPBACK: u32 = 1;
/// Interval at which a monitor measures its own delay.
const TICK: Duration = Duration::from_millis(100);
/// Enough for a second in which a monitor gets no processor. An event that it has missed lets all of them fail.
const MAX_COMPARISONS: u32 = 20;
/// A monitor must lose no event, even if one system call removes 10,000 interfaces.
const BUFFER_SIZE: usize = 64 * 1024 * 1024;

impl AddressMonitor {
    pub fn new(net: Net, hosts: &[usize], addresses: &[IpAddr]) -> AddressMonitor {
        let changes: Arc<Mutex<Vec<Change>>> = Arc::default();
        let stop = watch::Sender::new(());
        let (starting, started) = mpsc::channel();
        let threads = hosts.iter().map(|&host| {
            let (addresses, changes, stop) = (addresses.to_vec(), changes.clone(), stop.subscribe());
            let starting = starting.clone();
            net.inside(host, move || monitor(host, addresses, changes, stop, starting))
        });
        let threads = threads.collect();
        drop(starting);
        hosts.iter().for_each(|_| started.recv().unwrap());
        AddressMonitor { addresses: addresses.to_vec(), hosts: hosts.to_vec(), changes, stop, threads }
    }

    pub fn end(self, net: Net) -> Holding {
        self.finish(net).0
    }

    /// Returns all changes as well, in order.
    pub fn finish(self, net: Net) -> (Holding, Vec<Change>) {
        let end = self.compare_with_iproute2(net);
        drop(self.stop);
        self.threads.into_iter().for_each(|thread| thread.join().unwrap());
        let changes = changes_until(&self.changes, end);
        (holding(&changes, end), changes)
    }

    /// Returns a time at which both agree. The daemons still run, so the VIP can move while iproute2 is asked.
    fn compare_with_iproute2(&self, net: Net) -> Instant {
        let has = |host: &usize| self.addresses.iter().any(|address| net.has_address(*host, *address));
        let mut differences = Vec::new();
        for _ in 0..MAX_COMPARISONS {
            // The last events may still be on their way.
            std::thread::sleep(Duration::from_millis(50));
            let now = Instant::now();
            let kernel: Vec<usize> = self.hosts.iter().copied().filter(has).collect();
            let recorded = holding(&changes_until(&self.changes, now), now).holders;
            if recorded == kernel {
                return now;
            }
            differences.push((recorded, kernel));
        }
        panic!("the monitors and iproute2 disagree on which hosts have the VIP: {differences:?}");
    }
}

/// The changes up to this time, in order.
fn changes_until(all: &Mutex<Vec<Change>>, end: Instant) -> Vec<Change> {
    let mut changes = all.lock().unwrap().clone();
    changes.retain(|change| change.at <= end);
    changes.sort_by_key(|change| change.at);
    changes
}

fn holding(changes: &[Change], end: Instant) -> Holding {
    let mut present: BTreeSet<(usize, IpNet)> = BTreeSet::new();
    let mut seen =
        Holding { overlap: Duration::ZERO, unowned: Duration::ZERO, holders: vec![], order: vec![] };
    let ends = changes.iter().skip(1).map(|change| change.at).chain([end]);
    for (change, until) in changes.iter().zip(ends) {
        let holding = (change.host, change.address);
        if change.has {
            present.insert(holding)
        } else {
            present.remove(&holding)
        };
        let before = std::mem::replace(&mut seen.holders, present.iter().map(|(host, _)| *host).collect());
        seen.holders.dedup();
        if change.has && !before.contains(&change.host) {
            seen.order.push(change.host);
        }
        match seen.holders.len() {
            0 => seen.unowned += until - change.at,
            1 => {}
            _ => seen.overlap += until - change.at,
        }
    }
    seen
}

/// Records the removals that the monitors of other hosts have not read yet. Otherwise, their delay would look like an overlap.
fn add_late_removals(changes: &Mutex<Vec<Change>>, host: usize, at: Instant) {
    let others = changes_until(changes, at).into_iter().filter(|change| change.host != host);
    let latest: BTreeMap<_, _> = others.map(|change| ((change.host, change.address), change)).collect();
    for change in latest.into_values() {
        if change.has && !Net.has_address(change.host, change.address.addr()) {
            changes.lock().unwrap().push(Change { at, has: false, ..change });
        }
    }
}

fn monitor(
    host: usize,
    addresses: Vec<IpAddr>,
    changes: Arc<Mutex<Vec<Change>>>,
    mut stop: watch::Receiver<()>,
    starting: mpsc::Sender<()>,
) {
    // The watched daemons have real-time priority. With a lower one, the monitor would see both changes together, in any
    // order.
    realtime::raise();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let macvlan = AtomicU32::new(0);
        let recorded = changes.clone();
        let record = move |event| {
            let at = Instant::now();
            let (address, has) = match event {
                Event::AddressAdded { index, .. } | Event::AddressGone { index, .. }
                    if [LOOPBACK, macvlan.load(Ordering::Relaxed)].contains(&index) =>
                {
                    return;
                }
                Event::AddressAdded { net, .. } => (net, true),
                Event::AddressGone { net, .. } => (net, false),
                Event::Link { index, name, up, .. } if name.starts_with(MACVLAN) => {
                    macvlan.store(index, Ordering::Relaxed);
                    (addresses[0].into(), up)
                }
                Event::Link { .. } | Event::LinkGone { .. } | Event::RoutingGone(_) => return,
            };
            if addresses.contains(&address.addr()) {
                if has {
                    add_late_removals(&recorded, host, at);
                }
                recorded.lock().unwrap().push(Change { at, delay: Duration::ZERO, host, address, has });
            }
        };
        let kernel = Kernel::start_with_buffer(Arc::new(record), BUFFER_SIZE).await.unwrap();
        starting.send(()).unwrap();
        // One processor can be stuck in the kernel while daemons run on another one. In virtual time, nothing is late.
        let tick = if Machine::here() == Machine::Host { TICK } else { Duration::from_secs(3600) };
        let mut due = Instant::now() + tick;
        let mut stalls = Vec::new();
        while tokio::time::timeout_at(due.into(), stop.changed()).await.is_err() {
            let now = Instant::now();
            stalls.extend((now > due + TICK).then_some(due..now + TICK));
            due = now + tick;
        }
        for change in changes.lock().unwrap().iter_mut().filter(|change| change.host == host) {
            let stall = stalls.iter().find(|stall| stall.contains(&change.at));
            change.delay = stall.map_or(Duration::ZERO, |stall| change.at - stall.start);
        }
        assert_eq!(kernel.resyncs(), 0, "the monitor of lb{host} lost events, so its record is incomplete");
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(changes: &[(u64, usize, &str, bool)], end: u64) -> Holding {
        let begin = Instant::now();
        let at = |ms| begin + Duration::from_millis(ms);
        let change = |&(ms, host, address, has): &(u64, usize, &str, bool)| {
            let address: IpAddr = address.parse().unwrap();
            Change { at: at(ms), delay: Duration::ZERO, host, address: address.into(), has }
        };
        holding(&changes.iter().map(change).collect::<Vec<_>>(), at(end))
    }

    fn ms(holding: &Holding) -> (u128, u128) {
        (holding.overlap.as_millis(), holding.unowned.as_millis())
    }

    #[test]
    fn a_clean_move_leaves_the_vip_with_nobody_for_a_while() {
        let moved = seen(
            &[(0, 1, "10.0.0.100", true), (10, 1, "10.0.0.100", false), (14, 2, "10.0.0.100", true)],
            20,
        );
        assert_eq!((ms(&moved), moved.holders, moved.order), ((0, 4), vec![2], vec![1, 2]));
    }

    #[test]
    fn an_overlap_that_lasts_is_counted_to_the_end() {
        let both = seen(&[(0, 1, "10.0.0.100", true), (10, 2, "10.0.0.100", true)], 35);
        assert_eq!((ms(&both), both.holders), ((25, 0), vec![1, 2]));
    }

    #[test]
    fn a_host_that_had_an_address_twice_still_has_it_once() {
        let begin = Instant::now();
        let change = |address: &str, has| Change {
            at: begin,
            delay: Duration::ZERO,
            host: 1,
            address: address.parse().unwrap(),
            has,
        };
        let changes =
            [change("10.0.0.100/32", true), change("10.0.0.100/24", true), change("10.0.0.100/24", false)];
        assert_eq!(holding(&changes, begin).holders, vec![1]);
    }

    #[test]
    fn one_address_here_and_another_there_is_an_overlap() {
        let changes = [
            (0, 1, "10.0.0.100", true),
            (0, 1, "fd00::100", true),
            (10, 1, "10.0.0.100", false),
            (11, 2, "10.0.0.100", true),
            (16, 1, "fd00::100", false),
            (17, 2, "fd00::100", true),
        ];
        let split = seen(&changes, 20);
        assert_eq!((ms(&split), split.holders, split.order), ((5, 0), vec![2], vec![1, 2]));
    }
}
