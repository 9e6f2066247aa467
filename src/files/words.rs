//! Parts of messages.

use std::path::Path;

/// A message names this many files.
const MAX_NAMED: usize = 5;
pub(crate) const UNCHANGED: &str = "nothing has changed";

/// The first of these files, and the number of the others.
pub(crate) fn some(files: impl IntoIterator<Item = impl AsRef<Path>>) -> String {
    let mut files = files.into_iter();
    let first: Vec<String> =
        files.by_ref().take(MAX_NAMED).map(|it| it.as_ref().display().to_string()).collect();
    haclusterd_proto::sites::and_more(&first.join(", "), files.count() + 1)
}

/// A path as one word for a shell.
pub(crate) fn quoted(path: &Path) -> String {
    shlex::try_quote(&path.to_string_lossy()).unwrap_or_default().into_owned()
}

/// The command that drops the edits of these files. For many files or none, it drops all edits.
pub(crate) fn restore(files: &[impl AsRef<Path>]) -> String {
    let mut command = "haclusterd files restore".to_owned();
    if files.len() <= MAX_NAMED {
        command.extend(files.iter().map(|file| format!(" {}", quoted(file.as_ref()))));
    }
    command
}

/// Appends to the first line of a text. The others are the output of a program.
pub(crate) fn extend(text: &str, more: &str) -> String {
    let (first, output) = text.split_at(text.find('\n').unwrap_or(text.len()));
    format!("{first}{more}{output}")
}
