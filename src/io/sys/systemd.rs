//! Asks systemd whether it is restarting this service. If so, the daemon keeps its VIPs when it receives SIGTERM.

use super::command::{Account, command};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// systemd answers within milliseconds, or within a second on an overloaded host. The daemon keeps working meanwhile.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns true if systemd is restarting this service, and false if it is stopping it, does not answer in time, or has not
/// started this process.
pub async fn restarts() -> bool {
    let Some(unit) = std::fs::read_to_string("/proc/self/cgroup").ok().and_then(|text| service_of(&text))
    else {
        return false;
    };
    let words = ["systemctl", "list-jobs", "--plain", "--no-legend", "--no-pager"].map(str::to_owned);
    let Ok(command) = command(&words, Account::own()) else { return false };
    let mut command = Command::from(command);
    command.stdin(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(SYSTEMCTL_TIMEOUT, command.output()).await {
        Ok(Ok(output)) => lists_restart(&String::from_utf8_lossy(&output.stdout), &unit),
        _ => false,
    }
}

/// Returns the service that a process belongs to, from its `/proc/PID/cgroup`, or `None` if it belongs to none.
/// The line is `0::/system.slice/haclusterd.service`, or with cgroups v1 `1:name=systemd:/system.slice/haclusterd.service`.
fn service_of(cgroup: &str) -> Option<String> {
    let paths = cgroup.lines().filter_map(|line| line.splitn(3, ':').nth(2));
    let unit = |path: &str| path.rsplit('/').find(|part| part.ends_with(".service")).map(str::to_owned);
    paths.filter_map(unit).next()
}

/// Looks for a line such as `1234 haclusterd.service restart running`.
fn lists_restart(jobs: &str, unit: &str) -> bool {
    jobs.lines().any(|line| {
        let mut words = line.split_whitespace().skip(1);
        words.next() == Some(unit) && words.next().is_some_and(|job| job.ends_with("restart"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_is_read_from_the_cgroup() {
        let unit = |text: &str| service_of(text).unwrap_or_default();
        assert_eq!(unit("0::/system.slice/haclusterd.service\n"), "haclusterd.service");
        assert_eq!(unit("0::/system.slice/haclusterd.service/worker\n"), "haclusterd.service");
        assert_eq!(unit("12:pids:/x\n1:name=systemd:/system.slice/lb.service\n0::/\n"), "lb.service");
        assert_eq!(unit("0::/user.slice/user-0.slice/session-1.scope\n"), "");
    }

    #[test]
    fn only_a_restart_of_this_service_counts() {
        let jobs = "  12 nginx.service restart waiting\n1234 haclusterd.service restart running\n";
        assert!(lists_restart(jobs, "haclusterd.service"));
        assert!(!lists_restart("1234 haclusterd.service stop running\n", "haclusterd.service"));
        assert!(!lists_restart("12 nginx.service restart waiting\n", "haclusterd.service"));
        assert!(lists_restart("7 haclusterd.service try-restart running\n", "haclusterd.service"));
    }
}
