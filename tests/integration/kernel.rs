//! Tests the adapters for the kernel with a real kernel, in network namespaces: `tests/run.sh kernel::`.

mod announce;
mod routing;

use crate::netns::{EVENT_TIMEOUT, OURS, PEERS, SOON, Seen, cable, isolated, run, wait_until_usable, wired};
use haclusterd::io::sys::neighbor::{Claim, ClaimKind, Neighbor, NeighborError};
use haclusterd::io::sys::netlink::{self, Address, AddressRequest, Event, Kernel, KernelError};
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::{IpAddr, TcpListener};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::unbounded_channel;

const OTHER_MAC: &str = "02:00:00:00:00:99";

fn index(interface: &str) -> u32 {
    // Not from /sys, which shows the namespace in which it was mounted.
    let line = run(&format!("ip -o link show {interface}"));
    line.split(':').next().unwrap().parse().unwrap()
}

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn vip(text: &str, valid_for: u32) -> Address {
    Address {
        ifindex: index("v0"),
        net: net(text),
        label: None,
        valid_for,
        only: false,
        real_server: false,
        metric: None,
    }
}

async fn kernel() -> (Kernel, Seen<Event>) {
    let (sender, seen) = unbounded_channel();
    let kernel = Kernel::start(Arc::new(move |event| sender.send(event).unwrap_or(()))).await.unwrap();
    (kernel, Seen(seen))
}

fn neighbor(watch: &[&str]) -> (Neighbor, Seen<Claim>) {
    let (sender, seen) = unbounded_channel();
    let watch = watch.iter().map(|text| ip(text)).collect();
    let claims = Arc::new(move |claim| sender.send(claim).unwrap_or(()));
    (Neighbor::open(index("v0"), OURS, watch, claims).unwrap(), Seen(seen))
}

#[test]
fn address_is_added_renewed_and_deleted() {
    wired(|| async {
        // The interface gets its own address first, so that this causes no event later.
        while !run("ip -6 addr show dev v0 scope link -tentative").contains("fe80") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let (kernel, mut events) = kernel().await;
        let v0 = index("v0");
        let mut both = [vip("10.9.0.100/32", 5), vip("fd00::100/128", 5)];
        both[0].label = Some("v0:vip".into());

        kernel.add(&both).await.unwrap();
        for address in &both {
            events
                .soon(Event::AddressAdded { index: v0, net: address.net, ours: true, tentative: false })
                .await;
        }
        let shown = run("ip addr show dev v0");
        for wanted in ["scope global deprecated dynamic noprefixroute v0:vip", "nodad deprecated"] {
            assert!(shown.contains(wanted), "{wanted}: {shown}");
        }
        assert_eq!(shown.matches("valid_lft 5sec preferred_lft 0sec").count(), 2, "{shown}");

        events.all_within(SOON).await;
        both.iter_mut().for_each(|address| address.valid_for = 60);
        kernel.add(&both).await.unwrap();
        let shown = run("ip addr show dev v0");
        assert_eq!(shown.matches("valid_lft 60sec").count(), 2, "{shown}");
        assert_eq!(events.all_within(SOON).await, [], "a renewal causes no event");

        let gone = both.each_ref().map(|address| (v0, address.net));
        kernel.delete(&gone).await.unwrap();
        for (index, net) in gone.into_iter().rev() {
            events.soon(Event::AddressGone { index, net }).await;
        }
        assert!(kernel.delete(&gone).await.unwrap().is_empty(), "deleting a missing address succeeds");
        assert!(
            kernel.delete(&[(4711, both[0].net)]).await.unwrap().is_empty(),
            "the interface is missing, too"
        );
    });
}

#[test]
fn kernel_removes_addresses_that_are_not_renewed() {
    wired(|| async {
        let (kernel, mut events) = kernel().await;
        let (kept, left) = (vip("10.9.0.100/32", 1), vip("10.9.0.101/32", 1));
        kernel.add(&[kept.clone(), left.clone()]).await.unwrap();
        let start = Instant::now();
        let renewals = async {
            loop {
                kernel.add(std::slice::from_ref(&kept)).await.unwrap();
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
        };
        let watching = async {
            let limit = Duration::from_millis(1800);
            let gone = events.within(limit, |event| matches!(event, Event::AddressGone { .. })).await;
            assert_eq!(gone, Event::AddressGone { index: left.ifindex, net: left.net });
            assert!(start.elapsed() >= Duration::from_millis(990), "gone after {:?}", start.elapsed());
            // The link-local address of the interface may be added late.
            let lost = |event: &Event| matches!(event, Event::AddressGone { .. });
            assert!(!events.all_within(limit).await.iter().any(lost), "the renewed address stays");
        };
        tokio::select! { () = renewals => (), () = watching => () }
    });
}

#[test]
fn manual_changes_of_addresses_are_reported() {
    wired(|| async {
        let (kernel, mut events) = kernel().await;
        let address = vip("10.9.0.100/32", 60);
        kernel.add(std::slice::from_ref(&address)).await.unwrap();
        run("ip addr del 10.9.0.100/32 dev v0");
        events.soon(Event::AddressGone { index: address.ifindex, net: address.net }).await;
        run("ip addr add 10.9.0.100/32 dev v0");
        events
            .soon(Event::AddressAdded {
                index: address.ifindex,
                net: address.net,
                ours: false,
                tentative: false,
            })
            .await;
    });
}

#[test]
fn sweep_removes_own_addresses_only() {
    wired(|| async {
        run("ip addr add 10.9.0.1/24 dev v0");
        run("ip addr add fd00::1/64 dev v0 nodad");
        let (kernel, _events) = kernel().await;
        let ours = [vip("10.9.0.100/32", 60), vip("fd00::100/128", 60)];
        kernel.add(&ours).await.unwrap();
        let lo = Address { ifindex: 1, ..vip("10.9.0.101/32", 60) };
        kernel.add(std::slice::from_ref(&lo)).await.unwrap();

        let swept: BTreeSet<_> = kernel.sweep(|_, _| false).await.unwrap().into_iter().collect();
        let installed = ours.iter().chain([&lo]).map(|address| (address.ifindex, address.net));
        assert_eq!(swept, installed.collect());
        assert_eq!(kernel.sweep(|_, _| false).await.unwrap(), []);
        let shown = run("ip addr");
        assert!(shown.contains("10.9.0.1/24") && shown.contains("fd00::1/64"), "{shown}");
        assert!(!shown.contains(".100") && !shown.contains("::100"), "{shown}");
    });
}

#[test]
fn existing_address_is_refused_and_kept() {
    wired(|| async {
        let (kernel, _events) = kernel().await;
        let (free, taken) = (vip("10.9.0.50/32", 60), vip("10.9.0.100/32", 60));
        for foreign in ["10.9.0.100/32 dev v0", "10.9.0.100/24 dev v0", "10.9.0.100/32 dev lo"] {
            run(&format!("ip addr add {foreign}"));
            let error = kernel.add(&[free.clone(), taken.clone()]).await.unwrap_err();
            assert!(matches!(error, KernelError::Foreign { .. }), "{foreign}: {error}");
            kernel.delete(&[(taken.ifindex, taken.net)]).await.unwrap();
            assert_eq!(kernel.sweep(|_, _| false).await.unwrap(), [], "{foreign}: it is not an own address");
            run(&format!("ip addr del {foreign}"));
        }
    });
}

#[test]
fn several_addresses_are_added_together_or_not_at_all() {
    wired(|| async {
        let (kernel, _events) = kernel().await;
        let old = vip("10.9.0.99/32", 60);
        kernel.add(std::slice::from_ref(&old)).await.unwrap();
        let nowhere = Address { ifindex: 4711, ..vip("10.9.0.101/32", 60) };
        let error = kernel.add(&[old, vip("10.9.0.100/32", 60), nowhere]).await.unwrap_err();
        assert_eq!(error.to_string(), "there is no interface with index 4711");
        let shown = run("ip addr");
        assert!(!shown.contains("10.9.0.100") && shown.contains("10.9.0.99"), "{shown}");
    });
}

#[test]
fn each_of_many_requests_gets_its_own_result() {
    wired(|| async {
        let (kernel, mut events) = kernel().await;
        run("ip addr add 10.8.0.7/32 dev lo");
        let model = vip("10.8.0.0/32", 60);
        // The kernel gets 64 addresses at once, and only confirms the last of them.
        let refused = [0, 32, 33, 999];
        let request = |n: usize| {
            let address = |half| Address {
                net: net(&format!("10.{half}.{}.{}/32", n / 250, n % 250)),
                ..model.clone()
            };
            let ifindex = if refused.contains(&n) { 4711 } else { model.ifindex };
            AddressRequest { addresses: vec![address(8), Address { ifindex, ..address(7) }], present: false }
        };
        let results = kernel.install(&(0..1000).map(request).collect::<Vec<_>>()).await.unwrap();
        let failed: Vec<_> = (0..1000).filter(|n| results[*n].is_err()).collect();
        assert_eq!(failed, [0, 7, 32, 33, 999]);
        assert!(matches!(results[7], Err(KernelError::Foreign { .. })));
        assert_eq!(kernel.own_addresses().await.unwrap().len(), 2 * 995);
        events.all_within(SOON).await;
        assert_eq!(kernel.resyncs(), 0, "the kernel's messages about them were lost");
    });
}

/// The kernel groups the addresses of an IPv4 subnet, and removes a group together with its first address.
#[test]
fn vips_do_not_affect_the_hosts_own_addresses_and_routes() {
    wired(|| async {
        let (kernel, _events) = kernel().await;
        let routes = || run("ip route show dev v0") + &run("ip -6 route show dev v0");
        let own = ["10.9.0.1/24 dev v0", "fd00::1/64 dev v0 nodad"];
        own.iter().for_each(|address| drop(run(&format!("ip addr add {address}"))));
        let before = routes();
        let ours = [vip("10.9.0.100/32", 60), vip("fd00::100/128", 60)];
        kernel.add(&ours).await.unwrap();
        let renewal = AddressRequest { addresses: ours.to_vec(), present: true };
        kernel.install(&[renewal]).await.unwrap().pop().unwrap().unwrap();
        assert_eq!(routes(), before);
        for address in own {
            run(&format!("ip addr del {}", address.replace(" nodad", "")));
            run(&format!("ip addr add {address}"));
        }
        assert_eq!(routes(), before);
        kernel.sweep(|_, _| false).await.unwrap();
        assert_eq!(routes(), before);
        let shown = run("ip addr show dev v0");
        assert!(shown.contains("10.9.0.1/24 scope global v0") && shown.contains("fd00::1/64"), "{shown}");
    });
}

#[test]
fn ipv6_address_is_usable_at_once() {
    wired(|| async {
        let (kernel, _events) = kernel().await;
        kernel.add(&[vip("fd00::100/128", 60)]).await.unwrap();
        TcpListener::bind("[fd00::100]:0").expect("duplicate address detection is disabled");
    });
}

#[test]
fn disabled_ipv6_is_named_in_the_error() {
    wired(|| async {
        std::fs::write("/proc/sys/net/ipv6/conf/v0/disable_ipv6", "1").unwrap();
        let (kernel, _events) = kernel().await;
        let error = kernel.add(&[vip("fd00::100/64", 60)]).await.unwrap_err().to_string();
        assert!(error.contains("fd00::100/64") && error.contains("disable_ipv6"), "{error}");
    });
}

#[test]
fn changes_of_an_interface_are_reported() {
    wired(|| async {
        let v0 = index("v0");
        let link = |index, name: &str, up| Event::Link {
            index,
            name: name.into(),
            up,
            mac: Some(OURS),
            enslaved: false,
            arp: true,
        };
        let gone = |index, name: &str| Event::LinkGone { index, name: name.into() };
        let (kernel, mut events) = kernel().await;
        events.soon(link(v0, "v0", true)).await;

        run("ip link set v0 down");
        events.soon(link(v0, "v0", false)).await;
        run("ip link set v0 up");
        events.soon(link(v0, "v0", true)).await;
        run("ip -n peer link set v1 down");
        // Up to a second late, because the kernel limits how often it reports a lost carrier.
        events.soon(link(v0, "v0", false)).await;
        run("ip -n peer link set v1 up");
        events.soon(link(v0, "v0", true)).await;

        run("ip link add br0 type bridge");
        run("ip link set v0 master br0");
        run("ip link set v0 nomaster");
        let news = events.all_within(SOON).await;
        assert!(!news.contains(&gone(v0, "v0")), "an interface that leaves a bridge still exists: {news:?}");

        run("ip link set v0 down");
        run("ip link set v0 name w0");
        events.soon(gone(v0, "v0")).await;
        run("ip link set w0 name v0");

        run("ip link set v0 up");
        let address = vip("10.9.0.100/32", 60);
        kernel.add(std::slice::from_ref(&address)).await.unwrap();
        run("ip link del v0");
        events.soon(Event::AddressGone { index: v0, net: address.net }).await;
        events.soon(gone(v0, "v0")).await;
        assert!(matches!(kernel.add(&[address]).await, Err(KernelError::NoInterface { .. })));

        cable();
        events.soon(link(index("v0"), "v0", true)).await;
        assert_ne!(index("v0"), v0);
    });
}

/// With one thread, nobody reads the kernel's messages while the listener sleeps, so that some are lost.
#[test]
fn lost_events_are_recovered() {
    let name = "lost_events_are_recovered";
    isolated(&[], || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let batch = |verb: &str| {
            let lines =
                (0..4000).map(|n| format!("addr {verb} 10.8.{}.{}/32 dev lo\n", n / 200, n % 200 + 1));
            let path = std::env::temp_dir().join(format!("{name}-{}", std::process::id()));
            std::fs::write(&path, lines.collect::<String>()).unwrap();
            run(&format!("ip -batch {}", path.display()));
            std::fs::remove_file(path).unwrap();
        };
        runtime.block_on(async {
            let (kernel, mut events) = kernel().await;
            events.all_within(SOON).await;
            batch("add");
            let count =
                |events: Vec<Event>, wanted: fn(&Event) -> bool| events.iter().filter(|e| wanted(e)).count();
            let added = events.all_within(3 * SOON).await;
            assert_eq!(count(added, |event| matches!(event, Event::AddressAdded { .. })), 4000);
            assert_ne!(kernel.resyncs(), 0, "the changes have not overflowed the socket");
            batch("del");
            let gone = events.all_within(3 * SOON).await;
            assert_eq!(count(gone, |event| matches!(event, Event::AddressGone { .. })), 4000);
        });
    });
}

/// The kernel's messages have the sequence number of the request that has caused them, and each program begins to
/// count at 1.
#[test]
fn monitor_starts_while_other_programs_change_addresses() {
    wired(|| async {
        let (others, _events) = kernel().await;
        let address = vip("10.9.0.100/32", 60);
        let change = async {
            loop {
                others.add(std::slice::from_ref(&address)).await.unwrap();
                others.delete(&[(address.ifindex, address.net)]).await.unwrap();
            }
        };
        let start = async {
            for _ in 0..200 {
                kernel().await;
            }
        };
        tokio::select! {
            () = start => {}
            () = change => {}
        }
    });
}

#[test]
fn missing_capability_is_named() {
    let without = ["setpriv", "--bounding-set=-net_admin,-net_raw", "--"];
    isolated(&without, || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let error = netlink::check_capabilities().unwrap_err().to_string();
            assert!(error.contains("lacks CAP_NET_ADMIN and CAP_NET_RAW"), "{error}");
            let (kernel, _events) = kernel().await;
            let address = Address {
                ifindex: 1,
                net: net("10.9.0.100/32"),
                label: None,
                valid_for: 1,
                only: false,
                real_server: false,
                metric: None,
            };
            let error = kernel.add(&[address]).await.unwrap_err().to_string();
            assert!(error.contains("lacks CAP_NET_ADMIN: run it as root"), "{error}");
            let error = Neighbor::open(1, OURS, BTreeSet::new(), Arc::new(|_| ())).unwrap_err();
            assert!(error.to_string().contains("CAP_NET_RAW"), "{error}");
        });
    });
}

/// Checks that the peer learns this host's MAC address. Its neighbor entry is new, so Linux only accepts an
/// announcement that overrides the lock time of one second.
async fn assert_peer_learns(address: &str, announce: impl FnOnce()) {
    let show = || run(&format!("ip -n peer neigh show {address} dev v1"));
    let start = Instant::now();
    run(&format!("ip -n peer neigh replace {address} lladdr {OTHER_MAC} dev v1 nud reachable"));
    announce();
    while !show().contains(&OURS.to_string()) {
        assert!(start.elapsed() < Duration::from_millis(900), "the peer still has {}", show());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[test]
fn announcement_updates_the_peers_neighbor_entry() {
    wired(|| async {
        run("ip -n peer addr add 10.9.0.2/24 dev v1");
        run("ip -n peer addr add fd00::2/64 dev v1 nodad");
        wait_until_usable();
        let (neighbor, mut claims) = neighbor(&["10.9.0.100", "fd00::100"]);
        assert_peer_learns("10.9.0.100", || neighbor.announce(ip("10.9.0.100")).unwrap()).await;
        assert_peer_learns("fd00::100", || neighbor.announce(ip("fd00::100")).unwrap()).await;
        let rest = claims.all_within(SOON).await;
        assert!(rest.iter().all(|claim| claim.mac != OURS), "own frames are not reported: {rest:?}");
    });
}

#[test]
fn probe_reports_which_host_has_an_address() {
    wired(|| async {
        let (neighbor, mut claims) = neighbor(&["10.9.0.100", "fd00::100"]);
        for address in ["10.9.0.100", "fd00::100"] {
            neighbor.probe(ip(address)).unwrap();
            assert_eq!(claims.all_within(SOON).await, [], "no host has {address}");
        }
        run("ip -n peer addr add 10.9.0.100/24 dev v1");
        run("ip -n peer addr add fd00::100/64 dev v1 nodad");
        wait_until_usable();
        for (address, kind) in [("10.9.0.100", ClaimKind::Answer), ("fd00::100", ClaimKind::Announcement)] {
            neighbor.probe(ip(address)).unwrap();
            claims.soon(Claim { addr: ip(address), mac: PEERS, ifindex: index("v0"), kind }).await;
            neighbor.probe_host(ip(address), PEERS).unwrap();
            claims.soon(Claim { addr: ip(address), mac: PEERS, ifindex: index("v0"), kind }).await;
        }
        run("ip -n peer addr add 10.9.0.101/24 dev v1");
        neighbor.probe(ip("10.9.0.101")).unwrap();
        assert_eq!(claims.all_within(SOON).await, [], "this address is not watched");
        assert_eq!(neighbor.malformed(), 0);
    });
}

#[test]
fn answers_for_a_thousand_addresses_are_all_reported() {
    wired(|| async {
        let all: Vec<String> = (0..1000).map(|n| format!("10.{}.0.{}", n / 100, 1 + n % 100 * 2)).collect();
        run("ip -n peer link set lo up");
        run("ip -n peer route add local 10.0.0.0/8 dev lo");
        let (neighbor, mut claims) = neighbor(&all.iter().map(String::as_str).collect::<Vec<_>>());
        all.iter().for_each(|address| neighbor.probe(ip(address)).unwrap());
        let mut missing: BTreeSet<_> = all.iter().map(|address| ip(address)).collect();
        while !missing.is_empty() {
            missing.remove(&claims.within(crate::netns::EVENT_TIMEOUT, |_| true).await.addr);
        }
    });
}

#[test]
fn announcements_and_probes_of_other_hosts_are_reported() {
    wired(|| async {
        let (_neighbor, mut claims) = neighbor(&["10.9.0.100", "fd00::100"]);
        let claim = |addr, kind| Claim { addr: ip(addr), mac: PEERS, ifindex: index("v0"), kind };
        // Its exit code is ignored: it is only 0 if a host answers, and none does.
        let arping = |how: &str| {
            let words = format!("netns exec peer arping -c1 -w1 -I v1 {how} 10.9.0.100");
            Command::new("ip").args(words.split(' ')).output().unwrap();
        };
        run("ip -n peer addr add 10.9.0.100/24 dev v1");
        for gratuitous in ["-U", "-A"] {
            arping(gratuitous);
            claims.soon(claim("10.9.0.100", ClaimKind::Announcement)).await;
        }
        run("ip -n peer addr del 10.9.0.100/24 dev v1");
        claims.all_within(SOON).await;
        // The options of Thomas Habets' arping and of iputils' arping. Each refuses or ignores the other's option.
        ["-0", "-D"].into_iter().for_each(arping);
        claims.soon(claim("10.9.0.100", ClaimKind::Probe)).await;

        // Otherwise, the interface does not receive the multicast group of an address that it does not have.
        run("ip link set v0 allmulticast on");
        run("ip -n peer addr add fd00::100/64 dev v1");
        claims.soon(claim("fd00::100", ClaimKind::Probe)).await;
    });
}

#[test]
fn interface_that_is_down_causes_errors_and_no_busy_loop() {
    wired(|| async {
        run("ip -n peer addr add 10.9.0.100/24 dev v1");
        let (neighbor, mut claims) = neighbor(&["10.9.0.100"]);
        let down = |result| matches!(result, Err(NeighborError::Down { .. }));

        run("ip link set v0 down");
        assert!(down(neighbor.announce(ip("10.9.0.101"))));
        let cpu = || {
            Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime)).unwrap()
        };
        let before = cpu();
        tokio::time::sleep(SOON).await;
        assert!(cpu() - before < SOON / 10, "the receiving threads use processor time");

        run("ip link set v0 up");
        tokio::time::sleep(SOON).await;
        neighbor.probe(ip("10.9.0.100")).expect("the first call works after the interface is up again");
        claims.within(EVENT_TIMEOUT, |claim| claim.kind == ClaimKind::Answer).await;

        run("ip link del v0");
        assert!(down(neighbor.probe(ip("10.9.0.100"))));
        let before = cpu();
        tokio::time::sleep(SOON).await;
        assert!(cpu() - before < SOON / 10, "the receiving threads use processor time without an interface");
        assert!(down(Neighbor::open(4711, OURS, BTreeSet::new(), Arc::new(|_| ())).map(drop)));
    });
}

#[test]
fn routes_of_other_programs_displace_no_events() {
    isolated(&[], || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let batch = tempfile::NamedTempFile::new().unwrap();
        let lines = "route add blackhole 10.8.0.0/16\nroute del 10.8.0.0/16\n".repeat(10_000);
        std::fs::write(&batch, lines + "route add blackhole 10.7.0.0/16 proto 112\nroute del 10.7.0.0/16\n")
            .unwrap();
        runtime.block_on(async {
            let (kernel, mut events) = kernel().await;
            run(&format!("ip -batch {}", batch.path().display()));
            events.within(EVENT_TIMEOUT, |event| matches!(event, Event::RoutingGone(_))).await;
            assert_eq!(kernel.resyncs(), 0);
        });
    });
}

#[test]
fn only_assigned_addresses_are_local_also_with_nonlocal_bind() {
    use haclusterd::io::sys::netlink::local_route::is_local;

    isolated(&[], || {
        run("ip link add d0 type veth");
        run("ip link set lo up");
        run("ip link set d0 up");
        run("sysctl -qw net.ipv4.ip_nonlocal_bind=1 net.ipv6.ip_nonlocal_bind=1");
        for (address, length, neighbor) in [("10.7.0.1", 24, "10.7.0.2"), ("fd07::1", 64, "fd07::2")] {
            let has = |address: &str| is_local(address.parse().unwrap());
            assert!(!has(address));

            run(&format!("ip address add {address}/{length} dev d0 nodad"));
            let began = std::time::Instant::now();
            while !has(address) {
                assert!(began.elapsed() < EVENT_TIMEOUT, "{address}");
            }
            assert!(!has(neighbor));

            run(&format!("ip address delete {address}/{length} dev d0"));
            assert!(!has(address));
        }
    });
}
