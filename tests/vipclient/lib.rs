//! An HTTP client that sends requests to a VIP at a fixed interval, each over a new connection, whatever happened to
//! earlier requests.

#![allow(clippy::unwrap_used)]

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

pub const REQUEST_INTERVAL: Duration = Duration::from_millis(5);
/// Usual time limit for a whole request. So at most 300 requests are under way with `REQUEST_INTERVAL`.
pub const REQUEST_TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Debug, Clone)]
pub struct Request {
    pub sent: Instant,
    pub done: Instant,
    /// The name of the host that answered, or the reason why none did.
    pub answer: Result<String, String>,
}

/// Sends requests until `stop` is true, and returns them in the order in which they were sent. Must run inside the
/// client's network namespace. One thread handles all requests, because hundreds of threads would slow the machine
/// down.
pub fn send_requests(
    stop: &Arc<AtomicBool>,
    vip: SocketAddr,
    interval: Duration,
    timeout: Duration,
) -> Vec<Request> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut all = runtime.block_on(async {
        let mut all = Vec::new();
        let mut under_way = JoinSet::new();
        let mut next = Instant::now();
        while !stop.load(Ordering::Relaxed) {
            under_way.spawn(send_request(vip, timeout));
            while let Some(request) = under_way.try_join_next() {
                all.push(request.unwrap());
            }
            next += interval;
            tokio::time::sleep_until(next.into()).await;
        }
        // The last request shows the state at the end, even if this thread has been delayed.
        under_way.spawn(send_request(vip, timeout));
        all.extend(under_way.join_all().await);
        all
    });
    all.sort_by_key(|request: &Request| request.sent);
    all
}

/// Sends one request.
pub async fn send_request(vip: SocketAddr, timeout: Duration) -> Request {
    let sent = Instant::now();
    let answer = match tokio::time::timeout(timeout, exchange(vip)).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no answer within {timeout:?}")),
    };
    Request { sent, done: Instant::now(), answer }
}

async fn exchange(vip: SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(vip).await?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
    let mut text = String::with_capacity(1024);
    stream.read_to_string(&mut text).await?;
    let body = text.split_once("\r\n\r\n").map(|(_, body)| body.trim().to_owned());
    body.filter(|_| text.contains(" 200 ")).ok_or_else(|| std::io::Error::other(format!("answered {text:?}")))
}

#[derive(Debug)]
pub struct Report {
    /// The longest time without an answer, between the first and the last request.
    pub gap: Duration,
    /// Number of requests without an answer.
    pub failed: usize,
    /// Their different errors.
    pub errors: std::collections::BTreeSet<String>,
    /// Number of requests.
    pub requests: usize,
    /// The hosts that answered, in the order of the requests, without repetitions.
    pub answered: Vec<String>,
    /// When each of these hosts answered for the first time.
    pub since: Vec<Instant>,
}

/// Evaluates requests, which must be in the order in which they were sent.
pub fn report(all: &[Request]) -> Report {
    let end = all.last().map(|a| a.sent);
    // TCP repeats the packets of a lost request a second later. Such an answer may come after the last request, and
    // does not count.
    let in_time = |a: &&Request| a.answer.is_ok() && Some(a.done) <= end;
    let mut moments: Vec<Instant> = all.iter().filter(in_time).map(|a| a.done).collect();
    // The time without an answer also counts at the beginning and at the end.
    moments.extend(all.first().map(|a| a.sent).into_iter().chain(end));
    moments.sort_unstable();
    let gap = moments.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(Duration::MAX);
    let mut turns: Vec<(String, Instant)> =
        all.iter().filter_map(|a| Some((a.answer.clone().ok()?, a.done))).collect();
    turns.dedup_by(|a, b| a.0 == b.0);
    let (answered, since) = turns.into_iter().unzip();
    Report {
        gap,
        errors: all.iter().filter_map(|a| a.answer.clone().err()).collect(),
        failed: all.iter().filter(|a| a.answer.is_err()).count(),
        requests: all.len(),
        answered,
        since,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One request every 100 ms, each answered after 10 ms. `None`: not answered.
    fn requests(answers: &[Option<&str>]) -> Vec<Request> {
        let begin = Instant::now();
        let sent = (0..).map(|n| begin + Duration::from_millis(100) * n);
        let one = |(sent, answer): (Instant, &Option<&str>)| Request {
            sent,
            done: sent + Duration::from_millis(10),
            answer: answer.map(str::to_owned).ok_or_else(|| "refused".to_owned()),
        };
        sent.zip(answers).map(one).collect()
    }

    #[test]
    fn gap_is_the_longest_time_between_two_answers() {
        let report = report(&requests(&[Some("a"), Some("a"), None, None, Some("b"), Some("b")]));
        assert_eq!(report.gap, Duration::from_millis(300));
        assert_eq!((report.failed, report.requests), (2, 6));
        assert_eq!(report.answered, ["a", "b"]);
    }

    #[test]
    fn answer_after_the_last_request_does_not_extend_the_gap() {
        let mut all = requests(&[Some("a"), Some("b"), Some("b")]);
        all[1].done += Duration::from_millis(900);
        assert_eq!(report(&all).gap, Duration::from_millis(190));
    }

    #[test]
    fn gap_lasts_until_the_last_request_if_the_service_stays_down() {
        assert_eq!(report(&requests(&[Some("a"), None, None, None])).gap, Duration::from_millis(290));
        assert_eq!(report(&requests(&[None, None, None])).gap, Duration::from_millis(200));
    }
}
