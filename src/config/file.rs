//! Writes and changes the configuration file.

use super::files::Files;
use haclusterd_proto::Priority;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown};
use std::path::Path;
use toml_edit::{Array, DocumentMut, Value, value};

/// Replaces the configuration file in one step, because a daemon may read it at any time. Keeps its owner and mode.
pub(crate) fn replace_config(path: &Path, text: &str) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("cannot replace {}: {error}", path.display());
    let new = path.with_extension("toml.new");
    let _ = fs::remove_file(&new);
    write_config(&new, text)?;
    if let Ok(old) = path.metadata() {
        chown(&new, Some(old.uid()), Some(old.gid())).map_err(failed)?;
        fs::set_permissions(&new, old.permissions()).map_err(failed)?;
    }
    fs::rename(&new, path).map_err(failed)
}

/// Writes a new configuration file. Only its owner can read it, because it may contain VRRP passwords.
///
/// # Errors
/// Fails if the file exists, and never changes an existing file.
pub(crate) fn write_config(path: &Path, text: &str) -> Result<(), String> {
    let failed = |what: &str, error: std::io::Error| format!("cannot {what} {}: {error}", path.display());
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent).map_err(|error| failed("create the directory of", error))?;
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(
        |error| match error.kind() {
            std::io::ErrorKind::AlreadyExists => {
                format!(
                    "{} already exists, and was not changed: move it away, or choose another file",
                    path.display()
                )
            }
            _ => failed("create", error),
        },
    )?;
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    written.map_err(|error| {
        let _ = fs::remove_file(path);
        failed("write", error)
    })
}

/// Writes the base priority, and returns the result of `reload`. If that fails, restores the file.
///
/// # Errors
/// The file cannot be read or replaced.
pub(crate) fn set_priority<T, E>(
    path: &Path,
    priority: Priority,
    reload: impl FnOnce() -> Result<T, E>,
) -> Result<Result<T, E>, String> {
    edit(path, |text| with_priority(text, priority), reload)
}

/// Like [`set_priority`], for `[files]`.
pub(crate) fn set_files<T, E>(
    path: &Path,
    files: &Files,
    reload: impl FnOnce() -> Result<T, E>,
) -> Result<Result<T, E>, String> {
    edit(path, |text| with_files(text, files), reload)
}

fn edit<T, E>(
    path: &Path,
    edited: impl FnOnce(&str) -> Result<String, toml_edit::TomlError>,
    reload: impl FnOnce() -> Result<T, E>,
) -> Result<Result<T, E>, String> {
    let failed = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
    // A symbolic link is kept, and the file that it points to is replaced.
    let file = path.canonicalize().map_err(|error| failed(&error))?;
    let before = super::read(&file).map_err(|error| error.to_string())?;
    replace_config(&file, &edited(&before).map_err(|error| failed(&error.message()))?)?;
    let result = reload();
    if result.is_err() {
        replace_config(&file, &before)?;
    }
    Ok(result)
}

fn with_priority(text: &str, priority: Priority) -> Result<String, toml_edit::TomlError> {
    let mut document: DocumentMut = text.parse()?;
    set_node_key(&mut document, "priority", i64::from(priority.0));
    Ok(document.to_string())
}

fn with_files(text: &str, files: &Files) -> Result<String, toml_edit::TomlError> {
    let mut trusted = Array::new();
    for host in &files.trusted {
        trusted.push_formatted(Value::from(host.to_string()).decorated("\n    ", ""));
    }
    trusted.set_trailing_comma(true);
    trusted.set_trailing("\n");

    let mut document: DocumentMut = text.parse()?;
    let table = document.entry("files").or_insert(toml_edit::table());
    table["paths"] = value(Array::from_iter(files.scope.paths.iter().map(|path| path.display().to_string())));
    if !files.scope.ignore.is_empty() && table.get("ignore").is_none() {
        table["ignore"] = value(Array::from_iter(files.scope.ignore.iter().map(glob::Pattern::as_str)));
    }
    if let Some(commands) = &files.commands {
        table["test"] = value(Array::from_iter(&commands.test));
        table["reload"] = value(Array::from_iter(&commands.reload));
    }
    table["trusted"] = value(trusted);
    Ok(document.to_string())
}

/// Sets a key in `[node]`. The rest of the file stays unchanged, including comments.
pub(crate) fn set_node_key(document: &mut DocumentMut, key: &str, new: impl Into<Value>) {
    let old = document.get("node").and_then(|node| node.get(key)?.as_value());
    let old = old.map(|old| old.decor().clone());
    let mut new = value(new);
    if let (Some(decor), Some(new)) = (old, new.as_value_mut()) {
        *new.decor_mut() = decor;
    }
    document["node"][key] = new;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_priority_changes() {
        let file = "# comment\n[node]\nname = \"lb1\"\npriority = 150 # highest\n\n\
                    [[vip]]\naddresses = [\"10.0.0.100/24\"]\n";
        assert_eq!(with_priority(file, Priority(90)).unwrap(), file.replace("150", "90"));
        let without = "[node]\nname = \"lb1\"\n";
        assert_eq!(with_priority(without, Priority(90)).unwrap(), "[node]\nname = \"lb1\"\npriority = 90\n");
    }
}
