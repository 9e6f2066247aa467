use super::channel::{Message, Outline};
use super::store::{self, Change, Purpose, Store, Version};
use super::tree::{Entry, Kind, List, MAX_BYTES, Tree};
use super::{diff, disk};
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
        let error = disk::read(&Host::with(OLD).root).unwrap_err();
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

    fn tree(&self) -> Tree {
        disk::read(&self.root).unwrap()
    }

    fn store(&self) -> Store {
        Store::lock(self.dir.path()).unwrap()
    }

    fn change_to(&self, after: Tree) -> [Change; 1] {
        [Change { path: self.root.clone(), before: self.tree(), after }]
    }

    fn set_mode(&self, name: &str, mode: u32) {
        fs::set_permissions(self.root.join(name), Permissions::from_mode(mode)).unwrap();
    }

    fn copy_of(&self, name: &str) -> Option<String> {
        let copies = fs::read_dir(self.dir.path().join("files/overwritten")).ok()?.next()?.unwrap().path();
        fs::read_to_string(copies.join(self.root.strip_prefix("/").unwrap()).join(name)).ok()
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

    assert_eq!(host.store().begin(&host.change_to(source.tree()), Purpose::Install), Ok(None));
    assert_eq!(host.tree().list, source.tree().list);
    assert_eq!(host.root.join("dir").metadata().unwrap().permissions().mode() & 0o7777, 0o750);
    assert_eq!(fs::read_link(host.root.join("a")).unwrap(), Path::new("/etc/hosts"));
}

#[test]
fn files_of_the_host_are_neither_sent_nor_removed() {
    if is_nameless_user() {
        return;
    }

    let host =
        Host::with(&["local/", "local/a=1", "modules-enabled/", ".certbot.lock=", "dir/", "dir/local=2"]);
    assert_eq!(Vec::from_iter(host.tree().list.0.into_keys()), [".", "dir", "dir/local"]);

    host.store().begin(&host.change_to(Tree::default()), Purpose::Install).unwrap();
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
        host.store().begin(&host.change_to(new.clone()), Purpose::Install).unwrap();

        // The state in which the write would have stopped: it removes from the end, and then creates from the beginning.
        let mut partial = if removed { old.clone() } else { new.clone() };
        names[count..].iter().for_each(|name| drop(partial.list.0.remove(*name)));
        disk::write(&host.root, &names.iter().copied().collect(), &partial).unwrap();
        fs::write(host.root.join(".haclusterd-new"), "half").unwrap();

        assert_eq!(store::recover(host.dir.path()), Ok(true));
        assert_eq!(host.tree().list, old.list, "{count} {removed}");
        assert!(!host.root.join(".haclusterd-new").exists());
        assert_eq!(store::recover(host.dir.path()), Ok(false));
    }
}

#[test]
fn committed_change_stays_and_only_two_trees_are_kept() {
    if is_nameless_user() {
        return;
    }

    let (host, mut version) = (Host::with(&[]), None);
    for entries in [OLD, NEW, &["a=1"]] {
        let (tree, mut store) = (Host::with(entries).tree(), host.store());
        version = Some(Version::new(tree.list.digest(), version.as_ref(), &[]));
        store.begin(&host.change_to(tree), Purpose::Install).unwrap();
        store.commit(version.iter().map(|it| (host.root.clone(), it.clone())).collect()).unwrap();
        store.tidy();
    }

    assert_eq!(store::recover(host.dir.path()), Ok(false));
    assert_eq!(store::tree_of(host.dir.path(), version.as_ref()).unwrap().list, host.tree().list);
    let previous = store::tree(host.dir.path(), &version.unwrap().previous.unwrap()).unwrap().unwrap();
    assert_eq!(previous.contents, Host::with(NEW).tree().contents);
    assert_eq!(fs::read_dir(host.dir.path().join("files")).unwrap().count(), 3);
}

#[test]
fn overwritten_file_and_edit_during_a_change_are_copied() {
    if is_nameless_user() {
        return;
    }

    for (purpose, copy) in [(Purpose::Overwrite, Some("old")), (Purpose::Install, None)] {
        let host = Host::with(&["a=old"]);
        host.store().begin(&host.change_to(Host::with(&["a=new"]).tree()), purpose).unwrap();
        assert_eq!(host.copy_of("a").as_deref(), copy);
    }

    let host = Host::with(&["a=old"]);
    host.store().begin(&host.change_to(Host::with(&["a=new"]).tree()), Purpose::Install).unwrap();
    fs::write(host.root.join("a"), "edit").unwrap();
    store::recover(host.dir.path()).unwrap();
    assert_eq!(
        (fs::read_to_string(host.root.join("a")).unwrap(), host.copy_of("a")),
        ("old".into(), Some("edit".into()))
    );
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
    assert!(disk::write(&host.root, &["dir/b"].into(), &new).is_err());
    host.store().begin(&host.change_to(new.clone()), Purpose::Install).unwrap();
    assert_eq!(host.tree().list, new.list);
    assert_eq!(fs::read_to_string(outside.root.join("b")).unwrap(), "secret");
}

#[test]
fn name_that_leaves_the_path_is_refused() {
    let entry = |kind| Entry { kind, mode: 0o644, user: "root".into(), group: "root".into() };
    let link = || entry(Kind::Link { target: "/etc".into() });
    for (name, is_accepted) in [
        ("dir/a", true),
        (".", false),
        ("./a", false),
        ("../a", false),
        ("/a", false),
        ("dir/../../a", false),
        ("dir//a", false),
        ("", false),
        ("link/passwd", false),
        ("missing/a", false),
        ("local", false),
        ("a\0", false),
    ] {
        let list = List(
            [("dir", entry(Kind::Directory)), ("link", link()), (name, link())]
                .map(|(name, it)| (name.into(), it))
                .into(),
        );
        let trees = vec![Outline { path: "/etc/nginx".into(), version: None, list }];
        let json = serde_json::to_vec(&Message::Offer { trees, overwrite: true }).unwrap();
        assert_eq!(Message::decode(&json).is_ok(), is_accepted, "{name}");
    }
}

#[test]
fn socket_large_tree_and_unknown_owner_are_refused() {
    if is_nameless_user() {
        return;
    }

    let host = Host::with(&[]);
    let _socket = std::os::unix::net::UnixListener::bind(host.root.join("s")).unwrap();
    assert!(disk::read(&host.root).unwrap_err().contains("/nginx/s is a device, a socket or a pipe"));

    let host = Host::with(&["a=1"]);
    let mut list = host.tree().list;
    list.0.get_mut("a").unwrap().user = "no-such-user".into();
    assert!(
        disk::owners(&host.root, &list)
            .unwrap_err()
            .contains("/nginx/a belongs to the user \"no-such-user\"")
    );

    File::create(host.root.join("large")).unwrap().set_len(MAX_BYTES << 10).unwrap();
    assert!(disk::read(&host.root).unwrap_err().contains("has more than 20000 files or 64 MiB"));
}

#[test]
fn version_includes_those_that_it_has_replaced() {
    if is_nameless_user() {
        return;
    }

    let [a, b, c] = ["a=1", "a=2", "a=3"].map(|entry| Host::with(&[entry]).tree().list.digest());
    let first = Version::new(a.clone(), None, &[]);
    let (left, right) = (Version::new(b, Some(&first), &[]), Version::new(c.clone(), Some(&first), &[]));
    assert!(left.includes(&first) && !first.includes(&left) && !left.includes(&right));

    let both = Version::new(c, Some(&right), &[&left]);
    assert!(both.includes(&left) && both.includes(&right));
    assert_eq!((both.number, both.origin, both.previous), (3, first.origin, Some(a)));
}

/// Hosts store such digests, and compare them with those of other releases.
#[test]
fn digest_of_a_list_never_changes() {
    let json = r#"{"a":{"kind":"directory","mode":493,"user":"root","group":"adm"},"a/b":{"kind":{"file":{"digest":"00","size":1}},"mode":420,"user":"root","group":"root"},"c":{"kind":{"link":{"target":"a"}},"mode":511,"user":"root","group":"root"}}"#;
    assert_eq!(
        serde_json::from_str::<List>(json).unwrap().digest(),
        super::tree::Digest::of(json.as_bytes())
    );
}

#[test]
fn diff_shows_no_private_contents_and_no_control_characters() {
    if is_nameless_user() {
        return;
    }

    let tree = |text: &str| {
        let files = ["site", "key", "archive/old"].map(|name| format!("{name}={name} {text}\x1b\n"));
        let host = Host::with(&["archive/", &files[0], &files[1], &files[2]]);
        for (name, mode) in
            [(".", 0o755), ("site", 0o644), ("key", 0o600), ("archive", 0o700), ("archive/old", 0o644)]
        {
            host.set_mode(name, mode);
        }
        host.tree()
    };

    let mut text = String::new();
    diff::append(&mut text, Path::new("/etc/nginx"), [(&tree("1"), "lb2"), (&tree("2"), "lb1")]);
    assert!(
        text.contains("-site 1\\u{1b}\n+site 2\\u{1b}\n") && text.contains("+++ /etc/nginx/key\tlb1: 600 "),
        "{text}"
    );
    assert!(!text.contains("key 1") && !text.contains("old 1"), "{text}");
}
