//! What Azure's metadata service says about this virtual machine.

use crate::io::cloud::Result;
use crate::io::cloud::client::{Client, METADATA_SERVICE};
use crate::io::cloud::response::{items, parse, text_at};
use crate::io::sys::local;
use ipnet::IpNet;
use serde_json::Value;
use std::net::IpAddr;

pub(super) const METADATA_HEADERS: &[(&str, &str)] = &[("metadata", "true")];
/// The values of `azEnvironment`, each with its API.
///
/// Untested assumption: the metadata service names the French and German sovereign clouds as Azure's SDKs do. If it does not, users
/// must set `AZURE_API_URL`.
const ENVIRONMENTS: [(&str, &str); 6] = [
    ("AzurePublicCloud", "https://management.azure.com"),
    ("AzureChinaCloud", "https://management.chinacloudapi.cn"),
    ("AzureUSGovernmentCloud", "https://management.usgovcloudapi.net"),
    ("AzureBleuCloud", "https://management.sovcloud-api.fr"),
    ("AzureDelosCloud", "https://management.sovcloud-api.de"),
    ("AzureGermanyCloud", "https://management.sovcloud-api.de"),
];

pub(super) struct Instance {
    /// Path of its subscription, and the name of its resource group.
    pub subscription: String,
    pub group: String,
    environment: String,
    /// Those with an address of the VIP's family. There is at least one, and the primary one comes first.
    interfaces: Vec<Interface>,
}

#[derive(Clone)]
pub(super) struct Interface {
    pub address: IpAddr,
    pub mac: String,
    subnet: Option<IpNet>,
}

impl Instance {
    pub(crate) async fn ask(metadata: &Client, vip: IpAddr) -> Result<Instance> {
        let json =
            parse(&metadata.text("/metadata/instance?api-version=2021-02-01", METADATA_HEADERS).await?)?;
        // The metadata service only answers the primary address of the primary interface.
        Instance::read(&json, vip, local::source_to(METADATA_SERVICE.into()))
    }

    /// The list of interfaces has no fixed order.
    fn read(json: &Value, vip: IpAddr, primary: Option<IpAddr>) -> Result<Instance> {
        let addresses = |family: &Value| -> Vec<IpAddr> {
            items(&family["ipAddress"])
                .filter_map(|it| it["privateIpAddress"].as_str()?.parse().ok())
                .collect()
        };
        let mut all: Vec<&Value> = items(&json["network"]["interface"]).collect();
        all.sort_by_key(|it| {
            (addresses(&it["ipv4"]).iter().all(|own| Some(*own) != primary), it["macAddress"].as_str())
        });
        let name = if vip.is_ipv4() { "ipv4" } else { "ipv6" };
        let interface = |it: &Value| {
            let (own, subnet) = (addresses(&it[name]), &it[name]["subnet"][0]);
            let subnet = subnet["address"].as_str().zip(subnet["prefix"].as_str());
            Some(Interface {
                address: primary.filter(|primary| own.contains(primary)).or(own.first().copied())?,
                mac: it["macAddress"].as_str()?.into(),
                subnet: subnet.and_then(|(address, prefix)| format!("{address}/{prefix}").parse().ok()),
            })
        };
        let interfaces: Vec<Interface> = all.into_iter().filter_map(interface).collect();
        if interfaces.is_empty() {
            return Err(
                format!("the virtual machine has no address of the same family as {vip}; add one").into()
            );
        }
        Ok(Instance {
            subscription: format!("/subscriptions/{}", text_at(json, "/compute/subscriptionId")?),
            group: text_at(json, "/compute/resourceGroupName")?,
            environment: json["compute"]["azEnvironment"].as_str().unwrap_or(ENVIRONMENTS[0].0).into(),
            interfaces,
        })
    }

    pub(crate) fn api_url(&self) -> Result<&'static str> {
        let found = ENVIRONMENTS.iter().find(|(name, _)| name.eq_ignore_ascii_case(&self.environment));
        let unknown = || format!("the API of {} is not known; set AZURE_API_URL to it", self.environment);
        Ok(found.ok_or_else(unknown)?.1)
    }

    /// The interface in the subnet of a route's present next hop, or otherwise the primary one.
    pub(crate) fn interface_beside(&self, hop: Option<IpAddr>) -> &Interface {
        let is_beside =
            |it: &&Interface| it.subnet.zip(hop).is_some_and(|(subnet, hop)| subnet.contains(&hop));
        self.interfaces.iter().find(is_beside).unwrap_or(&self.interfaces[0])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn interface_and_api_do_not_depend_on_the_order() {
        let interface = |net: u8| {
            let ipv4 = json!({
                "ipAddress": [{ "privateIpAddress": format!("10.0.{net}.4") }],
                "subnet": [{ "address": format!("10.0.{net}.0"), "prefix": "24" }],
            });
            json!({ "macAddress": format!("0{net}"), "ipv4": ipv4 })
        };
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        for order in [[1, 2], [2, 1]] {
            let json = json!({
                "compute": { "subscriptionId": "s", "resourceGroupName": "g", "azEnvironment": "AZURECHINACLOUD" },
                "network": { "interface": order.map(interface) },
            });
            let instance = Instance::read(&json, ip("172.16.0.1"), Some(ip("10.0.2.4"))).unwrap();
            assert_eq!(instance.interface_beside(Some(ip("10.0.7.5"))).address, ip("10.0.2.4"));
            assert_eq!(instance.interface_beside(Some(ip("10.0.1.5"))).address, ip("10.0.1.4"));
            assert_eq!(instance.api_url(), Ok("https://management.chinacloudapi.cn"));
        }
    }
}
