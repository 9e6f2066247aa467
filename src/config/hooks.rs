//! Programs, webhooks and mails for changes of a VIP's state: keepalived's `notify…`, `[[hook]]` and `[mail]`.

use super::secret::Secret;
use super::{Config, Fault};
use std::path::PathBuf;
use std::time::Duration;

/// A program and its arguments.
pub(crate) type Words = Vec<String>;

/// A notify program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Program {
    pub words: Words,
    /// User who runs it. `None`: [`Notify::user`].
    pub user: Option<String>,
}

/// keepalived's `notify…` programs of one VIP, virtual router or `[[group]]`. Each runs when this node enters its state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Notify {
    pub master: Option<Program>,
    pub backup: Option<Program>,
    pub fault: Option<Program>,
    pub stop: Option<Program>,
    /// Runs at every change, with the type, name, state and priority as additional arguments.
    pub any: Option<Program>,
    /// User who runs the programs, as `USER` or `USER:GROUP`. `None`: the daemon's user.
    pub user: Option<String>,
    /// Also send a mail.
    pub alert: bool,
}

/// `[[group]]`: virtual routers that change their state together, and about which programs are notified as a whole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    pub name: String,
    pub notify: Notify,
}

/// `[[instance]]`: a name under which programs are notified about a VIP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    pub name: String,
    pub vip: String,
    pub group: Option<String>,
    pub notify: Notify,
}

/// `[notify]`: a FIFO that gets a line for each change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fifo {
    pub path: PathBuf,
    /// Program that reads the FIFO. The daemon starts it.
    pub script: Option<Words>,
    pub user: Option<String>,
}

/// `[[setup]]`: programs that prepare the host when the daemon starts, and undo that when it stops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setup {
    pub start: Option<Words>,
    pub stop: Option<Words>,
    pub user: Option<String>,
    pub timeout: Duration,
}

/// `[[hook]]`: a program or webhook that runs at each change of state until it succeeds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hook {
    pub name: String,
    pub deed: Deed,
    /// Names of VIPs and virtual routers. `None`: all.
    pub vips: Option<Vec<String>>,
    pub user: Option<String>,
    pub timeout: Duration,
    /// While this node is the owner, the hook runs again after this time. `None`: it does not.
    pub reconcile: Option<Duration>,
    /// It gets alerts about the cluster instead of this node's changes of state. `None`: it does not.
    pub alerts: Option<AlertFormat>,
}

/// What a webhook for alerts gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AlertFormat {
    /// All details, and `text`. A program gets this too.
    Json,
    /// Only `text`.
    Slack,
    Ntfy,
    Alertmanager,
}

/// The account at the mail server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login {
    pub username: String,
    pub password: Secret,
}

/// What a hook does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Deed {
    Command(Words),
    Webhook(Webhook),
}

/// Where and how a webhook is sent. Its host can be a name, unlike that of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Webhook {
    pub tls: bool,
    pub host: String,
    pub port: u16,
    /// Host and port as written in the URL.
    pub authority: String,
    /// Path and query. At least `/`.
    pub path: Secret,
    /// `USER:PASSWORD` as written in the URL.
    pub login: Option<Secret>,
    pub headers: Headers,
    pub proxy: Proxy,
}

/// Names of HTTP headers in lower case, with their values.
pub(crate) type Headers = Vec<(String, Secret)>;

/// The HTTP proxy of a webhook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Proxy {
    /// The daemon's `https_proxy`, `http_proxy` and `no_proxy` decide.
    FromEnvironment,
    None,
    Url(Secret),
}

/// `[mail]`: the server and the addresses for alerts and `smtp_alert`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mail {
    pub host: String,
    pub port: u16,
    pub security: Security,
    pub from: String,
    /// Never empty.
    pub to: Vec<String>,
    /// Name of this host in the SMTP greeting. `None`: the host's full name, or else the node's name.
    pub hello: Option<String>,
    /// In brackets before the subject. `None`: the node's name.
    pub router_id: Option<String>,
    pub login: Option<Login>,
    /// It gets alerts about the cluster.
    pub alerts: bool,
    pub timeout: Duration,
}

impl Mail {
    /// The first line of `hello` that is not empty. A further line would be an SMTP command.
    pub(crate) fn hello_line(&self) -> Option<&str> {
        self.hello.as_ref()?.split(char::is_control).find(|line| !line.is_empty())
    }

    /// Warnings, each with a remedy.
    pub(super) fn advice(&self) -> Vec<String> {
        let mut advice = Vec::new();
        if self.login.is_some() && self.security == Security::None {
            advice.push("mail: the password is sent unencrypted; remove tls = \"none\"".into());
        }
        if self.hello_line() != self.hello.as_deref() {
            advice.push(
                "mail.hello: is cut at a line break or control character; write only a host name".into(),
            );
        }
        advice
    }
}

/// Encryption of the connection to the mail server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Security {
    None,
    /// Encrypted after the greeting. A server that does not support it gets no mail.
    Starttls,
    /// Encrypted from the first byte.
    Tls,
}

impl Hook {
    /// Whether the hook runs for the VIP or virtual router with this name.
    #[must_use]
    pub(crate) fn is_for(&self, vip: &str) -> bool {
        self.alerts.is_none() && self.vips.as_ref().is_none_or(|vips| vips.iter().any(|name| name == vip))
    }
}

impl Config {
    /// Whether a program on this host learns of a takeover, and so could start a service.
    pub(crate) fn runs_program_at_takeover(&self) -> bool {
        let vips = self.vips.iter().chain(self.instances().map(|router| &router.vip));
        let of_groups = self.groups.iter().map(|group| &group.notify);
        let of_instances = self.vip_instances.iter().map(|instance| &instance.notify);
        let mut all = vips.map(|vip| &vip.notify).chain(of_groups).chain(of_instances);

        self.fifo.is_some()
            || all.any(|notify| notify.master.is_some() || notify.any.is_some())
            || self.hooks.iter().any(|hook| hook.alerts.is_none() && matches!(hook.deed, Deed::Command(_)))
    }
}

/// The name, if one of the `known` VIPs has it.
pub(super) fn known_vip(vip: &str, known: &[String]) -> Result<String, Fault> {
    let all: Vec<&str> = known.iter().map(String::as_str).collect();
    if all.contains(&vip) {
        return Ok(vip.to_owned());
    }
    let remedy = match keepalived_conf::nearest(vip, &all) {
        Some(near) => format!("did you mean {near}?"),
        None => "use the name of a [[vip]] or [[vrrp]]".into(),
    };
    Err(Fault::new(format!("no VIP is named {vip}"), remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn only_a_program_at_a_takeover_may_start_the_service() {
        for (more, may_start) in [
            ("notify = ['/bin/true']", true),
            ("[[hook]]\nname = 'h'\ncommand = ['/bin/true']", true),
            ("notify_fault = ['/bin/true']", false),
            ("[[hook]]\nname = 'h'\nwebhook = 'http://127.0.0.1/'", false),
        ] {
            let text = format!(
                "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n[[vip]]\naddresses = ['10.0.0.9/24']\n{more}"
            );
            let config = Config::parse(&text, Path::new("t.toml")).unwrap();
            assert_eq!(config.runs_program_at_takeover(), may_start, "{more}");
        }
    }
}
