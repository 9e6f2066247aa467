//! Runs the health checks, most of them against a real nginx that each test starts for itself.

use crate::netns::session;
use haclusterd::config::Config;
use haclusterd::engine::health::Outcome;
use haclusterd::io::checks::{self, Running};
use rustix::process::{Pid, Signal, getpgid, kill_process_group};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// An nginx with a configuration of its own. It is killed when this value is dropped.
struct Nginx {
    dir: tempfile::TempDir,
    master: Child,
    port: u16,
    /// Process groups of all masters that were started. A master in the background has its own.
    groups: Vec<Pid>,
}

impl Nginx {
    fn start() -> Nginx {
        Nginx::start_with("daemon off;")
    }

    fn start_with(directives: &str) -> Nginx {
        let server = |port| {
            format!(
                "server {{ listen 127.0.0.1:{port}; location / {{ return 200 'ok'; }}\n\
                 location /stub {{ stub_status; }} location /silent {{ return 444; }}\n\
                 location /broken {{ return 503; }} }}"
            )
        };
        Nginx::with(server, directives)
    }

    fn with(server: impl Fn(u16) -> String, directives: &str) -> Nginx {
        Nginx::with_blocks(|port| format!("http {{ access_log off; {} }}", server(port)), directives)
    }

    fn with_blocks(blocks: impl Fn(u16) -> String, directives: &str) -> Nginx {
        let port = free_port();
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        certificate(root, 30);
        let config = format!(
            "user root; pid {0}/nginx.pid; error_log {0}/error.log; events {{ worker_connections 64; }} {1}\n",
            root.display(),
            blocks(port)
        );
        std::fs::write(root.join("nginx.conf"), config).unwrap();
        let mut nginx = Nginx { master: Nginx::spawn(root, directives), dir, port, groups: Vec::new() };
        nginx.wait();
        nginx
    }

    fn spawn(root: &Path, directives: &str) -> Child {
        let conf = root.join("nginx.conf");
        let mut command = Command::new("/usr/sbin/nginx");
        command.arg("-p").arg(root).arg("-c").arg(conf).args(["-g", directives]);
        command.stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        command.spawn().expect("nginx is not installed")
    }

    fn start_again(&mut self) {
        std::fs::remove_file(self.pid_file()).unwrap();
        self.master = Nginx::spawn(self.dir.path(), "daemon on;");
        self.wait();
    }

    /// Waits until nginx has written its pid file and has workers. It listens before that.
    fn wait(&mut self) {
        let until = Instant::now() + Duration::from_secs(5);
        let is_ready = |nginx: &Nginx| {
            let written = std::fs::read_to_string(nginx.pid_file()).is_ok_and(|pid| !pid.trim().is_empty());
            written && !nginx.workers().is_empty()
        };
        while !is_ready(self) {
            assert!(Instant::now() < until, "nginx does not start: {:?}", self.master.try_wait());
            std::thread::sleep(Duration::from_millis(10));
        }
        let master = Pid::from_raw(self.pid() as i32);
        session::pass_priority_to(master.unwrap());
        self.groups.push(getpgid(master).unwrap());
    }

    /// Kills all masters and workers. Workers outlive a master that was killed.
    fn kill_groups(&self) {
        for group in &self.groups {
            let _ = kill_process_group(*group, Signal::KILL);
        }
    }

    /// Kills the master that the pid file names, and its workers.
    fn kill_all(&mut self) {
        let master = self.pid();
        Nginx::signal(master, "STOP"); // so that it does not start new workers
        let all = [self.workers(), vec![master]].concat();
        all.into_iter().for_each(|pid| Nginx::signal(pid, "KILL"));
        let _ = self.master.wait();
    }

    fn workers(&self) -> Vec<u32> {
        let pid = self.pid();
        let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
        children.split_ascii_whitespace().map(|pid| pid.parse().unwrap()).collect()
    }

    fn signal_workers(&self, signal: &str) {
        self.workers().into_iter().for_each(|pid| Nginx::signal(pid, signal));
    }

    fn pid_file(&self) -> PathBuf {
        self.dir.path().join("nginx.pid")
    }

    fn pid(&self) -> u32 {
        std::fs::read_to_string(self.pid_file()).unwrap().trim().parse().unwrap()
    }

    fn signal(pid: u32, signal: &str) {
        assert!(
            Command::new("kill").args([&format!("-{signal}"), &pid.to_string()]).status().unwrap().success()
        );
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        self.groups.push(Pid::from_child(&self.master));
        self.kill_groups();
        let _ = self.master.wait();
    }
}

fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

/// A running check.
struct Watch {
    results: mpsc::Receiver<(Instant, Outcome)>,
    _running: Running,
    _runtime: tokio::runtime::Runtime,
}

impl Watch {
    /// Runs a check. `settings`: the contents of its `[[check]]` section. Only the results of one part are received.
    fn new(settings: &str, wanted_part: &'static str) -> Watch {
        let text = format!("[node]\nname = 'n'\nlisten = '127.0.0.1'\n[[check]]\n{settings}");
        let config = Config::parse(&text, Path::new("t.toml")).unwrap();
        let (send, results) = mpsc::channel();
        let report: checks::Report = Arc::new(move |_: &str, part: &str, outcome| {
            if part == wanted_part {
                let _ = send.send((Instant::now(), outcome));
            }
        });
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let guard = runtime.enter();
        let mut running = Running::default();
        running.update(&config, &report);
        drop(guard);
        Watch { results, _running: running, _runtime: runtime }
    }

    fn process(pid_file: &Path) -> Watch {
        Watch::new(&format!("kind = 'nginx'\nlog_dirs = []\npid_file = '{}'", pid_file.display()), "process")
    }

    /// `request`: a path, and after a space further settings.
    fn http(port: u16, request: &str) -> Watch {
        let (path, settings) = request.split_once(' ').unwrap_or((request, ""));
        let url = format!("url = 'http://127.0.0.1:{port}{path}'");
        Watch::new(&format!("kind = 'http'\n{url}\ninterval = '100ms'\ntimeout = '1s'\n{settings}"), "")
    }

    fn next(&self) -> (Instant, Outcome) {
        self.results.recv_timeout(Duration::from_secs(5)).expect("no result")
    }

    /// Waits for the next result. Returns its reason, or `pass`.
    fn reason(&self) -> String {
        match self.next().1 {
            Outcome::Pass | Outcome::Answered(_) => "pass".into(),
            Outcome::Number(number) => number.to_string(),
            Outcome::Warn(reason)
            | Outcome::Saturated(reason)
            | Outcome::Fail(reason)
            | Outcome::BadPage(reason)
            | Outcome::Certain(reason)
            | Outcome::NoServer(reason)
            | Outcome::Unanswered(reason, _)
            | Outcome::Closing(reason) => reason,
        }
    }

    fn until(&self, is_expected: impl Fn(&Outcome) -> bool) {
        let limit = Instant::now() + Duration::from_secs(10);
        loop {
            let outcome = self.next().1;
            if is_expected(&outcome) {
                return;
            }
            assert!(Instant::now() < limit, "still {outcome:?}");
        }
    }

    fn expect_no_result_for(&self, span: Duration) {
        assert!(self.results.recv_timeout(span).is_err(), "the state has changed");
    }
}

#[test]
fn exit_of_the_master_is_noticed_at_once_and_a_new_master_is_watched() {
    let mut nginx = Nginx::start();
    let watch = Watch::process(&nginx.pid_file());
    assert_eq!(watch.next().1, Outcome::Pass);
    let killed = Instant::now();
    nginx.master.kill().unwrap();
    let (seen, outcome) = watch.next();
    assert!(matches!(&outcome, Outcome::Certain(reason) if reason.contains("has exited")), "{outcome:?}");
    println!("the exit of nginx was noticed after {:?}", seen - killed);
    assert!(seen - killed < Duration::from_secs(1));
    nginx.master.wait().unwrap();
    // The old worker still listens on the port.
    nginx.kill_groups();
    std::thread::sleep(Duration::from_millis(200));
    nginx.master = Nginx::spawn(nginx.dir.path(), "daemon off;");
    assert_eq!(watch.next().1, Outcome::Pass);
}

/// nginx's process is only checked when it starts or exits, and its log disk not at all with these settings.
#[test]
fn unchanged_results_are_repeated_until_the_check_can_be_up() {
    let nginx = Nginx::start();
    for part in ["process", "logs"] {
        let watch = watch_nginx(&nginx, part, "log_dirs = []\nrise = 3");
        for _ in 0..3 {
            assert_eq!(watch.next().1, Outcome::Pass, "{part}");
        }
    }
}

#[test]
fn reload_and_binary_upgrade_are_no_failure() {
    let nginx = Nginx::start_with("daemon on;"); // in the foreground, nginx refuses an upgrade
    let watch = Watch::process(&nginx.pid_file());
    assert_eq!(watch.next().1, Outcome::Pass);
    let old = nginx.pid();
    Nginx::signal(old, "HUP");
    watch.expect_no_result_for(Duration::from_millis(500));
    Nginx::signal(old, "USR2");
    std::thread::sleep(Duration::from_millis(700));
    Nginx::signal(old, "QUIT");
    watch.expect_no_result_for(Duration::from_millis(500));
    Nginx::signal(nginx.pid(), "KILL");
    assert!(watch.reason().contains("has exited"), "the new master is watched");
}

#[test]
fn pid_file_without_an_nginx_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("nginx.pid");
    assert!(Watch::process(&file).reason().contains("start nginx, or correct `pid_file`"));
    std::fs::write(&file, std::process::id().to_string()).unwrap();
    assert!(Watch::process(&file).reason().contains("not nginx"));
    std::fs::write(&file, "zero").unwrap();
    assert!(Watch::process(&file).reason().contains("does not contain a process ID"));
}

#[test]
fn failed_requests_have_different_reasons() {
    let nginx = Nginx::start();
    assert_eq!(Watch::http(nginx.port, "/").reason(), "pass");
    assert!(Watch::http(nginx.port, "/broken").reason().ends_with("answered 503"));
    assert_eq!(Watch::http(nginx.port, "/broken status = '500-599'").reason(), "pass");
    assert_eq!(Watch::http(nginx.port, "/ body = 'ok'").reason(), "pass");
    assert!(
        Watch::http(nginx.port, "/ body = 'ko'")
            .reason()
            .ends_with("answered 200, but the first 64 KiB of the body do not contain \"ko\"")
    );
    assert!(
        Watch::http(nginx.port, "/silent")
            .reason()
            .contains("closed the connection before the answer was complete")
    );
    assert!(Watch::http(free_port(), "/").reason().contains("connection refused"));
    let hung = TcpListener::bind("127.0.0.1:0").unwrap();
    assert!(Watch::http(hung.local_addr().unwrap().port(), "/").reason().contains("no answer within 1s"));
}

/// Writes a certificate for www.example.com that expires in `days`, and its key.
fn certificate(dir: &Path, days: i64) {
    let now = std::time::SystemTime::now();
    let day = Duration::from_secs(86_400);
    let mut params = rcgen::CertificateParams::new(vec!["www.example.com".into()]).unwrap();
    params.not_before = (now - 90 * day).into();
    params.not_after = match u32::try_from(days) {
        Ok(days) => (now + days * day + day / 2).into(),
        Err(_) => (now - u32::try_from(-days).unwrap() * day).into(),
    };
    let key = rcgen::KeyPair::generate().unwrap();
    std::fs::write(dir.join("cert.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(dir.join("key.pem"), key.serialize_pem()).unwrap();
}

#[test]
fn certificate_is_checked_and_its_end_announced() {
    let dir = tempfile::tempdir().unwrap();
    let reason = |days, settings: &str| {
        certificate(dir.path(), days);
        let [cert, key] = ["cert.pem", "key.pem"].map(|file| dir.path().join(file).display().to_string());
        let server = |port| {
            format!(
                "server {{ listen 127.0.0.1:{port} ssl; ssl_certificate {cert}; ssl_certificate_key {key};\n\
                     location / {{ return 200 '$ssl_server_name'; }} }}"
            )
        };
        let nginx = Nginx::with(server, "daemon off;");
        let url = format!("url = 'https://127.0.0.1:{}/'\nhost = 'www.example.com'", nginx.port);
        Watch::new(&format!("kind = 'http'\n{url}\n{settings}"), "").reason()
    };
    let own = format!("ca = '{}'", dir.path().join("cert.pem").display());
    assert_eq!(reason(30, "body = 'www.example.com'"), "pass", "the name is sent");
    assert_eq!(reason(30, &own), "pass");
    assert!(reason(30, "").eq("pass"), "without a CA, the issuer does not count");
    assert!(reason(10, "").ends_with("the certificate expires in 10 days"));
    assert_eq!(reason(10, "certificate_warning = '5days'"), "pass");
    assert!(reason(-3, "").ends_with("the certificate expired 3 days ago"));
    let other = tempfile::tempdir().unwrap();
    certificate(other.path(), 30);
    let foreign = reason(30, &format!("ca = '{}'", other.path().join("cert.pem").display()));
    assert!(foreign.contains(": TLS: ") && foreign.contains("certificate"), "{foreign}");
    let plain = Nginx::start();
    let url = format!("kind = 'http'\nurl = 'https://127.0.0.1:{}/'", plain.port);
    assert!(Watch::new(&url, "").reason().contains(": TLS: "));
}

/// Opens connections with incomplete requests, which nginx keeps open. When connections become scarce, nginx closes those without a
/// request, so each one sends its part before the next one is opened.
fn crowd(port: u16, size: usize) -> Vec<TcpStream> {
    let half = |_| {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let _ = stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n");
        std::thread::sleep(Duration::from_millis(2));
        stream
    };
    (0..size).map(half).collect()
}

fn watch_nginx(nginx: &Nginx, part: &'static str, settings: &str) -> Watch {
    let pid = nginx.pid_file();
    Watch::new(
        &format!(
            "kind = 'nginx'\npid_file = '{}'\ninterval = '100ms'\ntimeout = '1s'\n{settings}",
            pid.display()
        ),
        part,
    )
}

#[test]
fn address_and_logs_are_found_in_the_configuration_of_nginx() {
    let nginx = Nginx::start();
    assert_eq!(watch_nginx(&nginx, "http", "").reason(), "pass");
    assert_eq!(watch_nginx(&nginx, "logs", "").reason(), "pass");
    nginx.signal_workers("STOP");
    let text = watch_nginx(&nginx, "http", "").reason();
    assert!(text.starts_with(&format!("127.0.0.1:{}: no answer", nginx.port)), "{text}");
    nginx.signal_workers("CONT");
}

/// Each entry is a block of nginx's configuration, with PORT for a free port and BACKEND for a server.
const UNUSUAL_BLOCKS: [&str; 11] = [
    "http { server { listen 127.0.0.1:PORT ssl; ssl_reject_handshake on; } }",
    "http { server { listen 127.0.0.1:PORT ssl; TLS ssl_verify_client on; ssl_client_certificate cert.pem; } }",
    "http { server { listen 127.0.0.1:PORT ssl http2; TLS ssl_protocols TLSv1.3; } }",
    "http { server { listen 127.0.0.1:PORT ssl proxy_protocol; TLS } }",
    "http { server { listen 127.0.0.1:PORT http2 proxy_protocol; } }",
    "http { server { listen [::1]:PORT deferred reuseport; deny all; auth_basic a; auth_basic_user_file b; } }",
    "http { limit_req_zone $host zone=a:1m rate=1r/m; limit_conn_zone $host zone=b:1m; \
     server { listen 127.0.0.1:PORT; limit_req zone=a; limit_conn b 1; location / { proxy_pass http://BACKEND; } } }",
    "http { server { listen unix:DIR/socket; } }",
    "stream { server { listen 127.0.0.1:PORT; proxy_pass BACKEND; } }",
    "stream { server { listen 127.0.0.1:PORT udp; proxy_pass BACKEND; } }",
    "mail { auth_http BACKEND; server { listen 127.0.0.1:PORT; protocol smtp; } }",
];

#[test]
fn check_without_url_touches_no_backend_or_log_and_finds_a_hang() {
    let test = |block: &str| {
        let (backend, dir) = (TcpListener::bind("127.0.0.1:0").unwrap(), tempfile::tempdir().unwrap());
        let block = block
            .replace("http { ", "http { access_log access.log; ")
            .replace("TLS ", "ssl_certificate cert.pem; ssl_certificate_key key.pem; ")
            .replace("BACKEND", &backend.local_addr().unwrap().to_string())
            .replace("DIR", dir.path().to_str().unwrap());
        let modules = "load_module /usr/lib/nginx/modules/ngx_stream_module.so; \
                       load_module /usr/lib/nginx/modules/ngx_mail_module.so; daemon off;";
        let nginx = Nginx::with_blocks(|port| block.replace("PORT", &port.to_string()), modules);
        let watch = watch_nginx(&nginx, "http", "");
        for _ in 0..3 {
            assert_eq!(watch.next().1, Outcome::Pass, "{block}");
        }
        for log in ["access.log", "error.log"] {
            assert_eq!(
                std::fs::read_to_string(nginx.dir.path().join(log)).unwrap_or_default(),
                "",
                "{block}"
            );
        }
        backend.set_nonblocking(true).unwrap();
        assert!(backend.accept().is_err(), "{block}");
        nginx.signal_workers("STOP");
        watch.until(|outcome| matches!(outcome, Outcome::Fail(_)));
    };
    std::thread::scope(|scope| {
        for blocks in UNUSUAL_BLOCKS.chunks(4) {
            scope.spawn(|| blocks.iter().copied().for_each(test));
        }
    });
}

#[test]
fn one_stopped_process_is_a_failure() {
    let nginx = Nginx::start_with("daemon off; worker_processes 2;");
    let watch = watch_nginx(&nginx, "http", "");
    assert_eq!(watch.next().1, Outcome::Pass);
    for pid in [*nginx.workers().last().unwrap(), nginx.pid()] {
        Nginx::signal(pid, "STOP");
        watch.until(|outcome| matches!(outcome, Outcome::Fail(_)));
        Nginx::signal(pid, "CONT");
        watch.until(|outcome| *outcome == Outcome::Pass);
    }
}

#[test]
fn process_that_stays_stopped_does_not_count() {
    let seconds = format!("600.{}", std::process::id());
    let mut child = std::process::Command::new("sleep").arg(&seconds).spawn().unwrap();
    let watch =
        Watch::new(&format!("kind = 'process'\ncommand = ['sleep', '{seconds}']\ninterval = '100ms'"), "");
    watch.until(|outcome| *outcome == Outcome::Pass);

    let stopped_at = Instant::now();
    Nginx::signal(child.id(), "STOP");
    watch.until(|outcome| matches!(outcome, Outcome::Fail(_)));
    let waited = stopped_at.elapsed();

    Nginx::signal(child.id(), "CONT");
    watch.until(|outcome| *outcome == Outcome::Pass);
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(waited > Duration::from_secs(1), "a stop of {waited:?} must move no VIP");
}

#[test]
fn slow_or_wrong_page_is_a_lesser_failure_than_a_hang() {
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let slow = format!("location /slow {{ proxy_pass http://{}; }}", backend.local_addr().unwrap());
    let server =
        |port| format!("server {{ listen 127.0.0.1:{port}; {slow} location /wrong {{ return 502; }} }}");
    let nginx = Nginx::with(server, "daemon off;");
    let page =
        |port, path| watch_nginx(&nginx, "http", &format!("url = 'http://127.0.0.1:{port}{path}'")).next().1;
    for path in ["/slow", "/wrong"] {
        for outcome in [page(nginx.port, path), Watch::http(nginx.port, path).next().1] {
            assert!(matches!(outcome, Outcome::BadPage(_)), "{path}: {outcome:?}");
        }
    }
    nginx.signal_workers("STOP");
    for outcome in [page(nginx.port, "/slow"), page(free_port(), "/"), Watch::http(free_port(), "/").next().1]
    {
        assert!(matches!(outcome, Outcome::Fail(_)), "{outcome:?}");
    }
}

#[test]
fn worker_at_its_limit_is_saturated_and_a_hanging_one_has_failed() {
    let nginx = Nginx::start();
    let watch = watch_nginx(&nginx, "http", "");
    assert_eq!(watch.next().1, Outcome::Pass);
    let crowd = crowd(nginx.port, 160);
    let saturated = |outcome: &Outcome| match outcome {
        Outcome::Saturated(reason) => reason.contains("of 64 worker_connections in use"),
        _ => false,
    };
    let until = Instant::now() + Duration::from_secs(5);
    while !saturated(&watch.next().1) {
        assert!(Instant::now() < until);
    }
    for _ in 0..5 {
        let outcome = watch.next().1;
        assert!(saturated(&outcome), "{outcome:?}");
    }
    // Now the worker hangs while it is at its limit.
    nginx.signal_workers("STOP");
    let until = Instant::now() + Duration::from_secs(5);
    while !matches!(watch.next().1, Outcome::Fail(reason) if reason.contains("no answer within 1s")) {
        assert!(Instant::now() < until);
    }
    nginx.signal_workers("CONT");
    drop(crowd);
    let until = Instant::now() + Duration::from_secs(5);
    while watch.next().1 != Outcome::Pass {
        assert!(Instant::now() < until);
    }
}

/// Reloads nginx with another port, and waits until the requests of the check go there.
fn expect_to_follow_a_reload(nginx: &Nginx, watch: &Watch) {
    let conf = nginx.dir.path().join("nginx.conf");
    let text = std::fs::read_to_string(&conf).unwrap();
    let text = text.replace(&nginx.port.to_string(), &free_port().to_string());
    std::fs::write(&conf, text.replace("http {", "http { client_header_timeout 1h;")).unwrap();
    Nginx::signal(nginx.pid(), "HUP");
    let reloaded = Instant::now();
    let followed = |(at, outcome): (Instant, Outcome)| {
        assert!(at < reloaded + Duration::from_secs(5), "{outcome:?}");
        at > reloaded + Duration::from_secs(1) && outcome == Outcome::Pass
    };
    while !followed(watch.next()) {}
    assert_eq!(watch.next().1, Outcome::Pass);
}

#[test]
fn reload_is_noticed_while_an_old_worker_still_has_a_connection() {
    let nginx = Nginx::start_with("daemon on;");
    let watch = watch_nginx(&nginx, "http", "");
    assert_eq!(watch.next().1, Outcome::Pass);
    let _slow = crowd(nginx.port, 1);
    expect_to_follow_a_reload(&nginx, &watch);
}

#[test]
fn reload_is_noticed_while_the_configuration_is_read() {
    let nginx = Nginx::start_with("daemon on;");
    let (root, conf) = (nginx.dir.path(), nginx.dir.path().join("nginx.conf"));
    let (script, read) = (root.join("slow-nginx"), root.join("read"));
    let text = format!("/usr/sbin/nginx \"$@\"\ncase $* in *-T*) touch {}; sleep 1;; esac\n", read.display());
    std::fs::write(&script, text).unwrap();
    let command = format!("command = ['/bin/sh', {script:?}, '-p', {root:?}, '-c', {conf:?}]");
    let watch = watch_nginx(&nginx, "http", &command);
    let until = Instant::now() + Duration::from_secs(5);
    while !read.exists() {
        assert!(Instant::now() < until);
        std::thread::sleep(Duration::from_millis(10));
    }
    expect_to_follow_a_reload(&nginx, &watch);
}

/// nginx keeps running with the configuration that it has read, so an invalid file is no failure.
#[test]
fn invalid_configuration_file_is_no_failure() {
    let nginx = Nginx::start_with("daemon on;");
    std::fs::write(nginx.dir.path().join("nginx.conf"), "nonsense").unwrap();
    let watch = |part| watch_nginx(&nginx, part, "");
    assert_eq!(watch("process").reason(), "pass");
    assert_eq!(watch("logs").reason(), "pass");
    assert_eq!(watch("http").reason(), "pass");
    nginx.signal_workers("STOP");
    assert_eq!(watch("http").next().1, Outcome::Fail(format!("worker {} is stopped", nginx.workers()[0])));
}

#[test]
fn nginx_without_free_files_stays_saturated() {
    let nginx = Nginx::with(
        |port| format!("server {{ listen 127.0.0.1:{port}; location / {{ return 200 'ok'; }} }}"),
        "daemon on; worker_rlimit_nofile 24;",
    );
    let watch = watch_nginx(&nginx, "http", "");
    assert_eq!(watch.next().1, Outcome::Pass);
    let _crowd = crowd(nginx.port, 40);
    let until = Instant::now() + Duration::from_secs(5);
    while !matches!(watch.next().1, Outcome::Saturated(_)) {
        assert!(Instant::now() < until);
    }
    for _ in 0..10 {
        let outcome = watch.next().1;
        assert!(matches!(&outcome, Outcome::Saturated(_)), "{outcome:?}");
    }
}

#[test]
fn stub_status_shows_saturation_before_the_limit() {
    let nginx = Nginx::start();
    let stub = format!("stub_status = 'http://127.0.0.1:{}/stub'", nginx.port);
    let watch = watch_nginx(&nginx, "http", &stub);
    assert_eq!(watch.next().1, Outcome::Pass);
    // 90 % of 64, including the check's own connection
    let _crowd = crowd(nginx.port, 57);
    let until = Instant::now() + Duration::from_secs(5);
    loop {
        match watch.next().1 {
            Outcome::Saturated(reason) if reason.ends_with("of 64 connections in use") => break,
            _ => assert!(Instant::now() < until),
        }
    }
}

#[test]
fn nginx_is_restarted_once() {
    let mut nginx = Nginx::start_with("daemon on;");
    let script = nginx.dir.path().join("start");
    let conf = nginx.dir.path().join("nginx.conf");
    let line =
        format!("#!/bin/sh\nexec /usr/sbin/nginx -p {} -c {}\n", nginx.dir.path().display(), conf.display());
    std::fs::write(&script, line).unwrap();
    std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let restart = format!("restart = ['{}']\nrestart_timeout = '3s'", script.display());
    let watch = watch_nginx(&nginx, "process", &restart);
    assert_eq!(watch.next().1, Outcome::Pass);
    nginx.kill_all();
    assert!(watch.reason().ends_with("it is being restarted"));
    assert_eq!(watch.next().1, Outcome::Pass);
    nginx.kill_all();
    let outcome = watch.next().1;
    assert!(
        matches!(&outcome, Outcome::Certain(reason) if reason.ends_with("has exited")),
        "not twice: {outcome:?}"
    );
}

#[test]
fn failed_restart_is_reported_with_its_reason() {
    let mut nginx = Nginx::start_with("daemon on;");
    for (command, expected) in [
        ("['/bin/sh', '-c', 'echo no such unit; exit 5']", "failed: exit code 5 no such unit"),
        ("['/bin/true']", "`/bin/true` did not restart it within 300ms: nginx is not running"),
        ("['/bin/sleep', '60']", "`/bin/sleep` failed: it did not exit in time"),
    ] {
        let watch =
            watch_nginx(&nginx, "process", &format!("restart = {command}\nrestart_timeout = '300ms'"));
        assert_eq!(watch.next().1, Outcome::Pass);
        nginx.kill_all();
        assert!(watch.reason().ends_with("it is being restarted"));
        let outcome = watch.next().1;
        assert!(
            matches!(&outcome, Outcome::Certain(reason) if reason.contains(expected)),
            "{expected} is not in {outcome:?}"
        );
        nginx.start_again();
    }
}

#[test]
fn hanging_script_fails_after_its_timeout() {
    let script =
        |command: &str| Watch::new(&format!("kind = 'script'\ncommand = {command}\ninterval = '100ms'"), "");
    assert_eq!(script("['/bin/true']").reason(), "pass");
    assert_eq!(script("['/bin/sh', '-c', 'echo broken; exit 3']").reason(), "exit code 3: broken");
    assert_eq!(script("['/bin/sh', '-c', 'kill -9 $$']").reason(), "killed by signal 9");
    let sleeper = script("['/bin/sh', '-c', 'trap \"\" TERM; sleep 60']");
    let began = Instant::now();
    assert_eq!(sleeper.reason(), "did not exit within 100ms");
    assert!(began.elapsed() < Duration::from_secs(2));
    assert!(sleeper.reason().contains("the previous run has not exited yet"), "one at a time");
}

#[test]
fn other_checks_report_the_state() {
    let port = free_port();
    let tcp = Watch::new(&format!("kind = 'tcp'\naddress = '127.0.0.1:{port}'\ninterval = '50ms'"), "");
    assert!(tcp.reason().contains("connection refused"));
    let _listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    while tcp.reason() != "pass" {}

    let process = Watch::new("kind = 'process'\ncommand = ['/bin/sleep', '98765']\ninterval = '20ms'", "");
    assert_eq!(process.reason(), "0 processes of /bin/sleep are running, at least 1 needed");
    let mut sleeper = Command::new("/bin/sleep").arg("98765").spawn().unwrap();
    while process.reason() != "pass" {}
    sleeper.kill().unwrap();
    while process.reason() == "pass" {}
    sleeper.wait().unwrap();

    let interface =
        |name: &str| Watch::new(&format!("kind = 'interface'\ninterface = '{name}'"), "").reason();
    assert_eq!(interface("lo"), "pass");
    assert_eq!(interface("nosuch0"), "interface nosuch0 does not exist");
    let ping = |address: &str| {
        let gateway = format!("kind = 'gateway'\naddress = '{address}'\nmethod = 'icmp'\ntimeout = '5s'");
        Watch::new(&gateway, "").reason()
    };
    assert_eq!(ping("127.0.0.1"), "pass");
    assert_eq!(ping("::1"), "pass");
}

#[test]
fn slow_answer_passes_and_an_invalid_one_fails() {
    let answer = |text: &'static str, pause: u64| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let _ = stream.read(&mut [0; 1024]);
            std::thread::sleep(Duration::from_millis(pause));
            let _ = stream.write_all(text.as_bytes());
        });
        Watch::http(port, "/").reason()
    };
    assert_eq!(answer("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok", 150), "pass");
    assert!(answer("what?\r\n\r\n", 0).contains("invalid answer"));
    let incomplete = answer("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nok", 0);
    assert!(incomplete.contains("closed the connection before the answer was complete"), "{incomplete}");
}
