//! Files and values as people type them.

use crate::config::{Config, Kind, decode};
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
fn files_may_have_a_byte_order_mark_or_be_utf_16() {
    let text = format!("\u{feff}{NODE}");
    let wide = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
    for bytes in [text.clone().into_bytes(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
        assert_eq!(decode(bytes).unwrap(), NODE);
    }
    assert!(decode(vec![0xff, 0xfe, 0x41]).is_err());
}
