//! Oracle Cloud Infrastructure: a secondary private address is assigned to a network interface (VNIC).
//!
//! The address is deleted with its instance. So the owner creates it if it is missing.

mod session;

pub(super) use session::Sessions;

use super::client::{Client, MAX_PAGES, form};
use super::response::{Response, items, parse, text_at};
use super::{Api, Cause, Error, Host, Location, Result, here_if};
use async_trait::async_trait;
use hyper::StatusCode;
use ipnet::IpNet;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;

const NEEDS: &str = "the instance's dynamic group needs the policy in docs/reference/cloud.md";

pub(super) struct Oracle {
    ip: IpAddr,
    host: Arc<Host>,
    api: Arc<Client>,
    auth: Arc<Client>,
    metadata: Arc<Client>,
    /// ID of the interface that must get the VIP's packets.
    vnic: String,
    /// ID of the address. Empty: it does not exist, or is not known.
    id: String,
    /// Version of the address. A move names it, so the API refuses a move that arrives after that of a later owner.
    etag: String,
    compartment: Option<String>,
    /// ID of the reserved public address that was last seen to be assigned to it.
    public: Option<String>,
    /// `public` has been asked for.
    has_asked_for_public: bool,
    /// The address was deleted, and has not got its public address back.
    lacks_public: bool,
}

async fn metadata(service: &Client, path: &str) -> Result<String> {
    service.text(&format!("/opc/v2/{path}"), &[("authorization", "Bearer Oracle")]).await
}

/// The API answers 404 for a missing resource and for a missing permission.
fn json(response: &Response) -> Result<Value> {
    if response.status == StatusCode::NOT_FOUND {
        return Err(format!("{NEEDS}; the API answered {}", response.status).into());
    }
    response.json(NEEDS)
}

impl Oracle {
    pub(crate) async fn open(ip: IpAddr, host: Arc<Host>) -> Result<Oracle> {
        if ip.is_ipv6() {
            return Err(format!("only IPv4 addresses can be moved; remove {ip} from the VIP").into());
        }
        let service = host.clients.metadata()?;
        let region = parse(&metadata(&service, "instance/regionInfo").await?)?;
        let domain = format!(
            "{}.{}",
            text_at(&region, "/regionIdentifier")?,
            text_at(&region, "/realmDomainComponent")?
        );
        let vnics = parse(&metadata(&service, "vnics/").await?)?;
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
            api: host.clients.api("ORACLE_API_URL", &format!("https://iaas.{domain}"))?,
            auth: host.clients.api("ORACLE_API_URL", &format!("https://auth.{domain}"))?,
            metadata: service,
            host: host.clone(),
            vnic: text_at(vnic, "/vnicId")?,
            id: String::new(),
            etag: String::new(),
            compartment: None,
            public: None,
            has_asked_for_public: false,
            lacks_public: false,
        })
    }

    async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Value,
    ) -> Result<Response> {
        let key = self.host.oracle_session.key()?;
        let response = key.send(&self.api, method, &format!("/20160918{path}"), headers, body).await;
        if method != "GET" {
            self.api.recent.forget();
        }
        if response.as_ref().is_ok_and(|response| response.status == StatusCode::UNAUTHORIZED) {
            self.host.oracle_session.end(&key);
        }
        response
    }

    async fn get(&self, path: &str) -> Result<Response> {
        self.api.read(path, self.send("GET", path, &[], Value::Null)).await
    }

    /// The first item of a list that `is_wanted`.
    async fn find(&self, path: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<Option<Value>> {
        let mut page = String::new();
        for _ in 0..MAX_PAGES {
            let response = self.get(&format!("{path}{page}")).await?;
            let found = items(&json(&response)?).find(|item| is_wanted(item)).cloned();
            let (None, Some(next)) = (&found, response.header("opc-next-page")) else { return Ok(found) };
            page = format!("&{}", form(&[("page", next)]));
        }
        Ok(None)
    }

    /// Reads the address by its ID. `None`: it is gone, or its ID is not known.
    async fn read(&mut self) -> Result<Option<Location>> {
        if self.id.is_empty() {
            return Ok(None);
        }
        let response = self.get(&format!("/privateIps/{}", self.id)).await?;
        if response.status == StatusCode::NOT_FOUND {
            self.id.clear();
            return Ok(None);
        }
        let address = json(&response)?;
        self.etag = response.header("etag").unwrap_or("*").into();
        self.compartment = text_at(&address, "/compartmentId").ok();
        Ok(Some(here_if(address["vnicId"] == self.vnic)))
    }

    /// Changes the address if it has this version.
    async fn update(&self, etag: &str, body: Value) -> Result<Response> {
        self.send("PUT", &format!("/privateIps/{}", self.id), &[("if-match", etag)], body).await
    }

    /// Moves the address to this instance, or creates it again if it was deleted. Only that second case needs the policy's lines for
    /// `subnets` and `public-ips`.
    ///
    /// Untested assumption: Oracle frees a deleted address at once, so that another instance can create it.
    async fn assign_private(&mut self) -> Result<()> {
        let body = json!({ "vnicId": self.vnic });
        let is_outdated = |response: &Response| matches!(response.status.as_u16(), 404 | 412);
        if !self.id.is_empty() {
            let response = self.update(&self.etag, body.clone()).await?;
            if !is_outdated(&response) {
                return json(&response).map(drop);
            }
        }
        self.locate().await?;
        if self.id.is_empty() {
            let body = json!({ "vnicId": self.vnic, "ipAddress": self.ip, "displayName": "haclusterd" });
            self.lacks_public = self.public.is_some();
            self.id = text_at(&json(&self.send("POST", "/privateIps", &[], body).await?)?, "/id")?;
            return Ok(());
        }
        let response = self.update(&self.etag, body).await?;
        if response.status == StatusCode::PRECONDITION_FAILED {
            return Err(Error::new(Cause::Busy, "another host is changing the address"));
        }
        json(&response).map(drop)
    }

    /// Assigns the public address again, unless somebody has used it for something else.
    async fn restore_public(&self, id: &str) -> Result<()> {
        let path = format!("/publicIps/{id}");
        if json(&self.get(&path).await?)?["assignedEntityId"].is_null() {
            json(&self.send("PUT", &path, &[], json!({ "privateIpId": self.id })).await?)?;
        }
        Ok(())
    }

    /// Notes the reserved public address that is assigned to the address. The policy need not allow that.
    async fn note_public(&mut self) {
        let Some(compartment) = &self.compartment else { return };
        let query = form(&[("scope", "REGION"), ("compartmentId", compartment), ("lifetime", "RESERVED")]);
        let path = format!("/publicIps?{query}");
        let found = self.find(&path, |public| public["assignedEntityId"] == self.id).await;
        self.has_asked_for_public = !found.as_ref().is_err_and(Error::is_transient);
        if let Ok(found) = found
            && !self.lacks_public
        {
            self.public = found.and_then(|public| text_at(&public, "/id").ok());
        }
    }
}

#[async_trait]
impl Api for Oracle {
    fn server(&self) -> &str {
        self.api.host()
    }

    async fn authorize(&mut self) -> Result<()> {
        self.host.oracle_session.renew(&self.metadata, &self.auth).await
    }

    async fn locate(&mut self) -> Result<Location> {
        let mut location = self.read().await?;
        if location.is_none() {
            let subnet = text_at(&json(&self.get(&format!("/vnics/{}", self.vnic)).await?)?, "/subnetId")?;
            let query = form(&[("subnetId", &subnet), ("ipAddress", &self.ip.to_string())]);
            let Some(found) = self.find(&format!("/privateIps?{query}"), |_| true).await? else {
                return Ok(Location::Elsewhere);
            };
            self.id = text_at(&found, "/id")?;
            location = self.read().await?;
        }
        Ok(location.filter(|_| !self.lacks_public).unwrap_or(Location::Elsewhere))
    }

    fn can_test(&self) -> bool {
        !self.id.is_empty()
    }

    /// An update without any field, and of a version that does not exist, changes nothing.
    async fn test(&mut self) -> Result<()> {
        self.note_public().await;
        let response = self.update("0", json!({})).await?;
        if response.status == StatusCode::NOT_FOUND && self.read().await?.is_some() {
            json(&response)?;
        }
        response.check_access(NEEDS)
    }

    /// A test that still counts may be older than this description of the host, or than the address.
    async fn inspect(&mut self) -> Result<()> {
        if !self.has_asked_for_public && !self.id.is_empty() {
            self.note_public().await;
        }
        Ok(())
    }

    async fn assign(&mut self) -> Result<()> {
        self.assign_private().await?;
        if let Some(id) = self.public.as_deref().filter(|_| self.lacks_public) {
            match self.restore_public(id).await {
                Err(error) if error.is_transient() => return Err(error),
                Err(Error { text, .. }) => {
                    tracing::warn!(
                        "{} was created again; assign its public address {id} to it: {text}",
                        self.ip
                    );
                }
                Ok(()) => {}
            }
        }
        self.lacks_public = false;
        Ok(())
    }
}
