//! Refuses programs that other users can change, because those users could run any code with the daemon's rights.
//! This applies to checks, hooks, `notify…`, `fifo_script`, a check's `restart` and nginx itself. In the text after `sh -c`, the
//! program of each command is examined. A shared directory with the sticky bit, such as `/tmp`, is allowed.
//!
//! This module follows a path itself: it opens each directory, link and file below the one before, and checks its owner and
//! mode. If all of them pass, no other user can make the path lead elsewhere afterward, so the program is started by its path.
//! Started by a descriptor, a script would see another `$0`, and `ps` would show another name.

use super::{Account, PATH, Refusal};
use crate::config::ProgramRules;
use rustix::fs::{CWD, FileType, Mode, OFlags, fstat, openat, readlinkat};
use rustix::io::Errno;
use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

/// Maximum number of links in a path, as in the kernel.
const MAX_LINKS: usize = 40;
/// Maximum number of programs that start one another, such as `env` and `sh`.
const MAX_NESTED: usize = 8;
/// Bytes of a script in which the kernel looks for its interpreter.
const FIRST_LINE: u64 = 256;

/// A program that runs another program or a script, which its arguments name.
struct Runner {
    /// Names of the program, separated by spaces, as in the other fields.
    names: &'static str,
    /// Options whose value is the next argument.
    valued: &'static str,
    /// Options after which the next argument is code, not a file.
    code: &'static str,
    /// Number of other arguments before the one that it runs.
    skip: usize,
    runs: Runs,
}

/// What a [`Runner`] runs.
#[derive(PartialEq)]
enum Runs {
    /// A file that it reads.
    Script,
    /// A program, with the rest of the arguments.
    Command,
}

const fn script(names: &'static str, valued: &'static str, code: &'static str) -> Runner {
    Runner { names, valued, code, skip: 0, runs: Runs::Script }
}

const fn command(names: &'static str, valued: &'static str, skip: usize) -> Runner {
    Runner { names, valued, code: "", skip, runs: Runs::Command }
}

const SHELL: Runner = script("sh bash dash ash ksh mksh zsh", "o O rcfile init-file", "c");
const RUNNERS: [Runner; 17] = [
    SHELL,
    script(". source", "", ""),
    script("python pypy", "W X", "c m"),
    script("perl", "I", "e E"),
    script("ruby", "I r C", "e"),
    script("php", "c d z", "r"),
    script("node nodejs", "r require import", "e p"),
    script("lua luajit tclsh expect", "l", "e"),
    Runner { skip: usize::MAX, ..script("awk gawk mawk nawk", "f F v", "") },
    command("env", "u C", 0),
    command("nohup setsid time busybox toybox", "", 0),
    command("exec command eval ! { if then elif else while until do", "", 0),
    command("nice ionice", "n c p", 0),
    command("stdbuf", "i o e", 0),
    command("timeout chrt taskset", "k s", 1),
    command("sudo runuser", "u g G h p", 0),
    Runner { code: "c", ..command("flock su", "w E g G s", 1) },
];

/// Returns the path of the program that a command starts.
///
/// # Errors
/// If there is no such program, or if users other than root, the daemon's and `account` can change it, its interpreter, or
/// the script that its arguments name.
pub(super) fn find(words: &[String], account: Account) -> Result<PathBuf, Refusal> {
    find_by(words, account, ProgramRules::Strict)
}

/// Like [`find`], which has the strict rules.
pub(super) fn find_by(words: &[String], account: Account, rules: ProgramRules) -> Result<PathBuf, Refusal> {
    let name = words.first().ok_or_else(|| Refusal::new("the command is empty", "name a program"))?;
    let owners = [0, rustix::process::geteuid().as_raw(), account.uid];
    let path = look_up(name).filter(|_| !name.is_empty());
    if rules != ProgramRules::Strict && account.uid != 0 {
        return path.ok_or_else(|| Refusal::new(name, Errno::NOENT));
    }
    let is_there =
        path.as_ref().map(|path| Check { owners, rules }.program(path, words, MAX_NESTED)).transpose()?;
    path.filter(|_| is_there == Some(true)).ok_or_else(|| Refusal::new(name, Errno::NOENT))
}

/// Returns the path of a program: as given if it contains a slash, otherwise from `PATH`. Programs start in `/`, so relative paths
/// begin there.
fn look_up(name: &str) -> Option<PathBuf> {
    if name.contains('/') {
        return Some(Path::new("/").join(name));
    }
    PATH.split(':').map(|dir| Path::new(dir).join(name)).find(|path| is_program(path))
}

/// Whether a path is an executable file.
pub(crate) fn is_program(file: &Path) -> bool {
    file.metadata().is_ok_and(|data| data.is_file() && data.permissions().mode() & 0o111 != 0)
}

/// Checks the files that a command runs.
struct Check {
    /// IDs of the users who may be able to change these files.
    owners: [u32; 3],
    rules: ProgramRules,
}

impl Check {
    /// Checks a program, its interpreter, and what its arguments run. `words`: the command, including the program's name.
    /// `nested`: number of further programs that may start one another.
    ///
    /// Returns false if there is no such program and other users cannot create it.
    fn program(&self, path: &Path, words: &[String], nested: usize) -> Result<bool, Refusal> {
        let nested = nested.checked_sub(1).ok_or_else(|| {
            Refusal::new(format!("{} is not run", path.display()), "too many programs start one another")
        })?;
        let Some(found) = self.open(path)? else { return Ok(false) };
        if let Some(interpreter) = found.interpreter() {
            let words: Vec<String> = interpreter.split_whitespace().map(str::to_owned).collect();
            if let Some(program) = words.first() {
                self.program(&Path::new("/").join(program), &words, nested)?;
            }
            return Ok(true); // the arguments belong to the script
        }
        // First by the name in the command, because a link to busybox acts as the program that the link is named after.
        let real = || Runner::find(&found.path()).filter(|runner| runner.runs == Runs::Script);
        match Runner::find(Path::new(&words[0])).or_else(real) {
            Some(runner) => self.arguments(runner, &words[1..], nested).map(|()| true),
            None => Ok(true),
        }
    }

    /// Checks the program or script that a runner would run.
    fn arguments(&self, runner: &Runner, arguments: &[String], nested: usize) -> Result<(), Refusal> {
        let (mut skip, mut is_code) = (runner.skip, false);
        let mut rest = arguments;
        while let Some((argument, after)) = rest.split_first() {
            let mut next = after;
            if argument.starts_with(['-', '+']) {
                is_code |= has_option(runner.code, argument);
                if has_option(runner.valued, argument) {
                    if let Some(value) = after.first().filter(|_| runner.runs == Runs::Script) {
                        self.open(&Path::new("/").join(value))?;
                    }
                    next = after.get(1..).unwrap_or_default();
                }
            } else if is_code {
                let is_shell = runner.names == SHELL.names || runner.runs == Runs::Command;
                return if is_shell { self.shell(argument, nested) } else { Ok(()) };
            } else if skip > 0 {
                skip -= 1;
            } else if runner.runs == Runs::Script {
                return self.open(&Path::new("/").join(argument)).map(drop);
            } else if !argument.contains('=') {
                return self.command(rest, nested);
            }
            rest = next;
        }
        Ok(())
    }

    /// Checks the commands in a shell's text, where they are plain words.
    fn shell(&self, text: &str, nested: usize) -> Result<(), Refusal> {
        text.split([';', '&', '|', '\n', '(', ')', '`']).try_for_each(|command| {
            let words = command.split_whitespace().map(|word| word.trim_matches(['"', '\'']).to_owned());
            let words: Vec<String> = words.skip_while(|word| word.contains('=')).collect();
            self.command(&words, nested)
        })
    }

    /// Checks a command that another program starts. If it is missing, that program will say so.
    fn command(&self, words: &[String], nested: usize) -> Result<(), Refusal> {
        let Some(name) = words.first() else { return Ok(()) };
        match (look_up(name), Runner::find(Path::new(name))) {
            (Some(path), _) => self.program(&path, words, nested).map(drop),
            (None, Some(builtin)) => self.arguments(builtin, &words[1..], nested),
            (None, None) => Ok(()),
        }
    }

    /// Opens a file and checks it, together with all directories and links on the way.
    ///
    /// Returns `None` if there is no such file and other users cannot create it.
    fn open(&self, path: &Path) -> Result<Option<Found>, Refusal> {
        let failed = |errno: Errno| Refusal::new(path.display(), errno);
        let refused = |Refusal { what, detail }| {
            Refusal::new(format!("{} is not run, because {what}", path.display()), detail)
        };
        let root = || Found::open(CWD, OsStr::new("/"));
        let mut found = root().map_err(failed)?;
        let (mut rest, mut links) = (parts(path), 0);
        while let Some(part) = rest.pop() {
            found.refuse_foreign(self).map_err(refused)?;
            let next = match Found::open(&found.file, &part) {
                Err(Errno::NOENT) if found.is_shared() => {
                    let what =
                        format!("it is missing and any user can create it in {}", found.path().display());
                    return Err(refused(Refusal::new(what, "use another directory")));
                }
                Err(Errno::NOENT | Errno::NOTDIR | Errno::NAMETOOLONG) => return Ok(None),
                next => next.map_err(failed)?,
            };
            // Any user can have created this, whatever the rules say about other files of that user.
            if found.is_shared() && !self.owners.contains(&next.owner) {
                next.refuse_foreign(&Check { rules: ProgramRules::Strict, ..*self }).map_err(refused)?;
            }
            if next.kind() != FileType::Symlink {
                found = next;
                continue;
            }
            next.refuse_foreign(self).map_err(refused)?;
            links += 1;
            let target = readlinkat(&next.file, "", Vec::new()).map_err(failed)?.into_bytes();
            let target = PathBuf::from(OsString::from_vec(target));
            if links > MAX_LINKS {
                return Err(failed(Errno::LOOP));
            }
            if target.is_absolute() {
                found = root().map_err(failed)?;
            }
            rest.extend(parts(&target));
        }
        found.refuse_foreign(self).map_err(refused)?;
        Ok(Some(found))
    }
}

/// Returns the names in a path, the last one first.
fn parts(path: &Path) -> Vec<OsString> {
    let parts = path.components().rev().filter(|part| *part != Component::RootDir);
    parts.map(|part| part.as_os_str().to_owned()).collect()
}

/// A file, directory or link, opened without following it.
struct Found {
    file: OwnedFd,
    mode: u32,
    owner: u32,
    group: u32,
}

impl Found {
    fn open(dir: impl AsFd, name: &OsStr) -> Result<Found, Errno> {
        let file = openat(dir, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
        let stat = fstat(&file)?;
        Ok(Found { file, mode: stat.st_mode, owner: stat.st_uid, group: stat.st_gid })
    }

    fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    /// Whether several users can create files in it, but not rename those of others.
    fn is_shared(&self) -> bool {
        self.kind() == FileType::Directory && self.mode & 0o1000 != 0 && self.mode & 0o022 != 0
    }

    /// Fails if a user can change this file whom the rules do not allow that.
    fn refuse_foreign(&self, Check { owners, rules }: &Check) -> Result<(), Refusal> {
        let shown = || self.path().display().to_string();
        if *rules != ProgramRules::Keepalived && !owners.contains(&self.owner) {
            let what = format!("{} belongs to user {}", shown(), self.owner);
            return Err(Refusal::new(what, format!("run `chown -h root {}`", shown())));
        }
        // All users may write to devices such as /dev/null, and the mode of a link means nothing.
        let can_change = matches!(self.kind(), FileType::RegularFile | FileType::Directory);
        let allows_group =
            *rules == ProgramRules::Keepalived || *rules == ProgramRules::SecureKeepalived && self.group == 0;
        let writable = if allows_group { 0o002 } else { 0o022 };
        if can_change && self.mode & writable != 0 && !self.is_shared() {
            let what = format!("other users can change {} (mode {:04o})", shown(), self.mode & 0o7777);
            return Err(Refusal::new(what, format!("run `chmod go-w {}`", shown())));
        }
        Ok(())
    }

    fn by_descriptor(&self) -> String {
        format!("/proc/self/fd/{}", self.file.as_raw_fd())
    }

    /// Path of the open file, without links.
    fn path(&self) -> PathBuf {
        std::fs::read_link(self.by_descriptor()).unwrap_or_default()
    }

    /// Returns what follows `#!` in the first line of a script, or `None` if there is no such line.
    fn interpreter(&self) -> Option<String> {
        if self.kind() != FileType::RegularFile {
            return None;
        }
        // A user's own script may be unreadable to the daemon. Its interpreter then runs with that user's rights only.
        interpreter_of(Path::new(&self.by_descriptor()))
    }
}

/// See [`Found::interpreter`].
pub(super) fn interpreter_of(script: &Path) -> Option<String> {
    let start = start_of(script)?;
    let line = start.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    Some(String::from_utf8_lossy(line).into_owned())
}

fn start_of(script: &Path) -> Option<Vec<u8>> {
    let script = std::fs::File::open(script.is_file().then_some(script)?).ok()?;
    let mut start = Vec::new();
    script.take(FIRST_LINE).read_to_end(&mut start).ok()?;
    Some(start)
}

/// The interpreter of an executable script that does not begin with `#!`: that of a `#!` line above its first command, or
/// `/bin/sh`. `None`: it is not such a script.
pub(super) fn fallback_interpreter(script: &Path) -> Option<Vec<String>> {
    let start = start_of(script)?;
    if start.starts_with(b"#!") || start.contains(&0) || !is_program(script) {
        return None;
    }
    let text = String::from_utf8_lossy(&start);
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let mut head = lines.take_while(|line| line.is_empty() || line.starts_with('#'));
    let named = head.find_map(|line| line.strip_prefix("#!")).unwrap_or_default();
    // Options such as `-e` are left out, because they have no effect when a shell starts the script.
    let words: Vec<String> =
        named.split_whitespace().take_while(|word| !word.starts_with('-')).map(str::to_owned).collect();
    match words.as_slice() {
        [env, _] if env.ends_with("/env") => Some(words),
        [path, ..] if path.starts_with('/') && !path.ends_with("/env") && is_program(Path::new(path)) => {
            Some(vec![path.clone()])
        }
        _ => Some(vec!["/bin/sh".into()]),
    }
}

impl Runner {
    /// Finds a runner by the program's name, which may end with a version, as in `python3.11`.
    fn find(program: &Path) -> Option<&'static Runner> {
        let name = program.file_name().unwrap_or(program.as_os_str()).to_str()?;
        let plain = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.' || c == '-');
        RUNNERS.iter().find(|runner| runner.names.split(' ').any(|known| known == name || known == plain))
    }
}

/// Whether an argument is one of these options, or combines several letters (`-eu`) and one of them is among the options.
fn has_option(options: &str, argument: &str) -> bool {
    let mut options = options.split(' ').filter(|option| !option.is_empty());
    match argument.strip_prefix("--") {
        Some(long) => options.any(|option| option == long),
        None => {
            let letters = &argument[1..];
            let are_flags = letters.bytes().all(|letter| letter.is_ascii_lowercase());
            options
                .any(|option| option == letters || are_flags && option.len() == 1 && letters.contains(option))
        }
    }
}
