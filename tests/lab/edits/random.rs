//! Edits, reloads, restarts and undos on three nodes, compared with the rules of "Reloads and copies" in docs/development/protocol.md.

use super::{ADDRESSES, THREE, VIP, until_status_has};
use crate::in_parallel;
use crate::lab::Lab;
use crate::orders::ends;

const HOST_TABLE: &str = "\n[[vip]]\naddresses = ['10.0.0.101/24']\npriority = 9\n";

/// A node's file. The values are the seconds of `preempt_delay`.
#[derive(Clone, Default)]
struct File {
    first_text: String,
    value: u32,
    applied: u32,
    is_overtaken: bool,
    has_host_table: bool,
}

struct Site {
    lab: Lab,
    files: Vec<File>,
    /// The value in each version of the cluster settings.
    versions: Vec<u32>,
}

impl Site {
    fn new() -> Site {
        let lab = Lab::form(THREE, VIP);
        ends(&lab, 1, "vip add 10.0.0.101/24 --name api", 0, "in force");
        let files =
            lab.nodes.iter().map(|node| File { first_text: node.config(), ..File::default() }).collect();
        let mut site = Site { lab, files, versions: vec![0, 0] };
        site.write(1, 1);
        site.reload(1);
        for host in [2, 3] {
            site.repair(host);
        }
        site
    }

    fn in_force(&self) -> u32 {
        *self.versions.last().unwrap()
    }

    /// Whether the host's file has an edit that the settings lack.
    fn waits(&self, host: usize) -> bool {
        let file = &self.files[host - 1];
        file.value != file.applied && file.value != self.in_force()
    }

    /// Also adds or removes a table with a key of that host.
    fn write(&mut self, host: usize, value: u32) {
        println!("lb{host}: write {value}");
        let file = &mut self.files[host - 1];
        (file.value, file.has_host_table) = (value, !file.has_host_table);
        let text = file.first_text.replace(ADDRESSES, &format!("{ADDRESSES}preempt_delay = '{value}s'\n"));
        // The daemon must not see half a file, or the model could not know its state.
        let path = self.lab.nodes[host - 1].log_file().with_file_name("haclusterd.toml");
        std::fs::write(path.with_extension("new"), text + if file.has_host_table { HOST_TABLE } else { "" })
            .unwrap();
        std::fs::rename(path.with_extension("new"), path).unwrap();
    }

    fn decide(&mut self, value: u32) {
        self.versions.push(value);
        for file in &mut self.files {
            file.is_overtaken = file.value != file.applied;
        }
    }

    fn accept(&mut self, host: usize) {
        if self.waits(host) {
            self.decide(self.files[host - 1].value);
        }
        let file = &mut self.files[host - 1];
        (file.applied, file.is_overtaken) = (file.value, false);
        self.compare(&[1, 2, 3]);
    }

    fn reload(&mut self, host: usize) {
        println!("lb{host}: reload");
        if self.waits(host) && self.files[host - 1].applied != self.in_force() {
            return ends(&self.lab, host, "reload", 1, "but the cluster settings were changed to");
        }
        ends(&self.lab, host, "reload", 0, "reloaded");
        self.accept(host);
    }

    fn repair(&mut self, host: usize) {
        self.write(host, self.in_force());
        self.reload(host);
    }

    fn undo(&mut self, host: usize) {
        println!("lb{host}: undo");
        let before = self.versions[self.versions.len() - 2];
        if before > 0 {
            ends(&self.lab, host, "settings undo", 0, "in force");
            self.decide(before);
        }
    }

    fn after_start(&mut self, host: usize) {
        println!("lb{host}: started");
        for other in 1..=3 {
            self.lab.until_in_contact(other, 3);
        }
        let file = &self.files[host - 1];
        if self.waits(host) && (file.is_overtaken || file.applied != self.in_force()) {
            until_status_has(
                &self.lab,
                host % 3 + 1,
                &format!("lb{host}: an edit of the file is not in force"),
            );
            self.repair(host);
        } else {
            self.accept(host);
        }
    }

    /// Waits until these hosts use the expected settings.
    fn compare(&self, hosts: &[usize]) {
        for node in hosts.iter().map(|host| &self.lab.nodes[host - 1]) {
            self.lab.until(&format!("the settings are {:?}", self.versions), |_| {
                node.ask("status").unwrap_or_default()["cluster"]["settings_version"] == self.versions.len()
            });
            let text = node.must(&["settings", "show"]);
            assert!(
                text.contains(&format!("preempt_delay = \"{}s\"", self.in_force()))
                    && text.contains("\"api\""),
                "{text}"
            );
        }
    }
}

#[test]
fn undone_edit_does_not_return_at_a_start() {
    in_parallel(|| {
        let mut site = Site::new();
        for host in 1..=3 {
            site.write(host, 2);
        }
        // lb3 misses both the change and the undo.
        site.lab.node(3).kill();
        ends(&site.lab, 1, "reload", 0, "reloaded");
        site.files[0].applied = 2;
        site.decide(2);
        site.undo(1);
        site.compare(&[1, 2]);
        until_status_has(
            &site.lab,
            1,
            "lb2: an edit of the file waits for `haclusterd reload`: vip 10.0.0.100",
        );
        site.lab.node(3).start();
        site.after_start(3);
        site.lab.node(2).restart();
        site.after_start(2);
        assert_eq!(site.versions, [0, 0, 1, 2, 1]);
    });
}

#[test]
fn random_edits_follow_the_rules() {
    in_parallel(|| {
        let seed = std::env::var("NEMESIS_SEED").map_or(1, |seed| seed.parse().unwrap());
        let (mut site, mut random) = (Site::new(), fastrand::Rng::with_seed(seed));
        for value in 2..40 {
            let host = random.usize(1..=3);
            match random.u8(..7) {
                0 => (1..=3).for_each(|host| site.write(host, value)),
                1 => site.write(host, value),
                2 | 3 => site.reload(host),
                4 => site.undo(host),
                5 => site.repair(host),
                _ => {
                    site.lab.node(host).restart();
                    site.after_start(host);
                }
            }
            site.compare(&[1, 2, 3]);
        }
    });
}
