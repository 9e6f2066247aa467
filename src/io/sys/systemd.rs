//! Asks systemd whether it is stopping or restarting this service. In a restart, the daemon keeps its VIPs when it receives SIGTERM.

use super::command::{Account, command};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// systemd answers within milliseconds, or within a second on an overloaded host. The daemon keeps working meanwhile.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(2);

/// An instance of this unit stops and starts with its proxy.
const HANDOVER_PREFIX: &str = "haclusterd-handover@";

/// When the host can serve again.
#[derive(Debug)]
pub(crate) enum Restart {
    AtOnce,
    /// After the job of this unit, such as nginx.service.
    After(String),
}

/// What systemd does with this service, or is about to do.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Job {
    Stop,
    Restart,
}

/// `None`: the service keeps running, or systemd does not answer in time, or has not started this process.
pub(crate) async fn own_job() -> Option<Job> {
    let (unit, jobs) = unit_and_jobs().await?;
    job_of(&jobs, &unit)
}

/// `None`: systemd is stopping this service, does not answer in time, or has not started this process.
pub(crate) async fn restart() -> Option<Restart> {
    let (unit, jobs) = unit_and_jobs().await?;
    if job_of(&jobs, &unit) != Some(Job::Restart) {
        return None;
    }
    if interrupted(&jobs, &unit).next().is_none() {
        return Some(Restart::AtOnce);
    }
    if let Some(proxy) = interrupted(&jobs, &unit).find_map(|other| other.strip_prefix(HANDOVER_PREFIX)) {
        return Some(Restart::After(proxy.into()));
    }

    let earlier = systemctl(&["show", "--property=After", "--value", &unit]).await?;
    let awaited = interrupted(&jobs, &unit).find(|other| earlier.split_whitespace().any(|it| it == *other));
    Some(awaited.map_or(Restart::AtOnce, |other| Restart::After(other.into())))
}

/// The name of this service, and the list of all jobs.
async fn unit_and_jobs() -> Option<(String, String)> {
    let unit = service_of(&std::fs::read_to_string("/proc/self/cgroup").ok()?)?;
    Some((unit, systemctl(&["list-jobs", "--plain", "--no-legend", "--full"]).await?))
}

/// `None`: systemd has not started this process as the main one of a service.
pub(crate) async fn unit_with_main_process(pid: u32) -> Option<String> {
    let unit = service_of(&std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?)?;
    let main = systemctl(&["show", "--property=MainPID", "--value", &unit]).await?;
    (main.trim().parse() == Ok(pid)).then_some(unit)
}

/// Makes systemd read changed units, if it runs this host. This blocks.
pub(crate) fn reload_units() -> Result<(), String> {
    if !std::path::Path::new("/run/systemd/system").exists() {
        return Ok(());
    }

    let status = command(&["systemctl".into(), "daemon-reload".into()], Account::own())?.status();
    if status.is_ok_and(|it| it.success()) {
        Ok(())
    } else {
        Err("`systemctl daemon-reload` has failed: run it again".into())
    }
}

/// Returns what `systemctl` prints. `None`: it does not answer in time.
async fn systemctl(arguments: &[&str]) -> Option<String> {
    let words: Vec<String> =
        [&["systemctl"], arguments, &["--no-pager"]].concat().into_iter().map(str::to_owned).collect();
    let mut command = Command::from(command(&words, Account::own()).ok()?);
    command.stdin(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(SYSTEMCTL_TIMEOUT, command.output()).await.ok()?.ok()?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the service that a process belongs to, from its `/proc/PID/cgroup`, or `None` if it belongs to none.
/// The line is `0::/system.slice/haclusterd.service`, or with cgroups v1 `1:name=systemd:/system.slice/haclusterd.service`.
pub(crate) fn service_of(cgroup: &str) -> Option<String> {
    let paths = cgroup.lines().filter_map(|line| line.splitn(3, ':').nth(2));
    let unit = |path: &str| path.rsplit('/').find(|part| part.ends_with(".service")).map(str::to_owned);
    paths.filter_map(unit).next()
}

/// Returns the unit and the kind of each job, from lines such as `1234 haclusterd.service restart running`.
fn parse(jobs: &str) -> impl Iterator<Item = (&str, &str)> {
    jobs.lines().filter_map(|line| {
        let mut words = line.split_whitespace().skip(1);
        words.next().zip(words.next())
    })
}

fn job_of(jobs: &str, own: &str) -> Option<Job> {
    match parse(jobs).find(|(unit, _)| *unit == own)?.1 {
        "stop" => Some(Job::Stop),
        "restart" | "try-restart" => Some(Job::Restart),
        _ => None,
    }
}

/// The other units that are being stopped, started or restarted.
fn interrupted<'a>(jobs: &'a str, own: &str) -> impl Iterator<Item = &'a str> {
    parse(jobs)
        .filter(move |(unit, kind)| *unit != own && (*kind == "stop" || kind.ends_with("start")))
        .map(|(unit, _)| unit)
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
    fn reload_interrupts_no_unit() {
        let jobs = "1 own restart running\n2 a restart waiting\n3 b stop running\n4 c start running\n5 d reload running\n";
        assert_eq!(interrupted(jobs, "own").collect::<Vec<_>>(), ["a", "b", "c"]);
    }

    #[test]
    fn only_a_stop_or_restart_of_this_service_counts() {
        for (jobs, job) in [
            (
                "  12 nginx.service restart waiting\n1234 haclusterd.service restart running\n",
                Some(Job::Restart),
            ),
            ("7 haclusterd.service try-restart running\n", Some(Job::Restart)),
            ("1234 haclusterd.service stop waiting\n", Some(Job::Stop)),
            ("1234 haclusterd.service start running\n", None),
            ("12 nginx.service restart waiting\n", None),
        ] {
            assert_eq!(job_of(jobs, "haclusterd.service"), job, "{jobs}");
        }
    }
}
