//! Finds out in which cloud this host runs.

use super::client::METADATA_SERVICE;
use crate::config::Config;
use haclusterd_proto::cloud::Cloud;
use std::fs;
use std::net::TcpStream;
use std::time::Duration;

/// How the firmware names each cloud: a file in /sys/class/dmi/id, and a part of its text.
const SIGNS: [(&str, &str, Cloud); 7] = [
    ("sys_vendor", "Amazon EC2", Cloud::Aws),
    ("bios_version", "amazon", Cloud::Aws),
    ("chassis_asset_tag", "7783-7084-3265-9085-8269-3286-77", Cloud::Azure),
    ("sys_vendor", "DigitalOcean", Cloud::DigitalOcean),
    ("product_name", "Google Compute Engine", Cloud::Google),
    ("sys_vendor", "Hetzner", Cloud::Hetzner),
    ("chassis_asset_tag", "OracleCloud.com", Cloud::Oracle),
];

/// The cloud to whose network this host is connected. Can take half a second.
#[must_use]
pub(crate) fn detect() -> Option<Cloud> {
    let names = |file: &str, sign: &str| {
        fs::read_to_string(format!("/sys/class/dmi/id/{file}")).is_ok_and(|text| text.contains(sign))
    };
    let (.., cloud) = SIGNS.into_iter().find(|(file, sign, _)| names(file, sign))?;
    // A network namespace has the firmware of its host, but may have a network of its own, in which ARP works.
    let has_network_card = fs::read_dir("/sys/class/net")
        .into_iter()
        .flatten()
        .flatten()
        .any(|link| link.path().join("device").exists());
    // Hetzner's dedicated servers have the same vendor, but no metadata service.
    let is_virtual = cloud != Cloud::Hetzner || names("product_name", "vServer");
    let reaches_metadata =
        || TcpStream::connect_timeout(&(METADATA_SERVICE, 80).into(), Duration::from_millis(500)).is_ok();
    ((has_network_card && is_virtual) || reaches_metadata()).then_some(cloud)
}

/// Warnings about VIPs that lack `cloud` although this host runs in one.
#[must_use]
pub(crate) fn missing(config: &Config) -> Vec<String> {
    detect().map(|cloud| config.missing_cloud(cloud)).unwrap_or_default()
}
