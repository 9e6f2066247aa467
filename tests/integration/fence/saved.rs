//! People save `nft list ruleset` as their firewall, and load it later.

use super::{LEASE, LONG, PACE, PATIENT, Start, clients, fence_entries, finish, host, ip, last_answered};
use super::{all_answered, ip_layout, none_answered, open_addresses, run, vips, wired};
use haclusterd::io::fence::{Fence, FenceEntry, Layout};
use haclusterd::io::finishing::forwarding::{ForwardingTable, Lifetime};
use haclusterd::io::sys::clock;
use haclusterd::io::sys::sockets::Ports;
use haclusterd::io::vrrp::no_accept;
use haclusterd_proto::cluster::Connection;
use std::net::SocketAddr;
use std::thread::sleep;
use tempfile::NamedTempFile;

const FLUSH: &str = "flush ruleset";

fn save(first_line: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    run("nft -j list ruleset");
    std::fs::write(&file, format!("{first_line}\n{}", run("nft list ruleset"))).unwrap();
    file
}

/// Like [`save`], but as an nft would that prints the true key of the timers. They must still end.
fn save_with_timers() -> NamedTempFile {
    let file = save(FLUSH);
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.contains("{ 0x01000000"), "{text}");
    std::fs::write(&file, text.replace("{ 0x01000000", "{ 0x00000001")).unwrap();
    file
}

fn load(file: &NamedTempFile) {
    run(&format!("nft -f {}", file.path().display()));
}

fn saved_fence_loads_and_ends(start: Start) {
    let v0 = host();
    let mut fence = start(&[], &[PATIENT]).unwrap();
    fence.set_balanced(Ports(vips().map(|addr| SocketAddr::new(addr, 8080)).into())).unwrap();
    // The first end needs a transaction. A frame then gives the timer more time than that.
    let _ = fence.open(&fence_entries(v0, clock::now() + LEASE)).unwrap();
    assert!((0..10).any(|_| fence.try_keep(clock::now() + PATIENT)));
    let file = save_with_timers();
    fence.remove().unwrap();
    load(&file);
    sleep(PATIENT);
    none_answered();
}

#[test]
fn saved_fence_loads_and_lets_no_address_pass_for_longer_than_a_lease() {
    wired(|| async { saved_fence_loads_and_ends(Fence::start) });
}

#[test]
fn saved_fence_of_an_older_kernel_does_the_same() {
    wired(|| async { saved_fence_loads_and_ends(ip_layout::start) });
}

/// The daemon hangs, so nothing replaces the loaded fence.
fn saved_lease_does_not_return(start: Start) {
    let v0 = host();
    for (first_line, follows_router) in [("", false), ("", true), (FLUSH, false), (FLUSH, true)] {
        let entries = |lease| {
            fence_entries(v0, clock::now() + lease).map(|entry| FenceEntry { follows_router, ..entry })
        };
        let mut fence = start(&[], &[LONG]).unwrap();
        fence.open(&entries(LONG)).unwrap();
        let file = save(first_line);
        fence.open(&entries(LEASE)).unwrap();
        sleep(LEASE * 2);
        load(&file);
        none_answered();
        assert!(open_addresses().is_empty(), "a new daemon would resume the lease");
        fence.open(&entries(LONG)).unwrap();
        assert_eq!(open_addresses(), vips());
    }
}

#[test]
fn saved_lease_lets_nothing_pass() {
    wired(|| async { saved_lease_does_not_return(Fence::start) });
}

#[test]
fn saved_lease_of_an_older_kernel_does_the_same() {
    wired(|| async { saved_lease_does_not_return(ip_layout::start) });
}

#[test]
fn saved_table_for_accept_false_blocks_nothing() {
    wired(|| async {
        let v0 = host();
        no_accept::turn(&vips().map(|addr| (v0, addr))).unwrap();
        load(&save(FLUSH));
        let clients = clients(PACE);
        sleep(LEASE);
        all_answered(clients);
    });
}

#[test]
fn saved_tables_block_nothing_once_their_time_is_over() {
    wired(|| async { saved_tables_end(Layout::Netdev) });
}

#[test]
fn saved_tables_of_an_older_kernel_do_the_same() {
    wired(|| async { saved_tables_end(Layout::Ip) });
}

fn saved_tables_end(layout: Layout) {
    let v0 = host();
    let _fence = Fence::start_in(layout, &fence_entries(v0, clock::now()), &[LONG]).unwrap();
    no_accept::turn(&vips().map(|addr| (v0, addr))).unwrap();
    let connection = |server, client: &str| {
        let (client, server) = (SocketAddr::new(ip(client), 5000), SocketAddr::new(server, 80));
        (Connection { client, server, balanced: None }, client.ip())
    };
    let connections = [connection(vips()[0], "10.9.0.2"), connection(vips()[1], "fd00::2")];
    let tables = [Lifetime::Restart, Lifetime::Flush]
        .map(|it| ForwardingTable::create(it, layout, &[v0].into(), &connections));
    let file = save_with_timers();
    assert!(tables.into_iter().all(|table| table.is_ok()));
    // This spares the test the 30 s.
    let text = std::fs::read_to_string(&file).unwrap();
    let shorten = |part: &str| format!("100ms{}", part.trim_start_matches(char::is_alphanumeric));
    let mut parts = text.split("timeout 30s expires ");
    let first = parts.next().unwrap().to_owned();
    std::fs::write(&file, parts.fold(first, |all, part| all + "timeout " + &shorten(part))).unwrap();
    load(&file);
    sleep(LEASE);
    for (method, asked) in finish(clients(PACE)) {
        assert!(last_answered(&asked).is_some(), "{method:?}: {text}");
    }
}
