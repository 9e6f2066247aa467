//! The configuration of the same virtual router for each of the programs.

use crate::timing;
use std::net::IpAddr;
use std::time::Duration;

pub const VRID: u8 = 51;

/// How adverts are sent: VRRP version, address family, interval, authentication, and multicast or unicast.
#[derive(Clone, Copy)]
pub struct AdvertFormat {
    pub name: &'static str,
    pub version: u8,
    pub vip: &'static str,
    pub interval: Duration,
    pub password: Option<&'static str>,
    pub ah: bool,
    pub unicast: bool,
    /// The virtual MAC of RFC 9568 7.3, which moves with the address. `None`: the interface's own MAC.
    pub virtual_mac: Option<&'static str>,
    /// Additional time for a takeover. With IPv6, keepalived adds and removes an address half a second later than it
    /// reports.
    pub extra_delay: Duration,
}

pub const SECOND: Duration = Duration::from_secs(1);
pub const V2: AdvertFormat = AdvertFormat {
    name: "v2",
    version: 2,
    vip: "10.0.0.100/24",
    interval: SECOND,
    password: None,
    ah: false,
    unicast: false,
    virtual_mac: None,
    extra_delay: Duration::ZERO,
};
pub const V3: AdvertFormat =
    AdvertFormat { name: "v3", version: 3, interval: Duration::from_millis(100), ..V2 };
pub const V3_IPV6: AdvertFormat = AdvertFormat { name: "v3 IPv6", vip: "fd00::100/64", ..V3 };

impl AdvertFormat {
    /// The interval that the programs get.
    pub fn interval(&self) -> Duration {
        if timing::is_patient() { timing::vrrp_interval() } else { self.interval }
    }

    pub fn address(&self) -> IpAddr {
        self.vip.split('/').next().unwrap().parse().unwrap()
    }

    pub fn haclusterd_config(&self, priority: u8) -> String {
        let password = self
            .password
            .map(|word| {
                format!("password = '{word}'\nauthentication = '{}'\n", if self.ah { "ah" } else { "pass" })
            })
            .unwrap_or_default();
        let peers = if self.unicast { "unicast_peers = ['10.0.0.12']\n" } else { "" };
        let mac = if self.virtual_mac.is_some() { "virtual_mac = true\n" } else { "" };
        format!(
            "[[vrrp]]\nname = 'VI_1'\nvrid = {VRID}\nversion = {}\npriority = {priority}\naddresses = ['{}']\n\
             advert_interval = '{}ms'\n{password}{peers}{mac}",
            self.version,
            self.vip,
            self.interval().as_millis()
        )
    }

    /// With IPv6, keepalived expects that its first address is link-local.
    pub fn keepalived_config(&self, priority: u8) -> String {
        let password = self.password.map(|word| {
            format!(
                " authentication {{\n  auth_type {}\n  auth_pass {word}\n }}\n",
                if self.ah { "AH" } else { "PASS" }
            )
        });
        let peers = " unicast_src_ip 10.0.0.12\n unicast_peer {\n  10.0.0.11\n }\n";
        format!(
            "vrrp_instance VI_1 {{\n state BACKUP\n interface eth0\n version {}\n virtual_router_id {VRID}\n \
             priority {priority}\n advert_int {}\n{}{}{} virtual_ipaddress {{\n  {}\n }}\n}}\n",
            self.version,
            self.interval().as_secs_f64(),
            password.unwrap_or_default(),
            if self.unicast { peers } else { "" },
            if self.virtual_mac.is_some() { " use_vmac\n" } else { "" },
            self.vip
        )
    }

    /// Skew_Time in RFC 9568 6.1 and RFC 3768 6.1.
    pub fn skew(&self, priority: u8) -> Duration {
        let unit = if self.version == 2 { SECOND } else { self.interval() };
        unit * (256 - u32::from(priority)) / 256
    }

    /// Master_Down_Interval, with an allowance for a busy machine.
    pub fn takeover_time(&self, priority: u8) -> Duration {
        self.interval() * 3 + self.skew(priority) + Duration::from_millis(400)
    }

    /// FRR expects the advert interval in milliseconds, in both versions.
    pub fn frr_config(&self, priority: u8) -> String {
        let family = if self.address().is_ipv4() { "ip" } else { "ipv6" };
        let lines = [
            format!("version {}", self.version),
            format!("priority {priority}"),
            format!("advertisement-interval {}", self.interval().as_millis()),
            format!("{family} {}", self.address()),
        ];
        lines.iter().fold("interface eth0\n".to_owned(), |all, line| all + &format!(" vrrp {VRID} {line}\n"))
    }
}
