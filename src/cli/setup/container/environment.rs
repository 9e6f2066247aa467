//! The environment variables of a container. All values are checked before anything is done, and all mistakes are reported
//! together.

use crate::cli::setup::join;
use crate::config::secret::Secret;
use crate::config::{self, Seed, Url};
use crate::io::sys::command;
use haclusterd_proto::{Priority, Role};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Variables of a node of a cluster.
const CLUSTER: [&str; 11] = [
    "HACLUSTERD_CREATE_WITH",
    "HACLUSTERD_FORGET_AFTER",
    "HACLUSTERD_INTERFACE",
    "HACLUSTERD_INVITE",
    "HACLUSTERD_JOIN",
    "HACLUSTERD_LISTEN",
    "HACLUSTERD_PRIORITY",
    "HACLUSTERD_ROLE",
    "HACLUSTERD_TOKEN",
    "HACLUSTERD_TOKEN_FILE",
    "HACLUSTERD_VIP",
];
/// Variables of a virtual router, with the names that container images with keepalived use.
const VRRP: [&str; 11] = [
    "KEEPALIVED_ADVERT_INT",
    "KEEPALIVED_AUTH_PASS",
    "KEEPALIVED_INTERFACE",
    "KEEPALIVED_PASSWORD",
    "KEEPALIVED_PRIORITY",
    "KEEPALIVED_ROUTER_ID",
    "KEEPALIVED_ROUTE_ID",
    "KEEPALIVED_STATE",
    "KEEPALIVED_UNICAST_PEERS",
    "KEEPALIVED_VIP",
    "KEEPALIVED_VIRTUAL_IPS",
];
/// Variables of both, and of the command line.
const BOTH: [&str; 7] = [
    "HACLUSTERD_CHECK_URL",
    "HACLUSTERD_CONFIG",
    "HACLUSTERD_LOG",
    "HACLUSTERD_NAME",
    "HACLUSTERD_SOCKET",
    "HACLUSTERD_STATE_DIR",
    "SERVERS",
];
/// Number of characters of a VRRP password that keepalived sends. It ignores the rest.
const MAX_PASSWORD: usize = 8;

#[derive(Debug)]
pub(super) struct Environment {
    pub name: Option<String>,
    pub listen: Option<SocketAddr>,
    pub interface: Option<String>,
    pub priority: Option<Priority>,
    pub role: Option<Role>,
    /// The VIPs. Each has one or more addresses that move together.
    pub vips: Vec<Vec<IpNet>>,
    /// Members of the cluster to join.
    pub join: Option<Vec<Seed>>,
    pub create_with: Option<usize>,
    pub forget_after: Option<Duration>,
    /// Whether `HACLUSTERD_TOKEN` is set. `join` reads its value.
    pub has_token: bool,
    pub token_file: Option<String>,
    /// Nodes for which this node creates join tokens.
    pub invite: Vec<(String, Role)>,
    pub check_url: Option<Url>,
    /// `server` lines for an `upstream` in nginx's configuration.
    pub servers: Option<String>,
    pub router: Option<Router>,
}

#[derive(Debug)]
pub(super) struct Router {
    pub vrid: i64,
    pub priority: i64,
    pub master: bool,
    pub addresses: Vec<IpNet>,
    /// Advert interval in seconds.
    pub interval: i64,
    pub password: Option<Secret>,
    pub preempt: bool,
    /// The hosts of the group, possibly with this one.
    pub peers: Vec<IpAddr>,
}

/// What an image with keepalived has in its configuration, unless a variable changes it.
struct Image {
    vrid: i64,
    priority: i64,
    interval: i64,
    password: Option<&'static str>,
    preempt: bool,
}

const PLAIN: Image = Image { vrid: 51, priority: 100, interval: 1, password: None, preempt: true };
/// The image in which `KEEPALIVED_ROUTE_ID` is the router's name.
const WITH_NAME: Image = Image { vrid: 151, interval: 2, password: Some("1111"), ..PLAIN };
const OSIXIA: Image = Image { priority: 150, password: Some("d0cker"), preempt: false, ..PLAIN };

/// Parses the variables, and collects the mistakes.
struct Reader {
    values: BTreeMap<String, String>,
    mistakes: Vec<String>,
}

impl Environment {
    /// Reads the variables of haclusterd from an environment, and ignores others.
    ///
    /// # Errors
    /// Returns a line for each mistake.
    pub(crate) fn read(variables: impl Iterator<Item = (String, String)>) -> Result<Environment, String> {
        let is_own = |name: &str| {
            name == "SERVERS" || name.starts_with("HACLUSTERD_") || name.starts_with("KEEPALIVED_")
        };
        // Docker Compose sets a variable to an empty value if the host does not have it.
        let values = variables
            .filter(|(name, value)| {
                is_own(name)
                    && name != command::CONTINUES
                    && !is_service_link(name, value)
                    && !value.trim().is_empty()
            })
            .collect();
        let mut reader = Reader { values, mistakes: Vec::new() };
        reader.refuse_unknown();
        let environment = reader.environment();
        if environment.create_with.is_some()
            && (environment.join.is_none() || environment.role == Some(Role::Witness))
        {
            reader
                .mistakes
                .push("HACLUSTERD_CREATE_WITH needs HACLUSTERD_JOIN, and is not for a witness".into());
        }
        if reader.mistakes.is_empty() { Ok(environment) } else { Err(reader.mistakes.join("\n")) }
    }
}

fn seeds(text: &str) -> Result<Vec<Seed>, config::Fault> {
    let all: Vec<&str> =
        text.split(|c: char| c == ',' || c.is_whitespace()).filter(|it| !it.is_empty()).collect();
    if all.is_empty() {
        text.parse().map(|seed| vec![seed])
    } else {
        all.into_iter().map(str::parse).collect()
    }
}

/// Whether Kubernetes has added the variable for a Service, whose name comes first.
fn is_service_link(name: &str, value: &str) -> bool {
    let words: Vec<&str> = name.split('_').collect();
    match words[..] {
        [.., "SERVICE", "HOST"] | [.., "PORT", _, "TCP" | "UDP" | "SCTP", "PROTO" | "PORT" | "ADDR"] => true,
        _ if name.contains("_SERVICE_PORT") => true,
        [.., "PORT"] | [.., "PORT", _, "TCP" | "UDP" | "SCTP"] => value.contains("://"),
        _ => false,
    }
}

impl Reader {
    fn refuse_unknown(&mut self) {
        let known = || CLUSTER.into_iter().chain(VRRP).chain(BOTH);
        let unknown = self.values.keys().filter(|name| !known().any(|known| known == *name));
        let unknown: Vec<&str> = unknown.map(String::as_str).collect();
        if !unknown.is_empty() {
            let known: Vec<_> = known().collect();
            self.mistakes.push(format!(
                "unknown variable {}; known are {}",
                unknown.join(", "),
                known.join(", ")
            ));
        }
        let first =
            |names: &[&'static str]| names.iter().copied().find(|name| self.values.contains_key(*name));
        if let (Some(cluster), Some(vrrp)) = (first(&CLUSTER), first(&VRRP)) {
            self.mistakes.push(format!(
                "{cluster} is for a node of a cluster, but {vrrp} for a virtual router: keep either HACLUSTERD_… or \
                 KEEPALIVED_…"
            ));
        }
    }

    fn environment(&mut self) -> Environment {
        let router = self.values.keys().any(|name| name.starts_with("KEEPALIVED_")).then(|| self.router());
        Environment {
            name: self.take("HACLUSTERD_NAME", config::name),
            listen: self.take("HACLUSTERD_LISTEN", config::node_address),
            interface: self
                .take("HACLUSTERD_INTERFACE", config::interface)
                .or_else(|| self.take("KEEPALIVED_INTERFACE", config::interface)),
            priority: self.take("HACLUSTERD_PRIORITY", config::priority),
            role: self.take("HACLUSTERD_ROLE", str::parse),
            vips: self.take("HACLUSTERD_VIP", vips).unwrap_or_default(),
            join: self.take("HACLUSTERD_JOIN", seeds),
            create_with: self.take("HACLUSTERD_CREATE_WITH", join::cluster_size),
            forget_after: self.take("HACLUSTERD_FORGET_AFTER", config::forget_after),
            has_token: self.take("HACLUSTERD_TOKEN", text).is_some(),
            token_file: self.take("HACLUSTERD_TOKEN_FILE", text),
            invite: self.take("HACLUSTERD_INVITE", invited).unwrap_or_default(),
            check_url: self.take("HACLUSTERD_CHECK_URL", config::check_url),
            servers: self.take("SERVERS", servers),
            router,
        }
    }

    fn router(&mut self) -> Router {
        let has_name =
            self.values.get("KEEPALIVED_ROUTE_ID").is_some_and(|id| id.trim().parse::<i64>().is_err());
        let image = match () {
            () if self.values.contains_key("KEEPALIVED_VIRTUAL_IPS") => OSIXIA,
            () if has_name => WITH_NAME,
            () => PLAIN,
        };
        let vrid = if has_name { None } else { self.take("KEEPALIVED_ROUTE_ID", number(1..=255)) };
        let list = |text: &str| addresses(&plain_list(text), is_separator);
        let addresses =
            self.take("KEEPALIVED_VIP", list).or_else(|| self.take("KEEPALIVED_VIRTUAL_IPS", list));
        let own_password = self
            .take("KEEPALIVED_AUTH_PASS", password)
            .or_else(|| self.take("KEEPALIVED_PASSWORD", password));
        // IPv6 has no authentication.
        let is_ipv4 = addresses.iter().flatten().all(|net| net.addr().is_ipv4());
        if addresses.is_none() && self.mistakes.is_empty() {
            self.mistakes
                .push("KEEPALIVED_VIP is missing: set it to the VIP, for example 10.0.0.100/24".into());
        }
        Router {
            vrid: vrid.or_else(|| self.take("KEEPALIVED_ROUTER_ID", number(1..=255))).unwrap_or(image.vrid),
            priority: self.take("KEEPALIVED_PRIORITY", number(1..=255)).unwrap_or(image.priority),
            master: self.take("KEEPALIVED_STATE", state).unwrap_or_default(),
            addresses: addresses.unwrap_or_default(),
            interval: self.take("KEEPALIVED_ADVERT_INT", number(1..=255)).unwrap_or(image.interval),
            password: own_password
                .or(image.password.filter(|_| is_ipv4).map(str::to_owned))
                .map(Secret::from),
            preempt: image.preempt,
            peers: self.take("KEEPALIVED_UNICAST_PEERS", peers).unwrap_or_default(),
        }
    }

    /// Returns the parsed value of a variable, or `None` if it is not set or has a mistake.
    fn take<T, E: Display>(&mut self, name: &str, parse: impl Fn(&str) -> Result<T, E>) -> Option<T> {
        let value = self.values.get(name)?;
        config::as_typed(value.trim(), parse)
            .map_err(|fault| self.mistakes.push(format!("{name}: {fault}")))
            .ok()
    }
}

fn is_separator(c: char) -> bool {
    c.is_whitespace() || c == ','
}

fn text(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

fn addresses(text: &str, is_separator: fn(char) -> bool) -> Result<Vec<IpNet>, String> {
    let all = text.split(is_separator).filter(|address| !address.is_empty());
    all.map(|address| config::vip_address(address).map_err(|fault| fault.to_string())).collect()
}

/// Removes what makes a list of Python in osixia's variables: `#PYTHON2BASH:['10.0.0.1', '10.0.0.2']`.
fn plain_list(text: &str) -> String {
    text.trim_matches(['\'', '"']).trim_start_matches("#PYTHON2BASH:").replace(['[', ']', '\'', '"'], " ")
}

fn peers(text: &str) -> Result<Vec<IpAddr>, String> {
    let list = plain_list(text);
    let all = list.split(is_separator).filter(|peer| !peer.is_empty());
    all.map(|peer| peer.parse().map_err(|_| format!("expected an IP address, got {peer:?}"))).collect()
}

/// Parses VIPs. Spaces separate VIPs, and commas separate the addresses of one VIP.
fn vips(text: &str) -> Result<Vec<Vec<IpNet>>, String> {
    text.split_whitespace().map(|vip| addresses(vip, |c| c == ',')).collect()
}

/// Parses names of nodes, each with an optional role: `lb2 wit1:witness`.
fn invited(text: &str) -> Result<Vec<(String, Role)>, String> {
    let one = |word: &str| {
        let (name, role) = word.split_once(':').unwrap_or((word, "member"));
        let role = role.parse().map_err(|error| format!("{word}: {error}"))?;
        Ok((config::name(name).map_err(|fault| fault.to_string())?, role))
    };
    text.split(is_separator).filter(|word| !word.is_empty()).map(one).collect()
}

fn number(range: RangeInclusive<i64>) -> impl Fn(&str) -> Result<i64, String> {
    move |text| {
        let number = text.parse().ok().filter(|number| range.contains(number));
        let (min, max) = (range.start(), range.end());
        number.ok_or_else(|| format!("expected a number from {min} to {max}, got {text:?}"))
    }
}

/// Parses the initial state of a virtual router. Returns true for `MASTER`.
fn state(text: &str) -> Result<bool, String> {
    match text.to_ascii_uppercase().as_str() {
        "MASTER" => Ok(true),
        "BACKUP" => Ok(false),
        _ => Err(format!("expected MASTER or BACKUP, got {text:?}")),
    }
}

fn password(text: &str) -> Result<String, String> {
    let password = text.is_ascii().then(|| text.chars().take(MAX_PASSWORD).collect());
    password.ok_or_else(|| "the password has characters that are not ASCII: change it on all hosts".into())
}

/// Parses the servers of an upstream: `server 10.0.0.21; server 10.0.0.22:8080 weight=2;`. Refuses everything that nginx could
/// read as another directive. nginx itself checks the parameters.
fn servers(text: &str) -> Result<String, String> {
    let mut lines = String::new();
    for server in text.split(';').map(str::trim).filter(|server| !server.is_empty()) {
        let words: Vec<&str> = server.split_whitespace().collect();
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:/=[]".contains(c);
        if words[0] != "server" || words.len() < 2 || !words.iter().all(|word| word.chars().all(is_plain)) {
            return Err(format!("expected \"server ADDRESS[:PORT] [PARAMETERS];\", got {server:?}"));
        }
        lines.push_str(&format!("{};\n", words.join(" ")));
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> Result<Environment, String> {
        Environment::read(variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())))
    }

    #[test]
    fn the_environment_describes_a_node() {
        let found = read(&[
            ("PATH", "/bin"),
            ("HACLUSTERD_NAME", "lb1"),
            ("HACLUSTERD_JOIN", ""),
            ("HACLUSTERD_VIP", "10.0.0.100/24,fd00::100/64 10.0.0.101/24"),
            ("HACLUSTERD_INVITE", "lb2 wit1:witness"),
            ("SERVERS", "server 10.0.0.21; server  web:8080 weight=2"),
        ]);
        let found = found.unwrap();
        assert_eq!((found.name.as_deref(), found.join), (Some("lb1"), None));
        assert_eq!(found.vips.iter().map(Vec::len).collect::<Vec<_>>(), [2, 1]);
        assert_eq!(found.invite, [("lb2".into(), Role::Member), ("wit1".into(), Role::Witness)]);
        assert_eq!(found.servers.unwrap(), "server 10.0.0.21;\nserver web:8080 weight=2;\n");
    }

    #[test]
    fn the_variables_of_keepalived_describe_a_virtual_router() {
        let found = read(&[("KEEPALIVED_VIP", "10.0.0.100"), ("KEEPALIVED_STATE", "MASTER")]).unwrap();
        let router = found.router.unwrap();
        assert_eq!((router.vrid, router.priority, router.master, router.interval), (51, 100, true, 1));
    }

    #[test]
    fn each_image_has_its_own_defaults() {
        let router = |variables: &[(&str, &str)]| read(variables).unwrap().router.unwrap();
        let named = router(&[("KEEPALIVED_VIP", "10.0.0.100"), ("KEEPALIVED_ROUTE_ID", "master")]);
        assert_eq!(
            (named.vrid, named.interval, named.password.as_ref().map(Secret::expose)),
            (151, 2, Some("1111"))
        );
        let osixia = router(&[
            ("KEEPALIVED_VIRTUAL_IPS", "#PYTHON2BASH:['10.0.0.100', '10.0.0.101']"),
            ("KEEPALIVED_UNICAST_PEERS", "#PYTHON2BASH:['10.0.0.11','10.0.0.12']"),
        ]);
        assert_eq!((osixia.vrid, osixia.priority, osixia.preempt), (51, 150, false));
        assert_eq!((osixia.addresses.len(), osixia.peers.len()), (2, 2));
    }

    #[test]
    fn each_mistake_names_its_variable() {
        let mistakes = [
            ("HACLUSTERD_PRIORTY", "1", "known are HACLUSTERD_CREATE_WITH, "),
            ("HACLUSTERD_PRIORITY", "300", "HACLUSTERD_PRIORITY: expected a number from 1 to 254, got 300"),
            ("HACLUSTERD_INVITE", "lb2:boss", "HACLUSTERD_INVITE: lb2:boss: "),
            ("HACLUSTERD_VIP", "10.0.0.0/24", "HACLUSTERD_VIP: "),
            ("KEEPALIVED_ROUTE_ID", "300", "expected a number from 1 to 255, got \"300\""),
            ("SERVERS", "10.0.0.21", "expected \"server ADDRESS"),
            ("SERVERS", "server a; } events {", "expected \"server ADDRESS"),
            ("SERVERS", "server a; include /etc/shadow", "expected \"server ADDRESS"),
            ("SERVERS", "server a # b", "expected \"server ADDRESS"),
        ];
        for (name, value, part) in mistakes {
            let error = read(&[(name, value)]).unwrap_err();
            assert!(error.contains(part), "{name}: {error}");
        }
        let both = read(&[("KEEPALIVED_VIP", "10.0.0.100"), ("HACLUSTERD_JOIN", "lb1")]).unwrap_err();
        assert!(both.contains("keep either"), "{both}");
    }

    #[test]
    fn every_variable_is_documented() {
        const DOCS: &str = include_str!("../../../../docs/reference/container.md");
        for name in CLUSTER.into_iter().chain(VRRP).chain(BOTH) {
            assert!(DOCS.contains(&format!("`{name}`")), "{name}");
        }
    }

    #[test]
    fn variables_of_kubernetes_services_are_ignored() {
        let read = |name: &str, value: &str| Environment::read([(name.into(), value.into())].into_iter());
        for ending in ["SERVICE_HOST", "SERVICE_PORT_WEB_UI", "PORT", "PORT_9100_TCP", "PORT_53_UDP_ADDR"] {
            assert!(
                read(&format!("KEEPALIVED_EXPORTER_{ending}"), "tcp://10.0.0.5:9100")
                    .unwrap()
                    .router
                    .is_none()
            );
        }
        assert!(read("HACLUSTERD_PORT", "7946").is_err());
    }
}
