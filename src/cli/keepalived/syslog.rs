//! Writes the log as keepalived does: to syslog, and with `-l` to standard error.

use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;
use std::time::SystemTime;

/// The number of a facility (RFC 5424, 6.2.1).
pub(super) fn facility(text: &str) -> Result<u8, String> {
    match (text, text.trim_start_matches("local").parse::<u8>()) {
        ("user", _) => Ok(1),
        ("daemon", _) => Ok(3),
        (_, Ok(local @ 0..=7)) => Ok(16 + local),
        _ => Err("expected 0 to 7, local0 to local7, daemon or user".into()),
    }
}

pub(super) struct Sink {
    to_console: bool,
    syslog: Option<(UnixDatagram, u8)>,
}

impl Sink {
    /// `facility` is `None` for no syslog.
    pub(crate) fn new(to_console: bool, facility: Option<u8>) -> Sink {
        Sink { to_console, syslog: UnixDatagram::unbound().ok().zip(facility) }
    }
}

impl Write for Sink {
    /// Writes a whole message, which begins with its level.
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        let [b'<', level, b'>', text @ ..] = message else { return Ok(message.len()) };
        for line in String::from_utf8_lossy(text).lines() {
            if self.to_console {
                let _ = writeln!(
                    io::stderr(),
                    "{}: {line}",
                    humantime::format_rfc3339_seconds(SystemTime::now())
                );
            }
            if let Some((socket, facility)) = &self.syslog {
                let priority = facility * 8 + (level & 7);
                let _ = socket.send_to(
                    format!("<{priority}>Keepalived_vrrp[{}]: {line}", std::process::id()).as_bytes(),
                    "/dev/log",
                );
            }
        }
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
