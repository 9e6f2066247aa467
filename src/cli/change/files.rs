//! `haclusterd files`: changes nginx's files on all hosts.

use crate::cli::output::print::{self, Output};
use crate::cli::output::prompt::{self, Confirmation};
use crate::cli::{ANSWER_TIMEOUT, FAILED, Paths, ask, complete, fail};
use crate::config::files::{CERTBOT_PATH, Files, NGINX_PATH, Trusted};
use crate::config::{self, file};
use crate::io::api::control;
use crate::io::cluster::identity::Identity;
use crate::io::files::certbot;
use crate::io::sys::systemd;
use clap::{Args, Subcommand};
use haclusterd_proto::control::{Request, Response, SCHEMA};
use haclusterd_proto::files::{FilesRequest, FilesResponse, PushOptions, PushReport};
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// So many removed sites are named.
const MAX_SITES: usize = 20;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum Command {
    /// Let other hosts read and replace nginx's files and certificates here.
    #[command(after_help = "\
Run this on each host. It writes [files] into the host's configuration file. With
/etc/letsencrypt, it also makes certbot renew only on the VIP's owner, and push.

Example: haclusterd files trust lb2 lb3

Exit codes:
  0  done
  1  refused, or canceled
  3  the daemon does not answer")]
    Trust(Trust),
    /// Send this host's files to all trusted hosts, which test and load them.
    #[command(after_help = "\
Hosts without a VIP go first. If the files fail on one, all get their earlier files
back, and your edits stay here. A host that is down catches up when it returns.

Example: haclusterd files push

Exit codes:
  0  each running trusted host has the files
  1  refused, or taken back
  3  the daemon does not answer")]
    Push(Push),
    /// Show how this host's files differ from the last push, or from another host.
    #[command(after_help = "\
The contents of files that only their owner may read are not shown.

Example: haclusterd files diff lb2

Exit codes:
  0  done
  1  refused
  3  the daemon does not answer")]
    Diff {
        /// Name of the other host [default: the last push]
        #[arg(add = complete::nodes())]
        node: Option<String>,
    },
    /// Restore the files from before the last push, and push them.
    #[command(mut_arg("paths", |arg| arg.help("Directories of files.paths [default: /etc/nginx]")), after_help = "\
A second undo brings the last push back.

Example: haclusterd files undo

Exit codes:
  0  each running trusted host has the files
  1  refused, or taken back
  3  the daemon does not answer")]
    Undo(Push),
    /// Print this host's name and key, as an entry for files.trusted.
    #[command(after_help = "\
Example: haclusterd files key

Exit codes:
  0  done
  1  this host has no key, or you are not root")]
    Key,
    /// Fail if another host renews the shared certificates.
    // certbot's unit runs this.
    #[command(hide = true)]
    MayRenew,
    /// Write or remove the files for certbot, as `[files]` requires.
    // The Ansible role runs this.
    #[command(hide = true)]
    PrepareCertbot,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Trust {
    /// Names of the other hosts; this host's own name is skipped
    #[arg(required = true, add = complete::nodes())]
    nodes: Vec<String>,
    /// Share this directory; can be repeated [default: as before, or /etc/nginx and /etc/letsencrypt]
    #[arg(long = "path", value_name = "DIR", value_parser = crate::cli::config_parser(config::shared_path))]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Push {
    /// Directories of files.paths [default: all]
    #[arg(value_name = "DIR", value_parser = crate::cli::config_parser(config::shared_path))]
    paths: Vec<PathBuf>,
    /// Also replace other hosts' own edits and newer versions, and keep copies there
    #[arg(long)]
    overwrite: bool,
    /// Accept that sites answer with new errors
    #[arg(long)]
    force: bool,
    /// Only show what would change, and whether the hosts would accept it
    #[arg(long)]
    dry_run: bool,
    /// Format: table or json
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT", hide_possible_values = true)]
    output: Output,
}

pub(in crate::cli) fn run(command: &Command, paths: &Paths) -> u8 {
    let socket = &paths.socket;
    let result = match command {
        Command::Trust(args) => trust(args, paths),
        Command::Push(args) => push(args, false, socket),
        Command::Undo(args) => push(args, true, socket),
        Command::Diff { node } => diff(node.clone(), socket),
        Command::Key => key(paths).map(|key| print::text(&format!("{key}\n"))).map_err(|why| fail(&why)),
        Command::MayRenew => may_renew(paths),
        Command::PrepareCertbot => paths
            .load()
            .map_err(|error| fail(&error))
            .and_then(|config| prepare_certbot(config.files.as_ref())),
    };
    result.err().unwrap_or(0)
}

fn request<T>(
    socket: &Path,
    request: FilesRequest,
    pick: impl FnOnce(FilesResponse) -> Option<T>,
) -> Result<T, u8> {
    ask::request(socket, &Request::Files(request), ask::CHANGE_TIMEOUT, |response| match response {
        Response::Files(response) => pick(response),
        _ => None,
    })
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

/// This needs no daemon, so that the Ansible role also gets the key of a host whose daemon is stopped.
fn key(paths: &Paths) -> Result<Trusted, String> {
    let key = Identity::load(&paths.state_dir).map_err(|error| error.to_string())?.public_key().fingerprint();
    Ok(Trusted { name: paths.load().map_err(|error| error.to_string())?.node.name, key })
}

fn trust(args: &Trust, paths: &Paths) -> Result<(), u8> {
    let mut new = keys(&args.nodes, &paths.socket)?;
    let own = new.remove(0);
    new.sort_by(|a, b| a.name.cmp(&b.name));
    new.dedup();

    let before = paths.load().map_err(|error| fail(&error))?.files;
    let mut files =
        before.unwrap_or(Files { paths: vec![NGINX_PATH.into(), CERTBOT_PATH.into()], trusted: Vec::new() });
    if !args.paths.is_empty() {
        files.paths.clone_from(&args.paths);
    }
    files.trusted.retain(|old| new.iter().all(|it| it.name != old.name));
    files.trusted.extend(new);

    let hosts = listed(files.trusted.iter().map(|it| format!("{} (key {:.10}…)", it.name, it.key)));
    let shared = listed(files.paths.iter().map(|path| path.display().to_string()));
    let question =
        format!("{hosts} can then read and replace {shared} here,\nand so run anything as root. Go on?");
    if !files.trusted.is_empty() && !args.confirmation.agrees(&question) {
        return Err(fail(&prompt::CANCELED));
    }

    let reload = || ask::request_change(&paths.socket, &Request::Reload, ask::CHANGE_TIMEOUT);
    file::set_files(&paths.config, &files, reload).map_err(|why| fail(&why))??;
    prepare_certbot(Some(&files))?;
    print::text(&format!(
        "{} (key {:.10}…) shares {shared} with {hosts}\nNext: do the same on the other hosts, then run \
         `haclusterd files push` on the one with the right files; the first push to a host needs --overwrite\n",
        own.name, own.key
    ));
    Ok(())
}

fn listed(items: impl Iterator<Item = String>) -> String {
    match Vec::from_iter(items).split_last() {
        None => "no other host".into(),
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
    }
}

fn shares_certificates(files: &Files) -> bool {
    files.paths.iter().any(|path| path == Path::new(CERTBOT_PATH))
}

fn prepare_certbot(files: Option<&Files>) -> Result<(), u8> {
    if files.is_some_and(shares_certificates) {
        let program = std::env::current_exe().map_err(|error| fail(&error))?;
        certbot::install(&program).map_err(|why| fail(&why))?;
    } else if !certbot::remove() {
        return Ok(());
    }
    systemd::reload_units().map_err(|why| fail(&why))
}

/// In doubt, certbot may try: a needless attempt does less harm than an expired certificate.
fn may_renew(paths: &Paths) -> Result<(), u8> {
    let Some(files) = paths.load().ok().and_then(|config| config.files).filter(shares_certificates) else {
        return Ok(());
    };
    let Ok(snapshot) = control::snapshot(&paths.socket, ANSWER_TIMEOUT) else { return Ok(()) };

    match snapshot.vips.first().and_then(|vip| Some((&vip.name, vip.owner.as_ref()?))) {
        Some((vip, owner)) if *owner != snapshot.node && files.names(owner) => {
            print::text(&format!("{owner} owns {vip}, so it renews the certificates\n"));
            Err(FAILED)
        }
        _ => Ok(()),
    }
}

fn diff(node: Option<String>, socket: &Path) -> Result<(), u8> {
    let text = request(socket, FilesRequest::Diff(node), |response| match response {
        FilesResponse::Diff(text) => Some(text),
        _ => None,
    })?;
    print::text(&text);
    Ok(())
}

fn push(args: &Push, undo: bool, socket: &Path) -> Result<(), u8> {
    let Push { overwrite, force, dry_run, output, .. } = *args;
    let options = PushOptions { paths: args.paths.clone(), undo, overwrite, force, dry_run };
    let id = request(socket, FilesRequest::Push(options), |response| match response {
        FilesResponse::Started(id) => Some(id),
        _ => None,
    })?;

    let mut printed = 0;
    loop {
        let report = request(socket, FilesRequest::Progress(id), |response| match response {
            FilesResponse::Progress(report) => Some(report),
            _ => None,
        })?;

        // The line about the paths comes first.
        if output != Output::Json && (!report.paths.is_empty() || report.result.is_some()) {
            let text = render(&report, dry_run);
            print::text(&text[printed..]);
            printed = text.len();
        }

        if let Some(result) = &report.result {
            if output == Output::Json {
                print::text(&json(&report));
            }
            return if result.ok { Ok(()) } else { Err(fail(&result.text)) };
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The text of an earlier report of the same push is a beginning of this text.
fn render(report: &PushReport, names_files: bool) -> String {
    let mut text = String::new();
    let is_unchanged = report.paths.iter().all(|changes| changes.is_empty());
    for changes in report.paths.iter().filter(|changes| is_unchanged || !changes.is_empty()) {
        text += &format!("{changes}\n");
        for (mark, names) in
            [("changed", &changes.changed), ("added  ", &changes.added), ("removed", &changes.removed)]
        {
            text.extend(names.iter().filter(|_| names_files).map(|name| format!("  {mark} {name}\n")));
        }
    }

    if !report.removed_sites.is_empty() {
        let first = report.removed_sites[..report.removed_sites.len().min(MAX_SITES)].join(", ");
        let more = report.removed_sites.len().saturating_sub(MAX_SITES);
        text += &format!("sites that go: {}\n", haclusterd_proto::sites::and_more(&first, more + 1));
    }
    text.extend(report.steps.iter().map(|step| format!("{}  {}\n", step.host, step.text)));
    text
}

fn json(report: &PushReport) -> String {
    #[derive(Serialize)]
    struct Json<'a> {
        schema: u32,
        #[serde(flatten)]
        report: &'a PushReport,
    }
    print::json(&Json { schema: SCHEMA, report })
}
