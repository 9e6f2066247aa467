//! The options of `haclusterd vip add` and `vip set` that say which nodes may own a VIP.

use crate::cli::output::print;
use crate::cli::{ANSWER_TIMEOUT, ask, complete, config_parser, fail};
use crate::config::{self, Placement};
use crate::engine::health::Track;
use crate::io::api::control;
use haclusterd_proto::Role;
use haclusterd_proto::control::{Member, MemberState, Request, Response};
use std::collections::BTreeSet;
use std::path::Path;

#[derive(Debug, clap::Args)]
#[group(id = "placement")]
pub(in crate::cli) struct Args {
    /// Apply only this check to the VIP; repeat for more [default: all, except roles]
    #[arg(long = "check", value_name = "CHECK", value_delimiter = ',', add = complete::checks())]
    checks: Vec<String>,
    /// Apply no check to the VIP
    #[arg(long, conflicts_with = "checks")]
    no_checks: bool,
    /// Let only a node on which this check passes own the VIP, such as a database's primary
    #[arg(long, value_name = "CHECK", add = complete::checks())]
    role: Option<String>,
    #[command(flatten)]
    ports: Ports,
    /// Order of preference, the best node first; it ranks before priorities
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', add = complete::nodes())]
    #[arg(value_parser = config_parser(config::name))]
    prefer: Vec<String>,
    /// Let no other node own the VIP
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', add = complete::nodes())]
    #[arg(value_parser = config_parser(config::name))]
    only: Vec<String>,
}

#[derive(Debug, clap::Args)]
#[group(id = "port_options")]
pub(in crate::cli) struct Ports {
    /// TCP ports on which a node must listen [default: those of 80 and 443 that the owner has]
    #[arg(long, value_name = "PORT,...", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..))]
    ports: Vec<u16>,
    /// Require no open port, and test none
    #[arg(long, conflicts_with = "ports")]
    no_ports: bool,
}

impl Ports {
    /// The value of the key `ports`.
    pub(crate) fn key(&self) -> Option<BTreeSet<u16>> {
        (self.no_ports || !self.ports.is_empty()).then(|| self.ports.iter().copied().collect())
    }
}

impl Args {
    /// The keys that the options set.
    pub(crate) fn placement(&self) -> Placement {
        let track = |name: &String| Track { check: name.clone(), weight: None, reverse: None };
        let names_checks = self.no_checks || !self.checks.is_empty();
        Placement {
            checks: names_checks.then(|| self.checks.iter().map(track).collect()),
            role: self.role.clone(),
            ports: self.ports.key(),
            prefer: self.prefer.clone(),
            only: self.only.clone(),
        }
    }
}

/// Looks for the named checks on the nodes that could own the VIP. Warns of nodes that lack one.
///
/// # Errors
/// Prints the reason and returns the exit code if no node has a check, unless `force` is set.
pub(in crate::cli) fn find_checks(placement: &Placement, force: bool, socket: &Path) -> Result<(), u8> {
    if placement.named_checks().next().is_none() {
        return Ok(());
    }
    let mut members = ask::snapshot(socket, None)?.members;
    members.retain(|member| member.role == Role::Member && member.state != MemberState::Left);
    let has = |member: &Member, name: &String| member.checks.iter().any(|check| check.name == *name);
    for member in members.iter_mut().filter(|member| member.state == MemberState::Alive) {
        // A node may have been reloaded a moment ago, so that its record has not arrived yet.
        if !placement.named_checks().all(|name| has(member, name))
            && let Some(own) = own_report(&member.name, socket)
        {
            member.checks = own.checks;
        }
    }
    for name in placement.named_checks() {
        if !force && !members.iter().any(|member| has(member, name)) {
            let known = members.iter().flat_map(|member| &member.checks).map(|check| check.name.as_str());
            let known = Vec::from_iter(known.collect::<BTreeSet<_>>()).join(", ");
            let known = if known.is_empty() { known } else { format!("; the checks are: {known}") };
            return Err(fail(&format!(
                "no member has a check {name}: add a [[check]] with name = {name:?} with `haclusterd settings edit`, \
                 or use --force to add it later{known}"
            )));
        }
        let lacking = members.iter().filter(|member| placement.allows(&member.name) && !has(member, name));
        let lacking: Vec<&str> = lacking.map(|member| member.name.as_str()).collect();
        if !lacking.is_empty() {
            print::error(&format!(
                "warning: there is no check {name} on {}, so it is treated as failed there: add it, or name the other \
                 nodes with --only",
                lacking.join(", ")
            ));
        }
    }
    Ok(())
}

/// What a node reports about itself. `None`: it does not answer.
fn own_report(node: &str, socket: &Path) -> Option<Member> {
    match control::ask(socket, &ask::on(Some(node), Request::Snapshot), ANSWER_TIMEOUT) {
        Ok(Response::Snapshot(snapshot)) => snapshot.members.into_iter().find(|member| member.is_self),
        _ => None,
    }
}

/// After a VIP has got its own checks: points out a VIP that they move too, because all checks apply to it.
pub(in crate::cli) fn note_other_vips(placement: &Placement, socket: &Path) {
    let Some(track) = placement.checks.iter().flatten().next() else { return };
    let Ok(snapshot) = control::snapshot(socket, ANSWER_TIMEOUT) else { return };
    if snapshot.cluster.roles.contains(&track.check) {
        return;
    }
    if let Some(vip) =
        snapshot.vips.iter().find(|vip| vip.checks.is_none() && vip.role.is_none() && vip.term > 0)
    {
        print::text(&format!(
            "note: all checks apply to {0}, also {1}; to choose them: haclusterd vip set {0} --check CHECK\n",
            vip.name, track.check
        ));
    }
}
