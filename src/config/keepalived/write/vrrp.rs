//! Writes a virtual router for each instance (`haclusterd import --mode vrrp`).

use super::checks::{Names, effect, is_same_check, weight};
use super::cluster::stays_router;
use super::{Doc, MAX_NAME, TWO_MASTERS, is_vip_name};
use crate::config::key;
use crate::config::parse::MAX_NODE_ADDRESSES;
use crate::config::parse::hmac::key;
use crate::config::parse::vrrp::MAX_EXCLUDED;
use crate::config::vrrp::ROUTER_END;
use crate::config::vrrp::have_other_peers;
use crate::engine::routers::UnicastPeer;
use haclusterd_proto::vrrp::{GROUP_V4, GROUP_V6};
use keepalived_conf::Kind;
use keepalived_conf::model::{AuthHmac, Global, Instance, Model, Peer, Track, TrackKind};
use std::time::Duration;

pub(crate) fn write(doc: &mut Doc<'_>, model: &Model) {
    doc.head(model);
    let has_mail = doc.mail(model);
    doc.fifo(model);
    routers(doc, model, has_mail, None);
}

/// Writes the checks, groups and virtual routers. `has_mail`: there is a mail server. `of_vips`: what the VIPs with the same
/// addresses track. Returns all that is tracked, and the names of the checks.
pub(crate) fn routers(
    doc: &mut Doc<'_>,
    model: &Model,
    has_mail: bool,
    of_vips: Option<&[Track]>,
) -> (Vec<Track>, Names) {
    doc.link_local = Some(Default::default());
    let instances: Vec<&Instance> = usable(doc, &model.instances);
    let mut tracks: Vec<Vec<Track>> = instances.iter().map(|instance| tracks(doc, model, instance)).collect();
    let mut all = of_vips.unwrap_or_default().to_vec();
    let others: Vec<Track> = tracks
        .iter()
        .flatten()
        .filter(|own| !all.iter().any(|track| is_same_check(own, track)))
        .cloned()
        .collect();
    all.extend(others);
    let names = doc.checks(model, all.iter(), of_vips.is_some());
    for track in tracks.iter_mut().flatten().filter(|_| of_vips.is_some()) {
        let (weight, reverse) = effect(model, track);
        let first = all.iter().find(|first| is_same_check(first, track));
        let differs = first.is_some_and(|first| effect(model, first) != (weight, reverse));
        (track.weight, track.reverse) = (differs.then_some(weight.clamp(-254, 254)), differs && reverse);
    }
    let alert = has_mail && model.global.smtp_alert.unwrap_or(false);
    for group in model.groups.iter().filter(|group| !group.members.is_empty()) {
        let notify = &group.notify;
        if !notify.programs.is_empty() || notify.smtp_alert == Some(true) {
            doc.table("[[group]]", &group.comments);
            doc.key("name", group.name.clone());
            doc.notify(notify, false);
        }
    }
    for (instance, tracks) in instances.iter().zip(&tracks) {
        let end = if of_vips.is_some() && !stays_router(model, instance) { ROUTER_END } else { "" };
        router(doc, model, instance, (tracks, &names), alert, end);
    }
    (all, names)
}

/// What the instance tracks. With priority 255, checks with a weight are reported and left out: that priority never changes.
fn tracks(doc: &mut Doc<'_>, model: &Model, instance: &Instance) -> Vec<Track> {
    let mut tracks = doc.tracks(model, instance);
    if instance.own_priority() == 255 {
        tracks.retain(|track| {
            let counts = track.kind == TrackKind::Process || weight(model, track) == 0;
            if !counts {
                let what = format!(
                    "{}: {} is not tracked, because priority 255 never changes",
                    instance.name, track.name
                );
                let remedy = "write priority 254, or weight 0; keepalived ignores it too";
                doc.add(Kind::Invalid, &track.at, what, remedy);
            }
            counts
        });
    }
    tracks
}

/// The instances that keepalived would run. Reports the others, unless that has been done already.
fn usable<'m>(doc: &mut Doc<'_>, instances: &'m [Instance]) -> Vec<&'m Instance> {
    let mut kept: Vec<&Instance> = Vec::new();
    for instance in instances {
        let key = |instance: &Instance| (instance.vrid, instance.is_ipv6(), instance.interface.clone());
        let peers = |instance: &Instance| instance.peers.iter().map(|peer| peer.address).collect();
        let source = instance.source.as_ref().map(|(_, source)| *source);
        let is_apart = |other: &Instance| have_other_peers([instance, other].map(peers), source);
        let (problem, remedy) = if instance.vrid.is_none() {
            continue; // Reported when the file was read.
        } else if instance.interface.is_none() {
            (format!("{} has no interface", instance.name), "write interface NAME in it")
        } else if let Some(other) = kept.iter().find(|other| key(other) == key(instance) && !is_apart(other))
        {
            let problem = format!("{} has the same VRID and interface as {}", instance.name, other.name);
            (problem, "give it another virtual_router_id")
        } else {
            kept.push(instance);
            continue;
        };
        let what = format!("{problem}, and is left out");
        doc.add(Kind::Invalid, &instance.at, what, remedy);
    }
    kept
}

/// Writes one `[[vrrp]]`. `alert` is the default of `smtp_alert`.
fn router(
    doc: &mut Doc<'_>,
    model: &Model,
    i: &Instance,
    (tracks, names): (&[Track], &Names),
    alert: bool,
    end: &str,
) {
    let global = &model.global;
    let interface = i.interface.as_deref();
    if doc.addresses.len() + i.addresses.len() + i.excluded.len() > MAX_NODE_ADDRESSES {
        let what =
            format!("{} is left out: this host would have more than {MAX_NODE_ADDRESSES} addresses", i.name);
        return doc.add(Kind::Missing, &i.at, what, "use a second pair of hosts for it");
    }
    let (excluded, more) = i.excluded.split_at(i.excluded.len().min(MAX_EXCLUDED));
    if let Some(first) = more.first() {
        let what = format!("{} and those after it are left out", first.net.addr());
        let remedy = format!(
            "write a separate virtual router for them; one can have {MAX_EXCLUDED} excluded addresses"
        );
        doc.add(Kind::Missing, &first.at, what, remedy);
    }
    let mut addresses: Vec<String> = Vec::new();
    let mut written = std::collections::BTreeMap::<_, Option<String>>::new();
    for address in &i.addresses {
        // An address that is given twice is twice in the adverts.
        addresses.extend(
            written
                .entry(address.net.addr())
                .or_insert_with(|| doc.address(address, interface, true))
                .clone(),
        );
    }
    let excluded = doc.addresses(excluded, interface);
    let has_family = !i.addresses.is_empty() || !i.peers.is_empty() || i.source.is_some();
    if let Some(at) = i.native_ipv6.as_ref().filter(|_| !has_family) {
        let what = format!("{}: adverts without addresses would be sent by IPv4: {TWO_MASTERS}", i.name);
        return doc.add(
            Kind::Refused,
            at,
            what,
            "write mcast_src_ip with the link-local address, or use unicast_peer",
        );
    }
    doc.table("[[vrrp]]", &i.comments);
    let name = match end {
        "" => doc.name(&i.at, &i.name, MAX_NAME, is_vip_name),
        end => doc.name_with_end(&i.name, end),
    };
    doc.key("name", name);
    doc.key("interface", interface.unwrap_or_default());
    doc.key("vrid", i64::from(i.vrid.unwrap_or_default()));
    let strict = i.strict.unwrap_or(global.strict);
    let configured_version = version(global, i);
    let has_password = i.password.is_some() && i.has_auth_type && i.auth_hmac.is_none() && !strict;
    // IPv6 cannot have a password. Hosts that run such an instance anyway must agree on the version, which is 3.
    let version = if i.is_ipv6() && has_password { 3 } else { configured_version };
    doc.key("version", i64::from(version));
    let priority = i.own_priority();
    doc.key("priority", i64::from(priority));
    let interval = interval(doc, i, version);
    doc.time("advert_interval", interval);
    let group = model.groups.iter().find(|group| group.has(&i.name));
    // In strict mode, only an address owner starts as master. In a sync group, none does.
    if i.is_master() && group.is_none() && (!strict || priority == 255) {
        doc.key("state", "master");
    }
    doc.key(key::vip::ADDRESSES.name(), addresses);
    doc.texts("excluded", excluded);
    doc.real_prefix(&[i]);
    match &i.auth_hmac {
        Some(auth) => hmac(doc, i, auth),
        None => authentication(doc, i, configured_version, strict),
    }
    peers(doc, global, i);
    preemption(doc, i, global, priority);
    if let Some(delay) = global.startup_delay {
        doc.time("startup_delay", Duration::from_millis(u64::try_from(delay.as_millis()).unwrap_or(0)));
    }
    if i.ignores_link {
        doc.key("track_link", false);
    }
    doc.texts("untracked_interfaces", i.untracked_interfaces());
    if !i.accept.unwrap_or(!strict) && priority != 255 {
        doc.key("accept", false);
        if strict && i.accept.is_none() {
            let what = format!("{}: strict mode accepts no packets for the addresses", i.name);
            let remedy = "if clients use the addresses, for example with nginx, write accept in the instance, or remove vrrp_strict";
            doc.add(Kind::Differs, &i.at, what, remedy);
        }
    }
    if (i.checksum_as_v2 || global.checksum_as_v2) && version == 3 {
        doc.key("checksum_pseudo_header", false);
    }
    if let Some(interface) = &i.vmac {
        doc.key("virtual_mac", true);
        if let Some(interface) = interface {
            doc.key("virtual_mac_interface", interface.clone());
        }
    }
    if let Some(group) = group {
        doc.key("group", group.name.clone());
    }
    if let Some(refresh) = i.garp_refresh.or(global.garp_refresh).filter(|refresh| !refresh.is_zero()) {
        doc.time(key::vip::ANNOUNCE_REFRESH.name(), refresh.min(Duration::from_secs(3600)));
    }
    doc.key("track", names.list(tracks));
    doc.routing(&i.routes, &i.rules, i.is_ipv6());
    doc.notify(&i.notify, alert);
}

/// The VRRP version. `vrrp_version` in `global_defs` only counts for IPv4.
fn version(global: &Global, i: &Instance) -> u8 {
    i.version.unwrap_or(if i.is_ipv6() { 3 } else { global.version.unwrap_or(2) })
}

/// The advert interval, rounded to a value that adverts of this version can contain.
fn interval(doc: &mut Doc<'_>, i: &Instance, version: u8) -> Duration {
    let Some((at, configured)) = &i.advert_int else { return Duration::from_secs(1) };
    let millis = u64::try_from(configured.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
    let rounded = match version {
        2 => Duration::from_secs((millis + 500).div_euclid(1000).clamp(1, 255)),
        _ => Duration::from_millis((millis.div_ceil(10) * 10).clamp(10, 40_950)),
    };
    if rounded != *configured {
        let seconds = rounded.as_secs_f64();
        let what = format!("{}: advert_int becomes {seconds} s, because of version {version}", i.name);
        doc.add(Kind::Invalid, at, what, "write whole seconds (version 2), or 0.01 to 40.95 (version 3)");
    }
    rounded
}

/// Writes the password, if keepalived would use it. Otherwise, the reason is reported.
fn authentication(doc: &mut Doc<'_>, i: &Instance, version: u8, strict: bool) {
    let Some(password) = &i.password else { return };
    let remedy = "keepalived sends no password either; all hosts of a group must agree";
    if !i.has_auth_type {
        let what = format!("{}: the password is left out, because there is no valid auth_type", i.name);
        return doc.add(Kind::Differs, &i.at, what, remedy);
    }
    if strict && version == 2 {
        let what = format!("{}: the password is left out, because strict mode has no authentication", i.name);
        return doc.add(Kind::Differs, &i.at, what, remedy);
    }
    if version == 3 {
        let what = format!("{}: the password is left out, because version 3 has no authentication", i.name);
        return doc.add(Kind::Invalid, &i.at, what, "remove it; keepalived ignores it too");
    }
    if i.is_ipv6() {
        let what = format!(
            "{}: keepalived crashes when it receives a password by IPv6, and accepts no advert without one: {TWO_MASTERS}",
            i.name
        );
        return doc.add(
            Kind::Refused,
            &i.at,
            what,
            "remove authentication, or write version 3, on all hosts",
        );
    }
    if !password.is_ascii() || password.is_empty() {
        let what = format!("{}: auth_pass must have ASCII characters only", i.name);
        return doc.add(
            Kind::Refused,
            &i.at,
            format!("{what}: {TWO_MASTERS}"),
            "choose another password on all hosts",
        );
    }
    doc.key("password", password.clone());
    if i.ah {
        doc.key("authentication", "ah");
    }
}

/// Writes the keys of `auth_hmac`, the active one first. With it, keepalived ignores `authentication`.
fn hmac(doc: &mut Doc<'_>, i: &Instance, auth: &AuthHmac) {
    let (active, others): (Vec<_>, Vec<_>) =
        auth.keys.iter().partition(|(id, _)| Some(*id) == auth.active_key);
    let keys: Vec<String> = active.iter().chain(&others).map(|(id, key)| format!("{id} {key}")).collect();
    let fault = match active.is_empty() {
        true => Some("active_key names no key".to_owned()),
        false => keys.iter().find_map(|text| key(text).err()).map(|fault| fault.what),
    };
    if let Some(fault) = fault {
        let what = format!("{}: auth_hmac cannot be used: {fault}: {TWO_MASTERS}", i.name);
        // A key file can be missing on this host alone, which must not turn its authentication off.
        let has_file = auth.keys.iter().any(|(_, key)| key.starts_with("file:"));
        let kind = if has_file { Kind::Fatal } else { Kind::Refused };
        return doc.add(kind, &auth.at, what, "correct it on all hosts");
    }
    doc.texts("hmac_keys", keys);
    match auth.time_window {
        _ if auth.monotonic => doc.time("hmac_window", Duration::ZERO),
        Some(seconds) => doc.time("hmac_window", Duration::from_secs(seconds.into())),
        None => {}
    }
    if let Some(mode) = auth.mode.as_ref().filter(|mode| *mode != "enforce") {
        doc.key("hmac_mode", mode.clone());
    }
}

fn peers(doc: &mut Doc<'_>, global: &Global, i: &Instance) {
    let same_family = |ip: &std::net::IpAddr| ip.is_ipv6() == i.is_ipv6();
    let other_family = |ip| format!("{ip} has another address family than the virtual addresses");
    let mut peers = Vec::new();
    for Peer { at, address, min_ttl, max_ttl } in &i.peers {
        match same_family(address) {
            true => {
                let peer = UnicastPeer { addr: *address, min_ttl: *min_ttl, max_ttl: *max_ttl };
                peers.push(peer.to_string());
            }
            false => doc.add(Kind::Invalid, at, other_family(*address), "it is left out"),
        }
    }
    let default = if i.is_ipv6() { &global.multicast_group6 } else { &global.multicast_group4 };
    let group = i.multicast_group.as_ref().or(default.as_ref());
    let is_other = |group: &std::net::IpAddr| *group != GROUP_V4 && *group != GROUP_V6;
    if let Some((at, group)) = group.filter(|(_, group)| peers.is_empty() && is_other(group)) {
        match group.is_multicast() && same_family(group) {
            true => doc.key("multicast_group", group.to_string()),
            false => {
                let what =
                    format!("{}: expected a multicast group of its address family, got {group}", i.name);
                doc.add(Kind::Invalid, at, what, "correct or remove it; keepalived ignores it too");
            }
        }
    }
    doc.texts("unicast_peers", peers);
    match &i.source {
        Some((_, source)) if same_family(source) => doc.key("source", source.to_string()),
        Some((at, source)) => doc.add(Kind::Invalid, at, other_family(*source), "it is left out"),
        None => {}
    }
}

/// Writes `preempt` and `preempt_delay`. Both have an effect only if the instance starts as backup.
fn preemption(doc: &mut Doc<'_>, i: &Instance, global: &Global, priority: u8) {
    let starts_as_master = i.is_master() || priority == 255;
    match &i.nopreempt {
        Some(at) if starts_as_master => {
            let what = format!("{}: nopreempt has no effect with state MASTER or priority 255", i.name);
            let remedy = "write state BACKUP on all hosts; keepalived ignores nopreempt too";
            doc.add(Kind::Invalid, at, what, remedy);
        }
        Some(_) => doc.key(key::vip::PREEMPT.name(), false),
        None => {}
    }
    let strict = i.strict.unwrap_or(global.strict);
    match &i.preempt_delay {
        Some((at, delay)) if !delay.is_zero() && (starts_as_master || strict || i.nopreempt.is_some()) => {
            let what = format!(
                "{}: preempt_delay has no effect with state MASTER, nopreempt or strict mode",
                i.name
            );
            doc.add(Kind::Invalid, at, what, "remove it; keepalived ignores it too");
        }
        Some((_, delay)) if !delay.is_zero() => doc.time(key::vip::PREEMPT_DELAY.name(), *delay),
        _ => {}
    }
}
