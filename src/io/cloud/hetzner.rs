//! Hetzner Cloud: a floating IP is assigned to a server.

use super::client::{Client, Clients, MAX_PAGES, read_token};
use super::response::{items, parse};
use super::{Api, Location, Result, here_if};
use async_trait::async_trait;
use ipnet::IpNet;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const NEEDS: &str = "the token in node.cloud_token_file must be valid, with the permission Read & Write";

pub(super) struct Hetzner {
    ip: IpAddr,
    api: Arc<Client>,
    /// ID of this server.
    server: Value,
    token_file: PathBuf,
    /// Path of the floating IP. Empty: not known yet.
    path: String,
}

impl Hetzner {
    pub(crate) async fn open(ip: IpAddr, token_file: &Path, clients: &Clients) -> Result<Hetzner> {
        Ok(Hetzner {
            ip,
            api: clients.api("HCLOUD_ENDPOINT", "https://api.hetzner.cloud/v1")?,
            server: parse(&clients.metadata()?.text("/hetzner/v1/metadata/instance-id", &[]).await?)?,
            token_file: token_file.into(),
            path: String::new(),
        })
    }
}

#[async_trait]
impl Api for Hetzner {
    fn server(&self) -> &str {
        self.api.host()
    }

    async fn authorize(&mut self) -> Result<()> {
        read_token(&self.token_file).map(|token| self.api.set_token(token))
    }

    async fn locate(&mut self) -> Result<Location> {
        // A floating IP for IPv6 is a whole network.
        let has_ip = |text: &str| {
            text.parse() == Ok(self.ip) || text.parse().is_ok_and(|net: IpNet| net.contains(&self.ip))
        };
        for page in 1..=MAX_PAGES {
            let path = format!("/floating_ips?per_page=50&page={page}");
            let list = self.api.get_json(&path).await?.json(NEEDS)?;
            if let Some(found) =
                items(&list["floating_ips"]).find(|item| item["ip"].as_str().is_some_and(has_ip))
            {
                self.path = format!("/floating_ips/{}", found["id"]);
                return Ok(here_if(found["server"] == self.server));
            }
            if list["meta"]["pagination"]["next_page"].is_null() {
                break;
            }
        }
        Err(format!("{} is not a floating IP of the token's project; create it there", self.ip).into())
    }

    /// An update without any field changes nothing, but needs the permission to write. That is the same for all addresses.
    async fn test(&mut self) -> Result<()> {
        self.api
            .recent
            .get("test", self.api.send_json("PUT", &self.path, json!({})))
            .await?
            .check_access(NEEDS)
    }

    async fn assign(&mut self) -> Result<()> {
        if self.path.is_empty() {
            self.locate().await?;
        }
        let path = format!("{}/actions/assign", self.path);
        self.api.write_json("POST", &path, json!({ "server": self.server })).await?.json(NEEDS).map(drop)
    }
}
