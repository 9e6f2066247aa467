//! Microsoft Azure: user-defined routes lead to this host's own address. Moving an address between interfaces would take minutes.

mod instance;

use super::client::{Client, ListSize, MAX_PAGES, form};
use super::response::{items, parse, secret_at};
use super::{Api, Cause, Error, Host, Location, Result, all, if_allowed};
use crate::engine::time::Instant;
use crate::io::locked;
use crate::io::sys::clock;
use async_trait::async_trait;
use hyper::Uri;
use instance::{Instance, Interface, METADATA_HEADERS};
use ipnet::IpNet;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const NETWORK_VERSION: &str = "api-version=2023-09-01";
const WRITE_PERMISSION: &str = "Microsoft.Network/routeTables/routes/write";
const NEEDS: &str =
    "the managed identity needs Microsoft.Network/routeTables/read and routeTables/routes/write";
/// A list shows the present state for this long.
const LIST_TIME: Duration = Duration::from_secs(2);

/// The route tables that this host changes, by their paths. A table takes one operation at a time, and a second one can
/// cancel the first. The lock is held during a write, and has the time at which the last operation began.
#[derive(Default)]
pub(super) struct Tables(Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<Instant>>>>);

pub(super) struct Azure {
    destination: IpNet,
    host: Arc<Host>,
    api: Arc<Client>,
    instance: Instance,
    /// All routes to the VIP, and when they were asked for.
    routes: Vec<Route>,
    listed_at: Instant,
}

struct Route {
    path: String,
    /// Where it must lead.
    interface: Interface,
    location: Location,
    is_table_busy: bool,
}

impl Route {
    fn table(&self) -> &str {
        self.path.rsplit_once("/routes/").map_or(&self.path, |(table, _)| table)
    }
}

fn is_updating(resource: &Value) -> bool {
    matches!(resource["properties"]["provisioningState"].as_str(), Some("Updating" | "Deleting"))
}

impl Azure {
    pub(crate) async fn open(ip: IpAddr, host: Arc<Host>) -> Result<Azure> {
        let instance = Instance::ask(&*host.clients.metadata()?, ip).await?;
        let url = host
            .clients
            .variable("AZURE_API_URL")
            .map_or_else(|| instance.api_url().map(str::to_owned), Ok)?;
        let api = host.clients.api("AZURE_API_URL", &url)?;
        Ok(Azure {
            destination: ip.into(),
            host,
            api,
            instance,
            routes: Vec::new(),
            listed_at: Instant::default(),
        })
    }

    /// The items on all pages of a list.
    async fn list(&self, mut path: String) -> Result<Vec<Value>> {
        let mut found = Vec::new();
        let mut size = ListSize::default();
        for _ in 0..MAX_PAGES {
            let response = self.api.get_json(&path).await?;
            size.add(&response.text)?;
            let page = response.json(NEEDS)?;
            found.extend(items(&page["value"]).cloned());
            let next = page["nextLink"]
                .as_str()
                .and_then(|link| Some(link.parse::<Uri>().ok()?.path_and_query()?.to_string()));
            let Some(next) = next else { break };
            path = next;
        }
        Ok(found)
    }

    /// The table's route to the VIP. `None`: it has none.
    fn route_in(&self, table: &Value) -> Option<Route> {
        let routes = || items(&table["properties"]["routes"]);
        let route = routes().find(|route| {
            let prefix = route["properties"]["addressPrefix"].as_str();
            prefix.is_some_and(|prefix| prefix.parse() == Ok(self.destination))
                && route["properties"]["nextHopType"] == "VirtualAppliance"
        })?;
        let hop = route["properties"]["nextHopIpAddress"].as_str().and_then(|hop| hop.parse().ok());
        let interface = self.instance.interface_beside(hop).clone();
        let location = match route["properties"]["provisioningState"].as_str() {
            _ if hop != Some(interface.address) => Location::Elsewhere,
            Some("Updating") => Location::Moving,
            Some("Failed" | "Canceled") => Location::Elsewhere,
            _ => Location::Here,
        };
        let is_table_busy = is_updating(table) || routes().any(is_updating);
        Some(Route { path: route["id"].as_str()?.into(), interface, location, is_table_busy })
    }

    async fn inspect_table(&self, table: &str) -> Result<()> {
        let roles = self
            .list(format!("{table}/providers/Microsoft.Authorization/permissions?api-version=2022-04-01"))
            .await;
        let covers = |actions: &Value| {
            let mut patterns =
                items(actions).filter_map(|action| glob::Pattern::new(&action.as_str()?.to_lowercase()).ok());
            patterns.any(|pattern| pattern.matches(&WRITE_PERMISSION.to_lowercase()))
        };
        let allows = |role: &Value| covers(&role["actions"]) && !covers(&role["notActions"]);
        if if_allowed(roles)?.is_some_and(|roles| !roles.iter().any(allows)) {
            return Err(
                format!("the managed identity lacks the permission {WRITE_PERMISSION} for {table}").into()
            );
        }
        Ok(())
    }

    async fn replace_route(&self, route: &Route) -> Result<()> {
        let is_known = clock::now().since(self.listed_at) < LIST_TIME;
        if is_known && route.location < Location::Elsewhere {
            return Ok(());
        }
        let table = locked(&self.host.azure_tables.0).entry(route.table().into()).or_default().clone();
        let mut began_at = table.lock().await;
        if (is_known && route.is_table_busy) || *began_at > self.listed_at {
            return Err(Error::new(
                Cause::Busy,
                format!("another operation on {} has not ended", route.table()),
            ));
        }
        let properties = json!({
            "addressPrefix": self.destination,
            "nextHopType": "VirtualAppliance",
            "nextHopIpAddress": route.interface.address,
        });
        let path = format!("{}?{NETWORK_VERSION}", route.path);
        let answer =
            self.api.write_json("PUT", &path, json!({ "properties": properties })).await?.json(NEEDS)?;
        if is_updating(&answer) {
            *began_at = clock::now();
        }
        Ok(())
    }
}

#[async_trait]
impl Api for Azure {
    fn server(&self) -> &str {
        self.api.host()
    }

    async fn authorize(&mut self) -> Result<()> {
        let query =
            form(&[("api-version", "2018-02-01"), ("resource", &format!("https://{}/", self.api.host()))]);
        let path = format!("/metadata/identity/oauth2/token?{query}");
        let answer = self.host.clients.metadata()?.text(&path, METADATA_HEADERS).await;
        let answer = answer.map_err(|error| error.remedy("the virtual machine needs a managed identity"))?;
        secret_at(&parse(&answer)?, "/access_token").map(|token| self.api.set_token(token))
    }

    async fn locate(&mut self) -> Result<Location> {
        let (Instance { subscription, group, .. }, asked_at) = (&self.instance, clock::now());
        let tables = self
            .list(format!("{subscription}/providers/Microsoft.Network/routeTables?{NETWORK_VERSION}"))
            .await?;
        // Another network of the subscription may use the same address.
        let is_own = |table: &&Value| {
            let name =
                table["tags"]["haclusterd"].as_str().or_else(|| table["id"].as_str()?.split('/').nth(4));
            name.is_some_and(|name| name.eq_ignore_ascii_case(group))
        };
        self.routes = tables.iter().filter(is_own).filter_map(|table| self.route_in(table)).collect();
        self.listed_at = asked_at;
        let location = self.routes.iter().map(|route| route.location).max();
        Ok(location.ok_or_else(|| {
            format!(
                "the managed identity sees no route to {} in the resource group {group}; create one that leads to any node",
                self.destination
            )
        })?)
    }

    async fn inspect_permissions(&mut self) -> Result<()> {
        all(self.routes.iter().map(|route| self.inspect_table(route.table()))).await
    }

    async fn inspect(&mut self) -> Result<()> {
        let Instance { subscription, group, .. } = &self.instance;
        let path = format!(
            "{subscription}/resourceGroups/{group}/providers/Microsoft.Network/networkInterfaces?{NETWORK_VERSION}"
        );
        let drops_packets = |interface: &&Value| {
            let mac = interface["properties"]["macAddress"].as_str().unwrap_or_default().replace('-', "");
            self.routes.iter().any(|route| route.interface.mac.eq_ignore_ascii_case(&mac))
                && interface["properties"]["enableIPForwarding"] == false
        };
        match if_allowed(self.list(path).await)?.unwrap_or_default().iter().find(drops_packets) {
            Some(interface) => Err(format!(
                "IP forwarding is off; run `az network nic update --ip-forwarding true --ids {}`",
                interface["id"]
            )
            .into()),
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
