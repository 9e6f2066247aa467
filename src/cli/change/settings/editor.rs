//! `haclusterd settings edit`.

use super::{Force, change, difference, dry_run, read};
use crate::cli::output::print;
use crate::cli::output::prompt::{self, Confirmation};
use crate::cli::{ANSWER_TIMEOUT, FAILED, ask, fail};
use crate::config::SETTINGS_HEADER;
use crate::config::settings::settle;
use crate::io::cluster::identity::random;
use crate::io::sys::command;
use haclusterd_proto::control::{Request, SettingsRequest};
use std::fs::{self, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Editors to try if no variable names one. On Debian, the first is the administrator's choice.
const EDITORS: [&str; 3] = ["editor", "nano", "vi"];

/// Returns the exit code.
pub(super) fn edit(confirmation: &Confirmation, force: Force, socket: &Path) -> Result<u8, u8> {
    let old = ask::request_change(socket, &Request::Settings(SettingsRequest::Show), ANSWER_TIMEOUT)?;
    let path =
        std::env::temp_dir().join(format!("haclusterd-settings-{:08x}.toml", u32::from_le_bytes(random())));
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
    let written = file.and_then(|mut file| file.write_all(old.as_bytes()));
    written.map_err(|error| {
        fail(&format!("cannot write {}: {error}; set TMPDIR to another directory", path.display()))
    })?;
    let code = edit_file(&path, &old, confirmation, force, socket).unwrap_or_else(|code| code);
    if code == 0 || read(&path).is_ok_and(|text| text == old) {
        let _ = fs::remove_file(&path);
    } else {
        print::error(&format!(
            "your text is kept; to use it later: haclusterd settings apply {}",
            path.display()
        ));
    }
    Ok(code)
}

fn edit_file(
    path: &Path,
    old: &str,
    confirmation: &Confirmation,
    force: Force,
    socket: &Path,
) -> Result<u8, u8> {
    loop {
        run_editor(path).map_err(|error| fail(&error))?;
        let text = read(path).map_err(|error| fail(&format!("{}: {error}", path.display())))?;
        if text.trim() == old.trim() {
            return Ok(ask::succeed("nothing was changed"));
        }
        // Tables that were deleted in the editor are removed, even if the header was deleted too.
        let header = if settle::keeps_tables(old, &text) { SETTINGS_HEADER } else { "" };
        let request = SettingsRequest::Apply { text: format!("{header}{text}") };
        match dry_run(request.clone(), force, socket) {
            Ok(_) => {
                print::text(&difference(old, &text));
                return Ok(confirmation.then("Apply this on all nodes?", || change(request, force, socket)));
            }
            Err(FAILED) if prompt::ask("Edit the text again?") == Some(true) => {}
            Err(code) => return Err(code),
        }
    }
}

fn run_editor(path: &Path) -> Result<(), String> {
    let named = ["VISUAL", "EDITOR"]
        .iter()
        .find_map(|name| std::env::var(name).ok().filter(|text| !text.trim().is_empty()));
    let choices =
        match &named {
            Some(line) => vec![
                shlex::split(line)
                    .filter(|words| !words.is_empty())
                    .ok_or(format!("cannot split the editor {line:?} into words"))?,
            ],
            None if io::stdin().is_terminal() => EDITORS.map(|name| vec![name.to_owned()]).into(),
            None => return Err(
                "there is no terminal: use `haclusterd settings show` and `settings apply`, or set EDITOR"
                    .into(),
            ),
        };
    for words in choices {
        match command::run_on_terminal(&words, path) {
            Ok(status) if status.success() => return Ok(()),
            Ok(status) => return Err(format!("{} has failed ({status}); nothing has changed", words[0])),
            Err(error) if error.kind() == io::ErrorKind::NotFound && named.is_none() => {}
            Err(error) => {
                return Err(format!(
                    "cannot run the editor {}: {error}; set EDITOR to another one",
                    words[0]
                ));
            }
        }
    }
    Err("no editor was found: install one, or set EDITOR".into())
}
