//! Google Compute Engine: a route leads to this instance. A route cannot be changed, so the owner adds its own and deletes those of other
//! instances.

use super::client::{self, Client, form, items, parse, text_at};
use super::{Api, Location, Result, all, here_if};
use async_trait::async_trait;
use haclusterd_proto::AddrId;
use hyper::StatusCode;
use ipnet::IpNet;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::time::Duration;

const NEEDS: &str =
    "the service account needs the permissions in docs/cloud.md, and the access scope cloud-platform";
/// The permissions that a move needs, but `locate` does not.
const PERMISSIONS: [&str; 4] = [
    "compute.routes.create",
    "compute.routes.delete",
    "compute.networks.updatePolicy",
    "compute.globalOperations.get",
];
/// Interval at which the API is asked whether an operation has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Google {
    destination: IpNet,
    api: Client,
    resource_manager: Client,
    /// `projects/NUMBER` of the network. With a Shared VPC, it is not the instance's.
    project: String,
    /// `/global/networks/NAME`
    network: String,
    /// `projects/ID/zones/ZONE/instances/NAME`
    instance: String,
    /// Name of the route that this instance adds.
    route: String,
}

async fn metadata(path: &str) -> Result<String> {
    client::metadata(&format!("/computeMetadata/v1/{path}"), &[("metadata-flavor", "Google")]).await
}

impl Google {
    pub async fn open(ip: IpAddr) -> Result<Google> {
        let network = metadata("instance/network-interfaces/0/network").await?;
        let (project, network) =
            network.split_once("/networks/").ok_or("the metadata service names no network")?;
        let zone = metadata("instance/zone").await?;
        let zone = zone.rsplit('/').next().unwrap_or_default();
        let (own_project, name, id) = (
            metadata("project/project-id").await?,
            metadata("instance/name").await?,
            metadata("instance/id").await?,
        );
        Ok(Google {
            destination: ip.into(),
            api: Client::new("GOOGLE_API_URL", "https://compute.googleapis.com")?,
            resource_manager: Client::new("GOOGLE_API_URL", "https://cloudresourcemanager.googleapis.com")?,
            project: project.into(),
            network: format!("/global/networks/{network}"),
            instance: format!("projects/{own_project}/zones/{zone}/instances/{name}"),
            route: format!("haclusterd-{:x}-{id}", AddrId::of(ip).0),
        })
    }

    async fn get(&self, path: &str) -> Result<Value> {
        self.api.send_json("GET", &format!("/compute/v1/{path}"), Value::Null).await?.json(NEEDS)
    }

    /// The names of the routes to the VIP: those to this instance, and those to other ones.
    async fn routes(&self) -> Result<(Vec<String>, Vec<String>)> {
        let query = form(&[("filter", &format!("destRange=\"{}\"", self.destination))]);
        let list = self.get(&format!("{}/global/routes?{query}", self.project)).await?;
        let ends_with = |value: &Value, end: &str| value.as_str().is_some_and(|text| text.ends_with(end));
        let (mut own, mut others) = (Vec::new(), Vec::new());
        for route in items(&list["items"]) {
            let leads_to_host = route["nextHopInstance"].is_string() || route["nextHopIp"].is_string();
            if leads_to_host
                && route["destRange"] == self.destination.to_string()
                && ends_with(&route["network"], &self.network)
            {
                let names =
                    if ends_with(&route["nextHopInstance"], &self.instance) { &mut own } else { &mut others };
                names.push(text_at(route, "/name")?);
            }
        }
        Ok((own, others))
    }

    /// Begins to add or delete a route, and returns the operation. `unneeded`: the status if that was done before.
    async fn change(&self, method: &str, path: String, body: Value, unneeded: StatusCode) -> Result<Value> {
        let path = format!("/compute/v1/{}/global/routes{path}", self.project);
        let response = self.api.send_json(method, &path, body).await?;
        if response.status == unneeded { Ok(json!({ "status": "DONE" })) } else { response.json(NEEDS) }
    }

    async fn delete(&self, route: String) -> Result<()> {
        self.wait_for(self.change("DELETE", format!("/{route}"), Value::Null, StatusCode::NOT_FOUND).await?)
            .await
    }

    async fn wait_for(&self, mut operation: Value) -> Result<()> {
        while operation["status"] != "DONE" {
            tokio::time::sleep(POLL_INTERVAL).await;
            operation = self
                .get(&format!("{}/global/operations/{}", self.project, text_at(&operation, "/name")?))
                .await?;
        }
        text_at(&operation, "/error/errors/0/message").map_or(Ok(()), Err)
    }
}

#[async_trait]
impl Api for Google {
    async fn authorize(&mut self) -> Result<()> {
        let answer = metadata("instance/service-accounts/default/token").await;
        let answer = answer.map_err(|error| format!("{error}; the instance needs a service account"))?;
        self.api.token = text_at(&parse(&answer)?, "/access_token")?;
        self.resource_manager.token.clone_from(&self.api.token);
        Ok(())
    }

    async fn locate(&mut self) -> Result<Location> {
        self.routes().await.map(|(own, others)| here_if(!own.is_empty() && others.is_empty()))
    }

    /// A move works without the two APIs that are asked here, so only their answers count, and not their failures.
    async fn test(&mut self) -> Result<()> {
        let scopes = metadata("instance/service-accounts/default/scopes").await?;
        if !scopes.lines().any(|scope| scope.ends_with("/cloud-platform") || scope.ends_with("/compute")) {
            return Err("the instance needs the access scope cloud-platform".into());
        }
        let path = format!("/v1/{}:testIamPermissions", self.project);
        let response =
            self.resource_manager.send_json("POST", &path, json!({ "permissions": PERMISSIONS })).await;
        if let Ok(granted) = response.and_then(|response| response.json(NEEDS))
            && let Some(missing) =
                PERMISSIONS.iter().find(|needed| items(&granted["permissions"]).all(|one| one != **needed))
        {
            return Err(format!("the service account lacks the permission {missing}"));
        }
        match self.get(&self.instance).await.is_ok_and(|instance| instance["canIpForward"] != true) {
            true => Err("IP forwarding is off; set canIpForward for this instance".into()),
            false => Ok(()),
        }
    }

    async fn assign(&mut self) -> Result<()> {
        let route = json!({
            "name": self.route,
            "description": "Moved by haclusterd",
            "network": format!("{}{}", self.project, self.network),
            "destRange": self.destination,
            "priority": 1000,
            "nextHopInstance": self.instance,
        });
        let (adding, routes) =
            tokio::join!(self.change("POST", String::new(), route, StatusCode::CONFLICT), self.routes());
        let (adding, (_, others)) = (adding?, routes?);
        let (added, deleted) =
            tokio::join!(self.wait_for(adding), all(others.into_iter().map(|name| self.delete(name))));
        added.and(deleted)
    }
}
