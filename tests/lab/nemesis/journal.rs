//! Reads the daemons' logs while they are written, and records when each line was made.

use super::checker::Takeover;
use std::fs::File;
use std::io::{BufRead, BufReader, Seek, SeekFrom};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

const READ_INTERVAL: Duration = Duration::from_millis(25);

#[derive(Debug, Clone)]
pub struct LogLine {
    pub at: Instant,
    pub host: usize,
    pub text: String,
}

pub struct LogReader {
    stop: Arc<AtomicBool>,
    reader: JoinHandle<Vec<LogLine>>,
}

impl LogReader {
    /// Reads new lines from these log files. The first file belongs to host 1.
    pub fn new(files: Vec<PathBuf>) -> LogReader {
        let stop: Arc<AtomicBool> = Arc::default();
        let stopped = stop.clone();
        let reader = std::thread::spawn(move || follow(&stopped, files));
        LogReader { stop, reader }
    }

    pub fn end(self) -> Vec<LogLine> {
        self.stop.store(true, Ordering::Relaxed);
        self.reader.join().unwrap()
    }
}

fn follow(stop: &AtomicBool, files: Vec<PathBuf>) -> Vec<LogLine> {
    let open = |path| {
        let mut file = File::open(path).unwrap();
        file.seek(SeekFrom::End(0)).unwrap();
        (BufReader::new(file), String::new())
    };
    let mut files: Vec<_> = files.into_iter().map(open).collect();
    let mut lines = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        for (at, (file, line)) in files.iter_mut().enumerate() {
            while file.read_line(line).unwrap() > 0 && line.ends_with('\n') {
                lines.push(LogLine { at: time_of(line), host: at + 1, text: line.trim_end().to_owned() });
                line.clear();
            }
        }
        std::thread::sleep(READ_INTERVAL);
    }
    lines.sort_by_key(|line| line.at);
    lines
}

/// When the daemon has made a line that has just been read. A busy machine writes and reads it much later. The daemon's
/// clock may be wrong, but only by whole hours.
fn time_of(line: &str) -> Instant {
    const HOUR_US: u128 = 3_600_000_000;
    let (now, wall) = (Instant::now(), SystemTime::now());
    let Some(Ok(stamp)) = line.split(' ').next().map(humantime::parse_rfc3339) else { return now };
    let us = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_micros() % HOUR_US;
    let age = (us(wall) + HOUR_US - us(stamp)) % HOUR_US;
    now - Duration::from_micros(u64::try_from(age).unwrap())
}

/// Finds the takeovers of the VIP in the logs.
pub fn takeovers(lines: &[LogLine]) -> Vec<Takeover> {
    let take = |line: &LogLine| {
        let (_, term) = line.text.split_once("10.0.0.100: taken over, term ")?;
        Some(Takeover { at: line.at, host: line.host, term: term.split(':').next()?.trim().parse().ok()? })
    };
    lines.iter().filter_map(take).collect()
}

#[test]
fn line_that_is_read_late_keeps_its_time_whatever_the_hour() {
    let (late, hours) = (Duration::from_secs(2), Duration::from_secs(20 * 3600));
    for stamp in
        [SystemTime::now() - late, SystemTime::now() - late + hours, SystemTime::now() - late - hours]
    {
        let age = time_of(&format!("{}  INFO text", humantime::format_rfc3339_micros(stamp))).elapsed();
        assert!(late <= age && age < late * 30, "{age:?}");
    }
}
