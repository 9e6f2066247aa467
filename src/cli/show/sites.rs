//! `haclusterd sites`: each site of nginx on each host.

use crate::cli::output::print::{self, Output, SnapshotArgs};
use crate::cli::output::table::{self, Cell, Tone};
use crate::cli::{ANSWER_TIMEOUT, ask};
use crate::io::sys::clock;
use haclusterd_proto::Role;
use haclusterd_proto::control::{Health, Member, MemberState, Request, Response, Snapshot};
use haclusterd_proto::sites::{MemberSites, SiteCell, SiteRow, SiteState, SiteTable};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::Path;

const DAY: i64 = 86_400;

/// Show each site of nginx on each host, and which hosts are behind.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Differences come first. A site with TLS shows the days that its certificate has
left. `missing` marks a site that a VIP needs, and `-` one that it does not.

Example: haclusterd sites -o json

Exit codes:
  0  done
  3  the daemon does not answer")]
pub(crate) struct Args {
    #[command(flatten)]
    snapshot: SnapshotArgs,
}

pub(in crate::cli) fn run(args: &Args, socket: &Path) -> u8 {
    let ask = || -> Result<String, u8> {
        let snapshot = ask::snapshot(socket, None)?;
        let table = ask::request(socket, &Request::Sites, ANSWER_TIMEOUT, |response| match response {
            Response::Sites(table) => Some(table),
            _ => None,
        })?;
        Ok(match args.snapshot.output {
            Output::Json => json(&snapshot, &table),
            Output::Table | Output::Wide => render(&snapshot, &table, clock::wall()),
        })
    };
    // The error is already printed.
    args.snapshot.watch(|| ask().map_err(|_| ""));
    ask().inspect(|text| print::text(text)).err().unwrap_or(0)
}

/// The members that could own VIPs.
fn hosts(snapshot: &Snapshot) -> impl Iterator<Item = &Member> {
    snapshot.members.iter().filter(|member| member.role == Role::Member && member.state != MemberState::Left)
}

pub(in crate::cli) fn json(snapshot: &Snapshot, table: &SiteTable) -> String {
    #[derive(Serialize)]
    struct Sites<'a> {
        hosts: BTreeMap<&'a str, Option<&'a MemberSites>>,
        sites: &'a [SiteRow],
    }
    let hosts = hosts(snapshot).map(|member| (member.name.as_str(), member.sites.as_ref())).collect();
    print::snapshot_json(snapshot, Sites { hosts, sites: &table.sites })
}

/// `now`: seconds since 1970.
fn render(snapshot: &Snapshot, table: &SiteTable, now: i64) -> String {
    let mut text = String::new();
    for Member { name, state, sites, health, reason, .. } in hosts(snapshot) {
        let name = table::printable(name);
        match sites {
            None => {
                text += &format!(
                    "{name} has not listed its sites; that needs a check of an nginx that runs on the host itself\n"
                )
            }
            Some(sites) if !sites.behind.is_empty() => {
                let ahead = table::printable(&sites.behind.join(", "));
                text += &(table::paint(&format!("{name} is behind {ahead}"), Tone::Warn) + "\n");
            }
            Some(_) => {}
        }
        if sites.is_some() && *state == MemberState::Failed {
            text += &format!("{name} does not answer, so its last list is shown\n");
        } else if sites.is_some() && *health == Health::Failed {
            let line =
                format!("{name} fails a check, so it may not serve its sites: {}", table::printable(reason));
            text += &(table::paint(&line, Tone::Bad) + "\n");
        }
    }
    if table.sites.is_empty() {
        return text + "no host has a site on a VIP\n";
    }

    let mut rows =
        vec![["SITE"].into_iter().chain(table.hosts.iter().map(String::as_str)).map(Cell::from).collect()];
    for SiteRow { site, hosts } in &table.sites {
        let cells = table.hosts.iter().map(|host| hosts.get(host).map_or(Cell::blank(), |it| cell(*it, now)));
        rows.push([site.into()].into_iter().chain(cells).collect());
    }
    text + &table::render(&rows)
}

fn cell(SiteCell { state, expires }: SiteCell, now: i64) -> Cell {
    match (state, expires.map(|at| at.saturating_sub(now) / DAY)) {
        (SiteState::Ok, Some(1)) => Cell::new("1 day", Tone::Good),
        (SiteState::Ok, Some(days)) => Cell::new(format!("{days} days"), Tone::Good),
        (SiteState::Ok, None) => Cell::new("ok", Tone::Good),
        (SiteState::Absent, _) => "".into(),
        _ => Cell::new(state.to_string(), Tone::Bad),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::sample;

    #[test]
    fn host_with_a_failed_check_is_named_above_its_sites() {
        let (mut snapshot, table) = sample::sites();
        (snapshot.members[1].health, snapshot.members[1].reason) =
            (Health::Failed, "nginx is not running".into());

        let text = table::plain(&render(&snapshot, &table, sample::SITES_AT));
        assert!(
            text.starts_with("lb2 fails a check, so it may not serve its sites: nginx is not running\n"),
            "{text}"
        );
    }

    #[test]
    fn documentation_shows_the_real_output() {
        let (snapshot, table) = sample::sites();
        let text = table::plain(&render(&snapshot, &table, sample::SITES_AT));
        assert!(include_str!("../../../docs/reference/sites.md").contains(&text), "{text}");
    }
}
