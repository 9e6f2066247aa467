//! Runs a test in its own network and mount namespaces.
//!
//! The test executes itself again inside the namespaces: as root, or in a user namespace. There, the virtual cable `v0`
//! leads to `v1` in a second namespace, `peer`. All of this ends with the process.

pub mod session;
mod stalls;

use haclusterd_proto::MacAddr;
use stalls::Stalls;
use std::fmt::Debug;
use std::future::Future;
use std::io::{BufRead, BufReader};
use std::process::Command;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;

/// Environment variable that is set inside the namespaces: `host` or `virtual`.
const INSIDE: &str = "HACLUSTERD_TEST_INSIDE";
const VIRTUAL: &str = "virtual";
pub const OURS: MacAddr = MacAddr([2, 0, 0, 0, 0, 0x0a]);
pub const PEERS: MacAddr = MacAddr([2, 0, 0, 0, 0, 0x0b]);
/// How long a test waits to see that something does not happen.
pub const SOON: Duration = Duration::from_millis(500);
/// Time limit for events that a busy machine may delay.
pub const EVENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns true inside the namespaces.
pub fn is_inside() -> bool {
    std::env::var_os(INSIDE).is_some()
}

/// The kernel on which a test runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Machine {
    Host,
    /// A virtual machine whose clock only advances while every process waits, so a busy host delays nothing there.
    Virtual,
}

impl Machine {
    /// Returns the machine on which milliseconds are counted best. `VM_KERNEL` names the kernel of the virtual machine.
    pub fn for_timing() -> Machine {
        if std::env::var_os("VM_KERNEL").is_some() { Machine::Virtual } else { Machine::Host }
    }

    /// Returns the machine on which this process runs.
    pub fn here() -> Machine {
        match std::env::var(INSIDE).as_deref() {
            Ok(VIRTUAL) => Machine::Virtual,
            _ => Machine::Host,
        }
    }

    fn launcher(self) -> &'static [&'static str] {
        match self {
            Machine::Host => &[],
            Machine::Virtual => &[concat!(env!("CARGO_MANIFEST_DIR"), "/tests/vm/run.sh"), "-t", "--"],
        }
    }
}

/// Runs the test body in its own namespaces and returns its output. Inside the namespaces, returns an empty string.
pub fn isolated<Body: FnOnce()>(wrapper: &[&str], body: Body) -> String {
    isolated_on(Machine::Host, wrapper, body)
}

/// Like `isolated`, on the given machine.
pub fn isolated_on<Body: FnOnce()>(machine: Machine, wrapper: &[&str], body: Body) -> String {
    isolated_test(test_name::<Body>(), machine, wrapper, body)
}

#[allow(clippy::print_stdout)]
fn isolated_test(name: &str, machine: Machine, wrapper: &[&str], body: impl FnOnce()) -> String {
    if is_inside() {
        body();
        return String::new();
    }
    let stalls = Stalls::watch();
    let (output, writer) = std::io::pipe().unwrap();
    let child =
        test_command_on(machine, name, wrapper).stdout(writer.try_clone().unwrap()).stderr(writer).spawn();
    let mut child = child.expect("unshare (util-linux) runs");
    let mut text = String::new();
    for line in BufReader::new(output).split(b'\n') {
        let line = String::from_utf8_lossy(&line.unwrap()).into_owned() + "\n";
        // At once, so that a test that is stopped leaves its output.
        print!("{line}");
        text += &line;
    }
    assert!(child.wait().unwrap().success(), "{name} has failed; {}", stalls.longest());
    // With a name that no test has, the harness runs nothing and succeeds.
    assert!(
        text.contains("ok. 1 passed"),
        "{name} is not a test: write the closure in the test's own function"
    );
    text
}

/// Returns the path of the test function that contains this closure, as the test harness names it.
pub fn test_name<Body>() -> &'static str {
    let name = std::any::type_name::<Body>();
    let path = name.split_once("::").map_or(name, |(_crate, path)| path);
    path.trim_end_matches("::{{closure}}")
}

/// Returns the command that runs the test of this name inside namespaces.
pub fn test_command(name: &str, wrapper: &[&str]) -> Command {
    test_command_on(Machine::Host, name, wrapper)
}

/// Like `test_command`, on the given machine.
pub fn test_command_on(machine: Machine, name: &str, wrapper: &[&str]) -> Command {
    let namespaces = if rustix::process::geteuid().is_root() { "-nm" } else { "-Urnm" };
    // If the test is killed, its namespaces or its virtual machine end as well.
    let signal = if machine == Machine::Virtual { "TERM" } else { "KILL" };
    let end = ["setpriv", "--pdeathsig", signal];
    let words = [&end, machine.launcher(), &["unshare", namespaces], wrapper].concat();
    let mut command = Command::new(words[0]);
    command
        .args(&words[1..])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", name, "--nocapture", "--include-ignored"])
        .env(INSIDE, if machine == Machine::Virtual { VIRTUAL } else { "host" })
        .env("RUST_BACKTRACE", "0");
    command
}

/// Runs a test body with the cable between `v0` and `v1` in place, and returns its output.
pub fn wired<F: Future<Output = ()>, Body: FnOnce() -> F>(body: Body) -> String {
    wired_on(Machine::Host, body)
}

/// Like `wired`, on the given machine.
pub fn wired_on<F: Future<Output = ()>, Body: FnOnce() -> F>(machine: Machine, body: Body) -> String {
    isolated_test(test_name::<Body>(), machine, &[], || {
        run("mount -t tmpfs tmpfs /run");
        run("ip netns add peer");
        run("ip link set lo up");
        cable();
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let limit = Duration::from_secs(60);
        runtime.block_on(async { tokio::time::timeout(limit, body()).await }).expect("ends within 60 s");
    })
}

pub fn cable() {
    run(&format!("ip link add v0 address {OURS} type veth peer name v1 address {PEERS} netns peer"));
    run("ip link set v0 up");
    run("ip -n peer link set v1 up");
}

pub fn run(command: &str) -> String {
    let words: Vec<&str> = command.split(' ').collect();
    let output = Command::new(words[0]).args(&words[1..]).output().unwrap();
    assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Waits until the IPv6 addresses of both hosts can be used. This takes a moment even without duplicate address detection.
/// Meanwhile, a host does not answer for its address, and another host's probe would remove it.
pub fn wait_until_usable() {
    let tentative = || run("ip -o -6 addr show tentative") + &run("ip -n peer -o -6 addr show tentative");
    while tentative().contains("fd00") {
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// The events that an adapter has reported, in order.
pub struct Seen<T>(pub UnboundedReceiver<T>);

impl<T: Debug> Seen<T> {
    pub async fn within(&mut self, limit: Duration, wanted: impl Fn(&T) -> bool) -> T {
        let mut others = Vec::new();
        let found = tokio::time::timeout(limit, async {
            loop {
                match self.0.recv().await.unwrap() {
                    item if wanted(&item) => return item,
                    other => others.push(other),
                }
            }
        });
        found.await.unwrap_or_else(|_| panic!("not within {limit:?}, but {others:?}"))
    }

    pub async fn all_within(&mut self, limit: Duration) -> Vec<T> {
        tokio::time::sleep(limit).await;
        std::iter::from_fn(|| self.0.try_recv().ok()).collect()
    }

    pub async fn soon(&mut self, wanted: T) -> T
    where
        T: PartialEq,
    {
        self.within(EVENT_TIMEOUT, |item| *item == wanted).await
    }
}
