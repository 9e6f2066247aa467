//! Oracle Cloud's instance principals: the instance exchanges its certificate for a token, which is bound to a new RSA key.
//! That key signs each request.

use super::metadata;
use crate::config::secret::Secret;
use crate::engine::time::Instant;
use crate::io::cloud::Result;
use crate::io::cloud::client::Client;
use crate::io::cloud::recent::Recent;
use crate::io::cloud::response::{Response, secret_at};
use crate::io::locked;
use crate::io::sys::clock;
use data_encoding::BASE64;
use ring::digest::{SHA256, digest};
use rsa::pkcs8::{EncodePrivateKey, EncodePublicKey};
use rustls::SignatureScheme;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::Signer;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

const TOKEN_PATH: &str = "/v1/x509";
/// A token is replaced after this time. It is valid for 20 minutes.
const TOKEN_LIFETIME: Duration = Duration::from_secs(600);
const KEY_BITS: usize = 2048;

/// The session of all addresses of this host.
#[derive(Default)]
pub(in crate::io::cloud) struct Sessions {
    /// The key with its token, and when that was issued. `None`: there is none.
    current: Mutex<Option<(Arc<Key>, Instant)>>,
    /// The key for the next token, with its public part. It is made in advance, because that can take a second.
    next: tokio::sync::Mutex<Option<NewKey>>,
    attempts: Recent<()>,
}

type NewKey = tokio::task::JoinHandle<Option<(Box<dyn Signer>, Vec<u8>)>>;

pub(super) struct Key {
    /// Contains the token of a session.
    id: Secret,
    signer: Box<dyn Signer>,
}

impl Key {
    /// Sends a request with a signature (draft-cavage-http-signatures-08). `Value::Null`: without a body.
    pub(crate) async fn send(
        &self,
        client: &Client,
        method: &str,
        path: &str,
        more: &[(&str, &str)],
        body: Value,
    ) -> Result<Response> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (date, length) = (httpdate::fmt_http_date(SystemTime::now()), body.len().to_string());
        let hash = BASE64.encode(digest(&SHA256, body.as_bytes()).as_ref());
        let target = format!("{} {}", method.to_lowercase(), client.path(path));
        let mut signed = vec![("date", &*date), ("(request-target)", &target)];
        signed.extend((path != TOKEN_PATH).then(|| ("host", client.host())));
        let of_body = [("content-type", "application/json"), ("x-content-sha256", &*hash)];
        if !body.is_empty() {
            signed.push(("content-length", &length));
            signed.extend(of_body);
        }
        let (names, lines): (Vec<_>, Vec<_>) =
            signed.iter().map(|(name, value)| (*name, format!("{name}: {value}"))).unzip();
        let signature = self
            .signer
            .sign(lines.join("\n").as_bytes())
            .map_err(|error| format!("cannot sign a request: {error}"))?;
        let authorization = format!(
            r#"Signature version="1",keyId="{}",algorithm="rsa-sha256",headers="{}",signature="{}""#,
            self.id.expose(),
            names.join(" "),
            BASE64.encode(&signature)
        );
        client
            .send(
                method,
                path,
                &[&[("date", &*date), ("authorization", &authorization)], &of_body, more].concat(),
                &body,
            )
            .await
    }
}

impl Sessions {
    pub(super) fn key(&self) -> Result<Arc<Key>> {
        Ok(locked(&self.current).clone().ok_or("the API has refused the instance's token")?.0)
    }

    /// Ends the session with this key, unless it has been replaced.
    pub(super) fn end(&self, key: &Arc<Key>) {
        locked(&self.current).take_if(|(current, _)| Arc::ptr_eq(current, key));
        self.attempts.forget();
    }

    /// Gets a new token if that is due. Addresses that wait for an attempt share its failure, because each uses up a key.
    pub(super) async fn renew(&self, service: &Client, auth: &Client) -> Result<()> {
        self.attempts.get(TOKEN_PATH, self.try_to_renew(service, auth)).await
    }

    async fn try_to_renew(&self, service: &Client, auth: &Client) -> Result<()> {
        let mut next = self.next.lock().await;
        let issued = locked(&self.current).as_ref().map(|(_, issued)| *issued);
        if issued.is_some_and(|issued| clock::now().since(issued) < TOKEN_LIFETIME) {
            return Ok(());
        }
        let (leaf, intermediate): (CertificateDer<'_>, CertificateDer<'_>) =
            (identity(service, "cert.pem").await?, identity(service, "intermediate.pem").await?);
        let signer =
            signer(&identity(service, "key.pem").await?).ok_or("the instance's key is not an RSA key")?;
        let (_, certificate) =
            x509_parser::parse_x509_certificate(&leaf).map_err(|_| "the instance's cert.pem is invalid")?;
        let mut names = certificate.subject().iter_attributes().filter_map(|name| name.as_str().ok());
        let tenancy =
            names.find_map(|name| name.strip_prefix("opc-tenant:").or(name.strip_prefix("opc-identity:")));
        let tenancy = tenancy.ok_or("the instance's certificate names no tenancy")?;
        let fingerprint: Vec<String> =
            digest(&SHA256, &leaf).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        let key = Key { id: format!("{tenancy}/fed-x509-sha256/{}", fingerprint.join(":")).into(), signer };
        let made = next.get_or_insert_with(new_key).await;
        *next = Some(new_key());
        let (signer, public) = made.ok().flatten().ok_or("cannot make a session key")?;
        let request = json!({
            "certificate": BASE64.encode(&leaf),
            "intermediateCertificates": [BASE64.encode(&intermediate)],
            "publicKey": BASE64.encode(&public),
            "fingerprintAlgorithm": "SHA256",
        });
        let answer = key.send(auth, "POST", TOKEN_PATH, &[], request).await?;
        let token = secret_at(&answer.json("this host's clock must be right")?, "/token")?;
        let id = format!("ST${}", token.expose()).into();
        *locked(&self.current) = Some((Arc::new(Key { id, signer }), clock::now()));
        Ok(())
    }
}

async fn identity<T: PemObject>(service: &Client, file: &str) -> Result<T> {
    let text = metadata(service, &format!("identity/{file}")).await?;
    T::from_pem_slice(text.as_bytes()).map_err(|_| format!("the instance's {file} is invalid").into())
}

fn signer(key: &PrivateKeyDer<'_>) -> Option<Box<dyn Signer>> {
    rustls::crypto::ring::sign::any_supported_type(key)
        .ok()?
        .choose_scheme(&[SignatureScheme::RSA_PKCS1_SHA256])
}

/// ring signs, but cannot make RSA keys.
fn new_key() -> NewKey {
    tokio::task::spawn_blocking(|| {
        let key = rsa::PrivateKey::new(&mut getrandom::SysRng, KEY_BITS).ok()?;
        let (private, public) = (key.to_pkcs8_der().ok()?, key.to_public_key().to_public_key_der().ok()?);
        Some((signer(&PrivateKeyDer::Pkcs8(private.as_bytes().into()))?, public.into_vec()))
    })
}
