//! Runs the operator's programs: without a shell, each in its own process group, with a timeout and limited output.
//!
//! These functions block, so call them in a thread of their own. `program` refuses programs that other users can change.

mod program;

pub(crate) use program::is_program;

use crate::config::ProgramRules;
use crate::config::secret::{Filter, without_arguments};
use crate::io::locked;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open};
use std::ffi::OsString;
use std::io::{PipeReader, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Maximum length of a program's output in bytes. The rest is read and discarded.
const MAX_OUTPUT: usize = 4096;
/// See [`Invocation::keeps_last_lines`].
const LAST_LINES: usize = 8;
/// Time between SIGTERM and SIGKILL.
const SIGTERM_TIMEOUT: Duration = Duration::from_secs(2);
/// Directories in which programs are searched, whatever `PATH` the daemon itself has.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Variables that are only meant for the daemon.
const OWN_VARIABLES: [&str; 5] =
    ["NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC", "HACLUSTERD_TOKEN", CONTINUES];
/// Is set for a daemon that has replaced another one in the same process.
pub(crate) const CONTINUES: &str = "HACLUSTERD_CONTINUES";

/// The rules of the daemon's configuration. They apply to all programs of this process.
static RULES: Mutex<ProgramRules> = Mutex::new(ProgramRules::Strict);

pub(crate) fn set_rules(rules: ProgramRules) {
    *locked(&RULES) = rules;
}

pub(in crate::io) fn rules() -> ProgramRules {
    *locked(&RULES)
}

/// The user and group that a program runs as.
#[derive(Debug, Clone, Copy)]
pub struct Account {
    uid: u32,
    gid: u32,
}

/// Why a program cannot be run.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what}: {detail}")]
pub struct Refusal {
    pub what: String,
    /// The remedy, or else the cause.
    pub detail: String,
}

impl Refusal {
    fn new(what: impl ToString, detail: impl ToString) -> Refusal {
        Refusal { what: what.to_string(), detail: detail.to_string() }
    }
}

impl From<Refusal> for String {
    fn from(refusal: Refusal) -> String {
        refusal.to_string()
    }
}

/// A program to run, and how to run it.
#[derive(Debug, Clone)]
pub(in crate::io) struct Invocation {
    /// The program and its arguments.
    pub words: Vec<String>,
    /// The user who runs it. `None`: the daemon's own.
    pub account: Option<Account>,
    pub timeout: Duration,
    /// Environment variables besides `PATH`. The daemon's own are only passed on with a keepalived.conf.
    pub environment: Vec<(&'static str, String)>,
    /// Further variables, which another process has.
    pub inherited: Vec<(OsString, OsString)>,
    /// Standard input. It must fit into a pipe (64 KiB), because the program may not read it.
    pub input: Vec<u8>,
    /// Read the program's output. If false, it goes to `/dev/null`, so that programs left in the background can go on writing.
    pub read_output: bool,
    /// The result has the end of the output, where the test of a configuration prints its errors. Only operators may see that.
    pub keeps_last_lines: bool,
}

/// How a run ended.
pub(in crate::io) enum RunResult {
    Exited {
        status: ExitStatus,
        /// The first line of output that is not empty, or the last ones, without the secrets of the command line.
        output: String,
    },
    /// The program still runs. The caller must terminate it, which can block forever.
    TimedOut(RunningProgram),
    /// Why the program was not started.
    NotStarted(String),
}

/// A program that did not exit before its timeout.
pub(in crate::io) struct RunningProgram(Child);

impl Account {
    #[cfg(test)]
    pub(crate) const ROOT: Account = Account { uid: 0, gid: 0 };

    /// Finds an account written as `USER` or `USER:GROUP`, by names or numbers. Without a group, it is the user's own.
    pub fn find(text: &str) -> Result<Account, Refusal> {
        let (name, group) = text.split_once(':').map_or((text, None), |(user, group)| (user, Some(group)));
        let user = match name.parse() {
            Ok(uid) => nix::unistd::User::from_uid(nix::unistd::Uid::from_raw(uid)),
            Err(_) => nix::unistd::User::from_name(name),
        };
        let user = user.map_err(|error| Refusal::new(format!("cannot look up user {name}"), error))?;
        let user = user
            .ok_or_else(|| Refusal::new(format!("user {name} does not exist"), "create it, or set `user`"))?;
        let gid = group.map_or(Ok(user.gid.as_raw()), find_group)?;
        Ok(Account { uid: user.uid.as_raw(), gid })
    }

    /// The daemon's own account.
    pub(crate) fn own() -> Account {
        Account { uid: rustix::process::geteuid().as_raw(), gid: rustix::process::getegid().as_raw() }
    }

    /// The numbers of the user and the group.
    pub(crate) fn ids(self) -> (u32, u32) {
        (self.uid, self.gid)
    }
}

fn find_group(group: &str) -> Result<u32, Refusal> {
    let found = match group.parse() {
        Ok(gid) => nix::unistd::Group::from_gid(nix::unistd::Gid::from_raw(gid)),
        Err(_) => nix::unistd::Group::from_name(group),
    };
    let found = found.map_err(|error| Refusal::new(format!("cannot look up group {group}"), error))?;
    let found = found.ok_or_else(|| {
        Refusal::new(format!("group {group} does not exist"), "create it, or use another one")
    })?;
    Ok(found.gid.as_raw())
}

/// Checks that the daemon will agree to run a command as `user`, as far as this host can tell.
///
/// # Errors
/// If the user or the program does not exist, or other users can change the program.
pub(crate) fn trust(words: &[String], user: &str) -> Result<(), Refusal> {
    program::find(words, Account::find(user)?).map(drop)
}

/// Like [`trust`] with these rules, and also reports a [`file_fault`].
pub(crate) fn check(words: &[String], user: &str, rules: ProgramRules) -> Result<(), Refusal> {
    file_fault(&words[0]).map_or(Ok(()), Err)?;
    program::find_by(words, Account::find(user)?, rules).map(drop)
}

/// Whether a program with an absolute path is missing, or is not executable.
#[must_use]
pub(crate) fn file_fault(program: &str) -> Option<Refusal> {
    let path = Some(std::path::Path::new(program)).filter(|path| path.is_absolute() && !is_program(path))?;
    Some(if path.exists() {
        Refusal::new(
            format!("{program} is not an executable file"),
            format!("if it is the right one: chmod +x {program}"),
        )
    } else {
        Refusal::new(format!("{program} does not exist"), "install it, or correct the path")
    })
}

/// Why the kernel cannot start this script, although it is executable. `None`: no reason is known.
#[must_use]
pub(crate) fn first_line_fault(script: &str) -> Option<Refusal> {
    let line = program::interpreter_of(std::path::Path::new(script))?;
    if line.ends_with('\r') {
        let what = format!("{script} has Windows line ends (CRLF)");
        return Some(Refusal::new(what, format!("run `sed -i 's/\\r$//' {script}`")));
    }
    let interpreter = line.split_whitespace().next().filter(|path| !std::path::Path::new(path).exists())?;
    Some(Refusal::new(
        format!("{script} needs {interpreter}, which does not exist"),
        "install it, or correct the first line",
    ))
}

/// Reports a script that does not begin with `#!`. The daemon runs it anyway.
#[must_use]
pub(crate) fn missing_first_line(script: &str) -> Option<Refusal> {
    let interpreter = program::fallback_interpreter(std::path::Path::new(script))?.join(" ");
    Some(Refusal::new(
        format!("{script} does not begin with #!, so keepalived 2.2 does not run it, but haclusterd does"),
        format!("test it, and make #!{interpreter} its first bytes"),
    ))
}

/// Checks a program and returns a command for it, which the caller must start at once. All programs that the daemon starts pass
/// through this function.
///
/// # Errors
/// If the program is missing, or users other than root, the daemon's and `account` can change it.
pub(crate) fn command(words: &[String], account: Account) -> Result<Command, String> {
    let path = program::find_by(words, account, rules())?;
    if let Some(interpreter) = program::fallback_interpreter(&path) {
        let mut command = Command::new(program::find_by(&interpreter, account, rules())?);
        command.args(&interpreter[1..]).arg(path).args(&words[1..]);
        return Ok(command);
    }
    let mut command = Command::new(path);
    command.arg0(&words[0]).args(&words[1..]);
    Ok(command)
}

/// Runs a program that the user of a command has chosen, such as an editor, with the terminal and the environment of that
/// command. `words` must not be empty.
pub(crate) fn run_on_terminal(words: &[String], file: &std::path::Path) -> std::io::Result<ExitStatus> {
    Command::new(&words[0]).args(&words[1..]).arg(file).status()
}

/// Returns a command that starts this program again, with the same name and arguments.
#[must_use]
pub(crate) fn this_program() -> Command {
    let mut words = std::env::args_os();
    // After an upgrade, only this link leads to the running program.
    let program =
        std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or("/proc/self/exe".into());
    let mut command = Command::new(program);
    command.arg0(words.next().unwrap_or_default()).args(words);
    command
}

impl Invocation {
    pub(crate) fn new(words: &[String], account: Option<Account>, timeout: Duration) -> Invocation {
        let (words, (environment, inherited, input)) = (words.to_vec(), Default::default());
        Invocation {
            words,
            account,
            timeout,
            environment,
            inherited,
            input,
            read_output: true,
            keeps_last_lines: false,
        }
    }

    /// Returns the command that starts the program, without the pipes for its input and output.
    ///
    /// # Errors
    /// The same as for [`command`].
    pub(crate) fn command(&self) -> Result<Command, String> {
        let mut command = command(&self.words, self.account.unwrap_or_else(Account::own))?;
        if rules() == ProgramRules::Strict {
            command.env_clear();
        }
        if rules() == ProgramRules::Strict || std::env::var_os("PATH").is_none() {
            command.env("PATH", PATH);
        }
        command.envs(self.inherited.iter().map(|(key, value)| (key, value)));
        for name in OWN_VARIABLES {
            command.env_remove(name);
        }
        command.process_group(0).current_dir("/");
        command.envs(self.environment.iter().map(|(key, value)| (key, value)));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        if let Some(Account { uid, gid }) = self.account {
            command.uid(uid).gid(gid); // this also removes the daemon's supplementary groups
        }
        Ok(command)
    }
}

/// Runs a program until it exits or its timeout ends.
pub(in crate::io) fn run(invocation: &Invocation) -> RunResult {
    let mut result = run_unfiltered(invocation);
    if let RunResult::Exited { output, .. } = &mut result
        && !invocation.keeps_last_lines
    {
        *output = without_arguments(output, &invocation.words);
    }
    if let RunResult::Exited { output: text, .. } | RunResult::NotStarted(text) = &mut result {
        *text = Filter::of_command(&invocation.words).apply(text);
    }
    result
}

fn run_unfiltered(invocation: &Invocation) -> RunResult {
    let deadline = Instant::now() + invocation.timeout;
    let command = match invocation.command() {
        Ok(command) => command,
        Err(reason) => return RunResult::NotStarted(reason),
    };
    let (mut child, mut pipe, pidfd) = match start(invocation, command) {
        Ok(started) => started,
        Err(error) => {
            let cause = first_line_fault(&invocation.words[0]).map(String::from);
            return RunResult::NotStarted(
                cause.unwrap_or_else(|| format!("{}: {error}", invocation.words[0])),
            );
        }
    };
    let mut output = Vec::new();
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let mut fds = vec![PollFd::new(&pidfd, PollFlags::IN)];
        fds.extend(pipe.as_ref().map(|pipe| PollFd::new(pipe, PollFlags::IN)));
        let _ = poll(&mut fds, Timespec::try_from(left).ok().as_ref());
        let (exited, written) = (fds[0].revents(), fds.get(1).map(PollFd::revents));
        let has_written = written.is_some_and(|events| !events.is_empty());
        if has_written && !read_output(pipe.as_mut(), &mut output, invocation.keeps_last_lines) {
            pipe = None;
        }
        let has_more = has_written && invocation.keeps_last_lines && !left.is_zero();
        if !exited.is_empty() && !has_more {
            let output = if invocation.keeps_last_lines { last_lines(&output) } else { first_line(&output) };
            return match child.wait() {
                Ok(status) => RunResult::Exited { status, output },
                Err(error) => RunResult::NotStarted(error.to_string()),
            };
        }
        if left.is_zero() {
            return RunResult::TimedOut(RunningProgram(child));
        }
    }
}

/// Starts a program. Returns its process, the pipe with its output if that is read, and a pidfd that is readable once the program
/// has exited.
fn start(
    invocation: &Invocation,
    mut command: Command,
) -> std::io::Result<(Child, Option<PipeReader>, OwnedFd)> {
    let mut output = None;
    if invocation.read_output {
        let (read, write) = std::io::pipe()?;
        command.stdout(write.try_clone()?).stderr(write);
        output = Some(read);
    }
    if !invocation.input.is_empty() {
        let (read, mut write) = std::io::pipe()?;
        write.write_all(&invocation.input)?;
        command.stdin(read);
    }
    let mut child = command.spawn()?;
    match pidfd_open(Pid::from_child(&child), PidfdFlags::empty()) {
        Ok(pidfd) => Ok((child, output, pidfd)),
        Err(error) => {
            let _ = child.kill();
            let _ = child.wait();
            Err(error.into())
        }
    }
}

/// Reads a part of the output. Returns false when the pipe is closed.
fn read_output(pipe: Option<&mut PipeReader>, output: &mut Vec<u8>, keeps_end: bool) -> bool {
    let mut chunk = [0; 1024];
    match pipe.map(|pipe| pipe.read(&mut chunk)) {
        Some(Ok(length)) if length > 0 => {
            output.extend(&chunk[..length]);
            if keeps_end {
                output.drain(..output.len().saturating_sub(MAX_OUTPUT));
            }
            output.truncate(MAX_OUTPUT);
            true
        }
        _ => false,
    }
}

/// Returns the first line that is not empty, without colors and control characters.
fn first_line(output: &[u8]) -> String {
    let text = anstream::adapter::strip_str(&String::from_utf8_lossy(output)).to_string();
    let line = without_meter(&text).map(str::trim).find(|line| !line.is_empty());
    line.unwrap_or_default().replace(char::is_control, " ")
}

/// The same for the last lines.
fn last_lines(output: &[u8]) -> String {
    let text = anstream::adapter::strip_str(&String::from_utf8_lossy(output)).to_string();
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let lines = Vec::from_iter(lines.map(|line| line.replace(char::is_control, " ")));
    lines[lines.len().saturating_sub(LAST_LINES)..].join("\n")
}

/// The lines without curl's progress meter. That has a header, and rows that begin with a carriage return.
fn without_meter(text: &str) -> impl Iterator<Item = &str> {
    let mut has_header = false;
    text.lines().filter_map(move |line| {
        if ["% Total    % Received", "Dload  Upload"].iter().any(|start| line.trim_start().starts_with(start))
        {
            has_header = true;
            None
        } else if has_header && line.starts_with('\r') {
            // An error can follow a row without a line break.
            line.find("curl: ").map(|at| &line[at..])
        } else {
            Some(line)
        }
    })
}

impl RunningProgram {
    /// Ends the program and its process group, with SIGTERM and then SIGKILL, and waits until it has exited. This can take forever,
    /// for example if the program waits for a disk that hangs.
    pub(crate) fn terminate(mut self) {
        let group = Pid::from_child(&self.0);
        let _ = kill_process_group(group, Signal::TERM);
        if let Ok(pidfd) = pidfd_open(group, PidfdFlags::empty()) {
            let mut fds = [PollFd::from_borrowed_fd(pidfd.as_fd(), PollFlags::IN)];
            let _ = poll(&mut fds, Timespec::try_from(SIGTERM_TIMEOUT).ok().as_ref());
        }
        let _ = kill_process_group(group, Signal::KILL);
        let _ = self.0.wait();
    }
}

/// Describes an exit status, such as `exit code 3` or `killed by signal 9`.
pub(in crate::io) fn describe_exit(status: ExitStatus) -> String {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, signal) => format!("killed by signal {}", signal.unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests;
