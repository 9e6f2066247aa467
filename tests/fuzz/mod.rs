//! Tests all parsers of untrusted data. Each target is a function that accepts any bytes, and panics if it finds a
//! bug.
//!
//! `make test` tests each target for two seconds with its seeds and always the same changes of them. `make fuzz` tries
//! random changes for 10 minutes, and `make fuzz NAME=guided` is guided by code coverage (`guided.rs`). All of them save an input that
//! causes a failure in `corpus/TARGET/`. From then on, it is a seed.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "these are tests")]

#[cfg(test)]
mod briefly;
mod files;
mod link;
mod members;
mod memory;
mod operator;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs};

/// Maximum length of generated inputs in bytes. Saved inputs may be longer.
pub const MAX_INPUT: usize = 8192;
/// Maximum memory of a parser in bytes: a fixed part, and a part for each byte of the input.
const MEMORY: (usize, usize) = (4 << 20, 1024);
/// Maximum memory for a `keepalived.conf` with sequences or definitions. Only the parser's limits bound their
/// expansion, not the length of the input.
const EXPANDED_MEMORY: usize = 256 << 20;
/// Maximum time for one input. Parsers need much less, also on a busy machine and without optimization.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A parser with its seeds, which are valid inputs.
#[derive(Debug)]
pub struct Target {
    pub name: &'static str,
    parse: fn(&[u8]),
    seeds: fn() -> Vec<Vec<u8>>,
}

/// Defines the list of targets, and a test for each.
macro_rules! targets {
    ($($module:ident::$name:ident,)*) => {
        pub const TARGETS: &[Target] = &[$(Target {
            name: stringify!($name),
            parse: $module::$name,
            seeds: $module::seeds::$name,
        }),*];

        #[cfg(test)]
        mod tests {
            $(#[test]
            fn $name() {
                super::briefly::run(stringify!($name));
            })*
        }
    };
}

targets! {
    members::message,
    members::engine,
    members::document,
    members::gossip,
    members::record,
    members::key,
    members::join,
    link::frames,
    link::first_packets,
    link::vrrp,
    link::arp,
    link::ndp,
    link::syn,
    operator::control,
    operator::remote,
    operator::token,
    files::configuration,
    files::keepalived_conf,
    files::nginx_dump,
    files::shared_files,
}

impl Target {
    /// Returns the target with this name.
    ///
    /// # Panics
    /// If there is no such target.
    #[must_use]
    pub fn named(name: &str) -> &'static Target {
        let names = || TARGETS.iter().map(|target| target.name).collect::<Vec<_>>().join(" ");
        TARGETS
            .iter()
            .find(|target| target.name == name)
            .unwrap_or_else(|| panic!("there is no target {name}; the targets are {}", names()))
    }

    /// Runs the parser with one input.
    ///
    /// # Panics
    /// If the parser panics, or needs too much memory or time.
    pub fn run(&self, input: &[u8]) {
        let start = Instant::now();
        let used = memory::peak(|| (self.parse)(input));
        let expands = self.name == "keepalived_conf" && input.iter().any(|byte| b"~$".contains(byte));
        let limit = if expands { EXPANDED_MEMORY } else { MEMORY.0 + MEMORY.1 * input.len() };
        assert!(
            used <= limit,
            "an input of {} bytes uses {used} bytes of memory, limit {limit}",
            input.len()
        );
        assert!(start.elapsed() < TIMEOUT, "an input of {} bytes takes {:?}", input.len(), start.elapsed());
    }

    /// The directory of saved inputs, and of seeds that cannot be generated.
    #[must_use]
    pub fn corpus(&self) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus").join(self.name)
    }

    /// Writes the generated seeds to files, for a fuzzer that only reads files.
    pub fn write_seeds(&self, directory: &Path) {
        fs::create_dir_all(directory).unwrap();
        for (number, seed) in (self.seeds)().iter().enumerate() {
            fs::write(directory.join(format!("seed-{number}")), seed).unwrap();
        }
    }

    /// All seeds, the saved inputs first.
    #[must_use]
    pub fn seeds(&self) -> Vec<Vec<u8>> {
        let mut seeds = read_all(&self.corpus());
        seeds.extend((self.seeds)());
        seeds
    }
}

/// Reads all files of a directory, sorted by name. Returns nothing if the directory does not exist.
fn read_all(directory: &Path) -> Vec<Vec<u8>> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    let mut paths: Vec<PathBuf> =
        entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_file()).collect();
    paths.sort_unstable();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}
