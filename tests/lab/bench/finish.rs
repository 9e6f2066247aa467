//! Measures connections that outlast a switchover: `make bench NAME=finish`.
//!
//! FINISH_CONNECTIONS (8000): number of idle connections that the previous owner finishes. More than 64,000 take minutes
//! to open, because Linux is slow to find a free port once half of them are in use.

use crate::lab::Lab;
use crate::net::{CLIENT, Net};
use crate::{benchmark, client, lab};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{Domain, Socket, Type};
use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::process::{Child, ChildStdout, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const PORT: u16 = 443;
const VIPS: [&str; 2] = ["10.0.0.100", "fd00::100"];
const PORT_RANGE: &str = "net.ipv4.ip_local_port_range=1024 65535";
const PART_VARIABLE: &str = "FINISH_PART";
const READY: &str = "ready";
/// Maximum number of connections that a process opens.
const MAX_PER_PROCESS: usize = 15_000;
const ROUND_TRIPS: usize = 50_000;
const BULK: usize = 256 * 1024 * 1024;
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// Serves clients or opens idle connections, as [`PART_VARIABLE`] says. More connections than a process may have need several ones.
#[test]
#[ignore = "a part of connections_after_a_switchover"]
fn part() {
    let Ok(part) = std::env::var(PART_VARIABLE) else { return };
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    match part.parse() {
        Ok(count) => runtime.block_on(open_idle(count)),
        Err(_) => runtime.block_on(serve()),
    }
}

/// Starts processes on the host with this part, and waits until they are ready. They end with this process, or when they write
/// to an output that was dropped.
fn start_parts(net: Net, host: usize, part: &str, count: usize) -> Vec<Lines<BufReader<ChildStdout>>> {
    let start = |_| {
        let mut command = net.command(host, std::env::current_exe().unwrap().to_str().unwrap());
        command.args(["--exact", "bench::finish::part", "--ignored", "--nocapture"]);
        command.env(PART_VARIABLE, part).stdout(Stdio::piped()).spawn().unwrap()
    };
    let parts: Vec<Child> = (0..count).map(start).collect();
    let until_ready = |part: Child| {
        let mut lines = BufReader::new(part.stdout.unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().ends_with(READY)), "a part has ended early");
        lines
    };
    parts.into_iter().map(until_ready).collect()
}

/// Returns every line, and drops everything else.
async fn serve() {
    let socket = Socket::new(Domain::IPV6, Type::STREAM, None).unwrap();
    socket.set_reuse_port(true).unwrap();
    socket.set_nonblocking(true).unwrap();
    socket.bind(&SocketAddr::new([0; 16].into(), PORT).into()).unwrap();
    socket.listen(1024).unwrap();
    let listener = tokio::net::TcpListener::from_std(socket.into()).unwrap();
    println!("{READY}");
    loop {
        let (mut client, _) = listener.accept().await.unwrap();
        tokio::spawn(async move {
            let mut buffer = vec![0; 1];
            while let Ok(length @ 1..) = client.read(&mut buffer).await {
                buffer.resize(64 * 1024, 0); // only connections that are in use need memory
                if buffer[length - 1] == b'\n' && client.write_all(b"\n").await.is_err() {
                    break;
                }
            }
        });
    }
}

/// Opens idle connections to all addresses of the VIP.
async fn open_idle(count: usize) {
    let mut open = Vec::new();
    for vip in VIPS.iter().cycle().take(count) {
        open.push(tokio::net::TcpStream::connect((*vip, PORT)).await.unwrap());
    }
    println!("{READY}");
    std::future::pending::<()>().await;
}

/// Time that the processors of this machine have been busy.
fn busy_time() -> Duration {
    let text = std::fs::read_to_string("/proc/stat").unwrap();
    let ticks: Vec<u64> =
        text.lines().next().unwrap().split(' ').filter_map(|word| word.parse().ok()).collect();
    // user, nice, system, idle, iowait, irq, softirq; in hundredths of a second
    Duration::from_millis(10 * (ticks[0] + ticks[1] + ticks[2] + ticks[5] + ticks[6]))
}

/// What a connection costs.
struct Cost {
    /// Median.
    round_trip: Duration,
    /// Processor time of all hosts for a round trip, which has at least two packets.
    processor_time: Duration,
    /// In Gbit/s.
    upload: f64,
}

fn measure(stream: &mut TcpStream) -> Cost {
    stream.set_nodelay(true).unwrap();
    let busy = busy_time();
    let mut times: Vec<Duration> = (0..ROUND_TRIPS)
        .map(|_| {
            let began = Instant::now();
            stream.write_all(b"\n").unwrap();
            stream.read_exact(&mut [0]).unwrap();
            began.elapsed()
        })
        .collect();
    let processor_time = (busy_time() - busy) / u32::try_from(ROUND_TRIPS).unwrap();
    times.sort_unstable();
    let (began, part) = (Instant::now(), vec![b'.'; 64 * 1024]);
    (0..BULK / part.len()).for_each(|_| stream.write_all(&part).unwrap());
    stream.write_all(b"\n").unwrap();
    stream.read_exact(&mut [0]).unwrap();
    let upload = BULK as f64 * 8.0 / 1e9 / began.elapsed().as_secs_f64();
    Cost { round_trip: times[ROUND_TRIPS / 2], processor_time, upload }
}

#[test]
#[ignore = "it measures: make bench NAME=finish"]
fn connections_after_a_switchover() {
    benchmark(|| {
        let count: usize = std::env::var("FINISH_CONNECTIONS").map_or(8000, |count| count.parse().unwrap());
        let lab = Lab::form(&["member"; 3], "10.0.0.100/24,fd00::100/64");
        let parts = count.div_ceil(MAX_PER_PROCESS);
        let count = count / parts * parts;
        // The connections are not distributed evenly.
        let _servers: Vec<_> = (1..=3).map(|host| start_parts(lab.net, host, "serve", parts + 1)).collect();
        let vip: IpAddr = lab.vip[0];
        let connect =
            || lab.net.inside(CLIENT, move || TcpStream::connect((vip, PORT)).unwrap()).join().unwrap();
        let mut old = connect();
        let show = |what: &str, cost: Cost| {
            println!(
                "{what}: round trip {} µs, processor time {:.1} µs, upload {:.1} Gbit/s",
                cost.round_trip.as_micros(),
                cost.processor_time.as_secs_f64() * 1e6,
                cost.upload
            );
        };
        println!();
        show("direct", measure(&mut old));
        assert!(lab.net.command(CLIENT, "sysctl").args(["-qw", PORT_RANGE]).status().unwrap().success());
        let _clients = start_parts(lab.net, CLIENT, &(count / parts).to_string(), parts);
        let web = lab::ClientThread::start(lab.net, vip, client::REQUEST_INTERVAL);
        sleep(SETTLE_TIME);
        let began = Instant::now();
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        let forwarded = || lab.vip_status(2)["finishing"][0]["connections"].as_u64().unwrap_or_default();
        while forwarded() < count as u64 {
            sleep(Duration::from_millis(1));
        }
        println!(
            "{count} connections: the new owner knows their number after {} ms",
            began.elapsed().as_millis()
        );
        sleep(SETTLE_TIME);
        let report = client::report(&web.end());
        println!("new connections: longest gap {} ms, {} failed", report.gap.as_millis(), report.failed);
        show("forwarded", measure(&mut old));
        show(&format!("new owner, {count} others forwarded"), measure(&mut connect()));
        let kept = lab.vip_status(2)["owned_here"] == true;
        assert!(kept && SocketAddr::new(vip, PORT) == old.peer_addr().unwrap());
    });
}
