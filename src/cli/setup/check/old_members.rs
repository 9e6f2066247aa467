//! Stops an upgrade from a release that this one does not work with. The packages and the Ansible role then keep the old daemon.

use crate::io::api::control::ControlError;
use haclusterd_proto::Level;
use haclusterd_proto::control::{MemberState, Snapshot};

const OLDEST: &str = Level::OLDEST_RELEASE;

/// Why the running daemon must not be replaced yet. `answer`: its answer to the request for a snapshot.
pub(super) fn refusal(answer: Result<&Snapshot, &ControlError>) -> Option<String> {
    let mut old = Vec::new();
    match answer {
        Ok(snapshot) => {
            for member in &snapshot.members {
                // A member that is down can be upgraded before it starts. Otherwise, it is refused then.
                let is_running = matches!(member.state, MemberState::Alive | MemberState::Suspect);
                if is_running && is_too_old(&member.version) {
                    old.push(format!("{} runs {}", member.name, member.version));
                }
            }
        }
        Err(ControlError::OtherVersion { theirs, .. }) if is_too_old(theirs) => {
            old.push(format!("this host runs {theirs}"));
        }
        Err(_) => {}
    }

    if old.is_empty() {
        return None;
    }
    Some(format!(
        "{}, but this release only works with {OLDEST} and later: upgrade all nodes to {OLDEST} first; or stop the daemons of \
         all nodes, upgrade them, and start them again",
        old.join(", ")
    ))
}

/// `version`: such as `0.3.0+1a2b3c4`. An unknown one is not too old.
fn is_too_old(version: &str) -> bool {
    major_and_minor(version).is_some_and(|numbers| Some(numbers) < major_and_minor(OLDEST))
}

fn major_and_minor(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::sample;

    #[test]
    fn running_member_of_an_old_release_stops_the_upgrade() {
        let with = |versions: [&str; 3]| {
            let mut snapshot = sample::lb3_failed();
            for (member, version) in snapshot.members.iter_mut().zip(versions) {
                member.version = version.into();
            }
            refusal(Ok(&snapshot))
        };

        assert_eq!(with(["0.7.0+a70101c", "0.10.0", "0.3.0"]), None);
        assert_eq!(with(["1.0.0", "", "0.7.0"]), None);
        let why = with(["0.6.0+7ba19eb", "0.1.1", "0.7.0"]).unwrap();
        assert!(why.starts_with("lb1 runs 0.6.0+7ba19eb, lb2 runs 0.1.1, but"), "{why}");
    }

    #[test]
    fn old_daemon_whose_snapshot_cannot_be_read_stops_the_upgrade() {
        let of = |theirs: &str| {
            refusal(Err(&ControlError::OtherVersion { path: "socket".into(), theirs: theirs.into() }))
        };

        assert!(of("0.1.0").unwrap().starts_with("this host runs 0.1.0, but"));
        assert_eq!(of("0.8.0, schema 2"), None);
        assert_eq!(refusal(Err(&ControlError::NotRunning("socket".into()))), None);
    }
}
