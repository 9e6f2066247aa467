//! A thread that runs the services: it checks their real servers, and keeps the table of IPVS as it must be.
//!
//! Every node has the table, whether it owns a VIP or not. So a new owner balances from the first packet on.

mod balancer;
mod checked;
mod local;
mod table;

use crate::config::service::{Ipvs, Service};
use crate::engine::{Event, NodeServer};
use arc_swap::ArcSwap;
use haclusterd_proto::problem::Problem;
use haclusterd_proto::service::{ServiceState, Target};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a daemon that stops waits until the services are removed and their notify programs have ended.
/// A slow host with thousands of services can need longer. The daemon then logs a warning, and the remaining services stay in the
/// kernel until its next start.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// The services that this host must run.
#[derive(Debug, Clone, Default)]
pub(crate) struct Plan {
    pub services: Arc<[Service]>,
    pub ipvs: Ipvs,
    pub node_services: Vec<NodeService>,
    /// VIP addresses for which this host is a real server.
    pub copies: BTreeSet<IpAddr>,
    /// Those of them that it does not own. It must not balance their connections again.
    pub passive: BTreeSet<IpAddr>,
    /// This host's own addresses.
    pub own: BTreeSet<IpAddr>,
}

/// A port of a VIP that is balanced among the nodes.
#[derive(Debug, Clone)]
pub(crate) struct NodeService {
    /// The VIP's name.
    pub name: String,
    pub target: Target,
    /// The name of the interface at which clients reach the address.
    pub interface: String,
    pub nodes: Vec<NodeServer>,
}

/// What operators are shown.
#[derive(Debug, Default)]
pub(crate) struct Status {
    pub services: Arc<[ServiceState]>,
    pub warnings: Vec<Problem>,
}

/// Records an event. It must not block.
pub(crate) type Log = Arc<dyn Fn(Event) + Send + Sync>;

/// The thread, which starts with the first service. If this is dropped, the kernel keeps the table: the daemon may only be restarting.
pub(crate) struct Services {
    /// `None` tells the thread to remove the services. There is no receiver until the thread runs.
    plans: watch::Sender<Option<Plan>>,
    status: Arc<ArcSwap<Status>>,
    /// Lists what the daemon has added to the kernel.
    file: PathBuf,
    /// An earlier incarnation has left services.
    has_leftovers: bool,
    log: Log,
}

impl std::fmt::Debug for Services {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Services").field("file", &self.file).finish_non_exhaustive()
    }
}

impl Services {
    /// `socket`: the control socket. Its directory lasts as long as the kernel's table.
    pub(crate) fn new(socket: &Path, log: Log) -> Services {
        let file = socket.with_extension("services");
        Services {
            plans: watch::Sender::new(None),
            status: Arc::default(),
            has_leftovers: file.exists(),
            file,
            log,
        }
    }

    /// Replaces the plan, without waiting.
    pub(crate) fn follow(&self, plan: Plan) {
        let is_empty =
            plan.services.is_empty() && plan.node_services.is_empty() && plan.ipvs == Ipvs::default();
        self.plans.send_replace(Some(plan));
        if self.plans.is_closed() && (self.has_leftovers || !is_empty) {
            let run = balancer::run(
                self.plans.subscribe(),
                self.file.clone(),
                self.status.clone(),
                self.log.clone(),
            );
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let thread = std::thread::Builder::new().name("services".into());
            if let Err(error) = runtime.and_then(|runtime| thread.spawn(move || runtime.block_on(run))) {
                tracing::error!("cannot run the services: {error}");
            }
        }
    }

    #[must_use]
    pub(crate) fn status(&self) -> Arc<Status> {
        self.status.load_full()
    }

    /// Removes all services from the kernel.
    pub(crate) async fn stop(&self) {
        self.plans.send_replace(None);
        if tokio::time::timeout(STOP_TIMEOUT, self.plans.closed()).await.is_err() {
            tracing::warn!(
                "services or their notify programs have not ended within {} s",
                STOP_TIMEOUT.as_secs()
            );
        }
    }
}
