//! Reads `vrrp_instance`.

use super::{address, all_comments, global, notify, routing, single_name, tracking};
use crate::finding::{Findings, Kind};
use crate::grammar::{AUTHENTICATION, INSTANCE, check_block, is_list, report_untranslated};
use crate::model::{AuthHmac, Instance, Model, Peer};
use crate::tree::Statement;
use crate::value::{address, boolean, invalid, number, seconds, text};

pub(crate) fn read(model: &mut Model, statement: &Statement, findings: &mut Findings) {
    let Some(name) = single_name(statement, findings) else { return };
    if model.instances.iter().any(|instance| instance.name == name) {
        let what = format!("there is already an instance {name}");
        return invalid(findings, statement, what, "choose another name; keepalived ignores this instance");
    }
    let (at, comments) = (statement.at.clone(), all_comments(statement));
    let mut instance = Instance { at, comments, name: name.to_owned(), ..Instance::default() };
    for inner in statement.inner() {
        let key = inner.key.as_str();
        if INSTANCE.keywords.contains(&key) && !check_block(inner, needs_block(key), findings) {
            continue;
        }
        match key {
            "track_interface" | "track_script" | "track_file" | "track_process" => {
                tracking::read_tracks(&mut instance.tracks, &model.trackers, inner, findings);
            }
            "track_bfd" => {
                tracking::track_bfd(&model.bfd_instances, &INSTANCE, inner, findings);
            }
            _ => keyword(&mut instance, inner, findings),
        }
    }
    if instance.ah && instance.password.is_some() && instance.is_master() {
        instance.starts_as_master = Some(false);
        let what = format!("{}: an instance with auth_type AH cannot start as master", instance.name);
        findings.add(Kind::Invalid, &instance.at, what, "write state BACKUP, which keepalived uses");
    }
    check_combinations(&instance, statement, findings);
    model.instances.push(instance);
}

fn needs_block(key: &str) -> bool {
    // These are blocks, but not lists in all places.
    is_list(key) || matches!(key, "authentication" | "auth_hmac" | "track_file")
}

fn keyword(instance: &mut Instance, s: &Statement, findings: &mut Findings) {
    match s.key.as_str() {
        "state" => state(instance, s, findings),
        "interface" => {
            let name = text(findings, s).filter(|name| is_interface(name, s, findings));
            instance.interface = name.map(str::to_owned);
        }
        "virtual_router_id" => instance.vrid = byte(s, 1, findings).or(instance.vrid),
        "priority" => instance.priority = byte(s, 1, findings).or(instance.priority),
        "version" => instance.version = global::version(s, findings).or(instance.version),
        "advert_int" => {
            let seconds = seconds(findings, s, 0.01..=255.0);
            instance.advert_int =
                seconds.map(|seconds| (s.at.clone(), seconds)).or(instance.advert_int.take());
        }
        "authentication" => {
            for inner in s.inner() {
                match inner.key.as_str() {
                    "auth_type" => authentication(instance, inner, findings),
                    "auth_pass" => password(instance, inner, findings),
                    _ => report_untranslated(&AUTHENTICATION, inner, findings),
                }
            }
        }
        "virtual_ipaddress" => addresses(instance, s, findings),
        "virtual_ipaddress_excluded" => {
            instance.excluded.extend(s.inner().iter().filter_map(|line| address::read(line, findings)));
        }
        "virtual_routes" => {
            instance.routes.extend(s.inner().iter().filter_map(|line| routing::route(line, findings)))
        }
        "virtual_rules" => {
            instance.rules.extend(s.inner().iter().filter_map(|line| routing::rule(line, findings)))
        }
        "unicast_peer" => {
            instance.unicast = Some(s.at.clone());
            s.inner().iter().for_each(|line| peer(instance, line, findings));
        }
        "unicast_src_ip" | "mcast_src_ip" | "vrrp_unicast_bind" => {
            if s.key != "mcast_src_ip" {
                instance.unicast = Some(s.at.clone());
            }
            let source = text(findings, s).and_then(|word| host(findings, s, word));
            instance.source = source.map(|source| (s.at.clone(), source)).or(instance.source.take());
        }
        "mcast_dst_ip" => instance.multicast_group = global::multicast(s, findings),
        "auth_hmac" => instance.auth_hmac = Some(auth_hmac(s, findings)),
        "native_ipv6" => instance.native_ipv6 = Some(s.at.clone()),
        "no_virtual_ipaddress" => instance.has_no_address = true,
        "dont_track_primary" => instance.ignores_link = true,
        "nopreempt" => instance.nopreempt = Some(s.at.clone()),
        "preempt" => instance.nopreempt = None,
        "preempt_delay" => {
            let seconds = seconds(findings, s, 0.0..=1000.0);
            instance.preempt_delay = seconds.map(|seconds| (s.at.clone(), seconds));
        }
        "accept" => instance.accept = Some(true),
        "no_accept" => instance.accept = Some(false),
        "strict_mode" => instance.strict = boolean(findings, s).or(instance.strict),
        "use_vmac" => vmac(instance, s, findings),
        "vmac_xmit_base" => {
            instance.vmac_xmit_base = Some(s.at.clone());
            let remedy = "adverts are sent from the macvlan interface, as in RFC 9568 7.3";
            findings.add(Kind::Differs, &s.at, "vmac_xmit_base has no effect", remedy);
        }
        "use_ipvlan" => {
            instance.ipvlan = Some(s.at.clone());
            let remedy = "remove it, or use a virtual MAC";
            findings.add(Kind::Missing, &s.at, "use_ipvlan has no equivalent", remedy);
        }
        "v3_checksum_as_v2" => instance.checksum_as_v2 = boolean(findings, s).unwrap_or(false),
        _ => timers(instance, s, findings),
    }
}

/// Reads the keywords for timers and TTL. Passes all others on to [`notify`].
fn timers(instance: &mut Instance, s: &Statement, findings: &mut Findings) {
    match s.key.as_str() {
        key if key.starts_with("garp_") && INSTANCE.keywords.contains(&key)
            || key == "down_timer_adverts" =>
        {
            instance.garp_refresh = global::announcements(s, key, findings).or(instance.garp_refresh);
        }
        "unicast_ttl" => {
            instance.unicast = Some(s.at.clone());
            if number(findings, s, 0..=255).is_some_and(|ttl| ttl != 255) {
                let what = "adverts are always sent with TTL 255, as in RFC 9568 5.1.1.3";
                let remedy = "remove it; on the other hosts, max_ttl must be 255 or missing";
                findings.add(Kind::Differs, &s.at, what, remedy);
            }
        }
        "unicast_fault_no_peer" => {}
        _ => notify(&mut instance.notify, &INSTANCE, s, findings),
    }
}

fn byte(s: &Statement, min: i64, findings: &mut Findings) -> Option<u8> {
    number(findings, s, min..=255).and_then(|n| u8::try_from(n).ok())
}

fn state(instance: &mut Instance, s: &Statement, findings: &mut Findings) {
    let is_master = match text(findings, s) {
        Some("MASTER") => Some(true),
        Some("BACKUP") => Some(false),
        None => None,
        Some(word) => {
            let what = format!("state: expected MASTER or BACKUP, got {word}");
            invalid(findings, s, what, "keepalived uses BACKUP");
            None
        }
    };
    if instance.starts_as_master.is_some() && is_master.is_some() && is_master != instance.starts_as_master {
        invalid(findings, s, "state is given twice", "remove one; keepalived uses MASTER");
    }
    // `None` is less than the others, and BACKUP less than MASTER.
    instance.starts_as_master = instance.starts_as_master.max(is_master);
}

fn authentication(instance: &mut Instance, s: &Statement, findings: &mut Findings) {
    instance.has_auth_type |= matches!(s.arg(0), Some("PASS" | "AH"));
    match text(findings, s) {
        Some("AH") => instance.ah = true,
        Some("PASS") | None => {}
        Some(word) => {
            let what = format!("auth_type: expected PASS or AH, got {word}");
            invalid(findings, s, what, "keepalived uses no authentication");
        }
    }
}

fn auth_hmac(s: &Statement, findings: &mut Findings) -> AuthHmac {
    let mut hmac = AuthHmac { at: s.at.clone(), ..AuthHmac::default() };
    for line in s.inner() {
        let words: Vec<&str> = line.args.iter().map(|word| word.text.as_str()).collect();
        match (line.key.as_str(), words.as_slice()) {
            ("key", [id, key]) if id.parse::<u8>().is_ok_and(|id| id > 0) => {
                hmac.keys.extend(id.parse().ok().map(|id| (id, (*key).to_owned())));
            }
            ("active_key", [id]) if id.parse::<u8>().is_ok() => hmac.active_key = id.parse().ok(),
            ("anti_replay", ["time"]) => hmac.monotonic = false,
            ("anti_replay", ["monotonic"]) => hmac.monotonic = true,
            ("time_window", [_]) => {
                hmac.time_window = number(findings, line, 1..=300).and_then(|n| u16::try_from(n).ok());
            }
            ("mode", [mode @ ("enforce" | "permissive" | "receive-only")]) => {
                hmac.mode = Some((*mode).into())
            }
            (key, _) => {
                let what = format!("auth_hmac: {key} is unknown, or its value is invalid");
                invalid(findings, line, what, "write key, active_key, anti_replay, time_window or mode");
            }
        }
    }
    hmac
}

fn password(instance: &mut Instance, s: &Statement, findings: &mut Findings) {
    let Some(word) = text(findings, s) else { return };
    if word.len() > 8 {
        let remedy = "write at most 8 characters; keepalived ignores the rest too";
        invalid(findings, s, "only the first 8 characters of auth_pass are used", remedy);
    }
    let end = (0..=8).rev().find(|end| word.is_char_boundary(*end)).unwrap_or(0);
    instance.password = Some(word[..end].to_owned());
}

/// Reads `virtual_ipaddress`. All addresses must have the family of the first one.
fn addresses(instance: &mut Instance, s: &Statement, findings: &mut Findings) {
    for line in s.inner() {
        let Some(address) = address::read(line, findings) else { continue };
        let first = instance.addresses.first().map(|first| first.net.addr().is_ipv6());
        if first.is_some_and(|ipv6| ipv6 != address.net.addr().is_ipv6()) {
            let what = format!("{} has another address family than the first address", address.net.addr());
            let remedy = "move it to virtual_ipaddress_excluded; keepalived ignores it here";
            invalid(findings, line, what, remedy);
            continue;
        }
        instance.addresses.push(address);
    }
}

/// The address of a host. A prefix length is ignored, as in keepalived.
fn host(findings: &mut Findings, s: &Statement, word: &str) -> Option<std::net::IpAddr> {
    let host = address(findings, s, word.split('/').next().unwrap_or(word))?;
    if host.is_multicast() || host.is_unspecified() {
        let what = format!("{host} is not the address of a host, and is left out");
        findings.add(Kind::Missing, &s.at, what, "write a unicast address");
        return None;
    }
    Some(host)
}

/// Whether the name is valid for an interface. Reports it if not.
fn is_interface(name: &str, s: &Statement, findings: &mut Findings) -> bool {
    let legal = (1..=15).contains(&name.len()) && !name.contains('/');
    if !legal {
        let what = format!("expected an interface name, got {name}");
        invalid(findings, s, what, "write at most 15 characters, without /");
    }
    legal
}

/// Reads `use_vmac`, which may have the name of the interface and a MAC address.
fn vmac(instance: &mut Instance, s: &Statement, findings: &mut Findings) {
    instance.vmac = Some(None);
    for word in s.args.iter().map(|word| &word.text) {
        if let Some(mac) = mac(word) {
            if mac[0] & 1 == 1 {
                let what = format!("{word} is a multicast MAC address");
                invalid(findings, s, what, "remove it; keepalived ignores it too");
            } else {
                let what = format!("the MAC address {word} is left out");
                let remedy = "remove it; haclusterd uses the standard one, which is equal on all hosts";
                findings.add(Kind::Missing, &s.at, what, remedy);
            }
        } else if is_interface(word, s, findings) {
            instance.vmac = Some(Some(word.clone()));
        }
    }
}

fn mac(word: &str) -> Option<[u8; 6]> {
    let bytes: Vec<u8> =
        word.split(':').map(|part| u8::from_str_radix(part, 16).ok()).collect::<Option<_>>()?;
    bytes.try_into().ok()
}

/// Reads one line of `unicast_peer`.
fn peer(instance: &mut Instance, line: &Statement, findings: &mut Findings) {
    let Some(address) = host(findings, line, &line.key) else { return };
    let Some((min_ttl, max_ttl)) = ttl_limits(line) else {
        let what = format!("expected ADDRESS [min_ttl N] [max_ttl N], got {}", line.words());
        return invalid(findings, line, what, "correct it, and write one peer per line");
    };
    instance.peers.push(Peer { at: line.at.clone(), address, min_ttl, max_ttl });
}

/// Minimum and maximum TTL after the address of a peer. `None`: they are invalid.
fn ttl_limits(line: &Statement) -> Option<(u8, u8)> {
    let (mut min, mut max) = (0, u8::MAX);
    let mut words = line.args.iter().flat_map(|word| word.text.split_whitespace());
    while let Some(word) = words.next() {
        let limit = words.next()?.parse().ok()?;
        match word {
            "min_ttl" => min = limit,
            "max_ttl" => max = limit,
            _ => return None,
        }
    }
    (min <= max).then_some((min, max))
}

/// Reports missing keywords and values that do not fit together.
fn check_combinations(instance: &Instance, s: &Statement, findings: &mut Findings) {
    let name = &instance.name;
    if instance.vrid.is_none() {
        let remedy = "write a number from 1 to 255; keepalived ignores the instance too";
        invalid(findings, s, format!("{name} has no virtual_router_id"), remedy);
    }
    if instance.interface.as_deref() == Some("lo") {
        let remedy = "write the interface of a link with other hosts";
        invalid(findings, s, format!("{name} is on the loopback interface"), remedy);
    }
    if let Some(at) = instance.unicast.as_ref().filter(|_| instance.peers.is_empty()) {
        let what = format!("{name} has keywords for unicast, but no unicast_peer, so it uses multicast");
        findings.add(Kind::Invalid, at, what, "add the peers, or remove this keyword");
    }
    match (&instance.vmac, &instance.vmac_xmit_base) {
        (Some(_), None) if !instance.peers.is_empty() => {
            let remedy = "add vmac_xmit_base; keepalived sends adverts from the interface itself";
            invalid(findings, s, format!("{name} has a virtual MAC and unicast peers"), remedy);
        }
        (None, Some(at)) => {
            let what = format!("{name}: vmac_xmit_base has no effect without use_vmac");
            findings.add(Kind::Invalid, at, what, "remove it, or add use_vmac");
        }
        _ => {}
    }
    let has_type = |line: &&Statement| line.inner().iter().any(|inner| inner.key == "auth_type");
    let mut authentications = s.inner().iter().filter(|line| line.key == "authentication");
    if let (None, Some(line)) = (&instance.password, authentications.find(has_type)) {
        let remedy = "write auth_pass, or remove it; keepalived uses no authentication";
        invalid(findings, line, "authentication has no password", remedy);
    }
    let is_set = |line: &&Statement| !matches!(line.arg(0), Some("off" | "false" | "no"));
    let mut lines = s.inner().iter().filter(is_set);
    if instance.strict == Some(true)
        && let Some(line) = lines.find(|s| matches!(&*s.key, "higher_prio_send_advert" | "vmac_xmit_base"))
    {
        invalid(findings, line, format!("{name}: strict mode has no {}", line.key), "remove one of them");
    }
    let ipv4 = instance.addresses.first().is_some_and(|address| address.net.addr().is_ipv4());
    if let Some(at) = instance.ipvlan.as_ref().filter(|_| ipv4) {
        let what = format!("{name}: use_ipvlan needs an address for IPv4");
        let remedy = "write an address after use_ipvlan; keepalived ignores the instance too";
        findings.add(Kind::Invalid, at, what, remedy);
    }
    if instance.addresses.is_empty() && !instance.has_no_address {
        let remedy = match instance.excluded.is_empty() {
            false => "its adverts name no address, because excluded addresses are not in adverts",
            true => "add one, unless its notify programs move an address",
        };
        invalid(findings, s, format!("{name} has no address in virtual_ipaddress"), remedy);
    }
}

#[cfg(test)]
mod tests {
    use crate::read_text;
    use std::path::Path;

    #[test]
    fn peers_can_have_ttl_limits() {
        let text = "vrrp_instance a {\n interface eth0\n virtual_router_id 1\n virtual_ipaddress { 10.0.0.9 }\n \
                    unicast_peer {\n 10.0.0.1\n 10.0.0.2/24 max_ttl 200 min_ttl 100\n 10.0.0.3 min_ttl\n \
                    10.0.0.4 min_ttl 2 max_ttl 1\n 10.0.0.5 ttl 1\n 10.0.0.6 min_ttl 256\n }\n}";
        let read = read_text(text, Path::new("k.conf"), "");
        let peers = read.model.instances[0].peers.iter();
        let shown: Vec<_> =
            peers.map(|peer| (peer.address.to_string(), peer.min_ttl, peer.max_ttl)).collect();
        assert_eq!(shown, [("10.0.0.1".into(), 0, 255), ("10.0.0.2".into(), 100, 200)]);
        let lines: Vec<usize> = read.findings.all.iter().map(|finding| finding.at.line).collect();
        assert_eq!(lines, [8, 9, 10, 11]);
    }
}
