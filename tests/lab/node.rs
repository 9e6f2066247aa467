//! One host with a real nginx and the daemon under test.

use crate::nemesis::clocks;
use crate::net::Net;
use crate::nginx::Nginx;
use crate::timing;
use haclusterd::cli::{members, services, status};
use haclusterd::config::settings::edit::Shared;
use haclusterd::io::api::control;
use haclusterd::io::cluster::state::applied::{self, Applied};
use haclusterd::io::cluster::state::{self, StoredCluster};
use haclusterd_proto::document::{Document, ProvenDocument};
use haclusterd_proto::settings::Settings;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::time::{Duration, Instant};

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Node {
    pub host: usize,
    net: Net,
    dir: PathBuf,
    pub nginx: Nginx,
    daemon: Option<Child>,
    /// The release that this host has installed.
    pub program: String,
    /// Environment variables of all commands.
    pub variables: Vec<(&'static str, &'static str)>,
    /// Command and arguments that start the daemon, for example with a different clock. Empty: it is started directly.
    pub wrapper: Vec<String>,
    /// Text that is appended to the configuration. The last section there is the check of nginx.
    pub extra_config: String,
    /// Replacements in the configuration that `init` or `join` has written: (old text, new text).
    pub config_changes: Vec<(&'static str, String)>,
    /// `init` and `join` only get `--nginx`, as in the README, and no pid file or URL.
    pub finds_nginx: bool,
    /// `init` and `join` write a check of nginx.
    pub watches_nginx: bool,
    /// Further options for `haclusterd init`.
    pub init_options: &'static [&'static str],
    /// The cluster that `init` creates has no cluster settings, as with earlier releases.
    pub only_files: bool,
    /// First three bytes of the address on which the node listens for other nodes.
    pub listen_network: &'static str,
    /// `init` and `join` get `--second-listen none`.
    pub has_one_address: bool,
    /// `join` gets no interface and no check of nginx, as on a witness.
    pub only_votes: bool,
}

/// The program under test. `LAB_HACLUSTERD` names the release build for benchmarks.
pub fn own_program() -> String {
    std::env::var("LAB_HACLUSTERD").unwrap_or(env!("CARGO_BIN_EXE_haclusterd").into())
}

/// Lets a daemon behave as on Linux 5.16 to 6.15, which refuse a ruleset with a missing interface.
pub const OLD_NFTABLES: (&str, &str) = ("HACLUSTERD_TEST_OLD_NFTABLES", "1");
/// Lets a daemon use the fence that fits this kernel.
pub const NEW_NFTABLES: (&str, &str) = (OLD_NFTABLES.0, "0");

impl Node {
    pub fn new(net: Net, dir: PathBuf, host: usize) -> Node {
        let nginx = Nginx::new(net, dir.join("nginx"), host);
        Node {
            host,
            net,
            dir,
            nginx,
            daemon: None,
            program: own_program(),
            variables: Vec::new(),
            wrapper: Vec::new(),
            extra_config: String::new(),
            config_changes: Vec::new(),
            finds_nginx: false,
            watches_nginx: true,
            init_options: &[],
            only_files: false,
            listen_network: "10.0.0",
            has_one_address: false,
            only_votes: false,
        }
    }

    pub fn name(&self) -> String {
        format!("lb{}", self.host)
    }

    fn address(&self) -> String {
        format!("{}.{}", self.listen_network, 10 + self.host)
    }

    pub fn command(&self, words: &[&str]) -> Command {
        self.daemon_command(&[], words)
    }

    /// Returns the command that runs haclusterd through `wrapper`.
    pub fn daemon_command(&self, wrapper: &[String], words: &[&str]) -> Command {
        let mut all = wrapper.iter().chain([&self.program]).map(String::as_str).chain(words.iter().copied());
        let mut command = self.net.command(self.host, all.next().unwrap());
        command
            .args(all)
            .envs(self.variables.iter().copied())
            .env("HACLUSTERD_CONFIG", self.dir.join("haclusterd.toml"))
            .env("HACLUSTERD_STATE_DIR", self.dir.join("state"))
            .env("HACLUSTERD_SOCKET", self.dir.join("socket"));
        command
    }

    pub fn run(&self, words: &[&str]) -> Output {
        self.command(words).output().unwrap()
    }

    /// Runs haclusterd on that host as another user and group.
    pub fn run_as(&self, (user, group): (u32, u32), words: &[&str]) -> Output {
        let who = ["setpriv", "--clear-groups", "--reuid", &user.to_string(), "--regid", &group.to_string()];
        self.daemon_command(&who.map(str::to_owned), words).output().unwrap()
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn must(&self, words: &[&str]) -> String {
        let done = self.run(words);
        let error = String::from_utf8_lossy(&done.stderr);
        assert!(done.status.success(), "{} {words:?}: {error}", self.name());
        String::from_utf8(done.stdout).unwrap()
    }

    fn node_options(&self, priority: u8) -> Vec<String> {
        let pid_file = self.nginx.pid_file().display().to_string();
        let nginx: &[&str] = if self.finds_nginx {
            &["--nginx"]
        } else {
            &["--nginx-url", "http://127.0.0.1/", "--nginx-pid", &pid_file]
        };
        let (name, address, priority) = (self.name(), self.address(), priority.to_string());
        let mut options = vec!["--name", &name, "--listen", &address, "--priority", &priority];
        if self.has_one_address {
            options.extend(["--second-listen", "none"]);
        }
        if !self.only_votes {
            options.extend(["--interface", "eth0"]);
        }
        if !self.only_votes && self.watches_nginx {
            options.extend(nginx);
        }
        options.into_iter().map(str::to_owned).collect()
    }

    pub fn init(&self, priority: u8, vip: &str) {
        let options = self.node_options(priority);
        let words: Vec<&str> =
            ["init", "--vip", vip].into_iter().chain(options.iter().map(String::as_str)).collect();
        let is_unchecked = self.only_votes || !self.watches_nginx;
        let no_checks: &[&str] = if is_unchecked { &["--no-checks"] } else { &[] };
        self.must(&[&words, self.init_options, no_checks].concat());
        if self.only_files {
            self.change_first_settings(|settings| *settings = Settings::default());
        }
        if timing::is_patient() {
            self.lengthen_timers();
        }
        self.apply_config_changes();
    }

    fn change_first_settings(&self, change: impl FnOnce(&mut Settings)) {
        let mut document = self.document();
        change(&mut document.settings);
        self.set_document(document);
    }

    pub fn document(&self) -> Document {
        state::load_cluster(&self.state()).unwrap().newest.document
    }

    /// Stores a cluster document as the first one. The daemon must not run.
    pub fn set_document(&self, document: Document) {
        let stored = state::load_cluster(&self.state()).unwrap();
        let changed = StoredCluster { newest: ProvenDocument::first(document), ..stored };
        state::update_cluster(&self.state(), &changed).unwrap();
    }

    /// Changes the files of a new cluster as if `init` had written long timers, so that they are no edit.
    fn lengthen_timers(&self) {
        self.edit(timing::DEFAULT_TIMERS, timing::LONG_TIMERS);
        self.change_first_settings(|settings| {
            let timers = "advert_interval = \"50ms\"\nlease = \"500ms\"";
            settings.text = with_long_check(&settings.text.replace(timers, timing::LONG_TIMERS));
        });
        if let Some(before) = applied::load(&self.state()) {
            applied::store(&self.state(), &Applied { shared: Shared::extract(&self.config()), ..before })
                .unwrap();
        }
    }

    pub fn init_without_vip(&self) {
        let options = self.node_options(100);
        self.must(&["init"].into_iter().chain(options.iter().map(String::as_str)).collect::<Vec<_>>());
        self.set_config(&with_long_check(&self.config()));
    }

    pub fn join(&self, first: &Node, priority: u8, role: &str) {
        let token = first.must(&["token", "create", "--quiet", "--role", role]);
        let file = self.dir.join("token");
        fs::write(&file, token).unwrap();
        self.join_with(&file, first, priority, role);
    }

    /// Joins with the token in this file.
    pub fn join_with(&self, file: &Path, first: &Node, priority: u8, role: &str) {
        let options = self.node_options(priority);
        let (peer, path) = (first.address(), file.display().to_string());
        let words: Vec<&str> = ["join", &peer, "--token-file", &path, "--role", role]
            .into_iter()
            .chain(options.iter().map(String::as_str))
            .collect();
        self.must(&words);
        self.apply_config_changes();
    }

    /// Applies `config_changes` and appends `extra_config`.
    fn apply_config_changes(&self) {
        let replaced = |text: String, (old, new): &(&str, String)| text.replace(old, new);
        let mut config = self.config();
        if self.finds_nginx && !self.only_votes && !config.contains("[[check]]") {
            config += "\n[[check]]\nkind = \"nginx\"\n";
        }
        self.set_config(
            &(self.config_changes.iter().fold(with_long_check(&config), replaced) + &self.extra_config),
        );
    }

    /// The node's state directory.
    pub fn state(&self) -> PathBuf {
        self.dir.join("state")
    }

    /// From the daemon's next start, each of its syncs takes this many milliseconds.
    pub fn slow_down_disk(&mut self, ms: u32) {
        let library = self.dir.join("slow_sync.so");
        clocks::compile(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/slow_sync.c"), &library);
        self.wrapper =
            vec!["env".into(), format!("LD_PRELOAD={}", library.display()), format!("SYNC_MS={ms}")];
    }

    /// Lets the fence's next change of addresses begin late, as if its processor stood still. The caller ends the returned process.
    pub fn delay_fence(&self, delay: Duration) -> Child {
        // Such a change first asks for the names of the interfaces.
        self.trace_thread("fence", &format!("inject=ioctl:delay_enter={}:when=1", delay.as_micros()))
    }

    /// Changes the ruleset, and lets the fence's next request wait as if that had kept the ruleset locked.
    pub fn lock_ruleset(&self, span: Duration) {
        let fault = format!("inject=sendto:delay_enter={}:when=1", span.as_micros());
        let mut tracer = self.trace_thread("fence", &fault);
        self.net.nft(self.host, "add table inet blocklist; delete table inet blocklist");

        std::thread::sleep(span + Duration::from_secs(2));
        tracer.kill().unwrap();
        tracer.wait().unwrap();
    }

    /// `fault`: an expression of strace.
    fn trace_thread(&self, name: &str, fault: &str) -> Child {
        let read = |thread: &Path, file| fs::read_to_string(thread.join(file)).unwrap_or_default();
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid().as_raw_nonzero())).unwrap();
        let thread = threads.flatten().find(|thread| read(&thread.path(), "comm").trim() == name).unwrap();

        let options = ["-q", "-o", "/dev/null", "-e", fault, "-p"];
        let tracer = Command::new("strace").args(options).arg(thread.file_name()).spawn().unwrap();
        timing::until("strace is attached", || !read(&thread.path(), "status").contains("TracerPid:\t0"));
        tracer
    }

    pub fn start(&mut self) {
        self.start_with(&[]);
    }

    /// Restarts the daemon as a package does, so that its VIPs can stay.
    pub fn restart(&mut self) {
        self.signal(Signal::USR2);
        self.reap();
        self.start();
    }

    /// Stops the daemon, which hands its VIPs over.
    pub fn stop(&mut self) {
        self.signal(Signal::TERM);
        self.reap();
    }

    /// Starts the daemon with `--journal`.
    pub fn start_with_journal(&mut self) {
        let path = self.journal();
        self.start_with(&["--journal", &path]);
    }

    /// Path of the running daemon's journal. The journal of the incarnation before ends with `.1`.
    pub fn journal(&self) -> String {
        self.dir.join("journal").display().to_string()
    }

    pub fn start_with(&mut self, options: &[&str]) {
        let log = fs::OpenOptions::new().create(true).append(true).open(self.log_file()).unwrap();
        let mut command = self.daemon_command(&self.wrapper, &[&["run"], options].concat());
        command.stdout(log.try_clone().unwrap()).stderr(log);
        self.daemon = Some(command.spawn().unwrap());
    }

    pub fn config(&self) -> String {
        fs::read_to_string(self.dir.join("haclusterd.toml")).unwrap()
    }

    /// Deletes the state and the configuration, as on a new host.
    pub fn delete_state(&self) {
        fs::remove_dir_all(self.dir.join("state")).unwrap();
        let _ = fs::remove_file(self.dir.join("socket.memory"));
        self.delete_config();
    }

    pub fn delete_config(&self) {
        fs::remove_file(self.dir.join("haclusterd.toml")).unwrap();
    }

    pub fn set_config(&self, text: &str) {
        fs::write(self.dir.join("haclusterd.toml"), text).unwrap();
    }

    /// Replaces a text that the configuration has.
    pub fn edit(&self, old: &str, new: &str) {
        assert!(self.config().contains(old), "{old:?} is not in\n{}", self.config());
        self.set_config(&self.config().replacen(old, new, 1));
    }

    /// Copies the state directory, as a backup does.
    pub fn back_up(&self, name: &str) {
        copy_files(&self.dir.join("state"), &self.dir.join(name));
    }

    /// Replaces the state directory by the backup of this name.
    pub fn restore(&self, name: &str) {
        fs::remove_dir_all(self.dir.join("state")).unwrap();
        copy_files(&self.dir.join(name), &self.dir.join("state"));
    }

    /// Returns a node on another host that has the same key and configuration, except for its address.
    pub fn copy_to(&self, host: usize, dir: PathBuf) -> Node {
        copy_files(&self.dir.join("state"), &dir.join("state"));
        let own = self.address();
        let copy = Node::new(self.net, dir, host);
        copy.set_config(&self.config().replace(&own, &format!("10.0.0.{}", 10 + host)));
        copy
    }

    pub fn log_file(&self) -> PathBuf {
        self.dir.join("log")
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.log_file()).unwrap_or_default()
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(self.daemon.as_ref().expect("the daemon runs"))
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    /// Waits until the daemon has exited.
    pub fn reap(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            let limit = Instant::now() + timing::PATIENCE;
            while daemon.try_wait().unwrap().is_none() {
                assert!(Instant::now() < limit, "{} has not exited:\n{}", self.name(), self.log());
                std::thread::sleep(Duration::from_millis(5));
            }
        }
    }

    pub fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.reap();
    }

    /// Returns true if the daemon has exited without being told to.
    pub fn has_exited(&mut self) -> bool {
        self.daemon.as_mut().is_some_and(|daemon| daemon.try_wait().unwrap().is_some())
    }

    /// Sends a signal to the nginx master and its workers.
    pub fn signal_nginx(&self, signal: Signal) {
        self.nginx.signal(signal);
    }

    pub fn kill_nginx(&mut self) {
        self.nginx.kill();
    }

    pub fn start_nginx(&mut self) {
        self.nginx.start();
    }

    /// Returns the JSON that `haclusterd status`, `members` or `services` prints. `None`: the daemon does not answer.
    pub fn ask(&self, what: &str) -> Option<Value> {
        // The lab asks many times a second, so it does not start the command each time.
        let snapshot = control::snapshot(&self.dir.join("socket"), STATUS_TIMEOUT).ok()?;
        let text = match what {
            "status" => status::json(&snapshot),
            "members" => members::json(&snapshot),
            "services" => services::json(&snapshot),
            _ => unreachable!("{what} has no snapshot"),
        };
        serde_json::from_str(&text).ok()
    }
}

/// In a patient case, lets the check of nginx in this text outlast a stall: it fails after two timeouts.
fn with_long_check(text: &str) -> String {
    let timeout = if timing::is_patient() { "timeout = \"2s\"\n" } else { "" };
    text.replace("kind = \"nginx\"\n", &format!("kind = \"nginx\"\n{timeout}"))
}

fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap().flatten() {
        match fs::copy(file.path(), to.join(file.file_name())) {
            // A daemon that runs writes a temporary file, and then renames it.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            result => _ = result.unwrap(),
        }
    }
}

/// The daemon must not disturb a later lab in the same process.
impl Drop for Node {
    fn drop(&mut self) {
        if let Some(daemon) = &mut self.daemon {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
    }
}
