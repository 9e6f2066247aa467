//! Fills the model from the statements. What keepalived rejects is reported and left out, as in keepalived.

mod address;
mod global;
mod instance;
mod routing;
mod tracking;

use crate::bfd;
use crate::finding::{Findings, Kind};
use crate::grammar::{GROUP, INSTEAD_OF_BFD, Level, ROOT, check_block, report_untranslated};
use crate::lvs;
use crate::model::{Group, Model, Notify, Target};
use crate::tree::Statement;
use crate::value::{boolean, command, invalid};
use std::collections::BTreeSet;

/// Reads the whole file.
pub(crate) fn model(mut statements: Vec<Statement>, findings: &mut Findings) -> Model {
    let mut model = Model::default();
    routing::add_rule_priorities(&mut statements, findings);
    for statement in &statements {
        // keepalived accepts a virtual server without a block.
        let needs_block = statement.key != "virtual_server" || statement.body.is_some();
        match statement.key.as_str() {
            _ if !ROOT.keywords.contains(&statement.key.as_str()) => {
                model.comments.extend(statement.comments.iter().cloned());
                report_untranslated(&ROOT, statement, findings);
                // Any other block in these belongs to the file. It is here because a } is missing above it.
                let inner = statement.inner().iter();
                for inner in inner.filter(|inner| !matches!(inner.key.as_str(), "group" | "interfaces")) {
                    check_block(inner, false, findings);
                }
            }
            _ if !check_block(statement, needs_block, findings) => {}
            "global_defs" => global::read(&mut model.global, statement, findings),
            "vrrp_instance" => instance::read(&mut model, statement, findings),
            "vrrp_sync_group" => group(&mut model, statement, findings),
            "virtual_server" => {
                model.virtual_servers.extend(lvs::server(statement, findings));
                model.comments.extend(all_comments(statement));
            }
            "virtual_server_group" => {
                model.server_groups.extend(lvs::group(statement, findings));
                model.comments.extend(all_comments(statement));
            }
            "bfd_instance" => {
                bfd::check(statement, findings);
                model.bfd_instances.extend(name(statement, findings).map(str::to_owned));
                findings.add(
                    Kind::Missing,
                    &statement.at,
                    "a bfd_instance has no equivalent",
                    INSTEAD_OF_BFD,
                );
            }
            "static_ipaddress" => {
                model
                    .static_addresses
                    .extend(statement.inner().iter().filter_map(|line| address::read(line, findings)));
            }
            "static_routes" => {
                model
                    .static_routes
                    .extend(statement.inner().iter().filter_map(|line| routing::route(line, findings)));
            }
            "static_rules" => {
                model
                    .static_rules
                    .extend(statement.inner().iter().filter_map(|line| routing::rule(line, findings)));
            }
            _ => tracking::tracker(&mut model, statement, findings),
        }
    }
    check_track_groups(&statements, findings);
    check_references(&mut model, findings);
    model
}

/// The comments of a statement and of everything in its block.
fn all_comments(statement: &Statement) -> Vec<String> {
    let inner = statement.inner().iter().flat_map(all_comments);
    statement.comments.iter().cloned().chain(inner).collect()
}

/// The name of a block. `None`: it is missing, which is reported.
fn name<'s>(statement: &'s Statement, findings: &mut Findings) -> Option<&'s str> {
    if statement.arg(0).is_none() {
        let what = format!("{} has no name", statement.key);
        // Without the name of another block, keepalived does not start.
        let is_ignored = matches!(statement.key.as_str(), "vrrp_instance" | "vrrp_sync_group");
        let kind = if is_ignored { Kind::Invalid } else { Kind::Fatal };
        findings.add(kind, &statement.at, what, "write one after it, or remove the block");
    }
    statement.arg(0)
}

/// The name of an instance or a sync group. `None`: it is missing or has several words, which is reported.
fn single_name<'s>(statement: &'s Statement, findings: &mut Findings) -> Option<&'s str> {
    if let Some(second) = statement.arg(1) {
        let what = format!("the name of a {} must be one word, but {second} follows", statement.key);
        let remedy = "join the words, or put them in quotes; keepalived ignores the block";
        invalid(findings, statement, what, remedy);
        return None;
    }
    name(statement, findings)
}

/// Checks that each `track_group` has a name, and that static addresses, routes and rules only name one above them.
fn check_track_groups(statements: &[Statement], findings: &mut Findings) {
    let mut names = BTreeSet::new();
    for statement in statements {
        match (statement.key.as_str(), statement.arg(0)) {
            ("track_group", Some(name)) => _ = names.insert(name),
            ("track_group", None) => {
                invalid(
                    findings,
                    statement,
                    "track_group has no name",
                    "write one after it, or remove the block",
                );
            }
            ("static_ipaddress" | "static_routes" | "static_rules", _) => {
                for line in statement.inner() {
                    if let Some(at) = line.args.iter().position(|word| word.text == "track_group")
                        && let Some(name) = line.arg(at + 1)
                        && !names.contains(name)
                    {
                        let what = format!("track_group {name} is not defined above");
                        invalid(findings, line, what, "correct the name, or remove both words");
                    }
                }
            }
            _ => {}
        }
    }
}

/// Checks names that refer to other blocks, and removes invalid members from sync groups.
fn check_references(model: &mut Model, findings: &mut Findings) {
    for server in &model.virtual_servers {
        let Target::Group(name) = &server.target else { continue };
        let group = model.server_groups.iter().find(|group| group.name == *name);
        let differs = |port: &u16| *port == 0 || server.real_servers.iter().any(|real| real.port != *port);
        if let Some(port) = group.and_then(|group| lvs::ports(group).find(differs)) {
            lvs::check_ports(server, port, findings);
        }
    }
    let Model { groups, instances, .. } = model;
    for group in groups.iter_mut() {
        group.members.retain(|(at, name)| {
            let known = instances.iter().any(|instance| instance.name == *name);
            if !known {
                let what = format!("the sync group {} names an unknown instance {name}", group.name);
                findings.add(Kind::Invalid, at, what, "correct or remove the name; it is ignored");
            }
            known
        });
    }
    for at in 0..groups.len() {
        let (before, rest) = groups.split_at_mut(at);
        let Some(group) = rest.first_mut() else { continue };
        let mut own_members = BTreeSet::new();
        group.members.retain(|(at, name)| {
            let is_repeated = !own_members.insert(name.clone())
                || before.iter().any(|other| other.members.iter().any(|(_, member)| member == name));
            if is_repeated {
                let what = format!("{name} is already in a sync group");
                findings.add(Kind::Invalid, at, what, "an instance can be in only one group");
            }
            !is_repeated
        });
        let (what, remedy) = match group.members.len() {
            0 => ("no instance", "name its instances, or remove it; it is left out"),
            1 => ("only one instance", "name the others; what it tracks and notifies still applies"),
            _ => continue,
        };
        let what = format!("the sync group {} has {what}", group.name);
        findings.add(Kind::Invalid, &group.at, what, remedy);
    }
}

fn group(model: &mut Model, statement: &Statement, findings: &mut Findings) {
    let Some(name) = single_name(statement, findings) else { return };
    if model.groups.iter().any(|group| group.name == name) {
        let what = format!("there is already a sync group {name}");
        return invalid(findings, statement, what, "choose another name; keepalived ignores this group");
    }
    let (at, comments) = (statement.at.clone(), all_comments(statement));
    let mut group = Group { at, comments, name: name.to_owned(), ..Group::default() };
    for inner in statement.inner() {
        match inner.key.as_str() {
            "group" if check_block(inner, true, findings) => {
                for member in inner.inner() {
                    let names = std::iter::once(member.key.as_str())
                        .chain(member.args.iter().map(|word| &*word.text));
                    group.members.extend(names.map(|name| (member.at.clone(), name.to_owned())));
                }
            }
            "group" => {}
            "track_bfd" => {
                tracking::track_bfd(&model.bfd_instances, &GROUP, inner, findings);
            }
            "sync_group_tracking_weight" => group.keeps_weights = true,
            "track_interface" | "track_script" | "track_file" | "track_process" => {
                tracking::read_tracks(&mut group.tracks, &model.trackers, inner, findings);
            }
            _ => notify(&mut group.notify, &GROUP, inner, findings),
        }
    }
    model.groups.push(group);
}

/// Reads a `notify…` keyword of an instance or a group. Reports keywords that are not translated.
fn notify(notify: &mut Notify, level: &Level, statement: &Statement, findings: &mut Findings) {
    let programs = ["notify_master", "notify_backup", "notify_fault", "notify_stop", "notify"];
    match programs.into_iter().find(|key| *key == statement.key) {
        Some(key) => notify.programs.extend(command(findings, statement).map(|command| (key, command))),
        None if statement.key == "smtp_alert" => {
            notify.smtp_alert = boolean(findings, statement).or(notify.smtp_alert);
        }
        None => report_untranslated(level, statement, findings),
    }
}
