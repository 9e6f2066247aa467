use super::*;
use crate::config::settings::combine;
use crate::config::settings::show::Sources;
use crate::config::{Config, ParsedSettings};
use haclusterd_proto::settings::Settings;

const NODE: &str = "[node]\nname = 'lb1'\nlisten = '10.0.0.11'\ninterface = 'eth0'\n";
const NGINX: &str = "[[check]]\nkind = 'nginx'\n";
const PAGE: &str = "[[check]]\nkind = 'nginx'\nurl = 'http://127.0.0.1/'\n";
const ROUTE: &str =
    "[[vip]]\naddresses = '10.0.0.9'\nroutes = 'default via 10.0.0.1'\nrules = 'to 10.0.0.1 table 1'\n";

fn read(file: &str, shared: &str, past: &Copies) -> Config {
    let settings = Settings { version: 1, text: shared.into() };
    combine::config(file, "h.toml".as_ref(), Some(&ParsedSettings::parse(&settings).unwrap()), past).unwrap()
}

/// Reads each pair of file and settings in turn, with a restart before the next. Each must act like the third text alone.
fn expect(mut past: Copies, steps: &[[&str; 3]]) -> Copies {
    let effect = |file: &str, shared: &str, past: &Copies| {
        let file = format!("{NODE}{file}");
        let config = read(&file, shared, past);
        let shown = Sources::new(&config, &file, shared).tables().into_iter().flat_map(|table| table.values);
        let shown: Vec<_> = shown.map(|it| (it.key, it.value.replace("{node}", "10.0.0.11"))).collect();
        let routing: Vec<_> = config.vips.into_iter().map(|vip| (vip.routes, vip.rules)).collect();
        ((config.checks, config.hooks, config.mail, routing, shown), config.copies)
    };

    for [file, shared, alone] in steps {
        let (found, copies) = effect(file, shared, &past);
        let vips = if alone.starts_with("[[vip]]") { alone } else { "" };
        assert_eq!(found, effect(alone, vips, &Copies::default()).0, "{file}\nwith\n{shared}");
        past = serde_json::from_str(&serde_json::to_string(&copies).unwrap()).unwrap();
    }
    past
}

#[test]
fn copy_follows_the_settings_until_the_file_changes_it() {
    for (copy, old, new, own) in [
        (PAGE, "1/'", "1/b'\nbody = 'up'", "1/c'"),
        (PAGE, "url = 'http://127.0.0.1/'", "", "url = 'http://127.0.0.1/c'"),
        ("[[check]]\nkind = 'tcp'\naddress = '[::1]:1'\nfall = 5", "5", "6", "7"),
        ("[[hook]]\nname = 'a'\nwebhook = 'https://a/'\ntimeout = '1s'", "1s", "2s", "3s"),
        ("[mail]\nserver = 'a:25'\nfrom = 'a@b'\nto = 'c@d'", "c@d", "e@f", "g@h"),
        (ROUTE, "0.1", "0.2", "0.3"),
    ] {
        let [new, own] = [new, own].map(|text| copy.replace(old, text));
        expect(
            Copies::default(),
            &[[copy, copy, copy], [copy, &new, &new], [copy, &new, &new], [&own, &new, &own]],
        );
        expect(Copies::default(), &[[&own, copy, &own], [&own, &new, &own]]);
    }
}

#[test]
fn copy_stays_one_if_the_removal_of_its_check_is_undone() {
    let new = &PAGE.replace("1/", "1/new");
    expect(
        Copies::default(),
        &[[PAGE; 3], [PAGE, new, new], [PAGE, "", PAGE], [PAGE, "", PAGE], [PAGE, new, new]],
    );
}

#[test]
fn url_with_a_token_can_move_from_the_settings_to_the_file() {
    let file = &PAGE.replace("1/", "1/?token=a");
    expect(Copies::default(), &[[file, file, file], [file, NGINX, file]]);
}

#[test]
fn own_address_is_a_copy_of_the_placeholder() {
    let [file, shared] = ["10.0.0.11", "{node}"].map(|host| PAGE.replace("127.0.0.1", host));
    expect(Copies::default(), &[[&file, &format!("{shared}body = 'up'"), &format!("{file}body = 'up'")]]);
}

#[test]
fn agreement_gives_the_settings_no_secret_and_no_route_of_one_host() {
    let own_source = "[[vip]]\naddresses = '10.0.0.9'\nroutes = 'default dev a src 10.0.0.11'\n";
    for (shared, more, old, new) in [
        (
            "[mail]\nserver = 'a:25'\nfrom = 'a@b'\nto = 'c@d'\n",
            "username = 'u'\npassword = 'p'",
            "a:25",
            "b:25",
        ),
        ("[[hook]]\nname = 'a'\nwebhook = 'https://a/'\n", "headers = { X-Key = 'k' }", "//a", "//b"),
        ("[[hook]]\nname = 'a'\nwebhook = 'https://a/'\n", "", "webhook = 'https://a/'", ""),
        (own_source, "", "dev a", "dev b"),
    ] {
        let file = &format!("{shared}{more}");
        expect(Copies::default(), &[[file, shared, file], [file, &shared.replace(old, new), file]]);
    }
}

#[test]
fn upgrade_keeps_the_routes_in_force() {
    let new = &ROUTE.replace("0.1", "0.2");
    expect(Copies::after(Release::Level2), &[[ROUTE, new, new]; 2]);
    expect(Copies::after(Release::Level3), &[[ROUTE, new, ROUTE]; 2]);
}

#[test]
fn upgrade_keeps_the_keys_that_a_check_has_taken() {
    let (own, shared) = (&PAGE.replace("1/", "1/own"), &format!("{PAGE}fall = 5"));
    expect(Copies::after(Release::Level2), &[[own.as_str(), shared, &format!("{own}fall = 5")]; 2]);
    expect(Copies::after(Release::Level2), &[[PAGE, shared, shared]; 2]);
    expect(Copies::after(Release::Level3), &[[own.as_str(), shared, own]; 2]);
}

#[test]
fn key_that_was_ignored_before_the_upgrade_counts_once_it_changes_or_the_copy_is_gone() {
    let [old, new] = ["a", "b"].map(|body| format!("{PAGE}body = '{body}'"));
    let upgraded = expect(Copies::after(Release::Level3), &[[PAGE, &old, PAGE]; 2]);
    assert!(upgraded.ignored()[0].starts_with("check nginx ignores body "));

    assert!(expect(upgraded.clone(), &[[PAGE, &new, &new]]).ignored().is_empty());
    assert!(expect(upgraded, &[[NGINX, &old, &old]]).ignored().is_empty());
}

#[test]
fn needless_lines_leave_out_what_belongs_to_the_host() {
    let needless = |file: &str, shared: &str, release| {
        let file = format!("{NODE}{file}");
        let config = read(&file, shared, &Copies::after(release));
        config.needless_lines(&file, |text| Some(read(text, shared, &config.copies))).join("; ")
    };

    let all = format!("[cluster]\n\n{ROUTE}{PAGE}");
    assert_eq!(
        needless(&all, &all, Release::Level3),
        "lines 5-10: [cluster] and every [[vip]], but only all in one edit; lines 11-13: check nginx"
    );

    let own = format!("{ROUTE}priority = 7\n{PAGE}pid_file = '/a'");
    let changed = all.replace("via 10.0.0.1", "via 10.0.0.2") + "body = 'up'";
    assert_eq!(
        needless(&own, &changed, Release::Level2),
        "line 7: routes of vip 10.0.0.9; line 12: url of check nginx"
    );
    assert_eq!(needless(&own, &changed, Release::Level3), "");
}
