//! A small separate disk for a directory. Test cases fill it, make it fail or unmount it, without any effect on the
//! rest of the machine.
//!
//! It has ext4 or XFS, and is not a tmpfs. While a log file is open on it, the kernel makes a file system read-only
//! only after an error, and a tmpfs has no errors.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

const SIZE: u64 = 4 << 20;
/// `mkfs.xfs` refuses much less.
const XFS_SIZE: u64 = 320 << 20;
/// Block size of the file system, in bytes.
const BLOCK: usize = 1024;

#[derive(Debug)]
pub struct Disk {
    mount_point: PathBuf,
}

impl Disk {
    pub fn new(mount_point: &Path) -> Disk {
        let disk = Disk { mount_point: mount_point.to_owned() };
        disk.mount();
        disk
    }

    /// `None`: the kernel lacks XFS.
    pub fn with_xfs(mount_point: &Path) -> Option<Disk> {
        let _ = Command::new("modprobe").arg("xfs").output();
        if !fs::read_to_string("/proc/filesystems").unwrap().contains("\txfs\n") {
            return None;
        }

        let disk = Disk { mount_point: mount_point.to_owned() };
        disk.mount_new(XFS_SIZE, "mkfs.xfs", &["-q"]);
        Some(disk)
    }

    /// Mounts a new, empty ext4.
    pub fn mount(&self) {
        self.mount_new(SIZE, "mkfs.ext4", &["-q", "-m", "0", "-b", &BLOCK.to_string(), "-O", "^has_journal"]);
    }

    fn mount_new(&self, size: u64, mkfs: &str, options: &[&str]) {
        let image = self.mount_point.with_extension("image");
        // Processes that have open files on the previous image keep it.
        let _ = fs::remove_file(&image);
        File::create(&image).unwrap().set_len(size).unwrap();
        let image = image.display().to_string();
        run(mkfs, &[options, &[image.as_str()]].concat());
        run("mount", &["-o", "loop", &image, &self.path()]);
    }

    /// Unmounts the disk. Files that are open stay open.
    pub fn unmount_lazily(&self) {
        run("umount", &["-l", &self.path()]);
    }

    pub fn fill(&self) {
        let mut file = File::create(self.mount_point.join("fill")).unwrap();
        let mut fits = || file.write_all(&[0; BLOCK]).is_ok();
        while fits() {}
        // The kernel reserves more space than it needs until the data is written.
        file.sync_all().unwrap();
        let mut fits = || file.write_all(&[0; BLOCK]).and_then(|()| file.sync_all()).is_ok();
        while fits() {}
    }

    pub fn free(&self) {
        fs::remove_file(self.mount_point.join("fill")).unwrap();
    }

    /// Makes the file system read-only, as the kernel does after a hardware error. This also works while files are
    /// open.
    pub fn fail(&self) {
        run("mount", &["-o", "remount,abort", &self.path()]);
    }

    /// Shuts the file system down, as XFS does after a hardware error.
    pub fn shut_down(&self) {
        // Without the mount, this would shut down the file system around it.
        run("mountpoint", &[&self.path()]);
        run("xfs_io", &["-x", "-c", "shutdown", &self.path()]);
    }

    /// Makes each process that writes to the disk wait until the result is dropped.
    pub fn freeze(&self) -> Frozen {
        run("fsfreeze", &["--freeze", &self.path()]);
        Frozen(self.path())
    }

    /// Replaces the disk by an empty one. Processes use it after they have opened their files again.
    pub fn replace(&self) {
        self.unmount_lazily();
        self.mount();
    }

    fn path(&self) -> String {
        self.mount_point.display().to_string()
    }
}

/// Thaws a disk when it is dropped. Until then, a failed case could not end the processes that wait for the disk.
pub struct Frozen(String);

impl Drop for Frozen {
    fn drop(&mut self) {
        run("fsfreeze", &["--unfreeze", &self.0]);
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.mount_point).output();
    }
}

fn run(program: &str, words: &[&str]) {
    let done = Command::new(program).args(words).output().unwrap();
    let error = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{program} {words:?}: {error}");
}

/// What the check of nginx needs of such a disk, and what follows if it fails on all nodes.
mod checked {
    use crate::health::{SMALL_DISK_LIMITS, until_all_report};
    use crate::in_parallel;
    use crate::lab::Lab;
    use crate::nginx::Options;
    use crate::orders::ends;
    use std::fs;
    use std::time::Duration;

    const VIP: &str = "10.0.0.100/24";

    /// The daemon sees the logs as in a sandbox, and nobody may delete them.
    #[test]
    fn check_needs_no_right_to_change_the_log_directory() {
        in_parallel(|| {
            let mut lab = Lab::form_with(&["member"], VIP, |node| {
                node.nginx.set(Options { disk: true, ..Options::default() });
                node.extra_config = SMALL_DISK_LIMITS.to_owned();
            });
            let logs = lab.nodes[0].nginx.root().join("logs");
            let files = || fs::read_dir(&logs).unwrap().count();
            let before = files();
            lab.net.must(1, &format!("chattr -R +a {}", logs.display()));
            lab.node(1).restart();
            ends(&lab, 1, "check --run", 0, "nginx logs");
            until_all_report(&lab, 1, "ok", "");
            assert_eq!(files(), before);
            lab.net.must(1, &format!("chattr -R -a {}", logs.display()));

            lab.node(1).stop();
            let sandbox = format!("mount --bind -o ro {0} {0} && exec \"$@\"", logs.display());
            lab.node(1).wrapper = ["unshare", "--mount", "sh", "-c", &sandbox, "sh"].map(String::from).into();
            lab.nodes[0]
                .set_config(&(lab.nodes[0].config() + &format!("log_dirs = ['{}']\n", logs.display())));
            lab.node(1).start();
            until_all_report(&lab, 1, "ok", "");
            lab.node(1).nginx.disk().fill();
            until_all_report(&lab, 1, "failed", "is full");
            lab.node(1).nginx.disk().free();
            until_all_report(&lab, 1, "ok", "");
            lab.node(1).nginx.disk().fail();
            until_all_report(&lab, 1, "failed", "is read-only");
        });
    }

    #[test]
    fn full_log_disks_release_no_vip_but_a_missing_mount_does() {
        in_parallel(|| {
            let mut lab = Lab::form_with(&["member"; 2], VIP, |node| {
                node.nginx.set(Options { disk: true, ..Options::default() });
                let logs = node.nginx.root().join("logs");
                node.extra_config = format!("{SMALL_DISK_LIMITS}mounts = ['{}']\n", logs.display());
            });
            for host in [2, 1] {
                lab.node(host).nginx.disk().fill();
                until_all_report(&lab, host, "failed", "is full");
            }
            let seen = lab.observe("release with full log disks", Duration::from_secs(3), |lab| {
                let settings =
                    lab.nodes[0].must(&["settings", "show"]).replace("all_failed = \"hold\"\n", "");
                let file = lab.nodes[0].log_file().with_file_name("settings.toml");
                fs::write(&file, settings.replace("[cluster]\n", "[cluster]\nall_failed = 'release'\n"))
                    .unwrap();
                lab.nodes[0].must(&["settings", "apply", file.to_str().unwrap()]);
            });
            assert_eq!((seen.failed(), &seen.holding.order[..]), (0, &[1][..]), "{seen:?}");

            for host in [2, 1] {
                lab.node(host).nginx.disk().unmount_lazily();
                until_all_report(&lab, host, "failed", "is not mounted");
            }
            lab.until("no host has the VIP", |lab| {
                !(1..=2).any(|host| lab.net.has_address(host, lab.vip[0]))
            });
        });
    }
}
