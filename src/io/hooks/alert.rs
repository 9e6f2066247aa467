//! The contents of an alert about the cluster, and how each kind of receiver gets it. docs/reference/alerts.md describes them.

use super::webhook::{self, Post};
use super::{mail, run};
use crate::config::Config;
use crate::config::hooks::{AlertFormat, Deed, Hook, Mail};
use crate::engine::alerts::fired::Condition;
use haclusterd_proto::control::Snapshot;
use haclusterd_proto::history::OwnerChange;
use haclusterd_proto::member::line;
use haclusterd_proto::summary::{Problem, State, Summary};
use serde_json::{Value, json};
use std::time::{Duration, SystemTime};

/// Version of the JSON. Raise it when a key is removed or changes its meaning.
const SCHEMA: u32 = 1;
/// Maximum number of moves and of problems that an alert lists.
const MAX_LISTED: usize = 10;
/// Maximum length of the title, of another line, and of the text in bytes. ntfy makes a file of a longer text.
const MAX_TITLE: usize = 150;
const MAX_LINE: usize = 600;
const MAX_TEXT: usize = 3900;
/// A problem is new for this long. That of a receiver has lasted 30 s when it is first reported.
const NEW_MS: u64 = 35_000;
/// Alertmanager ends an alert that is not repeated within this time.
const ALERTMANAGER_TIME: Duration = Duration::from_secs(300);
/// Maximum time to wait for Alertmanager's clock.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(3);
/// Times are sent this much earlier. Alertmanager's clock is read from the `Date` of its answer to HEAD, which a reverse proxy may have
/// set. So such a proxy's clock may be at most this far ahead of Alertmanager's.
const CLOCK_MARGIN: Duration = Duration::from_secs(5);
/// The same margin if Alertmanager's clock is unknown.
const UNKNOWN_CLOCK_MARGIN: Duration = Duration::from_secs(24 * 3600);

/// Where alerts go.
#[derive(Debug, Clone)]
pub(crate) enum Receiver {
    Hook(Hook),
    Mail(Mail),
}

/// One message about the cluster.
#[derive(Debug, Clone)]
pub(crate) struct Alert {
    /// The same for each copy of this alert, whichever node sends it.
    pub id: u64,
    pub cluster: String,
    /// The node that sends it.
    pub node: String,
    pub summary: Summary,
    /// The moves since the last alert, the oldest first.
    pub moves: Vec<OwnerChange>,
    pub flapping: Option<Flapping>,
    /// The lasting alerts that the receiver has got, and whose end it does not know.
    pub fired: Vec<Condition>,
    pub is_test: bool,
}

/// The cluster changes too often for an alert about each change.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Flapping {
    /// Number of changes since the last alert. `None`: flapping has only begun.
    pub changes: Option<usize>,
    pub goes_on: bool,
}

impl Alert {
    /// An alert about the present state, without moves.
    #[must_use]
    pub(crate) fn new(id: u64, snapshot: &Snapshot) -> Alert {
        let (cluster, node) = (snapshot.cluster.id.clone(), snapshot.node.clone());
        Alert {
            id,
            cluster,
            node,
            summary: snapshot.summary(),
            moves: Vec::new(),
            flapping: None,
            fired: Vec::new(),
            is_test: false,
        }
    }

    fn id(&self) -> String {
        format!("{:016x}", self.id)
    }

    /// For example `DEGRADED: web moved from lb1 to lb2: lb1 stopped answering`.
    fn title(&self) -> String {
        let moved = self.moves.last().map(|last| match self.moves.len() {
            1 => describe(last),
            count => format!("{count} moves; {}", describe(last)),
        });
        // An older problem was in an earlier alert.
        let problems = &self.summary.problems;
        let is_new =
            |problem: &&Problem| self.summary.state == State::Degraded && problem.age_ms < Some(NEW_MS);
        let problem = problems.iter().find(is_new).or(problems.first()).map(|problem| problem.text.clone());
        let what = match self.summary.state {
            _ if self.is_test => return format!("TEST: alerts from {} arrive here", self.node),
            _ if self.summary.cut_off => format!("{} is cut off from the cluster", self.node),
            State::Ok => moved.map_or("all is well again".into(), |moved| format!("all is well; {moved}")),
            State::Degraded => moved.or(problem).unwrap_or_default(),
            State::Down => problem.unwrap_or_default(),
        };
        let flapping =
            if self.flapping.is_some_and(|flapping| flapping.goes_on) { " (flapping)" } else { "" };
        line(&format!("{}{flapping}: {what}", self.summary.word()), MAX_TITLE)
    }

    /// The lines after the title, without control characters.
    fn details(&self) -> Vec<String> {
        let mut lines = vec![format!("{}  {}", self.summary.word(), self.summary.text)];
        if let Some(Flapping { changes, goes_on }) = self.flapping {
            lines.extend(
                changes
                    .map(|changes| format!("the cluster has changed {changes} times since the last alert")),
            );
            lines.extend(
                goes_on.then(|| "the cluster flaps, so the next alert sums up its changes".to_owned()),
            );
        }
        for change in self.listed_moves() {
            let unowned = change.unowned_ms.map(|ms| format!("; no owner for {:.2} s", ms as f64 / 1000.0));
            lines.push(describe(change) + &unowned.unwrap_or_default());
        }
        for problem in self.summary.problems.iter().take(MAX_LISTED) {
            lines.push(problem.text.clone());
            lines.extend(problem.fix.as_ref().map(|fix| format!("  fix: {fix}")));
        }
        let mut room = MAX_TEXT - 3 * MAX_TITLE; // the title and the last two lines
        let fits = |text: &String| room.checked_sub(text.len() + 1).inspect(|left| room = *left).is_some();
        let count = lines.len();
        let mut lines: Vec<String> = lines.iter().map(|text| line(text, MAX_LINE)).take_while(fits).collect();
        if lines.len() < count || self.moves.len().max(self.summary.problems.len()) > MAX_LISTED {
            lines.push("and more: see `haclusterd status` and `haclusterd history`".into());
        }
        lines.push(format!("alert {} from {}", self.id(), self.node));
        lines
    }

    fn listed_moves(&self) -> &[OwnerChange] {
        &self.moves[self.moves.len().saturating_sub(MAX_LISTED)..]
    }

    fn text(&self) -> String {
        format!("{}\n{}", self.title(), self.details().join("\n"))
    }

    fn json(&self, hook: &str, text: &str) -> Value {
        let problems = self.summary.problems.iter().take(MAX_LISTED).map(|problem| {
            let fix = problem.fix.as_ref().map(|fix| line(fix, MAX_LINE));
            json!({
                "text": line(&problem.text, MAX_LINE), "age_ms": problem.age_ms, "fix": fix,
                "subject": problem.subject, "code": problem.code,
            })
        });
        json!({
            "schema": SCHEMA, "hook": hook, "node": self.node, "cluster": self.cluster, "id": self.id(),
            "verdict": self.summary.word(), "title": self.title(), "text": text, "test": self.is_test,
            "flapping": self.flapping.is_some_and(|flapping| flapping.goes_on),
            "problems": problems.collect::<Vec<_>>(), "moves": self.listed_moves(),
        })
    }

    fn for_ntfy(&self) -> Post {
        let (priority, tag) = match self.summary.state {
            _ if self.is_test => ("default", "test_tube"),
            State::Ok => ("default", "white_check_mark"),
            State::Degraded => ("high", "warning"),
            State::Down => ("urgent", "rotating_light"),
        };
        // A header must be ASCII. ntfy would decode words that begin with `=?`.
        let title =
            self.title().replace('…', "...").replace(|char: char| !char.is_ascii(), "?").replace("=?", "= ?");
        let headers = vec![("title", title), ("priority", priority.into()), ("tags", tag.into())];
        Post { content_type: "text/plain; charset=utf-8", headers, body: self.details().join("\n").into() }
    }

    /// Alertmanager knows alerts by their labels, and ends one whose end has passed. So this also names those that have
    /// fired and are over.
    fn for_alertmanager(&self, its_time: Option<SystemTime>) -> Value {
        let alert = |name: &str, severity: &str, is_firing: bool| {
            let mut alert = json!({
                "labels": { "alertname": name, "cluster": self.cluster, "severity": severity },
                "annotations": { "summary": self.title(), "description": self.details().join("\n"), "id": self.id() },
            });
            if let Some((start, end)) = alertmanager_period(its_time, is_firing) {
                alert["startsAt"] = rfc3339(start).into();
                alert["endsAt"] = rfc3339(end).into();
            }
            alert
        };
        let once = |name| {
            let mut alert = alert(name, "info", true);
            alert["labels"]["id"] = self.id().into();
            alert
        };
        if self.is_test {
            return json!([once("HaclusterdTest")]);
        }
        let present = Condition::of(self.summary.state, self.summary.cut_off);
        let mut all = Vec::new();
        for condition in Condition::ALL {
            let (name, severity) = match condition {
                Condition::CutOff => ("HaclusterdNodeCutOff", "critical"),
                Condition::Degraded => ("HaclusterdClusterDegraded", "warning"),
                Condition::Down => ("HaclusterdClusterDown", "critical"),
            };
            let is_firing = present == Some(condition);
            if is_firing || (self.fired.contains(&condition) && condition.is_ended_by(present)) {
                all.push(alert(name, severity, is_firing));
            }
        }
        all.extend((!self.moves.is_empty()).then(|| once("HaclusterdVipMoved")));
        all.into()
    }
}

/// Start and end of an alert by Alertmanager's clock. `None`: Alertmanager sets both.
///
/// An end in its future makes an alert fire. An end in the distant past is only the last resort, because newer versions
/// ignore one that lies before the alert's start.
fn alertmanager_period(its_time: Option<SystemTime>, is_firing: bool) -> Option<(SystemTime, SystemTime)> {
    let start = match its_time {
        Some(now) => now - CLOCK_MARGIN,
        None if is_firing => return None,
        None => SystemTime::now() - UNKNOWN_CLOCK_MARGIN,
    };
    Some((start, if is_firing { start + CLOCK_MARGIN + ALERTMANAGER_TIME } else { start }))
}

fn rfc3339(time: SystemTime) -> String {
    format!("{:.3}", jiff::Timestamp::try_from(time).unwrap_or_default())
}

fn describe(OwnerChange { vip, from, to, cause, .. }: &OwnerChange) -> String {
    match from {
        Some(from) if from != to => format!("{vip} moved from {from} to {to}: {cause}"),
        _ => format!("{vip} is on {to} again: {cause}"),
    }
}

impl Receiver {
    /// The hooks and the mail that get alerts.
    #[must_use]
    pub(crate) fn all_of(config: &Config) -> Vec<Receiver> {
        let hooks = config.hooks.iter().filter(|hook| hook.alerts.is_some()).cloned().map(Receiver::Hook);
        hooks.chain(config.mail.clone().filter(|mail| mail.alerts).map(Receiver::Mail)).collect()
    }

    /// `hook NAME` or `mail`. On all nodes, receivers with the same label count as one.
    #[must_use]
    pub(crate) fn label(&self) -> String {
        match self {
            Receiver::Hook(hook) => format!("hook {}", hook.name),
            Receiver::Mail(_) => "mail".into(),
        }
    }

    /// Whether an alert must be repeated while it lasts.
    #[must_use]
    pub(crate) fn forgets(&self) -> bool {
        matches!(self, Receiver::Hook(Hook { alerts: Some(AlertFormat::Alertmanager), .. }))
    }

    /// Makes one attempt. Blocks, so call this in a separate thread.
    /// If a mail has reached only some recipients, returns why the others were refused.
    ///
    /// # Errors
    /// Says why the receiver has not accepted the alert.
    pub(crate) fn send(&self, alert: &Alert) -> Result<Option<String>, String> {
        let hook = match self {
            Receiver::Hook(hook) => hook,
            Receiver::Mail(settings) => {
                let subject =
                    format!("[{}] {}", settings.router_id.as_deref().unwrap_or("haclusterd"), alert.title());
                let text = alert.details().join("\r\n") + "\r\n";
                return mail::send_once(settings, &alert.node, &mail::Letter { id: alert.id, subject, text });
            }
        };
        let url = match &hook.deed {
            Deed::Webhook(url) => url,
            Deed::Command(words) => {
                let environment = vec![
                    ("HACLUSTERD_HOOK", hook.name.clone()),
                    ("HACLUSTERD_NODE", alert.node.clone()),
                    ("HACLUSTERD_ID", alert.id()),
                    ("HACLUSTERD_VERDICT", alert.summary.word()),
                    ("HACLUSTERD_TITLE", alert.title()),
                ];
                let input = format!("{}\n", alert.json(&hook.name, &alert.text())).into();
                return run::run_command(hook, words, environment, input, &|_| ()).map(|()| None);
            }
        };
        let text = webhook::for_chat(&alert.text());
        let json = match hook.alerts.unwrap_or(AlertFormat::Json) {
            AlertFormat::Ntfy => return webhook::post(url, alert.for_ntfy(), hook.timeout).map(|()| None),
            AlertFormat::Json => alert.json(&hook.name, &text),
            AlertFormat::Slack => json!({ "text": text }),
            AlertFormat::Alertmanager => {
                alert.for_alertmanager(webhook::server_time(url, hook.timeout.min(CLOCK_TIMEOUT)))
            }
        };
        webhook::post(url, Post::json(format!("{json}\n").into()), hook.timeout).map(|()| None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alert(state: State, problems: Vec<Problem>) -> Alert {
        let summary = Summary { state, text: "1 of 1 VIPs served".into(), problems, cut_off: false };
        Alert {
            id: 7,
            cluster: "c".into(),
            node: "lb2".into(),
            summary,
            moves: Vec::new(),
            flapping: None,
            fired: Condition::ALL.into(),
            is_test: false,
        }
    }

    #[test]
    fn text_of_checks_stays_text_and_has_a_limit() {
        let problem =
            Problem::new(format!("Zürich\r\nBcc: x\x1b <!channel> =?utf-8?q?a?= {}", "ü".repeat(900)));
        let alert = alert(State::Degraded, vec![problem; 50]);
        let text = alert.text();
        assert!(text.len() <= MAX_TEXT && text.contains("\nand more: "), "{text}");
        assert!(
            text.lines().all(|line| !line.contains(char::is_control) && !line.starts_with("Bcc")),
            "{text}"
        );
        assert!(webhook::for_chat(&text).contains("Zürich  Bcc: x  &lt;!channel&gt;"));
        let (_, title) = &alert.for_ntfy().headers[0];
        assert!(title.is_ascii() && !title.contains("=?"), "{title}");
    }

    #[test]
    fn alertmanager_learns_which_alerts_are_over() {
        let firing = |alert: Alert| {
            let all = alert.for_alertmanager(Some(SystemTime::now()));
            let state = |it: &Value| (it["labels"]["alertname"].to_string(), it["endsAt"] != it["startsAt"]);
            all.as_array()
                .unwrap()
                .iter()
                .map(state)
                .map(|(name, on)| format!("{} {on}", &name[11..name.len() - 1]))
                .collect::<Vec<_>>()
        };
        assert_eq!(firing(alert(State::Down, Vec::new())), ["ClusterDegraded false", "ClusterDown true"]);
        assert_eq!(
            firing(alert(State::Ok, Vec::new())),
            ["NodeCutOff false", "ClusterDegraded false", "ClusterDown false"]
        );
        let mut cut_off = alert(State::Down, Vec::new());
        cut_off.summary.cut_off = true;
        assert_eq!(firing(cut_off), ["NodeCutOff true"]);

        let after =
            |fired: &[Condition], state| firing(Alert { fired: fired.into(), ..alert(state, Vec::new()) });
        assert_eq!(after(&[], State::Degraded), ["ClusterDegraded true"]);
        assert_eq!(after(&[Condition::Degraded], State::Ok), ["ClusterDegraded false"]);
    }

    #[test]
    fn times_follow_the_clock_of_alertmanager() {
        let down = alert(State::Down, Vec::new());
        for year in [2001, 2201] {
            let all =
                down.for_alertmanager(humantime::parse_rfc3339(&format!("{year}-01-01T00:00:10Z")).ok());
            assert_eq!(all[0]["endsAt"], format!("{year}-01-01T00:00:05.000Z"));
            assert_eq!(all[1]["startsAt"], all[0]["endsAt"]);
            assert_eq!(all[1]["endsAt"], format!("{year}-01-01T00:05:10.000Z"));
        }
        let all = down.for_alertmanager(None);
        let end = humantime::parse_rfc3339(all[0]["endsAt"].as_str().unwrap()).unwrap();
        assert!(end.elapsed().unwrap() > Duration::from_secs(3600));
        assert_eq!((all[1].get("startsAt"), all[1].get("endsAt")), (None, None));
    }
}
