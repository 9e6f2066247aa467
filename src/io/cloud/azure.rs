//! Microsoft Azure: user-defined routes lead to this host's own address. Moving an address between interfaces would take minutes.

use super::client::{Client, MAX_PAGES, form, items, metadata, parse, text_at};
use super::{Api, Location, Result, all};
use async_trait::async_trait;
use hyper::Uri;
use ipnet::IpNet;
use serde_json::{Value, json};
use std::net::IpAddr;

const METADATA_HEADERS: &[(&str, &str)] = &[("metadata", "true")];
const NETWORK_VERSION: &str = "api-version=2023-09-01";
const WRITE_PERMISSION: &str = "Microsoft.Network/routeTables/routes/write";
const NEEDS: &str =
    "the managed identity needs Microsoft.Network/routeTables/read and routeTables/routes/write";

pub(super) struct Azure {
    destination: IpNet,
    api: Client,
    /// Path of this host's subscription, and the name of its resource group.
    subscription: String,
    group: String,
    /// Addresses of this host's first interface.
    own_ip: String,
    mac: String,
    /// Paths of all routes to the VIP.
    routes: Vec<String>,
}

impl Azure {
    pub async fn open(ip: IpAddr) -> Result<Azure> {
        let host = parse(&metadata("/metadata/instance?api-version=2021-02-01", METADATA_HEADERS).await?)?;
        let subscription = format!("/subscriptions/{}", text_at(&host, "/compute/subscriptionId")?);
        let family = if ip.is_ipv4() { "ipv4" } else { "ipv6" };
        Ok(Azure {
            destination: ip.into(),
            api: Client::new("AZURE_API_URL", "https://management.azure.com")?,
            group: text_at(&host, "/compute/resourceGroupName")?,
            subscription,
            own_ip: text_at(&host, &format!("/network/interface/0/{family}/ipAddress/0/privateIpAddress"))?,
            mac: text_at(&host, "/network/interface/0/macAddress")?,
            routes: Vec::new(),
        })
    }

    /// The items on all pages of a list.
    async fn list(&self, mut path: String) -> Result<Vec<Value>> {
        let mut found = Vec::new();
        for _ in 0..MAX_PAGES {
            let page = self.api.send_json("GET", &path, Value::Null).await?.json(NEEDS)?;
            found.extend(items(&page["value"]).cloned());
            let next = page["nextLink"]
                .as_str()
                .and_then(|link| Some(link.parse::<Uri>().ok()?.path_and_query()?.to_string()));
            let Some(next) = next else { break };
            path = next;
        }
        Ok(found)
    }

    async fn test_route(&self, route: &str) -> Result<()> {
        let table = route.rsplit_once("/routes/").map_or(route, |(table, _)| table);
        let roles = self
            .list(format!("{table}/providers/Microsoft.Authorization/permissions?api-version=2022-04-01"))
            .await;
        let covers = |actions: &Value| {
            let mut patterns =
                items(actions).filter_map(|action| glob::Pattern::new(&action.as_str()?.to_lowercase()).ok());
            patterns.any(|pattern| pattern.matches(&WRITE_PERMISSION.to_lowercase()))
        };
        match roles.is_ok_and(|roles| {
            !roles.iter().any(|role| covers(&role["actions"]) && !covers(&role["notActions"]))
        }) {
            true => Err(format!("the managed identity lacks the permission {WRITE_PERMISSION} for {table}")),
            false => Ok(()),
        }
    }

    async fn replace_route(&self, route: &str) -> Result<Value> {
        let properties = json!({ "addressPrefix": self.destination, "nextHopType": "VirtualAppliance", "nextHopIpAddress": self.own_ip });
        self.api
            .send_json("PUT", &format!("{route}?{NETWORK_VERSION}"), json!({ "properties": properties }))
            .await?
            .json(NEEDS)
    }
}

#[async_trait]
impl Api for Azure {
    async fn authorize(&mut self) -> Result<()> {
        let query =
            form(&[("api-version", "2018-02-01"), ("resource", &format!("https://{}/", self.api.host()))]);
        let answer = metadata(&format!("/metadata/identity/oauth2/token?{query}"), METADATA_HEADERS).await;
        let answer =
            answer.map_err(|error| format!("{error}; the virtual machine needs a managed identity"))?;
        text_at(&parse(&answer)?, "/access_token").map(|token| self.api.token = token)
    }

    async fn locate(&mut self) -> Result<Location> {
        let tables = self
            .list(format!("{}/providers/Microsoft.Network/routeTables?{NETWORK_VERSION}", self.subscription))
            .await?;
        let leads_to_vip = |route: &&Value| {
            route["properties"]["addressPrefix"]
                .as_str()
                .is_some_and(|prefix| prefix.parse() == Ok(self.destination))
                && route["properties"]["nextHopType"] == "VirtualAppliance"
        };
        // Another network of the subscription may use the same address.
        let is_own = |table: &&Value| {
            let group =
                table["tags"]["haclusterd"].as_str().or_else(|| table["id"].as_str()?.split('/').nth(4));
            group.is_some_and(|group| group.eq_ignore_ascii_case(&self.group))
        };
        let routes: Vec<&Value> = tables
            .iter()
            .filter(is_own)
            .flat_map(|table| items(&table["properties"]["routes"]))
            .filter(leads_to_vip)
            .collect();
        self.routes = routes.iter().map(|route| text_at(route, "/id")).collect::<Result<_>>()?;
        let location = |route: &Value| match route["properties"]["provisioningState"].as_str() {
            _ if route["properties"]["nextHopIpAddress"] != self.own_ip => Location::Elsewhere,
            Some("Updating") => Location::Moving,
            Some("Failed") => Location::Elsewhere,
            _ => Location::Here,
        };
        routes.into_iter().map(location).max().ok_or_else(|| {
            format!("the managed identity sees no route to {} in the resource group {}; create one that leads to any node", self.destination, self.group)
        })
    }

    async fn test(&mut self) -> Result<()> {
        all(self.routes.iter().map(|route| self.test_route(route))).await?;
        // The identity does not need the permission for this.
        let interfaces = self
            .list(format!(
                "{}/resourceGroups/{}/providers/Microsoft.Network/networkInterfaces?{NETWORK_VERSION}",
                self.subscription, self.group
            ))
            .await;
        let drops_packets = |interface: &&Value| {
            interface["properties"]["macAddress"]
                .as_str()
                .is_some_and(|mac| mac.replace('-', "").eq_ignore_ascii_case(&self.mac))
                && interface["properties"]["enableIPForwarding"] == false
        };
        match interfaces.unwrap_or_default().iter().find(drops_packets) {
            Some(interface) => Err(format!(
                "IP forwarding is off; run `az network nic update --ip-forwarding true --ids {}`",
                interface["id"]
            )),
            None => Ok(()),
        }
    }

    async fn assign(&mut self) -> Result<()> {
        if self.routes.is_empty() {
            self.locate().await?;
        }
        all(self.routes.iter().map(|route| self.replace_route(route))).await
    }
}
