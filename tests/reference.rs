//! Keeps the generated pages of docs/reference up to date. The tests of two crates include this file.

use std::path::Path;
use std::{env, fs};

const MARKER: &str = "<!-- `make reference` writes the rest of this page";

/// Fails unless the page ends with this text, which is made from `source`. For `make reference`, writes it instead.
pub(crate) fn check(name: &str, source: &str, text: &str) {
    let mut paths =
        Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|dir| dir.join("docs/reference").join(name));
    let path = paths.find(|path| path.exists()).expect(name);
    let old = fs::read_to_string(&path).expect(name);
    let by_hand = old.split(MARKER).next().unwrap_or_default();
    let new = format!("{by_hand}{MARKER} from {source}. -->\n\n{}\n", text.trim());
    if env::var_os("WRITE_REFERENCE").is_some() {
        fs::write(path, new).expect(name);
    } else {
        assert!(old == new, "docs/reference/{name} differs from {source}: run `make reference`");
    }
}
