//! The secrets in a node's file appear in nothing that the node shows, stores or sends to other nodes.

use crate::hooks::write_script;
use crate::in_parallel;
use crate::lab::Lab;
use rustix::process::Signal;
use std::fs;

const SECRET: &str = "S3CR3T";

#[test]
fn secrets_stay_in_the_file_after_refusals_and_failures() {
    in_parallel(|| {
        let lab = Lab::form(&["member"; 2], "10.0.0.100/24");
        let (node, dir) = (&lab.nodes[1], tempfile::tempdir().unwrap());
        let hook = node.config() + "[[hook]]\nname = 'chat'\nalerts = true\n";
        let refused = |words: &[&str]| assert_eq!(node.run(words).status.code(), Some(1), "{words:?}");

        node.set_config(&format!("{hook}format = '{SECRET}'\n"));
        refused(&["reload"]);
        node.set_config(&format!("{hook}webhook = 'http://ops:{SECRET}@127.0.0.1:0/'\n"));
        refused(&["reload"]);
        node.signal(Signal::HUP);
        lab.until("the signal's reload is refused", |_| node.must(&["events"]).contains("after SIGHUP"));

        let settings = dir.path().join("settings");
        fs::write(&settings, format!("[mail]\npassword = {SECRET}\n")).unwrap();
        refused(&["settings", "apply", settings.to_str().unwrap()]);

        let program = dir.path().join("pager");
        write_script(&program, "echo cannot reach $1; exit 1");
        node.set_config(&format!(
            "{hook}command = [{program:?}, 'http://127.0.0.1/{SECRET}']\n\
             [[check]]\nkind = 'http'\nurl = 'http://127.0.0.1:81/up?key={SECRET}'\n"
        ));
        node.must(&["reload"]);
        refused(&["alert", "test"]);
        lab.until("lb1 shows the failed check", |lab| {
            lab.nodes[0].ask("members").unwrap_or_default().to_string().contains("127.0.0.1:81/up")
        });

        for node in &lab.nodes {
            let mut shown = node.log() + &node.must(&["events"]) + &node.must(&["metrics"]);
            // The status page shows the same snapshot.
            shown.extend(["status", "members"].map(|what| node.ask(what).unwrap().to_string()));
            for file in fs::read_dir(node.state()).unwrap().flatten() {
                shown += &String::from_utf8_lossy(&fs::read(file.path()).unwrap_or_default());
            }
            let leaks: Vec<&str> = shown.lines().filter(|line| line.contains(SECRET)).collect();
            assert!(leaks.is_empty(), "{}: {leaks:#?}", node.name());
        }
    });
}
