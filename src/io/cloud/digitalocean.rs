//! DigitalOcean: a reserved IP is assigned to a droplet.

use super::client::{Client, metadata, parse, read_token};
use super::{Api, Location, Result, here_if};
use async_trait::async_trait;
use hyper::StatusCode;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

const NEEDS: &str = "the token in node.cloud_token_file must be valid, with the scopes droplet:read, reserved_ip:read and reserved_ip:update";

pub(super) struct DigitalOcean {
    ip: IpAddr,
    api: Client,
    /// ID of this droplet.
    droplet: Value,
    token_file: PathBuf,
}

impl DigitalOcean {
    pub async fn open(ip: IpAddr, token_file: &Path) -> Result<DigitalOcean> {
        if ip.is_ipv6() {
            return Err(format!("only IPv4 addresses can be moved; remove {ip} from the VIP"));
        }
        Ok(DigitalOcean {
            ip,
            api: Client::new("DIGITALOCEAN_API_URL", "https://api.digitalocean.com")?,
            droplet: parse(&metadata("/metadata/v1/id", &[]).await?)?,
            token_file: token_file.into(),
        })
    }

    async fn request(&self, method: &str, path: &str, body: Value) -> Result<Value> {
        let response =
            self.api.send_json(method, &format!("/v2/reserved_ips/{}{path}", self.ip), body).await?;
        if response.status == StatusCode::NOT_FOUND {
            return Err(format!("{} is not a reserved IP of the token's team; create it there", self.ip));
        }
        response.json(NEEDS)
    }
}

#[async_trait]
impl Api for DigitalOcean {
    async fn authorize(&mut self) -> Result<()> {
        read_token(&self.token_file).map(|token| self.api.token = token)
    }

    async fn locate(&mut self) -> Result<Location> {
        let found = &self.request("GET", "", Value::Null).await?["reserved_ip"];
        Ok(if found["locked"] == true {
            Location::Moving
        } else {
            here_if(found["droplet"]["id"] == self.droplet)
        })
    }

    /// The API has no way to test the permission to write. Without the one to read droplets, it does not say which one has the address.
    async fn test(&mut self) -> Result<()> {
        let response =
            self.api.send_json("GET", &format!("/v2/droplets/{}", self.droplet), Value::Null).await?;
        response.check_access(NEEDS)
    }

    async fn assign(&mut self) -> Result<()> {
        self.request("POST", "/actions", json!({ "type": "assign", "droplet_id": self.droplet }))
            .await
            .map(drop)
    }
}
