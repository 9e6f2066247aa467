//! Writes `keepalived.data`, `keepalived.stats` and `keepalived.json`, with the fields that monitoring programs read.
//!
//! Those programs are the Prometheus exporters of gen2brain and mehdy. The counters for a wrong length, packet type or kind of
//! authentication stay 0.

use crate::config::{Address, Config, Kind, Vrrp};
use crate::daemon::core::queues::{QueueSender, ToCore};
use crate::daemon::report::status::Status;
use crate::engine::hooks::HookState;
use crate::engine::vrrp::InstanceReport;
use crate::engine::vrrp::receive::RejectReason;
use crate::io::cluster::identity::random;
use crate::io::sys::signals::DaemonSignal;
use haclusterd_proto::VipId;
use haclusterd_proto::control::{Health, Snapshot};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The states, at the positions of their numbers.
const STATES: [&str; 4] = ["INIT", "BACKUP", "MASTER", "FAULT"];
/// Seconds after which a new master has sent its last announcement.
const GARP_DELAY: u32 = 5;
/// The lines of an instance in `keepalived.stats`, each with the name of its counter. A heading has none.
const STATISTICS: [(&str, &str); 18] = [
    ("Advertisements:", ""),
    ("  Received:", "advert_rcvd"),
    ("  Sent:", "advert_sent"),
    ("Became master:", "become_master"),
    ("Released master:", "release_master"),
    ("Packet Errors:", ""),
    ("  Length:", "packet_len_err"),
    ("  TTL:", "ip_ttl_err"),
    ("  Invalid Type:", "invalid_type_rcvd"),
    ("  Advertisement Interval:", "advert_interval_err"),
    ("  Address List:", "addr_list_err"),
    ("Authentication Errors:", ""),
    ("  Invalid Type:", "invalid_authtype"),
    ("  Type Mismatch:", "authtype_mismatch"),
    ("  Failure:", "auth_failure"),
    ("Priority Zero:", ""),
    ("  Received:", "pri_zero_rcvd"),
    ("  Sent:", "pri_zero_sent"),
];

type Counters = BTreeMap<&'static str, u64>;

#[derive(Default)]
pub(in crate::daemon) struct Dumps {
    /// The counters of each instance when they were last cleared.
    cleared: BTreeMap<String, Counters>,
}

struct Instance<'c> {
    router: &'c Vrrp,
    /// A position in [`STATES`].
    state: usize,
    priority: u8,
    changed_at: SystemTime,
    addresses: Vec<String>,
    excluded: Vec<String>,
    counters: Counters,
}

impl Dumps {
    /// Writes the file for this signal.
    pub(crate) async fn write(
        &mut self,
        signal: DaemonSignal,
        config: &Config,
        core: &QueueSender<ToCore>,
        status: &Status,
    ) {
        let (Some(reports), Some(snapshot)) = (core.ask(ToCore::Instances).await, status.snapshot().await)
        else {
            return;
        };
        let mut all: Vec<Instance<'_>> =
            config.instances().map(|router| instance(config, router, &reports, &snapshot)).collect();
        for instance in &mut all {
            let before = self.cleared.entry(instance.router.instance_name().to_owned()).or_default();
            let totals = instance.counters.clone();
            instance
                .counters
                .iter_mut()
                .for_each(|(name, count)| *count = count.saturating_sub(*before.get(name).unwrap_or(&0)));
            if signal == DaemonSignal::ClearStatistics {
                *before = totals;
            }
        }
        let (name, text) = match signal {
            DaemonSignal::Data => ("keepalived.data", data(&all, config, &snapshot)),
            DaemonSignal::Json => {
                ("keepalived.json", format!("{}\n", all.iter().map(Instance::json).collect::<Value>()))
            }
            _ => ("keepalived.stats", all.iter().map(Instance::statistics).collect()),
        };
        tokio::task::spawn_blocking(move || {
            if let Err(error) = replace(name, &text) {
                tracing::warn!("cannot write {}: {error}", std::env::temp_dir().join(name).display());
            }
        });
    }
}

/// Writes a new file and renames it. So a link that another user has made there is replaced, not followed.
fn replace(name: &str, text: &str) -> std::io::Result<()> {
    let dir = std::env::temp_dir();
    let draft = dir.join(format!(".{name}.{:x}", u64::from_le_bytes(random())));
    let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft)?;
    let written = file.write_all(text.as_bytes()).and_then(|()| std::fs::rename(&draft, dir.join(name)));
    written.inspect_err(|_| drop(std::fs::remove_file(&draft)))
}

fn instance<'c>(
    config: &Config,
    router: &'c Vrrp,
    reports: &BTreeMap<VipId, InstanceReport>,
    snapshot: &Snapshot,
) -> Instance<'c> {
    let id = if reports.contains_key(&router.vip.id) {
        router.vip.id
    } else {
        router.part_of.unwrap_or(router.vip.id)
    };
    let InstanceReport { state, priority, counts, rejected } = reports.get(&id).cloned().unwrap_or_default();
    let age = snapshot.vips.iter().rev().find(|vip| vip.id == id).and_then(|vip| vip.owner_age_ms);
    let vip = config.vips.iter().find(|vip| Some(vip.id) == router.part_of).unwrap_or(&router.vip);
    let set = if state == Some(HookState::Owner) { " set" } else { "" };
    let own_interface = router.vip.interface.as_deref().unwrap_or_default();
    let describe = |address: &Address| {
        let is_single = address.net.prefix_len() == address.net.max_prefix_len();
        let net = if is_single { address.ip().to_string() } else { address.net.to_string() };
        let interface = match (&address.interface, &router.vip.virtual_mac) {
            (Some(interface), _) => interface.clone(),
            (None, Some(mac)) => format!("{}@{own_interface}", mac.interface),
            (None, None) => vip.address_interface().unwrap_or_default().to_owned(),
        };
        format!("{net} dev {interface} scope global{set}")
    };
    let addresses = vip.all().filter(|address| router.listed.contains(&address.ip())).map(describe);
    let is_listed = |address: &Address| config.instances().any(|other| other.listed.contains(&address.ip()));
    // After `migrate`, the instances of a group share one VIP. The first one shows its excluded addresses.
    let excluded = vip.all().filter(|address| vip.id == router.vip.id && !is_listed(address)).map(describe);
    let rejected = |why| rejected.get(&why).copied().unwrap_or(0);
    let mut counters: Counters =
        STATISTICS.iter().map(|(_, name)| (*name, 0)).filter(|(name, _)| !name.is_empty()).collect();
    counters.extend([
        (
            "advert_rcvd",
            counts.received - rejected(RejectReason::Password) - rejected(RejectReason::Interval),
        ),
        ("advert_sent", counts.sent),
        ("become_master", counts.became_master),
        ("release_master", counts.released_master),
        ("ip_ttl_err", rejected(RejectReason::Ttl)),
        ("advert_interval_err", rejected(RejectReason::Interval)),
        ("addr_list_err", rejected(RejectReason::Addresses) + counts.other_lists),
        ("auth_failure", rejected(RejectReason::Password)),
        ("pri_zero_rcvd", counts.leaving_received),
        ("pri_zero_sent", counts.leaving_sent),
    ]);
    Instance {
        router,
        state: match state {
            None | Some(HookState::Stop) => 0,
            Some(HookState::Backup) => 1,
            Some(HookState::Owner) => 2,
            Some(HookState::Fault) => 3,
        },
        priority: if priority > 0 { priority } else { router.priority },
        changed_at: age.map_or(UNIX_EPOCH, |age| SystemTime::now() - Duration::from_millis(age)),
        addresses: addresses.collect(),
        excluded: excluded.collect(),
        counters,
    }
}

impl Instance<'_> {
    fn interface(&self) -> &str {
        self.router.vip.address_interface().unwrap_or_default()
    }

    /// In whole seconds, so that it is the same in each dump.
    fn last_transition(&self) -> u64 {
        self.changed_at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
    }

    /// The state that it would have without a fault.
    fn wanted_state(&self) -> usize {
        if STATES[self.state] == "MASTER" { self.state } else { 1 }
    }

    fn json(&self) -> Value {
        let Instance { router, state, priority, addresses, counters, .. } = self;
        let mut data = json!({
            "iname": router.instance_name(),
            "ifp_ifname": self.interface(),
            "last_transition": self.last_transition(),
            "garp_delay": GARP_DELAY,
            "vrid": router.vrid,
            "base_priority": router.priority,
            "effective_priority": priority,
            "vipset": STATES[*state] == "MASTER",
            "adver_int": router.interval.as_secs_f64(),
            "nopreempt": !router.vip.preempt,
            "preempt_delay": router.vip.preempt_delay.as_secs(),
            "state": state,
            "wantstate": self.wanted_state(),
            "version": router.version.number(),
            "vips": addresses,
        });
        if !self.excluded.is_empty() {
            data["evips"] = json!(self.excluded);
        }
        json!({ "data": data, "stats": counters })
    }

    fn statistics(&self) -> String {
        let mut text = format!("VRRP Instance: {}\n", self.router.instance_name());
        for (label, name) in STATISTICS {
            let count = self.counters.get(name).map(|count| format!(" {count}")).unwrap_or_default();
            let _ = writeln!(text, "  {label}{count}");
        }
        text
    }
}

/// Programs that read this file count the spaces, and need a heading after the last instance and the last script.
fn data(all: &[Instance<'_>], config: &Config, snapshot: &Snapshot) -> String {
    let mut text = "------< VRRP Topology >------\n".to_owned();
    for instance in all {
        let Instance { router, addresses, .. } = instance;
        let _ = writeln!(text, " VRRP Instance = {}", router.instance_name());
        let time = humantime::format_rfc3339_seconds(instance.changed_at);
        let parent = router.vip.virtual_mac.as_ref().and(router.vip.interface.as_ref());
        let parent = parent.map(|parent| format!(", vmac on {parent}")).unwrap_or_default();
        for (key, value) in [
            ("VRRP Version", router.version.number().to_string()),
            ("State", STATES[instance.state].into()),
            ("Wantstate", STATES[instance.wanted_state()].into()),
            ("Last transition", format!("{} ({time})", instance.last_transition())),
            ("Interface", format!("{}{parent}", instance.interface())),
            ("Gratuitous ARP delay", GARP_DELAY.to_string()),
            ("Virtual Router ID", router.vrid.to_string()),
            ("Priority", router.priority.to_string()),
            ("Effective priority", instance.priority.to_string()),
        ] {
            let _ = writeln!(text, "   {key} = {value}");
        }
        let _ = writeln!(text, "   Virtual IP ({}):", addresses.len());
        text.extend(addresses.iter().map(|address| format!("     {address}\n")));
        if !instance.excluded.is_empty() {
            text.push_str("   Virtual IP Excluded :\n");
            text.extend(instance.excluded.iter().map(|address| format!("     {address}\n")));
        }
        let _ = writeln!(text, "   Preempt = {}", if router.vip.preempt { "enabled" } else { "disabled" });
    }
    text.push_str("------< VRRP Scripts >------\n");
    let own = snapshot.members.iter().filter(|member| member.is_self).flat_map(|member| &member.checks);
    for state in own {
        let check = config.checks.iter().find(|check| check.name == state.name);
        let Some(Kind::Script(script)) = check.map(|check| &check.kind) else { continue };
        let status = if matches!(state.health, Health::Failed | Health::Unknown) { "BAD" } else { "GOOD" };
        let command = script.command.join("' '").replace(char::is_control, " ");
        let _ = writeln!(
            text,
            " VRRP Script = {}\n   Command = '{command}'\n   Status = {status}\n   State = idle",
            state.name
        );
    }
    text + "------< Interfaces >------\n"
}
