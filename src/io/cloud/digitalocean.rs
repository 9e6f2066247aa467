//! DigitalOcean: a reserved IP is assigned to a droplet.

use super::client::{Client, Clients, read_token};
use super::response::{Response, parse};
use super::{Api, Location, Result, here_if};
use async_trait::async_trait;
use hyper::StatusCode;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const NEEDS: &str = "the token in node.cloud_token_file must be valid, with the scopes droplet:read, reserved_ip:read and reserved_ip:update";

pub(super) struct DigitalOcean {
    ip: IpAddr,
    api: Arc<Client>,
    /// ID of this droplet.
    droplet: Value,
    token_file: PathBuf,
}

impl DigitalOcean {
    pub(crate) async fn open(ip: IpAddr, token_file: &Path, clients: &Clients) -> Result<DigitalOcean> {
        if ip.is_ipv6() {
            return Err(format!("only IPv4 addresses can be moved; remove {ip} from the VIP").into());
        }
        Ok(DigitalOcean {
            ip,
            api: clients.api("DIGITALOCEAN_API_URL", "https://api.digitalocean.com")?,
            droplet: parse(&clients.metadata()?.text("/metadata/v1/id", &[]).await?)?,
            token_file: token_file.into(),
        })
    }

    fn json(&self, response: &Response) -> Result<Value> {
        if response.status == StatusCode::NOT_FOUND {
            return Err(
                format!("{} is not a reserved IP of the token's team; create it there", self.ip).into()
            );
        }
        response.json(NEEDS)
    }
}

#[async_trait]
impl Api for DigitalOcean {
    fn server(&self) -> &str {
        self.api.host()
    }

    async fn authorize(&mut self) -> Result<()> {
        read_token(&self.token_file).map(|token| self.api.set_token(token))
    }

    async fn locate(&mut self) -> Result<Location> {
        let response = self.api.get_json(&format!("/v2/reserved_ips/{}", self.ip)).await?;
        let found = &self.json(&response)?["reserved_ip"];
        Ok(if found["locked"] == true {
            Location::Moving
        } else {
            here_if(found["droplet"]["id"] == self.droplet)
        })
    }

    /// The API has no way to test the permission to write. Without the one to read droplets, it does not say which one has the address.
    async fn inspect(&mut self) -> Result<()> {
        self.api.get_json(&format!("/v2/droplets/{}", self.droplet)).await?.check_access(NEEDS)
    }

    async fn assign(&mut self) -> Result<()> {
        let path = format!("/v2/reserved_ips/{}/actions", self.ip);
        let body = json!({ "type": "assign", "droplet_id": self.droplet });
        self.json(&self.api.write_json("POST", &path, body).await?).map(drop)
    }
}
