//! Sends mails about state changes, one after the other. A separate thread does it, because a mail server can be slow.

mod connection;

use super::Counters;
use super::{host_name, message};
use crate::config::hooks::{Mail, Security};
use crate::config::secret::Filter;
use crate::engine::hooks::StateChange;
use crate::io::sys::trust;
use connection::Error;
use data_encoding::BASE64;
use haclusterd_proto::member::line;
use lettre::message::{Mailbox, SinglePart};
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::AsyncSmtpConnection;
use lettre::transport::smtp::commands;
use lettre::transport::smtp::extension::ClientId;
use lettre::{Address, Message};
use rustls::ClientConfig;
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
/// Maximum length in bytes of an error, which may quote a reply.
const MAX_ERROR: usize = 512;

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
    pub(crate) fn open(counters: Arc<Counters>) -> Mailer {
        let (queue, mails) = sync_channel(MAX_WAITING);
        let own = counters.clone();
        let thread = std::thread::Builder::new().name("mail".into());
        if let Err(error) = thread.spawn(move || send_all(&mails, &own)) {
            tracing::warn!("mails are not sent, because no thread could be started: {error}");
        }
        Mailer { queue, counters }
    }

    /// Queues a mail, or drops it if too many are waiting.
    pub(crate) fn send(&self, mail: QueuedMail) {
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
/// The accepted recipients then get the mail only once. `alert test` and the sender's events name the refused ones, and the verdict does
/// not change.
pub(super) fn send_once(settings: &Mail, node: &str, letter: &Letter) -> Result<Option<String>, String> {
    let result = Outgoing::new(settings, node, host_name::full(), letter)?.send(&[]);
    result.map_err(|reason| format!("{}:{}: {reason}", settings.host, settings.port))
}

/// A mail, and the state of its recipients.
struct Outgoing {
    settings: Mail,
    /// `None`: the mail is sent unencrypted.
    tls: Option<Arc<ClientConfig>>,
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
        let subject = letter.subject.replace(char::is_control, " ");
        let mut message = Message::builder().from(from.clone()).message_id(Some(id)).subject(subject);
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

        let hello = settings.hello_line().or(full_name.as_deref()).unwrap_or(node);
        let hello = ClientId::Domain(hello.to_owned());
        let tls = if settings.security == Security::None { None } else { Some(trust::of_host()?) };
        Ok(Outgoing { settings: settings.clone(), tls, hello, from: from.email, content, pending, refusals })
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
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        let result = runtime.block_on(self.session());
        // Dropping the runtime would wait for a name server that hangs.
        runtime.shutdown_background();

        match result {
            Ok(0) => Err(list(&self.refusals)),
            Ok(_) => Ok(()),
            Err(error) => {
                if matches!(&error, Error::Smtp(error) if error.is_permanent()) {
                    self.pending.clear();
                }
                Err(without_password(&self.settings, &error))
            }
        }
    }

    /// Returns the number of recipients that got the mail.
    async fn session(&mut self) -> Result<usize, Error> {
        let mut connection = connection::open(&self.settings, self.tls.clone(), &self.hello).await?;
        if let Some(login) = &self.settings.login {
            let credentials = Credentials::new(login.username.clone(), login.password.expose().to_owned());
            connection.auth(DEFAULT_MECHANISMS, &credentials).await?;
        }

        let result = self.transfer(&mut connection).await;
        connection.abort().await; // sends QUIT
        result
    }

    /// Returns the number of recipients that got the mail. lettre's own `send` would stop at the first refusal.
    async fn transfer(&mut self, connection: &mut AsyncSmtpConnection) -> Result<usize, Error> {
        connection.command(commands::Mail::new(Some(self.from.clone()), Vec::new())).await?;
        let mut accepted = Vec::new();
        for to in self.pending.clone() {
            match connection.command(commands::Rcpt::new(to.clone(), Vec::new())).await {
                Ok(_) => accepted.push(to),
                Err(error) if error.status().is_some() => {
                    self.refusals.insert(to.to_string(), without_password(&self.settings, &error));
                    if error.is_permanent() {
                        self.pending.retain(|other| *other != to);
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
        if !accepted.is_empty() {
            // After any other reply, the server would take the lines of the mail for commands.
            let reply = connection.command(commands::Data).await?;
            if !reply.has_code(354) {
                return Err(Error::NoData(reply.code()));
            }
            connection.message(&self.content).await?;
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
    line(&filter.apply(&with_causes(error)), MAX_ERROR)
}

/// Returns the texts of an error and its causes, separated by colons.
fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let mut texts: Vec<String> = causes.map(ToString::to_string).collect();
    texts.dedup_by(|cause, error| error.ends_with(cause.as_str()));
    texts.join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::hooks::Login;
    use crate::engine::hooks::{HookState, Kind};
    use crate::io::sys::test_servers::{LONG, Reply, SHORT, SLOW_HANDSHAKE, SelfSigned, converse};
    use std::io::{self, BufRead, BufReader, Write};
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
            (Some("own\r\nRSET"), "a@b", None, "own a@b"),
            (Some("\n"), "a@b", None, "lb1 a@b"),
            (None, "root@lb1", None, "lb1 root@lb1"),
        ] {
            let settings = Mail { hello: hello.map(String::from), from: from.into(), ..settings.clone() };
            let mail = Outgoing::new(&settings, "lb1", full_name.map(String::from), &letter).unwrap();
            assert_eq!(format!("{} {}", mail.hello, mail.from), expected);
        }
    }

    /// The ends of a client's commands, each with its reply.
    const DIALOG: [(&str, &str); 8] = [
        ("", "220 test\r\n"),
        ("EHLO lb1\r\n", "250-test\r\n250 AUTH PLAIN\r\n"),
        ("AUTH PLAIN AHUAcA==\r\n", "235 ok\r\n"),
        ("<ha@example.com>\r\n", "250 ok\r\n"),
        ("<a@example.com>\r\n", "250 ok\r\n"),
        ("<b@example.com>\r\n", "250 ok\r\n"),
        ("DATA\r\n", "354 ok\r\n"),
        ("\r\n.\r\n", "250 ok\r\n"),
    ];
    /// The line after the last reply must not count as an encrypted one.
    const STARTTLS: [(&str, &str); 3] = [
        DIALOG[0],
        ("EHLO lb1\r\n", "250-test\r\n250 STARTTLS\r\n"),
        ("STARTTLS\r\n", "220 ok\r\n554 no\r\n"),
    ];

    /// Makes one attempt. The server gets a certificate that the client trusts.
    fn attempt(
        security: Security,
        timeout: Duration,
        server: impl FnOnce(TcpStream, SelfSigned) -> io::Result<()> + Send + 'static,
    ) -> Result<(), String> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let tls = SelfSigned::new();
        let letter = Letter { id: 1, subject: "s".into(), text: "t".into() };
        let mut mail = Outgoing::new(&settings(&listener, "p"), "lb1", None, &letter).unwrap();
        mail.settings.security = security;
        mail.settings.timeout = timeout;
        mail.tls = (security != Security::None).then(|| tls.client());

        std::thread::spawn(move || server(listener.accept()?.0, tls));
        mail.attempt()
    }

    #[test]
    fn incomplete_reply_ends_the_attempt_at_each_step() {
        for (reply, timeout, expected) in [
            (Reply::Missing, SHORT, "no answer within 200ms"),
            (Reply::Dripping("250 "), SHORT, "no answer within 200ms"),
            (Reply::Endless("250 ", "x"), LONG, "too large"),
            (Reply::Endless("", "250-more\r\n"), LONG, "too large"),
        ] {
            for step in 0..DIALOG.len() {
                let result = attempt(Security::None, timeout, move |stream, _| {
                    converse(&stream, &DIALOG[..step])?;
                    reply.send(stream)
                });
                assert!(result.as_ref().unwrap_err().ends_with(expected), "{reply:?} {step}: {result:?}");
            }

            let result = attempt(Security::Tls, timeout, move |stream, tls| reply.send(tls.accept(stream)));
            assert!(result.as_ref().unwrap_err().ends_with(expected), "{reply:?}: {result:?}");
        }
    }

    #[test]
    fn slow_handshake_ends_with_the_timeout() {
        for (security, before) in [(Security::Tls, &[][..]), (Security::Starttls, &STARTTLS[..])] {
            let result = attempt(security, SHORT, move |stream, _| {
                converse(&stream, before)?;
                stream.peek(&mut [0])?;
                SLOW_HANDSHAKE.send(stream)
            });
            assert!(result.as_ref().unwrap_err().ends_with("no answer within 200ms"), "{result:?}");
        }
    }

    #[test]
    fn trusted_self_signed_server_gets_the_mail() {
        assert_eq!(attempt(Security::Tls, LONG, |stream, tls| converse(tls.accept(stream), &DIALOG)), Ok(()));

        let result = attempt(Security::Starttls, LONG, |stream, tls| {
            converse(&stream, &STARTTLS)?;
            converse(tls.accept(stream), &DIALOG[1..])
        });
        assert_eq!(result, Ok(()));
    }

    #[test]
    fn starttls_needs_a_server_with_a_trusted_certificate() {
        let result = attempt(Security::Starttls, LONG, |stream, _| converse(stream, &DIALOG));
        assert_eq!(result.unwrap_err(), "STARTTLS is not supported on this server");

        let result = attempt(Security::Starttls, LONG, |stream, _| {
            converse(&stream, &STARTTLS)?;
            converse(SelfSigned::new().accept(stream), &DIALOG[1..])
        });
        assert!(result.as_ref().unwrap_err().ends_with("not trusted; add it"), "{result:?}");
    }

    #[test]
    fn long_refusal_is_cut() {
        let refusal = format!("554 {}\r\n", "x".repeat(50_000));
        let result = attempt(Security::None, LONG, move |stream, _| converse(stream, &[("", &refusal)]));
        assert_eq!(result.unwrap_err().len(), MAX_ERROR);
    }

    #[test]
    fn text_of_a_mail_becomes_neither_header_nor_command() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let settings = settings(&listener, "p");
        let server = std::thread::spawn(move || serve(&listener, 0));
        let letter = Letter { id: 1, subject: "a\r\nBcc: b".into(), text: "c\r\n.\r\nRSET".into() };
        send_once(&settings, "lb1", &letter).unwrap();
        let text = server.join().unwrap();
        assert!(text.contains("Subject: a  Bcc: b\n") && text.contains("c\n..\nRSET"), "{text}");

        let result = attempt(Security::None, LONG, |stream, _| {
            converse(&stream, &DIALOG[..6])?;
            converse(&stream, &[("DATA\r\n", "250 ok\r\n")])
        });
        assert_eq!(result.unwrap_err(), "expected the reply 354 to DATA, got 250");
    }
}
