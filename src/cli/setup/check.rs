//! `haclusterd check`: reads all files that the daemon reads at its start, and reports what would stop it. With `--run`, it
//! also runs the health checks once.

mod old_members;
pub(in crate::cli) mod programs;
mod reload;
mod stored;

use super::running;
use crate::cli::output::table::{self, Cell, Tone};
use crate::cli::output::{human, print};
use crate::cli::{ANSWER_TIMEOUT, DEFAULT_CONFIG, FAILED, Paths, SourceArgs, fail};
use crate::config::Config;
use crate::config::settings::edit::Merged;
use crate::config::settings::show::Sources;
use crate::daemon::start::{Configured, Files};
use crate::daemon::{DaemonError, Options};
use crate::engine::health::Outcome;
use crate::io::api::control;
use crate::io::checks::{self, First};
use crate::io::cluster::identity::{Identity, IdentityError, StoreError};
use crate::io::cluster::state;
use crate::io::fence;
use crate::io::sys::local;
use haclusterd_proto::Level;
use haclusterd_proto::Role;
use haclusterd_proto::problem::{Problem, ProblemKind};
use std::io::ErrorKind;
use std::panic::resume_unwind;
use std::time::Duration;

const HEADER: [&str; 4] = ["CHECK", "RESULT", "TIME", "REASON"];
/// Added to the longest timeout of a check, because nginx is asked for its configuration before it is checked.
const PREPARATION_TIME: Duration = Duration::from_secs(5);

const CHECK_FAILED: u8 = 2;

/// Find what would keep the daemon from starting, or would hurt at a reload.
#[derive(Debug, Default, clap::Args)]
#[command(after_help = format!("\
Missing programs, users, interfaces and addresses are warnings, because they may
be added later. If the daemon runs, the file is also tried as a reload tries it.

Example: haclusterd check --run

Exit codes:
  0  the files are valid
  1  a file has mistakes, belongs to a later release, or has an edit that the
     cluster settings contradict, or with which a VIP would lose its owner;
     with --daemon, also if a running member has a release before {}
  2  with --run: a health check fails that is not the role of a VIP", Level::OLDEST_RELEASE))]
pub(crate) struct Args {
    /// Also run each health check once; this never moves a VIP
    #[arg(long)]
    run: bool,
    /// Run only these health checks
    #[arg(value_name = "CHECK", add = crate::cli::complete::checks())]
    names: Vec<String>,
    #[command(flatten)]
    source: SourceArgs,
    /// Check the files with which this running daemon would start again, as its user
    #[arg(long, value_name = "PID", conflicts_with = "keepalived_conf")]
    daemon: Option<u32>,
}

pub(in crate::cli) fn run(args: &Args, paths: &Paths) -> u8 {
    let daemon = |pid| Ok::<_, String>((running::options(pid)?, running::take_user(pid)?));
    let (options, user) = match args.daemon.map(daemon) {
        None => (args.source.clone().or_running(paths).options(paths), None),
        Some(Ok(((paths, run), user))) => (run.source.options(&paths), user),
        Some(Err(error)) => return fail(&error),
    };
    let options = match options {
        Ok(options) => options,
        Err(error) => return fail(&error),
    };

    let answer = control::snapshot(&options.socket, ANSWER_TIMEOUT);
    if args.daemon.is_some()
        && let Some(why) = old_members::refusal(answer.as_ref())
    {
        return fail(&why);
    }

    let snapshot = answer.ok();
    if let Some(snapshot) = &snapshot
        && let Some(warning) = stored::wait_for_settings(snapshot, &options.state_dir)
    {
        print::error(&format!("warning: {warning}"));
    }

    let (configured, mut warnings) = match read(&options, args.daemon.is_some()) {
        Ok(found) => found,
        Err(error) => {
            let note = user.map(|id| {
                format!("\nthe files were read as user {id}, because the daemon runs as that user")
            });
            return fail(&format!("{error}{}", note.unwrap_or_default()));
        }
    };
    let runs_checks = args.run || !args.names.is_empty();
    // This test mostly waits for the kernel, so it runs beside the rest.
    let role = configured.config.node.role;
    let kernel_test = (!runs_checks).then(|| std::thread::spawn(move || kernel_lacks(role)));

    if let Some(why) = args.daemon.and_then(|_| reload::harm_of_restart(&configured, snapshot.clone()?)) {
        return fail(&why);
    }
    let mut refusal = configured.refusal_of_cluster(&options.state_dir);
    match reload::try_on_daemon(&configured, snapshot, &options.socket) {
        Ok(found) => warnings.extend(found),
        Err(why) => refusal = refusal.or(Some(why)),
    }
    let Configured { mut config, mut advice, edited, file, settings, reader, is_applied, .. } = configured;
    let needless = match &settings {
        Some(settings) if is_applied => {
            config.needless_lines(&file, |text| Some(reader.parse(text, Some(settings)).ok()?.0))
        }
        _ => Vec::new(),
    };
    let mut notes = Vec::new();
    let mut in_force = settings.as_ref().map(|settings| settings.text.clone()).unwrap_or_default();
    match refusal.map(Err).or(edited) {
        // The daemon would start, but without the edit.
        Some(Err(refusal)) if args.daemon.is_some() || runs_checks => warnings.push(refusal),
        Some(Err(refusal)) => return fail(&refusal),
        Some(Ok(edited)) => {
            let step = if edited.edit.changes_timers() { "restart" } else { "reload" };
            let Merged { text, changes, kept, .. } = edited.merged;
            notes.extend(
                changes.iter().map(|change| format!("a {step} changes this for all nodes: {change}")),
            );
            in_force = text.unwrap_or(in_force);
            notes.extend(reader.differences(&file, &in_force));
            warnings.extend(kept);
            (config, advice) = (edited.config, edited.advice);
        }
        None => notes.extend(settings.iter().flat_map(|settings| reader.differences(&file, &settings.text))),
    }
    let overrides = Sources::new(&config, &file, &in_force).overrides();
    notes.extend(overrides.iter().map(|key| format!("{key}: the file overrides the cluster settings")));
    notes.extend(config.outdated_copies(&file));
    notes.extend(config.copies.ignored());
    notes.extend(config.unused_parts());
    let known: Vec<&str> = config.checks.iter().map(|check| check.name.as_str()).collect();
    if let Some(name) = args.names.iter().find(|name| !known.contains(&name.as_str())) {
        return fail(&format!("there is no check {name}; the checks are: {}", known.join(", ")));
    }
    let about_checks = config.named_checks_advice();
    config.checks.retain(|check| args.names.is_empty() || args.names.contains(&check.name));
    if runs_checks {
        for warning in about_checks {
            print::error(&format!("warning: {warning}"));
        }
        return run_checks(config);
    }
    let (vips, checks, name) = (config.all_vips().count(), config.checks.len(), &config.node.name);
    let path = options.config.path().display();
    print::text(&format!("{path} is valid: node {name}, {vips} VIPs, {checks} checks\n"));
    let of_host = [
        config.lacks.clone(),
        local::missing_interfaces(&config),
        local::missing_addresses(&config.node),
        Vec::from_iter(local::missing_web_address(&config)),
        kernel_test.map(|test| test.join().unwrap_or_else(|panic| resume_unwind(panic))).unwrap_or_default(),
        programs::problems(&config),
    ]
    .concat();
    for warning in advice.iter().chain(&warnings).chain(&of_host) {
        print::text(&format!("warning: {warning}\n"));
    }
    for note in notes {
        print::text(&format!("note: {note}\n"));
    }
    if !needless.is_empty() {
        print::text(&format!(
            "the file can lose these lines without any effect:\n  {}\n",
            needless.join("\n  ")
        ));
    }
    0
}

/// Warnings about features that the kernel lacks. A witness needs none of them.
pub(in crate::cli) fn kernel_lacks(role: Role) -> Vec<String> {
    if role == Role::Member { fence::missing_features() } else { Vec::new() }
}

/// Returns the configuration, and the warnings about the state directory. Unless `needs_state` is set, a state that is
/// missing or that this user may not read is no error.
fn read(options: &Options, needs_state: bool) -> Result<(Configured, Vec<String>), DaemonError> {
    let dir = &options.state_dir;
    let warnings = match Identity::load(dir) {
        _ if needs_state => None,
        Err(IdentityError::Store(StoreError::Io { source, .. }))
            if source.kind() == ErrorKind::PermissionDenied =>
        {
            Some(vec![format!("{} was not checked, because this user may not read it", dir.display())])
        }
        Err(IdentityError::Missing(_)) if state::is_unused(dir) => Some(Vec::new()),
        _ => None,
    };
    if let Some(warnings) = warnings {
        return Ok((Configured::read(&options.config, dir)?, warnings));
    }
    let files = match Files::read(options) {
        Err(error) if !needs_state => return read_for_other_node(options, error),
        files => files?,
    };
    let warnings = files.warnings();
    Ok((files.configured, warnings))
}

/// Reads a file with the name and address of another node. For any other file, returns the `error` of a start on this host.
fn read_for_other_node(
    options: &Options,
    error: DaemonError,
) -> Result<(Configured, Vec<String>), DaemonError> {
    let DaemonError::OtherNode { key: "name", path, file: other, document: own } = &error else {
        return Err(error);
    };
    let mut configured = Configured::read(&options.config, &options.state_dir)?;
    let ip = configured.config.node.listen.ip();
    if path.as_os_str() == DEFAULT_CONFIG || local::has_address(ip) && !ip.is_loopback() {
        return Err(error);
    }
    // Its differences from this node's file are not an edit.
    configured.edited = None;
    let warning =
        format!("the file is for {other}, but this host is {own}: the daemon would not start with it here");
    Ok((configured, vec![warning]))
}

fn run_checks(config: Config) -> u8 {
    if config.checks.is_empty() {
        print::text("no health check is configured: add a [[check]], for example with kind = \"nginx\"\n");
        return 0;
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&error),
    };
    let longest = config.checks.iter().map(|check| check.timeout).max().unwrap_or_default();
    let results = runtime.block_on(checks::once(&config, longest + PREPARATION_TIME));
    let lacks_role = |first: &First| has_failed(first) && config.is_role(&first.check);
    print::text(&render(&results, lacks_role));
    // Does not wait for a thread that hangs in a check.
    runtime.shutdown_background();
    if let Some(problem) = broken_nginx_files(&config) {
        print::text(&format!("warning: {}\n", table::printable(&problem.text)));
    }
    if results.iter().any(|first| has_failed(first) && !lacks_role(first)) { CHECK_FAILED } else { 0 }
}

/// The daemon only reports this after a minute.
pub(in crate::cli) fn broken_nginx_files(config: &Config) -> Option<Problem> {
    let error = &checks::error_in_nginx_files(config)?;
    Some(ProblemKind::NginxFilesFail { node: &config.node.name, error }.into())
}

fn has_failed(first: &First) -> bool {
    first.outcome.as_ref().is_none_or(|outcome| outcome.degree().is_some())
}

/// `lacks_role`: the result only says that this node does not have a role, as on a replica.
fn render(results: &[First], lacks_role: impl Fn(&First) -> bool) -> String {
    let mut rows = vec![HEADER.iter().map(Cell::from).collect()];
    rows.extend(results.iter().map(|first| row(first, lacks_role(first))));
    table::render(&rows)
}

fn row(first: &First, lacks_role: bool) -> Vec<Cell> {
    let name = match first.part.as_str() {
        "" => first.check.clone(),
        part => format!("{} {part}", first.check),
    };
    let (word, tone, reason) = match &first.outcome {
        Some(Outcome::Pass | Outcome::Answered(_)) => ("ok".to_owned(), Tone::Good, ""),
        Some(Outcome::Number(number)) => (number.to_string(), Tone::Plain, ""),
        Some(Outcome::Warn(reason)) => ("warn".to_owned(), Tone::Warn, reason.as_str()),
        Some(Outcome::Saturated(reason)) => ("saturated".to_owned(), Tone::Warn, reason.as_str()),
        Some(
            Outcome::Fail(reason)
            | Outcome::Certain(reason)
            | Outcome::Closing(reason)
            | Outcome::NoServer(reason)
            | Outcome::Unanswered(reason, _)
            | Outcome::BadPage(reason),
        ) => ("failed".to_owned(), Tone::Bad, reason.as_str()),
        None => ("failed".to_owned(), Tone::Bad, "no result before the timeout"),
    };
    let result = if lacks_role { "no role".into() } else { Cell::new(word, tone) };
    let took = human::round_trip(u64::try_from(first.took.as_micros()).unwrap_or(u64::MAX));
    vec![name.into(), result, took.into(), reason.into()]
}

const _: () = assert!(CHECK_FAILED != FAILED, "scripts must be able to distinguish them");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::output::table::plain;

    #[test]
    fn each_result_has_a_line() {
        let first = |part: &str, outcome, ms| First {
            check: "nginx".into(),
            part: part.into(),
            outcome,
            took: Duration::from_millis(ms),
        };
        let text = plain(&render(
            &[
                first("process", Some(Outcome::Pass), 31),
                first("http", Some(Outcome::Saturated("worker 7 is full".into())), 33),
                first("logs", Some(Outcome::Certain("the log disk is full".into())), 32),
                first("", None, 12_000),
                First {
                    check: "primary".into(),
                    ..first("", Some(Outcome::Fail("answered 503".into())), 10)
                },
            ],
            |first| first.check == "primary",
        ));
        assert_eq!(
            text,
            "\
CHECK          RESULT     TIME  REASON
nginx process  ok         31ms  -
nginx http     saturated  33ms  worker 7 is full
nginx logs     failed     32ms  the log disk is full
nginx          failed     12s   no result before the timeout
primary        no role    10ms  answered 503
"
        );
    }
}
