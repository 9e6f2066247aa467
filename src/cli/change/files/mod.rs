//! `haclusterd files`: changes a service's files on all hosts.

mod history;
mod progress;
mod trust;

use crate::cli::output::print::{self, Output};
use crate::cli::{ANSWER_TIMEOUT, FAILED, Paths, ask, complete, fail};
use crate::config::files::{CERTBOT_PATH, Files, Trusted};
use crate::io::api::control;
use crate::io::cluster::identity::Identity;
use crate::io::files::certbot;
use crate::io::sys::systemd;
use clap::{Args, Subcommand};
use haclusterd_proto::control::{Request, Response};
use haclusterd_proto::files::{FilesRequest, FilesResponse, PushOptions, RestoreOptions};
use std::path::{Component, Path, PathBuf};

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum Command {
    /// Let other hosts read and replace a service's files and certificates here.
    #[command(after_help = "\
Run this on each host. It writes [files] into the host's configuration file. With
/etc/letsencrypt, it also makes certbot renew only on the VIP's owner, and push.
nginx and HAProxy need no option. Any other service needs --path, --test and --reload.

Example: haclusterd files trust lb2 lb3

Exit codes:
  0  done
  1  refused, or canceled
  3  the daemon does not answer")]
    Trust(trust::Trust),
    /// Send this host's edits to all trusted hosts, which test and load them.
    #[command(after_help = "\
Hosts without a VIP go first. If the files fail on one, all get their earlier files
back, and your edits stay here. Other hosts keep their edits of other files.
A host that is down catches up when it returns.

Example: haclusterd files push

Exit codes:
  0  each running trusted host has the files
  1  refused, taken back, or a running host was left out
  3  the daemon does not answer")]
    Push(Push),
    /// Show how this host's files differ from the last push, or from another host.
    #[command(after_help = "\
The contents of files that other users may not read are not shown.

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
    /// Drop this host's edits, and give it the newest version.
    #[command(after_help = "\
This only changes this host. It keeps copies of the files that it replaces, and prints
the command that brings them back. A new host gets its files this way.

Example: haclusterd files restore /etc/nginx/sites-enabled/shop

Exit codes:
  0  this host has the newest version of these files
  1  refused, or another edit keeps that version out
  3  the daemon does not answer")]
    Restore(Restore),
    /// List the last versions of each directory.
    #[command(after_help = "\
Example: haclusterd files history /etc/nginx

Exit codes:
  0  done
  1  refused
  3  the daemon does not answer")]
    History {
        /// Directories of files.paths [default: all]
        #[arg(value_name = "DIR", value_parser = absolute)]
        paths: Vec<PathBuf>,
        #[command(flatten)]
        format: Format,
    },
    /// Take the last push back on all hosts, or return to an earlier version.
    #[command(mut_arg("paths", |arg| arg.help("Directories of files.paths [default: those of the last push, except certbot's]")), after_help = "\
A second undo brings the last push back. To drop an edit that was never pushed, use
`haclusterd files restore` instead.

Example: haclusterd files undo --to 12 /etc/nginx

Exit codes:
  0  each running trusted host has the files
  1  refused, taken back, or a running host was left out
  3  the daemon does not answer")]
    Undo {
        /// Return to this version of one directory, as `files history` numbers it
        #[arg(long, value_name = "VERSION", requires = "paths")]
        to: Option<String>,
        #[command(flatten)]
        push: Push,
    },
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
pub(in crate::cli) struct Push {
    /// Directories of files.paths [default: all]
    #[arg(value_name = "DIR", value_parser = absolute)]
    paths: Vec<PathBuf>,
    /// Also replace other hosts' edits and forked versions, and keep copies there
    #[arg(long)]
    overwrite: bool,
    /// Accept new errors of sites or checks, closed ports, or that most files or sites go
    #[arg(long)]
    force: bool,
    /// Only show what would change, and whether the hosts would accept it
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Restore {
    /// Files or directories within files.paths [default: all]
    #[arg(value_name = "PATH", value_parser = absolute)]
    files: Vec<PathBuf>,
    /// Continue even if a VIP's owner loses a site, a certificate or a port, or fails a check
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Format {
    /// Format: table or json
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT", hide_possible_values = true)]
    output: Output,
}

/// Resolves a path against the working directory, but follows no link, because a link can be the file that is meant.
fn absolute(text: &str) -> Result<PathBuf, String> {
    let mut path = PathBuf::new();
    for part in std::path::absolute(text).map_err(|error| error.to_string())?.components() {
        if part == Component::ParentDir {
            path.pop();
        } else {
            path.push(part);
        }
    }
    Ok(path)
}

pub(in crate::cli) fn run(command: &Command, paths: &Paths) -> u8 {
    let socket = &paths.socket;
    let result = match command {
        Command::Trust(args) => trust::run(args, paths),
        Command::Push(args) => push(args, PushOptions::default(), socket),
        Command::Undo { to: Some(_), push } if push.paths.len() > 1 => {
            Err(fail(&"--to needs exactly one directory"))
        }
        Command::Undo { to, push: args } => {
            push(args, PushOptions { undo: true, to: to.clone(), ..PushOptions::default() }, socket)
        }
        Command::Restore(args) => restore(args, paths),
        Command::History { paths, format } => history::run(paths, format.output, socket),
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

/// This needs no daemon, so that the Ansible role also gets the key of a host whose daemon is stopped.
fn key(paths: &Paths) -> Result<Trusted, String> {
    let key = Identity::load(&paths.state_dir).map_err(|error| error.to_string())?.public_key().fingerprint();
    Ok(Trusted { name: paths.load().map_err(|error| error.to_string())?.node.name, key })
}

fn shares_certificates(files: &Files) -> bool {
    files.scope.paths.iter().any(|path| path == Path::new(CERTBOT_PATH))
}

pub(in crate::cli) fn prepare_certbot(files: Option<&Files>) -> Result<(), u8> {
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

fn restore(Restore { files, force, format }: &Restore, paths: &Paths) -> Result<(), u8> {
    let options = RestoreOptions { files: files.clone(), force: *force };
    progress::follow(FilesRequest::Restore(options), true, format.output, &paths.socket)?;

    // The hook belongs to its host, so no version has it.
    let shared = paths.load().ok().and_then(|config| config.files);
    shared.filter(shares_certificates).map_or(Ok(()), |files| prepare_certbot(Some(&files)))
}

/// `kind`: says whether this is an undo, and to which version.
fn push(args: &Push, kind: PushOptions, socket: &Path) -> Result<(), u8> {
    let Push { overwrite, force, dry_run, .. } = *args;
    let user = std::env::var("SUDO_USER").ok();
    let options = PushOptions { paths: args.paths.clone(), user, overwrite, force, dry_run, ..kind };
    progress::follow(FilesRequest::Push(options), dry_run, args.format.output, socket)
}
