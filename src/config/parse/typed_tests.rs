//! Files and values as people type them.

use crate::config::{Config, Kind};
use std::path::Path;
use std::time::Duration;

const NODE: &str = "[node]\nname = 'lb1'\nlisten = '10.0.0.11'\ninterface = 'eth0'\n";

fn parse(text: &str) -> Result<Config, String> {
    Config::parse(&format!("{NODE}{text}"), Path::new("h.toml")).map_err(|error| error.to_string())
}

#[test]
fn words_and_units_may_have_capitals_and_spaces() {
    let config = parse(
        "[cluster]\nadvert_interval = '50 MS'\nlease = '500MS'\non_minority = ' Release'\n\
         [[check]]\nkind = 'HTTP'\nurl = 'HTTP://LocalHost/Health'\ninterval = '1M'\n\
         [[check]]\nkind = 'Nginx'\nmin_free = '64m'\n",
    );
    let Config { cluster, checks, .. } = config.unwrap();
    assert_eq!((cluster.timers.lease, cluster.strict_pair), (Duration::from_millis(500), true));
    let [Kind::Http(http), Kind::Nginx(nginx)] = [&checks[0].kind, &checks[1].kind] else {
        panic!("{checks:?}")
    };
    assert_eq!((checks[0].name.as_str(), checks[0].interval.as_secs()), ("http", 60));
    assert_eq!((http.url.path.expose(), nginx.min_free_bytes), ("/Health", 64 << 20));
}

#[test]
fn unknown_key_is_never_answered_with_its_opposite() {
    let error = |line: &str| parse(&format!("[[vip]]\naddresses = ['10.0.0.9']\n{line}\n")).unwrap_err();
    for key in ["nopreempt", "no_preempt", "NoPreempt", "no-preempt", "disable_preemption"] {
        assert!(error(&format!("{key} = true")).ends_with("write preempt = false"), "{key}");
    }
    assert!(error("Preempt = true").ends_with("did you mean preempt?"));
    assert!(error("track_script = ['a']").ends_with("write checks"));
}

#[test]
fn file_from_windows_works_in_utf_8_and_gets_a_remedy_in_utf_16() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("h.toml");
    let load = |bytes: Vec<u8>| {
        std::fs::write(&path, bytes).unwrap();
        Config::load(&path, None).map_err(|error| error.to_string())
    };

    let text = format!("\u{feff}{NODE}").replace('\n', "\r\n");
    assert_eq!(load(text.clone().into_bytes()), parse(""));
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        let error = load(text.encode_utf16().flat_map(unit).collect()).unwrap_err();
        assert!(error.ends_with("h.toml:1: text: not UTF-8; save the file as UTF-8"), "{error}");
    }
}
