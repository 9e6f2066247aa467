//! Keeps the clusters and scripts of earlier releases working.
//!
//! - Their clusters have no cluster settings until a command makes some. Until then, each node uses only its file.
//! - Once there were settings, they ignored the files. So the file as it is found after an upgrade proposes nothing.
//! - They ran notify programs that the settings name. A node goes on running those that it has run before.
//! - A `[[vip]]` in a file has replaced the interfaces of the settings, even if it names none. That stays for those VIPs.

use crate::config::hooks::Notify;
use crate::config::{self, Address, Config, ParsedSettings, Vip};
use crate::io::cluster::state::applied::Applied;
use haclusterd_proto::Role;
use haclusterd_proto::settings::Settings;

/// Offered to a joining node instead of the shared tables, if it must copy them from the cluster settings.
pub(crate) const COPY: &str = "# [cluster] and [[vip]] are in the cluster settings.\n";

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Source;
    use crate::daemon::settings::Reader;

    const FILE: &str = "[node]\nname = 'lb1'\nlisten = '10.0.0.11'\ninterface = 'eth0'\n";

    fn settings(program: &str) -> Settings {
        Settings {
            version: 1,
            text: format!("[[vip]]\naddresses = ['10.0.0.9']\nnotify_master = ['{program}']\n"),
        }
    }

    #[test]
    fn upgrade_moves_no_vip_to_another_interface() {
        let file = format!("{FILE}[[vip]]\naddresses = ['10.0.0.9']\n");
        let with = |keys: &str| Settings { version: 1, text: format!("[[vip]]\n{keys}") };
        for keys in ["addresses = ['10.0.0.9 dev eth1']", "addresses = ['10.0.0.9']\ninterface = 'eth1'"] {
            let reader = Reader::new(Source::Toml("h.toml".into()), &as_found(&file, Some(&with(keys))));
            let interface = |keys: &str| {
                let vip = &reader.parse(&file, Some(&with(keys))).unwrap().0.vips[0];
                vip.link_of(&vip.addresses[0]).unwrap().to_owned()
            };
            assert_eq!([interface(keys), interface(&keys.replace("eth1", "eth2"))], ["eth0", "eth2"]);
        }
    }

    #[test]
    fn only_programs_from_before_the_upgrade_run() {
        let (old, new) = (settings("/etc/master.sh"), settings("/bin/sh"));
        let runs = |applied: &Applied, settings: &Settings| {
            let (config, _) =
                Reader::new(Source::Toml("h.toml".into()), applied).parse(FILE, Some(settings)).unwrap();
            assert_eq!(config.lacks.is_empty(), config.vips[0].notify.master.is_some());
            config.lacks.is_empty()
        };
        let upgraded = as_found(FILE, Some(&old));
        assert_eq!(
            [runs(&upgraded, &old), runs(&upgraded, &new), runs(&Applied::default(), &old)],
            [true, false, false]
        );
        let [old, new] = [&old, &new].map(|settings| ParsedSettings::parse(settings).unwrap());
        assert!(refuse_new_programs(Some(&old), &old).is_ok());
        assert!(refuse_new_programs(Some(&old), &new).is_err());
    }
}
