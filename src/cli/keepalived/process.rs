//! The process as scripts know keepalived: its name, its pid files, and that it goes to the background.

use super::NAME;
use crate::io::sys::command::this_program;
use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

/// How long the first process waits for the daemon's pid file.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// Files with this process's ID. Dropping this removes them.
pub(super) struct PidFiles(Vec<PathBuf>);

impl PidFiles {
    pub(crate) fn write(paths: impl Iterator<Item = PathBuf>) -> Result<PidFiles, String> {
        let mut files = PidFiles(Vec::new());
        // A device such as /dev/null means that no file is wanted. It must not be replaced.
        let is_device =
            |path: &PathBuf| path.symlink_metadata().is_ok_and(|it| it.file_type().is_char_device());
        for path in paths.filter(|path| !is_device(path)) {
            // A link that another user has made must not be followed.
            let _ = fs::remove_file(&path);
            let line = format!("{}\n", std::process::id());
            let written = fs::File::create_new(&path)
                .and_then(|mut file| std::io::Write::write_all(&mut file, line.as_bytes()));
            written.map_err(|error| {
                format!("cannot write {}: {error}; choose another file with -p or -r", path.display())
            })?;
            files.0.push(path);
        }
        Ok(files)
    }
}

impl Drop for PidFiles {
    fn drop(&mut self) {
        self.0.iter().for_each(|path| drop(fs::remove_file(path)));
    }
}

/// Whether the file names another process that is a keepalived, and has not ended.
pub(super) fn runs(pid_file: &Path) -> bool {
    let pid = fs::read_to_string(pid_file).ok().and_then(|text| text.trim().parse::<u32>().ok());
    let stat = pid
        .filter(|pid| *pid != std::process::id())
        .and_then(|pid| fs::read_to_string(format!("/proc/{pid}/stat")).ok());
    stat.is_some_and(|stat| stat.contains(&format!(" ({NAME}) ")) && !stat.contains(") Z "))
}

/// Starts the daemon as a process of its own, and waits for its pid file. Returns the exit code.
pub(super) fn detach(pid_file: &Path) -> std::io::Result<u8> {
    let mut command = this_program();
    command.arg("--detached");
    let mut daemon = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let limit = Instant::now() + START_TIMEOUT;
    while !runs(pid_file) && Instant::now() < limit {
        if let Some(status) = daemon.try_wait()? {
            return Err(std::io::Error::other(format!("it has ended with {status}; to see why, add -n -l")));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(0)
}

/// Gives the process the name for which `killall` and `pidof` look. `is_detached`: it also leaves its terminal.
pub(super) fn take_name(is_detached: bool) {
    let _ = rustix::thread::set_name(c"keepalived");
    if is_detached {
        let _ = rustix::process::setsid();
    }
}
