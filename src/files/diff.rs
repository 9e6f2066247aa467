//! Shows an operator how this host's files differ from its version, or from another host's files.

use crate::host::{Host, Unreached};
use crate::message::Source;
use crate::present::Present;
use crate::store::Store;
use crate::tree::{Entry, Kind, Tree, ancestors, full};
use crate::{Result, reader};
use similar::TextDiff;
use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

/// Once the text has this many bytes, the remaining files are only named.
const MAX_TEXT: usize = 4 << 20;
/// After this time, the comparison of one file becomes coarser.
const TIMEOUT: Duration = Duration::from_millis(200);

/// A unified diff. `other`: the host to compare with. `is_hidden`: whether other users cannot reach a path.
pub fn run(host: &Host, other: Option<&str>, is_hidden: impl Fn(&Path) -> bool) -> Result<String> {
    let (store, mut text) = (Store::open(host.disk)?, String::new());
    for path in &host.scope.paths {
        let present = Present::read(host, &store, path)?;
        let mut known = present.known(&store)?;
        let (theirs, ours) = match other {
            None => (present.base, present.list),
            Some(name) => {
                let mut fetch = || {
                    let mut link = host.cluster.open(name)?;
                    let list = reader::fetch(&mut *link, path, Source::Disk)?.list;
                    reader::complete(&mut *link, path, Source::Disk, &list, &mut known).map(|()| list)
                };
                let theirs = fetch().map_err(|why: Unreached| format!("{name}: {why}"))?;
                (theirs, present.list)
            }
        };

        let [old, new] = [theirs, ours].map(|list| Tree::new(host.scope.shared(path, &list), &known));
        append(&mut text, path, [(&old?, other.unwrap_or("last push")), (&new?, host.name)], is_hidden(path));
    }
    Ok(text)
}

/// Each side is a tree, and a word for where it is.
fn append(text: &mut String, root: &Path, sides: [(&Tree, &str); 2], is_hidden: bool) {
    let [(old, _), (new, _)] = sides;
    for name in old.list.differences(&new.list) {
        for (mark, (tree, place)) in ["---", "+++"].into_iter().zip(sides) {
            let about = tree.list.0.get(name).map_or_else(|| "missing".into(), describe);
            let _ = writeln!(text, "{mark} {}\t{place}: {about}", full(root, name).display());
        }

        let (before, after) = (contents(old, name), contents(new, name));
        if before == after {
            continue;
        }

        if is_hidden || is_private(old, name) || is_private(new, name) {
            text.push_str("(contents not shown, because other users may not read them)\n");
        } else if before.contains(&0)
            || after.contains(&0)
            || text.len() + before.len() + after.len() > MAX_TEXT
        {
            text.push_str("(contents not shown, because they are binary or too long)\n");
        } else {
            let (before, after) = (printable(before), printable(after));
            let _ = write!(
                text,
                "{}",
                TextDiff::configure().timeout(TIMEOUT).diff_lines(&before, &after).unified_diff()
            );
        }
    }
}

/// Escapes control characters, and bytes that are not UTF-8.
fn printable(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            if char.is_control() && char != '\n' && char != '\t' {
                text.extend(char.escape_default());
            } else {
                text.push(char);
            }
        }
        let _ = write!(text, "{}", chunk.invalid().escape_ascii());
    }
    text
}

fn describe(Entry { kind, mode, user, group }: &Entry) -> String {
    let (user, group) = (user.escape_debug(), group.escape_debug());
    match kind {
        Kind::Directory => format!("directory {mode:o} {user}:{group}"),
        Kind::File { .. } => format!("{mode:o} {user}:{group}"),
        Kind::Link { target } => format!("link to {target} {user}:{group}"),
    }
}

fn contents<'a>(tree: &'a Tree, name: &str) -> &'a [u8] {
    match tree.list.0.get(name).map(|it| &it.kind) {
        Some(Kind::File { digest, .. }) => tree.contents.get(digest).map_or(&[], |bytes| bytes),
        _ => &[],
    }
}

/// Whether others cannot read the file, or cannot enter a directory above it, such as certbot's `archive/`.
fn is_private(tree: &Tree, name: &str) -> bool {
    let mut directories = ancestors(name).filter_map(|it| tree.list.0.get(it));
    tree.list.0.get(name).is_some_and(|it| it.mode & 0o004 == 0) || directories.any(|it| it.mode & 0o001 == 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Digest;

    /// The diff of a file `d/a` with these modes of `d` and `a`.
    fn diff(old: &'static [u8], new: &'static [u8], modes: [u32; 2], is_hidden: bool) -> String {
        let [old, new] = [old, new].map(|bytes| {
            let entry = |kind, mode| Entry { kind, mode, user: "root".into(), group: "adm".into() };
            let file = Kind::File { digest: Digest::of(bytes), size: bytes.len() as u64 };
            let mut tree = Tree::default();
            tree.list.0.extend([
                ("d".into(), entry(Kind::Directory, modes[0])),
                ("d/a".into(), entry(file, modes[1])),
            ]);
            tree.contents.insert(Digest::of(bytes), bytes.into());
            tree
        });
        let mut text = String::new();
        append(&mut text, Path::new("/etc/nginx"), [(&old, "lb2"), (&new, "lb1")], is_hidden);
        text
    }

    #[test]
    fn only_what_all_users_may_read_is_shown() {
        assert!(diff(b"1\n", b"secret\n", [0o751, 0o644], false).contains("+secret\n"));
        for (modes, is_hidden) in [
            ([0o755, 0o600], false),
            ([0o755, 0o640], false),
            ([0o750, 0o644], false),
            ([0o755, 0o644], true),
        ] {
            let text = diff(b"1\n", b"secret\n", modes, is_hidden);
            assert!(text.contains("+++ /etc/nginx/d/a\tlb1: ") && !text.contains("secret"), "{text}");
        }
    }

    #[test]
    fn other_encodings_are_text_and_control_characters_are_escaped() {
        let text = diff(
            b"# f\xfcr\n# \xc9\xcc\xb5\xea\n",
            b"# f\xf6r\n# \xc9\xcc\xb5\xea\n\x1b[2J\xc2\x9b\n",
            [0o755, 0o644],
            false,
        );
        assert!(text.contains("-# f\\xfcr\n+# f\\xf6r\n") && text.contains("+\\u{1b}[2J\\u{9b}\n"), "{text}");
        assert!(diff(b"\0a", b"\0b", [0o755, 0o644], false).contains("binary"));
    }
}
