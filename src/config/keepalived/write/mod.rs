//! Writes the model as a haclusterd.toml. This file has what virtual routers and clusters have in common.

mod checks;
mod cluster;
mod legal;
mod services;
mod setup;
mod tell;
mod vrrp;

use crate::config::parse::place;
use crate::config::parse::routing::MAX_ENTRIES;
use crate::config::parse::values::show;
use crate::config::{Config, key, routing};
use ipnet::IpNet;
use keepalived_conf::model::{Address, Command, Instance, Model, RoutingEntry};
use keepalived_conf::{At, Findings, Kind};
use std::collections::BTreeSet;
use std::fmt::Write;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// Directories in which to look for programs without a path.
const PROGRAM_DIRS: [&str; 6] =
    ["/usr/sbin", "/usr/bin", "/sbin", "/bin", "/usr/local/sbin", "/usr/local/bin"];
/// Maximum length of the name of a VIP or virtual router.
const MAX_NAME: usize = 63;
/// keepalived waits for no notify program. This keeps the order of those that are quick.
const NOTIFY_WAIT: Duration = Duration::from_secs(2);

/// What to write. These texts also appear in the help of `haclusterd import`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Mode {
    /// Virtual routers that work with keepalived on other hosts.
    Vrrp,
    /// VIPs of a cluster.
    Cluster,
    /// Both, to move VIPs from VRRP to the cluster.
    Both,
}

/// Values of this node that a keepalived.conf does not contain.
#[derive(Debug, Clone)]
pub struct Node {
    pub name: String,
    pub listen: SocketAddr,
    /// Whether this host has a user, and a group, written as `USER` or `USER:GROUP`.
    pub has_account: fn(&str) -> bool,
    /// The interface that has this address.
    pub interface_with: fn(IpAddr) -> Option<String>,
}

/// Why something that cannot be translated is an error: keepalived ignores adverts with another address list or password.
const TWO_MASTERS: &str = "next to keepalived, there would be two masters";

/// Returns a text that [`Config::parse`] accepts, and the configuration that it gives. `None`: too much of the file cannot
/// be translated, which is a fatal finding.
pub(crate) fn write(
    model: &Model,
    mode: Mode,
    node: &Node,
    findings: &mut Findings,
) -> (String, Option<Config>) {
    let mut doc = Doc {
        text: String::new(),
        node,
        findings,
        addresses: BTreeSet::new(),
        link_local: None,
        names: BTreeSet::new(),
        rules: BTreeSet::new(),
    };
    doc.addresses.insert(node.listen.ip());
    match mode {
        Mode::Vrrp => vrrp::write(&mut doc, model),
        Mode::Cluster => cluster::write(&mut doc, model),
        Mode::Both => cluster::write_both(&mut doc, model),
    }
    services::write(&mut doc, model);
    setup::write(&mut doc, model);
    doc.comments(&model.comments);
    let text = doc.text;
    let (text, config) = legal::remove_invalid(text, &model.file, findings);
    let is_empty = |config: &Config| {
        config.all_vips().next().is_none() && config.services.is_empty() && config.setups.is_empty()
    };
    if config.as_ref().is_some_and(is_empty) && !findings.is_fatal() {
        let at = At { file: Rc::new(model.file.clone()), line: 0 };
        let remedy = "correct what the other messages name, or add a vrrp_instance";
        findings.add(Kind::Refused, &at, "haclusterd would do nothing with this file", remedy);
    }
    (text, config)
}

/// The haclusterd.toml that is being written.
struct Doc<'a> {
    text: String,
    node: &'a Node,
    findings: &'a mut Findings,
    /// Addresses that are already in the file, and the node's own.
    addresses: BTreeSet<IpAddr>,
    /// The link-local addresses of virtual routers, with their interfaces. `None` while VIPs are written.
    link_local: Option<BTreeSet<(IpAddr, Option<String>)>>,
    /// Names of VIPs and virtual routers, or of checks, that are already in the file.
    names: BTreeSet<String>,
    /// The keys of the routing rules that are already in the file.
    rules: BTreeSet<String>,
}

impl Doc<'_> {
    fn comments(&mut self, comments: &[String]) {
        if !comments.is_empty() {
            self.text.push('\n');
        }
        for comment in comments {
            let clean: String = comment.chars().filter(|c| !c.is_control() || *c == '\t').collect();
            let _ = writeln!(self.text, "# {clean}");
        }
    }

    /// Writes the head of a table, with the comments that were above the block in the keepalived.conf.
    fn table(&mut self, name: &str, comments: &[String]) {
        self.comments(comments);
        let _ = writeln!(self.text, "{}{name}", if comments.is_empty() { "\n" } else { "" });
    }

    fn key(&mut self, key: &str, value: impl Into<toml::Value>) {
        let _ = writeln!(self.text, "{key} = {}", value.into());
    }

    fn time(&mut self, key: &str, value: Duration) {
        self.key(key, show(value));
    }

    /// Writes a list, unless it is empty.
    fn texts(&mut self, key: &str, values: Vec<String>) {
        if !values.is_empty() {
            self.key(key, values);
        }
    }

    fn add(&mut self, kind: Kind, at: &At, what: impl Into<String>, remedy: impl Into<String>) {
        self.findings.add(kind, at, what, remedy);
    }

    /// Returns a valid and unique name. Reports it if it differs from the one in the keepalived.conf. `max` is the maximum
    /// length.
    fn name(&mut self, at: &At, name: &str, max: usize, legal: fn(char) -> bool) -> String {
        let own = self.unique_name(name, max, legal);
        if own != name {
            let what = format!("{name} is called {own} in haclusterd");
            self.add(Kind::Differs, at, what, "change scripts that use the old name");
        }
        own
    }

    /// Returns a valid and unique name that ends with `end`.
    fn name_with_end(&mut self, name: &str, end: &str) -> String {
        let base: String = name.chars().take(MAX_NAME - end.len()).collect();
        self.unique_name(&(base + end), MAX_NAME, is_vip_name)
    }

    fn unique_name(&mut self, name: &str, max: usize, legal: fn(char) -> bool) -> String {
        let clean: String = name.chars().map(|c| if legal(c) { c } else { '-' }).take(max).collect();
        let clean = clean.trim_matches(' ').to_owned();
        let mut own = if clean.is_empty() { "x".to_owned() } else { clean.clone() };
        for n in 2.. {
            if self.names.insert(own.clone()) {
                break;
            }
            let end = format!("-{n}");
            own = clean.chars().take(max - end.len()).collect::<String>() + &end;
        }
        own
    }

    /// Returns the addresses as a list of texts. Invalid and repeated ones are reported and left out. `interface` is the one of
    /// the VIP.
    fn addresses(&mut self, own: &[Address], interface: Option<&str>) -> Vec<String> {
        own.iter().filter_map(|address| self.address(address, interface, false)).collect()
    }

    /// `is_advertised`: the address is in VRRP adverts, so it must not be left out.
    fn address(&mut self, address: &Address, interface: Option<&str>, is_advertised: bool) -> Option<String> {
        let ip = address.net.addr();
        let link = address.interface.as_deref().or(interface).map(str::to_owned);
        let is_on_new_link = crate::config::is_link_local(ip)
            && self.link_local.as_mut().is_some_and(|all| all.insert((ip, link)));
        let (what, remedy) = if !self.addresses.insert(ip) && !is_on_new_link {
            (
                format!("{ip} is already used, or is this host's own address"),
                "remove one; an address can be in only one VIP".to_owned(),
            )
        } else {
            let mut text = IpNet::new_assert(ip, address.net.prefix_len()).to_string();
            let dev = address.interface.as_deref().filter(|dev| Some(*dev) != interface);
            if let Some(dev) = dev {
                let _ = write!(text, " dev {dev}");
            }
            if let Some(label) = self.label(address) {
                let _ = write!(text, " label {label}");
            }
            match place::address(&text) {
                Ok(_) => return Some(text),
                Err(fault) => (fault.what, fault.remedy),
            }
        };
        match is_advertised {
            true => {
                self.add(Kind::Refused, &address.at, format!("{what}; without it, {TWO_MASTERS}"), remedy)
            }
            false => self.add(Kind::Missing, &address.at, what, remedy),
        }
        None
    }

    /// Writes `real_prefix` for the addresses of these instances, if it has an effect. It lets the host send from an IPv6
    /// address, which `preferred_lft` forbids.
    fn real_prefix(&mut self, instances: &[&Instance]) {
        let mut all =
            instances.iter().flat_map(|instance| instance.addresses.iter().chain(&instance.excluded));
        let has_subnet = all.clone().any(|address| address.net.prefix_len() < address.net.max_prefix_len());
        if has_subnet && !all.any(|address| address.is_deprecated) {
            self.key(key::vip::REAL_PREFIX.name(), true);
        }
    }

    /// The label, if it is valid in haclusterd. Otherwise, it is reported.
    fn label<'a>(&mut self, address: &'a Address) -> Option<&'a str> {
        let label = address.label.as_deref()?;
        if place::checked_label(label).is_ok() && address.net.addr().is_ipv4() {
            return Some(label);
        }
        let what = format!("the label {label} of {} is left out", address.net.addr());
        let remedy = "a label has up to 15 characters, and is for IPv4";
        self.add(Kind::Differs, &address.at, what, remedy);
        None
    }

    /// Writes `routes` and `rules`. `ipv6` is the family of those without an address.
    fn routing(&mut self, routes: &[RoutingEntry], rules: &[RoutingEntry], ipv6: bool) {
        self.valid_entries(key::vip::ROUTES.name(), routes, |route| {
            routing::route(&route.text, ipv6)?;
            Ok(format!("{} {}", route.text, if route.is_appended { "append" } else { "prepend" }))
        });

        let mut written = std::mem::take(&mut self.rules);
        self.valid_entries(key::vip::RULES.name(), rules, |rule| {
            let is_new = written.insert(routing::rule(&rule.text, ipv6)?.key());
            is_new.then(|| rule.text.clone()).ok_or("it repeats another rule".into())
        });
        self.rules = written;
    }

    /// Writes the entries that can be translated, and reports the others.
    fn valid_entries(
        &mut self,
        key: &str,
        entries: &[RoutingEntry],
        mut translate: impl FnMut(&RoutingEntry) -> Result<String, String>,
    ) {
        let mut valid = Vec::new();
        for entry in entries {
            let is_full = valid.len() == MAX_ENTRIES;
            match if is_full { Err(format!("the maximum is {MAX_ENTRIES}")) } else { translate(entry) } {
                Ok(text) => valid.push(text),
                Err(error) => {
                    let what = format!("`{}` is left out: {error}", entry.text);
                    let remedy = "change it, or run `ip` in notify_master and notify_backup";
                    self.add(Kind::Missing, &entry.at, what, remedy);
                }
            }
        }
        self.texts(key, valid);
    }

    /// The command with the absolute path of its program, which haclusterd requires. keepalived looks in its `PATH`.
    fn command(&mut self, command: &Command) -> Vec<String> {
        let Some((program, rest)) = command.words.split_first() else { return Vec::new() };
        if program.starts_with('/') {
            return command.words.clone();
        }
        let own = std::env::var("PATH").unwrap_or_default();
        let dirs = PROGRAM_DIRS.into_iter().chain(own.split(':').filter(|dir| dir.starts_with('/')));
        let paths = dirs.map(|dir| format!("{dir}/{program}"));
        let found = paths.filter(|_| !program.contains('/')).find(|path| Path::new(path).is_file());
        let path = found.unwrap_or_else(|| {
            let guess = format!("/usr/bin/{}", program.trim_start_matches("./"));
            let what = format!("{program} is not on this host, so {guess} is written");
            self.add(
                Kind::Differs,
                &command.at,
                what,
                "write its absolute path; keepalived does not run it either",
            );
            guess
        });
        std::iter::once(path).chain(rest.iter().cloned()).collect()
    }

    /// Writes the start of the file, up to the address of `[node]`.
    fn head(&mut self, model: &Model) {
        let _ = writeln!(self.text, "# Imported from a keepalived.conf. After a change: haclusterd check");
        self.table("[node]", &model.global.comments);
        self.key("name", self.node.name.clone());
        self.key("listen", self.node.listen.to_string());

        let of_groups = model.groups.iter().map(|group| &group.notify);
        let mut notifies = model.instances.iter().map(|instance| &instance.notify).chain(of_groups);
        if notifies.any(|notify| !notify.programs.is_empty()) {
            self.time(key::node::NOTIFY_WAIT.name(), NOTIFY_WAIT);
        }
    }
}

fn is_vip_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_.:".contains(c)
}
