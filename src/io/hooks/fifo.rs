//! Writes keepalived's notify FIFO, and runs the program that reads it. While the reader is slow, lines wait in a queue.
//!
//! The lines are `INSTANCE "NAME" STATE PRIORITY` and `GROUP "NAME" STATE 0`, as in keepalived 2.2.7.

use crate::config::hooks::Fifo;
use crate::io::sys::command::{Account, Invocation};
use crate::io::watch_for;
use rustix::fs::{CWD, FileType, Mode, OFlags};
use std::collections::VecDeque;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Maximum number of lines waiting: a minute of the worst flapping. Beyond that, the oldest ones are dropped.
const MAX_LINES: usize = 1000;
/// Time between the end of the reader and its next start.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Writes lines to the FIFO. They wait until it is open and has room.
#[derive(Debug, Default)]
pub(super) struct FifoWriter {
    /// `None` until the FIFO is open.
    pipe: Option<AsyncFd<OwnedFd>>,
    waiting: VecDeque<String>,
}

impl FifoWriter {
    pub(crate) fn open(&mut self, pipe: OwnedFd) -> std::io::Result<()> {
        self.pipe = Some(watch_for(pipe, Interest::WRITABLE)?);
        self.write();
        Ok(())
    }

    /// Adds a line, and returns how many older ones had to be dropped.
    pub(crate) fn push(&mut self, line: String) -> u64 {
        self.waiting.push_back(line);
        self.write();
        let excess = self.waiting.len().saturating_sub(MAX_LINES);
        self.waiting.drain(..excess);
        excess as u64
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Writes waiting lines whenever there is room. Never returns, and can be canceled at any time.
    pub(crate) async fn flow(&mut self) {
        loop {
            let Some(pipe) = self.pipe.as_ref().filter(|_| !self.waiting.is_empty()) else {
                return std::future::pending().await;
            };
            match pipe.writable().await {
                Ok(mut room) => room.clear_ready(),
                Err(_) => return std::future::pending().await,
            }
            self.write();
        }
    }

    /// Writes waiting lines until the pipe is full. Lines are short enough for a pipe to take them whole or not at all.
    fn write(&mut self) {
        let Some(pipe) = &self.pipe else { return };
        while let Some(line) = self.waiting.front() {
            if rustix::io::write(pipe.get_ref(), line.as_bytes()).is_err() {
                return;
            }
            self.waiting.pop_front();
        }
    }
}

/// Opens the FIFO, and creates it with mode 0600 if it is missing. It is opened for reading and writing, so that this does not wait for
/// a reader. Looking up the FIFO's user can block, so do not call this in the background thread.
pub(super) fn open(fifo: &Fifo) -> Result<OwnedFd, String> {
    let path = &fifo.path;
    let failed = |error: rustix::io::Errno| format!("{}: {}", path.display(), std::io::Error::from(error));
    let account = fifo.user.as_deref().map(Account::find).transpose()?;
    match rustix::fs::mknodat(CWD, path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0) {
        Ok(()) => change_owner(path, account)?,
        Err(rustix::io::Errno::EXIST) => {}
        Err(error) => return Err(failed(error)),
    }
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let pipe = rustix::fs::open(path, flags, Mode::empty()).map_err(failed)?;
    let kind = rustix::fs::fstat(&pipe).map(|stat| FileType::from_raw_mode(stat.st_mode)).map_err(failed)?;
    if kind != FileType::Fifo {
        return Err(format!("{} exists but is not a FIFO: remove it, or use another path", path.display()));
    }
    Ok(pipe)
}

fn change_owner(path: &Path, account: Option<Account>) -> Result<(), String> {
    let Some((uid, gid)) = account.map(Account::ids) else { return Ok(()) };
    std::os::unix::fs::lchown(path, Some(uid), Some(gid))
        .map_err(|error| format!("{}: {error}", path.display()))
}

/// Runs the program that reads the FIFO, and starts it again whenever it exits. As in keepalived, its last argument is the path of
/// the FIFO.
pub(super) async fn run_reader(fifo: Fifo) {
    let Some(script) = &fifo.script else { return };
    let words: Vec<String> = script.iter().cloned().chain([fifo.path.display().to_string()]).collect();
    loop {
        match start(&words, fifo.user.clone()).await {
            Ok(mut child) => {
                let _group = ProcessGroup(child.id());
                let status = child.wait().await.map_or_else(|e| e.to_string(), |status| status.to_string());
                tracing::warn!(
                    "{}, which reads the notify FIFO, exited and is restarted: {status}",
                    words[0]
                );
            }
            Err(error) => tracing::warn!("cannot start {} to read the notify FIFO: {error}", words[0]),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn start(words: &[String], user: Option<String>) -> Result<tokio::process::Child, String> {
    let invocation = Invocation { read_output: false, ..Invocation::new(words, None, Duration::ZERO) };
    let (sender, prepared) = tokio::sync::oneshot::channel();
    // In a separate thread, because looking up the user can block.
    let prepare = move || {
        let account = user.as_deref().map(Account::find).transpose().map_err(String::from);
        let _ = sender.send(account.and_then(|account| Invocation { account, ..invocation }.command()));
    };
    std::thread::Builder::new().name("fifo".into()).spawn(prepare).map_err(|error| error.to_string())?;
    let command = prepared.await.map_err(|_| "the thread that prepares it has failed".to_owned())??;
    tokio::process::Command::from(command).spawn().map_err(|error| error.to_string())
}

/// A process group, by its leader. It is terminated when this value is dropped.
struct ProcessGroup(Option<u32>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let pid = self.0.and_then(|id| i32::try_from(id).ok()).and_then(rustix::process::Pid::from_raw);
        if let Some(pid) = pid {
            let _ = rustix::process::kill_process_group(pid, rustix::process::Signal::TERM);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn fifo(dir: &tempfile::TempDir) -> Fifo {
        Fifo { path: dir.path().join("notify"), script: None, user: None }
    }

    fn line(number: usize) -> String {
        format!("INSTANCE \"VI_{number:04}{}\" MASTER 100\n", "x".repeat(200))
    }

    #[tokio::test]
    async fn lines_wait_for_room_and_the_oldest_are_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = FifoWriter::default();
        assert_eq!(writer.push("first\n".into()), 0, "before it is open");
        writer.open(open(&fifo(&dir)).unwrap()).unwrap();
        assert!(writer.is_empty());
        let all = 2000;
        let dropped: u64 = (0..all).map(|number| writer.push(line(number))).sum();
        assert!(dropped > 0 && writer.waiting.len() == MAX_LINES);
        let reader = open(&fifo(&dir)).unwrap();
        let mut read = Vec::new();
        while read.iter().filter(|byte| **byte == b'\n').count() as u64 != 1 + all as u64 - dropped {
            let _ = tokio::time::timeout(Duration::from_millis(1), writer.flow()).await;
            let mut chunk = [0; 65536];
            if let Ok(length) = rustix::io::read(&reader, &mut chunk) {
                read.extend(&chunk[..length]);
            }
        }
        let text = String::from_utf8(read).unwrap();
        assert!(
            text.starts_with("first\n")
                && text.ends_with(&line(all - 1))
                && text.lines().is_sorted_by(|a, b| a.starts_with('f') || a < b)
        );
    }

    #[tokio::test]
    async fn fifo_is_private_and_must_be_a_fifo() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(&fifo(&dir)).unwrap());
        let mode = std::fs::metadata(fifo(&dir).path).unwrap().permissions().mode();
        assert_eq!(mode & 0o7777, 0o600);
        std::fs::remove_file(fifo(&dir).path).unwrap();
        std::fs::write(fifo(&dir).path, "").unwrap();
        assert!(open(&fifo(&dir)).unwrap_err().contains("is not a FIFO"));
        let missing = Fifo { path: "/nowhere/notify".into(), ..fifo(&dir) };
        assert!(open(&missing).unwrap_err().starts_with("/nowhere/notify: No such file"));
    }
}
