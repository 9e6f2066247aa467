//! Reads a number from a file, which changes the node's priority: keepalived's `track_file`.

use super::worker::BlockingWorker;
use crate::config::Check;
use crate::engine::health::Outcome;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Interval;

/// Maximum number of bytes read from the file.
const MAX_LENGTH: u64 = 64;

pub(super) struct Checker {
    worker: BlockingWorker<(), Outcome>,
    timeout: Duration,
}

impl Checker {
    pub(crate) fn new(check: &Check, path: PathBuf) -> Checker {
        let worker = BlockingWorker::new(&check.name, move |(), result| drop(result.send(read(&path))));
        Checker { worker, timeout: check.timeout }
    }
}

impl super::Checker for Checker {
    async fn next(&mut self, schedule: &mut Interval) -> Outcome {
        schedule.tick().await;
        let result = self.worker.run((), self.timeout).await;
        let hangs = "reading the file hangs, so its last number still applies";
        result.unwrap_or_else(|error| Outcome::Warn(error.describe(hangs)))
    }
}

/// Returns the number in the file. A missing or empty file counts as 0.
fn read(path: &Path) -> Outcome {
    let mut text = String::new();
    let shown = path.display();
    match File::open(path).and_then(|file| file.take(MAX_LENGTH).read_to_string(&mut text)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Outcome::Number(0),
        Err(error) => return Outcome::Warn(format!("{shown}: {error}; its last number still applies")),
        Ok(_) => {}
    }
    match text.trim().parse() {
        Ok(number) => Outcome::Number(number),
        Err(_) if text.trim().is_empty() => Outcome::Number(0),
        Err(_) => Outcome::Warn(format!(
            "{shown} does not contain a whole number, so its last number still applies"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_without_a_number_is_a_warning() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("weight");
        assert_eq!(read(&file), Outcome::Number(0));
        for (text, number) in [("-30\n", -30), ("", 0), (" 7 ", 7)] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(read(&file), Outcome::Number(number));
        }
        std::fs::write(&file, "maintenance").unwrap();
        assert!(
            matches!(read(&file), Outcome::Warn(reason) if reason.contains("does not contain a whole number"))
        );
    }
}
