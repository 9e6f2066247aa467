//! `haclusterd reset`: removes this node's configuration and state, so that `init` or `join` can run again.

use crate::cli::change::last_two;
use crate::cli::output::print;
use crate::cli::output::prompt::Confirmation;
use crate::cli::{ANSWER_TIMEOUT, LEAVE_TIMEOUT, Paths, ask, fail, no_daemon};
use crate::daemon::failure;
use crate::io::api::control::{self, ControlError};
use crate::io::checks;
use crate::io::cluster::identity::Identity;
use crate::io::cluster::identity::store::StateDir;
use crate::io::cluster::{saved_state, state};
use crate::io::files::disk::{HostDisk, STORE};
use haclusterd_proto::control::{Request, Snapshot};
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

pub(in crate::cli) fn run(confirmation: &Confirmation, paths: &Paths) -> u8 {
    let mut files = state::files(&paths.state_dir);
    files.extend(paths.config.exists().then(|| paths.config.clone()));
    if files.is_empty() {
        return match fs::read_dir(&paths.state_dir) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => fail(&"run this command as root"),
            _ => ask::succeed("there is nothing to reset: this host has no configuration and no state"),
        };
    }
    let snapshot = match control::snapshot(&paths.socket, ANSWER_TIMEOUT) {
        Ok(snapshot) => Some(snapshot),
        Err(ControlError::NotRunning(_) | ControlError::Stale(_)) => None,
        Err(error) => return no_daemon(&error),
    };
    let is_other_node = |snapshot: &Snapshot| match Identity::load(&paths.state_dir) {
        Ok(identity) => snapshot.members.iter().any(|member| member.is_self && member.id != identity.node),
        Err(_) => state::is_unused(&paths.state_dir),
    };
    if snapshot.as_ref().is_some_and(is_other_node) {
        return fail(&format!(
            "the daemon at {} does not use {}; correct --socket or --state-dir",
            paths.socket.display(),
            paths.state_dir.display()
        ));
    }
    let (name, others) = members(&paths.state_dir).unwrap_or_default();
    let what = match (snapshot.is_some(), others.is_empty()) {
        (true, true) => "Take this node's VIPs down, stop the daemon, and remove".to_owned(),
        (true, false) => format!("Leave the cluster of {} for good, and remove", others.join(", ")),
        (false, _) => "Remove".to_owned(),
    };
    if snapshot.is_some() && !others.is_empty() {
        crate::cli::show::simulate::warn_of_outage(None, &paths.socket);
    }
    let cluster = state::load_cluster(&paths.state_dir);
    let managers = cluster.map(|cluster| cluster.newest.document.managed_from).unwrap_or_default();
    let manager = others.iter().find(|other| managers.is_empty() || managers.contains(other));
    // This is not refused, because the host may be a copy.
    if snapshot.is_none() && !others.is_empty() && manager.is_none() && managers.contains(&name) {
        print::error(&format!(
            "WARNING: cluster.managed_from lists no member except {name}; unless another host runs {name}, the cluster \
             cannot be changed until you copy this node's files back and start it"
        ));
    }
    last_two::warn(None, &paths.socket);
    confirmation.then(&format!("{what} this node's configuration and key? A copy is kept."), || {
        let copy = match reset(&files, snapshot.as_ref(), paths) {
            Ok(copy) => copy,
            Err(code) => return code,
        };
        let was_heard = snapshot.as_ref().is_some_and(|Snapshot { cluster, .. }| cluster.voters_in_contact == cluster.voters.len());
        let rest = if !was_heard && let Some(manager) = manager {
            format!("If `haclusterd members` on {manager} shows {name} as failed, run there: haclusterd remove {name}\n")
        } else {
            String::new()
        };
        ask::succeed(&format!(
            "this host has no configuration and no state now; a copy is in {}\n{rest}Next: `haclusterd init`, or the \
             command that `haclusterd token create` prints on a member",
            copy.display()
        ))
    })
}

/// The names of this node and of the other members. `None`: they cannot be read.
fn members(dir: &Path) -> Option<(String, Vec<String>)> {
    let (node, document) = (Identity::load(dir).ok()?.node, state::load_cluster(dir).ok()?.newest.document);
    let name = document.member(node)?.name.clone();
    let others = document.members.into_iter().filter(|member| member.node() != node);
    Some((name, others.map(|member| member.name).collect()))
}

/// Copies the files, lets a daemon leave its cluster, and removes the files. Returns the directory of the copy.
fn reset(files: &[PathBuf], daemon: Option<&Snapshot>, paths: &Paths) -> Result<PathBuf, u8> {
    let shares_files = paths.load().is_ok_and(|config| config.files.is_some());
    let copy =
        copy(files, &paths.state_dir).map_err(|error| fail(&format!("nothing was removed: {error}")))?;
    if let Some(snapshot) = daemon {
        if let Err(code) = ask::request_change(&paths.socket, &Request::Leave, LEAVE_TIMEOUT) {
            let is_refused = code == 1 && state::refuse_left(&paths.state_dir).is_ok();
            if is_refused && !state::is_unused(&paths.state_dir) {
                let _ = fs::remove_dir_all(&copy);
            }
            return Err(code);
        }
        // A node that has left must never vote again, not from its copy either.
        if snapshot.members.len() > 1 {
            state::mark_left(&copy).map_err(|error| fail(&error))?;
        }
    }
    if let Err(error) = checks::forbid_listening_on_vips(&paths.state_dir) {
        print::error(&format!("warning: {error}"));
    }
    let rest = state::files(&paths.state_dir).into_iter();
    for file in rest.chain([paths.config.clone(), saved_state::path_for(&paths.socket)]) {
        match fs::remove_file(&file) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(fail(&format!(
                    "cannot remove {}: {error}; a copy is in {}",
                    file.display(),
                    copy.display()
                )));
            }
            _ => {}
        }
    }
    failure::forget(&paths.socket);
    forget_shared_files(&paths.state_dir, &copy, shares_files);
    Ok(copy)
}

/// Moves the versions of the shared files into the copy, and removes certbot's hook. The files themselves stay.
fn forget_shared_files(state_dir: &Path, copy: &Path, has_hook: bool) {
    let store = state_dir.join(STORE);
    let moved =
        HostDisk::new(state_dir).recover().and_then(|()| match fs::rename(&store, copy.join(STORE)) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(format!("cannot move {}: {error}", store.display()))
            }
            _ => Ok(()),
        });
    if let Err(why) = moved {
        print::error(&format!("warning: {why}"));
    }
    if has_hook {
        let _ = crate::cli::change::files::prepare_certbot(None);
    }
}

/// Copies the files to a new directory. It is inside the state directory, which is private, and may be a volume.
fn copy(files: &[PathBuf], state_dir: &Path) -> Result<PathBuf, String> {
    let _lock = StateDir::lock(state_dir).map_err(|error| error.to_string())?;
    let mut names = (1..).map(|number| state_dir.join(format!("before-reset.{number}")));
    let dir = names.find(|path| !path.exists()).unwrap_or_default();
    DirBuilder::new()
        .mode(0o700)
        .create(&dir)
        .map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
    for file in files {
        let to = dir.join(file.file_name().unwrap_or_default());
        let copied = fs::copy(file, &to).and_then(|_| fs::File::open(&to)?.sync_all());
        copied.map_err(|error| format!("cannot copy {} to {}: {error}", file.display(), dir.display()))?;
    }
    Ok(dir)
}
