//! What AWS's metadata service says about this instance.

use crate::config::secret::Secret;
use crate::io::cloud::Result;
use crate::io::cloud::client::Client;
use crate::io::cloud::response::Response;
use ipnet::IpNet;
use std::net::IpAddr;

/// A session with the metadata service (IMDSv2).
pub(super) struct Metadata<'a> {
    service: &'a Client,
    token: Secret,
}

impl Metadata<'_> {
    pub(crate) async fn open(service: &Client) -> Result<Metadata<'_>> {
        let headers = [("x-aws-ec2-metadata-token-ttl-seconds", "60")];
        let Response { status, text, .. } = service.ask("PUT", "/latest/api/token", &headers).await?;
        if !status.is_success() {
            return Err(format!("the metadata service answered {status}; enable it for this instance").into());
        }
        Ok(Metadata { service, token: text.into() })
    }

    /// `None`: the instance has no such value.
    pub(crate) async fn find(&self, path: &str) -> Result<Option<String>> {
        let headers = [("x-aws-ec2-metadata-token", self.token.expose())];
        let response = self.service.ask("GET", &format!("/latest/meta-data/{path}"), &headers).await?;
        match response.status.as_u16() {
            200 => Ok(Some(response.text)),
            404 => Ok(None),
            _ => Err(format!("the metadata service answered {} for {path}", response.status).into()),
        }
    }

    pub(crate) async fn get(&self, path: &str) -> Result<String> {
        self.find(path).await?.ok_or_else(|| format!("the metadata service has no {path}").into())
    }

    /// Whether one of the networks that are listed at this path contains the address.
    pub(crate) async fn contains(&self, path: &str, ip: IpAddr) -> Result<bool> {
        let list = self.find(path).await?.unwrap_or_default();
        Ok(list.lines().any(|line| line.parse().is_ok_and(|net: IpNet| net.contains(&ip))))
    }
}
