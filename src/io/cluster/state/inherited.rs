//! The field `inherited` of `applied.json`: keeps in force what releases up to 0.1.1 have read differently in the cluster settings.
//!
//! - Once there were settings, they ignored the files. So the file as it is found after an upgrade proposes nothing.
//! - They ran notify programs that the settings name. A node goes on running those that it has run before.
//! - A `[[vip]]` in a file has replaced the interfaces of the settings, even if it names none. That stays for those VIPs.

use super::applied::Applied;
use crate::config::hooks::Notify;
use crate::config::{self, Address, Config, ParsedSettings, Vip};
use haclusterd_proto::Role;
use haclusterd_proto::settings::Settings;

/// The record for a file of which it is not known what was applied. `settings`: those that an earlier release has used.
pub(crate) fn as_found(file: &str, settings: Option<&Settings>) -> Applied {
    let is_read_differently = |vip: &Vip| programs(vip).is_some() || is_placed(vip);
    let inherited = settings.filter(|settings| vips_of(&settings.text).iter().any(is_read_differently));
    let inherited = inherited.map(|settings| settings.text.clone()).unwrap_or_default();
    Applied { inherited, ..Applied::default() }.after(file)
}

/// The VIPs of a file or of cluster settings. Empty if they have mistakes.
pub(crate) fn vips_of(text: &str) -> Vec<Vip> {
    config::cluster_and_vips(text, "".as_ref()).map(|(_, vips)| vips).unwrap_or_default()
}

fn programs(vip: &Vip) -> Option<Notify> {
    Some(Notify { alert: false, ..vip.notify.clone() }).filter(|notify| *notify != Notify::default())
}

fn is_placed(vip: &Vip) -> bool {
    !vip.announce.is_routed() && (vip.has_own_interface || vip.addresses.iter().any(Address::is_placed))
}

/// Ignores where the `inherited` settings put a VIP that the file has too, until the settings put it elsewhere.
pub(crate) fn keep_interfaces(config: &mut Config, inherited: &[Vip], file: &str) {
    if !inherited.iter().any(is_placed) {
        return;
    }
    let own = vips_of(file);
    for old in inherited.iter().filter(|old| is_placed(old)) {
        let vip = config.vips.iter_mut().find(|vip| vip.id == old.id);
        let Some((vip, own)) = vip.zip(own.iter().find(|own| own.id == old.id)) else { continue };
        if old.has_own_interface && vip.interface == old.interface && !own.has_own_interface {
            vip.interface = config.node.interface.clone().or(vip.interface.take());
        }
        for address in vip.addresses.iter_mut().filter(|address| old.addresses.contains(address)) {
            if let Some(own) = own.addresses.iter().find(|own| own.net == address.net) {
                address.clone_from(own);
            }
        }
    }
}

/// Lets those notify programs of the settings run that are in `inherited`, and warns of the others.
pub(crate) fn allow_programs(config: &mut Config, inherited: &[Vip]) {
    let Config { withheld, vips, lacks, node, .. } = config;
    withheld.retain(|(id, notify)| {
        let Some(vip) = vips.iter_mut().find(|vip| vip.id == *id) else { return false };
        let is_allowed = inherited.iter().any(|old| programs(old).as_ref() == Some(notify));
        if is_allowed {
            vip.notify = Notify { alert: vip.notify.alert, ..notify.clone() };
        } else if node.role == Role::Member {
            lacks.push(format!(
                "the notify programs of {} in the cluster settings do not run; move them to a [[vip]] with the same \
                 addresses in the node's file",
                vip.name
            ));
        }
        !is_allowed
    });
}

/// Refuses settings with notify programs that the `present` ones lack.
pub(crate) fn refuse_new_programs(
    present: Option<&ParsedSettings<'_>>,
    next: &ParsedSettings<'_>,
) -> Result<(), String> {
    // Mistakes are reported when the settings are combined with the node's file.
    let Ok((_, vips)) = next.cluster_and_vips() else { return Ok(()) };
    if vips.iter().all(|vip| programs(vip).is_none()) {
        return Ok(());
    }

    let mut known = Vec::new();
    if let Some(Ok((_, present))) = present.map(ParsedSettings::cluster_and_vips) {
        known.extend(present.iter().filter_map(programs));
    }
    if vips.iter().filter_map(programs).all(|notify| known.contains(&notify)) {
        return Ok(());
    }
    Err("vip.notify…: belongs to one host; write it into a [[vip]] with the same addresses in each node's file, or use a \
         [[hook]]"
        .into())
}
