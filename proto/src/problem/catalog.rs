//! Each kind of problem with its data, code, text and remedy. A code is a promise to scripts; a text may change.
//!
//! A row begins with `Kind { data } = "code", Scope`, and `after N ms` delays it. Kinds that only differ in their wording
//! share a code. The columns are:
//!
//! - `subject`: the node or VIP that has the problem. Without it, that is the node that reports it.
//! - `each`: the data that distinguishes several problems with this code and subject.
//! - `means`: what the manual says instead of a text that is only its cause.
//! - `text`: the arguments of `format!`.
//! - `fix`: the remedy, unless the text has it.

use super::{Class, Problem, Scope, instance};
use crate::Level;
use crate::cloud::Cloud;
use crate::control::Removal;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

macro_rules! catalog {
    ($(
        $(#[$doc:meta])*
        $kind:ident $({ $($field:ident: $type:ty),+ })? = $code:literal, $scope:ident $(after $delay:literal ms)? {
            $(subject: $subject:ident;)?
            $(each: $($each:ident),+;)?
            $(means: $means:literal;)?
            text: $text:literal $(, $argument:expr)*;
            $(fix: $fix:expr;)?
        }
    )+) => {
        /// A problem with its data. [`Problem::from`] makes its text.
        #[derive(Debug, Clone, Copy)]
        #[allow(missing_docs, reason = "each kind has its text")]
        #[non_exhaustive]
        pub enum ProblemKind<'a> {
            $($(#[$doc])* $kind $({ $($field: $type),+ })?,)+
        }

        /// The code of each kind, for [`Problem::is`]. Some kinds have the same one.
        #[derive(Debug, Clone, Copy)]
        #[allow(missing_docs, reason = "see `ProblemKind`")]
        pub enum Code {
            $($kind,)+
        }

        impl Code {
            /// See [`Problem::code`].
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Code::$kind => $code,)+
                }
            }
        }

        impl ProblemKind<'_> {
            /// One entry for each kind.
            pub(crate) const CLASSES: &'static [Class] =
                &[$(Class { code: $code, scope: Scope::$scope, visible_after_ms: 0 $(+ $delay)? },)+];

            /// What is broken, as a log or a command prints it.
            #[must_use]
            pub fn text(self) -> String {
                Problem::from(self).text
            }
        }

        /// The codes that have a `means`, with that.
        #[cfg(test)]
        pub(super) const MEANINGS: &[(&str, &str)] = &[$($(($code, $means),)?)+];

        /// Each kind with placeholders as its data. The bits of `choices` decide its flags and options.
        #[cfg(test)]
        pub(super) fn samples(choices: u8) -> Vec<ProblemKind<'static>> {
            use super::reference::Placeholder;
            vec![$({
                let _choices = &mut { choices };
                ProblemKind::$kind $({ $($field: Placeholder::named(stringify!($field), _choices)),+ })?
            }),+]
        }

        impl From<ProblemKind<'_>> for Problem {
            fn from(kind: ProblemKind<'_>) -> Problem {
                match kind {
                    $(ProblemKind::$kind $({ $($field),+ })? => Problem {
                        code: $code.into(),
                        $(subject: Some($subject.into()),)?
                        $(instance: instance(&[$($each.to_string()),+]),)?
                        $(fix: $fix.into(),)?
                        ..Problem::new(format!($text $(, $argument)*))
                    },)+
                }
            }
        }
    };
}

catalog! {
    // VIPs that clients cannot use. `in_standby`: a node that could take over after `unstandby`.

    OwnerFails { vip: &'a str, owner: &'a str, why: &'a str, in_standby: Option<&'a str> }
        = "vip_owner_fails", Everywhere {
        subject: vip;
        each: owner;
        text: "{vip} is on {owner}, whose checks fail: {why}";
        fix: find_candidate(vip, in_standby);
    }
    /// `ports`: "port 80", or "ports 80, 443".
    OwnerHasNoPort { vip: &'a str, owner: &'a str, ports: &'a str } = "vip_owner_fails", Everywhere {
        subject: vip;
        each: owner;
        text: "{vip} is on {owner}, where nothing listens on {ports}";
        fix: format!("start the service on {owner}; if it has moved to another port: haclusterd vip set {vip} --ports PORT");
    }
    Moving { vip: &'a str } = "vip_moving", Everywhere {
        subject: vip;
        text: "{vip} is moving to a new owner";
        fix: "wait: haclusterd status --watch".to_owned();
    }
    OwnerUnknown { vip: &'a str, why: &'a str } = "vip_owner_unknown", Everywhere {
        subject: vip;
        each: why;
        text: "{vip} has no known owner: {why}";
    }
    /// `needs_other_nodes`: none of the nodes in its `only` is alive.
    Unowned { vip: &'a str, why: &'a str, has_majority: bool, needs_other_nodes: bool, in_standby: Option<&'a str> }
        = "vip_unowned", Everywhere {
        subject: vip;
        each: why;
        text: "{vip} has no owner: {why}";
        fix: has_majority.then(|| match needs_other_nodes {
            true => format!("if other nodes can serve it: haclusterd vip set {vip} --clear only"),
            false => find_candidate(vip, in_standby),
        });
    }
    /// `is_alone`: this node is the only member.
    OnTwoHosts { vip: &'a str, why: &'a str, interface: &'a str, address: &'a str, is_alone: bool }
        = "vip_conflict", Everywhere {
        subject: vip;
        each: why;
        text: "{vip} is on two hosts: {why}";
        fix: format!("find them: arping -I {interface} {address}{}", if is_alone { JOIN_INSTEAD } else { "" });
    }
    RouterOnTwoHosts { vip: &'a str, why: &'a str } = "vip_conflict", Everywhere {
        subject: vip;
        each: why;
        text: "{vip} is on two hosts: {why}";
        fix: ADMIT_VRRP.to_owned();
    }
    /// `next`: the next owner. `is_stuck`: neither a backup nor the owner can move the VIP in its cloud.
    Unreachable { vip: &'a str, why: &'a str, next: Option<&'a str>, cloud_fails: bool, is_stuck: bool }
        = "vip_unreachable", Everywhere {
        subject: vip;
        each: why;
        text: "{vip} cannot be reached: {why}";
        fix: match next {
            None if is_stuck => {
                Some(format!("if the cloud still routes to another node: haclusterd move {vip} NODE --force"))
            }
            None if cloud_fails => None,
            None => Some("check the owner's firewall, VLAN and routes".to_owned()),
            Some(next) => Some(format!("if it also fails from a client: haclusterd move {vip} {next}")),
        };
    }
    OnDeadLink { vip: &'a str, why: &'a str, owner: &'a str, link: &'a str } = "vip_unreachable", Everywhere {
        subject: vip;
        each: why;
        text: "{vip} cannot be reached: {why}";
        fix: format!("on {owner}, check the cable and the switch port of {link}: ip link show {link}");
    }

    // Other problems of a VIP.

    NoBackup { vip: &'a str, owner: &'a str, backups: &'a [String] } = "no_backup", Everywhere {
        subject: vip;
        text: "no node could take over {vip} if {owner} failed: not {}", backups.join(", nor ");
        fix: format!("haclusterd explain {vip}");
    }
    Doubtful { vip: &'a str, owner: &'a str } = "vip_doubtful", Reporter {
        each: vip, owner;
        text: "{vip}: {DOUBTFUL}; try it from a client, and check the firewall and the network of {owner}";
    }
    DoubtfulInCloud { vip: &'a str, owner: &'a str, cloud: Cloud } = "vip_doubtful", Reporter {
        each: vip, owner;
        text: "{vip}: {DOUBTFUL}, although {cloud} routes to {owner}; try it from a client, and let clients and nodes \
               reach its ports in the cloud's firewall rules and route tables";
    }
    AddressInUse { vip: &'a str, why: &'a str } = "address_in_use", Reporter {
        each: vip, why;
        means: "Something else already has an address of the VIP. Remove it there, or choose another \
                address.";
        text: "{vip}: {why}";
    }
    InterfaceUnusable { vip: &'a str, why: &'a str } = "interface_unusable", Reporter {
        each: vip, why;
        means: "This node cannot use the interface of a VIP. Repair the interface, or correct the key \
                `interface`.";
        text: "{vip}: {why}";
    }
    AddressRefused { node: &'a str, vip: &'a str, why: &'a str } = "address_refused", Reporter {
        each: node, vip, why;
        text: "{vip}: {why}; {}", clear_failures(node);
    }
    /// `word`: route or rule.
    RoutingRefused { vip: &'a str, word: &'a str, entry: &'a str, error: &'a str } = "routing_refused", Reporter {
        each: vip, word, entry, error;
        text: "{vip}: cannot add the {word} `{entry}`: {error}";
    }
    NoListedMember { vip: &'a str, only: &'a [String] } = "no_listed_member", Reporter {
        each: vip;
        text: "{vip}: only {} may own it, but there is no such member; see `haclusterd vip set --help`", only.join(", ");
    }
    GatewaySilent { gateway: IpAddr, vip: &'a str } = "gateway_silent", Reporter {
        each: gateway, vip;
        text: "the gateway {gateway} does not confirm that {vip} is on this host, so clients behind it may get no \
               answer; delete the VIP from its ARP or neighbor cache, and check its ARP inspection";
    }
    TwoMasters { vip: &'a str, why: &'a str } = "vrrp_two_masters", Reporter {
        each: vip;
        text: "{vip}: conflict: two masters: {why}; {ADMIT_VRRP}, and compare their settings with \
               `haclusterd doctor --vrid`; if that host runs no VRRP, remove the address there";
    }
    /// `why`: how the adverts of another virtual router differ from this node's configuration.
    VrrpMismatch { why: &'a str } = "vrrp_mismatch", Reporter {
        each: why;
        means: "The adverts of another virtual router differ from this node's configuration. Compare them \
                with `haclusterd doctor --vrid`.";
        text: "{why}";
    }

    // Nodes. `start`: the command that starts a daemon. `remove`: the one that removes the node, if that is possible.

    /// It takes the place of the problems of the silent nodes.
    NoCarrier { node: &'a str, interface: &'a str } = "no_carrier", Everywhere {
        subject: node;
        text: "{node} reaches no other node, because its interface {interface} is down or has no carrier";
        fix: format!("check its cable, and the switch or host at the other end: ip link show {interface}");
    }
    Failed { node: &'a str, start: &'a str, port: u16, remove: Option<(&'a str, Removal)> } = "node_failed", Everywhere {
        subject: node;
        text: "{node} has failed: no adverts are received from it";
        fix: start_or_remove(node, &start_or_reach(start, port), remove);
    }
    Stopped { node: &'a str, start: &'a str, remove: Option<(&'a str, Removal)> } = "node_stopped", Everywhere {
        subject: node;
        text: "{node} was stopped";
        fix: start_or_remove(node, start, remove);
    }
    Suspect { node: &'a str, start: &'a str, port: u16 } = "node_suspect", Everywhere {
        subject: node;
        text: "{node} is suspect: no adverts are received from it";
        fix: start_or_remove(node, &start_or_reach(start, port), None);
    }
    /// Its daemon may run. [`ProblemKind::Unreadable`] has the remedy.
    NoReadableAdverts { node: &'a str } = "node_failed", Everywhere {
        subject: node;
        text: "{node} is treated as failed: no readable adverts are received from it";
    }
    InMaintenance { node: &'a str, start: &'a str } = "node_in_maintenance", Everywhere {
        subject: node;
        text: "{node} is down for maintenance: it is in standby, and no adverts are received from it";
        fix: format!("afterwards, on {node}: sh -c '{start} && haclusterd unstandby'");
    }
    BackupInStandby { node: &'a str, vip: &'a str } = "backup_in_standby", Everywhere {
        subject: node;
        each: vip;
        text: "no node could take over {vip} while {node} is in standby";
        fix: format!("after its maintenance: haclusterd unstandby {node}");
    }
    HeldDown { node: &'a str, seconds: u64 } = "node_held_down", Everywhere {
        subject: node;
        text: "{node} is held down for {seconds} s more after repeated failures, so all healthy nodes rank before it; to \
               end this, run `haclusterd clear-failures {node}`";
    }
    Copied { node: &'a str } = "node_copied", Subject {
        subject: node;
        text: "{node} runs on two hosts with one key; find the copy, stop the daemon only there, run `haclusterd reset` there, and \
               join that host again under its own name";
    }
    Removed = "node_removed", Reporter {
        text: "{REMOVED}";
    }

    // Checks.

    PageFails { node: &'a str, why: &'a str } = "node_unhealthy", Everywhere {
        subject: node;
        text: "{node} is unhealthy: {why}";
        fix: format!("on {node}: repair that page or its application, and test it: haclusterd check --run");
    }
    NginxFails { node: &'a str, why: &'a str } = "node_unhealthy", Everywhere {
        subject: node;
        text: "{node} is unhealthy: {why}";
        fix: format!(
            "on {node}: find the cause: haclusterd check --run; if nginx has ended or hangs: \
             sh -c 'nginx -t && systemctl restart nginx'"
        );
    }
    CheckFails { node: &'a str, why: &'a str } = "node_unhealthy", Everywhere {
        subject: node;
        text: "{node} is unhealthy: {why}";
        fix: format!("on {node}: repair that, and test it: haclusterd check --run");
    }
    Saturated { node: &'a str, why: &'a str } = "node_saturated", Everywhere {
        subject: node;
        text: "{node} is saturated: {why}";
        fix: format!("on {node}: raise worker_connections, then: {RELOAD_NGINX}");
    }
    CheckWarns { node: &'a str, why: &'a str } = "check_warns", Everywhere {
        subject: node;
        text: "{node} needs attention: {why}";
        fix: format!("on {node}: repair that, and test it: haclusterd check --run");
    }
    ApplicationFails { why: &'a str } = "application_fails", Everywhere {
        each: why;
        text: "the application fails on all nodes, so no VIP moves: {why}";
        fix: "repair the application behind the nodes; restarting them will not help".to_owned();
    }
    CheckFailsEverywhere { check: &'a str } = "check_fails_everywhere", Everywhere {
        each: check;
        text: "the check {check} fails on all nodes, so no VIP moves";
        fix: "look for a cause that they share".to_owned();
    }
    /// A backup has none of the ports, or the owner lacks some. `vips`: the first VIP, and the number of others.
    PortsClosed { node: &'a str, vips: &'a str, ports: &'a str } = "ports_closed", Subject {
        subject: node;
        each: vips;
        text: "{node} does not listen on {ports} of {vips}";
        fix: open_ports(node, ports);
    }
    /// The checks pass, so the service has probably moved to another port.
    PortsGone { owner: &'a str, vips: &'a str, ports: &'a str } = "ports_gone", Subject {
        subject: owner;
        each: vips;
        text: "neither {owner} nor another host still listens on {ports} of {vips}";
        fix: format!("start the service; if it has moved to another port: haclusterd vip set VIP --ports PORT; to forget {ports}: haclusterd clear-failures {owner}");
    }
    /// The delay covers a reload of nginx.
    OnlyOwnAddress { node: &'a str, socket: SocketAddr, vip: &'a str } = "nginx_not_on_vip", Subject after 5000 ms {
        subject: node;
        each: socket;
        text: "nginx on {node} listens on {socket}, but nothing listens on port {} of {vip}", socket.port();
        fix: listen_everywhere(node, socket, vip);
    }
    /// A backup lacks some ports. Within the delay, a change usually reaches all hosts.
    PortsLacking { node: &'a str, vips: &'a str, ports: &'a str } = "ports_lacking", Subject after 120_000 ms {
        subject: node;
        each: vips;
        text: "{node} does not listen on {ports} of {vips}, so a failover would end a part of the service";
        fix: open_ports(node, ports);
    }
    /// `sites`: the first one, and the number of others. Within the delay, the node that had the VIP before lists its sites again.
    OwnerLacksSites { node: &'a str, sites: &'a str, vip: &'a str } = "owner_lacks_sites", Subject after 5000 ms {
        subject: node;
        text: "{node} owns {vip}, but does not serve {sites}";
        fix: copy_sites(node);
    }
    /// Within the delay, a change usually reaches all hosts.
    LacksSites { node: &'a str, sites: &'a str } = "sites_lacking", Subject after 120_000 ms {
        subject: node;
        text: "{node} would not serve {sites} after a failover";
        fix: copy_sites(node);
    }
    Behind { node: &'a str, ahead: &'a str } = "node_behind", Subject after 120_000 ms {
        subject: node;
        text: "{node} is behind: its nginx has a configuration that {ahead} has replaced";
        fix: format!(
            "compare nginx's files on {node} and {ahead}, copy the right ones to the other host, and there run `{RELOAD_NGINX}`; \
             what is meant to differ belongs in nginx's `local/`; to accept the difference: haclusterd clear-failures {ahead}"
        );
    }
    /// `time`: when the first of these certificates ends.
    OldCertificate { node: &'a str, sites: &'a str, has_expired: bool, time: &'a str }
        = "certificate_old", Subject after 5000 ms {
        subject: node;
        text: "the certificate for {sites} on {node} {} at {time}", if has_expired { "expired" } else { "expires" };
        fix: format!(
            "on {node}, renew it or copy a later one, and run `{RELOAD_NGINX}`; add an abandoned site to `host_sites` of the \
             check of nginx"
        );
    }
    /// Within the delay, an operator usually finishes an edit.
    NginxFilesFail { node: &'a str, error: &'a str } = "nginx_files_fail", Subject after 60_000 ms {
        subject: node;
        text: "nginx's files on {node} fail their test, so it may not start again: {error}";
        fix: format!("on {node}, repair them until `nginx -t` passes");
    }
    /// The node has edited the same files, has never had a push, or the later files fail their test there.
    FilesOutdated { node: &'a str, ahead: &'a str, why: &'a str, restore: &'a str } = "files_outdated", Subject after 5000 ms {
        subject: node;
        text: "{node} cannot catch up with the files of {ahead}: {why}";
        fix: format!("on {node}, compare them with `haclusterd files diff {ahead}`; then `{restore}` gives {node} the pushed files");
    }
    /// Within the delay, an operator usually pushes. `is_live`: clients get these edits, and they remove no file.
    FilesEdited { node: &'a str, files: &'a str, is_live: bool } = "files_edited", Subject after 600_000 ms {
        subject: node;
        text: "{node} has edits that the other hosts lack: {files}";
        fix: format!(
            "on {node}, look at them with `haclusterd files diff`; then {}",
            if is_live {
                "`haclusterd files push` sends them, or `haclusterd files restore` drops them"
            } else {
                "`haclusterd files restore` drops them, or `haclusterd files push` sends them"
            }
        );
    }
    FilesUnpushed { node: &'a str, other: &'a str, path: &'a Path } = "files_edited", Subject after 600_000 ms {
        subject: node;
        text: "{} differs between {node} and {other}, and was never pushed", path.display();
        fix: choose_files(node, other);
    }
    FilesForked { node: &'a str, other: &'a str, path: &'a Path } = "files_forked", Subject after 5000 ms {
        subject: node;
        text: "{node} and {other} have got different pushes of {}", path.display();
        fix: choose_files(node, other);
    }
    FilesNotLoaded { node: &'a str, other: &'a str } = "files_not_loaded", Subject after 600_000 ms {
        subject: node;
        text: "{node} and {other} have the same shared files, but their nginx has loaded different configurations";
        fix: format!("on {node}, run `haclusterd files push`, which loads the files on all hosts, and names others that differ");
    }
    /// Within the delay, an operator usually configures all hosts.
    FilesOtherPaths { node: &'a str, other: &'a str, paths: &'a str } = "files_other_paths", Subject after 120_000 ms {
        subject: node;
        each: other;
        text: "{node} shares {paths}, but {other} does not";
        fix: "repeat `haclusterd files trust` with the same list of --path on all hosts".to_owned();
    }
    FilesOneWay { node: &'a str, other: &'a str } = "files_one_way", Subject after 120_000 ms {
        subject: node;
        each: other;
        text: "{node} trusts {other} with its files, but {other} does not trust {node}";
        fix: format!(
            "on {other}, run `haclusterd files trust {node}`; if they are meant to share nothing, delete {other} from files.trusted \
             on {node}, or run `haclusterd clear-failures {node}`"
        );
    }
    RenewalUnsent { node: &'a str, others: &'a str } = "renewal_unsent", Subject {
        subject: node;
        text: "the certificates that {node} has renewed have not reached {others}";
        fix: format!("on {node}, run `haclusterd files push /etc/letsencrypt`, which sends them or says why it cannot");
    }
    /// That follows `haclusterd rotate-key`, or the replacement of a host. A voter that an attacker controls can cause it too.
    FilesKeyChanged { node: &'a str, other: &'a str } = "files_key_changed", Subject after 5000 ms {
        subject: node;
        each: other;
        text: "{node} shares no files with {other}, which has a new key";
        fix: format!("if `haclusterd files key` on {other} shows that key, run on {node}: haclusterd files trust {other}");
    }
    FilesBroken { node: &'a str, error: &'a str } = "files_broken", Subject after 5000 ms {
        subject: node;
        text: "{node} cannot read or restore its shared files: {error}";
        fix: format!("on {node}, repair what that names; haclusterd then tries again");
    }
    Unchecked { node: &'a str } = "node_unchecked", Reporter {
        subject: node;
        text: "{node} has no [[check]], so it would take over VIPs even if its nginx has failed; configure the same \
               checks as on this node";
    }

    // Voters. `absent`: the names of those that are not alive.

    VotersUnknown = "voters_unknown", Everywhere {
        text: "this node does not know the voters yet";
        fix: "haclusterd doctor".to_owned();
    }
    /// `recover`: the command that goes on without the absent voters, if that is possible.
    NoMajority {
        contacts: usize, voters: &'a [String], quorum: usize, absent: &'a [String], start: &'a str,
        recover: Option<&'a str>
    } = "no_majority", Everywhere {
        text: "{contacts} of {} voters are in contact with this node, {quorum} needed; the voters that it last knew: {}",
            voters.len(), voters.join(", ");
        fix: start_voters(absent, start) + "; start all hosts, because the last one that ran may be the only voter"
            + &recover.map(|command| format!("; or check that they are off, then, on one node only: {command}")).unwrap_or_default();
    }
    /// `auto`: the command that ends an operator's choice of the voters, if there is such a choice.
    TooFewVoters { voters: &'a [String], auto: Option<&'a str> } = "too_few_voters", Everywhere {
        text: "too few members vote, so no VIP would have an owner if {} failed", voters.join(" or ");
        fix: auto.unwrap_or("wait until the cluster has added voters: haclusterd voter list").to_owned();
    }
    /// `command`: the one that changes the number of `--create-with`.
    TooFewNodes { nodes: usize, expected: usize, command: Option<&'a str> } = "too_few_nodes", Everywhere {
        text: "the cluster has only {nodes} of {expected} expected nodes";
        fix: "start the missing hosts, and let them join".to_owned()
            + &command.map(|command| format!("; or, to expect fewer: {command}")).unwrap_or_default();
    }
    VoterOutOfContact { contacts: usize, voters: usize, quorum: usize, absent: &'a [String], start: &'a str }
        = "voter_out_of_contact", Reporter {
        text: "{contacts} of {voters} voters are in contact with this node, {quorum} needed";
        fix: start_voters(absent, start);
    }
    ThirdVoterWaits { node: &'a str, absent: &'a str } = "third_voter_waits", Subject {
        subject: node;
        each: absent;
        text: "{node} cannot become a voter until {absent} returns or is removed; if {absent} is off and lost for good, run \
               `haclusterd remove {absent} --powered-off`";
    }
    GatewayUnreached { node: &'a str } = "gateway_unreached", Subject {
        subject: node;
        text: "{node} gets no answer from cluster.gateway, so it cannot take over from a failed node; repair that \
               network, or run `haclusterd settings edit` and set gateway to a router on a VIP's network";
    }
    /// `refusal`: the answer that a command would get.
    Unchangeable { refusal: &'a str } = "cluster_unchangeable", Reporter {
        each: refusal;
        means: "A command that changes the cluster would be refused. The text is that refusal, with its \
                remedy.";
        text: "{refusal}";
    }

    // The network between the nodes. `vips`: the first VIP, and the number of others.

    Blocked { node: &'a str, vips: &'a str, why: &'a str } = "node_blocked", Subject {
        subject: node;
        each: vips, why;
        text: "{node} cannot take over {vips}: {why}";
    }
    /// Only the reporting node gets no answer.
    Unreached { node: &'a str, vips: &'a str, why: &'a str } = "node_unreached", Reporter {
        subject: node;
        each: vips, why;
        text: "{node} cannot take over {vips}: {why}";
    }
    Relayed { node: &'a str, other: &'a str, voter: &'a str } = "path_relayed", Subject {
        subject: node;
        each: other, voter;
        text: "{node} and {other} cannot reach each other, so {voter} relays their state; repair the network between \
               them, and allow their cluster port (UDP) in both directions";
    }
    OneWay { node: &'a str, sender: &'a str } = "path_one_way", Subject {
        subject: node;
        each: sender;
        text: "{node} sends adverts, but does not answer those of {sender}; allow their cluster port (UDP) in both \
               directions, in firewalls and security groups";
    }
    PathDead { node: &'a str, own: SocketAddr, other: SocketAddr } = "path_dead", Reporter {
        each: own, other;
        text: "only one of two paths to {node} works: nothing arrives from {other} at {own}; repair that network, or \
               allow UDP between these addresses";
    }
    PathsCrossed { node: &'a str } = "paths_crossed", Reporter {
        each: node;
        text: "node.second_listen of {node} is on the network of this node's node.listen, so both paths can fail \
               together: swap the two keys on one of the nodes";
    }
    ListenAddressMissing { ip: IpAddr, key: &'a str, has_two: bool } = "listen_address_missing", Reporter {
        each: ip, key;
        text: "{ip} is not assigned to this host, so no other node reaches it{}: add the address, or correct node.{key}",
            if has_two { " there" } else { "" };
    }

    // Configuration and releases.

    OtherFile { node: &'a str } = "files_differ", Reporter {
        subject: node;
        text: "{node} {DIFFERS}: make the VIPs and timers the same in both files, and run `haclusterd reload` on both nodes";
    }
    OtherTimers { node: &'a str } = "timers_differ", Reporter {
        subject: node;
        text: "{node} {DIFFERS}: the timers have changed; restart the daemon on each node that has not been restarted since, \
               one after the other";
    }
    /// Within the delay, new settings reach all nodes, and each learns the other nodes' versions.
    OtherSettings { node: &'a str, theirs: u64, ours: u64 } = "settings_differ", Reporter after 2000 ms {
        subject: node;
        text: "{node} {DIFFERS}: it uses version {theirs} of the cluster settings, and this node version {ours}; to see \
               why, run `haclusterd events` on the node with the older version";
    }
    TimersWait = "timers_need_restart", Reporter {
        text: "new timers take effect when the daemon restarts: restart one node after the other";
    }
    SettingsRefused { version: u64, error: &'a str } = "settings_refused", Reporter {
        each: error;
        text: "version {version} of the cluster settings does not fit this node, which keeps its old version; correct \
               the configuration file, then run `haclusterd reload`: {error}";
    }
    SettingsUnreadable { version: u64, error: &'a str } = "settings_unreadable", Reporter {
        each: error;
        text: "this release cannot read version {version} of the cluster settings, so this node keeps an older version; \
               upgrade it, or run `haclusterd settings undo` on one node only: {error}";
    }
    /// `why`: the message about a part of the configuration that these nodes cannot use, such as a missing program.
    NotInForce { nodes: &'a str, why: &'a str } = "config_not_in_force", Everywhere {
        each: nodes, why;
        means: "Nodes cannot use a part of the configuration. Add what the text names, such as a missing \
                program.";
        text: "{nodes}: {why}";
    }
    /// `requirement`: a feature in use, and its level.
    LevelTooLow { node: &'a str, level: Level, requirement: &'a str } = "release_too_old", Reporter {
        each: node, requirement;
        text: "{requirement} but {node} has level {level}: upgrade {node}, or run `haclusterd settings undo` \
               on one node only";
    }
    /// `is_pair`: that node and this one are the only two voters.
    TooOld { node: &'a str, is_pair: bool } = "release_too_old", Reporter {
        subject: node;
        text: "{node} runs a release older than {0} and is refused{1}: upgrade {node} to {0}, or stop its daemon and \
               then upgrade it to this release",
            Level::OLDEST_RELEASE,
            if is_pair { ", so this node owns no VIP while it runs" } else { "" };
    }
    Unreadable { node: &'a str, what: &'a str, version: &'a str } = "release_unreadable", Reporter {
        each: node, what, version;
        text: "this node cannot read the {what} of {node}, so a failover may be late or fail: install the same release \
               on both nodes, one after the other; this one has haclusterd {version}";
    }
    NotUpgraded { node: &'a str, ip: Option<IpAddr> } = "release_too_old", Reporter {
        each: node;
        text: "node {node}{} has not arrived since the upgrade from haclusterd 0.1.0, which cannot talk to this \
               release: upgrade and start it; if it is lost for good, run `haclusterd remove {node}`",
            ip.map(|ip| format!(" at {ip}")).unwrap_or_default();
    }

    // The host.

    NoFence { why: &'a str } = "no_fence", Reporter {
        each: why;
        text: "no fence: {why}";
    }
    StateUnwritable { node: &'a str, error: &'a str } = "state_unwritable", Subject {
        subject: node;
        each: error;
        text: "{node} cannot store its state, so it cannot vote on changes of the cluster: {error}";
    }
    Paused { count: usize, minutes: u64, longest_ms: u128, remedy: &'a str } = "host_paused", Reporter {
        each: remedy;
        text: "this host paused {count} times in {minutes} minutes, for up to {longest_ms} ms, which ends a lease; {remedy}";
    }
    Overloaded { why: &'a str } = "host_overloaded", Reporter {
        each: why;
        text: "host overloaded: {why}";
    }
    HookFails { hook: &'a str, error: &'a str } = "hook_fails", Reporter {
        each: hook, error;
        text: "hook {hook} fails, and is retried until it succeeds: {error}";
    }
    AlertsFail { receiver: &'a str, error: &'a str } = "alerts_fail", Reporter {
        each: receiver, error;
        text: "alerts do not reach {receiver}: {error}; to try it, run `haclusterd alert test`";
    }

    // Clouds.

    /// `advice`: the warning of `haclusterd check` about a VIP that lacks `cloud`.
    CloudNotConfigured { advice: &'a str } = "cloud_not_configured", Reporter {
        each: advice;
        means: "The host runs in a cloud, but a VIP lacks the key [`cloud`](keys.md#vip). Set it.";
        text: "{advice}";
    }
    CloudUnusable { node: &'a str, vip: &'a str, cloud: Cloud, error: &'a str } = "cloud_unusable", Subject {
        subject: node;
        each: vip, error;
        text: "{node} could not take over {vip} on {cloud}: {error}; {}", clear_failures(node);
    }
    CloudMoveFails { node: &'a str, vip: &'a str, cloud: Cloud, error: &'a str } = "cloud_move_fails", Subject {
        subject: node;
        each: vip, error;
        text: "{node} owns {vip}, but cannot move it on {cloud}: {error}; {}", clear_failures(node);
    }
    CloudCheckFails { node: &'a str, vip: &'a str, cloud: Cloud, error: &'a str } = "cloud_check_fails", Subject {
        subject: node;
        each: vip, error;
        text: "{node} owns {vip}, but its last check of {cloud} failed: {error}; {}", clear_failures(node);
    }

    // Load balancing.

    BalancerFails { error: &'a str } = "balancer_fails", Reporter {
        each: error;
        means: "This node cannot set up the kernel's load balancer. See `haclusterd services` and \
                [balancing.md](balancing.md).";
        text: "{error}";
    }
    ServiceRefused { service: &'a str, error: &'a str } = "balancer_fails", Reporter {
        each: service, error;
        text: "service {service}: {error}; see `haclusterd services`";
    }
    TooFewServers { service: &'a str } = "too_few_servers", Reporter {
        each: service;
        text: "service {service}: too few servers are healthy; see `haclusterd services`";
    }
    ServersFail { service: &'a str, failed: usize, all: usize } = "servers_fail", Reporter {
        each: service;
        text: "service {service}: the checks of {failed} of {all} servers fail; see `haclusterd services`";
    }
    ServerUnreached { vip: &'a str, node: &'a str, why: &'a str } = "node_not_balanced", Reporter {
        each: vip, node, why;
        text: "{vip}: {node} gets no connections: {why}";
    }
    NotServerOf { vip: &'a str, why: &'a str } = "node_not_balanced", Reporter {
        each: vip, why;
        text: "{vip}: this node gets no balanced connections: {why}";
    }
    NotServer { why: &'a str } = "node_not_balanced", Reporter {
        each: why;
        text: "this node gets no balanced connections: {why}";
    }
    ArpOnLoopback { error: &'a str } = "arp_on_loopback", Reporter {
        each: error;
        text: "this host may answer ARP requests for the VIPs on lo: {error}";
    }

    // What `doctor` and `check` find besides.

    OwnerUnreachable { vip: &'a str, why: &'a str } = "owner_unreachable", Command {
        text: "{vip}: {why}; compare the owner's firewall, VLAN and routes with another node's";
    }
    /// `address`: that of the node, or its name if the address is unknown.
    NoAdvertYet { node: &'a str, address: &'a str, port: u16, own: &'a str } = "no_adverts", Command {
        text: "no advert received from {node} yet: allow UDP port {port} between {own} and {address} in both directions, in \
               firewalls and security groups";
    }
    NoMoreAdverts { node: &'a str, address: &'a str, port: u16, own: &'a str } = "no_adverts", Command {
        text: "{node} does not answer: start its host and haclusterd there; if both run, allow UDP port {port} between {own} and \
               {address} in both directions";
    }
    UnknownNode { vip: &'a str, node: &'a str } = "unknown_node", Command {
        text: "{vip} names the node {node} in prefer or only, but no such member is known: let it join, or run \
               `haclusterd vip set {vip}` with other nodes";
    }
    InStandby { node: &'a str } = "in_standby", Command {
        text: "{node} is in standby and owns no VIP; to undo: haclusterd unstandby";
    }
    ForwardingFails = "forwarding_fails", Command {
        text: "connections hung after a switchover and were reset, because the packets that this node forwarded to the \
               previous owner got no answer; the usual cause is a filter for source addresses (anti-spoofing) in a \
               hypervisor or switch: let the nodes send with any source address, or set finish = \"0s\" for each VIP \
               with `haclusterd settings edit`";
    }
    NoRealtime = "no_realtime", Command {
        text: "the daemon has no real-time priority, so a busy host can delay its adverts: add CAP_SYS_NICE to \
               AmbientCapabilities= in its unit, or ignore this if node.realtime = false is intended";
    }
    NotResident = "not_resident", Command {
        text: "the daemon's memory can be swapped to disk, which can delay its adverts: set LimitMEMLOCK=infinity in its \
               unit or add CAP_IPC_LOCK, or ignore this if node.realtime = false is intended";
    }
    OtherVersion { daemon: &'a str, command: &'a str } = "other_version", Command {
        text: "the daemon has version {daemon}, but this command {command}: run `haclusterd check`, and then restart the \
               daemon, on one node after the other";
    }
    DirectoryUnwritable { dir: &'a Path, error: &'a str } = "directory_unwritable", Command {
        text: "{} cannot be written to ({error}): free space there, or mount it read-write", dir.display();
    }
    ClockUnsynchronized = "clock_unsynchronized", Command {
        text: "this host's clock is not synchronized, so join tokens can appear expired: run chrony or \
               systemd-timesyncd; the owners of VIPs do not depend on the clock";
    }
    FenceSaved { file: &'a str } = "fence_saved", Command {
        text: "{file} has tables of haclusterd, with which the firewall may not load at boot; keep a copy, test \
               the result with `nft -c -f` before you load it, and remove them: \
               sed -i '/^table [a-z0-9]* haclusterd/,/^}}/d' {file}";
    }
    InterfaceMissing { name: &'a str } = "interface_missing", Command {
        text: "interface {name} does not exist: create it, or correct `interface`";
    }
    SmallMtu { name: &'a str, mtu: u32, min: u32 } = "small_mtu", Command {
        text: "{name} has an MTU of {mtu} bytes, but QUIC needs {min}; if its network carries such packets: \
               ip link set {name} mtu {min}";
    }
    NoMulticast { name: &'a str } = "no_multicast", Command {
        text: "{name} has no multicast, which its virtual routers need: ip link set {name} multicast on, or set \
               unicast_peers";
    }
    Ipv6Disabled { name: &'a str } = "ipv6_disabled", Command {
        text: "IPv6 is disabled on {name}, but a VIP there has an IPv6 address: \
               sysctl -w net.ipv6.conf.{name}.disable_ipv6=0";
    }
    StrictReturnPath { name: &'a str, other: &'a str } = "strict_return_path", Command {
        text: "net.ipv4.conf.{name}.rp_filter = 1 drops requests to VIPs on {name} from clients that this host reaches \
               through {other}: sysctl -w net.ipv4.conf.{name}.rp_filter=2";
    }
    ArpIgnored { name: &'a str } = "arp_ignored", Command {
        text: "net.ipv4.conf.{name}.arp_ignore = 8: this host answers no ARP requests, so no client can find a VIP here: \
               sysctl -w net.ipv4.conf.{name}.arp_ignore=1";
    }
    /// `setting`: `all`, or the interface with the address's subnet.
    HiddenOnLo { ip: IpAddr, near: &'a str, setting: &'a str } = "hidden_on_lo", Command {
        text: "{ip} is on lo, and with net.ipv4.conf.{setting}.arp_ignore, this host answers no ARP request for it, so \
               clients on {near} cannot find it; put the address on {near} instead of lo";
    }
    NotAccepted { vip: &'a str, is_keepalived_conf: bool } = "not_accepted", Command {
        text: "{vip}: its master drops all packets for its addresses, which only suits a gateway; if clients connect to \
               them, {}", if is_keepalived_conf { "write `accept` in this instance, and no `no_accept`" } else { "remove accept = false" };
    }
    SubnetElsewhere { ip: IpAddr, name: &'a str, near: &'a str } = "subnet_elsewhere", Command {
        text: "{ip} is on {name}, but its subnet is on {near}, which answers ARP for it; clients there get no \
               announcement after a failover; put the address on {near}";
    }
    SecondInterfaceAnswers { name: &'a str, other: &'a str } = "second_interface_answers", Command {
        text: "{other} is on the same network as {name}, and also answers ARP for its VIPs, so clients may send to \
               {other}, where a firewall or rp_filter can drop their packets: sysctl -w net/ipv4/conf/{other}/arp_ignore=1";
    }
    ProxyArp { name: &'a str } = "proxy_arp", Command {
        text: "net.ipv4.conf.{name}.proxy_arp = 1: this host can answer for a VIP of another node; unless guests or \
               VPN clients depend on that: \
               sysctl -w net.ipv4.conf.{name}.proxy_arp=0";
    }
    ServerLacksVip { vip: &'a str } = "server_lacks_vip", Command {
        text: "this host is a real server for {vip}, but lacks it; so that it answers no ARP for it, first run \
               `sysctl -w net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2`, and then: ip address add {vip} dev lo";
    }
    NoForwarding { setting: &'a str } = "no_forwarding", Command {
        text: "this host does not forward the answers of NAT servers; if its IPv6 routes come from router \
               advertisements, first set accept_ra = 2; then: sysctl -w {setting}=1";
    }
    ServerSilent { server: SocketAddr, remedy: &'a str } = "server_silent", Command {
        text: "clients get no answer from {server}: {remedy}";
    }
    ServerTooFar { ip: IpAddr } = "server_too_far", Command {
        text: "{ip} is in no network of this host, which method dr needs: use tun or nat";
    }
    ServerAnswersArp { ip: IpAddr, vip: &'a str } = "server_answers_arp", Command {
        text: "{ip} answers for {vip}, so clients bypass the load balancer: there, put the address on lo, and run \
               sysctl -w net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2";
    }
}

/// The message on a node that was removed from the cluster.
pub const REMOVED: &str = "this node was removed from the cluster, and the other nodes refuse it; stop its daemon, or \
     run `haclusterd reset` and join it again";
const JOIN_INSTEAD: &str = "; if the other host runs haclusterd too, join its cluster instead: only on the newer host, \
     run `haclusterd reset`, and then the command that `haclusterd token create` prints on the older one";
const RELOAD_NGINX: &str = "sh -c 'nginx -t && nginx -s reload'";
const ADMIT_VRRP: &str = "let VRRP (IP protocol 112, or 51 with AH) pass the firewalls of all hosts";
const DOUBTFUL: &str = "other nodes cannot connect to it, and no client has been served since";
const DIFFERS: &str = "has other VIPs or timers than this node";

fn clear_failures(node: &str) -> String {
    format!("once repaired, run `haclusterd clear-failures {node}`")
}

fn choose_files(node: &str, other: &str) -> String {
    format!(
        "on {node}, compare them with `haclusterd files diff {other}`; then run `haclusterd files push --overwrite` on the host with \
         the right files"
    )
}

fn copy_sites(node: &str) -> String {
    format!(
        "compare the hosts with `haclusterd sites`, and shared files with `haclusterd files diff`; copy the right files to {node}, and \
         there run `{RELOAD_NGINX}`; add a site that belongs to one host to `host_sites` of the check of nginx"
    )
}

fn open_ports(node: &str, ports: &str) -> String {
    format!(
        "let the service on {node} listen on {ports}, or name the VIP's ports: haclusterd vip set VIP --ports PORT,..."
    )
}

fn listen_everywhere(node: &str, socket: SocketAddr, vip: &str) -> String {
    let any = if socket.is_ipv6() { "[::]:" } else { "" };
    format!(
        "on {node}, replace each `listen {socket}` by `listen {any}{}`, and restart nginx; if clients use other ports: haclusterd vip set {vip} --ports PORT,...",
        socket.port()
    )
}

fn find_candidate(vip: &str, in_standby: Option<&str>) -> String {
    match in_standby {
        Some(node) => format!("haclusterd unstandby {node}"),
        None => format!("haclusterd explain {vip}"),
    }
}

fn start_or_reach(start: &str, port: u16) -> String {
    format!("{start}; if it runs, check the network, and open UDP port {port}")
}

fn start_or_remove(node: &str, start: &str, remove: Option<(&str, Removal)>) -> String {
    match remove {
        // In a split pair, each node says this of the other one.
        Some((remove, Removal::PoweredOff)) => {
            format!(
                "on {node}: {start}; if you have checked that it is off, and it is lost for good: {remove}"
            )
        }
        Some((remove, Removal::Plain)) => format!("on {node}: {start}; if it is lost for good: {remove}"),
        None => format!("on {node}: {start}"),
    }
}

/// The command that lets only the `alive` voters vote, or `node` if there are none.
#[must_use]
pub fn recover_command(alive: &[String], node: &str) -> String {
    let keep = if alive.is_empty() { node } else { &alive.join(" --keep ") };
    format!("haclusterd voter recover --keep {keep} --others-powered-off")
}

fn start_voters(absent: &[String], start: &str) -> String {
    if absent.is_empty() {
        return "if no node has just started: haclusterd doctor".into();
    }
    format!("on {}: {start}", absent.join(", "))
}
