//! Records in this node's events which user ran which command.

use crate::io::api::control::Command;
use crate::io::api::events::Events;
use crate::io::locked;
use haclusterd_proto::control::Event;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// Equal commands of one process within this time are recorded once: `haclusterd move` repeats its request for up
/// to 30 s.
const REPETITION_PERIOD: Duration = Duration::from_secs(60);
/// Maximum number of refused commands that are recorded in [`FORBIDDEN_PERIOD`]. More would push out all other events.
const MAX_FORBIDDEN: usize = 20;
const FORBIDDEN_PERIOD: Duration = Duration::from_secs(3600);
/// Number of commands that `haclusterd status` shows, the latest ones.
const MAX_LATEST: usize = 50;
/// Maximum length of a command, in characters.
const MAX_TEXT: usize = 500;
/// How long to wait for the name of a user. Afterwards, the numeric ID is recorded.
const NAME_TIMEOUT: Duration = Duration::from_millis(100);

pub(in crate::daemon) struct CommandLog {
    node: String,
    events: Arc<Events>,
    recorded: Mutex<Recorded>,
}

#[derive(Default)]
struct Recorded {
    /// When each command was run, the command, and the text of its event. The newest comes first.
    latest: VecDeque<(Instant, Command, String)>,
    /// When commands were refused for lack of permission.
    forbidden: VecDeque<Instant>,
}

impl CommandLog {
    pub(crate) fn new(node: String, events: Arc<Events>) -> CommandLog {
        CommandLog { node, events, recorded: Mutex::default() }
    }

    /// Records a command, unless it repeats the last one or there are too many refused ones.
    pub(crate) async fn record(&self, mut command: Command) {
        command.text = command.text.chars().take(MAX_TEXT).collect();
        if !locked(&self.recorded).must_record(&command) {
            return;
        }
        let user = user_name(command.caller.uid).await;
        let mut text = format!("{user} ran `haclusterd {}` on {}", command.text, self.node);
        if let Some(reason) = &command.refusal {
            text += &format!(": refused: {}", reason.replace('\n', " "));
        }
        match command.caller.may_act() {
            true => tracing::info!("{text}"),
            false => tracing::warn!("{text}"),
        }
        self.events.note(!command.caller.may_act(), &text);
        let latest = &mut locked(&self.recorded).latest;
        latest.truncate(MAX_LATEST - 1);
        latest.push_front((Instant::now(), command, text));
    }

    /// The latest commands, newest first.
    pub(crate) fn latest(&self) -> Vec<Event> {
        let age_ms = |at: &Instant| u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        let event =
            |(at, _, text): &(Instant, Command, String)| Event { age_ms: age_ms(at), text: text.clone() };
        locked(&self.recorded).latest.iter().map(event).collect()
    }
}

impl Recorded {
    /// Whether the command must be recorded. Counts it if it was refused for lack of permission.
    fn must_record(&mut self, command: &Command) -> bool {
        if !command.caller.may_act() {
            self.forbidden.retain(|at| at.elapsed() < FORBIDDEN_PERIOD);
            if self.forbidden.len() >= MAX_FORBIDDEN {
                return false;
            }
            self.forbidden.push_back(Instant::now());
        }
        !self.latest.iter().any(|(at, earlier, _)| {
            at.elapsed() < REPETITION_PERIOD
                && (earlier.caller, &earlier.text) == (command.caller, &command.text)
        })
    }
}

/// The name of a user, or `user` and the numeric ID. Only reads the local file, because a name service such as LDAP may
/// take seconds.
async fn user_name(uid: u32) -> String {
    if uid == 0 {
        return "root".into();
    }
    let find = move || {
        let users = std::fs::read_to_string("/etc/passwd").ok()?;
        let name = |line: &str| {
            let mut fields = line.split(':');
            let name = fields.next()?;
            (fields.nth(1)?.parse() == Ok(uid)).then(|| name.to_owned())
        };
        users.lines().find_map(name)
    };
    let found = timeout(NAME_TIMEOUT, tokio::task::spawn_blocking(find)).await;
    found.ok().and_then(Result::ok).flatten().unwrap_or_else(|| format!("user {uid}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::api::control::Caller;

    const NOBODY: u32 = 65534;

    fn command(uid: u32, pid: i32, text: &str, refusal: Option<&str>) -> Command {
        let caller = Caller { uid, pid: Some(pid) };
        Command { caller, text: text.into(), refusal: refusal.map(str::to_owned) }
    }

    async fn events(commands: impl IntoIterator<Item = Command>) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        let log = CommandLog::new("lb1".into(), Arc::new(Events::open(dir.path())));
        for command in commands {
            log.record(command).await;
        }
        log.events.after(0).into_iter().map(|event| event.text).collect()
    }

    #[tokio::test]
    async fn an_event_names_the_user_the_node_and_the_command() {
        let said = events([
            command(0, 1, "remove lb3", None),
            command(0, 2, "remove lb2", Some("lb2 is alive:\nstop it first")),
            command(NOBODY, 3, "leave", Some("no")),
            command(4_000_000, 4, "leave", Some("no")),
        ]);
        assert_eq!(
            said.await,
            [
                "root ran `haclusterd remove lb3` on lb1",
                "root ran `haclusterd remove lb2` on lb1: refused: lb2 is alive: stop it first",
                "nobody ran `haclusterd leave` on lb1: refused: no",
                "user 4000000 ran `haclusterd leave` on lb1: refused: no",
            ]
        );
    }

    #[tokio::test]
    async fn a_command_that_repeats_its_request_is_one_event() {
        let repeated = |_| command(0, 1, "move web lb2", None);
        let again = [command(0, 2, "move web lb2", None), command(0, 1, "move web auto", None)];
        assert_eq!(events((0..30).map(repeated).chain(again)).await.len(), 3);
    }

    #[tokio::test]
    async fn attempts_without_permission_do_not_push_out_other_events() {
        let attempt = |pid| command(NOBODY, pid, "leave", Some("no"));
        let said = events((0..100).map(attempt).chain([command(0, 1, "reload", None)])).await;
        assert_eq!(said.len(), MAX_FORBIDDEN + 1);
        assert_eq!(said.last().unwrap(), "root ran `haclusterd reload` on lb1");
    }
}
