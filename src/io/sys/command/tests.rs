use super::*;
use crate::test_support::{lacks_root, safe_dir, write_program};
use std::os::unix::fs::{PermissionsExt, chown, lchown, symlink};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

const SECOND: Duration = Duration::from_secs(1);

fn shell(script: &str) -> Invocation {
    Invocation::new(&["/bin/sh", "-c", script].map(str::to_owned), None, SECOND * 10)
}

#[test]
fn output_is_limited_to_its_first_line() {
    let RunResult::Exited { status, output } =
        run(&shell("echo; echo ' first '; yes | head -c 1000000; exit 3"))
    else {
        panic!()
    };
    assert_eq!((describe_exit(status).as_str(), output.as_str()), ("exit code 3", "first"));
}

/// The meter is that of curl 7.88.
#[test]
fn progress_meter_is_not_the_first_line() {
    let meter = concat!(
        "  % Total    % Received % Xferd  Average Speed   Time    Time     Time  Current\n",
        "                                 Dload  Upload   Total   Spent    Left  Speed\n",
        "\r  0     0    0     0    0     0      0      0 --:--:-- --:--:-- --:--:--     0"
    );
    for (output, expected) in [
        (format!("{meter}\ncurl: (7) Failed to connect\n"), "curl: (7) Failed to connect"),
        (format!("{meter}curl: (6) Could not resolve\n"), "curl: (6) Could not resolve"),
        (format!("{meter}\n{meter}\n2 backends are down\n"), "2 backends are down"),
        (format!("testing\n{meter}\ncurl: (7) Failed\n"), "testing"),
        (format!("{meter}\n"), ""),
        ("\r100 % used\n".into(), "100 % used"),
    ] {
        assert_eq!(first_line(output.as_bytes()), expected);
    }
}

#[test]
fn endless_output_does_not_extend_the_timeout() {
    for script in ["exec cat /dev/zero", "while :; do printf x; sleep 0.01; done"] {
        let invocation = Invocation { timeout: SECOND / 5, ..shell(script) };
        let RunResult::TimedOut(program) = run(&invocation) else { panic!("{script}") };
        program.terminate();
    }
}

#[test]
fn program_that_times_out_is_killed_with_its_children() {
    let started = Instant::now();
    let RunResult::TimedOut(program) =
        run(&Invocation { timeout: SECOND / 10, ..shell("trap '' TERM; sleep 60 & sleep 61") })
    else {
        panic!()
    };
    assert!(started.elapsed() < SECOND * 5);
    program.terminate();
}

#[test]
fn run_ends_when_the_program_exits_and_not_when_its_output_does() {
    let started = Instant::now();
    assert!(matches!(run(&shell("exec >&- 2>&-; sleep 0.2")), RunResult::Exited { .. }));
    assert!(matches!(run(&shell("sleep 30 & exit 0")), RunResult::Exited { .. }));
    assert!(started.elapsed() < SECOND * 9);
}

#[test]
fn program_runs_as_the_given_user_without_the_daemons_environment() {
    if lacks_root() {
        return;
    }

    let account = Account::find("nobody").unwrap();
    let RunResult::Exited { output, .. } =
        run(&Invocation { account: Some(account), ..shell("echo $(id -u) $(id -G) ${HOME-none}") })
    else {
        panic!()
    };
    assert_eq!(output, format!("{} {} none", account.uid, account.gid));
    assert!(Account::find("no-such-user").unwrap_err().what.contains("does not exist"));
    let other = Account::find("nobody:adm").unwrap();
    assert_eq!((other.uid, other.gid == account.gid), (account.uid, false));
    assert!(Account::find("nobody:no-such").unwrap_err().what.contains("group no-such does not exist"));
}

#[test]
fn program_gets_environment_and_input() {
    let invocation = Invocation {
        environment: vec![("GIVEN", "word".into())],
        input: b"line".into(),
        ..shell("echo $GIVEN $(cat)")
    };
    let RunResult::Exited { output, .. } = run(&invocation) else { panic!() };
    assert_eq!(output, "word line");
    let unread = Invocation { input: b"line".into(), read_output: false, ..shell("exit 0") };
    assert!(
        matches!(run(&unread), RunResult::Exited { status, output } if status.success() && output.is_empty())
    );
}

#[test]
fn missing_program_is_reported() {
    let RunResult::NotStarted(reason) = run(&Invocation::new(&["/nowhere/x".into()], None, SECOND)) else {
        panic!()
    };
    assert!(reason.starts_with("/nowhere/x: No such file"), "{reason}");
}

/// ID of a user without rights.
const ALICE: u32 = 12345;

fn words(command: &[&str]) -> Vec<String> {
    command.iter().map(ToString::to_string).collect()
}

fn script(path: &Path, text: &str, owner: u32) -> String {
    write_program(path, text);
    chown(path, Some(owner), None).unwrap();
    path.display().to_string()
}

fn allow(path: &Path, mode: u32) {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
}

/// Returns why a command is not run as root. Empty: it would be run.
fn refused(command: &[&str]) -> String {
    program::find(&words(command), Account::ROOT).err().map(String::from).unwrap_or_default()
}

#[test]
fn program_that_others_can_change_is_refused_with_a_fix() {
    if lacks_root() {
        return;
    }

    let dir = safe_dir();
    allow(dir.path(), 0o755);
    let sub = dir.path().join("sub");
    std::fs::create_dir(&sub).unwrap();
    let file = sub.join("check");
    let shown = script(&file, "#!/bin/sh\n", 0);
    assert_eq!(refused(&[&shown]), "");
    for (part, mode, fix) in [(&file, 0o757, "chmod go-w"), (&file, 0o775, "0775"), (&sub, 0o777, "0777")] {
        allow(part, mode);
        let reason = refused(&[&shown]);
        assert!(
            reason.contains(fix) && reason.contains(&format!("`chmod go-w {}`", part.display())),
            "{reason}"
        );
        allow(part, 0o755);
    }
    for part in [&file, &sub] {
        chown(part, Some(ALICE), None).unwrap();
        let reason = refused(&[&shown]);
        let owner = format!("{0} belongs to user 12345: run `chown -h root {0}`", part.display());
        assert!(reason.ends_with(&owner), "{reason}");
        let as_owner = program::find(&words(&[&shown]), Account { uid: ALICE, gid: 0 });
        assert_eq!(as_owner, Ok(file.clone()), "it runs with its owner's rights");
        chown(part, Some(0), None).unwrap();
    }
}

#[test]
fn links_in_the_path_are_checked() {
    if lacks_root() {
        return;
    }

    let dir = safe_dir();
    allow(dir.path(), 0o755);
    let [alices, link, up] = ["alices", "link", "up"].map(|name| dir.path().join(name));
    std::fs::create_dir(&alices).unwrap();
    symlink("/bin/true", alices.join("true")).unwrap();
    chown(&alices, Some(ALICE), None).unwrap();
    assert!(refused(&[&alices.join("true").display().to_string()]).contains("belongs to user 12345"));
    symlink("alices/../../../../../bin/true", &link).unwrap();
    assert!(
        refused(&[&link.display().to_string()]).contains("/alices belongs"),
        "it leads through her directory"
    );
    symlink("/bin/../bin/true", &up).unwrap();
    assert_eq!(refused(&[&up.display().to_string()]), "");
    lchown(&up, Some(ALICE), None).unwrap();
    assert!(refused(&[&up.display().to_string()]).contains("/up belongs to user 12345"));
    let circle = dir.path().join("circle");
    symlink("circle", &circle).unwrap();
    assert!(refused(&[&circle.display().to_string()]).contains("Too many levels"));
}

#[test]
fn missing_program_that_others_could_create_is_refused() {
    let missing = "/tmp/haclusterd-no-such-script";
    assert!(refused(&["/bin/sh", missing]).contains("any user can create it in /tmp"));
    assert!(refused(&[missing]).contains("any user can create it in /tmp"));
    assert_eq!(refused(&["/bin/sh", "/etc/no-such-script"]), "", "the shell will say so");
    assert!(refused(&["/etc/no-such-program"]).contains("No such file"));
}

#[test]
fn script_of_an_interpreter_is_checked() {
    if lacks_root() {
        return;
    }

    let dir = safe_dir();
    allow(dir.path(), 0o755);
    let file = |name: &str, text: &str, owner| script(&dir.path().join(name), text, owner);
    let (bad, good) = (file("bad", "", ALICE), file("good", "", 0));
    let (bad, good) = (bad.as_str(), good.as_str());
    let by_bad = file("by-bad", &format!("#! {bad} -x\n"), 0);
    let by_env = file("by-env", &format!("#!/usr/bin/env -S {bad} -x\n"), 0);
    let text = format!("test -e /etc && X=1 exec '{bad}' a");
    let (sourced, option) = (format!(". {bad}"), format!("if {bad}; then exit 0; fi"));
    symlink("/bin/sh", dir.path().join("named")).unwrap();
    let named = dir.path().join("named").display().to_string();
    for command in [
        &["/bin/sh", bad][..],
        &["sh", "-eu", bad],
        &["bash", "-o", "pipefail", bad],
        &["bash", "--rcfile", bad, good],
        &["dash", "--", bad],
        &["/bin/sh", "-c", bad],
        &["/bin/sh", "-ec", &text],
        &["/bin/sh", "-c", &sourced],
        &["/bin/sh", "-c", &option],
        &["python3", "-u", "-W", "ignore", bad],
        &["/usr/bin/perl", "-w", bad, good],
        &["awk", "-f", bad],
        &["env", "-i", "A=1", bad],
        &["/usr/bin/env", "sh", bad],
        &["timeout", "-k", "3", "5", "nice", "-n", "10", "sh", bad],
        &["flock", good, "-c", bad],
        &["busybox", "sh", bad],
        &[&named, bad],
        &[&by_bad],
        &[&by_env],
    ] {
        // busybox and some interpreters may be missing here.
        let reason = refused(command);
        let is_missing = reason.ends_with("(os error 2)") && !command[0].contains("sh");
        assert!(reason.contains("belongs to user 12345") || is_missing, "{command:?}: {reason:?}");
    }
    for command in [
        &["/bin/sh", good, bad][..],
        &["/bin/sh", "-c", "test -e \"$1\"", "sh", bad],
        &["perl", "-ne", "exit 1 if /x/", bad],
        &["awk", "/tmp/ { exit 1 }", bad],
        &["grep", "-q", "x", bad],
        &["env", "test", "-e", bad],
        &[good, bad],
    ] {
        assert_eq!(refused(command), "", "{command:?}");
    }
}

#[test]
fn checked_program_sees_the_same_name_and_arguments() {
    let dir = safe_dir();
    let file = dir.path().join("show.sh");
    // The open files are those of `ls`, which inherits them. The shell's own change while it starts `ls`.
    let text = "#!/bin/sh -u\necho $0 $# $1 $(tr '\\0' ' ' < /proc/$$/cmdline) $(cat /proc/$$/comm) \
                $(ls /proc/self/fd) $(env) $(pwd)\n";
    let shown = script(&file, text, rustix::process::geteuid().as_raw());
    let link = dir.path().join("link.sh");
    symlink(&file, &link).unwrap();
    let link = link.display().to_string();
    for command in [&[&shown, "a b"][..], &[&link, "a b"], &["/bin/sh", &link, "a b"], &["sh", &shown, "a b"]]
    {
        let mut plain = Command::new(command[0]);
        plain.args(&command[1..]).env_clear().env("PATH", PATH).current_dir("/");
        let plain = String::from_utf8(plain.output().unwrap().stdout).unwrap();
        let RunResult::Exited { output, .. } = run(&Invocation::new(&words(command), None, SECOND * 10))
        else {
            panic!()
        };
        assert_eq!(output, plain.trim());
        assert!(output.contains(" 1 a b "), "{output}");
    }
}

/// Exchanges two names in the directory until `ends` is true. Returns how often.
fn swap(dir: &Path, names: [&'static str; 2], ends: &AtomicBool) -> u64 {
    let [a, b] = names.map(|name| dir.join(name));
    let mut count = 0;
    while !ends.load(Ordering::Relaxed) {
        let flags = rustix::fs::RenameFlags::EXCHANGE;
        rustix::fs::renameat_with(rustix::fs::CWD, &a, rustix::fs::CWD, &b, flags).unwrap();
        count += 1;
    }
    count
}

#[test]
fn link_swapped_during_the_check_cannot_start_another_users_program() {
    if lacks_root() {
        return;
    }

    let dir = safe_dir();
    allow(dir.path(), 0o755);
    let [roots, alices, marker] = ["roots", "alices", "marker"].map(|name| dir.path().join(name));
    for dir in [&roots, &alices, &alices.join("dir"), &alices.join("other")] {
        std::fs::create_dir(dir).unwrap();
    }
    let good = script(&roots.join("check"), "#!/bin/sh\n", 0);
    let bad = format!("#!/bin/sh\necho ran >> {}\n", marker.display());
    let evil = script(&alices.join("evil"), &bad, ALICE);
    symlink(&good, alices.join("link")).unwrap();
    symlink(&evil, alices.join("link2")).unwrap();
    symlink(&good, alices.join("dir/check")).unwrap();
    script(&alices.join("other/check"), &bad, ALICE);
    chown(&alices, Some(ALICE), None).unwrap();
    let ends = AtomicBool::new(false);
    let commands = ["link", "dir/check"].map(|name| alices.join(name).display().to_string());
    let (until, alices, ends) = (Instant::now() + SECOND * 2, &alices, &ends);
    std::thread::scope(|scope| {
        let loops =
            [["link", "link2"], ["dir", "other"]].map(|names| scope.spawn(move || swap(alices, names, ends)));
        let runs = || {
            while Instant::now() < until {
                for command in &commands {
                    for words in [words(&[command]), words(&["/bin/sh", command])] {
                        assert!(matches!(
                            run(&Invocation::new(&words, None, SECOND * 10)),
                            RunResult::NotStarted(_)
                        ));
                    }
                }
                let own = Invocation::new(&words(&[&good]), None, SECOND * 10);
                assert!(matches!(run(&own), RunResult::Exited { status, .. } if status.success()));
            }
        };
        let runs = [scope.spawn(runs), scope.spawn(runs)].map(|thread| thread.join());
        ends.store(true, Ordering::Relaxed);
        assert!(loops.into_iter().all(|thread| thread.join().unwrap() > 1000));
        runs.into_iter().for_each(|ran| ran.unwrap());
    });
    assert!(!marker.exists());
}

#[test]
fn script_runs_with_the_interpreter_of_a_misplaced_first_line() {
    let dir = safe_dir();
    let path = dir.path().join("script");
    let words = [path.display().to_string(), "7".into()];
    for head in [
        "\n#!/bin/bash\n[[ -d / ]]",
        "\u{feff}#!/bin/bash -e\n[[ -d / ]]",
        "# a\n #!/usr/bin/env bash\n[[ -d / ]]",
        "true",
    ] {
        write_program(&path, &format!("{head} && exit $1\n"));
        assert!(missing_first_line(&words[0]).is_some());
        let result = run(&Invocation::new(&words, None, SECOND * 10));
        assert!(matches!(result, RunResult::Exited { status, .. } if status.code() == Some(7)), "{head}");
    }
    assert_eq!(missing_first_line("/bin/sh"), None);
}
