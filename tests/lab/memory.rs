//! With `realtime`, no code that a failover or a reload needs has to be read from a disk.

use crate::lab::Lab;
use crate::node::Node;
use crate::{in_parallel, timing};
use std::time::Duration;

/// An entry of `/proc/PID/smaps`.
#[derive(Debug, Default)]
struct Mapping {
    /// Its first line, with addresses, access and path.
    title: String,
    size_kb: u64,
    resident_kb: u64,
    is_locked: bool,
    /// A page is only read and locked when it is first used.
    is_lazy: bool,
}

impl Mapping {
    fn is_readable_file(&self) -> bool {
        self.title.contains(" r") && self.title.contains(" /")
    }
}

fn mappings(node: &Node) -> Vec<Mapping> {
    let smaps = std::fs::read_to_string(format!("/proc/{}/smaps", node.pid().as_raw_nonzero())).unwrap();
    let (mut all, mut next) = (Vec::new(), Mapping::default());
    for line in smaps.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[0] {
            "Size:" => next.size_kb = words[1].parse().unwrap(),
            "Rss:" => next.resident_kb = words[1].parse().unwrap(),
            "VmFlags:" => {
                next.is_locked = words.contains(&"lo");
                // Earlier kernels have no name for this flag.
                next.is_lazy = words.contains(&"lf") || words.contains(&"??");
                all.push(std::mem::take(&mut next));
            }
            key if !key.ends_with(':') => next.title = line.to_owned(),
            _ => {}
        }
    }
    all
}

/// Whether the kernel has read and locked the whole file. `Rss` cannot show that: when the kernel splits a large page of a
/// file, the parts stay in RAM, but are unmapped until their next use.
fn is_loaded(file: &Mapping) -> bool {
    file.is_locked && !file.is_lazy
}

#[track_caller]
fn assert_resident(node: &Node) {
    assert_eq!(node.ask("status").unwrap()["counters"]["core_resident"], 1);
    let (files, others): (Vec<_>, Vec<_>) = mappings(node).into_iter().partition(Mapping::is_readable_file);
    assert!(files.iter().any(|file| file.title.contains(" r-xp ") && file.title.ends_with("haclusterd")));
    // A thread loads them.
    timing::until("all files are in RAM", || {
        mappings(node).iter().filter(|it| it.is_readable_file()).all(is_loaded)
    });
    assert!(!node.log().contains("stays on the disk"));
    // The size of a thread's stack.
    let stacks: Vec<_> = others.iter().filter(|it| it.size_kb == 2048 && it.title.contains(" rw")).collect();
    assert!(stacks.iter().all(|stack| stack.is_locked && stack.is_lazy), "{stacks:?}");
    assert!(stacks.iter().any(|stack| stack.resident_kb < 1024), "unused memory takes RAM: {stacks:?}");
}

#[test]
fn program_and_libraries_stay_in_ram_and_unused_stacks_take_none() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member"; 3], "10.0.0.100/24");
        assert_resident(&lab.nodes[1]);
        lab.nodes[1].must(&["reload"]);
        lab.node(1).kill();
        lab.until_owned_by(2);
        // Nothing is released later either.
        std::thread::sleep(Duration::from_secs(6));
        assert_resident(&lab.nodes[1]);
    });
}
