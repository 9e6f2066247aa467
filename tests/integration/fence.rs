//! Tests the fence with the real kernel, in network namespaces: `tests/run.sh fence::`. To measure it:
//!
//! ```sh
//! cargo test --test integration fence -- --ignored --nocapture --test-threads 1
//! ```

mod client;
mod ip_layout;
mod published;
mod random;
mod repair;
mod saved;
mod stopped;

use crate::netns::{OURS, PEERS, Seen, isolated, run, wait_until_usable, wired};
use client::{ALL_METHODS, Asked, Client, Method};
use haclusterd::engine::time::Instant;
use haclusterd::io::fence::thread::FenceThread;
use haclusterd::io::fence::{Fence, FenceEntry, FenceError, Layout};
use haclusterd::io::sys::clock;
use haclusterd::io::sys::neighbor::{Claim, ClaimKind, Neighbor};
use haclusterd::io::sys::realtime;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;
use tokio::sync::mpsc::unbounded_channel;

const V4: &str = "10.9.0.100";
const V6: &str = "fd00::100";
/// An address that no client asks for.
const THIRD: &str = "10.9.0.101";
const LEASE: Duration = Duration::from_millis(300);
/// A lease that outlasts a stall of the machine.
const PATIENT: Duration = Duration::from_secs(3);
/// A lease that does not end during a test, however busy the machine is.
const LONG: Duration = Duration::from_secs(60);
/// How much before the end of a lease the last answer may be. Causes are the kernel's jiffies (4 ms, twice) and the
/// client's interval. On a busy machine, a question that was asked in time may also be answered too late.
const EARLY: Duration = Duration::from_millis(60);
/// Interval between two questions of a client.
const PACE: Duration = Duration::from_millis(1);
/// Interval of a client that asks as fast as possible.
const FLOOD: Duration = Duration::ZERO;

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn vips() -> [IpAddr; 2] {
    [ip(V4), ip(V6)]
}

fn index(interface: &str) -> u32 {
    number(&run(&format!("ip -o link show {interface}")))
}

fn index_in(namespace: &str, interface: &str) -> u32 {
    number(&run(&format!("ip -n {namespace} -o link show {interface}")))
}

fn number(line: &str) -> u32 {
    line.split(':').next().unwrap().parse().unwrap()
}

fn fence_entries(ifindex: u32, until: Instant) -> [FenceEntry; 2] {
    vips().map(|addr| FenceEntry { ifindex, addr, until, follows_router: false, is_lasting: false })
}

/// The addresses that the kernel lets pass, sorted.
fn open_addresses() -> Vec<IpAddr> {
    Fence::left_open().unwrap().into_iter().map(|(addr, _)| addr).collect()
}

/// Gives this host both VIPs on `v0`, and returns the interface's index. This host and its peer have permanent
/// neighbor entries for each other. So they send no questions of their own, and every packet that the peer receives
/// from a VIP answers one of its clients.
fn host() -> u32 {
    run(&format!("ip addr add {V4}/24 dev v0"));
    run(&format!("ip addr add {V6}/64 dev v0 nodad"));
    run("ip -n peer addr add 10.9.0.2/24 dev v1");
    run("ip -n peer addr add fd00::2/64 dev v1 nodad");
    for vip in [V4, V6] {
        run(&format!("ip -n peer neigh replace {vip} lladdr {OURS} dev v1 nud permanent"));
    }
    for peer in ["10.9.0.2", "fd00::2"] {
        run(&format!("ip neigh replace {peer} lladdr {PEERS} dev v0 nud permanent"));
    }
    wait_until_usable();
    client::echo();
    ALL_METHODS.into_iter().for_each(client::wait_for_answer);
    // Real-time priority, like the daemon's fence thread. Otherwise, a busy machine could delay renewals until the
    // fence closes.
    realtime::raise();
    index("v0")
}

fn clients(pace: Duration) -> Vec<Client> {
    ALL_METHODS.map(|method| Client::start(method, pace)).map(Client::wait).into()
}

fn finish(clients: Vec<Client>) -> Vec<(Method, Vec<Asked>)> {
    clients.iter().for_each(Client::stop);
    clients.into_iter().map(|client| (client.method, client.finish())).collect()
}

fn last_answered(asked: &[Asked]) -> Option<Instant> {
    asked.iter().rfind(|asked| asked.answered).map(|asked| asked.at)
}

/// The time of the first question after the last answer.
fn first_unanswered(asked: &[Asked]) -> Instant {
    let answered = asked.iter().rposition(|asked| asked.answered).unwrap();
    asked[answered + 1].at
}

/// The time from `earlier` to `later` in milliseconds.
fn after(later: Instant, earlier: Instant) -> f64 {
    (later.micros() as f64 - earlier.micros() as f64) / 1000.0
}

fn all_answered(clients: Vec<Client>) {
    for (method, asked) in finish(clients) {
        let failed: Vec<usize> = (0..asked.len()).filter(|at| !asked[*at].answered).collect();
        println!("{method:?}: {} questions", asked.len());
        assert!(
            failed.is_empty() && asked.len() > 3,
            "{method:?}: unanswered: {failed:?} of {}",
            asked.len()
        );
    }
}

fn none_answered() {
    for (method, asked) in finish(clients(PACE)) {
        assert_eq!((last_answered(&asked), asked.is_empty()), (None, false), "{method:?}: {asked:?}");
    }
}

#[test]
fn fence_entry_lets_packets_pass_until_its_lease_ends() {
    wired(|| async {
        let v0 = host();
        let mut fence = Fence::start(&[], &[]).unwrap();
        let until = clock::now() + PATIENT;
        assert!(!fence.open(&fence_entries(v0, until)).unwrap());
        assert_eq!(open_addresses(), vips());
        let clients = clients(PACE);
        sleep(PATIENT + LEASE);
        for (method, asked) in finish(clients) {
            let (last, first) = (last_answered(&asked).unwrap(), first_unanswered(&asked));
            println!(
                "{method:?}: last answer {:.1} ms, first unanswered question {:.1} ms after the end",
                after(last, until),
                after(first, until)
            );
            assert!(
                last <= until,
                "{method:?} was answered {} ms after the end of the lease",
                after(last, until)
            );
            assert!(first + EARLY >= until, "{method:?} was cut off at {} ms", after(first, until));
        }
    });
}

#[test]
fn renewals_interrupt_no_client() {
    wired(|| async {
        let v0 = host();
        let mut fence = Fence::start(&[], &[]).unwrap();
        let _ = fence.open(&fence_entries(v0, clock::now() + LONG)).unwrap();
        let clients = clients(FLOOD);
        for _ in 0..100 {
            let _ = fence.open(&fence_entries(v0, clock::now() + LONG)).unwrap();
            sleep(Duration::from_millis(5));
        }
        all_answered(clients);
    });
}

#[test]
fn closed_entry_drops_packets_at_once_until_it_is_forgotten() {
    wired(|| async {
        let v0 = host();
        let mut fence = Fence::start(&[], &[]).unwrap();
        let _ = fence.open(&fence_entries(v0, clock::now() + LONG)).unwrap();
        let clients = clients(FLOOD);
        sleep(LEASE / 3);
        fence.close(&vips()).unwrap();
        let closed = clock::now();
        sleep(LEASE / 3);
        for (method, asked) in finish(clients) {
            let last = last_answered(&asked).unwrap();
            println!("{method:?}: last answered question {:.2} ms after the call", after(last, closed));
            assert!(last <= closed, "{method:?}");
        }
        fence.forget(&vips()).unwrap();
        let table = run("nft list table netdev haclusterd");
        assert!(!table.contains(V4) && !table.contains(V6), "{table}");
        let free = self::clients(PACE);
        sleep(LEASE / 3);
        all_answered(free);
    });
}

/// The fence leaves out what the kernel has already, unless another program has changed the ruleset.
#[test]
fn guard_undoes_changes_of_the_sets_by_other_programs() {
    wired(|| async {
        let entries = fence_entries(host(), clock::now());
        let mut fence = Fence::start(&entries, &[]).unwrap();
        let has_vip = |set| run(&format!("nft list set netdev haclusterd {set}")).contains(V4);
        for (verb, set) in [("add", "lease4"), ("add", "kept4"), ("add", "finish4"), ("delete", "guard4")] {
            (0..2).for_each(|_| fence.close(&vips()).unwrap());
            run(&format!("nft {verb} element netdev haclusterd {set} {{ {V4} }}"));
            fence.guard(entries.to_vec(), &vips()).unwrap();
            assert_eq!(has_vip(set), verb == "delete", "{verb} {set}");
        }
    });
}

#[test]
fn entries_are_renewed_together_and_closed_separately() {
    wired(|| async { keep_open_together(Fence::start, &[]) });
}

#[test]
fn entries_are_renewed_without_transactions() {
    wired(|| async { keep_open_together(Fence::start, &[PATIENT, LEASE]) });
}

type Start = fn(&[FenceEntry], &[Duration]) -> Result<Fence, FenceError>;

/// S8: a third voter shortens the leases of a two-node cluster.
#[test]
fn shorter_lease_replaces_a_longer_entry() {
    wired(|| async {
        let v0 = host();
        let fence = FenceThread::start(&[], &[LONG, LEASE]);
        for lease in [LONG, LONG, LEASE] {
            while fence.open(fence_entries(v0, clock::now() + lease).into()).await != Ok(true) {}
        }
        sleep(LEASE * 2);
        none_answered();
    });
}

#[test]
fn address_is_closed_and_opened_again_whatever_the_age_of_its_own_entry() {
    wired(|| async {
        let v0 = host();
        let mut fence = Fence::start(&[], &[LONG]).unwrap();
        for (own_entry, age) in [(LONG, Duration::ZERO), (LEASE, LEASE * 5), (LONG, Duration::ZERO)] {
            let _ = fence.open(&fence_entries(v0, clock::now() + own_entry)).unwrap();
            fence.keep(clock::now() + LONG).unwrap();
            let clients = clients(PACE);
            sleep(age.max(LEASE / 3));
            all_answered(clients);
            fence.close(&vips()).unwrap();
            none_answered();
        }
    });
}

#[test]
fn many_addresses_pass_until_their_lease_ends() {
    wired(|| async {
        let v0 = host();
        let mut fence = Fence::start(&fence_entries(v0, clock::now()), &[PATIENT]).unwrap();
        let until = clock::now() + PATIENT;
        let others = (1..=100).map(|addr| FenceEntry {
            ifindex: v0,
            addr: Ipv4Addr::from_bits(addr).into(),
            until,
            follows_router: false,
            is_lasting: false,
        });
        let entries: Vec<_> = fence_entries(v0, until).into_iter().chain(others).collect();
        // A busy machine may be too slow for some of the others.
        let _ = fence.open(&entries);
        let clients = clients(PACE);
        sleep(PATIENT + LEASE);
        for (method, asked) in finish(clients) {
            let (last, first) = (last_answered(&asked).unwrap(), first_unanswered(&asked));
            assert!(last <= until, "{method:?} was answered {} ms after the end", after(last, until));
            // The common end can be a tenth too early.
            assert!(
                first + PATIENT / 10 + EARLY >= until,
                "{method:?} was cut off at {} ms",
                after(first, until)
            );
        }
    });
}

/// Serves both VIPs and a third address with the common end, and then hands the VIPs over.
fn fence_after_handover(v0: u32) -> Fence {
    let mut fence = Fence::start(&[], &[LONG]).unwrap();
    let entries = fence_entries(v0, clock::now() + LONG);
    let _ = fence.open(&[entries[0], entries[1], FenceEntry { addr: ip(THIRD), ..entries[0] }]).unwrap();
    fence.keep(clock::now() + LONG).unwrap();
    fence.finish(&entries).unwrap();
    fence
}

#[test]
fn renewals_of_other_addresses_do_not_open_one_that_was_handed_over() {
    wired(|| async {
        let v0 = host();
        let mut fence = fence_after_handover(v0);
        fence.keep(clock::now() + LONG).unwrap();
        none_answered();
        assert_eq!(
            Fence::left_open().unwrap().iter().map(|(addr, _)| *addr).collect::<Vec<_>>(),
            [ip(THIRD)]
        );
        fence.close(&vips()).unwrap();
        fence.keep(clock::now() + LONG).unwrap();
        none_answered();
    });
}

#[test]
fn address_that_returns_after_a_handover_is_served_again() {
    wired(|| async {
        let v0 = host();
        let mut fence = fence_after_handover(v0);
        let _ = fence.open(&fence_entries(v0, clock::now() + LEASE)).unwrap();
        fence.keep(clock::now() + LONG).unwrap();
        let clients = clients(PACE);
        sleep(LEASE * 2);
        all_answered(clients);
    });
}

#[test]
fn only_renewals_can_do_without_a_transaction() {
    wired(|| async {
        let v0 = host();
        let entries = || fence_entries(v0, clock::now() + LONG);
        let mut fence = Fence::start(&[], &[LONG]).unwrap();
        assert!(!fence.try_open(&entries()));
        (0..2).for_each(|_| _ = fence.open(&entries()).unwrap());
        // A busy machine may be too slow for an attempt.
        assert!((0..10).any(|_| fence.try_open(&entries())));
        fence.close(&vips()).unwrap();
        assert!(!fence.try_open(&entries()));
        none_answered();
        let _ = fence.open(&entries()).unwrap();
        run("nft flush set netdev haclusterd guard4");
        assert!(!fence.try_open(&entries()));
    });
}

fn keep_open_together(start: Start, leases: &[Duration]) {
    let v0 = host();
    let mut fence = start(&[], leases).unwrap();
    // On a busy machine, it takes a while until the clients ask.
    let _ = fence.open(&fence_entries(v0, clock::now() + PATIENT)).unwrap();
    let before = clients(PACE);
    for _ in 0..30 {
        assert!(!fence.keep(clock::now() + PATIENT).unwrap());
        sleep(PATIENT / 25);
    }
    all_answered(before);
    assert_eq!(Fence::left_open().unwrap().len(), 2);
    fence.keep(clock::now() + LONG).unwrap();
    let after = clients(PACE);
    sleep(LEASE);
    let last = clock::now() + LEASE;
    fence.keep(last).unwrap();
    sleep(LEASE * 2);
    for (method, asked) in finish(after) {
        let (answer, silent) = (last_answered(&asked).unwrap(), first_unanswered(&asked));
        assert!(answer <= last, "{method:?} was answered {} ms after the end", self::after(answer, last));
        assert!(silent + EARLY >= last, "{method:?} was cut off at {} ms", self::after(silent, last));
    }
    let until = clock::now() + LONG;
    let _ = fence.open(&fence_entries(v0, until)).unwrap();
    fence.keep(until).unwrap();
    fence.close(&[ip(V4)]).unwrap();
    fence.keep(until).unwrap();
    for (method, asked) in finish(clients(PACE)) {
        let v4 = matches!(method, Method::Arp | Method::Udp4);
        assert_eq!(last_answered(&asked).is_none(), v4, "{method:?}");
    }
}

#[test]
fn quiet_address_keeps_its_connections_and_accepts_no_new_ones() {
    const CONNECT_TIMEOUT: Duration = Duration::from_millis(50);
    wired(|| async {
        let v0 = host();
        let mut fence = Fence::start(&[], &[]).unwrap();
        let _ = fence.open(&fence_entries(v0, clock::now() + LONG)).unwrap();
        for vip in vips() {
            let listener = TcpListener::bind((vip, 0)).unwrap();
            let at = listener.local_addr().unwrap();
            let connect = move || {
                let there = move || {
                    client::enter("peer");
                    TcpStream::connect_timeout(&at, CONNECT_TIMEOUT)
                };
                std::thread::spawn(there).join().unwrap()
            };
            let (mut theirs, mut ours) = (connect().unwrap(), listener.accept().unwrap().0);
            fence.quiet(&[vip]).unwrap();
            assert!(connect().is_err(), "{vip}");
            let mut said = [0; 2];
            theirs.write_all(b"go").unwrap();
            ours.read_exact(&mut said).unwrap();
            ours.write_all(b"on").unwrap();
            theirs.read_exact(&mut said).unwrap();
            assert_eq!(said, *b"on", "{vip}");
            fence.forget(&[vip]).unwrap();
            connect().unwrap();
        }
    });
}

#[test]
fn entry_with_an_expired_time_drops_packets() {
    wired(|| async {
        let v0 = host();
        let mut fence = Fence::start(&fence_entries(v0, Instant::from_micros(0)), &[]).unwrap();
        none_answered();
        for until in [clock::now(), clock::now() + Duration::from_millis(9)] {
            fence.open(&fence_entries(v0, until)).unwrap();
            assert!(open_addresses().is_empty());
            none_answered();
        }
    });
}

#[test]
fn restarted_fence_continues_with_the_kept_entries() {
    wired(|| async {
        let v0 = host();
        let until = clock::now() + LONG;
        assert_eq!(Fence::left_open().unwrap(), []);
        let mut fence = Fence::start(&[], &[]).unwrap();
        assert_eq!(Fence::left_open().unwrap(), []);
        let _ = fence.open(&fence_entries(v0, until)).unwrap();
        let clients = clients(FLOOD);
        for _ in 0..10 {
            drop(fence);
            let mut left = Fence::left_open().unwrap();
            left.sort();
            assert_eq!(left.iter().map(|(addr, _)| *addr).collect::<Vec<_>>(), vips());
            for (_, left) in &left {
                assert!(*left <= until && *left + 2 * EARLY > until, "{:.1} ms", after(*left, until));
            }
            let keep = left.iter().map(|&(addr, _)| FenceEntry {
                ifindex: v0,
                addr,
                until,
                follows_router: false,
                is_lasting: false,
            });
            fence = Fence::start(&keep.collect::<Vec<_>>(), &[]).unwrap();
            sleep(Duration::from_millis(20));
        }
        all_answered(clients);
        assert!(!fence.open(&fence_entries(v0, until)).unwrap());
        fence.close(&vips()).unwrap();
        assert_eq!(Fence::left_open().unwrap(), []);
    });
}

fn neighbor(interface: u32) -> (Neighbor, Seen<(IpAddr, ClaimKind)>) {
    let (sender, seen) = unbounded_channel();
    let heard = Arc::new(move |claim: Claim| {
        sender.send((claim.addr, claim.kind)).unwrap_or(());
    });
    (Neighbor::open(interface, OURS, vips().into(), heard).unwrap(), Seen(seen))
}

#[test]
fn claims_of_other_hosts_are_reported_while_the_fence_is_closed() {
    wired(|| async {
        let v0 = host();
        let _fence = Fence::start(&fence_entries(v0, Instant::from_micros(0)), &[]).unwrap();
        let (ours, mut claims) = neighbor(v0);
        for vip in vips() {
            client::announce(vip);
            claims.soon((vip, ClaimKind::Announcement)).await;
        }
        run("ip -n peer addr add 10.9.0.100/24 dev v1");
        run("ip -n peer addr add fd00::100/64 dev v1 nodad");
        wait_until_usable();
        ours.probe(ip(V4)).unwrap();
        claims.soon((ip(V4), ClaimKind::Answer)).await;
        ours.probe(ip(V6)).unwrap();
        claims.soon((ip(V6), ClaimKind::Announcement)).await;
    });
}

#[test]
fn closed_entry_drops_announcements_of_the_vip() {
    wired(|| async {
        let v0 = host();
        let (ours, _) = neighbor(v0);
        let announce = || {
            ours.announce(ip(V4)).unwrap_or(());
            ours.announce(ip(V6)).unwrap_or(());
        };
        let mut fence = Fence::start(&[], &[]).unwrap();
        let _ = fence.open(&fence_entries(v0, clock::now() + LONG)).unwrap();
        assert_eq!(client::claims_during(announce), [V4, V4, V6].map(ip));
        fence.close(&vips()).unwrap();
        assert_eq!(client::claims_during(announce), [] as [IpAddr; 0]);
    });
}

#[test]
fn deleted_interface_only_closes_its_own_entries() {
    wired(|| async {
        let v0 = host();
        let there = |ifindex| FenceEntry {
            ifindex,
            addr: ip("10.8.0.100"),
            until: clock::now() + LONG,
            follows_router: false,
            is_lasting: false,
        };
        let other = || {
            run("ip link add w0 type veth peer name w1 netns peer");
            index("w0")
        };
        let mut fence = Fence::start(&[], &[]).unwrap();
        let mut open = |w0: u32| {
            let here = fence_entries(v0, clock::now() + LONG);
            let is_repaired = fence.open(&[here[0], here[1], there(w0)]).unwrap();
            (is_repaired, open_addresses())
        };
        let old = other();
        let all = vec![ip("10.8.0.100"), ip(V4), ip(V6)];
        assert_eq!(open(old).1, all);
        let clients = clients(FLOOD);
        run("ip link del w0");
        for _ in 0..2 {
            assert_eq!(open(old), (false, vips().into()));
        }
        let new = other();
        assert_eq!(open(new), (false, all.clone()));
        run("ip link set w0 name x0");
        assert_eq!(open(new), (false, all.clone()));
        sleep(LEASE / 3);
        all_answered(clients);
        let table = run("nft list table netdev haclusterd");
        assert!(table.contains(&format!("egress-{new}")) && table.contains("device \"x0\""), "{table}");
        assert!(!table.contains(&format!("egress-{old} ")) && !table.contains("\"w0\""), "{table}");
    });
}

#[test]
fn failed_commands_are_counted_once() {
    wired(|| async {
        let fence = FenceThread::start(&[], &[LONG]);
        assert_eq!(fence.missing(), None);
        let until = clock::now() + LONG;
        let entry = |addr: u32| FenceEntry {
            ifindex: 1,
            addr: Ipv4Addr::from_bits(addr).into(),
            until,
            follows_router: false,
            is_lasting: false,
        };
        let too_many = || (0..5000).map(entry).collect();
        fence.extend(too_many());
        assert!(fence.open(too_many()).await.unwrap_err().contains("the limit is"));
        assert_eq!(fence.failures(), 2);
        fence.remove();
    });
}

#[test]
fn deleted_table_is_noticed_after_a_change_of_many_addresses() {
    wired(|| async {
        let fence = FenceThread::start(&[], &[LONG]);
        let until = clock::now() + LONG;
        let entry = |addr: u32| FenceEntry {
            ifindex: 1,
            addr: Ipv4Addr::from_bits(addr).into(),
            until,
            follows_router: false,
            is_lasting: false,
        };
        // A busy machine may be too slow for some of these entries.
        let _ = fence.open((1..=100).map(entry).collect()).await;
        while fence.open(Vec::new()).await != Ok(true) {}
        let repairs = fence.repairs();
        run("nft delete table netdev haclusterd");
        while fence.repairs() == repairs {
            tokio::time::sleep(PACE).await;
        }
        fence.remove();
    });
}

#[test]
fn missing_capability_is_named() {
    let without = ["setpriv", "--bounding-set=-net_admin", "--"];
    isolated(&without, || {
        for error in [Fence::start(&[], &[]).unwrap_err(), Fence::left_open().unwrap_err()] {
            assert!(matches!(error, FenceError::Capability), "{error}");
            assert!(error.to_string().contains("needs CAP_NET_ADMIN: run haclusterd as root"), "{error}");
        }
    });
}

/// Newer kernels refuse rules that change packets there.
#[test]
fn unprivileged_container_has_a_fence() {
    isolated(&["unshare", "--user", "--map-root-user", "--net"], || {
        run("ip link set lo up");
        for layout in [Layout::Netdev, Layout::Ip] {
            let fence = Fence::start_in(layout, &fence_entries(1, clock::now() + LONG), &[]).unwrap();
            assert!(run("nft list ruleset").contains(V4));
            fence.remove().unwrap();
        }
        let lacks = haclusterd::io::fence::missing_features();
        assert!(lacks.iter().all(|lack| lack.contains("unprivileged container")), "{lacks:?}");
    });
}
