//! Whether the VIP stays on an owner that is only busy, beside keepalived: `make bench NAME=load`. `BENCH_FAULT`: part of a name.

use super::is_selected;
use super::system::{HOSTS, SYSTEMS, System};
use crate::lab;
use crate::net::{CLIENT, Net};
use crate::rival::VIP;
use rustix::process::Signal;
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};
use std::{fs, io};

const LOAD_TIME: Duration = Duration::from_secs(20);
/// Longer than keepalived needs for a failover.
const AFTERMATH: Duration = Duration::from_secs(4);

/// Gets the system and the owner.
type Load = fn(&dyn System, usize);

const LOADS: [(&str, Load); 8] = [
    ("200 downloads fill the link", |_, host| fill_link(host)),
    ("a flood of small packets", |_, _| flood()),
    ("10,000 addresses come and go", |_, host| {
        come_and_go(host, |ip| format!("address add {ip}/32 dev other"))
    }),
    ("10,000 routes come and go", |_, host| come_and_go(host, |ip| format!("route add {ip}/32 dev other"))),
    ("10,000 neighbors come and go", |_, host| {
        come_and_go(host, |ip| format!("neighbor add {ip} lladdr 2:0:0:0:0:1 dev other"));
    }),
    ("10,000 interfaces come and go", |_, host| interfaces(host, 10_000)),
    ("`nft` loads 100,000 elements", |_, host| load_set(host)),
    ("all daemons pause for 0.6 s", |system, _| {
        (1..=HOSTS).for_each(|host| system.signal(host, Signal::STOP));
        sleep(Duration::from_millis(600));
        (1..=HOSTS).for_each(|host| system.signal(host, Signal::CONT));
    }),
];

#[test]
#[ignore = "it takes the whole machine for some minutes: make bench NAME=load"]
fn busy_owners() {
    crate::benchmark(|| {
        println!("\n| System | Load on the owner | Moves | Time without an owner |\n|---|---|---|---|");
        let hosts = Vec::from_iter(1..=HOSTS);
        for kind in SYSTEMS
            .iter()
            .filter(|kind| kind.name.ends_with("default") && is_selected("BENCH_SYSTEM", kind.name))
        {
            let system = kind.form(false);
            for (name, load) in LOADS.iter().filter(|(name, _)| is_selected("BENCH_FAULT", name)) {
                let owner = || (1..=HOSTS).find(|host| Net.has_address_alone(HOSTS, *host, VIP));
                crate::timing::until("the VIP has one owner", || system.is_complete() && owner().is_some());
                let mut holding = lab::observe(Net, &hosts, &[VIP], || {
                    load(&*system, owner().unwrap());
                    sleep(AFTERMATH);
                })
                .holding;
                holding.order.dedup();
                println!(
                    "| {} | {name} | {} | {} ms |",
                    kind.name,
                    holding.order.len() - 1,
                    holding.unowned.as_millis()
                );
            }
        }
    });
}

fn addresses(count: u32) -> impl Iterator<Item = String> {
    (0..count).map(|n| std::net::Ipv4Addr::from_bits(0xac14_0001 + 2 * n).to_string())
}

fn batch(host: usize, lines: impl Iterator<Item = String>) {
    fs::write("/run/batch", lines.map(|line| line + "\n").collect::<String>()).unwrap();
    Net.must(host, "ip -batch /run/batch");
}

fn come_and_go(host: usize, line: fn(String) -> String) {
    Net.must(host, "ip link add other up type veth peer name peer");
    batch(host, addresses(10_000).map(line));
    Net.must(host, "ip link delete other");
}

fn interfaces(host: usize, count: usize) {
    batch(host, (0..count / 2).map(|n| format!("link add a{n} group 7 type veth peer name b{n}")));
    Net.must(host, "ip link delete group 7");
}

fn load_set(host: usize) {
    let elements = Vec::from_iter(addresses(100_000)).join(",");
    fs::write(
        "/run/set",
        format!("table ip big {{ set all_of {{ type ipv4_addr; elements = {{ {elements} }}; }}; }}\n"),
    )
    .unwrap();
    Net.must(host, "nft -f /run/set");
    Net.nft(host, "delete table ip big");
}

fn flood() {
    let socket = Net.inside(CLIENT, || UdpSocket::bind("0.0.0.0:0").unwrap()).join().unwrap();
    let end = Instant::now() + LOAD_TIME;
    while Instant::now() < end {
        let _ = socket.send_to(&[0; 18], (VIP, 9));
    }
}

/// The link has 100 Mbit/s and the kernel's plain queue.
fn fill_link(host: usize) {
    Net.must(host, "tc qdisc add dev eth0 root handle 1: tbf rate 100mbit burst 128k limit 100m");
    Net.must(host, "tc qdisc add dev eth0 parent 1: pfifo_fast");
    let server = Net.inside(host, || TcpListener::bind((VIP, 0)).unwrap()).join().unwrap();
    let connect =
        move |_| (TcpStream::connect(server.local_addr().unwrap()).unwrap(), server.accept().unwrap().0);
    let pairs: Vec<_> = Net.inside(CLIENT, || (0..200).map(connect).collect()).join().unwrap();
    thread::scope(|scope| {
        for (client, server) in &pairs {
            scope.spawn(move || io::copy(&mut io::repeat(0), &mut &*server));
            scope.spawn(move || io::copy(&mut &*client, &mut io::sink()));
        }
        sleep(LOAD_TIME);
        for stream in pairs.iter().flat_map(|(client, server)| [client, server]) {
            let _ = stream.shutdown(std::net::Shutdown::Both);
        }
    });
    Net.must(host, "tc qdisc delete dev eth0 root");
}
