//! Oracle Cloud Infrastructure: a secondary private address is assigned to a network interface (VNIC).
//!
//! The instance exchanges its certificate for a token, and signs each request with its RSA key.

use super::client::{self, Client, Response, form, items, parse, text_at};
use super::{Api, Location, Result, here_if};
use crate::engine::time::Instant;
use crate::io::sys::clock;
use async_trait::async_trait;
use data_encoding::BASE64;
use hyper::StatusCode;
use ipnet::IpNet;
use ring::digest::{SHA256, digest};
use rustls::SignatureScheme;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::Signer;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

const NEEDS: &str = "the instance's dynamic group needs the policy in docs/cloud.md";
const TOKEN_PATH: &str = "/v1/x509";
/// A token is replaced after this time. It is valid for 20 minutes.
const TOKEN_LIFETIME: Duration = Duration::from_secs(300);

pub(super) struct Oracle {
    ip: IpAddr,
    api: Client,
    auth: Client,
    /// The key with its token, and when that was issued. `None`: there is none yet.
    session: Option<(Key, Instant)>,
    /// ID of the interface that must get the VIP's packets.
    vnic: String,
    /// Path of the address. Empty: not known.
    path: String,
    /// Version of the address. A move names it, so the API refuses a move that arrives after that of a later owner.
    etag: String,
}

struct Key {
    id: String,
    signer: Box<dyn Signer>,
}

impl Key {
    /// Sends a request with a signature (draft-cavage-http-signatures-08). `Value::Null`: without a body.
    async fn send(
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
            self.id,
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

async fn metadata(path: &str) -> Result<String> {
    client::metadata(&format!("/opc/v2/{path}"), &[("authorization", "Bearer Oracle")]).await
}

async fn identity<T: PemObject>(file: &str) -> Result<T> {
    let text = metadata(&format!("identity/{file}")).await?;
    T::from_pem_slice(text.as_bytes()).map_err(|_| format!("the instance's {file} is invalid"))
}

impl Oracle {
    pub async fn open(ip: IpAddr) -> Result<Oracle> {
        if ip.is_ipv6() {
            return Err(format!("only IPv4 addresses can be moved; remove {ip} from the VIP"));
        }
        let region = parse(&metadata("instance/regionInfo").await?)?;
        let domain = format!(
            "{}.{}",
            text_at(&region, "/regionIdentifier")?,
            text_at(&region, "/realmDomainComponent")?
        );
        let vnics = parse(&metadata("vnics/").await?)?;
        let has_subnet = |vnic: &&Value| {
            vnic["subnetCidrBlock"]
                .as_str()
                .is_some_and(|net| net.parse().is_ok_and(|net: IpNet| net.contains(&ip)))
        };
        let vnic = items(&vnics).find(has_subnet).ok_or_else(|| {
            format!("{ip} is not in a subnet of this instance; use a private address there")
        })?;
        Ok(Oracle {
            ip,
            api: Client::new("ORACLE_API_URL", &format!("https://iaas.{domain}"))?,
            auth: Client::new("ORACLE_API_URL", &format!("https://auth.{domain}"))?,
            session: None,
            vnic: text_at(vnic, "/vnicId")?,
            path: String::new(),
            etag: String::new(),
        })
    }

    async fn send(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Value,
    ) -> Result<Response> {
        let (key, _) = self.session.as_ref().ok_or("the API has refused the instance's token")?;
        let response = key.send(&self.api, method, &format!("/20160918{path}"), headers, body).await?;
        self.session.take_if(|_| response.status == StatusCode::UNAUTHORIZED);
        // The API gives the same answer if a permission is missing.
        if response.status == StatusCode::NOT_FOUND {
            self.path.clear();
            return Err(format!("{NEEDS}; the API answered {} for {method} {path}", response.status));
        }
        Ok(response)
    }

    async fn get(&mut self, path: &str) -> Result<Response> {
        self.send("GET", path, &[], Value::Null).await
    }

    /// Changes the address if it has this version.
    async fn update(&mut self, etag: String, body: Value) -> Result<Response> {
        self.send("PUT", &self.path.clone(), &[("if-match", &etag)], body).await
    }
}

#[async_trait]
impl Api for Oracle {
    async fn authorize(&mut self) -> Result<()> {
        if self.session.as_ref().is_some_and(|(_, issued)| clock::now().since(*issued) < TOKEN_LIFETIME) {
            return Ok(());
        }
        let (leaf, intermediate): (CertificateDer<'_>, CertificateDer<'_>) =
            (identity("cert.pem").await?, identity("intermediate.pem").await?);
        let key =
            rustls::crypto::ring::sign::any_supported_type(&identity::<PrivateKeyDer<'_>>("key.pem").await?);
        let signer = key
            .ok()
            .and_then(|key| key.choose_scheme(&[SignatureScheme::RSA_PKCS1_SHA256]))
            .ok_or("the instance's key is not an RSA key")?;
        let (_, certificate) =
            x509_parser::parse_x509_certificate(&leaf).map_err(|_| "the instance's cert.pem is invalid")?;
        let mut names = certificate.subject().iter_attributes().filter_map(|name| name.as_str().ok());
        let tenancy =
            names.find_map(|name| name.strip_prefix("opc-tenant:").or(name.strip_prefix("opc-identity:")));
        let tenancy = tenancy.ok_or("the instance's certificate names no tenancy")?;
        let fingerprint: Vec<String> =
            digest(&SHA256, &leaf).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        let key = Key { id: format!("{tenancy}/fed-x509-sha256/{}", fingerprint.join(":")), signer };
        let request = json!({
            "certificate": BASE64.encode(&leaf),
            "intermediateCertificates": [BASE64.encode(&intermediate)],
            "publicKey": BASE64.encode(certificate.public_key().raw),
            "fingerprintAlgorithm": "SHA256",
        });
        let answer = key
            .send(&self.auth, "POST", TOKEN_PATH, &[], request)
            .await?
            .json("this host's clock must be right")?;
        self.session = Some((Key { id: format!("ST${}", text_at(&answer, "/token")?), ..key }, clock::now()));
        Ok(())
    }

    async fn locate(&mut self) -> Result<Location> {
        if self.path.is_empty() {
            let subnet =
                text_at(&self.get(&format!("/vnics/{}", self.vnic)).await?.json(NEEDS)?, "/subnetId")?;
            let query = form(&[("subnetId", &subnet), ("ipAddress", &self.ip.to_string())]);
            let id = text_at(&self.get(&format!("/privateIps?{query}")).await?.json(NEEDS)?, "/0/id");
            let id = id.map_err(|_| {
                format!(
                    "{} does not exist in the subnet; add it to any node as a secondary private address",
                    self.ip
                )
            })?;
            self.path = format!("/privateIps/{id}");
        }
        let response = self.get(&self.path.clone()).await?;
        let address = response.json(NEEDS)?;
        self.etag = response.headers.get("etag").and_then(|etag| etag.to_str().ok()).unwrap_or("*").into();
        Ok(here_if(address["vnicId"] == self.vnic))
    }

    /// An update without any field, and of a version that does not exist, changes nothing.
    async fn test(&mut self) -> Result<()> {
        self.update("0".into(), json!({})).await?.check_access(NEEDS)
    }

    async fn assign(&mut self) -> Result<()> {
        let body = json!({ "vnicId": self.vnic });
        if !self.path.is_empty() {
            let response = self.update(self.etag.clone(), body.clone()).await?;
            if response.status != StatusCode::PRECONDITION_FAILED {
                return response.json(NEEDS).map(drop);
            }
        }
        self.locate().await?;
        self.update(self.etag.clone(), body).await?.json(NEEDS).map(drop)
    }
}
