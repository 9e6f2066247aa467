//! This release together with others: their files, their nodes, and features that they lack.

mod files;
mod later;
mod mixed;
mod stored;

use crate::lab::Lab;
use serde_json::Value;

const THREE: &[&str] = &["member", "member", "member"];
const VIP: &str = "10.0.0.100/24";

fn status(lab: &Lab, host: usize) -> Value {
    lab.nodes[host - 1].ask("status").unwrap_or_default()
}

/// Waits until a warning of the host's `status` contains the text.
fn until_warning(lab: &Lab, host: usize, text: &str) {
    lab.until(&format!("lb{host} warns: {text}"), |lab| {
        status(lab, host)["warnings"].to_string().contains(text)
    });
}

/// The text of a file in the host's state directory.
fn stored(lab: &Lab, host: usize, name: &str) -> String {
    std::fs::read_to_string(lab.nodes[host - 1].state().join(name)).unwrap()
}
