//! Tests with a real server on a real socket, and with the client that commands use.

#![allow(clippy::print_stdout)] // the measured times, with --nocapture

use super::*;
use crate::io::sys::connection_limit::attack;
use crate::test_support::lacks_root;
use futures::FutureExt;
use haclusterd_proto::control::{Request, Response};
use rustix::process::Uid;
use rustix::thread::{CapabilitySet, capabilities, set_capabilities, set_thread_uid};
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::{Arc, mpsc};
use std::time::Instant;
use std::{fs, thread};
use tempfile::TempDir;
use tokio::runtime::Runtime;

const TIMEOUT: Duration = Duration::from_secs(10);
const SHORT_TIMEOUT: Duration = Duration::from_millis(100);

struct Node {
    runtime: Runtime,
    directory: TempDir,
}

impl Node {
    fn new() -> Node {
        Node { runtime: Runtime::new().unwrap(), directory: tempfile::tempdir().unwrap() }
    }

    fn socket(&self) -> PathBuf {
        self.directory.path().join("run/control.sock")
    }

    fn bind(&self) -> Result<Server, ControlError> {
        let _inside = self.runtime.enter();
        Server::bind(&self.socket())
    }

    /// Starts a server that answers each request with its name.
    fn serve(&self) {
        self.serve_recorded();
    }

    /// Like `serve`, but also returns the recorded commands.
    fn serve_recorded(&self) -> mpsc::Receiver<Command> {
        let server = self.bind().unwrap();
        let (record, recorded) = mpsc::channel();
        self.runtime.spawn(server.run(
            Arc::new(|request| async move { Response::Done(format!("{request:?}")) }.boxed()),
            Arc::new(move |command| {
                let _ = record.send(command);
                std::future::ready(()).boxed()
            }),
        ));
        recorded
    }

    fn ask(&self) -> Result<Response, ControlError> {
        ask(&self.socket(), &Request::Leave, TIMEOUT)
    }

    /// Another program that listens on the socket, answers everything with `answer`, and closes the connection.
    fn other_program(&self, answer: &'static str) {
        fs::create_dir(self.directory.path().join("run")).unwrap();
        let listener = UnixListener::bind(self.socket()).unwrap();
        thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                let _ = stream.read(&mut [0; 100]);
                let _ = stream.write_all(answer.as_bytes());
            }
        });
    }
}

fn done() -> Response {
    Response::Done("Leave".into())
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o7777
}

#[test]
fn request_is_answered_and_other_users_cannot_open_the_socket() {
    let node = Node::new();
    node.serve();
    assert_eq!(node.ask().unwrap(), done());
    assert_eq!(mode(&node.socket()), 0o660);
    assert_eq!(mode(node.socket().parent().unwrap()), 0o755);
}

#[test]
fn existing_directory_keeps_its_mode() {
    let node = Node::new();
    let run = node.directory.path().join("run");
    fs::create_dir(&run).unwrap();
    fs::set_permissions(&run, fs::Permissions::from_mode(0o750)).unwrap();
    node.serve();
    assert_eq!(mode(&run), 0o750);
}

#[test]
fn socket_is_removed_with_its_server_and_clients_report_no_daemon() {
    let node = Node::new();
    drop(node.bind().unwrap());
    assert!(!node.socket().exists());
    let error = node.ask().unwrap_err();
    assert!(matches!(error, ControlError::NotRunning(_)), "{error}");
    assert!(error.to_string().contains("`systemctl start haclusterd`"), "{error}");
}

#[test]
fn socket_of_a_dead_daemon_is_recognized_and_replaced() {
    let node = Node::new();
    fs::create_dir(node.directory.path().join("run")).unwrap();
    drop(UnixListener::bind(node.socket()).unwrap());
    let error = node.ask().unwrap_err();
    assert!(matches!(error, ControlError::Stale(_)), "{error}");
    node.serve();
    assert_eq!(node.ask().unwrap(), done());
}

#[test]
fn second_daemon_is_refused_and_the_first_continues() {
    let node = Node::new();
    node.serve();
    let error = node.bind().unwrap_err();
    assert!(matches!(error, ControlError::Taken(_)), "{error}");
    assert_eq!(node.ask().unwrap(), done());
}

#[test]
fn socket_of_another_program_is_not_removed() {
    let node = Node::new();
    node.other_program("");
    assert!(matches!(node.bind(), Err(ControlError::Taken(_))));
    assert!(node.socket().exists());
}

#[test]
fn file_that_is_not_a_socket_is_not_removed() {
    let node = Node::new();
    fs::create_dir(node.directory.path().join("run")).unwrap();
    fs::write(node.socket(), "precious").unwrap();
    assert!(matches!(node.bind(), Err(ControlError::NotASocket(_))));
    assert_eq!(fs::read_to_string(node.socket()).unwrap(), "precious");
}

#[test]
fn too_long_path_is_an_error() {
    let node = Node::new();
    let _inside = node.runtime.enter();
    let path = node.directory.path().join("x".repeat(120));
    let error = Server::bind(&path).unwrap_err();
    assert!(error.to_string().contains("listen on"), "{error}");
    assert!(ask(&path, &Request::Snapshot, TIMEOUT).is_err());
}

#[test]
fn invalid_and_oversized_requests_are_refused() {
    let node = Node::new();
    node.serve();
    let long = [b"\"".as_slice(), &[b'a'; MAX_REQUEST], b"\"\n"].concat();
    for (request, why) in [(b"\"dance\"\n".as_slice(), "does not know"), (&long, "longer than 1048576 bytes")]
    {
        let mut stream = UnixStream::connect(node.socket()).unwrap();
        stream.write_all(request).unwrap();
        let mut answer = String::new();
        // The kernel resets the connection after the answer, because part of the request was not read.
        let _ = stream.read_to_string(&mut answer);
        assert!(answer.starts_with("{\"error\":") && answer.contains(why), "{answer}");
    }
    assert_eq!(node.ask().unwrap(), done());
}

#[test]
fn silent_client_is_disconnected_and_does_not_delay_others() {
    let node = Node::new();
    node.serve();
    let mut silent = UnixStream::connect(node.socket()).unwrap();
    let start = Instant::now();
    assert_eq!(node.ask().unwrap(), done());
    assert!(start.elapsed() < Duration::from_secs(2));
    assert_eq!(silent.read(&mut [0; 1]).unwrap(), 0);
    assert!(start.elapsed() > Duration::from_secs(1));
}

const USERS: [u32; 3] = [65534, 4711, 4712];

/// Connects as this user. The calling thread keeps this user.
fn connect_as(user: u32, socket: &Path) -> io::Result<UnixStream> {
    set_thread_uid(Uid::from_raw(user))?;
    let stream = UnixStream::connect(socket)?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}

fn open_to_all(node: &Node) {
    fs::set_permissions(node.directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::set_permissions(node.socket(), fs::Permissions::from_mode(0o666)).unwrap();
}

/// The duration of the slowest of 20 requests.
fn slowest(ask: impl Fn()) -> Duration {
    let times = (0..20).map(|_| {
        let start = Instant::now();
        ask();
        start.elapsed()
    });
    times.max().unwrap()
}

#[test]
fn users_with_many_connections_block_neither_root_nor_other_users() {
    if lacks_root() {
        return;
    }

    let node = Node::new();
    node.serve();
    open_to_all(&node);
    let socket = node.socket();
    let [first, second, other] = USERS;
    let attackers = [first, second].map(|user| {
        let socket = socket.clone();
        move || connect_as(user, &socket)
    });
    for request in [b"".as_slice(), &[b'x'; 10_000]] {
        attack::during(&[&attackers[0], &attackers[1]], request, || {
            let root = slowest(|| assert_eq!(node.ask().unwrap(), done()));
            let member = thread::scope(|scope| {
                let member = scope.spawn(|| {
                    set_thread_uid(Uid::from_raw(other)).unwrap();
                    slowest(|| drop(ask(&socket, &Request::Snapshot, TIMEOUT).unwrap()))
                });
                member.join().unwrap()
            });
            println!("root {root:?}, another user {member:?}");
            assert!(root.max(member) < Duration::from_secs(5), "root {root:?}, another user {member:?}");
        });
    }
}

#[test]
fn user_with_too_many_requests_gets_the_reason() {
    if lacks_root() {
        return;
    }

    let node = Node::new();
    let server = node.bind().unwrap();
    open_to_all(&node);
    node.runtime.spawn(
        server
            .run(Arc::new(|_| std::future::pending().boxed()), Arc::new(|_| std::future::ready(()).boxed())),
    );
    let socket = node.socket();
    let user = thread::spawn(move || {
        let mut held: Vec<_> = (0..8).map(|_| connect_as(USERS[0], &socket).unwrap()).collect();
        held.iter_mut().for_each(|stream| stream.write_all(b"\"snapshot\"\n").unwrap());
        thread::sleep(SHORT_TIMEOUT);
        ask(&socket, &Request::Snapshot, TIMEOUT).unwrap()
    });
    let Response::Error(reason) = user.join().unwrap() else { panic!("it is refused") };
    assert!(reason.contains("too many connections"), "{reason}");
}

#[test]
fn commands_are_recorded_with_their_user_and_result() {
    if lacks_root() {
        return;
    }

    let node = Node::new();
    let recorded = node.serve_recorded();
    open_to_all(&node);
    node.ask().unwrap();
    ask(&node.socket(), &Request::Snapshot, TIMEOUT).unwrap();
    let socket = node.socket();
    let user = thread::spawn(move || {
        set_thread_uid(Uid::from_raw(USERS[0])).unwrap();
        ask(&socket, &Request::Reload, TIMEOUT).unwrap()
    });
    let Response::Error(reason) = user.join().unwrap() else { panic!("it is refused") };
    let pid = Some(std::process::id().cast_signed());
    let command =
        |uid, text: &str, refusal| Command { caller: Caller { uid, pid }, text: text.into(), refusal };
    let all: Vec<_> = recorded.try_iter().collect();
    assert_eq!(all, [command(0, "leave", None), command(USERS[0], "reload", Some(reason))]);
}

#[test]
fn command_times_out_if_the_daemon_hangs() {
    let node = Node::new();
    // The socket is open but not served, as if the daemon's process was stopped.
    let _server = node.bind().unwrap();
    // The first connections wait in the kernel's queue, even after their clients have gone. After that, `connect`
    // itself blocks.
    for _ in 0..100 {
        let start = Instant::now();
        let error = ask(&node.socket(), &Request::Snapshot, Duration::from_millis(10)).unwrap_err();
        assert!(matches!(error, ControlError::TimedOut { .. }), "{error}");
        assert!(start.elapsed() < Duration::from_secs(2));
    }
}

#[test]
fn slow_answer_does_not_extend_the_timeout() {
    let node = Node::new();
    fs::create_dir(node.directory.path().join("run")).unwrap();
    let listener = UnixListener::bind(node.socket()).unwrap();
    thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        while stream.write_all(b" ").is_ok() {
            thread::sleep(Duration::from_millis(20));
        }
    });
    let start = Instant::now();
    let error = ask(&node.socket(), &Request::Snapshot, SHORT_TIMEOUT).unwrap_err();
    assert!(matches!(error, ControlError::TimedOut { .. }), "{error}");
    assert!(start.elapsed() < Duration::from_secs(2));
}

#[test]
fn version_of_another_daemon_is_reported() {
    let node = Node::new();
    node.other_program("{\"snapshot\":{\"schema\":9,\"version\":\"7.0.0\"}}\n");
    let error = node.ask().unwrap_err();
    assert!(matches!(&error, ControlError::OtherVersion { theirs, .. } if theirs == "7.0.0"), "{error}");
}

#[test]
fn incomplete_answer_is_an_error() {
    let node = Node::new();
    node.other_program("{\"done\":\"ha");
    assert!(matches!(node.ask(), Err(ControlError::HungUp(_))));
}

#[test]
fn user_without_permission_gets_the_reason() {
    let node = Node::new();
    node.serve();
    fs::set_permissions(node.socket(), fs::Permissions::from_mode(0o000)).unwrap();
    let socket = node.socket();
    // Root can open any file because of this capability. A thread can drop it for itself alone.
    let answer = thread::spawn(move || {
        let mut sets = capabilities(None).unwrap();
        sets.effective.remove(CapabilitySet::DAC_OVERRIDE);
        set_capabilities(None, sets).unwrap();
        ask(&socket, &Request::Snapshot, TIMEOUT)
    });
    let error = answer.join().unwrap().unwrap_err();
    assert!(matches!(error, ControlError::Denied(_)), "{error}");
}

#[test]
fn snapshot_returns_a_refusal_as_an_error() {
    let node = Node::new();
    node.other_program("{\"error\":\"not now\"}\n");
    let error = snapshot(&node.socket(), TIMEOUT).unwrap_err();
    assert_eq!(error.to_string(), "the daemon refused: not now");
}
