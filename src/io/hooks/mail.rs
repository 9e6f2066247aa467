//! Sends mails about state changes, one after the other. A separate thread does it, because a mail server can be slow.

use super::Counters;
use super::{host_name, message};
use crate::config::hooks::{Mail, Security};
use crate::config::secret::Filter;
use crate::engine::hooks::StateChange;
use data_encoding::BASE64;
use lettre::message::{Mailbox, SinglePart};
use lettre::transport::smtp::Error as SmtpError;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{SmtpConnection, TlsParameters};
use lettre::transport::smtp::commands;
use lettre::transport::smtp::extension::ClientId;
use lettre::{Address, Message};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

/// Maximum number of mails waiting to be sent. With more changes than that, nobody needs a mail about each.
const MAX_WAITING: usize = 100;
/// Delays before the second and the third attempt to send a mail. There is no fourth.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];
/// Delays in seconds between the attempts for recipients that the server has deferred. Greylisting takes minutes.
const DEFERRED_DELAYS: [u64; 7] = [1, 5, 15, 40, 120, 240, 480];
/// Maximum number of mails with deferred recipients. Each has a thread.
const MAX_DEFERRED: usize = 16;

static DEFERRED: AtomicUsize = AtomicUsize::new(0);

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
        if let Ok(Some(refusals)) = &result {
            tracing::warn!("{}: a mail has not reached all recipients: {refusals}", mail.changed.name);
        }
        if let Err(reason) = result {
            let Mail { host, port, .. } = &mail.settings;
            tracing::warn!("{}: cannot send a mail through {host}:{port}: {reason}", mail.changed.name);
        }
    }
}

/// Sends a mail. Tries again if the error may be temporary.
fn send(QueuedMail { settings, node, changed }: &QueuedMail) -> Result<Option<String>, String> {
    let (subject, text) = message::mail(settings.router_id.as_ref().unwrap_or(node), node, changed);
    let letter = Letter { id: RandomState::new().hash_one(&text), subject, text };
    Outgoing::new(settings, node, host_name::full(), &letter)?.send(&RETRY_DELAYS)
}

/// Makes one attempt to send a mail. Blocks. If it has reached only some recipients, returns why the others were refused.
pub(super) fn send_once(settings: &Mail, node: &str, letter: &Letter) -> Result<Option<String>, String> {
    let result = Outgoing::new(settings, node, host_name::full(), letter)?.send(&[]);
    result.map_err(|reason| format!("{}:{}: {reason}", settings.host, settings.port))
}

/// A mail, and the state of its recipients.
struct Outgoing {
    settings: Mail,
    hello: ClientId,
    from: Address,
    /// Headers and text, encoded as ASCII.
    content: Vec<u8>,
    /// The recipients that do not have the mail, and that are not refused permanently.
    pending: Vec<Address>,
    /// The last refusal of each recipient that does not have the mail.
    refusals: BTreeMap<String, String>,
}

impl Outgoing {
    fn new(
        settings: &Mail,
        node: &str,
        full_name: Option<String>,
        letter: &Letter,
    ) -> Result<Outgoing, String> {
        let mut from: Mailbox =
            settings.from.parse().map_err(|error| format!("{}: {error}", settings.from))?;
        let id = format!("<{:016x}.haclusterd@{}>", letter.id, from.email.domain());
        if from.email.domain() == node
            && !node.contains('.')
            && let Some(name) = &full_name
        {
            from.email = Address::new(from.email.user(), name).map_err(|error| format!("{name}: {error}"))?;
        }
        let mut message = Message::builder().from(from.clone()).message_id(Some(id)).subject(&letter.subject);
        let (mut pending, mut refusals) = (Vec::new(), BTreeMap::new());
        for to in &settings.to {
            match to.parse::<Mailbox>() {
                Ok(mailbox) => {
                    pending.push(mailbox.email.clone());
                    message = message.to(mailbox);
                }
                Err(error) => {
                    refusals.insert(to.clone(), error.to_string());
                }
            }
        }
        if pending.is_empty() {
            return Err(list(&refusals));
        }
        let message = message.singlepart(SinglePart::plain(letter.text.clone()));
        let content = message.map_err(|error| error.to_string())?.formatted();
        let hello = ClientId::Domain(settings.hello.clone().or(full_name).unwrap_or_else(|| node.to_owned()));
        Ok(Outgoing { settings: settings.clone(), hello, from: from.email, content, pending, refusals })
    }

    /// Tries again after each delay until a recipient has the mail. Returns the refusals of the others.
    fn send(mut self, delays: &[Duration]) -> Result<Option<String>, String> {
        let mut delays = delays.iter();
        while let Err(reason) = self.attempt() {
            match delays.next() {
                Some(delay) if !self.pending.is_empty() => std::thread::sleep(*delay),
                _ => return Err(reason),
            }
        }
        let refusals = (!self.refusals.is_empty()).then(|| list(&self.refusals));
        if !self.pending.is_empty() {
            self.defer();
        }
        Ok(refusals)
    }

    /// Serves the pending recipients in another thread, so that they delay no later mail.
    fn defer(self) {
        let retry = move || {
            self.retry_deferred();
            DEFERRED.fetch_sub(1, Ordering::Relaxed);
        };
        let thread = std::thread::Builder::new().name("mail".into());
        if DEFERRED.fetch_add(1, Ordering::Relaxed) >= MAX_DEFERRED || thread.spawn(retry).is_err() {
            DEFERRED.fetch_sub(1, Ordering::Relaxed);
            tracing::warn!("a mail is dropped for its deferred recipients: too many others are waiting");
        }
    }

    fn retry_deferred(mut self) {
        for seconds in DEFERRED_DELAYS {
            std::thread::sleep(Duration::from_secs(seconds));
            let _ = self.attempt();
            if self.pending.is_empty() {
                break;
            }
        }
        if !self.refusals.is_empty() {
            tracing::warn!("a mail is dropped for some recipients: {}", list(&self.refusals));
        }
    }

    /// Fails if none of the pending recipients gets the mail.
    fn attempt(&mut self) -> Result<(), String> {
        let result = self.connect().and_then(|mut connection| {
            let result = self.transfer(&mut connection);
            connection.abort(); // sends QUIT
            result
        });
        match result {
            Ok(0) => Err(list(&self.refusals)),
            Ok(_) => Ok(()),
            Err(error) => {
                if error.is_permanent() {
                    self.pending.clear();
                }
                Err(without_password(&self.settings, &error))
            }
        }
    }

    fn connect(&self) -> Result<SmtpConnection, SmtpError> {
        let Mail { host, port, security, login, timeout, .. } = &self.settings;
        let tls = if *security == Security::Tls { Some(TlsParameters::new(host.clone())?) } else { None };
        let mut connection =
            SmtpConnection::connect((host.as_str(), *port), Some(*timeout), &self.hello, tls.as_ref(), None)?;
        if *security == Security::Starttls {
            connection.starttls(&TlsParameters::new(host.clone())?, &self.hello)?;
        }
        if let Some(login) = login {
            let credentials = Credentials::new(login.username.clone(), login.password.expose().to_owned());
            connection.auth(DEFAULT_MECHANISMS, &credentials)?;
        }
        Ok(connection)
    }

    /// Returns the number of recipients that got the mail. lettre's own `send` would stop at the first refusal.
    fn transfer(&mut self, connection: &mut SmtpConnection) -> Result<usize, SmtpError> {
        connection.command(commands::Mail::new(Some(self.from.clone()), Vec::new()))?;
        let mut accepted = Vec::new();
        for to in self.pending.clone() {
            match connection.command(commands::Rcpt::new(to.clone(), Vec::new())) {
                Ok(_) => accepted.push(to),
                Err(error) if error.status().is_some() => {
                    self.refusals.insert(to.to_string(), without_password(&self.settings, &error));
                    if error.is_permanent() {
                        self.pending.retain(|other| *other != to);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        if !accepted.is_empty() {
            connection.command(commands::Data)?;
            connection.message(&self.content)?;
        }
        for to in &accepted {
            self.pending.retain(|other| other != to);
            self.refusals.remove(&to.to_string());
        }
        Ok(accepted.len())
    }
}

fn list(refusals: &BTreeMap<String, String>) -> String {
    refusals.iter().map(|(to, reason)| format!("{to}: {reason}")).collect::<Vec<_>>().join("; ")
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
    let mut texts: Vec<String> = causes.map(ToString::to_string).collect();
    texts.dedup_by(|cause, error| error.ends_with(cause.as_str()));
    texts.join(": ").replace(char::is_control, " ")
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
        let (mut is_known, mut accepted) = (false, Vec::new());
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
                "RCPT" if line.contains("gone@") => reply("550 no such user"),
                "RCPT" if line.contains("late@") && !accepted.is_empty() => reply("452 later"),
                "RCPT" => {
                    accepted.push(line);
                    reply("250 ok");
                }
                "DATA" => {
                    reply("354 go on");
                    let text: Vec<String> =
                        lines.by_ref().map_while(Result::ok).take_while(|l| l != ".").collect();
                    reply("250 taken");
                    return Some(accepted.concat() + "\n" + &text.join("\n"));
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

    #[test]
    fn refused_recipients_neither_stop_nor_repeat_the_mail_for_others() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut settings = settings(&listener, "p");
        let server = std::thread::spawn(move || [serve(&listener, 0), serve(&listener, 0)]);
        let letter = Letter { id: 1, subject: "ü".into(), text: "ü".into() };
        settings.to = vec!["gone@x".into()];
        assert!(send_once(&settings, "lb1", &letter).unwrap_err().contains("gone@x: "));
        settings.to.extend(["a@x", "late@x", "a,b@x"].map(String::from));
        let refusals = send_once(&settings, "lb1", &letter).unwrap().unwrap();
        assert!(["gone@x: ", "late@x: ", "a,b@x: "].iter().all(|to| refusals.contains(to)), "{refusals}");
        let [first, second] = server.join().unwrap();
        assert!(first.starts_with("RCPT TO:<a@x>\n") && first.is_ascii(), "{first}");
        assert!(second.starts_with("RCPT TO:<late@x>\n"), "{second}");
    }

    #[test]
    fn greeting_and_sender_have_the_full_host_name() {
        let settings = settings(&TcpListener::bind("127.0.0.1:0").unwrap(), "p");
        let letter = Letter { id: 1, subject: "s".into(), text: "t".into() };
        for (hello, from, full_name, expected) in [
            (None, "root@lb1", Some("lb1.test"), "lb1.test root@lb1.test"),
            (Some("own"), "a@b", Some("lb1.test"), "own a@b"),
            (None, "root@lb1", None, "lb1 root@lb1"),
        ] {
            let settings = Mail { hello: hello.map(String::from), from: from.into(), ..settings.clone() };
            let mail = Outgoing::new(&settings, "lb1", full_name.map(String::from), &letter).unwrap();
            assert_eq!(format!("{} {}", mail.hello, mail.from), expected);
        }
    }
}
