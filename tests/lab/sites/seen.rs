//! What the client gets and what the nodes say, at the same time.

use super::past::{ROUTER, SECOND_VIP};
use super::remedy::{Remedy, host_named};
use crate::client::Request;
use crate::lab::{ClientThread, Lab};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt;
use std::thread::sleep;
use std::time::Duration;

const REQUEST_INTERVAL: Duration = Duration::from_millis(200);
/// A window has 15 requests, so each node of a balanced VIP gets several.
const WINDOW: Duration = Duration::from_secs(3);
const VERDICTS_PER_WINDOW: u32 = 3;

/// What `status` says on one node.
#[derive(Debug, Clone)]
pub struct Verdict {
    pub host: usize,
    /// Empty: the daemon does not answer.
    pub state: String,
    /// The node says that it is cut off, and does not know whether clients are served.
    pub does_not_know: bool,
    /// The texts of the problems without digits, because ages and counters differ between nodes.
    pub problems: Vec<String>,
    /// The term, if this node owns the VIP.
    pub own_term: Option<u64>,
    pub owner: Option<usize>,
    pub next_owner: Option<usize>,
    /// The worst problem is about a VIP that the client does not use.
    pub is_about_other_vip: bool,
    pub remedies: Vec<Remedy>,
}

impl Verdict {
    pub fn of_each(lab: &Lab, hosts: &[usize]) -> Vec<Verdict> {
        hosts.iter().map(|host| Verdict::of(lab, *host)).collect()
    }

    fn of(lab: &Lab, host: usize) -> Verdict {
        let status = lab.nodes[host - 1].ask("status").unwrap_or_default();
        let (health, vip) = (&status["health"], &status["vips"][0]);
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let problem = |problem: &Value| text(&problem["text"]).replace(|c: char| c.is_ascii_digit(), "");
        let problems = health["problems"].as_array().into_iter().flatten();
        Verdict {
            host,
            state: text(&health["state"]),
            does_not_know: health["cut_off"] == true && text(&health["text"]).contains("does not know"),
            problems: problems.clone().map(problem).collect(),
            own_term: if vip["owned_here"] == true { vip["term"].as_u64() } else { None },
            owner: vip["owner"].as_str().and_then(host_named),
            next_owner: vip["next_owner"].as_str().and_then(host_named),
            is_about_other_vip: matches!(
                health["problems"][0]["subject"].as_str(),
                Some(SECOND_VIP | ROUTER)
            ),
            remedies: problems.flat_map(|problem| Remedy::all_in(&text(&problem["fix"]), host)).collect(),
        }
    }
}

/// The requests and verdicts of a few seconds.
pub struct Window {
    requests: Vec<Request>,
    /// Several for each node, in order of time.
    pub verdicts: Vec<Verdict>,
}

impl Window {
    /// Returns true if every request got an answer.
    pub fn is_served(&self) -> bool {
        !self.requests.is_empty() && self.requests.iter().all(|request| request.answer.is_ok())
    }

    /// The hosts with at least one such verdict.
    pub fn hosts_with(&self, is_wanted: impl Fn(&Verdict) -> bool) -> BTreeSet<usize> {
        self.verdicts.iter().filter(|verdict| is_wanted(verdict)).map(|verdict| verdict.host).collect()
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        for host in self.hosts_with(|_| true) {
            let own = self.verdicts.iter().filter(|verdict| verdict.host == host);
            let mark = |verdict: &Verdict| if verdict.does_not_know { "?" } else { "" };
            let mut states: Vec<_> = own.map(|verdict| verdict.state.clone() + mark(verdict)).collect();
            states.dedup();
            write!(f, "lb{host} {}, ", states.join("/"))?;
        }
        let answers = self.requests.iter().filter_map(|request| request.answer.as_deref().ok());
        write!(f, "served {} of {}", answers.clone().count(), self.requests.len())?;
        for name in answers.collect::<BTreeSet<_>>() {
            write!(f, " {name}")?;
        }
        Ok(())
    }
}

/// A client that sends requests until it is dropped. There is only one, because two could share a round robin so that
/// neither meets a broken node.
pub struct Client(Option<ClientThread>);

impl Client {
    pub fn start(lab: &Lab) -> Client {
        Client(Some(ClientThread::start(lab.net, lab.vip[0], REQUEST_INTERVAL)))
    }

    /// Collects the requests of the next few seconds, and the verdicts of these hosts.
    pub fn watch(&mut self, lab: &Lab, hosts: &[usize]) -> Window {
        let earlier = self.restart(lab);
        let mut verdicts = Vec::new();
        for _ in 0..VERDICTS_PER_WINDOW {
            verdicts.extend(Verdict::of_each(lab, hosts));
            sleep(WINDOW / VERDICTS_PER_WINDOW);
        }
        earlier.end();
        Window { requests: self.restart(lab).end(), verdicts }
    }

    /// Continues with a new thread, and returns the stopped one.
    fn restart(&mut self, lab: &Lab) -> ClientThread {
        let old = self.0.take().unwrap();
        old.stop();
        *self = Client::start(lab);
        old
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take() {
            thread.end();
        }
    }
}
