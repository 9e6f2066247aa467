//! Sends mails about state changes, one after the other. A separate thread does it, because a mail server can be slow.

use super::Counters;
use super::message;
use crate::config::hooks::{Mail, Security};
use crate::config::secret::Filter;
use crate::engine::hooks::StateChange;
use data_encoding::BASE64;
use lettre::message::{Mailbox, SinglePart};
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::{Message, SmtpTransport, Transport};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

/// Maximum number of mails waiting to be sent. With more changes than that, nobody needs a mail about each.
const MAX_WAITING: usize = 100;
/// Delays before the second and the third attempt to send a mail. There is no fourth.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];

/// A mail to send, with the configuration of that moment.
pub(super) struct QueuedMail {
    pub settings: Mail,
    /// Name of this node.
    pub node: String,
    pub changed: StateChange,
}

/// What a mail says.
pub(super) struct Letter {
    /// Makes the Message-ID, by which mail programs know a duplicate.
    pub id: u64,
    pub subject: String,
    pub text: String,
}

/// Passes mails to the thread that sends them.
pub(super) struct Mailer {
    queue: SyncSender<QueuedMail>,
    counters: Arc<Counters>,
}

impl Mailer {
    /// Starts the thread.
    pub fn open(counters: Arc<Counters>) -> Mailer {
        let (queue, mails) = sync_channel(MAX_WAITING);
        let own = counters.clone();
        let thread = std::thread::Builder::new().name("mail".into());
        if let Err(error) = thread.spawn(move || send_all(&mails, &own)) {
            tracing::warn!("mails are not sent, because no thread could be started: {error}");
        }
        Mailer { queue, counters }
    }

    /// Queues a mail, or drops it if too many are waiting.
    pub fn send(&self, mail: QueuedMail) {
        self.counters.mails_waiting.fetch_add(1, Ordering::Relaxed);
        if self.queue.try_send(mail).is_err() {
            self.counters.mails_waiting.fetch_sub(1, Ordering::Relaxed);
            self.counters.mails_failed.fetch_add(1, Ordering::Relaxed);
            tracing::warn!("a mail is dropped: {MAX_WAITING} others are still waiting for the mail server");
        }
    }
}

fn send_all(mails: &Receiver<QueuedMail>, counters: &Counters) {
    for mail in mails {
        let result = send(&mail);
        let count = if result.is_ok() { &counters.mails_sent } else { &counters.mails_failed };
        count.fetch_add(1, Ordering::Relaxed);
        counters.mails_waiting.fetch_sub(1, Ordering::Relaxed);
        if let Err(reason) = result {
            let Mail { host, port, .. } = &mail.settings;
            tracing::warn!("{}: cannot send a mail through {host}:{port}: {reason}", mail.changed.name);
        }
    }
}

/// Sends a mail. Tries again if the error may be temporary.
fn send(QueuedMail { settings, node, changed }: &QueuedMail) -> Result<(), String> {
    let (subject, text) = message::mail(settings.router_id.as_ref().unwrap_or(node), node, changed);
    let letter = Letter { id: RandomState::new().hash_one(&text), subject, text };
    let (message, server) = (message_of(settings, &letter)?, server(settings, node)?);
    let mut delays = RETRY_DELAYS.iter();
    loop {
        match (server.send(&message), delays.next()) {
            (Ok(_), _) => return Ok(()),
            (Err(error), Some(delay)) if !error.is_permanent() => std::thread::sleep(*delay),
            (Err(error), _) => return Err(without_password(settings, &error)),
        }
    }
}

/// Makes one attempt to send a mail. Blocks.
pub(super) fn send_once(settings: &Mail, node: &str, letter: &Letter) -> Result<(), String> {
    let result = server(settings, node)?.send(&message_of(settings, letter)?);
    result.map(drop).map_err(|error| {
        format!("{}:{}: {}", settings.host, settings.port, without_password(settings, &error))
    })
}

fn message_of(settings: &Mail, letter: &Letter) -> Result<Message, String> {
    let mailbox = |text: &String| text.parse::<Mailbox>().map_err(|error| format!("{text}: {error}"));
    let from = mailbox(&settings.from)?;
    let id = format!("<{:016x}.haclusterd@{}>", letter.id, from.email.domain());
    let mut message = Message::builder().from(from).message_id(Some(id)).subject(&letter.subject);
    for to in &settings.to {
        message = message.to(mailbox(to)?);
    }
    message.singlepart(SinglePart::plain(letter.text.clone())).map_err(|error| error.to_string())
}

fn server(settings: &Mail, node: &str) -> Result<SmtpTransport, String> {
    let parameters = || TlsParameters::new(settings.host.clone()).map_err(|error| with_causes(&error));
    let tls = match settings.security {
        Security::None => Tls::None,
        Security::Starttls => Tls::Required(parameters()?),
        Security::Tls => Tls::Wrapper(parameters()?),
    };
    let hello = settings.hello.clone().unwrap_or_else(|| node.to_owned());
    let mut server = SmtpTransport::builder_dangerous(&settings.host).port(settings.port).tls(tls);
    if let Some(login) = &settings.login {
        server =
            server.credentials(Credentials::new(login.username.clone(), login.password.expose().to_owned()));
    }
    Ok(server.hello_name(ClientId::Domain(hello)).timeout(Some(settings.timeout)).build())
}

/// Describes an error. The server's answer may repeat the password, also as AUTH LOGIN and AUTH PLAIN encode it.
fn without_password(settings: &Mail, error: &dyn std::error::Error) -> String {
    let mut filter = Filter::default();
    if let Some(login) = &settings.login {
        let password = login.password.expose();
        filter.add(password);
        filter.add(&BASE64.encode(password.as_bytes()));
        filter.add(&BASE64.encode(format!("\0{}\0{password}", login.username).as_bytes()));
    }
    filter.apply(&with_causes(error))
}

/// Returns the texts of an error and its causes, separated by colons.
fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ").replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::hooks::Login;
    use crate::engine::hooks::{HookState, Kind};
    use std::io::{BufRead, BufReader, Write};
    use std::net::{TcpListener, TcpStream};

    /// Answers the first `refuse` attempts with a temporary failure, and returns the first mail that it accepts.
    fn serve(listener: &TcpListener, refuse: usize) -> String {
        let mut left = refuse;
        loop {
            let (stream, _) = listener.accept().unwrap();
            if let Some(text) = receive_mail(stream, &mut left) {
                return text;
            }
        }
    }

    fn receive_mail(mut stream: TcpStream, refuse: &mut usize) -> Option<String> {
        let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
        let mut reply = |text: &str| write!(stream, "{text}\r\n").unwrap();
        let mut is_known = false;
        reply("220 test");
        while let Some(Ok(line)) = lines.next() {
            match line.get(..4).unwrap_or(&line) {
                "EHLO" => reply(&format!("250-{line}\r\n250 AUTH PLAIN")),
                // The user `u` with the password `p`.
                "AUTH" if line == "AUTH PLAIN AHUAcA==" => {
                    is_known = true;
                    reply("235 welcome");
                }
                "AUTH" => {
                    reply(&format!("535 {line} means S3CR"));
                    return Some(line);
                }
                "MAIL" if !is_known => reply("530 log in first"),
                "MAIL" if *refuse > 0 => {
                    *refuse -= 1;
                    reply("451 later");
                    return None;
                }
                "DATA" => {
                    reply("354 go on");
                    let text: Vec<String> =
                        lines.by_ref().map_while(Result::ok).take_while(|l| l != ".").collect();
                    reply("250 taken");
                    return Some(text.join("\n"));
                }
                _ => reply("250 ok"),
            }
        }
        None
    }

    fn settings(listener: &TcpListener, password: &str) -> Mail {
        Mail {
            host: "127.0.0.1".into(),
            port: listener.local_addr().unwrap().port(),
            security: Security::None,
            from: "ha@example.com".into(),
            to: vec!["a@example.com".into(), "b@example.com".into()],
            hello: None,
            login: Some(Login { username: "u".into(), password: password.into() }),
            alerts: false,
            router_id: Some("R1".into()),
            timeout: Duration::from_secs(5),
        }
    }

    #[test]
    fn answer_that_repeats_the_password_is_filtered() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let settings = settings(&listener, "S3CR");
        std::thread::spawn(move || serve(&listener, 0));
        let letter = Letter { id: 1, subject: "s".into(), text: "t".into() };
        let reason = send_once(&settings, "lb1", &letter).unwrap_err();
        assert!(reason.ends_with("AUTH PLAIN (hidden)== means (hidden)"), "{reason}");
    }

    #[test]
    fn mail_is_sent_again_after_a_temporary_failure() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let settings = settings(&listener, "p");
        let changed = StateChange {
            kind: Kind::Vip,
            name: "web".into(),
            part: HookState::Owner,
            priority: 100,
            old_owner: String::new(),
            new_owner: "lb1".into(),
            epoch: 7,
            reason: String::new(),
        };
        let counters: Arc<Counters> = Arc::default();
        let mailer = Mailer::open(counters.clone());
        mailer.send(QueuedMail { settings, node: "lb1".into(), changed });
        let text = serve(&listener, 1);
        assert!(text.contains("Subject: [R1] VRRP Instance web - Entering MASTER state\n"), "{text}");
        assert!(text.contains("b@example.com") && text.contains("\nweb is MASTER on lb1"), "{text}");
        assert!(text.contains(".haclusterd@example.com>\n") && text.contains("charset=utf-8"), "{text}");
        while counters.mails_waiting.load(Ordering::Relaxed) > 0 {
            std::thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(counters.mails_sent.load(Ordering::Relaxed), 1);
    }
}
