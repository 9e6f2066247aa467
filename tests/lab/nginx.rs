//! A host's real nginx, and the faults that test cases inject into it.

use crate::crowd::IdleClients;
use crate::disk::Disk;
use crate::net::Net;
use crate::netns::session;
use crate::timing;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, kill_process_group, waitpgid};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const NGINX_TIMEOUT: Duration = timing::PATIENCE;

#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Puts the logs on a separate small disk, and logs each request.
    pub disk: bool,
    /// Maximum number of connections (`worker_connections`), including nginx's own.
    pub connections: u32,
    /// Listens only on the VIP, and on 127.0.0.1 for the health check. The kernel must allow that on hosts without the VIP.
    pub only_vip: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options { disk: false, connections: 512, only_vip: false }
    }
}

/// Where nginx runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    Host,
    /// With processes and mounts of its own.
    Container,
    /// Also with a network of its own. The host forwards port 80 to it, as Docker does.
    OwnNetwork,
}

pub struct Nginx {
    net: Net,
    host: usize,
    root: PathBuf,
    disk: Option<Disk>,
    idle_clients: Option<IdleClients>,
    slow_request: Option<std::net::TcpStream>,
    /// Process group of the first master. Its workers and all later masters belong to it.
    group: Pid,
}

impl Nginx {
    pub fn new(net: Net, root: PathBuf, host: usize) -> Nginx {
        fs::create_dir_all(root.join("logs")).unwrap();
        fs::write(root.join("nginx.conf"), config(&root, host, Options::default())).unwrap();
        let group = start(net, &root, host);
        Nginx { net, host, root, disk: None, idle_clients: None, slow_request: None, group }
    }

    /// Restarts nginx with these options.
    pub fn set(&mut self, options: Options) {
        self.kill();
        fs::write(self.root.join("nginx.conf"), config(&self.root, self.host, options)).unwrap();
        self.disk = None;
        self.disk = options.disk.then(|| Disk::new(&self.root.join("logs")));
        self.start();
    }

    /// Restarts nginx, which then only answers on this host.
    pub fn listen_only_on_loopback(&mut self) {
        self.kill();
        let config = config(&self.root, self.host, Options::default());
        let config = config.replace("listen 80; listen [::]:80", "listen 127.0.0.1:80");
        fs::write(self.root.join("nginx.conf"), config).unwrap();
        self.start();
    }

    /// An nginx that does not run until [`Nginx::serve`] starts it.
    pub fn stopped(net: Net, root: PathBuf, host: usize) -> Nginx {
        fs::create_dir_all(root.join("logs")).unwrap();
        let mut ended = Command::new("true").process_group(0).spawn().unwrap();
        ended.wait().unwrap();
        Nginx {
            net,
            host,
            root,
            disk: None,
            idle_clients: None,
            slow_request: None,
            group: Pid::from_child(&ended),
        }
    }

    /// Restarts nginx with this `http` or `stream` block. Relative paths start at [`Nginx::root`].
    pub fn serve(&mut self, block: &str, place: Place) {
        self.kill();
        let text = format!(
            "load_module /usr/lib/nginx/modules/ngx_stream_module.so;\n\
             user root; pid nginx.pid; error_log logs/error.log; events {{}}\n{block}\n"
        );
        fs::write(self.root.join("nginx.conf"), text).unwrap();
        if place == Place::Host {
            return self.start();
        }
        let mut command = self.net.command(self.host, "unshare");
        command
            .args(["--pid", "--fork", "--mount-proc"])
            .args((place == Place::OwnNetwork).then_some("--net"));
        command.args(self.start_line().split(' ')).args(["-g", "daemon off;"]);
        #[allow(clippy::zombie_processes, reason = "`kill` waits for the whole group")]
        let container = command.stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).spawn().unwrap();
        self.group = Pid::from_child(&container);
        let master =
            until("nginx runs", || children(self.group).into_iter().find(|pid| !children(*pid).is_empty()));
        if place == Place::OwnNetwork {
            self.publish(master);
        }
    }

    /// Connects the network of a container with its host.
    fn publish(&self, master: Pid) {
        let inside = format!("nsenter --net --target {} ip", master.as_raw_nonzero());
        for line in [
            format!("ip link add docker0 type veth peer name eth0 netns {}", master.as_raw_nonzero()),
            "ip address add 172.17.0.1/16 dev docker0".into(),
            "ip link set docker0 up".into(),
            "sysctl -w net.ipv4.ip_forward=1".into(),
            format!("{inside} address add 172.17.0.2/16 dev eth0"),
            format!("{inside} link set eth0 up"),
            format!("{inside} route add default via 172.17.0.1"),
        ] {
            self.net.must(self.host, &line);
        }
        self.net.nft(
            self.host,
            "table ip docker { \
             chain inward { type nat hook prerouting priority -100; fib daddr type local tcp dport 80 dnat to 172.17.0.2; }; \
             chain outward { type nat hook postrouting priority 100; ip saddr 172.17.0.2 masquerade; }; }",
        );
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The command line that starts nginx.
    pub fn start_line(&self) -> String {
        let root = self.root.display();
        format!("/usr/sbin/nginx -p {root} -c {root}/nginx.conf")
    }

    /// Takes over an nginx that another process has started.
    pub fn adopt(&mut self) {
        let master = until("nginx runs", || running_master(&self.pid_file()));
        session::pass_priority_to(master);
        self.group = rustix::process::getpgid(Some(master)).unwrap();
    }

    pub fn pid_file(&self) -> PathBuf {
        self.root.join("nginx.pid")
    }

    /// Gives the workers real-time priority, if this machine allows that.
    pub fn raise_priority(&self) {
        let script = r#"pgrep -P "$(cat "$0")" | xargs -n 1 chrt --rr --pid 1"#;
        std::process::Command::new("sh").args(["-c", script]).arg(self.pid_file()).status().unwrap();
    }

    pub fn error_log(&self) -> String {
        fs::read_to_string(self.root.join("logs/error.log")).unwrap_or_default()
    }

    /// Sends a signal to the master and its workers.
    pub fn signal(&self, signal: Signal) {
        kill_process_group(self.group, signal).unwrap();
    }

    /// Sends a signal to the workers. While they are stopped, the kernel still accepts connections for them.
    pub fn signal_workers(&self, signal: Signal) {
        self.workers().into_iter().for_each(|worker| kill_process(worker, signal).unwrap());
    }

    pub fn workers(&self) -> Vec<Pid> {
        children(self.master())
    }

    pub fn master(&self) -> Pid {
        read_pid(&self.pid_file()).expect("nginx runs")
    }

    /// Kills all processes of nginx and waits for their end.
    pub fn kill(&mut self) {
        // nginx may be dead already.
        let _ = kill_process_group(self.group, Signal::KILL);
        // The lab is process 1 of its PID namespace, so nginx's orphaned processes become its children.
        while waitpgid(self.group, WaitOptions::empty()).is_ok() {}
    }

    pub fn start(&mut self) {
        self.group = start(self.net, &self.root, self.host);
    }

    /// Makes nginx read its configuration again.
    pub fn reload(&self) {
        kill_process(self.master(), Signal::HUP).unwrap();
    }

    /// Stops nginx as its unit does, while a request keeps its master alive for a minute.
    pub fn quit_slowly(&mut self) {
        let request = self.net.inside(self.host, || {
            let mut stream = std::net::TcpStream::connect(("127.0.0.1", 80))?;
            std::io::Write::write_all(&mut stream, b"GET / HTTP/1.1\r\nHost: a\r\n\r\nGET / HT")?;
            stream.peek(&mut [0]).map(|_| stream)
        });
        self.slow_request = Some(request.join().unwrap().unwrap());
        kill_process(self.master(), Signal::QUIT).unwrap();
    }

    /// Upgrades nginx: a new master takes over the sockets. The old one ends once the new one has workers.
    pub fn upgrade(&self) {
        let old = self.master();
        kill_process(old, Signal::USR2).unwrap();
        until("the new master has workers", || running_master(&self.pid_file()).filter(|new| *new != old));
        kill_process(old, Signal::QUIT).unwrap();
        // Until then, the new master would ignore another upgrade.
        until("the old master has ended", || children(old).is_empty().then_some(()));
    }

    pub fn disk(&self) -> &Disk {
        self.disk.as_ref().expect("the option `disk`")
    }

    /// Makes nginx open its log files again, after their disk was replaced.
    pub fn reopen_logs(&self) {
        kill_process(self.master(), Signal::USR1).unwrap();
    }

    /// Uses up nginx's connections, so that it closes new ones without an answer.
    pub fn saturate(&mut self) {
        let web = SocketAddr::from(([10, 0, 0, 10 + self.host as u8], 80));
        self.idle_clients = Some(IdleClients::connect(self.net, web));
    }

    pub fn relieve(&mut self) {
        self.idle_clients = None;
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        self.kill();
    }
}

fn config(root: &Path, host: usize, options: Options) -> String {
    let root = root.display();
    let access_log = if options.disk { format!("{root}/logs/access.log") } else { "off".to_owned() };
    let listen = match options.only_vip {
        true => "listen 10.0.0.100:80; listen [fd00::100]:80; listen 127.0.0.1:80",
        false => "listen 80; listen [::]:80",
    };
    format!(
        "user root; pid {root}/nginx.pid; error_log {root}/logs/error.log; worker_processes 1;\n\
         events {{ worker_connections {}; }}\n\
         http {{\n\
           access_log {access_log};\n\
           client_header_timeout 1h; keepalive_timeout 1h; keepalive_requests 1000000;\n\
           proxy_buffering off; proxy_request_buffering off;\n\
           server {{ {listen}; location / {{ return 200 'lb{host}'; }}\n\
             location = /download {{ root {root}; limit_rate 50k; }}\n\
             location /slow/ {{ proxy_pass http://127.0.0.1:8080/; }}\n\
             location /socket {{ proxy_pass http://127.0.0.1:8080; proxy_http_version 1.1;\n\
               proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection upgrade; }} }}\n\
         }}\n",
        options.connections
    )
}

/// Starts nginx as a daemon and returns its master. As a child of this process, the master would refuse an upgrade
/// (USR2).
fn start(net: Net, root: &Path, host: usize) -> Pid {
    let file = root.join("nginx.pid");
    let _ = fs::remove_file(&file);
    let mut command = net.command(host, "/usr/sbin/nginx");
    command.arg("-p").arg(root).arg("-c").arg(root.join("nginx.conf"));
    let started = command.stdout(Stdio::null()).stderr(Stdio::null()).status().unwrap();
    assert!(started.success(), "nginx does not start: is nginx installed?");

    let master = until("nginx runs", || running_master(&file));
    session::pass_priority_to(master);
    master
}

fn read_pid(file: &Path) -> Option<Pid> {
    pid(fs::read_to_string(file).ok()?.trim())
}

/// Returns the master if it has workers.
fn running_master(file: &Path) -> Option<Pid> {
    read_pid(file).filter(|master| !children(*master).is_empty())
}

fn children(of: Pid) -> Vec<Pid> {
    // Not every kernel has /proc/PID/task/PID/children.
    let processes =
        fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| pid(entry.file_name().to_str()?));
    let parent = |process: &Pid| {
        let stat = fs::read_to_string(format!("/proc/{}/stat", process.as_raw_nonzero())).unwrap_or_default();
        // The process name may contain any character. After it come the state and the parent.
        let (_, rest) = stat.rsplit_once(") ")?;
        pid(rest.split(' ').nth(1)?)
    };
    processes.filter(|process| parent(process) == Some(of)).collect()
}

fn pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok()?)
}

fn until<T>(what: &str, happens: impl Fn() -> Option<T>) -> T {
    let limit = Instant::now() + NGINX_TIMEOUT;
    loop {
        if let Some(value) = happens() {
            return value;
        }
        assert!(Instant::now() < limit, "not within {NGINX_TIMEOUT:?}: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Tests that each injected fault has the effect that its name says.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::in_parallel;
    use crate::lab;
    use rustix::process::getpid;

    fn with(options: Options, body: impl FnOnce(&mut Nginx)) {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("nginx");
        let mut nginx = Nginx::new(Net::new(1), root, 1);
        nginx.set(options);
        body(&mut nginx);
    }

    fn answers() -> bool {
        lab::answering_host(Net, [10, 0, 0, 11].into()).is_some_and(|who| who == "lb1")
    }

    fn until_true(what: &str, so: impl Fn() -> bool) {
        until(what, || so().then_some(()));
    }

    #[test]
    fn stopped_workers_answer_only_after_they_continue() {
        in_parallel(|| {
            with(Options::default(), |nginx| {
                nginx.signal_workers(Signal::STOP);
                assert!(!answers());
                nginx.signal_workers(Signal::CONT);
                assert!(answers());
            });
        });
    }

    #[test]
    fn nginx_has_the_priority_of_its_case() {
        in_parallel(|| {
            with(Options::default(), |nginx| {
                assert_eq!(session::niceness(nginx.workers()[0]), session::niceness(getpid()));
            });
        });
    }

    #[test]
    fn saturated_nginx_rejects_clients() {
        in_parallel(|| {
            with(Options { connections: 32, ..Options::default() }, |nginx| {
                nginx.saturate();
                assert!(!answers());
                assert!(nginx.error_log().contains("32 worker_connections are not enough"));
                nginx.relieve();
                until_true("nginx answers again", answers);
            });
        });
    }

    #[test]
    fn nginx_can_be_reloaded_and_upgraded_repeatedly() {
        in_parallel(|| {
            with(Options::default(), |nginx| {
                for _ in 0..2 {
                    let worker = nginx.workers()[0];
                    nginx.reload();
                    until_true("new workers replace the old ones", || {
                        nginx.workers().iter().all(|other| *other != worker)
                    });
                    let master = nginx.master();
                    nginx.upgrade();
                    assert_ne!(nginx.master(), master);
                    assert!(answers());
                }
                nginx.kill();
                assert!(!answers());
                nginx.start();
                assert!(answers());
            });
        });
    }

    /// Returns true if the program succeeds for a new file in the log directory. It has its own mount namespace, as
    /// nginx has.
    fn succeeds_in_log_directory(program: &str, words: &[&str], nginx: &Nginx) -> bool {
        let logs = nginx.root.join("logs");
        Net.command(1, program).args(words).arg(logs.join("new")).output().unwrap().status.success()
    }

    fn logs_requests(nginx: &Nginx) -> bool {
        let length = || fs::metadata(nginx.root.join("logs/access.log")).map_or(0, |file| file.len());
        let before = length();
        // More than a block, because the log file may still have space in its last one.
        (0..50).for_each(|_| assert!(answers()));
        length() > before + 40 * 60
    }

    #[test]
    fn log_disk_can_be_full_fail_and_be_unmounted() {
        in_parallel(|| {
            with(Options { disk: true, ..Options::default() }, |nginx| {
                assert!(logs_requests(nginx));
                nginx.disk().fill();
                assert!(!logs_requests(nginx));
                nginx.disk().free();
                // After a full disk, nginx writes no logs for one second.
                until_true("nginx logs requests again", || logs_requests(nginx));
                nginx.disk().fail();
                assert!(!logs_requests(nginx));
                assert!(!succeeds_in_log_directory("touch", &[], nginx));
                nginx.disk().replace();
                nginx.reopen_logs();
                until_true("nginx logs requests to the new disk", || logs_requests(nginx));
                assert!(succeeds_in_log_directory("touch", &[], nginx));
                nginx.disk().unmount_lazily();
                assert!(!succeeds_in_log_directory("test", &["-e"], nginx));
                assert!(answers());
                nginx.disk().mount();
            });
        });
    }
}
