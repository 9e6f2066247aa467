//! One round: builds a new site, gives it a past, injects one fault, and compares the verdicts of the nodes with the client.

use super::fault::{Fault, Kind, OWNER};
use super::oracle::Oracle;
use super::past::{self, Action};
use super::remedy::Remedy;
use super::seen::{Client, Verdict, Window};
use super::site::Site;
use crate::lab::Lab;
use crate::timing;
use std::collections::BTreeSet;
use std::fmt;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// After this time, observers have tried a new VIP often enough to have an opinion.
const WARM_UP: Duration = Duration::from_secs(6);
/// Time that the nodes get to react to a fault.
const REACTION_TIME: Duration = Duration::from_secs(15);
/// T7: a port that was open may only be tested after this time.
const CONNECT_INTERVAL: Duration = Duration::from_secs(15);
/// Time in which nodes must agree once. Their reports travel with a delay of up to 2 s.
const AGREEMENT_TIME: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Number of lines of each log that a failure shows.
const LOG_LINES: usize = 10;

#[derive(Debug, Clone)]
pub struct Round {
    pub seed: u64,
    pub site: Site,
    pub past: Vec<Action>,
    pub fault: Fault,
}

#[derive(Debug, Default)]
pub struct Outcome {
    /// What was seen in each step.
    pub steps: Vec<String>,
    pub violations: Vec<String>,
    /// The `status` and the end of the log of each node, from each step with a violation.
    pub details: String,
}

impl Round {
    pub fn draw(seed: u64, may_balance: bool) -> Round {
        let mut rng = fastrand::Rng::with_seed(seed);
        let site = Site::draw(&mut rng, may_balance);
        let fault = Fault::draw(&mut rng, &site);
        let past = past::draw(&mut rng, &site);
        Round { seed, site, past, fault: fault.vary(&mut rng) }
    }

    pub fn run(&self) -> Outcome {
        let mut lab = self.site.build();
        // Behind an allowlist, only a client shows the nodes that the VIP is served.
        let client = Client::start(&lab);
        for action in &self.past {
            action.perform(&self.site, &mut lab);
        }
        let mut run = Run { client, lab, outcome: Outcome::default() };
        if let Some(term) = run.check_intact_site(&self.site) {
            let oracle = Oracle { site: self.site, fault: self.fault, voters: run.voters(), term };
            let seen = run.check_fault(&oracle);
            run.check_agreement(&oracle);
            let running = run.check_failover(&oracle, oracle.promises_failover(&seen));
            run.check_remedies(&oracle, &running, self.seed);
        }
        run.outcome
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let actions: Vec<String> = self.past.iter().map(Action::to_string).collect();
        let past = if actions.is_empty() { "no past".to_owned() } else { actions.join(", ") };
        write!(f, "seed {} | {} | {past} | {}", self.seed, self.site, self.fault)
    }
}

struct Run {
    client: Client,
    lab: Lab,
    outcome: Outcome,
}

impl Run {
    /// Returns the owner's term. `None`: the site is not in the state for which the fault was drawn.
    fn check_intact_site(&mut self, site: &Site) -> Option<u64> {
        let hosts: Vec<usize> = site.hosts().collect();
        sleep(WARM_UP);
        let is_ok = |seen: &Window| seen.is_served() && seen.verdicts.iter().all(|it| it.state == "OK");
        let seen = self.watch_until(&hosts, is_ok);
        let term = Verdict::of_each(&self.lab, &[OWNER])[0].own_term;
        if !is_ok(&seen) || term.is_none() {
            let violation = format!("before the fault, all must be OK and lb{OWNER} the owner: {seen}");
            self.report(&hosts, [violation]);
        }
        if seen.is_served() { term } else { None }
    }

    fn voters(&self) -> Vec<usize> {
        let status = self.lab.nodes[OWNER - 1].ask("status").expect("the owner answers");
        let names = status["cluster"]["voters"].as_array().unwrap();
        let voters = self.lab.nodes.iter().filter(|node| names.contains(&node.name().into()));
        voters.map(|node| node.host).collect()
    }

    fn check_fault(&mut self, oracle: &Oracle) -> Window {
        oracle.fault.inject(&oracle.site, &mut self.lab);
        let until_test = if oracle.fault.closes_port() { CONNECT_INTERVAL } else { Duration::ZERO };
        sleep(until_test + REACTION_TIME + timing::extra_lease());
        let seen = self.client.watch(&self.lab, &oracle.running());
        self.outcome.steps.push(seen.to_string());
        self.report(&oracle.running(), oracle.violations(&seen));
        seen
    }

    fn check_agreement(&mut self, oracle: &Oracle) {
        let limit = Instant::now() + AGREEMENT_TIME;
        while let Some(violation) = oracle.disagreement(&Verdict::of_each(&self.lab, &oracle.running())) {
            if Instant::now() > limit {
                return self.report(&oracle.running(), [violation]);
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Cuts the owner's power, if a node has said `OK` or names a next owner. Returns the hosts that still run.
    fn check_failover(&mut self, oracle: &Oracle, is_promised: bool) -> Vec<usize> {
        let mut hosts = oracle.running();
        let verdicts = Verdict::of_each(&self.lab, &hosts);
        let Some(owner) = verdicts.iter().find(|it| it.own_term.is_some()).map(|it| it.host) else {
            self.report(&hosts, is_promised.then(|| "OK, but no node owns the VIP".to_owned()));
            return hosts;
        };
        let claims = oracle.claims(&verdicts, owner);
        if !is_promised && claims.is_empty() {
            return hosts;
        }
        Fault { host: owner, kind: Kind::PowerLoss }.inject(&oracle.site, &mut self.lab);
        hosts.retain(|host| *host != owner);
        let violations = |seen: &Window| {
            let mut violations = Vec::new();
            if is_promised && !seen.is_served() {
                violations.push(format!("OK, but the client is not served after lb{owner} has lost power"));
            }
            for (host, next) in &claims {
                if !seen.is_served() || !seen.hosts_with(|it| it.own_term.is_some()).contains(next) {
                    violations
                        .push(format!("lb{host} has named lb{next} as the next owner, which does not serve"));
                }
            }
            violations
        };
        let seen = self.watch_until(&hosts, |seen| violations(seen).is_empty());
        self.outcome.steps.push(format!("without lb{owner}: {seen}"));
        self.report(&hosts, violations(&seen));
        hosts
    }

    /// Runs the remedies that change nothing, and then one other. That one ends the state for which the rest was printed.
    fn check_remedies(&mut self, oracle: &Oracle, hosts: &[usize], seed: u64) {
        let (questions, changes): (Vec<_>, Vec<_>) =
            self.remedies(oracle, hosts).into_iter().partition(Remedy::is_question);
        for remedy in questions.into_iter().chain(fastrand::Rng::with_seed(seed).choice(changes)) {
            self.outcome.steps.push(remedy.to_string());
            // The nodes may still be reacting to the loss of the owner, and withdraw the remedy.
            let limit = Instant::now() + REACTION_TIME;
            while let Err(refusal) = remedy.run(&self.lab)
                && self.remedies(oracle, hosts).contains(&remedy)
            {
                if Instant::now() > limit {
                    return self.report(hosts, [format!("the remedy {remedy} is refused: {refusal}")]);
                }
                sleep(POLL_INTERVAL);
            }
        }
    }

    /// The commands that these running hosts suggest now.
    fn remedies(&self, oracle: &Oracle, hosts: &[usize]) -> BTreeSet<Remedy> {
        let all = Verdict::of_each(&self.lab, hosts).into_iter().flat_map(|verdict| verdict.remedies);
        all.filter(|remedy| remedy.applies(hosts, &oracle.contacts(remedy.host))).collect()
    }

    /// Returns the first good window, or the first one that begins after `REACTION_TIME`.
    fn watch_until(&mut self, hosts: &[usize], is_good: impl Fn(&Window) -> bool) -> Window {
        let limit = Instant::now() + REACTION_TIME;
        loop {
            let is_last = Instant::now() >= limit;
            let seen = self.client.watch(&self.lab, hosts);
            if is_last || is_good(&seen) {
                return seen;
            }
        }
    }

    /// Records the violations. If there are any, also records the details of these hosts.
    fn report(&mut self, hosts: &[usize], violations: impl IntoIterator<Item = String>) {
        let violations: Vec<String> = violations.into_iter().collect();
        if violations.is_empty() {
            return;
        }
        self.outcome.details += &format!("=== {}\n", violations.join("; "));
        for host in hosts {
            let node = &self.lab.nodes[host - 1];
            let status = String::from_utf8(node.run(&["status"]).stdout).unwrap();
            let log = node.log();
            let lines: Vec<&str> = log.lines().collect();
            let end = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
            self.outcome.details += &format!("--- status on lb{host}\n{status}--- log of lb{host}\n{end}\n");
        }
        self.outcome.violations.extend(violations);
    }
}
