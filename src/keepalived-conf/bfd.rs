//! Checks `bfd_instance`. haclusterd has no BFD, so nothing is translated.

use crate::finding::Findings;
use crate::lvs::Form::{Address, Number, OptionalWords, Time};
use crate::lvs::{Form, setting};
use crate::model::Settings;
use crate::tree::Statement;
use crate::value::invalid;

/// Maximum time in milliseconds.
const MAX_TIME: f64 = 4_294_967.0;
const TABLE: &[(&str, Form)] = &[
    ("neighbor_ip", Address),
    ("neighbour_ip", Address),
    ("source_ip", Address),
    ("min_rx", Time(1.0, MAX_TIME)),
    ("min_tx", Time(1.0, MAX_TIME)),
    ("idle_tx", Time(1000.0, MAX_TIME)),
    ("multiplier", Number(1, 255)),
    ("passive", OptionalWords),
    ("ttl", Number(1, 255)),
    ("hoplimit", Number(1, 255)),
    ("max_hops", Number(-1, 255)),
    ("multihop", OptionalWords),
    ("weight", Number(-253, 253)),
    ("vrrp", OptionalWords),
    ("checker", OptionalWords),
];

pub(crate) fn check(statement: &Statement, findings: &mut Findings) {
    let mut settings = Settings::new();
    for inner in statement.inner() {
        setting(&mut settings, "bfd_instance", &[TABLE], inner, findings);
    }
    if !["neighbor_ip", "neighbour_ip"].iter().any(|key| settings.contains_key(*key)) {
        let remedy = "write one; keepalived ignores the instance too";
        invalid(findings, statement, "the bfd_instance has no neighbor_ip", remedy);
    }
}
