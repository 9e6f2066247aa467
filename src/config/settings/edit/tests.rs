use super::*;

const WEB: &str = "[[vip]]\nname = 'web'\naddresses = ['10.0.0.100/24']\n";
const API: &str = "[[vip]]\nname = 'api'\naddresses = ['10.0.0.101/24']\n";

fn shared(text: &str) -> Shared {
    Shared::of_settings(text).unwrap()
}

/// The old file goes through the form in which a node stores it.
fn merge(old: &str, new: &str, settings: &str) -> Result<Merged, String> {
    Edit::new(&Shared::extract(old), &Shared::only_for_host(old), new, Path::new("h.toml"))
        .unwrap()
        .merge(&ParsedSettings::of_text(settings).unwrap())
}

/// Asserts that the edit gives settings with the values of `expected`.
#[track_caller]
fn assert_gives(old: &str, new: &str, settings: &str, expected: &str) {
    let text = merge(old, new, settings).unwrap().text.expect("the settings change");
    let values = |text| {
        let (cluster, vips) = crate::config::cluster_and_vips(text, "s".as_ref()).unwrap();
        cluster.to_toml() + &vips.iter().map(crate::config::settings::write::shared_vip).collect::<String>()
    };
    assert_eq!(values(&text), values(expected));
}

#[test]
fn only_what_has_changed_in_the_file_is_proposed() {
    let settings = format!("# ours\n{WEB}preempt_delay = '5s'\n{API}");
    let new = format!("{WEB}preempt = false\n");
    assert_gives(WEB, &new, &settings, &format!("{new}preempt_delay = '5s'\n{API}"));
    let merged = merge(WEB, &new, &settings).unwrap();
    assert_eq!(merged.changes, ["vip web: preempt = false"]);
    assert!(merged.text.unwrap().starts_with("# ours\n"));
}

#[test]
fn spelling_and_keys_of_one_host_are_no_edit() {
    let old = format!("[cluster]\nprofile = 'lan'\n{WEB}finish = '60s'\n");
    let new = format!(
        "{WEB}finish = '1m'\ninterface = 'eth1'\nnotify = ['/bin/a']\npriority = 9\n\
         [cluster]\nlease = '500MS'\nadvert_interval = '50ms'\n"
    );
    let merged = merge(&old, &new, &format!("[cluster]\nprofile = 'wan'\n{API}")).unwrap();
    assert_eq!((merged.text, merged.kept), (None, Vec::new()));
}

#[test]
fn value_that_is_in_force_is_no_conflict() {
    let new = format!("{WEB}preempt = false\n{API}");
    assert_eq!(merge(WEB, &new, &new).unwrap().text, None);
    assert_eq!(merge(&new, WEB, WEB).unwrap().text, None);
    assert_eq!(merge("", WEB, &new).unwrap().text, None, "a key that the file lacks is no wish");
}

#[test]
fn conflict_names_both_values() {
    let with = |delay: &str| format!("{WEB}preempt_delay = '{delay}'\n");
    for old in [with("1s"), WEB.into(), String::new()] {
        let error = merge(&old, &with("5s"), &with("9s")).unwrap_err();
        assert!(error.starts_with("h.toml:4: vip web: preempt_delay is \"5s\" in this file, but"), "{error}");
        assert!(error.contains("\"9s\""), "{error}");
    }
}

#[test]
fn default_that_is_newly_written_is_not_ignored() {
    let error =
        merge(WEB, &format!("{WEB}preempt = true\n"), &format!("{WEB}preempt = false\n")).unwrap_err();
    assert!(error.contains("preempt is true in this file, but the cluster settings were changed to false"));
}

#[test]
fn removed_key_gets_its_default_unless_it_was_out_of_date() {
    let with = |delay: &str| format!("{WEB}preempt_delay = '{delay}'\n");
    assert_gives(&with("5s"), WEB, &with("5s"), WEB);
    let merged = merge(&with("5s"), WEB, &with("9s")).unwrap();
    assert_eq!((merged.text, merged.kept.len()), (None, 1));
}

#[test]
fn timers_replace_the_profile() {
    let with = |keys: &str| format!("[cluster]\n{keys}\n{WEB}");
    let (lan, longer) = (with("profile = 'lan'"), with("advert_interval = '50ms'\nlease = '1s'"));
    assert_gives(&lan, &longer, &lan, &longer);
    assert_gives(WEB, &with("profile = 'wan'"), WEB, &with("profile = 'wan'"));
}

#[test]
fn vips_are_added_removed_renamed_and_renumbered() {
    let both = format!("{WEB}{API}");
    assert_gives(WEB, &both, WEB, &both);
    assert_gives(&both, API, &both, API);
    assert_gives(WEB, &WEB.replace("web", "www"), &both, &both.replace("web", "www"));
    let with_delay = format!("{WEB}preempt_delay = '5s'\n");
    assert_gives(WEB, &WEB.replace("100", "200"), &with_delay, &with_delay.replace("100", "200"));
    let unnamed = WEB.replace("name = 'web'\n", "");
    assert_gives(&unnamed, &unnamed.replace("100", "200"), &unnamed, &unnamed.replace("100", "200"));
    let swapped = both.replace("web", "x").replace("api", "web").replace("'x'", "'api'");
    assert_gives(&both, &swapped, &both, &swapped);
}

#[test]
fn vip_that_was_removed_from_the_settings_does_not_return() {
    let both = format!("{WEB}{API}");
    assert_gives(&both, &format!("{API}{WEB}preempt = false"), WEB, &format!("{WEB}preempt = false"));
    assert!(merge(&both, &format!("{both}preempt = false"), WEB).unwrap_err().contains("do not have it"));
    let reused = API.replace("101", "201");
    assert_eq!(merge(&both, WEB, &format!("{WEB}{reused}")).unwrap().text, None, "another VIP has that name");
}

#[test]
fn cleaning_up_the_file_removes_no_vip() {
    let old = format!("[cluster]\nlevel = 2\n{WEB}");
    let merged = merge(&old, "", &old).unwrap();
    assert_eq!((merged.text, merged.kept.len()), (None, 1));
    assert!(merge(&old, "[cluster]\nlevel = 2\n", &old).unwrap_err().contains("vip remove web"));
}

#[test]
fn table_with_only_keys_of_one_host_neither_adds_nor_removes_a_vip() {
    let both = format!("{WEB}{API}");
    for rest in ["']\npriority = 9", "']\nlabel = 'eth0:a'", "']\ninterface = 'eth1'", " dev eth1']"] {
        let own = format!("{WEB}[[vip]]\naddresses = ['10.0.0.101/24{rest}\n");
        let named = format!("{own}name = 'api'");
        for merged in [merge(&own, WEB, &both), merge(&named, WEB, &both), merge(WEB, &own, WEB)] {
            let merged = merged.unwrap();
            assert_eq!((merged.text, merged.kept.len()), (None, 1), "{rest}");
        }
        assert_eq!(merge(&own, &named, WEB).unwrap().changes, ["vip api: added"]);
        assert!(merge(&both, &own.replace("101", "102"), &both).unwrap_err().contains("is not added"));
    }
}

#[test]
fn last_vip_can_go_back_to_its_virtual_router() {
    let router = "[[vrrp]]\nvrid = 1\naddresses = ['10.0.0.100/24']\n";
    assert_gives(&format!("{WEB}{router}"), router, WEB, "");
}

#[test]
fn role_changes_the_default_of_finish() {
    let new = format!("{WEB}role = 'primary'\n");
    assert_gives(WEB, &new, &format!("{WEB}finish = '10m'\n"), &new);
}

#[test]
fn removed_preempt_of_a_role_is_reported_as_false() {
    let new = format!("{WEB}role = 'primary'\n");
    let old = format!("{new}preempt = true\n");
    assert_eq!(merge(&old, &new, &old).unwrap().changes, ["vip web: preempt = false"]);
}

#[test]
fn file_can_write_and_remove_finish_whether_or_not_init_has_stored_it() {
    let (long, none) = (format!("{WEB}finish = '10m'\n"), format!("{WEB}finish = '0s'\n"));
    assert_gives(WEB, &none, &long, &none);
    assert_gives(WEB, &long, WEB, &long);
    assert_gives(&long, WEB, &long, WEB);
}

#[test]
fn dev_of_an_address_belongs_to_one_host() {
    let on = |dev: &str| WEB.replace("/24", &format!("/24 dev {dev}"));
    assert_eq!(merge("", &on("ens5"), &on("eth1")).unwrap().text, None);
    assert_eq!(merge(WEB, &on("ens5"), WEB).unwrap().text, None);
    assert_gives(&on("eth1"), WEB, &on("eth1"), WEB);
}

#[test]
fn differences_name_only_what_the_file_says() {
    let file = shared(&format!("{WEB}preempt = false\nprefer = 'lb2'\n{API}"));
    let lines = differences(&file, &format!("[cluster]\nprofile = 'wan'\n{WEB}finish = '1s'")).unwrap();
    let expected = [
        "vip web: preempt is false in this file, but true in the cluster settings",
        "vip web: prefer is [\"lb2\"] in this file, but (not set) in the cluster settings",
        "vip api is in this file, but not in the cluster settings",
    ];
    assert_eq!(lines, expected);
}

#[test]
fn route_from_a_hosts_own_address_stays_on_that_host() {
    let both = format!("{WEB}{API}");
    let own = format!(
        "{WEB}[[vip]]\naddresses = ['10.0.0.101/24']\nroutes = ['10.9.0.0/24 via 10.0.0.1 src 10.0.0.11']"
    );
    assert_eq!(merge(WEB, &own, &both).unwrap().text, None);
    assert_eq!(merge(&own, WEB, &both).unwrap().text, None);
    assert!(merge(WEB, &own.replace("src 10.0.0.11", "src 10.0.0.101"), &both).unwrap().text.is_some());
}

#[test]
fn vip_without_a_name_keeps_its_keys_with_a_new_address_or_warns() {
    let vip = |host: u8, keys: &str| format!("[[vip]]\naddresses = ['10.0.0.{host}/24']\n{keys}\n");
    let keys = "only = ['lb2']\nprefer = ['lb2']\nchecks = ['app']";
    let (old, settings) = (vip(100, "") + &vip(101, ""), vip(100, keys) + &vip(101, ""));
    assert_gives(&old, &old.replace("100", "200"), &settings, &settings.replace("100", "200"));

    let with_second = |text: &str| text.replace("'10.0.0.100/24'", "'10.0.0.9/24', '10.0.0.100/24'");
    let both_changed = |text: &str| with_second(text).replace("101", "201");
    assert_gives(&old, &both_changed(&old), &settings, &both_changed(&settings));

    for new in [old.replace("0.0.10", "0.0.20"), vip(200, "name = 'other'") + &vip(101, "")] {
        let merged = merge(&old, &new, &settings).unwrap();
        assert!(!merged.text.unwrap().contains("only"));
        assert!(merged.kept.concat().contains("vip 10.0.0.100 is removed with its checks = [\"app\"], only"));
    }
    assert_eq!(merge(&old, &vip(101, ""), &settings).unwrap().kept, [""; 0]);
}

#[test]
fn vip_in_another_place_of_the_file_warns_of_the_keys_that_it_inherits() {
    let vip = |host: u8, keys: &str| format!("[[vip]]\naddresses = ['10.0.0.{host}/24']\n{keys}\n");
    let (old, settings) = (vip(100, "") + &vip(101, ""), vip(100, "only = ['lb2']") + &vip(101, ""));

    let appended = merge(&old, &(vip(101, "") + &vip(200, "")), &settings).unwrap();
    let warning = "vip 10.0.0.200 replaces vip 10.0.0.100, and keeps its only = [\"lb2\"]";
    assert!(appended.kept.concat().contains(warning), "{appended:?}");

    assert_eq!(merge(&old, &old.replace("100", "200"), &settings).unwrap().kept, [""; 0]);
}

#[test]
fn address_that_changes_its_vip_warns_of_the_keys_that_it_loses() {
    let vip = |addresses: &str, keys: &str| format!("[[vip]]\naddresses = [{addresses}]\n{keys}\n");
    let (first, second, key) = ("'10.0.0.100/24'", "'10.0.0.101/24'", "finish = '0s'");
    let (one, two) = (vip(&format!("{first}, {second}"), ""), vip(first, "") + &vip(second, ""));

    let split = merge(&one, &two, &(one.clone() + key)).unwrap();
    assert!(split.kept.concat().contains("vip 10.0.0.101 is added without finish = \"0s\""), "{split:?}");

    let merged = merge(&two, &one, &(two.clone() + key)).unwrap();
    assert!(
        merged.kept.concat().contains("vip 10.0.0.101 is removed with its finish = \"0s\""),
        "{merged:?}"
    );
}
