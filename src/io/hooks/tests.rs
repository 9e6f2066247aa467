use super::*;
use crate::engine::hooks::Kind;
use crate::test_support::{safe_dir, write_program};

struct Case {
    dir: tempfile::TempDir,
}

impl Case {
    fn new() -> Case {
        Case { dir: safe_dir() }
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// Creates a shell script that runs `body` in this directory. Returns its path.
    fn program(&self, name: &str, body: &str) -> String {
        let path = self.path(name);
        let text = format!("#!/bin/sh\ncd {}\n{body}\n", self.dir.path().display());
        write_program(Path::new(&path), &text);
        path
    }

    fn config(&self, settings: &str) -> Box<Config> {
        self.config_with("web", "'10.0.0.9/24'", settings)
    }

    fn config_with(&self, vip: &str, addresses: &str, settings: &str) -> Box<Config> {
        let text = format!(
            "[node]\nname = 'lb1'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n[[vip]]\nname = '{vip}'\naddresses = [{addresses}]\n{settings}"
        );
        Box::new(Config::parse(&text, Path::new("t.toml")).unwrap())
    }

    /// Returns a hook that runs `body`, and then writes what it has got to `out`.
    fn route_hook(&self, body: &str) -> String {
        let body = format!("{body}\necho $HACLUSTERD_VIP $HACLUSTERD_STATE $HACLUSTERD_ADDRESSES >> out");
        format!("[[hook]]\nname = 'route'\ncommand = '{}'\n", self.program("route", &body))
    }

    fn start(&self, settings: &str) -> Hooks {
        Hooks::start(&self.config(settings), &self.dir.path().join("state"))
    }

    /// Waits until the file `out` has at least `count` lines, and returns them.
    async fn lines(&self, count: usize) -> Vec<String> {
        let until = Instant::now() + Duration::from_secs(20);
        loop {
            let text = std::fs::read_to_string(self.path("out")).unwrap_or_default();
            let lines: Vec<String> = text.lines().map(str::to_owned).collect();
            if lines.len() >= count {
                return lines;
            }
            assert!(Instant::now() < until, "{lines:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

fn changed(part: HookState, epoch: u64) -> Box<StateChange> {
    Box::new(StateChange {
        kind: Kind::Vip,
        name: "web".into(),
        part,
        priority: 100,
        old_owner: String::new(),
        new_owner: "lb1".into(),
        epoch,
        reason: String::new(),
    })
}

#[tokio::test]
async fn programs_run_one_at_a_time_and_skip_outdated_changes() {
    let case = Case::new();
    let slow = case.program("slow", "sleep 0.2; echo \"$@\" >> out");
    let hooks = case.start(&format!("notify_master = ['{slow}', 'm']\nnotify = ['{slow}', 'n']\n"));
    for (part, epoch) in
        [(HookState::Backup, 1), (HookState::Owner, 2), (HookState::Backup, 2), (HookState::Owner, 3)]
    {
        hooks.changed(changed(part, epoch));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    hooks.changed(changed(HookState::Stop, 3));
    hooks.stop().await;
    assert_eq!(case.lines(2).await, ["n INSTANCE web BACKUP 100", "n INSTANCE web STOP 100"]);
    hooks.changed(changed(HookState::Owner, 4));
    assert_eq!(case.lines(4).await[2..], ["m", "n INSTANCE web MASTER 100"], "notify_master before notify");
}

#[tokio::test]
async fn hook_is_retried_until_it_succeeds_and_its_failure_is_shown() {
    let case = Case::new();
    let body =
        "read line; echo \"$HACLUSTERD_STATE $line\" >> out; [ -e works ] || { echo no rights; exit 3; }";
    let program = case.program("hook", body);
    let hooks = case.start(&format!("[[hook]]\nname = 'cloud'\ncommand = '{program}'\n"));
    hooks.changed(changed(HookState::Owner, 7));
    case.lines(1).await;
    let counters = hooks.counters();
    while counters.all()[1].1 == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let warning = counters.problems().remove(0).text;
    assert!(warning.starts_with("hook cloud fails, and is retried until it succeeds"), "{warning}");
    assert!(warning.ends_with("exit code 3: no rights"), "{warning}");
    std::fs::write(case.path("works"), "").unwrap();
    let lines = case.lines(2).await;
    assert!(
        lines[1].starts_with("owner {\"schema\":1,\"hook\":\"cloud\",\"node\":\"lb1\",\"vip\":\"web\""),
        "{lines:?}"
    );
    hooks.changed(changed(HookState::Stop, 7));
    hooks.stop().await;
    assert_eq!((case.lines(3).await.len(), counters.problems().len()), (3, 0));
    assert_eq!(counters.all()[..2], [("hooks_run", 3), ("hooks_failed", 1)]);
}

#[tokio::test]
async fn after_a_restart_only_hooks_that_had_not_succeeded_run_again() {
    let case = Case::new();
    let program = case
        .program("hook", "echo $HACLUSTERD_STATE $HACLUSTERD_EPOCH >> out; [ ! -e hang ] || exec sleep 1");
    let settings = format!("[[hook]]\nname = 'cloud'\ncommand = '{program}'\ntimeout = '10s'\n");
    let hooks = case.start(&settings);
    hooks.changed(changed(HookState::Owner, 7));
    case.lines(1).await;
    wait_until_stored(&case, false).await;
    let hooks = case.start(&settings);
    hooks.changed(changed(HookState::Owner, 7));
    std::fs::write(case.path("hang"), "").unwrap();
    hooks.changed(changed(HookState::Owner, 8));
    assert_eq!(case.lines(2).await, ["owner 7", "owner 8"], "not again for 7");
    wait_until_stored(&case, true).await;
    // As if the daemon had crashed during this run.
    let hooks = case.start(&settings);
    hooks.changed(changed(HookState::Owner, 8));
    assert_eq!(case.lines(3).await[2], "owner 8");
}

async fn wait_until_stored(case: &Case, owed: bool) {
    let dir = case.dir.path().join("state");
    while !ledger::load(&dir).iter().any(|record| record.owed == owed) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn hook_of_the_owner_runs_again_at_the_interval() {
    let case = Case::new();
    let program = case.program("hook", "echo $HACLUSTERD_STATE >> out");
    let hooks = case.start(&format!("[[hook]]\nname = 'cloud'\ncommand = '{program}'\nreconcile = '1s'\n"));
    hooks.changed(changed(HookState::Owner, 7));
    assert_eq!(case.lines(2).await, ["owner", "owner"]);
    hooks.changed(changed(HookState::Backup, 7));
    case.lines(3).await;
    tokio::time::sleep(Duration::from_millis(1200)).await;
    assert_eq!(case.lines(3).await, ["owner", "owner", "backup"]);
}

#[tokio::test]
async fn reader_of_the_fifo_is_restarted() {
    let case = Case::new();
    let reader = case.program("reader", "read line < $2; echo \"$1 $line\" >> out");
    let hooks = case.start(&format!(
        "[[vrrp]]\nname = 'VI_1'\nvrid = 1\naddresses = ['10.0.0.8']\n\
         [notify]\nfifo = '{}'\nfifo_script = ['{reader}', 'x']\n",
        case.path("fifo")
    ));
    hooks.changed(changed(HookState::Backup, 0));
    assert_eq!(case.lines(1).await, ["x INSTANCE \"web\" BACKUP 100"]);
    hooks.changed(changed(HookState::Owner, 0));
    assert_eq!(case.lines(2).await[1], "x INSTANCE \"web\" MASTER 100");
}

#[tokio::test]
async fn new_hook_runs_after_a_reload_and_a_hanging_one_is_shown() {
    let case = Case::new();
    let hooks = case.start("");
    hooks.changed(changed(HookState::Backup, 7));
    hooks.changed(changed(HookState::Owner, 8));
    let program =
        case.program("hook", "echo $HACLUSTERD_STATE >> out; trap '' TERM; sleep 1; sleep 1; sleep 60");
    let settings = format!("[[hook]]\nname = 'cloud'\ncommand = '{program}'\ntimeout = '100ms'\n");
    hooks.reconfigure(case.config(&settings));
    assert_eq!(case.lines(1).await, ["owner"]);
    let counters = hooks.counters();
    while counters.problems().is_empty() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(counters.all()[0], ("hooks_run", 0), "it has not ended yet");
    assert!(counters.problems()[0].text.ends_with("did not exit within 100ms"), "{:?}", counters.problems());
    hooks.reconfigure(case.config(""));
    while !counters.problems().is_empty() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn repeated_ownership_runs_hooks_and_programs_again() {
    let case = Case::new();
    let program = case.program("note", "echo $1 >> out");
    let hooks = case.start(&format!(
        "notify_master = ['{program}', 'm']\n[[hook]]\nname = 'dns'\ncommand = ['{program}', 'h']\n"
    ));
    for round in 1..=3 {
        hooks.changed(changed(HookState::Owner, 2));
        assert_eq!(case.lines(2 * round).await.iter().filter(|line| *line == "h").count(), round);
    }
}

#[tokio::test]
async fn hook_learns_the_end_of_a_vip_before_it_runs_for_its_successor() {
    for (name, addresses, expected) in [
        ("www", "'10.0.0.9/24'", &["web backup 10.0.0.9", "www owner 10.0.0.9"][..]),
        ("web", "'10.0.0.8/24'", &["web backup 10.0.0.9", "web owner 10.0.0.8"]),
        ("web", "'10.0.0.9/24', '10.0.0.8/24'", &["web owner 10.0.0.9 10.0.0.8"]),
    ] {
        let case = Case::new();
        let hook = case.route_hook("[ $HACLUSTERD_STATE = owner ] || sleep 0.2");
        let hooks = case.start(&hook);
        hooks.changed(changed(HookState::Owner, 7));
        case.lines(1).await;

        hooks.reconfigure(case.config_with(name, addresses, &hook));
        // The engine reports nothing if only the name changes.
        if name == "web" {
            hooks.changed(changed(HookState::Owner, 1));
        }
        assert_eq!(case.lines(1 + expected.len()).await[1..], *expected);
    }
}

#[tokio::test]
async fn busy_programs_that_are_removed_with_their_vip_learn_its_end() {
    let case = Case::new();
    let wait = "until [ -e go ]; do sleep 0.01; done";
    let notify = case.program("notify", &format!("{wait}; echo $2 $3 >> out"));
    let hooks = case.start(&format!("notify = ['{notify}']\n{}vips = ['web']", case.route_hook(wait)));
    hooks.changed(changed(HookState::Owner, 7));
    hooks.changed(changed(HookState::Backup, 7));
    hooks.reconfigure(case.config_with("api", "'10.0.0.8/24'", ""));
    tokio::task::yield_now().await;
    std::fs::write(case.path("go"), "").unwrap();

    let mut lines = case.lines(4).await;
    lines.sort_by_key(|line| line.ends_with("10.0.0.9"));
    assert_eq!(lines, ["web MASTER", "web BACKUP", "web owner 10.0.0.9", "web backup 10.0.0.9"]);
}

#[tokio::test]
async fn end_of_a_vip_that_was_removed_while_no_daemon_ran_is_repeated_until_the_hook_succeeds() {
    let case = Case::new();
    let hook = case.route_hook("[ $HACLUSTERD_STATE = owner ] || [ -e failed ] || { touch failed; exit 1; }");
    let hooks = case.start(&hook);
    hooks.changed(changed(HookState::Owner, 7));
    wait_until_stored(&case, false).await;

    let state = case.dir.path().join("state");
    let _next = Hooks::start(&case.config_with("api", "'10.0.0.8/24'", &hook), &state);
    assert_eq!(case.lines(2).await, ["web owner 10.0.0.9", "web backup 10.0.0.9"]);
    while !ledger::load(&state).is_empty() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn hook_that_always_fails_for_a_removed_vip_is_given_up() {
    let case = Case::new();
    let hook = case.route_hook("[ $HACLUSTERD_STATE = owner ] || { echo failed >> out; exit 1; }");
    let hooks = case.start(&hook);
    hooks.changed(changed(HookState::Owner, 7));
    wait_until_stored(&case, false).await;

    hooks.reconfigure(case.config_with("api", "'10.0.0.8/24'", &hook));
    let deadline = Instant::now() + Duration::from_secs(60);
    while !ledger::load(&case.dir.path().join("state")).is_empty() {
        assert!(Instant::now() < deadline, "the hook is still repeated");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(case.lines(1).await[1..], ["failed"; 5]);
}

#[test]
fn failed_program_is_named_without_its_arguments() {
    let words = ["/bin/false", "-a", "S3CR"].map(String::from).into();
    let result = run_programs(&[crate::config::hooks::Program { words, user: None }], &|_| ());
    assert_eq!(result, Err("/bin/false: exit code 1".into()));
}
