//! Moves a daemon that runs a keepalived.conf into a cluster, and back.
//!
//! `haclusterd migrate` creates a second state directory, with a [`Membership`]. The daemon notices that, and starts again
//! as a member, without releasing its addresses. VRRP still decides then. Once all hosts have joined and each VIP has an
//! owner, the virtual routers end. They return if a host leaves, because that one uses VRRP again. For
//! the last step, see [`finished`].
//!
//! The restart as a member only moves a VIP if the master is so busy that the restart takes three advert intervals. Until all hosts
//! have finished, the owner sends VRRP adverts with priority 255, so that a host that is installed again stays a backup.
//! To take that host in again, the operator runs `haclusterd remove NAME` and `haclusterd migrate` on a member. If that member has
//! finished, the host joins as an ordinary node instead.
//!
//! A member follows a change of its address, unless it was given `--listen`. In that case, `migrate --listen ADDR` sets the new one.

use crate::config::keepalived::{Node, Tolerated};
use crate::config::{Membership, Source};
use crate::daemon::handles::Handles;
use crate::daemon::options::Options;
use crate::daemon::report::status::Status;
use crate::daemon::settings::active_config::ActiveConfig;
use crate::daemon::start::Files;
use crate::io::cluster::identity::Identity;
use crate::io::cluster::identity::store::StateDir;
use crate::io::cluster::state;
use crate::io::cluster::state::finished::{self, Finished};
use haclusterd_proto::Role;
use haclusterd_proto::control::{MemberState, Snapshot, VipState};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// Directories below the state directory, for a node that runs a keepalived.conf alone, and as a member. So the identity of a
/// node with a haclusterd.toml on the same host stays unchanged.
pub(crate) const ALONE: &str = "keepalived";
const AS_MEMBER: &str = "keepalived-cluster";
const MEMBERSHIP: &str = "membership.json";

/// With which keepalived.conf the daemon runs. It is stored beside the control socket, for commands.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Running {
    pub path: PathBuf,
    pub id: String,
    pub name: String,
    /// One of the two state directories.
    pub state_dir: PathBuf,
    /// The daemon has the option `--vrrp`.
    #[serde(default)]
    pub skips_services: bool,
}

impl Running {
    /// `None`: the daemon has a haclusterd.toml, or has not run.
    #[must_use]
    pub(crate) fn load(socket: &Path) -> Option<Running> {
        serde_json::from_slice(&std::fs::read(socket.with_extension("source")).ok()?).ok()
    }

    /// If this fails, only `haclusterd migrate` does not work.
    pub(in crate::daemon) fn store(Options { config, state_dir, socket, .. }: &Options) {
        let file = socket.with_extension("source");
        let _ = std::fs::remove_file(&file);
        if let Source::Keepalived { path, id, node, .. } | Source::Migrated { path, id, node, .. } = config {
            let absolute = |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone());
            let running = Running {
                path: absolute(path),
                id: id.clone(),
                name: node.name.clone(),
                state_dir: absolute(state_dir),
                skips_services: super::AS_KEEPALIVED.get().is_some_and(|parts| !parts.virtual_servers),
            };
            let _ = std::fs::write(file, serde_json::to_vec(&running).unwrap_or_default());
        }
    }
}

/// The state directory of the member. `other`: that one, or the one of the node alone.
#[must_use]
pub(crate) fn directory(other: &Path) -> PathBuf {
    other.with_file_name(AS_MEMBER)
}

/// Whether a member has its directory below this state directory.
#[must_use]
pub(crate) fn has_member(state_dir: &Path) -> bool {
    state_dir.join(AS_MEMBER).join(MEMBERSHIP).exists()
}

/// The node's name in this state directory. `None`: it cannot be read.
#[must_use]
pub(crate) fn stored_name(dir: &Path) -> Option<String> {
    Some(state::load_cluster(dir).ok()?.newest.document.name_of(Identity::load(dir).ok()?.node))
}

/// The source and the state directory of a member. `Ok(None)`: this host is none.
///
/// # Errors
/// If its file cannot be read. Then it must not run as a virtual router, which would hear no master.
pub(crate) fn as_member(
    path: &Path,
    id: &str,
    node: &Node,
    other_dir: &Path,
) -> Result<Option<(Source, PathBuf)>, String> {
    let dir = directory(other_dir);
    let Some(membership) = state::load(&dir.join(MEMBERSHIP)).map_err(|error| error.to_string())? else {
        return Ok(None);
    };
    let node = Node { name: stored_name(&dir).unwrap_or_else(|| node.name.clone()), ..node.clone() };
    Ok(Some((
        Source::Migrated {
            path: path.into(),
            id: id.into(),
            node,
            tolerated: Tolerated::default(),
            membership,
        },
        dir,
    )))
}

/// Stores the membership. For a daemon that runs alone, this is the signal to become a member.
pub(crate) fn store(dir: &Path, membership: &Membership) -> Result<(), String> {
    let bytes = serde_json::to_vec(membership).unwrap_or_default();
    StateDir::lock(dir).and_then(|state| state.replace(MEMBERSHIP, &bytes)).map_err(|error| error.to_string())
}

/// For a member that runs, this is the signal to run alone again.
pub(crate) fn end(dir: &Path) -> std::io::Result<()> {
    std::fs::remove_file(dir.join(MEMBERSHIP))
}

/// Completes `haclusterd migrate --finish` in this state directory. Returns true if the host is an ordinary node by that command.
pub(crate) fn complete_finish(state_dir: &Path) -> Result<bool, String> {
    finished::adopt(&state_dir.join(AS_MEMBER), state_dir)
        .map_err(|error| format!("cannot move the node's files to {}: {error}", state_dir.display()))?;
    Ok(Finished::load(state_dir).is_some())
}

/// Removes the member's state directory if its membership has ended. No daemon may use it.
pub(crate) fn remove_ended(other_dir: &Path) {
    let dir = directory(other_dir);
    if state::refuse_left(&dir).is_err() || state::is_unused(&dir) {
        let _ = std::fs::remove_dir_all(dir);
    }
}

/// Whether the cluster can take over: all hosts are there and agree, they vote, and a member owns each VIP.
fn is_ready(snapshot: &Snapshot, hosts: usize, vips: usize) -> bool {
    let members = snapshot.members.iter().filter(|member| member.role == Role::Member);
    let members: Vec<_> =
        members.filter(|member| member.state == MemberState::Alive && !member.config_differs).collect();
    // A master of VRRP has no term.
    let owned = snapshot.vips.iter().filter(|vip| vip.state == VipState::Active && vip.term > 0);
    // While the first host is the only voter, the cluster would not survive its failure.
    let has_voters = snapshot.cluster.voters.len() >= hosts.min(3) || snapshot.cluster.voters_chosen;
    members.len() >= hosts && has_voters && owned.count() >= vips
}

/// Whether a membership is stored with which the daemon could start.
fn can_start_as_member(options: &Options) -> bool {
    let (Source::Keepalived { path, id, node, .. } | Source::Migrated { path, id, node, .. }) =
        &options.config
    else {
        return false;
    };
    let Ok(Some((config, state_dir))) = as_member(path, id, node, &options.state_dir) else { return false };

    Files::read(&Options { config, state_dir, ..options.clone() })
        .inspect_err(|error| tracing::error!("cannot start as a member of the cluster: {error}"))
        .is_ok()
}

/// Changes the address in the stored membership.
pub(in crate::daemon) fn set_listen(dir: &Path, listen: std::net::SocketAddr) -> Result<(), String> {
    let stored = state::load(&dir.join(MEMBERSHIP)).map_err(|error| error.to_string())?;
    store(dir, &Membership { listen, ..stored.ok_or("this host has left the cluster")? })
}

/// Takes the next step of a migration, if one is due. Returns true if the daemon must start again.
pub(in crate::daemon) async fn step(
    options: &Options,
    node: &Handles,
    status: &Status,
    active: &mut ActiveConfig,
) -> bool {
    let mut membership = match &active.reader().source {
        Source::Toml(_) => return false,
        Source::Keepalived { .. } => return can_start_as_member(options),
        Source::Migrated { .. } if Finished::load(&options.state_dir).is_some() => return true,
        Source::Migrated { membership, .. } => membership.clone(),
    };
    match state::load::<Membership>(&options.state_dir.join(MEMBERSHIP)) {
        Ok(Some(stored)) if stored.listen != membership.listen => return can_start_as_member(options),
        Ok(Some(stored)) => membership.hosts = stored.hosts,
        Ok(None) => return true,
        Err(_) => {}
    }
    let Some(snapshot) = status.snapshot().await else { return false };
    let has_left =
        |name: &String| snapshot.members.iter().any(|it| it.name == *name && it.state == MemberState::Left);
    let document = &node.document.newest().document;
    let present = document.members.iter().filter(|it| it.role == Role::Member && !has_left(&it.name));
    let is_complete = present.count() >= membership.hosts
        && (membership.is_complete || is_ready(&snapshot, membership.hosts, active.config().vips.len()));
    if is_complete != membership.is_complete {
        switch_election(Membership { is_complete, ..membership }, node, active);
    }
    false
}

/// Ends the virtual routers, or starts them again.
fn switch_election(membership: Membership, node: &Handles, active: &mut ActiveConfig) {
    if let Err(error) = store(&node.state_dir, &membership) {
        tracing::warn!("{error}");
    }
    let text = match membership.is_complete {
        true => "all hosts have joined: the cluster now elects the owners, and VRRP has ended",
        false => "not all hosts are in the cluster: VRRP elects the owners again",
    };
    active.apply_membership(membership);
    tracing::info!("{text}");
    node.events.note(false, text);
}
