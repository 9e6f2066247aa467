//! `haclusterd simulate`: shows which node would own each VIP if some nodes were down.

use crate::cli::output::print::{self, Output};
use crate::cli::output::table::{self, Cell, Tone};
use crate::cli::{ANSWER_TIMEOUT, ask};
use crate::io::api::control;
use haclusterd_proto::control::{Forecast, Request, Response};
use std::path::Path;

const HEADER: [&str; 3] = ["VIP", "NOW", "THEN"];

/// Exit code if a VIP would have no owner.
pub(in crate::cli) const UNOWNED: u8 = 2;

/// Show which node would own each VIP if some nodes were down. Changes nothing.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example: haclusterd simulate --down lb1 --down lb2

Exit codes:
  0  each VIP would have an owner
  1  there is no such node
  2  a VIP would have no owner
  3  the daemon does not answer")]
pub(in crate::cli) struct Args {
    /// Name of a node that is assumed to be down; repeat for more nodes
    #[arg(long, value_name = "NODE", add = crate::cli::complete::nodes())]
    down: Vec<String>,
    /// Format: table or json
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT", hide_possible_values = true)]
    output: Output,
}

pub(in crate::cli) fn run(args: &Args, socket: &Path) -> u8 {
    let forecast = match forecast(args.down.clone(), socket) {
        Ok(forecast) => forecast,
        Err(code) => return code,
    };
    print::text(&match args.output {
        Output::Json => print::json(&forecast),
        _ => render(&args.down, &forecast),
    });
    warn_of_lacks(socket);
    if forecast.vips.iter().any(|vip| vip.new_owner.is_none()) { UNOWNED } else { 0 }
}

/// The state without these nodes. Fails like [`ask::request`].
pub(in crate::cli) fn forecast(down: Vec<String>, socket: &Path) -> Result<Forecast, u8> {
    ask::request(socket, &Request::Forecast { down }, ANSWER_TIMEOUT, |response| match response {
        Response::Forecast(forecast) => Some(forecast),
        _ => None,
    })
}

/// Prints the nodes that lack sites. They count as serving in a forecast.
fn warn_of_lacks(socket: &Path) {
    let Ok(snapshot) = control::snapshot(socket, ANSWER_TIMEOUT) else { return };
    for member in snapshot.members.iter().filter(|member| member.lacks_sites()) {
        print::error(&format!(
            "warning: {} lacks sites; see `haclusterd sites`",
            table::printable(&member.name)
        ));
    }
}

/// Why the node must not be stopped. `None`: no VIP would lose its owner, or the daemon does not say.
pub(in crate::cli) fn outage_without(name: &str, socket: &Path) -> Option<String> {
    match control::ask(socket, &Request::Forecast { down: vec![name.into()] }, ANSWER_TIMEOUT) {
        Ok(Response::Forecast(forecast)) => outage(name, &forecast),
        _ => None,
    }
}

/// Prints why the node must not be stopped, and returns true if there is a reason. `None` stands for this node.
pub(in crate::cli) fn warn_of_outage(node: Option<&str>, socket: &Path) -> bool {
    let own = || control::snapshot(socket, ANSWER_TIMEOUT).ok().map(|snapshot| snapshot.node);
    let warning = node.map(str::to_owned).or_else(own).and_then(|name| outage_without(&name, socket));
    warning.inspect(|warning| print::error(&table::printable(warning))).is_some()
}

/// Why the node must not be stopped, according to the forecast without it.
pub(in crate::cli) fn outage(name: &str, forecast: &Forecast) -> Option<String> {
    let Forecast { voters, needed, vips, safe_to_stop: false } = forecast else { return None };
    let mut lost = vips.iter().filter(|vip| vip.owner.is_some() && vip.new_owner.is_none());
    let first = &lost.next()?.name;
    let vips = match lost.count() {
        0 => first.clone(),
        more => format!("{first} and {more} more"),
    };
    let why = if voters < needed {
        format!("too few voters would be left for a majority ({voters}, needed: {needed})")
    } else {
        "no other node could take over".into()
    };
    Some(format!(
        "WARNING: DO NOT STOP {name}: without it, {vips} would have no owner, because {why}; see \
         `haclusterd status` and `haclusterd explain {first}`"
    ))
}

fn render(down: &[String], forecast: &Forecast) -> String {
    let Forecast { voters, needed, vips, safe_to_stop } = forecast;
    if vips.is_empty() {
        return "no forecast: there is no VIP, and VRRP does not show backups outside the cluster\n".into();
    }
    let down = if down.is_empty() { "none".to_owned() } else { down.join(", ") };
    let result = if voters >= needed { "" } else { " (too few, so no VIP has an owner)" };
    let note = match *safe_to_stop && voters < needed {
        true => {
            "That is the result of a crash. A clean stop or reboot is safe: the daemon first gives up its vote.\n"
        }
        false => "",
    };
    let mut rows = vec![HEADER.iter().map(Cell::from).collect()];
    rows.extend(vips.iter().map(|vip| {
        let tone = if vip.new_owner.is_some() { Tone::Good } else { Tone::Bad };
        vec![
            (&vip.name).into(),
            vip.owner.clone().unwrap_or_default().into(),
            Cell::new(vip.new_owner.as_deref().unwrap_or("none"), tone),
        ]
    }));
    format!("nodes down: {down}; voters left: {voters}, needed: {needed}{result}\n")
        + &table::render(&rows)
        + note
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::output::table::plain;
    use haclusterd_proto::control::VipForecast;

    #[test]
    fn the_new_owner_of_each_vip_is_shown() {
        let vip = |new_owner: Option<&str>| VipForecast {
            name: "web".into(),
            owner: Some("lb1".into()),
            new_owner: new_owner.map(str::to_owned),
        };
        let forecast = |voters, new_owner| Forecast {
            voters,
            needed: 2,
            safe_to_stop: false,
            vips: vec![vip(new_owner)],
        };
        assert_eq!(
            plain(&render(&["lb1".into()], &forecast(2, Some("lb2")))),
            "nodes down: lb1; voters left: 2, needed: 2\nVIP  NOW  THEN\nweb  lb1  lb2\n"
        );
        assert_eq!(
            plain(&render(&["lb1".into(), "lb2".into()], &forecast(1, None))),
            "nodes down: lb1, lb2; voters left: 1, needed: 2 (too few, so no VIP has an owner)\n\
             VIP  NOW  THEN\nweb  lb1  none\n"
        );
    }
}
