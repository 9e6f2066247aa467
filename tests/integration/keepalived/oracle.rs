//! Runs the real keepalived to check a file (`keepalived -t`, which starts no daemon).

use crate::netns::run;
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// keepalived hangs on some files.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for a whole list of values. On a busy machine, keepalived needs several seconds for it.
const DUMP_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates the interfaces that the fixtures name, in the network namespace of the test.
pub fn create_interfaces() {
    run("ip link set lo up");
    for n in 0..3 {
        run(&format!("ip link add eth{n} type veth peer name peer{n}"));
        run(&format!("ip address add 192.0.2.{}/24 dev eth{n}", n + 1));
        run(&format!("ip address add 2001:db8::{}/64 dev eth{n} nodad", n + 1));
        run(&format!("ip link set eth{n} up"));
        run(&format!("ip link set peer{n} up"));
    }
}

/// Starts keepalived in a process group of its own.
fn start(command: &mut Command, output: File) -> Child {
    command
        .stdin(Stdio::null())
        .stdout(output.try_clone().unwrap())
        .stderr(output)
        .process_group(0)
        .spawn()
        .expect("keepalived is missing; run apt-get install keepalived")
}

/// Returns keepalived's exit code, and its messages joined as in oracle.tsv. `None`: it crashed or hung.
pub fn check(file: &Path, options: &str) -> Option<(i32, String)> {
    let messages = file.with_extension("messages");
    let output = File::create(&messages).unwrap();
    let mut child = start(
        Command::new("keepalived").args(["-t", "-f"]).arg(file).args(options.split_whitespace()),
        output,
    );
    let deadline = Instant::now() + TIMEOUT;
    let status = loop {
        match child.try_wait().unwrap() {
            Some(status) => break status,
            None if Instant::now() > deadline => {
                let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
                break child.wait().unwrap();
            }
            None => sleep(Duration::from_millis(2)),
        }
    };
    let text = std::fs::read(&messages).unwrap();
    let messages = String::from_utf8_lossy(&text).lines().collect::<Vec<_>>().join(" | ");
    Some((status.code()?, messages))
}

/// Starts keepalived, and returns the values that it prints at its start. `dir` is for its own files.
pub fn dump(file: &Path, dir: &Path) -> String {
    let path = |name| dir.join(name);
    let output = File::create(path("dump")).unwrap();
    let mut command = Command::new("keepalived");
    command
        .args(["--dont-fork", "--log-console", "--no-syslog", "--dump-conf", "--vrrp", "--use-file"])
        .arg(file)
        .arg("--pid")
        .arg(path("pid"))
        .arg("--vrrp_pid")
        .arg(path("vrrp"))
        .arg("--bfd_pid")
        .arg(path("bfd"));
    let mut child = start(&mut command, output);
    let deadline = Instant::now() + DUMP_TIMEOUT;
    let mut text = String::new();
    // The interfaces come last.
    while !text.contains("< Interfaces >") && child.try_wait().unwrap().is_none() && Instant::now() < deadline
    {
        sleep(Duration::from_millis(5));
        text = String::from_utf8_lossy(&std::fs::read(path("dump")).unwrap()).into_owned();
    }
    let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
    let _ = child.wait();
    text
}
