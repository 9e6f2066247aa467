//! Webhooks and mails over TLS, to servers with a trusted or an untrusted certificate.

use crate::in_parallel;
use crate::lab::Lab;
use crate::net::Net;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};

const HOST: &str = "10.0.0.11";
const HTTPS: u16 = 8443;
const STARTTLS: u16 = 587;
const SMTPS: u16 = 465;

/// Writes the certificate of a new CA to `ca.pem`, and returns the configuration of a server whose certificate it has
/// signed.
fn certified(dir: &Path) -> Arc<ServerConfig> {
    let mut params = CertificateParams::new([]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    fs::write(dir.join("ca.pem"), ca.pem()).unwrap();
    let key = KeyPair::generate().unwrap();
    let own = CertificateParams::new([HOST.to_owned()]).unwrap().signed_by(&key, &ca).unwrap();
    #[allow(deprecated, reason = "the daemon uses ring too")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    Arc::new(builder.with_no_client_auth().with_single_cert(vec![own.der().clone()], key).unwrap())
}

/// Serves a port of lb1. `talk` handles each connection, and its result is recorded together with the port.
fn serve(
    net: Net,
    port: u16,
    received: &Arc<Mutex<Vec<String>>>,
    talk: impl Fn(TcpStream) -> std::io::Result<String> + Send + 'static,
) {
    let received = received.clone();
    net.inside(1, move || {
        for stream in TcpListener::bind((HOST, port)).unwrap().incoming() {
            if let Ok(text) = talk(stream.unwrap()) {
                received.lock().unwrap().push(format!("{port} {text}"));
            }
        }
    });
}

fn secured(config: &Arc<ServerConfig>, stream: TcpStream) -> impl Read + Write + use<> {
    StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), stream)
}

fn webhook(stream: impl Read + Write) -> std::io::Result<String> {
    let mut stream = BufReader::new(stream);
    let body = read_line_until(&mut stream, |line| line.starts_with('{'))?;
    stream.get_mut().write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?;
    stream.get_mut().flush()?;
    Ok(body)
}

fn read_line_until(stream: &mut impl BufRead, is_last: impl Fn(&str) -> bool) -> std::io::Result<String> {
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line)? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        if is_last(&line) {
            return Ok(line);
        }
    }
}

/// Handles SMTP up to STARTTLS. The client waits for the answer, so no later byte has been read from `stream` yet.
fn accept_starttls(mut stream: TcpStream) -> std::io::Result<TcpStream> {
    stream.write_all(b"220 test\r\n")?;
    let mut lines = BufReader::new(stream.try_clone()?);
    read_line_until(&mut lines, |line| line.starts_with("EHLO"))?;
    stream.write_all(b"250-test\r\n250 STARTTLS\r\n")?;
    read_line_until(&mut lines, |line| line.starts_with("STARTTLS"))?;
    stream.write_all(b"220 go on\r\n")?;
    Ok(stream)
}

fn mail(stream: impl Read + Write, greeting: &str) -> std::io::Result<String> {
    let mut stream = BufReader::new(stream);
    let mut subject = String::new();
    let mut reply = greeting;
    loop {
        stream.get_mut().write_all(reply.as_bytes())?;
        stream.get_mut().flush()?;
        let line = read_line_until(&mut stream, |_| true)?;
        reply = if line.starts_with("DATA") {
            stream.get_mut().write_all(b"354 go on\r\n")?;
            stream.get_mut().flush()?;
            subject = read_line_until(&mut stream, |line| line.starts_with("Subject: "))?;
            read_line_until(&mut stream, |line| line == ".\r\n")?;
            "250 taken\r\n"
        } else if line.starts_with("QUIT") {
            return Ok(subject);
        } else {
            "250 ok\r\n"
        };
    }
}

#[test]
fn webhooks_and_mails_are_only_sent_to_servers_with_a_trusted_certificate() {
    in_parallel(|| {
        let dir = tempfile::tempdir().unwrap();
        let server = certified(dir.path());
        let mut lab = Lab::form(&["member"], "10.0.0.100/24");
        let received: Arc<Mutex<Vec<String>>> = Arc::default();
        let own = server.clone();
        serve(lab.net, HTTPS, &received, move |stream| webhook(secured(&own, stream)));
        let own = server.clone();
        serve(lab.net, STARTTLS, &received, move |stream| mail(secured(&own, accept_starttls(stream)?), ""));
        serve(lab.net, SMTPS, &received, move |stream| mail(secured(&server, stream), "220 test\r\n"));

        let plain = lab.nodes[0].config().replace("[[vip]]", "[[vip]]\nsmtp_alert = true");
        let config = |port: u16, tls: &str| {
            format!(
                "{plain}[[hook]]\nname = 'chat'\nwebhook = 'https://{HOST}:{HTTPS}/x'\n[mail]\nserver = '{HOST}:{port}'\n\
                 from = 'a@example.com'\nto = ['b@example.com']\ntls = '{tls}'\n"
            )
        };
        let begin = |lab: &mut Lab, ca: &str, port: u16, tls: &str| {
            let node = lab.node(1);
            node.kill();
            node.wrapper =
                ["env".to_owned(), format!("SSL_CERT_FILE={}", dir.path().join(ca).display())].into();
            node.set_config(&config(port, tls));
            node.start();
        };
        let untrusted =
            CertificateParams::new([]).unwrap().self_signed(&KeyPair::generate().unwrap()).unwrap();
        fs::write(dir.path().join("other.pem"), untrusted.pem()).unwrap();
        begin(&mut lab, "other.pem", SMTPS, "tls");
        lab.until("the untrusted certificate is reported", |lab| {
            let status = lab.nodes[0].ask("status").unwrap_or_default();
            status["warnings"].to_string().contains("TLS: invalid peer certificate")
                && status["counters"]["mails_failed"].as_u64() > Some(0)
        });
        assert_eq!(*received.lock().unwrap(), [""; 0]);
        for (port, tls) in [(STARTTLS, "starttls"), (SMTPS, "tls")] {
            begin(&mut lab, "ca.pem", port, tls);
            let subject =
                format!("{port} Subject: [lb1] VRRP Instance 10.0.0.100 - Entering MASTER state\r\n");
            lab.until("the mail is sent", |_| received.lock().unwrap().contains(&subject));
        }
        let is_owner = |text: &String| text.contains("\"state\":\"owner\"");
        lab.until("the webhook is called", |_| received.lock().unwrap().iter().any(is_owner));
    });
}
