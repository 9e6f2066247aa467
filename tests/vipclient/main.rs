//! Sends a request to a VIP every 5 ms, each over a new connection, until standard input ends. Then prints the longest
//! gap and a chart.
//!
//! `vipclient 10.0.0.100:80`

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;
use vipclient::Request;

fn main() -> ExitCode {
    let Some(vip) = std::env::args().nth(1).and_then(|text| text.parse::<SocketAddr>().ok()) else {
        let _ = writeln!(std::io::stderr(), "usage: vipclient ADDRESS:PORT");
        return ExitCode::FAILURE;
    };
    let stop: Arc<AtomicBool> = Arc::default();
    let stopped = stop.clone();
    let client = std::thread::spawn(move || {
        vipclient::send_requests(&stopped, vip, vipclient::REQUEST_INTERVAL, vipclient::REQUEST_TIMEOUT)
    });
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    stop.store(true, Ordering::Relaxed);
    let Ok(all) = client.join() else { return ExitCode::FAILURE };
    let report = vipclient::report(&all);
    let interval = vipclient::REQUEST_INTERVAL.as_millis();
    let text = format!(
        "the client sent {} requests, one every {interval} ms: answered by {}; longest gap {} ms; {} failed",
        report.requests,
        report.answered.join(", then "),
        report.gap.as_millis(),
        report.failed
    );
    let _ = writeln!(std::io::stdout(), "{text}\n{}", chart(&all, &report.answered));
    ExitCode::SUCCESS
}

/// Returns a chart of the hosts that answered: a line for each host, a column for each 50 ms.
fn chart(all: &[Request], hosts: &[String]) -> String {
    let Some(begin) = all.first().map(|request| request.sent) else { return String::new() };
    let column = |at: Instant| (at - begin).as_millis() / 50;
    let columns = all.last().map_or(0, |request| column(request.sent));
    let mut text = String::new();
    for host in hosts.iter().collect::<BTreeSet<_>>() {
        let answers = all.iter().filter(|request| request.answer.as_ref() == Ok(host));
        let answers: BTreeSet<u128> = answers.map(|request| column(request.done)).collect();
        let line: String = (0..columns).map(|at| if answers.contains(&at) { '█' } else { '·' }).collect();
        text += &format!("{host:>6} {line}\n");
    }
    let seconds: String = (0..=columns / 20).map(|second| format!("{:<20}", format!("{second} s"))).collect();
    format!("{text}{:>7}{}", "", seconds.trim_end())
}
