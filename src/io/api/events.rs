//! Keeps this node's last events, for `haclusterd events`: in memory, and as lines of JSON in `events.jsonl` in the state
//! directory, so that they survive a restart.
//!
//! A separate thread writes the file, because a disk can hang. Events that do not fit into its queue are kept only in memory,
//! and counted.

use crate::io::locked;
use haclusterd_proto::control::{EventKind, LoggedEvent};
use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

pub(in crate::io) const CURRENT_FILE: &str = "events.jsonl";
/// A full `events.jsonl` is renamed to this, and replaces the older one.
pub(in crate::io) const OLDER_FILE: &str = "events.1.jsonl";
/// Maximum size of one file in bytes: about 5,000 events.
const MAX_FILE_SIZE: u64 = 1 << 20;
/// Maximum number of events in memory.
const MAX_KEPT: usize = 1000;
/// Maximum length of an event's text in characters. Longer texts, for example from other nodes, are cut.
const MAX_TEXT: usize = 1024;
/// Maximum number of events waiting to be written. When 1,000 VIPs move at once, each causes several events.
const MAX_QUEUED: usize = 4096;

/// Whether a daemon has stored events in this state directory.
pub(crate) fn exist(dir: &Path) -> bool {
    dir.join(CURRENT_FILE).exists()
}

/// This node's last events.
#[derive(Debug)]
pub(crate) struct Events {
    /// The oldest event first.
    kept: Mutex<VecDeque<LoggedEvent>>,
    writer: SyncSender<LoggedEvent>,
    unwritten: AtomicU64,
}

impl Events {
    /// Reads the events stored in the state directory `dir`, and starts the thread that stores new ones there.
    #[must_use]
    pub(crate) fn open(dir: &Path) -> Events {
        let mut kept: VecDeque<LoggedEvent> = VecDeque::new();
        for event in [OLDER_FILE, CURRENT_FILE].iter().flat_map(|name| read(&dir.join(name))) {
            keep(&mut kept, event);
        }
        let (writer, queue) = sync_channel(MAX_QUEUED);
        let dir = dir.to_owned();
        if let Err(error) =
            std::thread::Builder::new().name("events".into()).spawn(move || write(&dir, &queue))
        {
            tracing::warn!("events are not stored on disk: cannot start a thread: {error}");
        }
        Events { kept: Mutex::new(kept), writer, unwritten: AtomicU64::new(0) }
    }

    /// Adds an event that happened now. `warning`: it needs attention.
    pub(crate) fn note(&self, warning: bool, text: &str) {
        self.note_kind(None, warning, text);
    }

    /// Like [`Events::note`], for an event that programs must recognize.
    pub(crate) fn note_kind(&self, kind: Option<EventKind>, warning: bool, text: &str) {
        let unix_ms = crate::io::sys::clock::wall_ms();
        let mut kept = locked(&self.kept);
        let id = kept.back().map_or(1, |last| last.id + 1);
        let text = text.chars().take(MAX_TEXT).collect();
        let event = LoggedEvent { id, unix_ms, warning, text, kind };
        keep(&mut kept, event.clone());
        drop(kept);
        if self.writer.try_send(event).is_err() {
            self.unwritten.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the events that are newer than the one with this ID, the oldest first.
    #[must_use]
    pub(crate) fn after(&self, id: u64) -> Vec<LoggedEvent> {
        locked(&self.kept).iter().filter(|event| event.id > id).cloned().collect()
    }

    /// Number of events that were not written to disk because too many were waiting.
    #[must_use]
    pub(crate) fn unwritten(&self) -> u64 {
        self.unwritten.load(Ordering::Relaxed)
    }
}

fn keep(kept: &mut VecDeque<LoggedEvent>, event: LoggedEvent) {
    if kept.len() == MAX_KEPT {
        kept.pop_front();
    }
    kept.push_back(event);
}

/// Returns the events in a file, without lines that are incomplete because of a power failure.
fn read(path: &Path) -> Vec<LoggedEvent> {
    File::open(path).map_or_else(|_| Vec::new(), |file| events_in(file).collect())
}

fn events_in(file: File) -> impl Iterator<Item = LoggedEvent> {
    let lines = BufReader::new(file).split(b'\n').map_while(Result::ok);
    lines.filter_map(|line| serde_json::from_slice(&line).ok()).map(with_kind)
}

/// Events that were stored before they had kinds are recognized by their words.
fn with_kind(mut event: LoggedEvent) -> LoggedEvent {
    if event.kind.is_none() && event.text.starts_with("a change is lost") {
        event.kind = Some(EventKind::LostChange);
    }
    event
}

/// Fails if a file exists and is not empty, but no event can be read from it.
pub(in crate::io) fn check(path: &Path) -> io::Result<()> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    if file.metadata()?.len() > 0 && events_in(file).next().is_none() {
        return Err(io::Error::other("no line is an event"));
    }
    Ok(())
}

fn write(dir: &Path, queue: &Receiver<LoggedEvent>) {
    let mut file = None;
    while let Ok(event) = queue.recv() {
        if let Err(error) = append(dir, &mut file, &event) {
            file = None;
            tracing::warn!("{}: cannot store an event: {error}", dir.join(CURRENT_FILE).display());
        }
    }
}

/// Appends an event to `events.jsonl`. `file`: the open file and its size in bytes.
fn append(dir: &Path, file: &mut Option<(File, u64)>, event: &LoggedEvent) -> io::Result<()> {
    let path: PathBuf = dir.join(CURRENT_FILE);
    let mut line = serde_json::to_vec(event)?;
    line.push(b'\n');
    let full = |size: u64| size + line.len() as u64 > MAX_FILE_SIZE;
    if file.as_ref().is_some_and(|(_, size)| full(*size)) {
        fs::rename(&path, dir.join(OLDER_FILE))?;
        *file = None;
    }
    let (to, size) = match file {
        Some(open) => open,
        None => {
            let opened = OpenOptions::new().append(true).create(true).mode(0o600).open(&path)?;
            let size = opened.metadata()?.len();
            if size > 0 {
                line.insert(0, b'\n'); // the last line may be incomplete
            }
            file.insert((opened, size))
        }
    };
    to.write_all(&line)?;
    *size += line.len() as u64;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    fn texts(events: &[LoggedEvent]) -> Vec<&str> {
        events.iter().map(|event| event.text.as_str()).collect()
    }

    fn wait_until(condition: impl Fn() -> bool) {
        let limit = Instant::now() + Duration::from_secs(10);
        while !condition() {
            assert!(Instant::now() < limit);
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn events_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let events = Events::open(dir.path());
        events.note(false, "web: taken over");
        events.note(true, "web: handed over");
        wait_until(|| read(&dir.path().join(CURRENT_FILE)).len() == 2);
        drop(events);
        let events = Events::open(dir.path());
        events.note(false, "web: taken over again");
        assert_eq!(texts(&events.after(0)), ["web: taken over", "web: handed over", "web: taken over again"]);
        assert_eq!(texts(&events.after(2)), ["web: taken over again"]);
        assert_eq!(events.after(2)[0].id, 3);
    }

    #[test]
    fn files_and_memory_are_limited() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = None;
        let event = |id| LoggedEvent { id, unix_ms: 0, warning: false, text: "x".repeat(1000), kind: None };
        for id in 1..3000 {
            append(dir.path(), &mut file, &event(id)).unwrap();
        }
        for name in [CURRENT_FILE, OLDER_FILE] {
            assert!(fs::metadata(dir.path().join(name)).unwrap().len() <= MAX_FILE_SIZE);
        }
        let events = Events::open(dir.path());
        assert_eq!((events.after(0).len(), events.after(2998).len()), (MAX_KEPT, 1));
    }

    #[test]
    fn incomplete_line_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = None;
        append(
            dir.path(),
            &mut file,
            &LoggedEvent { id: 7, unix_ms: 0, warning: false, text: "a".into(), kind: None },
        )
        .unwrap();
        file.unwrap().0.write_all(b"{\"id\": 8, \"uni").unwrap();
        assert_eq!(Events::open(dir.path()).after(0).len(), 1);
    }

    #[test]
    fn kinds_are_stored_and_those_of_other_releases_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(CURRENT_FILE);
        let earlier = r#"{"id":1,"unix_ms":0,"warning":true,"text":"a"}"#;
        let later = r#"{"id":2,"unix_ms":0,"warning":true,"text":"b","kind":"new"}"#;
        let by_words = r#"{"id":3,"unix_ms":0,"warning":true,"text":"a change is lost, because"}"#;
        fs::write(&path, format!("{earlier}\n{later}\n{by_words}\n")).unwrap();
        Events::open(dir.path()).note_kind(Some(EventKind::LostChange), true, "c");
        wait_until(|| read(&path).len() == 4);
        let kinds: Vec<_> = Events::open(dir.path()).after(0).iter().map(|event| event.kind).collect();
        assert_eq!(
            kinds,
            [None, Some(EventKind::Unknown), Some(EventKind::LostChange), Some(EventKind::LostChange)]
        );
    }
}
