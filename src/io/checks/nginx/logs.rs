//! Checks the disk of nginx's logs: whether files can be written, enough space is free, and the same file systems are mounted.
//!
//! Everything here can block, forever if the disk hangs, so a `BlockingWorker` runs it.

use super::processes;
use crate::io::sys::mounts;
use haclusterd_proto::member::LOG_DISK;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags, StatVfs, StatVfsMountFlags, major, minor, statvfs};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The contents of the test file. Some file systems store less than a page without using free space.
const PAGE: [u8; 4096] = [0; 4096];
const MOUNTS: &str = "/proc/self/mountinfo";
/// Interval of the test file while the check passes. Each one makes a journaling file system write.
pub(super) const WRITE_INTERVAL: Duration = Duration::from_secs(30);

/// What nginx's logs need.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Requirements {
    /// The directories of nginx's logs.
    pub dirs: Vec<PathBuf>,
    /// The files that this process has open for writing are logs too. For an nginx whose configuration is unknown,
    /// or whose paths are those of a container.
    pub open_in: Option<u32>,
    /// File systems that must be mounted.
    pub mounts: Vec<PathBuf>,
    pub min_free_bytes: u64,
    pub min_free_inodes: u64,
}

/// Remembers what the next check needs to know of the last one.
pub(super) struct LogDisk {
    required: Requirements,
    /// For each directory, the mount point of its file system at the last check that passed.
    mount_points: Vec<Option<PathBuf>>,
    /// Too little space was free. Until the check passes, a quarter more than the minimum must be free.
    was_full: bool,
    mounts: Mounts,
    /// Whether nginx's files have changed since the directories were found in them.
    pub are_dirs_outdated: Box<dyn Fn() -> bool + Send>,
}

/// The mount points of this host. They are only read after a change, because a host with containers has hundreds.
#[derive(Default)]
struct Mounts {
    /// `/proc/self/mountinfo`, and what was read from it.
    known: Option<(File, Arc<[PathBuf]>)>,
}

impl Mounts {
    fn get(&mut self) -> io::Result<Arc<[PathBuf]>> {
        // The kernel reports a change as urgent data (proc_pid_mounts(5)).
        self.known.take_if(|(file, _)| {
            poll(&mut [PollFd::new(file, PollFlags::PRI)], Some(&Timespec::default())) != Ok(0)
        });
        if let Some((_, points)) = &self.known {
            return Ok(points.clone());
        }
        let file = File::open(MOUNTS)?;
        let points: Arc<[PathBuf]> = mount_points(&io::read_to_string(&file)?).into();
        self.known = Some((file, points.clone()));
        Ok(points)
    }
}

impl LogDisk {
    pub(crate) fn new(required: Requirements) -> LogDisk {
        LogDisk {
            mount_points: vec![None; required.dirs.len()],
            required,
            was_full: false,
            mounts: Mounts::default(),
            are_dirs_outdated: Box::new(|| false),
        }
    }

    /// Checks all directories and mounts. `writes`: also by a test file. Otherwise, nothing is written to a disk with free space.
    ///
    /// # Errors
    /// If nginx cannot write its logs. This is certain, because the kernel says so.
    pub(crate) fn check(&mut self, writes: bool) -> Result<(), String> {
        let mounted = self.mounts.get().unwrap_or_default();
        if let Some(missing) = self.required.mounts.iter().find(|mount| !mounted.contains(mount)) {
            return Err(format!("{} is not mounted", missing.display()));
        }
        for at in 0..self.required.dirs.len() {
            let dir = self.required.dirs[at].clone();
            let now = mount_point_of(&dir, &mounted);
            // If the earlier file system is still mounted, another one was only mounted over it. That is no failure.
            let unmounted = self.mount_points[at]
                .as_deref()
                .filter(|before| !mounted.iter().any(|mount| mount == *before));
            check_mount_point(unmounted, now.as_deref(), &dir)?;
            match self.check_directory(&dir, now.as_deref(), writes) {
                // Its site was deleted, and the daemon has not read the new configuration yet.
                Err(_) if matches!(dir.try_exists(), Ok(false)) && (self.are_dirs_outdated)() => continue,
                result => result?,
            }
            self.mount_points[at] = now;
        }
        for file in self.required.open_in.map(open_logs).unwrap_or_default() {
            // nginx may have closed the file meanwhile.
            let Ok(path) = fs::read_link(&file) else { continue };
            let dir = path.parent().unwrap_or(&path);
            check_shutdown(&file, dir)?;

            let Ok(disk) = statvfs(&file) else { continue };
            check_read_only(&file, dir, &disk)?;
            self.check_free_space(dir, &disk)?;
        }
        self.was_full = false;
        Ok(())
    }

    /// A right that only this process lacks is no failure. `mount_point`: that of the directory's file system.
    fn check_directory(
        &mut self,
        dir: &Path,
        mount_point: Option<&Path>,
        writes: bool,
    ) -> Result<(), String> {
        let mut disk = match statvfs(dir) {
            Ok(disk) => disk,
            Err(Errno::ACCESS) => return Ok(()),
            Err(error) => return Err(describe(dir, &error.into())),
        };
        self.check_free_space(dir, &disk)?;
        check_shutdown(dir, dir)?;

        // A sandbox or a container may give this process a read-only view of a file system that nginx writes to.
        let is_view = disk.f_flag.contains(StatVfsMountFlags::RDONLY)
            && mount_point
                .is_some_and(|point| is_writable(&fs::read_to_string(MOUNTS).unwrap_or_default(), point));
        if is_view {
            disk.f_flag.remove(StatVfsMountFlags::RDONLY);
        }
        check_read_only(dir, dir, &disk)?;

        if !is_view && (writes || may_refuse_writes(dir, &disk)) {
            write_test_file(dir).map_err(|error| describe(dir, &error))?;
        }
        Ok(())
    }

    fn check_free_space(&mut self, dir: &Path, disk: &StatVfs) -> Result<(), String> {
        let minimum = |configured: u64| if self.was_full { configured + configured / 4 } else { configured };
        let (min_bytes, min_inodes) =
            (minimum(self.required.min_free_bytes), minimum(self.required.min_free_inodes));
        // Without the space that is reserved for root, because nginx's workers do not run as root.
        let bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        let text = match () {
            () if bytes < min_bytes => {
                format!("{} KiB free, less than {} KiB", bytes / 1024, min_bytes / 1024)
            }
            // Some file systems create inodes on demand, and report 0.
            () if disk.f_files > 0 && disk.f_favail < min_inodes => {
                format!("{} inodes free, less than {min_inodes}", disk.f_favail)
            }
            () => return Ok(()),
        };
        self.was_full = true;
        Err(format!("{LOG_DISK} at {} is full: {text}", dir.display()))
    }
}

/// Whether there is a reason to write the test file before its time. `disk`: the file system of `dir`.
fn may_refuse_writes(dir: &Path, disk: &StatVfs) -> bool {
    disk.f_bavail == 0 || has_had_errors(dir)
}

/// `path`: a log in `dir`, or `dir` itself. `disk`: its file system.
fn check_read_only(path: &Path, dir: &Path, disk: &StatVfs) -> Result<(), String> {
    if is_read_only(path, disk) {
        return Err(describe(dir, &io::ErrorKind::ReadOnlyFilesystem.into()));
    }
    Ok(())
}

/// `path`: a log in `dir`, or `dir` itself.
fn check_shutdown(path: &Path, dir: &Path) -> Result<(), String> {
    if has_shut_down(path) {
        return Err(describe(dir, &Errno::IO.into()));
    }
    Ok(())
}

/// `disk`: the file system of `path`.
fn is_read_only(path: &Path, disk: &StatVfs) -> bool {
    // On newer kernels, an ext4 that has stopped writing after an error only shows that in its options.
    disk.f_flag.contains(StatVfsMountFlags::RDONLY) || has_ext4_option(path, "emergency_ro")
}

/// XFS shuts down after an error, and ext4 when its device is removed. `statvfs` shows neither.
fn has_shut_down(path: &Path) -> bool {
    match fs::metadata(path) {
        Ok(_) => has_ext4_option(path, "shutdown"),
        Err(error) => is_disk_error(&error),
    }
}

fn is_disk_error(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO)
}

fn has_ext4_option(path: &Path, option: &str) -> bool {
    ext4_fact("/proc/fs/ext4", path, "options").is_some_and(|all| all.lines().any(|line| line == option))
}

/// Some kernels show neither the flag nor the option. Only a test file shows whether such an ext4 still writes.
fn has_had_errors(path: &Path) -> bool {
    ext4_fact("/sys/fs/ext4", path, "errors_count").is_some_and(|count| count.trim() != "0")
}

/// Reads a file that the kernel has below `root` for the file system of `path`. `None`: it is not an ext4.
fn ext4_fact(root: &str, path: &Path, name: &str) -> Option<String> {
    let device = fs::metadata(path).ok()?.dev();
    let link = fs::read_link(format!("/sys/dev/block/{}:{}", major(device), minor(device))).ok()?;
    fs::read_to_string(Path::new(root).join(link.file_name()?).join(name)).ok()
}

/// Returns one log of a process for each file system, as a path in `/proc`.
fn open_logs(pid: u32) -> Vec<PathBuf> {
    const WRITE_ONLY: u32 = 0o200;
    let mut logs = BTreeMap::new();
    for file in processes::open_files(pid).unwrap_or_default() {
        // The link's permissions show how the file was opened. The first three are the standard streams.
        let is_written = fs::symlink_metadata(&file).is_ok_and(|link| link.mode() & 0o600 == WRITE_ONLY);
        let is_stream = ["0", "1", "2"].iter().any(|number| file.ends_with(number));
        if !is_written || is_stream {
            continue;
        }

        let device = match fs::metadata(&file) {
            Ok(log) if log.is_file() => Some(log.dev()),
            // The check must see this log, although its file system is unknown.
            Err(error) if is_disk_error(&error) => None,
            _ => continue,
        };
        logs.insert(device, file);
    }
    logs.into_values().collect()
}

/// Writes a file without a name. It ends when it is closed, so the directory never changes, and may be append-only.
///
/// nginx only appends to files that exist. So it is no failure if this process may not create one, or if the file system
/// has no such files, like NFS. The price: errors that only a write shows are not noticed there.
fn write_test_file(dir: &Path) -> io::Result<()> {
    let flags = OFlags::TMPFILE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
    match rustix::fs::open(dir, flags, Mode::empty()) {
        Ok(file) => File::from(file).write_all(&PAGE),
        Err(Errno::ACCESS | Errno::PERM | Errno::OPNOTSUPP) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Describes an error of the log disk.
fn describe(dir: &Path, error: &io::Error) -> String {
    let dir = dir.display();
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            format!("{LOG_DISK} at {dir} is full: {error}")
        }
        io::ErrorKind::ReadOnlyFilesystem => format!("{LOG_DISK} at {dir} is read-only"),
        io::ErrorKind::NotFound => format!("the log directory {dir} does not exist"),
        _ => format!("cannot write to the log directory {dir}: {error}"),
    }
}

/// Fails if a directory is now on another file system. `unmounted`: the mount point of its earlier file system, if that is no longer
/// mounted.
fn check_mount_point(unmounted: Option<&Path>, now: Option<&Path>, dir: &Path) -> Result<(), String> {
    match (unmounted, now) {
        (Some(unmounted), Some(now)) if unmounted != now => Err(format!(
            "{} is no longer mounted: logs in {} go to the file system at {}",
            unmounted.display(),
            dir.display(),
            now.display()
        )),
        _ => Ok(()),
    }
}

/// Returns the mount point of a directory's file system. `None`: the directory does not exist.
fn mount_point_of(dir: &Path, mounted: &[PathBuf]) -> Option<PathBuf> {
    let real = dir.canonicalize().ok()?;
    let above = mounted.iter().filter(|mount| real.starts_with(mount));
    above.max_by_key(|mount| mount.components().count()).cloned()
}

fn mount_points(mountinfo: &str) -> Vec<PathBuf> {
    mounts::parse(mountinfo).map(|mount| mount.point).collect()
}

/// Whether the file system at this mount point is writable, even if the mount is not.
fn is_writable(mountinfo: &str, mount_point: &Path) -> bool {
    mounts::parse(mountinfo)
        .filter(|mount| mount.point == mount_point)
        .last()
        .is_some_and(|it| it.is_writable)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_disk(dir: &Path, min_free_bytes: u64) -> LogDisk {
        let dirs = vec![dir.to_owned()];
        LogDisk::new(Requirements {
            dirs,
            open_in: None,
            mounts: Vec::new(),
            min_free_bytes,
            min_free_inodes: 1,
        })
    }

    fn chattr(change: &str, path: &Path) -> bool {
        std::process::Command::new("chattr")
            .arg(change)
            .arg(path)
            .output()
            .is_ok_and(|it| it.status.success())
    }

    #[test]
    fn test_file_never_appears_in_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        File::open(dir.path()).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(log_disk(dir.path(), 1).check(true), Ok(()));
        assert_eq!(fs::metadata(dir.path()).unwrap().mtime(), 0);
    }

    #[test]
    fn append_only_and_immutable_directories_pass_and_stay_empty() {
        for attribute in ["a", "i"] {
            let dir = tempfile::tempdir().unwrap();
            if !chattr(&format!("+{attribute}"), dir.path()) {
                return crate::test_support::not_run("this user or file system cannot set attributes");
            }
            let mut disk = log_disk(dir.path(), 1);
            let results = [disk.check(true), disk.check(true)];
            let full = log_disk(dir.path(), u64::MAX / 8).check(true);
            assert!(chattr(&format!("-{attribute}"), dir.path()));

            assert_eq!(results, [Ok(()), Ok(())], "{attribute}");
            assert!(full.unwrap_err().contains("is full"), "{attribute}");
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "{attribute}");
        }
    }

    #[test]
    fn file_system_without_unnamed_files_passes() {
        assert!(write_test_file(Path::new("/proc")).is_ok());
    }

    #[test]
    fn read_only_mount_is_told_from_a_read_only_file_system() {
        let text = "22 1 8:1 / / ro shared:1 - ext4 /dev/a rw,errors=remount-ro\n\
                    23 22 8:2 / /logs rw - ext4 /dev/b rw\n24 23 8:3 / /logs ro - ext4 /dev/c ro\n";
        assert_eq!(
            ["/", "/logs", "/none"].map(|point| is_writable(text, Path::new(point))),
            [true, false, false]
        );
    }

    #[test]
    fn full_disk_missing_directory_and_missing_mount_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let mut full = log_disk(dir.path(), u64::MAX / 8);
        assert!(full.check(true).unwrap_err().contains("is full"));
        let mut missing = log_disk(&dir.path().join("nginx"), 1);
        assert!(missing.check(true).unwrap_err().ends_with("does not exist"));
        let mounts = vec!["/no/mount".into()];
        let mut unmounted = LogDisk::new(Requirements { mounts, ..log_disk(dir.path(), 1).required });
        assert_eq!(unmounted.check(true), Err("/no/mount is not mounted".into()));
    }

    #[test]
    fn directory_belongs_to_the_nearest_mount_point_above_it() {
        let text = "22 1 8:1 / / rw - ext4 /dev/a rw\n23 22 0:5 / /tmp rw - tmpfs t rw\n24 22 8:2 / /a\\040b rw - x y z\n";
        let mounted = mount_points(text);
        assert_eq!(mounted, [Path::new("/"), Path::new("/tmp"), Path::new("/a b")]);
        assert_eq!(mount_point_of(Path::new("/tmp"), &mounted).unwrap(), Path::new("/tmp"));
        assert_eq!(mount_point_of(Path::new("/usr"), &mounted).unwrap(), Path::new("/"));
        let [before, now, dir] = ["/var/log", "/", "/var/log/nginx"].map(Path::new);
        let reason = check_mount_point(Some(before), Some(now), dir).unwrap_err();
        assert_eq!(
            reason,
            "/var/log is no longer mounted: logs in /var/log/nginx go to the file system at /"
        );
    }
}
