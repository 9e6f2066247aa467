use super::disk::HostDisk;
use super::places::{Place, Places};
use super::read::{self, Stamp};
use super::write;
use haclusterd_files::scope::Scope;
use haclusterd_files::store::{Change, Copies, Store};
use haclusterd_files::tree::{MAX_BYTES, Tree};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// Between these two, each kind of entry becomes each other kind.
const OLD: &[&str] = &[
    "a=1",
    "dir/",
    "dir/b=2",
    "gone/",
    "gone/c=3",
    "link>a",
    "same=4",
    "to-dir=5",
    "to-link/",
    "to-link/d=6",
];
const NEW: &[&str] = &[
    "a>/etc/hosts",
    "dir=7",
    "empty=",
    "link/",
    "link/e=8",
    "same=4",
    "to-dir/",
    "to-dir/f=9",
    "to-link>dir",
];

/// Files are shared with the names of their owners, so those of a user without one are refused.
#[expect(clippy::print_stdout, reason = "tests/run.sh reports that line")]
fn is_nameless_user() -> bool {
    let is_nameless = nix::unistd::User::from_uid(nix::unistd::geteuid()).unwrap().is_none();
    if is_nameless {
        let error = Host::with(OLD).error();
        assert!(error.contains("has no name; give it another owner"), "{error}");
        println!("NOT RUN: this user has no name, and so can share no files");
    }
    is_nameless
}

struct Host {
    dir: TempDir,
    root: PathBuf,
}

impl Host {
    /// Each entry is `file=text`, `directory/` or `link>target`.
    fn with(entries: &[&str]) -> Host {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("nginx");
        fs::create_dir(&root).unwrap();
        for entry in entries {
            match (entry.split_once('='), entry.split_once('>')) {
                (Some((name, text)), _) => fs::write(root.join(name), text),
                (_, Some((name, target))) => symlink(target, root.join(name)),
                _ => fs::create_dir(root.join(entry)),
            }
            .unwrap();
        }
        Host { dir, root }
    }

    fn scope(&self) -> Scope {
        Scope { paths: vec![self.root.clone()], ignore: vec!["*.sock".parse().unwrap()] }
    }

    fn tree(&self) -> Tree {
        read::all(&self.root, &self.scope()).unwrap().tree
    }

    fn error(&self) -> String {
        read::all(&self.root, &self.scope()).unwrap_err()
    }

    /// Begins a change, and does not end it.
    fn change_to(&self, after: Tree) {
        let (disk, mut copies) = (HostDisk::new(self.dir.path()), Copies::default());
        let change = Change { path: self.root.clone(), before: self.tree(), after };
        Store::open(&disk).unwrap().begin(&[change], &mut copies).unwrap();
        assert_eq!(copies.command(), None);
    }

    fn recover(&self) {
        HostDisk::new(self.dir.path()).recover().unwrap();
    }

    fn set_mode(&self, name: &str, mode: u32) {
        fs::set_permissions(self.root.join(name), Permissions::from_mode(mode)).unwrap();
    }
}

#[test]
fn files_links_directories_and_modes_arrive_but_no_setuid_bit() {
    if is_nameless_user() {
        return;
    }

    let (source, host) = (Host::with(NEW), Host::with(OLD));
    source.set_mode("dir", 0o4750);
    source.set_mode("to-dir", 0o700);
    source.set_mode(".", 0o700);

    host.change_to(source.tree());
    assert_eq!(host.tree().list, source.tree().list);
    assert_eq!(host.root.join("dir").metadata().unwrap().permissions().mode() & 0o7777, 0o750);
    assert_eq!(fs::read_link(host.root.join("a")).unwrap(), Path::new("/etc/hosts"));
}

#[test]
fn files_of_the_host_are_neither_sent_nor_removed() {
    if is_nameless_user() {
        return;
    }

    let host = Host::with(&[
        "local/",
        "local/a=1",
        "modules-enabled/",
        ".certbot.lock=",
        "dir/",
        "dir/local=2",
        ".git/",
        ".git/index=",
        ".a.swp=",
        "a.sock=",
    ]);
    assert_eq!(Vec::from_iter(host.tree().list.0.into_keys()), [".", "dir", "dir/local"]);

    host.change_to(Tree::default());
    assert!(host.root.join("local/a").exists() && !host.root.join("dir").exists());
}

#[test]
fn crash_after_any_number_of_entries_leaves_the_old_files() {
    if is_nameless_user() {
        return;
    }

    let (old, new) = (Host::with(OLD).tree(), Host::with(NEW).tree());
    let names = Vec::from_iter(old.list.differences(&new.list));
    for (count, removed) in (0..=names.len()).flat_map(|count| [(count, true), (count, false)]) {
        let host = Host::with(OLD);
        host.change_to(new.clone());

        // The state in which the write would have stopped: it removes from the end, and then creates from the beginning.
        let mut partial = if removed { old.clone() } else { new.clone() };
        names[count..].iter().for_each(|name| drop(partial.list.0.remove(*name)));
        write::some(&host.root, &names.iter().copied().collect(), &partial).unwrap();
        fs::write(host.root.join(".haclusterd-new"), "half").unwrap();

        host.recover();
        assert_eq!(host.tree().list, old.list, "{count} {removed}");
        assert!(!host.root.join(".haclusterd-new").exists());
    }
}

#[test]
fn edit_during_a_change_is_copied_with_its_modes_and_comes_back_by_the_printed_command() {
    if is_nameless_user() {
        return;
    }

    let host = Host::with(&["dir/", "dir/a>/etc/hosts"]);
    host.set_mode("dir", 0o750);
    let mut after = Host::with(&["dir/", "dir/a=new"]).tree();
    after.list.0.insert("dir".into(), host.tree().list.0["dir"].clone());
    host.change_to(after);
    fs::write(host.root.join("dir/a"), "edit").unwrap();
    host.set_mode("dir/a", 0o640);
    let edited = host.tree().list;

    let (disk, mut copies) = (HostDisk::new(host.dir.path()), Copies::default());
    Store::open(&disk).unwrap().roll_back(&mut copies).unwrap();
    assert!(host.root.join("dir/a").is_symlink());
    assert!(
        std::process::Command::new("sh").args(["-c", &copies.command().unwrap()]).status().unwrap().success()
    );
    assert_eq!(host.tree().list, edited);
}

#[test]
fn link_that_points_outside_is_not_followed() {
    if is_nameless_user() {
        return;
    }

    let outside = Host::with(&["b=secret"]);
    let link = format!("dir>{}", outside.root.display());
    assert!(Host::with(&[&link]).tree().contents.is_empty());

    // The link exists before the change, or replaces the directory in the last moment.
    let (host, new) = (Host::with(&[&link]), Host::with(&["dir/", "dir/b=2"]).tree());
    assert!(write::some(&host.root, &["dir/b"].into(), &new).is_err());
    host.change_to(new.clone());
    assert_eq!(host.tree().list, new.list);
    assert_eq!(fs::read_to_string(outside.root.join("b")).unwrap(), "secret");
}

#[test]
fn socket_large_tree_and_unknown_owner_are_refused() {
    if is_nameless_user() {
        return;
    }

    let host = Host::with(&[]);
    let _ignored = std::os::unix::net::UnixListener::bind(host.root.join("a.sock")).unwrap();
    assert_eq!(host.tree().list.0.len(), 1);
    let _socket = std::os::unix::net::UnixListener::bind(host.root.join("s\x1b[2J")).unwrap();
    assert!(host.error().contains("/nginx/s?[2J is a device, a socket or a pipe"));

    let host = Host::with(&["a=1"]);
    let mut list = host.tree().list;
    list.0.get_mut("a").unwrap().user = "no-such-user".into();
    assert!(
        write::owners(&host.root, &list)
            .unwrap_err()
            .contains("/nginx/a belongs to the user \"no-such-user\"")
    );

    File::create(host.root.join("large")).unwrap().set_len(MAX_BYTES << 10).unwrap();
    assert!(host.error().contains("has more than 20000 files or 64 MiB"));
}

#[test]
fn tree_that_is_too_deep_is_refused() {
    if is_nameless_user() {
        return;
    }

    let host = Host::with(&[]);
    fs::create_dir_all(host.root.join("d/".repeat(64))).unwrap();
    assert_eq!(host.tree().list.0.len(), 65);
    fs::create_dir_all(host.root.join("d/".repeat(65))).unwrap();
    assert!(
        host.error().ends_with(
            "/nginx/d has more than 64 levels of directories: remove it, or list it in files.ignore"
        )
    );
}

#[test]
fn stamp_changes_with_shared_files_only() {
    let host = Host::with(&["a=1", "local/", "local/a=1"]);
    let stamp = Stamp::of(&host.scope());
    fs::write(host.root.join("local/a"), "22").unwrap();
    assert_eq!(Stamp::of(&host.scope()), stamp);
    fs::write(host.root.join("a"), "22").unwrap();
    assert_ne!(Stamp::of(&host.scope()), stamp);
}

#[test]
fn link_counts_by_where_it_leads() {
    let host =
        Host::with(&["a=", "local/", "local/a=", "to-a>a", "to-local>local/a", "to-outside>../outside"]);
    let (scope, dir) = (host.scope(), host.dir.path().canonicalize().unwrap());
    fs::write(dir.join("outside"), "").unwrap();
    symlink("nginx", dir.join("alias")).unwrap();

    let place = |name| Places::new(&scope).of(&dir.join(name));
    assert_eq!(place("nginx/to-a"), Place::Shared(host.root.join("a")));
    assert_eq!(place("alias/a"), Place::Shared(host.root.join("a")));
    assert_eq!(place("nginx/to-local"), Place::Own);
    assert_eq!(place("nginx/to-outside"), Place::Outside(dir.join("outside")));
}
