//! Follows the pages in docs/guide: reads their blocks of commands, and runs them on the lab's hosts.

use crate::lab::{Lab, answering_host};
use crate::node::Node;
use crate::{in_parallel, timing};
use clap::Parser;
use clap::error::ErrorKind;
use haclusterd::cli::Cli;
use std::fs;
use std::path::{Path, PathBuf};

const VIP: &str = "10.0.0.100/24";
const NAMES: [&str; 3] = ["lb1", "lb2", "lb3"];
const START: &str = "systemctl start haclusterd";
/// A reader repeats these commands until they succeed. All others must succeed at once.
const REPEATED: [&str; 3] = ["haclusterd status", "haclusterd simulate", "tar -C / -c"];

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Returns the `sh` blocks between this heading and the next one. Panics unless there are `N`, so that none is overlooked.
#[track_caller]
fn blocks<const N: usize>(page: &str, heading: &str) -> [String; N] {
    let text = fs::read_to_string(in_repository("docs/guide").join(page)).unwrap();
    let (_, rest) = text.split_once(&format!("# {heading}\n")).expect(heading);
    let section = rest.split("\n##").next().unwrap();
    let until_fence = |text: &str| text.split("```").next().unwrap().trim().to_owned();
    let found: Vec<String> = section.split("```sh\n").skip(1).map(until_fence).collect();
    found.try_into().expect("the number of blocks has changed")
}

/// Runs a line in bash, in the node's directory. Returns all its output, as an error unless it succeeds.
fn shell(node: &Node, line: &str) -> Result<String, String> {
    let line = line
        .replace("-C / ", "")
        .replace("/root/", "")
        .replace("etc/haclusterd", "haclusterd.toml")
        .replace("var/lib/haclusterd", "state");
    assert!(
        !line.contains(" /") && !line.contains("systemctl") && !line.contains("reboot"),
        "this line would act outside the lab: {line}"
    );
    let script =
        format!("exec 2>&1; unset SUDO_USER; hostname {}; PATH=$(dirname $0):$PATH; {line}", node.name());
    let mut command =
        node.daemon_command(&["unshare", "--uts", "bash", "-c", &script].map(String::from), &[]);
    let done = command.current_dir(node.state().parent().unwrap()).output().unwrap();
    let text = String::from_utf8(done.stdout).unwrap();
    if done.status.success() { Ok(text) } else { Err(text) }
}

/// Runs a block on a host, with the lab in the place of systemd. Returns the output.
fn follow(lab: &mut Lab, host: usize, block: &str) -> String {
    let node = lab.node(host);
    let mut output = String::new();
    // The test fails with the first command that does, so `&&` is like a new line.
    for line in block.replace(" && reboot", "\nreboot").lines().map(str::trim) {
        println!("lb{host}# {line}");
        match line {
            START => start(node),
            "systemctl restart haclusterd" => node.restart(),
            "systemctl start nginx" => node.start_nginx(),
            "systemctl stop nginx" => node.kill_nginx(),
            "reboot" => {
                node.stop();
                start(node);
            }
            _ if REPEATED.iter().any(|command| line.contains(*command)) => {
                timing::until(line, || shell(node, line).is_ok());
            }
            _ => output.push_str(&shell(node, line).unwrap()),
        }
        if line.starts_with("haclusterd init") {
            lengthen_check(node);
        }
    }
    output
}

/// Like systemd, waits until the daemon is ready.
fn start(node: &mut Node) {
    node.start();
    timing::until("the daemon answers", || node.ask("status").is_some());
}

/// Lets the check of a new cluster outlast a stall of the machine.
fn lengthen_check(node: &Node) {
    let mut document = node.document();
    let check = "kind = \"nginx\"\n";
    document.settings.text = document.settings.text.replace(check, &format!("{check}timeout = \"2s\"\n"));
    node.set_document(document);
}

/// Runs a block that creates a token on lb1, and pastes the printed command on the last host of the cluster.
fn join(lab: &mut Lab, host: usize, block: &str) {
    let printed = follow(lab, 1, block);
    let line = printed.lines().find(|line| line.starts_with("echo")).expect(&printed);
    // The command only starts the daemon if this machine has the package.
    follow(lab, host, line.split(" && ").next().unwrap());
    follow(lab, host, START);
    until_healthy(lab, host);
}

fn until_healthy(lab: &Lab, hosts: usize) {
    lab.until_voters(&[1, 2, 3][..hosts], &NAMES[..hosts]);
    lab.until_settled();
    lab.until_ok(1..=hosts);
    lab.until("a client gets an answer", |lab| answering_host(lab.net, lab.vip[0]).is_some());
}

/// Kills these daemons, and waits until lb1 has noticed.
fn crash(lab: &mut Lab, hosts: &[usize], voters_left: usize) {
    for host in hosts {
        lab.node(*host).kill();
    }
    lab.until_in_contact(1, voters_left);
    for host in hosts {
        let line = format!("haclusterd members --state failed | grep ^lb{host}");
        lab.until(&line, |lab| shell(&lab.nodes[0], &line).is_ok());
    }
}

/// Sets up lb1 and lb2 as a new user does. lb3 stays outside the cluster.
fn pair() -> Lab {
    let mut lab = Lab::hosts(3, VIP);
    for node in &mut lab.nodes {
        node.variables.push(timing::FORCE_LONG_TIMERS);
    }
    let [create] = blocks("getting-started.md", "Create the cluster");
    join(&mut lab, 2, &create);
    lab
}

/// Returns a healthy cluster of three, in which lb1 has the highest priority.
fn three_hosts() -> Lab {
    let lab = Lab::form(&["member"; 3], VIP);
    until_healthy(&lab, 3);
    lab
}

#[test]
fn two_hosts_fail_over_and_get_a_witness() {
    in_parallel(|| {
        let mut lab = pair();
        let [stop, repair] = blocks("getting-started.md", "Try a failover");
        follow(&mut lab, 1, &stop);
        lab.until_only_at(2);
        follow(&mut lab, 1, &repair);

        let [token, list] = blocks("two-hosts.md", "Add a witness");
        join(&mut lab, 3, &token);
        assert!(lab.nodes[2].config().contains("role = \"witness\""));
        lab.until("the promise holds", |lab| {
            shell(&lab.nodes[0], &list).is_ok_and(|text| text.contains("never has two owners"))
        });
    });
}

#[test]
fn dead_host_of_two_is_replaced() {
    in_parallel(|| {
        let mut lab = pair();
        crash(&mut lab, &[2], 1);
        lab.nodes[1].delete_state();
        let [replace] = blocks("two-hosts.md", "Replace one of two hosts");
        join(&mut lab, 2, &replace);
    });
}

#[test]
fn third_node_is_added_and_replaced() {
    in_parallel(|| {
        let mut lab = pair();
        let [add] = blocks("nodes.md", "Add a node");
        join(&mut lab, 3, &add);
        crash(&mut lab, &[3], 2);
        let [reset] = blocks("nodes.md", "Start over");
        follow(&mut lab, 3, &reset);
        let [replace, confirm] = blocks("nodes.md", "Replace a node");
        join(&mut lab, 3, &replace);
        follow(&mut lab, 3, &confirm);
    });
}

#[test]
fn host_is_maintained_and_its_vip_is_moved() {
    in_parallel(|| {
        let mut lab = three_hosts();
        let [there, back] = blocks("maintenance.md", "Move a VIP");
        follow(&mut lab, 1, &there);
        lab.until_only_at(2);
        follow(&mut lab, 1, &back);
        lab.until_only_at(1);

        let [drain, resume] = blocks("maintenance.md", "Maintain a host");
        let [script] = blocks("maintenance.md", "In a script");
        for block in [drain, script] {
            until_healthy(&lab, 3);
            follow(&mut lab, 1, &block);
            lab.until_only_at(2);
            follow(&mut lab, 1, &resume);
            lab.until_only_at(1);
        }
        let [restart] = blocks("maintenance.md", "Restart and upgrade without moving a VIP");
        follow(&mut lab, 1, &restart);
        lab.until_only_at(1);
    });
}

#[test]
fn service_is_restored_with_two_of_three_hosts_down() {
    in_parallel(|| {
        let mut lab = three_hosts();
        crash(&mut lab, &[2, 3], 1);
        lab.until("lb1 has lost the VIP", |lab| lab.vip_status(1)["owned_here"] == false);
        let [recover] = blocks("recovery.md", "Recover without a majority");
        follow(&mut lab, 1, &recover);
        lab.until_only_at(1);

        let [boot, confirm] = blocks("recovery.md", "Bring the other hosts back");
        for host in [2, 3] {
            follow(&mut lab, host, &boot);
        }
        lab.until_voters(&[1], &NAMES);
        follow(&mut lab, 1, &confirm);
    });
}

#[test]
fn all_nodes_are_restored_from_their_archives() {
    in_parallel(|| {
        let mut lab = three_hosts();
        let [back_up] = blocks("backup.md", "Back up a node");
        let [restore] = blocks("backup.md", "Restore a node");
        let [confirm] = blocks("backup.md", "Restore all nodes");
        for host in 1..=3 {
            follow(&mut lab, host, &back_up);
        }
        for node in &mut lab.nodes {
            node.kill();
            node.delete_state();
        }
        for host in 1..=3 {
            follow(&mut lab, host, &restore);
        }
        follow(&mut lab, 1, &confirm);
        lab.until_only_at(1);
    });
}

/// Returns the code in a page, each piece with whether it is a line of a block. Blocks of output and files are left out.
fn code_in(page: &str) -> Vec<(&str, bool)> {
    let mut code = Vec::new();
    let mut language: Option<&str> = None;
    for line in page.lines() {
        match (line.trim().strip_prefix("```"), language) {
            (Some(name), None) => language = Some(name),
            (Some(_), Some(_)) => language = None,
            (None, Some("" | "sh" | "bash")) => code.push((line, true)),
            (None, Some("console")) => code.extend(line.split_once("# ").map(|(_, typed)| (typed, true))),
            (None, Some(_)) => {}
            (None, None) if line.starts_with("    ") => code.push((line, true)),
            (None, None) => code.extend(line.split('`').skip(1).step_by(2).map(|span| (span, false))),
        }
    }
    code
}

/// Returns the parser's complaint. An incomplete command may lack arguments, or have placeholders for them.
fn mistake_in(command: &str, is_complete: bool) -> Option<clap::Error> {
    let error = Cli::try_parse_from(shlex::split(command).expect(command)).err()?;
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => None,
        ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand => Some(error),
        _ => is_complete.then_some(error),
    }
}

#[test]
fn parser_accepts_every_command_of_the_guide() {
    let guide = fs::read_dir(in_repository("docs/guide")).unwrap().map(|entry| entry.unwrap().path());
    let (mut count, mut mistakes) = (0, Vec::new());
    for path in guide.chain([in_repository("README.md")]) {
        let page = fs::read_to_string(&path).unwrap().replace("\\\n", " ");
        for (code, is_in_block) in code_in(&page) {
            let code = code.split(" #").next().unwrap();
            let parts = code.split(['|', '&', ';', '<', '>', '(', ')']).map(str::trim);
            for command in parts.filter(|part| part.starts_with("haclusterd ")) {
                count += 1;
                if let Some(error) = mistake_in(command, is_in_block && !command.contains('$')) {
                    mistakes.push(format!("{}: {command}\n{error}", path.display()));
                }
            }
        }
    }
    assert!(count > 50, "only {count} commands were found");
    assert!(mistakes.is_empty(), "{}", mistakes.join("\n"));
}
