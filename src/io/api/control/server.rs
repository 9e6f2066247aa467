//! The daemon's side of the control socket. It reads requests, checks who may send them, and passes them to its
//! handler.

use super::{ControlError, MAX_REQUEST, io_error};
use crate::config::settings::settle;
use crate::io::sys::connection_limit::{ConnectionLimit, Limits, Slot};
use crate::io::sys::patience;
use futures::future::BoxFuture;
use haclusterd_proto::control::{Request, Response, SettingsRequest};
use rustix::fs::{FlockOperation, Mode, fchmod, flock};
use rustix::io::Errno;
use socket2::{Domain, SockAddr, SockRef, Socket, Type};
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

/// Mode of the socket. Members of its group may run commands that only show something. Root and the daemon's user may
/// run all commands. Other users cannot connect.
const MODE: u32 = 0o660;
const GROUP: &str = "haclusterd";
const DIRECTORY_MODE: u32 = 0o755;
/// Time for a client to send its request after it has connected. Requests are one short line.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the handler to answer. The slowest command is `leave`, which first hands over all VIPs.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(30);
/// Limits per user. Root and the daemon's user are trusted, because their commands must always reach the daemon.
const LIMITS: Limits = Limits { total: 32, reserved: 8, per_source: 8 };
/// Maximum number of connections that wait in the kernel. Further clients block until their timeout.
const BACKLOG: i32 = 64;
/// Delay after `accept` has failed, for example because no file descriptor is free. It also limits the log to one
/// line per second.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

const TOO_MANY_CONNECTIONS: &str = "too many connections to the control socket: end your programs that keep connections to it open, then try again";
const FORBIDDEN: &str = "only root and the daemon's user may run this command: use sudo";
const NOT_RELOADED: &str = "configuration not reloaded; to see why, run the command again";

/// Answers a request.
pub(crate) type Handler = Arc<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>;
/// Called before the answer is sent, for each command that changes something.
pub(crate) type Recorder = Arc<dyn Fn(Command) -> BoxFuture<'static, ()> + Send + Sync>;

/// A command that changes something, for the list of events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Command {
    pub caller: Caller,
    /// The command as text, see [`Request::command`].
    pub text: String,
    /// The reason why it was refused, or `None` if it was carried out.
    pub refusal: Option<String>,
}

/// The process that has sent a request, according to the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Caller {
    pub uid: u32,
    /// `None` if the process runs in a container that hides its ID.
    pub pid: Option<i32>,
}

impl Caller {
    fn of(stream: &UnixStream) -> io::Result<Caller> {
        stream.peer_cred().map(|peer| Caller { uid: peer.uid(), pid: peer.pid() })
    }

    /// Returns true for root and the daemon's user. Members of the socket's group may not change anything.
    #[must_use]
    pub(crate) fn may_act(self) -> bool {
        self.uid == 0 || self.uid == rustix::process::geteuid().as_raw()
    }
}

/// The open control socket.
#[derive(Debug)]
pub(crate) struct Server {
    listener: UnixListener,
    _file: SocketFile,
}

/// The socket's file. Dropping this removes it.
#[derive(Debug)]
struct SocketFile {
    path: PathBuf,
    /// Only one daemon can hold this lock. So no daemon removes the socket of another one that runs.
    lock: File,
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
        // A script that is just being started has a copy of the descriptor, and would keep the next daemon out.
        let _ = flock(&self.lock, FlockOperation::Unlock);
    }
}

impl Server {
    /// Opens the socket. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// If another daemon uses the socket, if the path is not a socket, or if the file system refuses.
    pub(crate) fn bind(path: &Path) -> Result<Server, ControlError> {
        make_directory(path)?;
        let lock = lock(path)?;
        remove_stale(path)?;
        let (listener, _file) = listen(path, lock)?;
        Ok(Server { listener, _file })
    }

    /// Serves clients until this future is dropped. A request that is being served then is still answered, if the
    /// runtime continues.
    pub(crate) async fn run(self, handler: Handler, recorder: Recorder) {
        let slots = ConnectionLimit::new(LIMITS);
        loop {
            // First let tasks read the requests that have arrived. Otherwise a new connection could take their slots.
            yield_now().await;
            let accepted = self.listener.accept().await;
            match accepted.and_then(|(stream, _)| Ok((Caller::of(&stream)?, stream))) {
                Ok((caller, stream)) => match slots.admit(caller.uid, caller.may_act()) {
                    Some(slot) => {
                        drop(tokio::spawn(serve(stream, caller, slot, handler.clone(), recorder.clone())))
                    }
                    None => refuse(&stream),
                },
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection on the control socket");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }
}

/// Reads one request, answers it and records it.
async fn serve(
    mut stream: UnixStream,
    caller: Caller,
    slot: Slot<u32>,
    handler: Handler,
    recorder: Recorder,
) {
    let read = tokio::select! {
        biased;
        () = slot.displaced() => return refuse(&stream),
        read = patience::timeout(REQUEST_TIMEOUT, read_line(&mut stream)) => read,
    };
    let line = match read {
        Ok(Ok(line)) if !line.is_empty() => line,
        // The client has only tested whether the daemon runs, has gone, or is too slow.
        _ => return,
    };
    slot.set_busy(true);
    let request = parse(&line);
    let command = request.as_ref().ok().and_then(Request::command);
    let shows_settings = request.as_ref().is_ok_and(shows_settings);
    let reads_file = request.as_ref().map(Request::unforced) == Ok(&Request::Reload) && caller.may_act();
    let mut response = match request {
        Err(why) => Response::Error(why),
        Ok(request) if request.needs_root() && !caller.may_act() => Response::Error(FORBIDDEN.into()),
        Ok(request) => timeout(HANDLER_TIMEOUT, handler(request)).await.unwrap_or_else(|_| {
            Response::Error(format!(
                "the daemon's core thread did not answer within {HANDLER_TIMEOUT:?}: check its log and restart it"
            ))
        }),
    };
    if let Some(text) = command {
        let refusal = match &response {
            // The reason may quote any value of the file, and other nodes can read the events.
            Response::Error(_) if reads_file => Some(NOT_RELOADED.into()),
            Response::Error(reason) => Some(reason.clone()),
            _ => None,
        };
        recorder(Command { caller, text, refusal }).await;
    }
    if !caller.may_act() {
        hide_secrets(&mut response, shows_settings);
    }
    let _ = timeout(ANSWER_TIMEOUT, write_line(&mut stream, &response)).await;
}

fn shows_settings(request: &Request) -> bool {
    match request {
        Request::On { request, .. } | Request::Forced(request) => shows_settings(request),
        _ => *request == Request::Settings(SettingsRequest::Show),
    }
}

/// Removes what the socket's group must not read. No other answer quotes the settings.
fn hide_secrets(response: &mut Response, shows_settings: bool) {
    match response {
        Response::Done(text) if shows_settings => *text = settle::without_secrets(text),
        Response::History(versions) => {
            for version in versions {
                version.text = settle::without_secrets(&version.text);
            }
        }
        _ => {}
    }
}

/// Refuses a connection because there are too many. Never waits: a short answer always fits into the empty buffer of
/// a new connection.
fn refuse(stream: &UnixStream) {
    let mut line = serde_json::to_vec(&Response::Error(TOO_MANY_CONNECTIONS.into())).unwrap_or_default();
    line.push(b'\n');
    let _ = SockRef::from(stream).send(&line);
}

async fn read_line(stream: &mut UnixStream) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    let limit = MAX_REQUEST as u64 + 1;
    BufReader::new(stream.take(limit)).read_until(b'\n', &mut line).await?;
    Ok(line)
}

pub(crate) fn parse(line: &[u8]) -> Result<Request, String> {
    if line.len() > MAX_REQUEST {
        return Err(format!("the request is longer than {MAX_REQUEST} bytes"));
    }
    let version = crate::release::VERSION;
    serde_json::from_slice(line).map_err(|error| {
        format!("haclusterd {version} does not know this request ({error}): use the command of the daemon's version")
    })
}

async fn write_line(stream: &mut UnixStream, response: &Response) -> io::Result<()> {
    let mut line = serde_json::to_vec(response)?;
    line.push(b'\n');
    stream.write_all(&line).await
}

pub(crate) fn make_directory(path: &Path) -> Result<(), ControlError> {
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
    let Some(directory) = directory.filter(|directory| !directory.exists()) else { return Ok(()) };
    let failed = io_error("create the socket's directory", directory);
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(directory).map_err(&failed)?;
    // The umask may have removed permissions.
    fs::set_permissions(directory, Permissions::from_mode(DIRECTORY_MODE)).map_err(failed)
}

/// Locks `<socket>.lock`. This file is never removed: otherwise two daemons could each lock a different file with
/// this name.
fn lock(path: &Path) -> Result<File, ControlError> {
    let mut name = path.as_os_str().to_owned();
    name.push(".lock");
    let name = PathBuf::from(name);
    let mut options = OpenOptions::new();
    options.create(true).truncate(false).write(true).mode(0o600);
    let file = options.open(&name).map_err(io_error("open", &name))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(Errno::WOULDBLOCK) => Err(ControlError::Taken(path.into())),
        Err(error) => Err(io_error("lock", &name)(error.into())),
    }
}

/// Removes the socket of a daemon that has died. This daemon has the lock, so if a process listens on the socket, it
/// is another program.
fn remove_stale(path: &Path) -> Result<(), ControlError> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(io_error("open", path)(error)),
        Ok(there) if !there.file_type().is_socket() => return Err(ControlError::NotASocket(path.into())),
        Ok(_) => {}
    }
    match try_connect(path) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
            fs::remove_file(path).map_err(io_error("remove the stale socket", path))
        }
        // Any other result means that a process listens.
        _ => Err(ControlError::Taken(path.into())),
    }
}

/// Gives the socket to the group `haclusterd`. If this fails, only the daemon's own group may connect.
fn give_to_group(path: &Path) {
    if let Ok(Some(group)) = nix::unistd::Group::from_name(GROUP) {
        let _ = std::os::unix::fs::chown(path, None, Some(group.gid.as_raw()));
    }
}

fn try_connect(path: &Path) -> io::Result<()> {
    // Non-blocking, because the listener's queue may be full.
    Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?.connect(&SockAddr::unix(path)?)
}

fn listen(path: &Path, lock: File) -> Result<(UnixListener, SocketFile), ControlError> {
    let failed = io_error("listen on", path);
    let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None).map_err(&failed)?;
    // The file gets the socket's mode without the umask's bits. So other users can never open it, not even for a
    // moment.
    fchmod(&socket, Mode::from_raw_mode(MODE)).map_err(|error| failed(error.into()))?;
    SockAddr::unix(path).and_then(|address| socket.bind(&address)).map_err(&failed)?;
    let file = SocketFile { path: path.into(), lock };
    fs::set_permissions(path, Permissions::from_mode(MODE)).map_err(&failed)?;
    give_to_group(path);
    socket.listen(BACKLOG).map_err(&failed)?;
    let listener = UnixListener::from_std(socket.into()).map_err(&failed)?;
    Ok((listener, file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn copy_of_the_lock_does_not_outlast_the_server() {
        let dir = tempfile::tempdir().unwrap();
        let server = Server::bind(&dir.path().join("socket")).unwrap();
        let _inherited = server._file.lock.try_clone().unwrap();
        drop(server);
        Server::bind(&dir.path().join("socket")).unwrap();
    }
}
