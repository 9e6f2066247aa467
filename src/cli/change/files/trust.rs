//! `haclusterd files trust`: writes `[files]`, after saying what that allows and what it ends.

use super::{prepare_certbot, request, shares_certificates};
use crate::cli::output::print;
use crate::cli::output::prompt::{self, Confirmation};
use crate::cli::output::table::printable;
use crate::cli::{Paths, ask, complete, fail};
use crate::config::files::{CERTBOT_PATH, Checked, Commands, Files, Readers, Trusted, UNKNOWN_SERVICE};
use crate::config::{self, file};
use crate::io::files::places::{Place, Places};
use clap::Args;
use haclusterd_files::scope::Scope;
use haclusterd_proto::control::Request;
use haclusterd_proto::files::{FilesRequest, FilesResponse};
use haclusterd_proto::sites::and_more;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// This many files outside the paths are named.
const MAX_NAMED: usize = 10;

#[derive(Debug, Args)]
pub(in crate::cli) struct Trust {
    /// Names of the other hosts; this host's own name is skipped
    #[arg(required = true, add = complete::nodes())]
    nodes: Vec<String>,
    /// Share this directory; repeat it for all that stay shared [default: as before, as on the other hosts, /etc/nginx and /etc/letsencrypt, or /etc/haproxy]
    #[arg(long = "path", value_name = "DIR", value_parser = crate::cli::config_parser(config::shared_path))]
    paths: Vec<PathBuf>,
    /// Test the files with this command, for another service than nginx or HAProxy [default: as before]
    #[arg(long, value_name = "COMMAND", requires = "reload", value_parser = words)]
    test: Option<Words>,
    /// Make that service load them with this command
    #[arg(long, value_name = "COMMAND", requires = "test", value_parser = words)]
    reload: Option<Words>,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// With this name, clap takes it for one value.
type Words = Vec<String>;

fn words(text: &str) -> Result<Words, String> {
    let words = shlex::split(text)
        .filter(|it| !it.is_empty())
        .ok_or("it is empty, or a quotation mark is not closed")?;
    match words.iter().find(|word| ["&&", "||", "|", ";", ">", "<"].contains(&word.as_str())) {
        Some(word) => {
            Err(format!("no shell runs it, so {word} would be an argument: put the commands into a script"))
        }
        None => Ok(words),
    }
}

pub(super) fn run(args: &Trust, paths: &Paths) -> Result<(), u8> {
    let mut new = keys(&args.nodes, &paths.socket)?;
    let own = new.remove(0);
    new.sort_by(|a, b| a.name.cmp(&b.name));
    new.dedup();

    let config = paths.load().map_err(|error| fail(&error))?;
    let (before, checked) = (config.files, Checked::new(&config.checks));
    let of_others = scope_of_others(&args.nodes, &paths.socket)?;
    let known = before.as_ref().map(|files| files.scope.clone()).or(of_others.clone());
    let is_default = known.is_none() && args.paths.is_empty();
    let mut scope = known.unwrap_or(Scope { paths: checked.default_paths(), ignore: Vec::new() });
    if !args.paths.is_empty() {
        scope.paths.clone_from(&args.paths);
    }

    let given = args.test.clone().zip(args.reload.clone()).map(|(test, reload)| Commands { test, reload });
    let commands = given.or(before.as_ref().and_then(|files| files.commands.clone()));
    if scope.paths.is_empty() {
        let why =
            if commands.is_some() { "name the service's directories with --path" } else { UNKNOWN_SERVICE };
        return Err(fail(&why));
    }
    let service = Readers::new(&scope.paths, commands.clone(), checked).name();
    let reads = reads(&scope, commands.clone(), &paths.socket)?;
    let outside = read_outside(&scope, service, &reads, is_default)?;

    let mut trusted = before.as_ref().map(|files| files.trusted.clone()).unwrap_or_default();
    trusted.retain(|old| new.iter().all(|it| it.name != old.name));
    trusted.extend(new);
    let files = Files { scope, trusted, commands };

    let hosts = listed(files.trusted.iter().map(|it| format!("{} (key {:.10}…)", it.name, it.key)));
    let shared = listed(files.scope.paths.iter().map(|path| printable(&path.to_string_lossy())));
    let next = next_step(before.as_ref(), &files, of_others.as_ref());
    let losses = before.map(|before| losses(&before, &files)).unwrap_or_default();
    let question = format!(
        "{losses}{hosts} can then read and replace {shared} here,\nand so run anything as root. Go on?"
    );
    if (!files.trusted.is_empty() || !losses.is_empty()) && !args.confirmation.agrees(&question) {
        return Err(fail(&prompt::CANCELED));
    }

    let reload = || ask::request_change(&paths.socket, &Request::Reload, ask::CHANGE_TIMEOUT);
    file::set_files(&paths.config, &files, reload).map_err(|why| fail(&why))??;
    prepare_certbot(Some(&files))?;
    print::text(&format!(
        "{} (key {:.10}…) shares {shared} with {hosts}\n{losses}{outside}{next}",
        own.name, own.key
    ));
    Ok(())
}

/// The keys of this host, and of those with these names.
fn keys(names: &[String], socket: &Path) -> Result<Vec<Trusted>, u8> {
    request(socket, FilesRequest::Keys(names.into()), |response| match response {
        FilesResponse::Keys(keys) if !keys.is_empty() => {
            Some(keys.into_iter().map(|(name, key)| Trusted { name, key }).collect())
        }
        _ => None,
    })
}

/// What these hosts share. `None`: none of them trusts this one yet.
fn scope_of_others(names: &[String], socket: &Path) -> Result<Option<Scope>, u8> {
    let scope = request(socket, FilesRequest::Scope(names.into()), |response| match response {
        FilesResponse::Scope(scope) => Some(scope),
        _ => None,
    })?;
    Ok(scope.map(|scope| Scope {
        paths: scope.paths,
        ignore: scope.ignore.iter().filter_map(|pattern| config::ignore_pattern(pattern).ok()).collect(),
    }))
}

/// The files that the service reads, as far as they are known. Fails if the daemon could not test and reload it.
fn reads(scope: &Scope, commands: Option<Commands>, socket: &Path) -> Result<Vec<PathBuf>, u8> {
    let commands = commands.map(|it| (it.test, it.reload));
    request(socket, FilesRequest::Reads { paths: scope.paths.clone(), commands }, |response| match response {
        FilesResponse::Reads(files) => Some(files),
        _ => None,
    })
}

/// A line that names those of these files which no push would send. `is_default`: nobody has chosen the paths.
fn read_outside(scope: &Scope, service: &str, reads: &[PathBuf], is_default: bool) -> Result<String, u8> {
    let (places, mut outside) = (Places::new(scope), BTreeSet::new());
    for (at, file) in reads.iter().enumerate() {
        let Place::Outside(file) = places.of(file) else { continue };
        if at == 0 && is_default {
            let remedy = match scope.directory_for(&file) {
                Some(directory) => {
                    format!("add --path {}, and --path {CERTBOT_PATH} for certbot", directory.display())
                }
                None => {
                    "move it into a directory of its own, or name the shared directories with --path".into()
                }
            };
            let why = format!(
                "{service}'s main file is {}, which a push of {} would not send: {remedy}",
                file.display(),
                scope.paths[0].display()
            );
            return Err(fail(&printable(&why)));
        }
        outside.insert(printable(&file.to_string_lossy()));
    }

    if outside.is_empty() {
        return Ok(String::new());
    }
    let first = Vec::from_iter(outside.iter().take(MAX_NAMED).map(String::as_str)).join(", ");
    let files = and_more(&first, outside.len().saturating_sub(MAX_NAMED) + 1);
    Ok(format!("{service} also reads these files, which are not shared unless you add a --path: {files}\n"))
}

/// `of_others`: what the named hosts share, if one trusts this host.
fn next_step(before: Option<&Files>, after: &Files, of_others: Option<&Scope>) -> String {
    let as_set = |scope: &Scope| BTreeSet::from_iter(scope.paths.clone());
    if let Some(theirs) = of_others.filter(|theirs| as_set(theirs) != as_set(&after.scope)) {
        let options = String::from_iter(
            theirs.paths.iter().map(|path| format!(" --path {}", printable(&path.to_string_lossy()))),
        );
        return format!("Next: give all hosts the same paths. Another host has{options}\n");
    }
    match before {
        Some(before) if as_set(&before.scope) == as_set(&after.scope) => String::new(),
        Some(_) => "Next: when all hosts have these paths, run `haclusterd files push` on the one with the right files.\n".into(),
        None => "Next: let the other hosts trust this one. If they have got a push already, run `haclusterd files restore` here.\n\
                 Otherwise, run `haclusterd files push --overwrite` on the host with the right files.\n".into(),
    }
}

/// A line for each thing that the new list of paths ends.
fn losses(before: &Files, after: &Files) -> String {
    let dropped = before.scope.paths.iter().filter(|path| after.scope.locate(path).is_none());
    let mut text: String = dropped
        .map(|path| format!("{} is no longer shared, because no --path names it.\n", path.display()))
        .collect();
    if shares_certificates(before) && !shares_certificates(after) {
        text += "certbot's hook is removed, so each host renews its own certificates, and pushes none.\n";
    }
    text
}

fn listed(items: impl Iterator<Item = String>) -> String {
    match Vec::from_iter(items).split_last() {
        None => "no other host".into(),
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::files::NGINX_PATH;

    #[test]
    fn question_names_a_dropped_path_and_certbots_hook() {
        let files = |paths: &[&str]| Files {
            scope: Scope { paths: paths.iter().map(Into::into).collect(), ignore: Vec::new() },
            trusted: Vec::new(),
            commands: None,
        };
        let before = files(&[NGINX_PATH, CERTBOT_PATH, "/srv/www/shop"]);
        assert_eq!(losses(&before, &files(&[NGINX_PATH, CERTBOT_PATH, "/srv/www"])), "");

        let text = losses(&before, &files(&["/srv/www"]));
        assert!(
            text.starts_with("/etc/nginx is no longer shared") && text.contains("certbot's hook is removed"),
            "{text}"
        );
    }
}
