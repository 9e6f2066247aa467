//! Reads the daemons' logs while they are written, and records when. The daemons' own timestamps may be wrong.

use super::checker::Takeover;
use std::fs::File;
use std::io::{BufRead, BufReader, Seek, SeekFrom};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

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
                lines.push(LogLine { at: Instant::now(), host: at + 1, text: line.trim_end().to_owned() });
                line.clear();
            }
        }
        std::thread::sleep(READ_INTERVAL);
    }
    lines
}

/// Finds the takeovers of the VIP in the logs.
pub fn takeovers(lines: &[LogLine]) -> Vec<Takeover> {
    let take = |line: &LogLine| {
        let (_, term) = line.text.split_once("10.0.0.100: taken over, term ")?;
        Some(Takeover { at: line.at, host: line.host, term: term.split(':').next()?.trim().parse().ok()? })
    };
    lines.iter().filter_map(take).collect()
}
