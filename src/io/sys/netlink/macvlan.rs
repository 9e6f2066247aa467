//! Interfaces with VRRP's virtual MAC address: macvlans on top of the *parent*, the interface whose network they serve.
//!
//! Their mode is *bridge*. In the mode *private*, the parent would no longer receive adverts and ARP packets of another
//! host with the same virtual MAC. But if two hosts both consider themselves master, exactly these packets must arrive.
//! In the mode *bridge*, the macvlans of one host also receive each other's packets, which does no harm.
//!
//! A macvlan that is up sends multicast reports, from which switches learn where its MAC is. So only the owner of the
//! addresses may have one: call [`ensure`] before the addresses are added, and [`remove`] after they are removed. Both
//! take the kernel some milliseconds or more, so do not call them in the core thread.
//!
//! The daemon's macvlans have an alias that marks them. It also contains the parent's original settings, so that they
//! can be restored even after a crash.

use super::{Errno, KernelError, answer, connect, errno, lists};
use crate::io::sys::sysctl::{self, SysctlError};
use haclusterd_proto::MacAddr;
use rtnetlink::packet_route::link::{
    InfoData, InfoKind, InfoMacVlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage, MacVlanMode,
};
use rtnetlink::{Handle, LinkMacVlan, LinkUnspec};
use std::io;

/// First word of the alias of the daemon's macvlans.
const MARK: &str = "haclusterd";
const MODE: MacVlanMode = MacVlanMode::Bridge;

/// Settings of the parent: name, value, and the values that also suffice. They prevent that other hosts learn the
/// parent's MAC for a virtual address. The parent must not answer for addresses of the macvlan (arp_ignore), and must
/// not send ARP requests from them (arp_announce; 1 does not suffice if the virtual address is in the parent's own
/// network).
const PARENT_SETTINGS: [(&str, &str, &[&str]); 2] =
    [("arp_ignore", "1", &["1", "2"]), ("arp_announce", "2", &["2"])];

/// Settings of the macvlan. `arp_ignore` and `arp_announce` do the same for the addresses of the parent. With
/// `rp_filter=2`, packets are accepted even if the route back to the client leads over the parent. The kernel uses the
/// greater value of this and of `all`, and 2 is the greatest.
const MACVLAN_SETTINGS_V4: [(&str, &str); 3] =
    [("arp_ignore", "1"), ("arp_announce", "2"), ("rp_filter", "2")];

/// IPv6 settings of the macvlan: no addresses and routes that the kernel creates itself, and no wait for duplicate
/// detection.
const MACVLAN_SETTINGS_V6: [(&str, &str); 3] =
    [("addr_gen_mode", "1"), ("accept_ra", "0"), ("accept_dad", "0")];

#[derive(Debug, thiserror::Error)]
pub enum MacvlanError {
    #[error(transparent)]
    Kernel(#[from] KernelError),
    #[error("the interface {name} exists, but haclusterd did not create it: remove it (ip link del {name})")]
    Foreign { name: String },
    #[error("the kernel refused to {verb} {name}: {source}{remedy}")]
    Refused { verb: &'static str, name: String, source: io::Error, remedy: &'static str },
    #[error(transparent)]
    Setting(#[from] SysctlError),
}

/// Creates the macvlan `name` with this MAC on the interface with the index `parent`, and sets it up. Returns its
/// index. If the daemon has already created it, it is used again, or replaced if its parent or MAC differs.
///
/// # Errors
/// If another program has created an interface with this name, the parent does not exist, or the kernel refuses.
pub async fn ensure(parent: u32, name: &str, mac: MacAddr) -> Result<u32, MacvlanError> {
    let handle = connect()?;
    let links = Links::list(&handle).await?;
    let parent_name = links.name_of(parent).ok_or(KernelError::NoInterface { ifindex: parent })?;
    let old = links.0.iter().find(|link| link.name == name);
    let is_suitable =
        |link: &Link| link.parent == Some(parent) && link.mac == Some(mac) && link.mode == Some(MODE);
    let index = match old {
        Some(link) if link.is_ours() && is_suitable(link) => link.index,
        // An incarnation that died after it had created the interface, but before it had set the alias.
        Some(link) if link.alias.is_empty() && !link.up && is_suitable(link) => link.index,
        Some(link) if link.is_ours() => {
            links.delete(&handle, link).await?;
            create(&handle, parent, name, mac).await?
        }
        Some(_) => return Err(MacvlanError::Foreign { name: name.into() }),
        None => create(&handle, parent, name, mac).await?,
    };
    // Set the alias before the parent's settings change, so that the original values are never lost.
    let alias = links.alias_on(parent).map_or_else(|| new_alias(parent_name), |alias| Ok(alias.into()))?;
    update(&handle, name, LinkUnspec::new_with_ifindex(index).alias(alias).build()).await?;
    configure(name, parent_name)?;
    update(&handle, name, LinkUnspec::new_with_ifindex(index).up().build()).await?;
    Ok(index)
}

/// Removes the macvlan `name` if the daemon has created it. When a parent's last macvlan is removed, the parent's
/// settings are restored. A missing interface is not an error.
pub async fn remove(name: &str) -> Result<(), MacvlanError> {
    remove_where(|link| link.name == name).await.map(drop)
}

/// Removes all macvlans that the daemon has created, except these. Returns the names of the removed ones.
pub async fn sweep(keep: &[&str]) -> Result<Vec<String>, MacvlanError> {
    remove_where(|link| !keep.contains(&link.name.as_str())).await
}

async fn remove_where(wanted: impl Fn(&Link) -> bool) -> Result<Vec<String>, MacvlanError> {
    let handle = connect()?;
    let mut links = Links::list(&handle).await?;
    let names: Vec<String> =
        links.0.iter().filter(|link| link.is_ours() && wanted(link)).map(|link| link.name.clone()).collect();
    for name in &names {
        if let Some(at) = links.0.iter().position(|link| link.name == *name) {
            links.delete(&handle, &links.0[at]).await?;
            links.0.remove(at);
        }
    }
    Ok(names)
}

#[derive(Default)]
struct Link {
    index: u32,
    name: String,
    alias: String,
    up: bool,
    mac: Option<MacAddr>,
    parent: Option<u32>,
    /// `None`: it is not a macvlan.
    mode: Option<MacVlanMode>,
}

impl Link {
    fn of(message: &LinkMessage) -> Link {
        let up = message.header.flags.contains(LinkFlags::Up);
        let mut link = Link { index: message.header.index, up, ..Link::default() };
        for attribute in &message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name.clone_from(name),
                LinkAttribute::IfAlias(alias) => link.alias.clone_from(alias),
                LinkAttribute::Address(bytes) => link.mac = bytes.as_slice().try_into().ok().map(MacAddr),
                LinkAttribute::Link(parent) => link.parent = Some(*parent),
                LinkAttribute::LinkInfo(infos) => link.mode = mode(infos),
                _ => {}
            }
        }
        link
    }

    /// Whether the daemon has created it.
    fn is_ours(&self) -> bool {
        self.mode.is_some() && self.alias.split(' ').next() == Some(MARK)
    }
}

fn mode(infos: &[LinkInfo]) -> Option<MacVlanMode> {
    let data = infos.iter().find_map(|info| match info {
        LinkInfo::Data(InfoData::MacVlan(data)) if infos.contains(&LinkInfo::Kind(InfoKind::MacVlan)) => {
            Some(data)
        }
        _ => None,
    })?;
    data.iter().find_map(|item| if let InfoMacVlan::Mode(mode) = item { Some(*mode) } else { None })
}

struct Links(Vec<Link>);

impl Links {
    async fn list(handle: &Handle) -> Result<Links, KernelError> {
        Ok(Links(lists::links(handle, |message| Some(Link::of(message))).await?))
    }

    fn name_of(&self, index: u32) -> Option<&str> {
        self.0.iter().find(|link| link.index == index).map(|link| link.name.as_str())
    }

    /// The alias of one of the daemon's macvlans on this parent, which contains the parent's original settings.
    fn alias_on(&self, parent: u32) -> Option<&str> {
        let ours = self.0.iter().find(|link| link.is_ours() && link.parent == Some(parent));
        ours.map(|link| link.alias.as_str())
    }

    /// Deletes a macvlan. If it is the last one on its parent, first restores the parent's settings, because they are
    /// lost with it. Deletes it even if that fails.
    async fn delete(&self, handle: &Handle, link: &Link) -> Result<(), MacvlanError> {
        let same = |other: &&Link| other.is_ours() && other.parent == link.parent;
        let last = self.0.iter().filter(same).count() == 1;
        let parent_name = link.parent.filter(|_| last).and_then(|parent| self.name_of(parent));
        let restored = parent_name.map_or(Ok(()), |parent_name| restore(parent_name, &link.alias));
        match answer(handle.link().del_ifindex(link.index).execute()).await? {
            // It was already removed, perhaps together with its parent.
            Err(error) if errno(&error) == Errno::NODEV => {}
            other => other.map_err(|error| refusal(&error, "remove", &link.name))?,
        }
        Ok(restored?)
    }
}

/// Creates a macvlan that is down, so that it sends nothing before it has its settings.
async fn create(handle: &Handle, parent: u32, name: &str, mac: MacAddr) -> Result<u32, MacvlanError> {
    let message = LinkMacVlan::new(name, parent, MODE).address(mac.0.to_vec()).build();
    let made = answer(handle.link().add(message).execute()).await?;
    made.map_err(|error| refusal(&error, "create", name))?;
    super::index_of(name).ok_or_else(|| MacvlanError::Refused {
        verb: "create",
        name: name.into(),
        source: Errno::NODEV.into(),
        remedy: "; another program removed it again",
    })
}

async fn update(handle: &Handle, name: &str, message: LinkMessage) -> Result<(), MacvlanError> {
    let changed = answer(handle.link().set(message).execute()).await?;
    changed.map_err(|error| refusal(&error, "set up", name))
}

fn refusal(error: &rtnetlink::Error, verb: &'static str, name: &str) -> MacvlanError {
    let errno = errno(error);
    let remedy = match errno {
        Errno::PERM => return KernelError::Capability { missing: "CAP_NET_ADMIN".into() }.into(),
        Errno::OPNOTSUPP => "; the kernel does not support macvlan interfaces: see modprobe macvlan",
        Errno::BUSY => {
            "; its parent belongs to a bridge or bond, which must be configured as the interface instead, or \
             another interface there has its MAC"
        }
        Errno::ADDRINUSE => "; another interface of its parent has its MAC, for example one of keepalived's",
        _ => "",
    };
    MacvlanError::Refused { verb, name: name.into(), source: errno.into(), remedy }
}

fn ipv4_key(interface: &str, setting: &str) -> String {
    format!("net/ipv4/conf/{interface}/{setting}")
}

fn ipv6_key(interface: &str, setting: &str) -> String {
    format!("net/ipv6/conf/{interface}/{setting}")
}

/// The alias for a macvlan: the mark, and those settings of the parent that will change, with their original values.
fn new_alias(parent: &str) -> Result<String, SysctlError> {
    let mut alias = MARK.to_owned();
    for (setting, _, sufficient) in PARENT_SETTINGS {
        let value = sysctl::read(&ipv4_key(parent, setting))?;
        if !sufficient.contains(&value.as_str()) {
            alias = format!("{alias} {setting}={value}");
        }
    }
    Ok(alias)
}

/// Sets the macvlan and its parent up so that each only answers for its own addresses.
fn configure(name: &str, parent: &str) -> Result<(), SysctlError> {
    for (setting, value) in MACVLAN_SETTINGS_V4 {
        sysctl::set(&ipv4_key(name, setting), value)?;
    }
    for (setting, value) in
        MACVLAN_SETTINGS_V6.iter().filter(|(setting, _)| sysctl::exists(&ipv6_key(name, setting)))
    {
        sysctl::set(&ipv6_key(name, setting), value)?;
    }
    for (setting, value, sufficient) in PARENT_SETTINGS {
        let key = ipv4_key(parent, setting);
        if !sufficient.contains(&sysctl::read(&key)?.as_str()) {
            sysctl::set(&key, value)?;
        }
    }
    Ok(())
}

/// Restores the parent's original settings, except those that another program has changed since.
fn restore(parent: &str, alias: &str) -> Result<(), SysctlError> {
    for (setting, before) in alias.split(' ').filter_map(|word| word.split_once('=')) {
        let ours = PARENT_SETTINGS.iter().find(|(name, _, _)| *name == setting).map(|(_, value, _)| *value);
        let key = ipv4_key(parent, setting);
        if ours == Some(sysctl::read(&key)?.as_str()) {
            sysctl::set(&key, before)?;
        }
    }
    Ok(())
}
