//! `haclusterd settings`: shows and changes the cluster settings, which are the same on all nodes.

mod editor;

use crate::cli::output::human;
use crate::cli::output::print::{self, Output};
use crate::cli::output::prompt::Confirmation;
use crate::cli::output::table::{self, Cell, printable};
use crate::cli::{ANSWER_TIMEOUT, ask, fail};
use crate::config;
use crate::daemon::settings::replaced_vips;
use crate::io::api::control;
use clap::Subcommand;
use haclusterd_proto::control::{MemberState, Request, Response, SettingsRequest, SettingsVersion, Snapshot};
use haclusterd_proto::settings::MAX_TEXT;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// The option of commands whose change is tried first.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub(in crate::cli) struct Force {
    /// Continue even if a VIP would lose its owner
    #[arg(long)]
    pub force: bool,
}

impl Force {
    /// The request to send.
    pub(crate) fn wrap(self, request: Request) -> Request {
        if self.force { Request::Forced(Box::new(request)) } else { request }
    }
}

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum Command {
    /// Print the cluster settings, in the form that `settings apply` reads.
    #[command(after_help = "\
Example: haclusterd settings show > settings.toml

Exit codes:
  0  done
  3  the daemon does not answer")]
    Show,
    /// Change the cluster settings in an editor.
    #[command(after_help = "\
Opens the editor that VISUAL or EDITOR names. Then checks the result, shows the
changed lines, and applies them on all nodes. If that fails, your text is kept.

Example: haclusterd settings edit

Exit codes:
  0  all alive members use the new settings, or nothing was changed
  1  refused, canceled, or not done within 30 s
  3  the daemon does not answer")]
    Edit {
        #[command(flatten)]
        confirmation: Confirmation,
        #[command(flatten)]
        force: Force,
    },
    /// Replace the cluster settings on all nodes.
    #[command(after_help = "\
The file can have [cluster], [[vip]], [[check]], [[hook]] and [mail]. It replaces
all of them. But a file with only [cluster] and [[vip]] keeps the others, unless it
has the first comment of `settings show`. New timers take effect at a restart.
A file that repeats the settings makes no new version. Any other is refused if its
version line is outdated.

Example: haclusterd settings apply settings.toml

Exit codes:
  0  all alive members use the new settings
  1  refused, or not done within 30 s
  3  the daemon does not answer")]
    Apply {
        /// The output of `settings show`, with your changes
        file: PathBuf,
        /// Only check the change, and show it
        #[arg(long)]
        dry_run: bool,
        /// Accept a file without a version line; the change is still tried first
        #[arg(long)]
        overwrite: bool,
        #[command(flatten)]
        force: Force,
    },
    /// Add the check of nginx on all nodes, as `init --nginx` does.
    #[command(after_help = "\
Example: haclusterd settings watch-nginx

Exit codes:
  0  the cluster settings have a check of nginx
  1  refused, or not done within 30 s
  3  the daemon does not answer")]
    WatchNginx {
        #[command(flatten)]
        force: Force,
    },
    /// List the last versions of the cluster settings.
    #[command(after_help = "\
Example: haclusterd settings history -o wide

Exit codes:
  0  done
  3  the daemon does not answer")]
    History {
        /// Format: table, wide (with the changed lines) or json
        #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT", hide_possible_values = true)]
        output: Output,
    },
    /// Undo the last change of the cluster settings on all nodes.
    #[command(after_help = "\
This makes a new version, so a second undo brings the change back. To go further
back, use --to. If the last command on this node has printed \"unchanged\", there is
nothing to undo, except with --to.

Example: haclusterd settings undo

Exit codes:
  0  all alive members use the earlier settings, or there is nothing to undo
  1  refused, or not done within 30 s
  3  the daemon does not answer")]
    Undo {
        /// Go back to this version of `settings history` [default: the one before]
        #[arg(long, value_name = "VERSION")]
        to: Option<u64>,
        #[command(flatten)]
        confirmation: Confirmation,
        #[command(flatten)]
        force: Force,
    },
}

pub(in crate::cli) fn run(command: &Command, socket: &Path) -> u8 {
    match command {
        Command::Show => {
            ask::request_and_print(socket, &Request::Settings(SettingsRequest::Show), ANSWER_TIMEOUT)
        }
        Command::Edit { confirmation, force } => {
            editor::edit(confirmation, *force, socket).unwrap_or_else(|code| code)
        }
        Command::WatchNginx { force } => watch_nginx(*force, socket).unwrap_or_else(|code| code),
        Command::History { output } => {
            ask::print_or_fail(history(socket).map(|all| render_history(&all, *output)))
        }
        Command::Undo { to, confirmation, force } => {
            undo(*to, confirmation, *force, socket).unwrap_or_else(|code| code)
        }
        Command::Apply { file, dry_run, overwrite, force } => {
            let request = match read(file).inspect(|text| note_kept_tables(text, socket)) {
                Ok(text) if *overwrite => SettingsRequest::Overwrite { text },
                Ok(text) => SettingsRequest::Apply { text },
                Err(error) => return fail(&format!("{}: {error}", file.display())),
            };
            if *dry_run {
                ask::print_or_fail(try_change(request, *force, socket))
            } else {
                warn_of_replaced_vips(request.replacement().unwrap_or_default(), socket);
                change(request, *force, socket)
            }
        }
    }
}

fn watch_nginx(force: Force, socket: &Path) -> Result<u8, u8> {
    let shown = ask::request_change(socket, &Request::Settings(SettingsRequest::Show), ANSWER_TIMEOUT)?;
    let settings: toml::Table = shown.parse().map_err(|error| fail(&error))?;
    let (_, vips) =
        config::cluster_and_vips(&shown, "cluster settings".as_ref()).map_err(|error| fail(&error))?;

    let mut checks = settings.get("check").and_then(toml::Value::as_array).into_iter().flatten();
    if checks.any(|check| check.get("kind").and_then(toml::Value::as_str) == Some("nginx")) {
        print::text("the cluster settings already have a check of nginx\n");
        return Ok(0);
    }

    if !force.force && !crate::io::checks::nginx_runs(&vips) {
        return Err(fail(
            &"nginx does not run on this host, so the check would fail; start nginx on all hosts first",
        ));
    }

    let text = format!("{}\n\n[[check]]\nkind = \"nginx\"\n", shown.trim_end());
    Ok(change(SettingsRequest::Apply { text }, force, socket))
}

/// Has the daemon check a change. Returns the lines that would change.
pub(in crate::cli) fn try_change(
    request: SettingsRequest,
    force: Force,
    socket: &Path,
) -> Result<String, u8> {
    let old = ask::request_change(socket, &Request::Settings(SettingsRequest::Show), ANSWER_TIMEOUT)?;
    let new = dry_run(request, force, socket)?;
    if new.trim() == old.trim() {
        return Ok("dry run: the cluster settings would stay unchanged\n".into());
    }
    Ok(difference(&old, &new) + "dry run: the change is valid on this node, and was not made\n")
}

/// Prints the warnings that a change would cause, and returns the settings after it.
fn dry_run(request: SettingsRequest, force: Force, socket: &Path) -> Result<String, u8> {
    let answer = ask::request_change(socket, &force.wrap(Request::DryRun(request)), ANSWER_TIMEOUT)?;
    let mut text = answer.as_str();
    while let Some((warning, rest)) = text.strip_prefix("# warning: ").and_then(|text| text.split_once('\n'))
    {
        print::error(&format!("warning: {}", printable(warning)));
        text = rest;
    }
    warn_of_replaced_vips(text, socket);
    Ok(text.into())
}

/// `next`: the text of the settings after a change.
fn warn_of_replaced_vips(next: &str, socket: &Path) {
    let Ok((_, vips)) = config::cluster_and_vips(next, "cluster settings".as_ref()) else { return };
    let Ok(snapshot) = control::snapshot(socket, ANSWER_TIMEOUT) else { return };

    for warning in replaced_vips(&snapshot, &vips, false) {
        print::error(&format!("warning: {}", printable(&warning)));
    }
}

/// The changed lines, as `diff -u` shows them.
fn difference(old: &str, new: &str) -> String {
    let [old, new] = [old, new].map(|text| format!("{}\n", text.trim()));
    let text = similar::TextDiff::from_lines(&old, &new).unified_diff().context_radius(2).to_string();
    text.lines().map(|line| printable(line) + "\n").collect()
}

fn history(socket: &Path) -> Result<Vec<SettingsVersion>, u8> {
    ask::request(socket, &Request::History, ask::CHANGE_TIMEOUT, |response| match response {
        Response::History(all) => Some(all),
        _ => None,
    })
}

fn render_history(all: &[SettingsVersion], output: Output) -> String {
    if output == Output::Json {
        return print::json(&all);
    }
    if all.is_empty() {
        return "the cluster settings were never changed\n".into();
    }
    let row = |one: &SettingsVersion| {
        [&one.version.to_string(), &one.unix_ms.map(human::time).unwrap_or_default(), &one.by, &one.change]
            .map(Cell::from)
            .into()
    };
    let rows: Vec<Vec<Cell>> = [["VERSION", "TIME", "NODE", "CHANGE"].map(Cell::from).into()]
        .into_iter()
        .chain(all.iter().map(row))
        .collect();
    let mut text = table::render(&rows);
    for (old, new) in all.iter().zip(&all[1..]).filter(|_| output == Output::Wide) {
        text += &format!(
            "\nfrom version {} to {}:\n{}",
            old.version,
            new.version,
            difference(&old.text, &new.text)
        );
    }
    text
}

/// Whether the last command on this node has left the settings as they were.
fn was_unchanged(socket: &Path) -> Result<bool, u8> {
    let answer =
        control::ask(socket, &Request::WasUnchanged, ANSWER_TIMEOUT).map_err(|error| fail(&error))?;
    Ok(matches!(answer, Response::WasUnchanged(true)))
}

fn undo(to: Option<u64>, confirmation: &Confirmation, force: Force, socket: &Path) -> Result<u8, u8> {
    let all = history(socket)?;
    let present = all.last().ok_or_else(|| fail(&"the cluster settings were never changed"))?;

    if to.is_none() && was_unchanged(socket)? {
        let mut text =
            "nothing to undo: the last command on this node has not changed the cluster settings".to_owned();
        if let [.., before, _] = &all[..] {
            text += &format!(
                "; to take the change before it back, run `haclusterd settings undo --to {}`",
                before.version
            );
        }
        return Ok(ask::succeed(&text));
    }

    let to = to.unwrap_or(present.version.saturating_sub(1));
    if all.len() == 1 && present.version == 1 && present.text.starts_with(config::SETTINGS_HEADER) {
        return Err(fail(&"the cluster settings were never changed"));
    }
    let earlier = all.iter().find(|one| one.version == to);
    let earlier = earlier.ok_or_else(|| {
        fail(&format!("no node that answers has version {to}; see `haclusterd settings history`"))
    })?;
    print::text(&difference(&present.text, &earlier.text));
    warn_of_replaced_vips(&earlier.text, socket);
    Ok(confirmation.then(&format!("Go back to version {to} on all nodes?"), || {
        change(SettingsRequest::Undo { from: present.version, to, text: earlier.text.clone() }, force, socket)
    }))
}

/// Reads a file with cluster settings.
fn read(file: &Path) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    File::open(file)?.take(MAX_TEXT as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_TEXT {
        return Err(std::io::Error::other(format!(
            "longer than {} KiB, the limit for settings",
            MAX_TEXT >> 10
        )));
    }
    config::decode(bytes).map_err(|_| std::io::Error::other("not UTF-8; save the file as UTF-8"))
}

/// Requests a change of the cluster settings, waits until all alive members use the new version, and returns the exit code.
pub(in crate::cli) fn change(request: SettingsRequest, force: Force, socket: &Path) -> u8 {
    let before =
        control::snapshot(socket, ANSWER_TIMEOUT).map(|snapshot| remarks(&snapshot)).unwrap_or_default();
    let checks_before = shared_checks(socket);
    let text = match ask::request_change(socket, &force.wrap(Request::Settings(request)), ask::CHANGE_TIMEOUT)
    {
        Ok(text) => text,
        Err(code) => return code,
    };
    match ask::wait_until(socket, "all alive members use the new settings", is_used_by_all, || ()) {
        Ok(Some(snapshot)) => {
            super::effect::wait(None, &snapshot.members, socket);
            for remark in remarks(&snapshot).iter().filter(|remark| !before.contains(remark)) {
                print::error(&printable(remark));
            }
            for check in checks_before.difference(&shared_checks(socket)) {
                let has_it = snapshot.members.iter().filter(|member| {
                    member.state == MemberState::Alive && member.checks.iter().any(|own| own.name == *check)
                });
                let names: Vec<&str> = has_it.map(|member| member.name.as_str()).collect();
                if !names.is_empty() {
                    print::error(&format!(
                        "warning: check {check} stays on {}; remove it from the file there too",
                        names.join(", ")
                    ));
                }
            }
            ask::succeed(&text)
        }
        Ok(None) => fail(&format!(
            "{text} on this node, but not on all alive members after {} s: `haclusterd members` shows which ones, \
             and `haclusterd events` on those nodes shows why",
            ask::CHANGE_TIMEOUT.as_secs()
        )),
        Err(code) => code,
    }
}

/// Whether all alive members use the same version of the cluster settings as this node.
pub(in crate::cli) fn is_used_by_all(snapshot: &Snapshot) -> bool {
    let mut alive = snapshot.members.iter().filter(|member| member.state == MemberState::Alive);
    alive.all(|member| member.settings_version == snapshot.cluster.settings_version)
}

fn note_kept_tables(text: &str, socket: &Path) {
    if let Ok(Response::Done(present)) =
        control::ask(socket, &Request::Settings(SettingsRequest::Show), ANSWER_TIMEOUT)
        && config::settings::settle::keeps_tables(&present, text)
    {
        print::error(
            "note: checks, hooks and mail stay, because the file has none; to remove them: haclusterd settings edit",
        );
    }
}

/// The names of the checks in the cluster settings.
fn shared_checks(socket: &Path) -> BTreeSet<String> {
    match control::ask(socket, &Request::Settings(SettingsRequest::Show), ANSWER_TIMEOUT) {
        Ok(Response::Done(text)) => match config::ParsedSettings::of_text(&text) {
            Ok(settings) => settings.checks().into_iter().map(|(name, _)| name).collect(),
            Err(_) => BTreeSet::new(),
        },
        _ => BTreeSet::new(),
    }
}

/// What a change may cause, such as a program that a node lacks.
fn remarks(snapshot: &Snapshot) -> Vec<String> {
    let warnings = snapshot.warnings.iter().map(|text| format!("warning: {text}"));
    warnings.chain(snapshot.cluster.differences.iter().map(|text| format!("note: {text}"))).collect()
}
