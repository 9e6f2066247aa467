//! Runs what the configuration describes outside the core thread: checks, hooks and the web server.

use super::core::queues::{QueueSender, ToCore};
use super::handles::Handles;
use super::report::owners::Owners;
use super::report::status::Status;
use crate::config::Config;
use crate::engine::Input;
use crate::engine::hooks::StateChange;
use crate::io::api::web;
use crate::io::checks;
use crate::io::finishing::http3::Http3Ports;
use crate::io::hooks::Hooks;
use crate::io::locked;
use crate::io::sys::local;
use futures::FutureExt;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

pub(super) struct Workers {
    checks: checks::Running,
    /// Passes the checks' results to the engine.
    report: checks::Report,
    hooks: Hooks,
    web: web::Running,
    view: web::View,
    core: QueueSender<ToCore>,
    state_dir: PathBuf,
    /// The ports that any VIP could have.
    ports: BTreeSet<u16>,
    /// Wakes the background thread when a check has begun or ceased to fail.
    check_changed: Arc<Notify>,
    /// The last [`Input::Sockets`]. `None`: there was none.
    sockets: Option<Vec<SocketAddr>>,
    /// The last [`ToCore::HttpSockets`].
    http_sockets: Vec<SocketAddr>,
    http3: Http3Ports,
    /// The last [`ToCore::Http3Ports`].
    http3_ports: BTreeSet<SocketAddr>,
}

impl Workers {
    pub(crate) fn start(
        config: &Config,
        node: &Handles,
        hooks: Hooks,
        status: Arc<Status>,
        owners: &Owners,
    ) -> Workers {
        let check_changed = Arc::new(Notify::new());
        let report = report_to_engine(node, check_changed.clone());
        let ask = move || {
            let status = status.clone();
            async move { status.snapshot().await }.boxed()
        };
        let core = node.core.clone();
        let sites = move || {
            let core = core.clone();
            async move { core.ask(ToCore::Sites).await }.boxed()
        };
        let view = web::View {
            ask: Arc::new(ask),
            sites: Arc::new(sites),
            events: node.events.clone(),
            owners: owners.history().clone(),
        };
        if let Some(warning) = local::missing_web_address(config) {
            tracing::warn!("{warning}");
        }

        let mut workers = Workers {
            checks: checks::Running::default(),
            report,
            hooks,
            web: web::Running::default(),
            view,
            core: node.core.clone(),
            state_dir: node.state_dir.clone(),
            ports: BTreeSet::new(),
            check_changed,
            sockets: None,
            http_sockets: Vec::new(),
            http3: Http3Ports::default(),
            http3_ports: BTreeSet::new(),
        };
        workers.reconfigure(config);
        workers
    }

    /// Reports the listeners on this configuration's ports too. Without them, the engine would take a new port for closed.
    pub(crate) fn add_ports(&mut self, config: &Config) {
        self.ports.extend(config.candidate_ports());
        self.report_ports();
    }

    pub(crate) fn reconfigure(&mut self, config: &Config) {
        // The engine must know the listeners before a check passes.
        self.ports = config.candidate_ports();
        self.http3 = Http3Ports::new(config);
        self.report_ports();

        checks::allow_listening_on_vips(config, &self.state_dir);
        self.checks.update(config, &self.report);
        self.web.update(config.web.as_ref(), &self.view);
    }

    /// A service that starts or ends changes its listeners too. So [`Workers::report_ports`] is due whenever this is notified.
    pub(crate) fn check_changed(&self) -> Arc<Notify> {
        self.check_changed.clone()
    }

    pub(crate) fn checks(&mut self) -> &mut checks::Running {
        &mut self.checks
    }

    /// Tells the core thread where programs listen, and which ports serve HTTP, if that has changed.
    pub(crate) fn report_ports(&mut self) {
        let sockets = local::sockets(&self.ports, &self.checks.refused_sockets());
        if self.sockets.as_ref() != Some(&sockets) {
            self.core.send(ToCore::Input(Input::Sockets(sockets.clone())));
            self.sockets = Some(sockets);
        }

        let http_sockets = self.checks.nginx_http_sockets();
        if http_sockets != self.http_sockets {
            self.core.send(ToCore::HttpSockets(http_sockets.clone()));
            self.core.send(ToCore::Input(Input::NginxSockets(http_sockets.clone())));
            self.http_sockets = http_sockets;
        }

        let http3_ports = self.http3.update(&self.checks.nginx_quic_sockets());
        if *http3_ports != self.http3_ports {
            self.http3_ports.clone_from(http3_ports);
            self.core.send(ToCore::Http3Ports(http3_ports.clone()));
        }
    }

    /// Performs [`Action::ReadSockets`](crate::engine::Action::ReadSockets).
    pub(crate) fn repeat_ports(&mut self) {
        self.sockets = None;
        self.report_ports();
    }

    /// Gives the hooks the configuration that the core thread has applied.
    pub(crate) fn reconfigure_hooks(&self, config: Box<Config>) {
        self.hooks.reconfigure(config);
    }

    /// Runs the hooks for this change.
    pub(crate) fn notify(&self, change: Box<StateChange>) {
        self.hooks.changed(change);
    }

    /// Waits for the last hooks.
    pub(crate) async fn stop(self) {
        self.hooks.stop().await;
    }
}

/// Passes each result of a check to the engine. Notifies `changed` if a part has begun or ceased to fail.
fn report_to_engine(node: &Handles, changed: Arc<Notify>) -> checks::Report {
    let core = node.core.clone();
    let failing = Mutex::new(BTreeSet::new());

    Arc::new(move |name: &str, part: &str, outcome| {
        let key = (name.to_owned(), part.to_owned());
        let mut failing = locked(&failing);
        let has_changed = if outcome.degree().is_some() { failing.insert(key) } else { failing.remove(&key) };
        if has_changed {
            changed.notify_one();
        }
        core.send(ToCore::Input(Input::Check { name: name.to_owned(), part: part.to_owned(), outcome }));
    })
}
