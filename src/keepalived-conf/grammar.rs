//! The keywords of each block, and what to say about those that are not translated.

use crate::finding::{Findings, Kind};
use crate::tree::Statement;
use crate::value::{boolean, text};

/// Maximum number of typing errors in a word that still gets a suggestion. With three, most suggestions would be wrong.
const MAX_TYPOS: usize = 2;

/// Why a keyword is not translated.
pub(crate) enum Reason {
    /// haclusterd does not need it. With an explanation.
    NotNeeded(&'static str),
    /// haclusterd has no equivalent. With a remedy.
    NoEquivalent(&'static str),
    /// It has no effect in keepalived either, which warns about it.
    Obsolete,
}
use Reason::{NoEquivalent, NotNeeded, Obsolete};

/// The keywords of a kind of block, or of the top level of the file.
pub(crate) struct Level {
    pub name: &'static str,
    /// Keywords that are translated.
    pub keywords: &'static [&'static str],
    /// All other keywords that keepalived knows.
    pub untranslated: &'static [(&'static str, Reason)],
}

const NO_EFFECT: &str = "it has no effect in keepalived either";
const LVS: Reason = NoEquivalent("virtual servers run without it; see docs/reference/balancing.md");
const LINK: Reason = NotNeeded("the kernel reports changes of a link at once");
const PROCESS: Reason = NotNeeded("haclusterd is one process, and sends adverts from a real-time thread");
const BUFFER: Reason = NotNeeded("haclusterd does not need larger socket buffers");
const ANNOUNCES: Reason = NotNeeded("a new master announces each address ten times within five seconds");
const SNMP: Reason = NoEquivalent("use `haclusterd status -o json` instead");
const DBUS: Reason = NoEquivalent("use the command line, for example `haclusterd status -o json`");
const FIREWALL: Reason = NotNeeded("haclusterd has its own nftables table");
pub(crate) const INSTEAD_OF_BFD: &str = "watch the uplink with a vrrp_script that runs ping";
const BFD: Reason = NoEquivalent(INSTEAD_OF_BFD);
const STATUS: Reason = NotNeeded("`haclusterd status -o json` needs no file");

pub(crate) const ROOT: Level = Level {
    name: "the file",
    keywords: &[
        "global_defs",
        "vrrp_script",
        "vrrp_track_process",
        "track_file",
        "vrrp_track_file",
        "vrrp_sync_group",
        "vrrp_instance",
        "virtual_server",
        "virtual_server_group",
        "bfd_instance",
        "static_ipaddress",
        "static_routes",
        "static_rules",
    ],
    untranslated: &[
        ("SSL", LVS),
        ("garp_group", ANNOUNCES),
        ("interface_up_down_delays", NoEquivalent("test the interface in a vrrp_script with rise and fall")),
        ("linkbeat_interfaces", LINK),
        ("linkbeat_use_polling", LINK),
        ("track_group", NoEquivalent("name the interface in track_interface of each instance")),
        (
            "net_namespace",
            NoEquivalent(
                "start the daemon in that namespace, with NetworkNamespacePath= in its systemd unit",
            ),
        ),
        ("net_namespace_ipvs", LVS),
        ("namespace_with_ipsets", FIREWALL),
        ("instance", NotNeeded("a second daemon needs its own --socket and --state-dir")),
        ("use_pid_dir", PROCESS),
        ("child_wait_time", PROCESS),
    ],
};

pub(crate) const GLOBAL: Level = Level {
    name: "global_defs",
    keywords: &[
        "router_id",
        "lvs_sync_daemon",
        "lvs_timeouts",
        "vrrp_version",
        "vrrp_strict",
        "script_user",
        "default_interface",
        "vrrp_garp_master_refresh",
        "smtp_alert",
        "smtp_alert_vrrp",
        "no_email_faults",
        "notification_email",
        "notification_email_from",
        "smtp_server",
        "smtp_helo_name",
        "smtp_connect_timeout",
        "notify_fifo",
        "vrrp_notify_fifo",
        "notify_fifo_script",
        "vrrp_notify_fifo_script",
        "vrrp_mcast_group4",
        "vrrp_mcast_group6",
        "vrrp_down_timer_adverts",
        "vrrp_garp_interval",
        "vrrp_gna_interval",
        "vrrp_garp_master_delay",
        "vrrp_garp_master_repeat",
        "vrrp_garp_lower_prio_delay",
        "vrrp_garp_lower_prio_repeat",
        "vrrp_garp_master_refresh_repeat",
        "enable_script_security",
        "include_check",
        "startup_script",
        "startup_script_timeout",
        "shutdown_script",
        "shutdown_script_timeout",
        "vrrp_startup_delay",
        "v3_checksum_as_v2",
    ],
    untranslated: &[
        ("tmp_config_directory", PROCESS),
        ("config_save_dir", PROCESS),
        ("process_names", PROCESS),
        ("process_name", PROCESS),
        ("vrrp_process_name", PROCESS),
        ("checker_process_name", PROCESS),
        ("bfd_process_name", PROCESS),
        ("smtp_alert_checker", LVS),
        ("checker_log_all_failures", LVS),
        ("lvs_flush", LVS),
        ("lvs_flush_on_stop", LVS),
        ("lvs_flush_onstop", LVS),
        ("lvs_notify_fifo", LVS),
        ("lvs_notify_fifo_script", LVS),
        ("nftables_ipvs", LVS),
        ("nftables_ipvs_priority", LVS),
        ("nftables_ipvs_start_fwmark", LVS),
        ("rs_init_notifies", LVS),
        ("no_checker_emails", LVS),
        ("vrrp_min_garp", ANNOUNCES),
        ("vrrp_garp_extra_if", NotNeeded("garp_master_refresh uses the interface of each address")),
        (
            "vrrp_lower_prio_no_advert",
            NotNeeded("a master answers an advert with lower priority with its own (RFC 9568 6.4.3)"),
        ),
        ("vrrp_higher_prio_send_advert", NotNeeded("it is always so")),
        ("vrrp_iptables", Obsolete),
        ("vrrp_ipsets", Obsolete),
        ("nftables", FIREWALL),
        ("nftables_priority", FIREWALL),
        ("nftables_counters", FIREWALL),
        ("nftables_ifindex", FIREWALL),
        ("disable_local_igmp", NotNeeded("haclusterd sets up its macvlan interfaces itself")),
        (
            "vrrp_check_unicast_src",
            NotNeeded("with unicast_peer, adverts from other hosts are always rejected"),
        ),
        (
            "vrrp_skip_check_adv_addr",
            NotNeeded("an advert with a slightly different list is accepted, with a warning"),
        ),
        (
            "vrrp_notify_priority_changes",
            NoEquivalent("`haclusterd explain` shows how the priority is made up"),
        ),
        (
            "fifo_write_vrrp_states_on_reload",
            NoEquivalent("let the reader ask `haclusterd status -o json` after a reload"),
        ),
        ("max_auto_priority", PROCESS),
        ("min_auto_priority_delay", PROCESS),
        ("vrrp_priority", PROCESS),
        ("checker_priority", PROCESS),
        ("bfd_priority", PROCESS),
        ("vrrp_no_swap", PROCESS),
        ("checker_no_swap", PROCESS),
        ("bfd_no_swap", PROCESS),
        ("vrrp_cpu_affinity", NoEquivalent("set CPUAffinity= in the systemd unit")),
        ("checker_cpu_affinity", PROCESS),
        ("bfd_cpu_affinity", PROCESS),
        ("vrrp_rt_priority", PROCESS),
        ("checker_rt_priority", PROCESS),
        ("bfd_rt_priority", PROCESS),
        ("vrrp_rlimit_rttime", PROCESS),
        ("vrrp_rlimit_rtime", PROCESS),
        ("checker_rlimit_rttime", PROCESS),
        ("checker_rlimit_rtime", PROCESS),
        ("bfd_rlimit_rttime", PROCESS),
        ("bfd_rlimit_rtime", PROCESS),
        ("snmp_socket", SNMP),
        ("enable_snmp_keepalived", SNMP),
        ("enable_snmp_vrrp", SNMP),
        ("enable_snmp_checker", SNMP),
        ("enable_snmp_rfc", SNMP),
        ("enable_snmp_rfcv2", SNMP),
        ("enable_snmp_rfcv3", SNMP),
        ("enable_traps", SNMP),
        ("enable_dbus", DBUS),
        ("dbus_service_name", DBUS),
        ("dynamic_interfaces", NotNeeded("interfaces can always appear later")),
        ("vrrp_netlink_cmd_rcv_bufs", BUFFER),
        ("vrrp_netlink_cmd_rcv_bufs_force", BUFFER),
        ("vrrp_netlink_monitor_rcv_bufs", BUFFER),
        ("vrrp_netlink_monitor_rcv_bufs_force", BUFFER),
        ("lvs_netlink_cmd_rcv_bufs", BUFFER),
        ("lvs_netlink_cmd_rcv_bufs_force", BUFFER),
        ("lvs_netlink_monitor_rcv_bufs", BUFFER),
        ("lvs_netlink_monitor_rcv_bufs_force", BUFFER),
        ("process_monitor_rcv_bufs", BUFFER),
        ("process_monitor_rcv_bufs_force", BUFFER),
        ("vrrp_rx_bufs_policy", BUFFER),
        ("vrrp_rx_bufs_multiplier", BUFFER),
        ("umask", NotNeeded("only the daemon's user can read its files")),
        (
            "vrrp_delay_after_boot",
            NoEquivalent("order the systemd unit after the units that it must wait for"),
        ),
        ("log_unknown_vrids", NotNeeded("`haclusterd doctor --vrid` shows all VRIDs on the link")),
        ("vmac_prefix", NoEquivalent("write each name after use_vmac")),
        ("vmac_addr_prefix", NoEquivalent("write each name after use_vmac")),
        ("random_seed", PROCESS),
        ("reload_check_config", NotNeeded("a reload applies the whole file or nothing")),
        ("reload_time_file", NoEquivalent("run `systemctl reload haclusterd` from a systemd timer")),
        ("reload_repeat", NoEquivalent("run `systemctl reload haclusterd` from a systemd timer")),
        ("reload_file", PROCESS),
        ("data_use_instance", PROCESS),
        ("use_symlink_paths", PROCESS),
        // Since keepalived 2.3 or 2.4.
        (
            "set_supplementary_groups",
            NoEquivalent("give the user's own group the rights that the programs need"),
        ),
        ("snmp_vs_stats_update_interval", SNMP),
        ("snmp_rs_stats_update_interval", SNMP),
        ("dbus_no_interface_name", DBUS),
        ("state_file_location", STATUS),
        ("stats_file_location", STATUS),
        ("json_file_location", STATUS),
        ("json_version", STATUS),
        ("iproute_usr_dir", NotNeeded("haclusterd looks in both directories of iproute2")),
        ("iproute_etc_dir", NotNeeded("haclusterd looks in both directories of iproute2")),
        ("linkbeat_use_polling", LINK),
    ],
};

pub(crate) const INSTANCE: Level = Level {
    name: "vrrp_instance",
    keywords: &[
        "state",
        "interface",
        "virtual_router_id",
        "priority",
        "version",
        "advert_int",
        "authentication",
        "virtual_ipaddress",
        "virtual_ipaddress_excluded",
        "virtual_routes",
        "virtual_rules",
        "unicast_peer",
        "unicast_src_ip",
        "vrrp_unicast_bind",
        "mcast_src_ip",
        "mcast_dst_ip",
        "auth_hmac",
        "native_ipv6",
        "no_virtual_ipaddress",
        "dont_track_primary",
        "nopreempt",
        "preempt",
        "preempt_delay",
        "accept",
        "no_accept",
        "strict_mode",
        "use_vmac",
        "vmac_xmit_base",
        "use_ipvlan",
        "track_interface",
        "track_script",
        "track_file",
        "track_process",
        "garp_master_refresh",
        "garp_master_delay",
        "garp_master_repeat",
        "garp_lower_prio_delay",
        "garp_lower_prio_repeat",
        "garp_master_refresh_repeat",
        "down_timer_adverts",
        "unicast_ttl",
        "unicast_fault_no_peer",
        "v3_checksum_as_v2",
        "notify",
        "notify_master",
        "notify_backup",
        "notify_fault",
        "notify_stop",
        "smtp_alert",
    ],
    untranslated: &[
        ("vrf", NoEquivalent("start the daemon with `ip vrf exec`")),
        (
            "use_vmac_addr",
            NoEquivalent("write a separate virtual router for the addresses of other interfaces"),
        ),
        ("track_bfd", BFD),
        ("track_src_ip", NotNeeded("a virtual router is always in fault while it has no source address")),
        ("check_unicast_src", NotNeeded("with unicast_peer, adverts from other hosts are always rejected")),
        ("old_unicast_checksum", NotNeeded("haclusterd accepts both checksums")),
        ("garp_extra_if", NotNeeded("garp_master_refresh uses the interface of each address")),
        ("vmac_garp_intvl", NotNeeded("garp_master_refresh uses the interface of each address")),
        (
            "lower_prio_no_advert",
            NotNeeded("a master answers an advert with lower priority with its own (RFC 9568 6.4.3)"),
        ),
        ("higher_prio_send_advert", NotNeeded("it is always so")),
        ("promote_secondaries", NotNeeded("a removed address is added again at once")),
        (
            "skip_check_adv_addr",
            NotNeeded("an advert with a slightly different list is accepted, with a warning"),
        ),
        ("owner_ignore_adverts", NotNeeded("an address owner (priority 255) always stays master")),
        ("debug", NotNeeded(NO_EFFECT)),
        ("notify_deleted", NoEquivalent("use notify_stop, which also runs when a virtual router is removed")),
        (
            "notify_master_rx_lower_pri",
            NoEquivalent("let a vrrp_script restore what another master has changed"),
        ),
        ("notify_priority_changes", NoEquivalent("`haclusterd explain` shows how the priority is made up")),
        ("kernel_rx_buf_size", BUFFER),
        ("linkbeat_use_polling", LINK),
        ("lvs_sync_daemon_interface", LVS),
        (
            "timer_expired_backup",
            NotNeeded("a master that hangs loses its addresses before a backup takes over"),
        ),
    ],
};

pub(crate) const AUTHENTICATION: Level =
    Level { name: "authentication", keywords: &["auth_type", "auth_pass"], untranslated: &[] };

pub(crate) const GROUP: Level = Level {
    name: "vrrp_sync_group",
    keywords: &[
        "group",
        "track_interface",
        "track_script",
        "track_file",
        "track_process",
        "sync_group_tracking_weight",
        "notify",
        "notify_master",
        "notify_backup",
        "notify_fault",
        "notify_stop",
        "smtp_alert",
    ],
    untranslated: &[
        ("track_bfd", BFD),
        ("global_tracking", NotNeeded(NO_EFFECT)),
        ("notify_priority_changes", NoEquivalent("`haclusterd explain` shows how the priority is made up")),
        ("notify_deleted", NoEquivalent("use notify_stop, which also runs when a virtual router is removed")),
    ],
};

pub(crate) const SCRIPT: Level = Level {
    name: "vrrp_script",
    keywords: &["script", "interval", "timeout", "weight", "rise", "fall", "user", "init_fail"],
    untranslated: &[],
};

pub(crate) const PROCESS_LEVEL: Level = Level {
    name: "vrrp_track_process",
    keywords: &[
        "process",
        "param_match",
        "weight",
        "quorum",
        "quorum_max",
        "full_command",
        "delay",
        "fork_delay",
        "terminate_delay",
    ],
    untranslated: &[],
};

pub(crate) const FILE: Level =
    Level { name: "track_file", keywords: &["file", "weight", "init_file"], untranslated: &[] };

/// Untranslated keywords whose value must be on or off.
const BOOLEANS: [&str; 7] = [
    "vrrp_lower_prio_no_advert",
    "vrrp_higher_prio_send_advert",
    "lower_prio_no_advert",
    "higher_prio_send_advert",
    "vrrp_notify_priority_changes",
    "notify_priority_changes",
    "smtp_alert_checker",
];

/// Untranslated keywords without whose value keepalived does not start.
const WITH_VALUE: [&str; 22] = [
    "bfd_process_name",
    "bfd_rlimit_rtime",
    "bfd_rlimit_rttime",
    "checker_process_name",
    "checker_rlimit_rtime",
    "checker_rlimit_rttime",
    "config_save_dir",
    "debug",
    "lvs_sync_daemon_interface",
    "nftables_ipvs_priority",
    "nftables_ipvs_start_fwmark",
    "nftables_priority",
    "notify_master_rx_lower_pri",
    "process_name",
    "random_seed",
    "umask",
    "vmac_addr_prefix",
    "vmac_prefix",
    "vrf",
    "vrrp_process_name",
    "vrrp_rlimit_rtime",
    "vrrp_rlimit_rttime",
];

/// Reports a keyword that is not translated, or is unknown.
pub(crate) fn report_untranslated(level: &Level, statement: &Statement, findings: &mut Findings) {
    let key = statement.key.as_str();
    if BOOLEANS.contains(&key) {
        boolean(findings, statement);
    }
    if WITH_VALUE.contains(&key) {
        text(findings, statement);
    }
    let shown = if level.name == ROOT.name || level.name == GLOBAL.name {
        key.to_owned()
    } else {
        format!("{} {key}", level.name)
    };
    let (kind, what, remedy) = match level.untranslated.iter().find(|(word, _)| *word == key) {
        Some((_, NotNeeded(explanation))) => (Kind::Note, format!("{shown} is not needed"), *explanation),
        Some((_, NoEquivalent(remedy))) => (Kind::Missing, format!("{shown} has no equivalent"), *remedy),
        Some((_, Obsolete)) => (Kind::Invalid, format!("{shown} is obsolete and has no effect"), "remove it"),
        None => return report_unknown(level, statement, findings),
    };
    findings.add(kind, &statement.at, what, remedy);
}

fn report_unknown(level: &Level, statement: &Statement, findings: &mut Findings) {
    let known: Vec<&'static str> =
        level.keywords.iter().copied().chain(level.untranslated.iter().map(|(word, _)| *word)).collect();
    let remedy = match nearest(&statement.key, &known) {
        Some(near) => format!("did you mean {near}? keepalived ignores the line"),
        None if statement.body.is_some() => {
            "the whole block is left out; keepalived reads its lines as if they were outside".into()
        }
        None => "remove it; keepalived ignores it too".into(),
    };
    let what = format!("unknown keyword {} in {}", statement.key, level.name);
    findings.add(Kind::Invalid, &statement.at, what, remedy);
}

/// The known word that is most similar to `word`, to suggest it for an unknown one. `None`: none is similar enough.
#[must_use]
pub fn nearest<'k>(word: &str, known: &[&'k str]) -> Option<&'k str> {
    let length = word.chars().count();
    // Comparing with a very long word would take long.
    let similar = known.iter().filter(|key| key.len().abs_diff(length) <= MAX_TYPOS);
    let (typos, best) = similar.map(|key| (strsim::levenshtein(word, key), *key)).min()?;
    (typos <= MAX_TYPOS && typos < best.len()).then_some(best)
}

/// Blocks that are lists and have no name before their brace.
const LISTS: [&str; 14] = [
    "static_ipaddress",
    "static_routes",
    "static_rules",
    "notification_email",
    "group",
    "virtual_ipaddress",
    "virtual_ipaddress_excluded",
    "virtual_routes",
    "virtual_rules",
    "unicast_peer",
    "track_interface",
    "track_script",
    "track_process",
    "track_bfd",
];

pub(crate) fn is_list(key: &str) -> bool {
    LISTS.contains(&key)
}

/// Reports a missing or superfluous block. Returns false if the statement cannot be used because its block is missing.
pub(crate) fn check_block(statement: &Statement, needs_block: bool, findings: &mut Findings) -> bool {
    let is_list = needs_block && is_list(&statement.key);
    if let (true, Some(word)) = (is_list, statement.arg(0)) {
        let what = format!("{word} is ignored: {} has no name", statement.key);
        findings.add(Kind::Invalid, &statement.at, what, "remove the word before the {");
    }
    if is_list {
        for line in statement.inner() {
            check_block(line, false, findings);
        }
    }
    match (needs_block, statement.body.is_some()) {
        (true, false) => {
            let what = format!("{} has no block", statement.key);
            // keepalived would read the lines up to the next } as this list.
            let kind = if is_list { Kind::Refused } else { Kind::Invalid };
            findings.add(kind, &statement.at, what, "write it as { … }");
            false
        }
        (false, true) => {
            let what = format!("{} cannot have a block", statement.key);
            findings.add(Kind::Invalid, &statement.at, what, "remove the braces and what is between them");
            true
        }
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_similar_keyword_is_suggested() {
        let known = ["priority", "state", "vrf"];
        assert_eq!(nearest("prioritty", &known), Some("priority"));
        assert_eq!(nearest("State", &known), Some("state"));
        assert_eq!(nearest("weight", &known), None);
        assert_eq!(nearest(&"x".repeat(100_000), &known), None);
        assert_eq!(nearest("x", &["ab"]), None);
        assert_eq!(nearest("x", &[]), None);
    }
}
