//! Routes and rules that are added and removed together with a VIP's addresses. They are marked with [`PROTOCOL`], so
//! that the daemon never changes those of an operator or a routing daemon, and finds those that a crashed incarnation
//! has left.

mod message;
mod removed;

pub(crate) use removed::RemovedRouting;

use super::{Errno, IFA_PROTO, Kernel, KernelError, errno};
use crate::config::{Position, Route, Rule};
use futures::TryStreamExt;
use futures::future::join_all;
use message::RouteKey;
use rtnetlink::Handle;
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REQUEST};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::RouteMessage;
use rtnetlink::packet_route::rule::RuleMessage;
use std::io;
use std::time::Duration;
use tokio::sync::oneshot;

/// Protocol number of the daemon's routes (`RTPROT_…`) and rules. Same number as for its addresses.
pub(crate) const PROTOCOL: u8 = IFA_PROTO;
/// How long to wait for a list of routes. The kernel looks through all routes of the host, of which there can be a
/// million.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// A route or a rule that moves with a VIP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RoutingEntry {
    Route(Route),
    Rule(Rule),
}

#[derive(Debug, thiserror::Error)]
pub enum RoutingError {
    #[error("there is no interface {0}")]
    NoInterface(String),
    #[error(
        "another program has already added the same one: remove that one, or change the metric of this route \
         or the priority of this rule"
    )]
    Foreign,
    #[error("the kernel refused it: {source}{remedy}")]
    Refused { source: io::Error, remedy: &'static str },
    #[error(transparent)]
    Kernel(#[from] KernelError),
}

/// The results of [`Kernel::put_later`].
pub(in crate::io) type PendingRouting = oneshot::Receiver<Vec<Result<(), RoutingError>>>;

impl RoutingEntry {
    /// Whether other routes may have its destination and metric. The kernel then only refuses an identical one.
    #[must_use]
    pub(crate) fn coexists(&self) -> bool {
        matches!(self, RoutingEntry::Route(route) if route.position.is_some())
    }

    /// The route or rule as it is written in the configuration.
    #[must_use]
    pub fn text(&self) -> &str {
        match self {
            RoutingEntry::Route(route) => &route.text,
            RoutingEntry::Rule(rule) => &rule.text,
        }
    }

    /// `route` or `rule`, for messages.
    #[must_use]
    pub(crate) fn word(&self) -> &'static str {
        match self {
            RoutingEntry::Route(_) => "route",
            RoutingEntry::Rule(_) => "rule",
        }
    }
}

impl Kernel {
    /// Adds these routes and rules in this order. Returns the result for each.
    ///
    /// `true`: this incarnation has added the entry before, so it may exist. Otherwise, an entry of the daemon in the
    /// same place is replaced, and an entry of another program is an error.
    pub async fn put(&self, routing: &[(&RoutingEntry, bool)]) -> Vec<Result<(), RoutingError>> {
        let handle = self.connect();
        let mut outcomes = join_all(routing.iter().map(|(entry, _)| add(&handle, entry))).await;
        for (outcome, (entry, known)) in outcomes.iter_mut().zip(routing) {
            if matches!(outcome, Err(Failure::Errno(Errno::EXIST))) {
                *outcome =
                    if *known || entry.coexists() { Ok(()) } else { replace(&handle, entry, routing).await };
            }
        }
        let to_error = |(outcome, (entry, _)): (Result<(), Failure>, &(&RoutingEntry, bool))| {
            outcome.map_err(|failure| failure.for_entry(entry))
        };
        outcomes.into_iter().zip(routing).map(to_error).collect()
    }

    /// Like [`Kernel::put`], but does not wait.
    pub(in crate::io) fn put_later(&self, routing: Vec<(RoutingEntry, bool)>) -> PendingRouting {
        let kernel = self.clone();
        self.renew_later(async move {
            let routing: Vec<_> = routing.iter().map(|(entry, known)| (entry, *known)).collect();
            kernel.put(&routing).await
        })
    }

    /// Removes these routes and rules in this order, if the daemon has added them. Returns the result for each. A
    /// missing entry is not an error.
    pub async fn take(&self, routing: &[&RoutingEntry]) -> Vec<Result<(), RoutingError>> {
        self.await_renewals().await;
        let handle = self.connect();
        let outcomes = join_all(routing.iter().map(|entry| remove(&handle, entry))).await;
        let to_error = |(outcome, entry): (Result<bool, Failure>, &&RoutingEntry)| {
            outcome.map(drop).map_err(|failure| failure.for_entry(entry))
        };
        outcomes.into_iter().zip(routing).map(to_error).collect()
    }

    /// Removes all routes and rules of the daemon except these. Returns how many routes and rules were removed.
    pub async fn sweep_routing(&self, keep: &[RoutingEntry]) -> Result<(usize, usize), KernelError> {
        let (connection, handle, _) = rtnetlink::new_connection_with_strict_check()?;
        tokio::spawn(connection);
        let routes: Vec<RouteMessage> =
            own_routes(&handle).await?.into_iter().filter(is_other_route(keep)).collect();
        let rules: Vec<RuleMessage> =
            own_rules(&handle).await?.into_iter().filter(is_other_rule(keep)).collect();
        for rule in &rules {
            let answer = await_answer(handle.rule().del(rule.clone()).execute()).await;
            check_sweep(answer, || "a routing rule".into())?;
        }
        for key in routes.iter().filter_map(RouteKey::of) {
            let answer = await_answer(handle.route().del(key.message()).execute()).await;
            check_sweep(answer, || format!("the route to {}", key.to))?;
        }
        Ok((routes.len(), rules.len()))
    }
}

/// Selects routes that are not in the same place as one of these.
fn is_other_route(keep: &[RoutingEntry]) -> impl Fn(&RouteMessage) -> bool {
    let key_of = |entry: &RoutingEntry| match entry {
        RoutingEntry::Route(route) => Some(RouteKey::from(route)),
        RoutingEntry::Rule(_) => None,
    };
    let keys: Vec<RouteKey> = keep.iter().filter_map(key_of).collect();
    move |message| !RouteKey::of(message).is_some_and(|key| keys.iter().any(|kept| kept.conflicts_with(&key)))
}

/// Selects rules that are not among these.
fn is_other_rule(keep: &[RoutingEntry]) -> impl Fn(&RuleMessage) -> bool {
    let message_of = |entry: &RoutingEntry| match entry {
        RoutingEntry::Rule(rule) => Some(message::rule(rule)),
        RoutingEntry::Route(_) => None,
    };
    let messages: Vec<RuleMessage> = keep.iter().filter_map(message_of).collect();
    move |message| !messages.iter().any(|kept| message::is_listed_as(kept, message))
}

/// All routes of the daemon.
async fn own_routes(handle: &Handle) -> Result<Vec<RouteMessage>, KernelError> {
    let mut all = Vec::new();
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let request = handle.route().dump().match_family(family).match_protocol(PROTOCOL.into());
        let list = request.execute().try_collect::<Vec<_>>();
        all.extend(listed("routes", tokio::time::timeout(LIST_TIMEOUT, list).await)?);
    }
    // Old kernels ignore the filter in the request.
    all.retain(|route| u8::from(route.header.protocol) == PROTOCOL);
    Ok(all)
}

/// All rules of the daemon.
async fn own_rules(handle: &Handle) -> Result<Vec<RuleMessage>, KernelError> {
    let mut all = Vec::new();
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let list = handle.rule().dump().match_family(family).execute().try_collect::<Vec<_>>();
        all.extend(listed("rules", tokio::time::timeout(LIST_TIMEOUT, list).await)?);
    }
    all.retain(message::is_own_rule);
    Ok(all)
}

fn listed<T>(
    what: &'static str,
    list: Result<Result<Vec<T>, rtnetlink::Error>, tokio::time::error::Elapsed>,
) -> Result<Vec<T>, KernelError> {
    let list = list.map_err(|_| KernelError::NoAnswer)?;
    list.map_err(|why| KernelError::NoList { what, why: why.to_string() })
}

/// Why the kernel did not add or remove an entry.
enum Failure {
    NoInterface(String),
    NoAnswer,
    Errno(Errno),
}

impl Failure {
    /// The error for an operator, with what to do about it.
    fn for_entry(self, entry: &RoutingEntry) -> RoutingError {
        let errno = match self {
            Failure::NoInterface(name) => return RoutingError::NoInterface(name),
            Failure::NoAnswer => return KernelError::NoAnswer.into(),
            Failure::Errno(errno) => errno,
        };
        let remedy = match (errno, entry) {
            (Errno::EXIST, _) => return RoutingError::Foreign,
            (Errno::NETUNREACH | Errno::HOSTUNREACH, _) => {
                "; no interface leads to its gateway: name one with `dev`, and add `onlink` if the gateway \
                 is in none of its subnets"
            }
            (Errno::NETDOWN, _) => "; its interface is down",
            (Errno::INVAL, RoutingEntry::Route(_)) => {
                "; the address after `src` must be one of this host or of the VIP"
            }
            _ => "",
        };
        RoutingError::Refused { source: errno.into(), remedy }
    }
}

/// Waits for the kernel's answer.
async fn await_answer(answer: impl Future<Output = Result<(), rtnetlink::Error>>) -> Result<(), Failure> {
    let answer = super::answer(answer).await.map_err(|_| Failure::NoAnswer)?;
    answer.map_err(|error| Failure::Errno(errno(&error)))
}

async fn add(handle: &Handle, entry: &RoutingEntry) -> Result<(), Failure> {
    match entry {
        RoutingEntry::Route(route) => {
            let message = message::route(route).map_err(Failure::NoInterface)?;
            let mode = match route.position {
                None => NLM_F_EXCL,
                Some(Position::First) => 0,
                Some(Position::Last) => NLM_F_APPEND,
            };
            let flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE | mode;
            await_answer(handle.route().add(message).set_flags(flags).execute()).await
        }
        RoutingEntry::Rule(rule) => await_answer(handle.rule().add(message::rule(rule)).execute()).await,
    }
}

/// Returns false if there was no such entry of the daemon.
async fn remove(handle: &Handle, entry: &RoutingEntry) -> Result<bool, Failure> {
    let answer = match entry {
        // With its gateway, because the kernel merges IPv6 routes, and would remove them all.
        RoutingEntry::Route(route) if entry.coexists() => {
            let Ok(message) = message::route(route) else { return Ok(false) };
            await_answer(handle.route().del(message).execute()).await
        }
        RoutingEntry::Route(route) => {
            await_answer(handle.route().del(RouteKey::from(route).message()).execute()).await
        }
        RoutingEntry::Rule(rule) => await_answer(handle.rule().del(message::rule(rule)).execute()).await,
    };
    match answer {
        Ok(()) => Ok(true),
        // It was already removed, perhaps together with its interface or its address.
        Err(Failure::Errno(Errno::SRCH | Errno::NOENT | Errno::NODEV)) => Ok(false),
        Err(failure) => Err(failure),
    }
}

/// Replaces an entry that an earlier incarnation has left in the same place. Returns `EXIST` if it is another
/// program's.
async fn replace(
    handle: &Handle,
    entry: &RoutingEntry,
    all: &[(&RoutingEntry, bool)],
) -> Result<(), Failure> {
    // In a removal, the metric 0 matches any metric, so it could hit another one of these routes.
    if let RoutingEntry::Route(route) = entry
        && route.metric == 0
        && all.iter().any(|(other, _)| matches!(other, RoutingEntry::Route(other) if other.to == route.to && other.metric > 0))
    {
        let own = own_routes(handle).await.map_err(|_| Failure::NoAnswer)?;
        if !own.iter().any(|own| RouteKey::of(own) == Some(RouteKey::from(route))) {
            return Err(Failure::Errno(Errno::EXIST));
        }
    }
    match remove(handle, entry).await? {
        true => add(handle, entry).await,
        false => Err(Failure::Errno(Errno::EXIST)),
    }
}

/// The result of removing an entry of an earlier incarnation. A missing entry is not an error. `entry`: describes it.
fn check_sweep(answer: Result<(), Failure>, entry: impl Fn() -> String) -> Result<(), KernelError> {
    match answer {
        Err(Failure::NoAnswer) => Err(KernelError::NoAnswer),
        Err(Failure::Errno(errno)) if !matches!(errno, Errno::SRCH | Errno::NOENT) => {
            Err(KernelError::RoutingNotRemoved { entry: entry(), source: errno.into() })
        }
        _ => Ok(()),
    }
}
