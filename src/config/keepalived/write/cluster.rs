//! Writes VIPs of a cluster: one for each instance or sync group (`haclusterd import --mode cluster`). With `--mode both`,
//! also writes the virtual routers that decide until the VIPs have moved to the cluster.

use super::{Doc, MAX_NAME, is_vip_name, vrrp};
use haclusterd_proto::cluster::MAX_VIPS;
use keepalived_conf::Kind;
use keepalived_conf::model::{Group, Instance, Model, Notify, RoutingEntry, Track};
use std::time::Duration;

/// Added to the name of a virtual router if there is a VIP with its name.
const ROUTER_END: &str = "-vrrp";

pub fn write(doc: &mut Doc<'_>, model: &Model) {
    let (instances, has_mail) = begin(doc, model);
    for (at, vip) in group_instances(doc, model, &instances).into_iter().enumerate() {
        if at == MAX_VIPS {
            let what = format!("only the first {MAX_VIPS} VIPs are written, the maximum of a cluster");
            let remedy = "put addresses that move together into one VIP";
            doc.add(Kind::Missing, &vip.instances[0].at, what, remedy);
            break;
        }
        write_vip(doc, &vip, has_mail && model.global.smtp_alert.unwrap_or(false));
    }
    let tracks: Vec<Track> = tracks(doc, model, &instances);
    doc.checks(model, tracks.iter(), true);
}

/// Writes VIPs and virtual routers with the same addresses. Only the virtual routers get notifications, because VRRP decides
/// until they are removed.
pub fn write_both(doc: &mut Doc<'_>, model: &Model) {
    let (instances, has_mail) = begin(doc, model);
    for instance in instances {
        let moves_alone =
            model.groups.iter().all(|group| group.has_single_member() || !group.has(&instance.name));
        let has_routing = !instance.routes.is_empty() || !instance.rules.is_empty();
        let has_plain_addresses =
            instance.excluded.is_empty() && !instance.addresses.is_empty() && instance.vmac.is_none();
        if !moves_alone || has_routing || !has_plain_addresses {
            let what =
                format!("{} is written only as a virtual router, and moves with an outage", instance.name);
            let remedy =
                "to avoid that, remove its sync group, use_vmac, excluded addresses, routes and rules";
            doc.add(Kind::Missing, &instance.at, what, remedy);
            continue;
        }
        let addresses = doc.addresses(&instance.addresses, instance.interface.as_deref());
        for address in &instance.addresses {
            doc.addresses.remove(&address.net.addr());
        }
        doc.table("[[vip]]", &[]);
        let name = doc.name(&instance.at, &instance.name, MAX_NAME - ROUTER_END.len(), is_vip_name);
        doc.key("name", name);
        doc.key("addresses", addresses);
        doc.key("interface", instance.interface.clone().unwrap_or_default());
    }
    vrrp::routers(doc, model, has_mail, ROUTER_END);
}

/// Writes everything above the VIPs. Returns the instances to write, and whether there is a mail server.
fn begin<'m>(doc: &mut Doc<'_>, model: &'m Model) -> (Vec<&'m Instance>, bool) {
    doc.head(model);
    let instances: Vec<&Instance> = usable(doc, &model.instances);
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
    let priority = first.own_priority().min(254);
    doc.key("priority", i64::from(priority));
    doc.key("interface", first.interface.clone().unwrap_or_default());
    for other in instances.iter().filter(|other| other.own_priority() != priority) {
        let what = format!("the priority of {} becomes {priority}, as for all VIPs of this node", other.name);
        let remedy = "to keep VIPs on different nodes by priority, use --mode vrrp";
        doc.add(Kind::Differs, &other.at, what, remedy);
    }
    for instance in instances {
        let mut report = |kind: Kind, what: &str, remedy: &str| {
            doc.add(kind, &instance.at, format!("{}: {what}", instance.name), remedy);
        };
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
        if instance.accept == Some(false) {
            let remedy = "reject the packets in the firewall";
            report(Kind::Missing, "a VIP of a cluster always accepts packets", remedy);
        }
    }
}

/// A VIP to write, with the instances whose addresses it gets.
struct Vip<'m> {
    name: String,
    instances: Vec<&'m Instance>,
    comments: Vec<String>,
    notify: Notify,
}

/// Makes one VIP from the instances of each sync group, and one from each other instance.
fn group_instances<'m>(doc: &mut Doc<'_>, model: &Model, instances: &[&'m Instance]) -> Vec<Vip<'m>> {
    let mut vips: Vec<Vip<'m>> = Vec::new();
    for instance in instances {
        let group = model.groups.iter().find(|group| group.has(&instance.name));
        if let Some(group) = group.filter(|group| group.has_single_member()) {
            vips.push(single_instance(doc, instance, group));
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
fn single_instance<'m>(doc: &mut Doc<'_>, instance: &'m Instance, group: &Group) -> Vip<'m> {
    for (key, command) in group.notify.programs.iter().filter(|(key, _)| instance.notify.has(key)) {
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

/// Writes one `[[vip]]`. `alert` is the default of `smtp_alert`.
fn write_vip(doc: &mut Doc<'_>, vip: &Vip<'_>, alert: bool) {
    let first = vip.instances[0];
    let interface = first.interface.as_deref();
    let mut addresses = Vec::new();
    for instance in &vip.instances {
        for address in instance.addresses.iter().chain(&instance.excluded) {
            let mut address = address.clone();
            address.interface = address.interface.or_else(|| instance.interface.clone());
            addresses.extend(doc.address(&address, interface, false));
        }
        if vip.instances.len() > 1 && !instance.notify.programs.is_empty() {
            let what = format!("the notify programs of {} are left out", instance.name);
            let remedy = "combine them with those of the sync group, which are kept";
            doc.add(Kind::Missing, &instance.at, what, remedy);
        }
    }
    if addresses.is_empty() {
        let what = format!("{} is left out: it has no valid address", vip.name);
        return doc.add(Kind::Missing, &first.at, what, "write a valid address");
    }
    let comments: Vec<String> =
        vip.comments.iter().chain(vip.instances.iter().flat_map(|i| &i.comments)).cloned().collect();
    doc.table("[[vip]]", &comments);
    let name = doc.name(&first.at, &vip.name, MAX_NAME, is_vip_name);
    doc.key("name", name);
    doc.key("addresses", addresses);
    doc.key("interface", interface.unwrap_or_default());
    if vip.instances.iter().any(|instance| instance.nopreempt.is_some() && !instance.is_master()) {
        doc.key("preempt", false);
    } else if let Some((_, delay)) =
        first.preempt_delay.as_ref().filter(|(_, delay)| !delay.is_zero() && !first.is_master())
    {
        doc.time("preempt_delay", *delay);
    }
    if let Some(refresh) = first.garp_refresh.filter(|refresh| !refresh.is_zero()) {
        doc.time("announce_refresh", refresh.min(Duration::from_secs(3600)));
    }
    let all = |of: fn(&Instance) -> &Vec<RoutingEntry>| -> Vec<RoutingEntry> {
        vip.instances.iter().flat_map(|instance| of(instance)).cloned().collect()
    };
    let ipv6 = vip.instances.iter().all(|instance| instance.is_ipv6());
    doc.routing(&all(|instance| &instance.routes), &all(|instance| &instance.rules), ipv6);
    doc.notify(&vip.notify, alert);
}

/// Everything that any instance tracks. In a cluster, each check counts for all VIPs, with the same weight.
fn tracks(doc: &mut Doc<'_>, model: &Model, instances: &[&Instance]) -> Vec<Track> {
    let all: Vec<Track> = instances.iter().flat_map(|instance| doc.tracks(model, instance)).collect();
    for (at, track) in all.iter().enumerate() {
        let first = all[..at].iter().find(|first| first.kind == track.kind && first.name == track.name);
        if first.is_some_and(|first| (first.weight, first.reverse) != (track.weight, track.reverse)) {
            let what = format!("{} has the same weight for all VIPs, the one of the first", track.name);
            doc.add(Kind::Differs, &track.at, what, "set weight and reverse in its [[check]]");
        }
    }
    if let Some(track) = all.iter().find(|track| track.weight.is_some_and(|weight| weight != 0)) {
        let what = "a node with a failed check ranks after all healthy nodes, whatever the weights";
        let remedy =
            "to let only priorities decide, as in keepalived, set strict_health = false in [cluster]";
        doc.add(Kind::Note, &track.at, what, remedy);
    }
    let is_tracked_by_all = |track: &Track| {
        instances.iter().all(|instance| {
            instance.tracks.iter().any(|own| own.kind == track.kind && own.name == track.name)
        })
    };
    for track in all.iter().filter(|track| !is_tracked_by_all(track) && instances.len() > 1) {
        let what = format!("{} counts for all VIPs", track.name);
        doc.add(Kind::Differs, &track.at, what, "in a cluster, a node whose check fails loses all VIPs");
    }
    all
}
