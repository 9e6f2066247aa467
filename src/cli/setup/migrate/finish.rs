//! `haclusterd migrate --finish`. The host serves after each step, and a repeated command takes those that are left:
//!
//! 1. The daemon starts again with a haclusterd.toml and the usual state directory.
//! 2. `haclusterd.service` replaces `keepalived.service`.
//! 3. The last host creates the cluster settings, which also reach a witness.

use super::plan::Plan;
use super::{Args, settings, unit, wait};
use crate::cli::output::{print, prompt};
use crate::cli::{Paths, ask, fail};
use crate::config::Config;
use crate::daemon::keepalived::migration::{self, Running};
use crate::io::cluster::state::{self, finished::Finished};
use haclusterd_proto::control::{MemberState, Mode, Request, SettingsRequest, Snapshot};

pub(super) fn run(args: &Args, paths: &Paths) -> Result<String, u8> {
    // An interrupted command may just have made the daemon restart.
    if Finished::load(&migration::directory(&paths.state_dir.join(migration::ALONE))).is_some() {
        await_new_file(paths)?;
    }

    if Finished::load(&paths.state_dir).is_none() {
        let plan = list_changes(paths)?;
        if args.dry_run {
            return Ok(format!("\n{}", plan.text()));
        }
        if !args.confirmation.agrees("Make these changes?") {
            return Err(fail(&prompt::CANCELED));
        }

        await_voters(paths)?;
        plan.store().map_err(|error| fail(&error))?;
        await_new_file(paths)?;
    } else if args.dry_run {
        return Ok("This host already runs its haclusterd.toml.\n".into());
    }

    let config = paths.load().map_err(|error| fail(&error))?;
    // Rule V0: the next restart, here or on another host, must wait until this voter grants again.
    prompt::waiting("until this node votes again", || std::thread::sleep(config.cluster.timers.silence()));
    if unit::is_keepalived(paths) {
        unit::replace(&paths.socket)
            .map_err(|error| fail(&format!("{error}; correct that, and repeat this command")))?;
    }

    let snapshot = wait(&paths.socket, "all members are in contact", |now| check_members(now).is_ok())
        .ok_or_else(|| {
            fail(&"not all members are in contact; see `haclusterd status`, and repeat this command")
        })?;
    if let Some(next) = snapshot.cluster.keepalived_nodes.first() {
        return Ok(format!(
            "This host is an ordinary node. Next, run this on {next}: haclusterd migrate --finish\n"
        ));
    }

    create_settings(config, &snapshot, paths)?;
    Ok("All hosts are ordinary nodes. To add alerts or change the timers: haclusterd settings edit\n".into())
}

/// A restart only keeps leases that the present voters have granted.
fn await_voters(paths: &Paths) -> Result<(), u8> {
    let is_calm = |Snapshot { cluster, .. }: &Snapshot| {
        let awaits_third = cluster.voters.len() > 2 || (cluster.members_alive > 2 && !cluster.voters_chosen);
        (cluster.mode == Mode::Quorum || !awaits_third)
            && cluster.voters_in_contact == cluster.voters.len()
            && cluster.voters_change.is_none()
            && !cluster.voters_settling
    };
    wait(&paths.socket, "the voters have settled", is_calm)
        .ok_or_else(|| fail(&"the voters are changing; see `haclusterd voter list`"))?;

    let lease = paths.load().map_err(|error| fail(&error))?.cluster.timers.lease;
    prompt::waiting("until they have renewed the leases", || std::thread::sleep(lease));
    Ok(())
}

fn await_new_file(paths: &Paths) -> Result<Snapshot, u8> {
    wait(&paths.socket, "the daemon runs the new file", |_| Running::load(&paths.socket).is_none())
        .ok_or_else(|| {
            fail(&"the daemon does not run the new file yet; see its log, and repeat this command")
        })
}

fn list_changes(paths: &Paths) -> Result<Plan, u8> {
    let snapshot = ask::snapshot(&paths.socket, None)?;
    let running = Running::load(&paths.socket)
        .ok_or_else(|| fail(&"the daemon runs no keepalived.conf, so there is no migration to finish"))?;
    let plan = Plan::new(running, &snapshot, paths).map_err(|error| fail(&error))?;
    unit::check_overrides(paths).map_err(|error| fail(&error))?;

    check_members(&snapshot).map_err(|error| fail(&error))?;

    print::text("This changes on this host:\n");
    for change in plan.changes().into_iter().chain([unit::describe(paths)]) {
        print::text(&format!("- {change}\n"));
    }

    print::text("\nOnce all hosts have finished, the site differs from one made by `haclusterd init`:\n");
    for difference in settings::differences_from_init(&plan.final_config(&snapshot)) {
        print::text(&format!("- {difference}\n"));
    }
    Ok(plan)
}

fn check_members(snapshot: &Snapshot) -> Result<(), String> {
    for member in snapshot.members.iter().filter(|member| member.state != MemberState::Left) {
        let name = &member.name;
        if member.state != MemberState::Alive || member.level.is_none() {
            return Err(format!(
                "{name} is not in contact, so a restart could interrupt a VIP; start or remove it first"
            ));
        }
    }
    Ok(())
}

/// Does nothing if the cluster has settings.
fn create_settings(config: Config, snapshot: &Snapshot, paths: &Paths) -> Result<(), u8> {
    if state::load_settings(&paths.state_dir).is_none() {
        let config = settings::for_cluster(config, snapshot);
        let text = format!("version = 0\n{}", config.first_settings(""));
        ask::request_change(
            &paths.socket,
            &Request::Settings(SettingsRequest::Apply { text }),
            ask::CHANGE_TIMEOUT,
        )?;

        if !config.cluster.release_if_all_failed {
            print::text(
                "all_failed = \"release\" has ended. In the hosts' files, that line has no effect, so you can delete it.\n",
            );
        }
    }
    Ok(())
}
