//! Shows an operator how two trees differ.

use super::tree::{Entry, Kind, TOP, Tree};
use similar::TextDiff;
use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

/// Once the text has this many bytes, the remaining files are only named.
const MAX_TEXT: usize = 4 << 20;
/// After this time, the comparison of one file becomes coarser.
const TIMEOUT: Duration = Duration::from_millis(200);

/// Appends a unified diff to `text`. Each side is a tree, and a word for where it is.
pub(crate) fn append(text: &mut String, root: &Path, sides: [(&Tree, &str); 2]) {
    let [(old, _), (new, _)] = sides;
    for name in old.list.differences(&new.list) {
        for (mark, (tree, place)) in ["---", "+++"].into_iter().zip(sides) {
            let about = tree.list.0.get(name).map_or_else(|| "missing".into(), describe);
            let _ = writeln!(text, "{mark} {}\t{place}: {about}", root.join(name).display());
        }

        let (before, after) = (contents(old, name), contents(new, name));
        if before == after {
            continue;
        }
        if is_private(old, name) || is_private(new, name) {
            text.push_str("(contents not shown, because only the owner may read them)\n");
            continue;
        }

        match (str::from_utf8(before), str::from_utf8(after)) {
            (Ok(before), Ok(after)) if text.len() + before.len() + after.len() <= MAX_TEXT => {
                let diff = TextDiff::configure().timeout(TIMEOUT).diff_lines(before, after);
                let is_safe = |it: char| !it.is_control() || it == '\n' || it == '\t';
                for char in diff.unified_diff().to_string().chars() {
                    if is_safe(char) { text.push(char) } else { text.extend(char.escape_default()) }
                }
            }
            _ => text.push_str("(contents not shown, because they are binary or too long)\n"),
        }
    }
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
    let mut directories =
        name.match_indices('/').map(|(at, _)| &name[..at]).chain([TOP]).filter_map(|it| tree.list.0.get(it));
    tree.list.0.get(name).is_some_and(|it| it.mode & 0o044 == 0) || directories.any(|it| it.mode & 0o011 == 0)
}
