//! A cloud's routes, and the calls to its API. Calls end as those of `src/io/cloud/` do.

use crate::world::{MS, Micros, SECOND};
use haclusterd_engine::cloud_calls::{Call, CallResult, Cause, Location, Purpose};
use haclusterd_engine::time::Instant;
use haclusterd_proto::VipId;
use haclusterd_proto::cloud::Cloud as Vendor;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

/// Time that a request or an answer travels. A lost request is repeated at this interval.
pub(crate) const LATENCY: Micros = 20 * MS;
const NETWORK_TIMEOUT: Micros = 1500 * MS;
pub const RETRY_AFTER: Micros = 2 * SECOND;

/// How the API treats the calls of one host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    Works,
    /// No request arrives.
    Unreachable,
    /// All calls fail with this cause.
    Fails(Cause),
    /// Moves fail with this cause. Checks do not show that.
    FailsMoves(Cause),
    /// The host lacks the permission to write. A test shows that, except on DigitalOcean.
    Denies,
    /// It carries moves out, but their answers are lost.
    LosesAnswers,
    /// Moves take effect after this time. Until then, no call shows them.
    Late(Micros),
    /// Moves are operations that take this time, one at a time.
    Slow(Micros),
}

/// A call that has reached the API.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub at: Micros,
    pub host: usize,
    pub purpose: Purpose,
}

/// What has become of an attempt to send a call.
pub(crate) enum Delivery {
    Canceled,
    /// The host sends the request again.
    Lost,
    TimedOut(CallResult),
    Answered(Purpose, CallResult),
}

/// A move that has not taken effect yet.
struct Operation {
    vip: VipId,
    host: usize,
    end: Micros,
    is_visible: bool,
}

pub struct Cloud {
    vendor: Vendor,
    apis: BTreeMap<usize, Api>,
    routes: BTreeMap<VipId, usize>,
    /// Ordered by their ends.
    operations: Vec<Operation>,
    /// The last call of each daemon for each VIP, and when it began.
    calls: BTreeMap<(usize, VipId), (Call, Micros)>,
    /// The tests of the permission to write that have passed. A check does not repeat them.
    passed_tests: BTreeSet<(usize, VipId)>,
    requests: Vec<Request>,
}

fn failure(cause: Cause) -> CallResult {
    let retry_after = Duration::from_micros(if cause == Cause::Throttled { RETRY_AFTER } else { 0 });
    CallResult { problem: Some(format!("{cause:?}")), cause, retry_after, ..CallResult::default() }
}

impl Cloud {
    pub fn new(vendor: Vendor) -> Cloud {
        Cloud {
            vendor,
            apis: BTreeMap::new(),
            routes: BTreeMap::new(),
            operations: Vec::new(),
            calls: BTreeMap::new(),
            passed_tests: BTreeSet::new(),
            requests: Vec::new(),
        }
    }

    pub fn set_api(&mut self, hosts: impl IntoIterator<Item = usize>, api: Api) {
        self.apis.extend(hosts.into_iter().map(|host| (host, api)));
    }

    /// The host that gets the VIP's packets.
    pub fn route(&self, vip: VipId) -> Option<usize> {
        self.routes.get(&vip).copied()
    }

    /// Returns the requests since the last call of this function.
    pub fn take_requests(&mut self) -> Vec<Request> {
        std::mem::take(&mut self.requests)
    }

    pub(crate) fn vendor(&self) -> Vendor {
        self.vendor
    }

    /// Whether packets for this address arrive at the host's own address.
    pub(crate) fn translates(&self, ip: Ipv4Addr) -> bool {
        matches!(self.vendor, Vendor::Aws | Vendor::DigitalOcean) && !ip.is_private()
    }

    /// Forgets the state of the host's previous daemon.
    pub(crate) fn forget(&mut self, host: usize) {
        self.calls.retain(|(other, _), _| *other != host);
        self.passed_tests.retain(|(other, _)| *other != host);
    }

    /// Performs `Action::CallCloud`. Returns true if the call is new.
    pub(crate) fn call(&mut self, host: usize, vip: VipId, call: Call, now: Micros) -> bool {
        if let Some((last, _)) = self.calls.get_mut(&(host, vip))
            && last.number == call.number
        {
            *last = call;
            return false;
        }
        self.calls.insert((host, vip), (call, now));
        true
    }

    /// Changes the routes of the operations that have ended.
    pub(crate) fn advance(&mut self, now: Micros) {
        let ended = self.operations.partition_point(|operation| operation.end <= now);
        self.routes.extend(self.operations.drain(..ended).map(|operation| (operation.vip, operation.host)));
    }

    /// Sends the call with this number to the API. `local`: the time on the host's clock.
    pub(crate) fn deliver(
        &mut self,
        host: usize,
        vip: VipId,
        number: u64,
        local: Instant,
        now: Micros,
    ) -> Delivery {
        let (call, began) = self.calls[&(host, vip)];
        if call.number != number {
            return Delivery::Canceled;
        }
        if local >= call.until || now >= began + NETWORK_TIMEOUT {
            return Delivery::TimedOut(failure(Cause::Unavailable));
        }
        let result = match self.apis.get(&host).copied().unwrap_or(Api::Works) {
            Api::Unreachable => return Delivery::Lost,
            Api::Fails(cause) => failure(cause),
            api if call.purpose == Purpose::Move => self.assign(host, vip, api, now),
            api => self.check(host, vip, api, call.purpose),
        };
        self.requests.push(Request { at: now, host, purpose: call.purpose });
        Delivery::Answered(call.purpose, result)
    }

    fn is_moving(&self, vip: VipId) -> bool {
        self.operations.iter().any(|operation| operation.vip == vip && operation.is_visible)
    }

    fn assign(&mut self, host: usize, vip: VipId, api: Api, now: Micros) -> CallResult {
        let end = match api {
            Api::Denies => return failure(Cause::Refused),
            Api::FailsMoves(cause) => return failure(cause),
            _ if self.is_moving(vip) => return failure(Cause::Busy),
            Api::Late(time) | Api::Slow(time) => now + time,
            _ => now,
        };
        self.operations.push(Operation { vip, host, end, is_visible: matches!(api, Api::Slow(_)) });
        self.operations.sort_by_key(|operation| operation.end);
        if api == Api::LosesAnswers { failure(Cause::Unavailable) } else { CallResult::default() }
    }

    fn check(&mut self, host: usize, vip: VipId, api: Api, purpose: Purpose) -> CallResult {
        let location = Some(match self.route(vip) {
            _ if self.is_moving(vip) => Location::Moving,
            Some(to) if to == host => Location::Here,
            _ => Location::Elsewhere,
        });
        if purpose == Purpose::Test {
            self.passed_tests.remove(&(host, vip));
        }
        if purpose != Purpose::Locate && !self.passed_tests.contains(&(host, vip)) {
            if api == Api::Denies && self.vendor != Vendor::DigitalOcean {
                return CallResult { location, ..failure(Cause::Refused) };
            }
            self.passed_tests.insert((host, vip));
        }
        CallResult { location, ..CallResult::default() }
    }
}
