//! The status page, and its live updates, which are server-sent events.

use super::{Body, View, answer, plain, respond};
use crate::engine::SiteOverview;
use crate::io::sys::clock;
use crate::io::sys::connection_limit::Slot;
use bytes::Bytes;
use futures::stream;
use haclusterd_proto::control::{LoggedEvent, Snapshot};
use haclusterd_proto::history::{Outage, OwnerChange};
use haclusterd_proto::problem::Code;
use haclusterd_proto::sites::{SiteRow, SiteTable};
use haclusterd_proto::summary::Summary;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::{Response, StatusCode};
use serde::Serialize;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

const PAGE: &str = include_str!("page.html");
/// The page loads nothing from other servers, and other pages cannot embed it.
pub(super) const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; connect-src 'self'; \
     img-src data:; frame-ancestors 'none'; base-uri 'none'; form-action 'none'";
/// Content type of the live updates.
pub(super) const EVENT_STREAM: &str = "text/event-stream";
/// Maximum number of events in one update. A new viewer first gets this many old events.
const MAX_EVENTS: usize = 100;
/// Maximum number of services in one update. The warnings also cover the others.
const MAX_SERVICES: usize = 100;
/// Maximum number of sites in one update. Differences come first.
const MAX_SITES: usize = 100;
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// Added to that for each VIP, because an update costs more with each.
const DELAY_PER_VIP: Duration = Duration::from_millis(2);
/// After 5 s without an update, the page says that it has lost the connection.
const MAX_UPDATE_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Serialize)]
struct Update<'a> {
    /// `None`: the core thread does not answer.
    snapshot: Option<&'a Snapshot>,
    events: &'a [LoggedEvent],
    /// The history of owners. `None`: it has not changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    owners: Option<Vec<OwnerChange>>,
    /// The outages. `None`: they have not changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    outages: Option<Vec<Outage>>,
    /// `None`: they have not changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    sites: Option<Sites<'a>>,
    /// The codes of the problems for which a VIP does not count as served.
    outage_codes: &'a [&'a str],
    /// The time of this host, by which the history counts.
    unix_ms: u64,
}

/// The start of the table of sites.
#[derive(Serialize)]
struct Sites<'a> {
    hosts: &'a [String],
    rows: &'a [SiteRow],
    /// Number of rows that are left out.
    more: usize,
}

impl Sites<'_> {
    fn of(table: &SiteTable) -> Sites<'_> {
        let (rows, more) = table.sites.split_at(table.sites.len().min(MAX_SITES));
        Sites { hosts: &table.hosts, rows, more: more.len() }
    }
}

pub(super) fn page() -> Response<Body> {
    answer(StatusCode::OK, "text/html; charset=utf-8", PAGE)
}

/// Sends live updates. `slot` is `None` if there are too many viewers.
pub(super) fn live(view: &View, slot: Option<Slot<IpAddr>>) -> Response<Body> {
    let Some(slot) = slot else {
        return plain(
            StatusCode::SERVICE_UNAVAILABLE,
            "too many viewers: close this page in another browser first\n",
        );
    };
    slot.set_busy(true);
    let frames = stream::unfold(
        Viewer {
            view: view.clone(),
            pause: Duration::ZERO,
            last_event: None,
            owners_version: None,
            sites: None,
            _slot: slot,
        },
        Viewer::next,
    );
    respond(StatusCode::OK, EVENT_STREAM, StreamBody::new(frames).boxed_unsync())
}

struct Viewer {
    view: View,
    /// Time before the next update.
    pause: Duration,
    /// Number of the last event that was sent. `None` before the first update.
    last_event: Option<u64>,
    /// Version of the history that was last sent.
    owners_version: Option<u64>,
    /// The sites that were last sent.
    sites: Option<Arc<SiteOverview>>,
    _slot: Slot<IpAddr>,
}

impl Viewer {
    /// Returns the next update. The first one is sent at once.
    async fn next(mut self) -> Option<(Result<Frame<Bytes>, Infallible>, Viewer)> {
        tokio::time::sleep(self.pause).await;
        let mut snapshot = (self.view.ask)().await;
        if let Some(snapshot) = &mut snapshot {
            snapshot.services = snapshot.services.iter().take(MAX_SERVICES).cloned().collect();
        }
        let vips = snapshot.as_ref().map_or(0, |snapshot| snapshot.vips.len());
        let delay = DELAY_PER_VIP.saturating_mul(u32::try_from(vips).unwrap_or(u32::MAX));
        self.pause = MAX_UPDATE_INTERVAL.min(UPDATE_INTERVAL + delay);

        let mut events = self.view.events.after(self.last_event.unwrap_or(0));
        events.drain(..events.len().saturating_sub(MAX_EVENTS));
        self.last_event = Some(events.last().map_or(self.last_event.unwrap_or(0), |event| event.id));
        let version = self.view.owners.version();
        let is_new = self.owners_version.replace(version) != Some(version);
        let owners = is_new.then(|| self.view.owners.last(usize::MAX));
        let outages = is_new.then(|| self.view.owners.outages());
        let sites = (self.view.sites)()
            .await
            .filter(|new| self.sites.as_ref().is_none_or(|old| !Arc::ptr_eq(old, new)));
        self.sites = sites.clone().or(self.sites);
        let update = Update {
            snapshot: snapshot.as_ref(),
            events: &events,
            owners,
            outages,
            sites: sites.as_ref().map(|overview| Sites::of(overview.table())),
            outage_codes: &Summary::OUTAGE_CODES.map(Code::as_str),
            unix_ms: clock::wall_ms(),
        };
        let text = serde_json::to_string(&update).unwrap_or_default();
        Some((Ok(Frame::data(format!("data: {text}\n\n").into())), self))
    }
}
