//! Writes VIPs of a cluster: one for each instance or sync group (`haclusterd import --mode cluster`). With `--mode both`,
//! also writes the virtual routers that decide until the VIPs have moved to the cluster.

use super::checks::{Names, effect, is_same_check};
use super::{Doc, MAX_NAME, is_vip_name, vrrp};
use crate::config::{Placement, key};
use crate::engine::health;
use haclusterd_proto::cluster::MAX_VIPS;
use keepalived_conf::Kind;
use keepalived_conf::model::{Group, Instance, Model, Notify, RoutingEntry, Track, TrackKind};
use std::time::Duration;

pub(crate) fn write(doc: &mut Doc<'_>, model: &Model) {
    let (instances, has_mail) = begin(doc, model, |_| true);
    let written =
        write_vips(doc, model, &instances, Some(has_mail && model.global.smtp_alert.unwrap_or(false)));
    let all: Vec<Track> = written.iter().flat_map(|vip| vip.tracks.clone()).collect();
    if let Some(track) = all.iter().find(|track| effect(model, track).0 != 0) {
        let what = "a node with a failed check ranks after all healthy nodes, whatever the weights";
        let remedy =
            "to let only priorities decide, as in keepalived, set strict_health = false in [cluster]";
        doc.add(Kind::Note, &track.at, what, remedy);
    }
    let names = doc.checks(model, all.iter(), true);
    add_checks(doc, model, &written, &all, &names);
}

/// Writes VIPs and virtual routers with the same addresses. Only the virtual routers get notifications, because VRRP decides
/// until they are removed. `migrate` runs this form until the last host has joined. A reload can remove the `[[vrrp]]` tables in
/// any order of the hosts.
pub(crate) fn write_both(doc: &mut Doc<'_>, model: &Model) {
    for instance in model.instances.iter().filter(|instance| stays_router(model, instance)) {
        let what = format!("{} stays a virtual router", instance.name);
        let remedy = "a VIP of a cluster needs an address; remove use_vmac, no_accept and vrrp_strict from it and its sync group";
        doc.add(Kind::Missing, &instance.at, what, remedy);
    }
    let (instances, has_mail) = begin(doc, model, |instance| !stays_router(model, instance));
    let written = write_vips(doc, model, &instances, None);
    doc.addresses = [doc.node.listen.ip()].into();
    doc.rules.clear();
    let of_vips: Vec<Track> = written.iter().flat_map(|vip| vip.tracks.clone()).collect();
    let (all, names) = vrrp::routers(doc, model, has_mail, Some(&of_vips));
    add_checks(doc, model, &written, &all, &names);
}

/// Whether the instance, or another one of its sync group, needs something that a VIP of a cluster lacks.
pub(crate) fn stays_router(model: &Model, instance: &Instance) -> bool {
    let group = model.groups.iter().find(|group| group.has(&instance.name));
    let is_with_it =
        |other: &&Instance| other.name == instance.name || group.is_some_and(|group| group.has(&other.name));
    let shares_address = |i: &Instance| {
        let mut others =
            model.instances.iter().filter(|other| other.name != i.name).flat_map(|other| &other.addresses);
        others.any(|other| i.addresses.iter().any(|own| own.net.addr() == other.net.addr()))
    };
    model.instances.iter().filter(is_with_it).any(|i| {
        let accepts = i.accept.unwrap_or(!i.strict.unwrap_or(model.global.strict)) || i.own_priority() == 255;
        let has_address = !i.addresses.is_empty() || !i.excluded.is_empty();
        i.vmac.is_some() || i.vrid.is_none() || !accepts || !has_address || i.is_ipv6() && shares_address(i)
    })
}

/// Writes the VIPs. `alert` is the default of `smtp_alert`. `None`: they get no notifications.
///
/// A VIP gets the `interface` of its instance. If VRRP ran on a separate link, the VIP thus still depends on that link, and its connections
/// cannot be finished. To change that, the operator sets `interface` to the one that has the address. On the owner, that reload
/// moves the VIP.
fn write_vips<'m>(
    doc: &mut Doc<'_>,
    model: &Model,
    instances: &[&'m Instance],
    alert: Option<bool>,
) -> Vec<Written<'m>> {
    let mut written = Vec::new();
    for (at, vip) in group_instances(doc, model, instances, alert.is_some()).into_iter().enumerate() {
        if at == MAX_VIPS {
            let what = format!("only the first {MAX_VIPS} VIPs are written, the maximum of a cluster");
            let remedy = "put addresses that move together into one VIP";
            doc.add(Kind::Missing, &vip.instances[0].at, what, remedy);
            break;
        }
        if write_vip(doc, &vip, alert) {
            write_priority(doc, &vip.instances, instances[0]);
            let tracks = tracks(doc, model, &vip);
            written.push(Written { end: doc.text.len(), instance: vip.instances[0], tracks });
        }
    }
    written
}

/// Writes everything above the VIPs. Returns the instances to write, and whether there is a mail server.
fn begin<'m>(
    doc: &mut Doc<'_>,
    model: &'m Model,
    is_vip: impl Fn(&Instance) -> bool,
) -> (Vec<&'m Instance>, bool) {
    doc.head(model);
    let mut instances: Vec<&Instance> = usable(doc, &model.instances);
    instances.retain(|instance| is_vip(instance));
    node_keys(doc, &instances);
    let _ = std::fmt::Write::write_str(
        &mut doc.text,
        "\n# Advert interval 50 ms, lease 500 ms. [cluster] and [[vip]] must be the same on every node.\n[cluster]\nprofile = \"lan\"\n",
    );
    let has_mail = doc.mail(model);
    doc.fifo(model);
    (instances, has_mail)
}

/// The instances with an interface and an address. Reports those without an interface.
fn usable<'m>(doc: &mut Doc<'_>, instances: &'m [Instance]) -> Vec<&'m Instance> {
    let (good, bad): (Vec<_>, Vec<_>) = instances.iter().partition(|instance| {
        instance.interface.is_some() && !(instance.addresses.is_empty() && instance.excluded.is_empty())
    });
    for instance in bad.into_iter().filter(|instance: &&Instance| instance.interface.is_none()) {
        let what = format!("{} has no interface, and is left out", instance.name);
        doc.add(Kind::Invalid, &instance.at, what, "write interface NAME in it");
    }
    good
}

/// Writes `priority` and `interface` of `[node]`. Reports what instances have and VIPs of a cluster do not.
fn node_keys(doc: &mut Doc<'_>, instances: &[&Instance]) {
    let Some(first) = instances.first() else { return };
    doc.key("priority", priority(first));
    doc.key("interface", first.interface.clone().unwrap_or_default());
    for instance in instances {
        let mut report = |kind: Kind, what: &str, remedy: &str| {
            doc.add(kind, &instance.at, format!("{}: {what}", instance.name), remedy);
        };
        if instance.own_priority() == 255 {
            report(Kind::Differs, "priority 255 becomes 254", "give the other hosts at most 253");
        }
        if instance.password.is_some() {
            report(
                Kind::Note,
                "a cluster needs no password",
                "its nodes know each other's keys and encrypt everything",
            );
        }
        if !instance.peers.is_empty() || instance.source.is_some() {
            report(
                Kind::Note,
                "a cluster needs no peers",
                "its nodes find each other after `haclusterd join`",
            );
        }
        if instance.advert_int.is_some() {
            report(Kind::Note, "advert_int is not needed", "profile in [cluster] sets the timers");
        }
        if instance.vmac.is_some() {
            let remedy = "clients learn the new MAC address by gratuitous ARP; to keep it, use --mode vrrp";
            report(Kind::Missing, "a VIP of a cluster has no virtual MAC", remedy);
        }
        if instance.ignores_link {
            report(
                Kind::Differs,
                "a VIP of a cluster leaves a host whose link is down",
                "remove dont_track_primary",
            );
        }
        if !instance.untracked_interfaces().is_empty() {
            report(Kind::Differs, "a VIP of a cluster prefers a host with all its links", "remove no_track");
        }
        if instance.accept == Some(false) {
            let remedy = "reject the packets in the firewall";
            report(Kind::Missing, "a VIP of a cluster always accepts packets", remedy);
        }
    }
}

fn priority(instance: &Instance) -> i64 {
    instance.own_priority().min(254).into()
}

/// Writes the `priority` of the VIP of these instances, unless it is that of the node, which comes from `of_node`.
fn write_priority(doc: &mut Doc<'_>, instances: &[&Instance], of_node: &Instance) {
    let (first, own) = (instances[0], priority(instances[0]));
    if own != priority(of_node) {
        doc.key("priority", own);
    }
    for other in instances.iter().filter(|other| priority(other) != own) {
        let what = format!("the priority of {} becomes {own}, like that of {}", other.name, first.name);
        doc.add(Kind::Differs, &other.at, what, "give all instances of a sync group the same priority");
    }
}

/// A VIP to write, with the instances whose addresses it gets.
struct Vip<'m> {
    name: String,
    instances: Vec<&'m Instance>,
    comments: Vec<String>,
    notify: Notify,
}

/// Makes one VIP from the instances of each sync group, and one from each other instance. `notifies`: the VIPs run the notify programs.
fn group_instances<'m>(
    doc: &mut Doc<'_>,
    model: &Model,
    instances: &[&'m Instance],
    notifies: bool,
) -> Vec<Vip<'m>> {
    let mut vips: Vec<Vip<'m>> = Vec::new();
    for instance in instances {
        let group = model.groups.iter().find(|group| group.has(&instance.name));
        if let Some(group) = group.filter(|group| group.has_single_member()) {
            vips.push(single_instance(doc, instance, group, notifies));
            continue;
        }
        let name = group.map_or(&instance.name, |group| &group.name);
        match vips.iter_mut().find(|vip| vip.name == *name) {
            Some(vip) => vip.instances.push(instance),
            None => vips.push(Vip {
                name: name.clone(),
                instances: vec![instance],
                comments: group.map(|group| group.comments.clone()).unwrap_or_default(),
                notify: group.map_or(&instance.notify, |group| &group.notify).clone(),
            }),
        }
    }
    vips
}

/// The VIP of a sync group with one instance. It gets the notifications of both.
fn single_instance<'m>(doc: &mut Doc<'_>, instance: &'m Instance, group: &Group, notifies: bool) -> Vip<'m> {
    for (key, command) in group.notify.programs.iter().filter(|(key, _)| notifies && instance.notify.has(key))
    {
        let what = format!(
            "{key} of the sync group {} is left out, because {} has one too",
            group.name, instance.name
        );
        doc.add(Kind::Missing, &command.at, what, "combine both in one program");
    }
    Vip {
        name: instance.name.clone(),
        instances: vec![instance],
        comments: group.comments.clone(),
        notify: instance.notify.clone().or(group.notify.clone()),
    }
}

/// Writes one `[[vip]]`. `alert`: as for [`write_vips`]. Returns false if the VIP is left out.
fn write_vip(doc: &mut Doc<'_>, vip: &Vip<'_>, alert: Option<bool>) -> bool {
    let first = vip.instances[0];
    let interface = first.interface.as_deref();
    let mut addresses = Vec::new();
    for instance in &vip.instances {
        let mut seen = std::collections::BTreeSet::new();
        for address in
            instance.addresses.iter().chain(&instance.excluded).filter(|it| seen.insert(it.net.addr()))
        {
            let mut address = address.clone();
            address.interface = address.interface.or_else(|| instance.interface.clone());
            addresses.extend(doc.address(&address, interface, false));
        }
        if alert.is_some() && vip.instances.len() > 1 && !instance.notify.programs.is_empty() {
            let what = format!("the notify programs of {} are left out", instance.name);
            let remedy = "combine them with those of the sync group, which are kept";
            doc.add(Kind::Missing, &instance.at, what, remedy);
        }
    }
    if addresses.is_empty() {
        let what = format!("{} is left out: it has no valid address", vip.name);
        doc.add(Kind::Missing, &first.at, what, "write a valid address");
        return false;
    }
    let comments: Vec<String> =
        vip.comments.iter().chain(vip.instances.iter().flat_map(|i| &i.comments)).cloned().collect();
    doc.table("[[vip]]", &comments);
    let name = doc.name(&first.at, &vip.name, MAX_NAME, is_vip_name);
    doc.key("name", name);
    doc.key(key::vip::ADDRESSES.name(), addresses);
    doc.key("interface", interface.unwrap_or_default());
    // The key is only written where router adverts may depend on it.
    let mut all =
        vip.instances.iter().flat_map(|instance| instance.addresses.iter().chain(&instance.excluded));
    if all.any(|address| address.net.addr().is_ipv6()) {
        doc.real_prefix(&vip.instances);
    }
    // With keepalived, a move ends old connections. A database relies on that.
    doc.time(key::vip::FINISH.name(), Duration::ZERO);
    if vip.instances.iter().any(|instance| instance.nopreempt.is_some() && !instance.is_master()) {
        doc.key(key::vip::PREEMPT.name(), false);
    } else if let Some((_, delay)) =
        first.preempt_delay.as_ref().filter(|(_, delay)| !delay.is_zero() && !first.is_master())
    {
        doc.time(key::vip::PREEMPT_DELAY.name(), *delay);
    }
    if let Some(refresh) = first.garp_refresh.filter(|refresh| !refresh.is_zero()) {
        doc.time(key::vip::ANNOUNCE_REFRESH.name(), refresh.min(Duration::from_secs(3600)));
    }
    let all = |of: fn(&Instance) -> &Vec<RoutingEntry>| -> Vec<RoutingEntry> {
        vip.instances.iter().flat_map(|instance| of(instance)).cloned().collect()
    };
    let ipv6 = vip.instances.iter().all(|instance| instance.is_ipv6());
    doc.routing(&all(|instance| &instance.routes), &all(|instance| &instance.rules), ipv6);
    if let Some(alert) = alert {
        doc.notify(&vip.notify, alert);
    }
    true
}

/// What the instances of one VIP track. If they give a check different weights, the first one counts.
fn tracks(doc: &mut Doc<'_>, model: &Model, vip: &Vip<'_>) -> Vec<Track> {
    let mut kept: Vec<Track> = Vec::new();
    for instance in &vip.instances {
        for track in doc.tracks(model, instance) {
            match kept.iter().find(|first| is_same_check(first, &track)) {
                None => kept.push(track),
                Some(first) if effect(model, first) != effect(model, &track) => {
                    let what =
                        format!("{} has one weight for all of {}, the first one", track.name, vip.name);
                    doc.add(
                        Kind::Differs,
                        &track.at,
                        what,
                        "give it the same weight in the whole sync group",
                    );
                }
                Some(_) => {}
            }
        }
    }
    kept
}

/// A `[[vip]]` in the text. Its `checks` are added later, because the checks get their names after the VIPs.
struct Written<'m> {
    /// Offset of the table's end in the text.
    end: usize,
    /// The VIP's first instance.
    instance: &'m Instance,
    tracks: Vec<Track>,
}

/// Adds `checks` to the VIPs, unless each one tracks `all` checks in the same way. The result does not depend on the order
/// of the instances, because it must be the same on every host. If a tracked interface has different names on the hosts, the
/// operator must give its check the same `name` on all of them.
fn add_checks(doc: &mut Doc<'_>, model: &Model, vips: &[Written<'_>], all: &[Track], names: &Names) {
    let has_two_effects = |track: &Track| {
        all.iter().any(|other| is_same_check(track, other) && effect(model, track) != effect(model, other))
    };
    let counts_for = |vip: &Written<'_>, track: &Track| {
        // A VIP always depends on its own interface.
        let is_own_interface = track.kind == TrackKind::Interface
            && vip.instance.interface.as_ref() == Some(&track.name)
            && effect(model, track) == (0, false);
        is_own_interface || vip.tracks.iter().any(|own| is_same_check(own, track))
    };
    let is_common = |track: &&Track| !has_two_effects(track) && vips.iter().all(|vip| counts_for(vip, track));
    let Some(first) = all.iter().find(|track| !is_common(track)).filter(|_| !vips.is_empty()) else { return };
    let what = format!("instances differ in how they track {}, so each VIP gets the key checks", first.name);
    let remedy = "that key must be the same on all nodes";
    doc.add(Kind::Note, &first.at, what, remedy);
    let entry = |track: &Track| {
        let (weight, reverse) = effect(model, track);
        let is_explicit = has_two_effects(track);
        // Larger weights of a file have the same effect as these.
        let weight = i16::try_from(weight.clamp(-254, 254)).ok();
        Some(health::Track {
            check: names.of(track)?.clone(),
            weight: weight.filter(|_| is_explicit),
            reverse: is_explicit.then_some(reverse),
        })
    };
    for vip in vips.iter().rev() {
        let checks = Some(vip.tracks.iter().filter_map(entry).collect());
        doc.text.insert_str(vip.end, &Placement { checks, ..Placement::default() }.to_toml());
    }
}
