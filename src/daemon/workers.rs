//! Runs what the configuration describes outside the core thread: checks, hooks and the web server.

use super::core::queues::ToCore;
use super::handles::Handles;
use super::report::owners::Owners;
use super::report::status::Status;
use crate::config::Config;
use crate::engine::Input;
use crate::engine::hooks::StateChange;
use crate::io::api::web;
use crate::io::checks;
use crate::io::hooks::Hooks;
use crate::io::sys::local;
use futures::FutureExt;
use haclusterd_proto::VipId;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

pub(super) struct Workers {
    checks: checks::Running,
    /// Passes the checks' results to the engine.
    report: checks::Report,
    hooks: Hooks,
    web: web::Running,
    view: web::View,
    state_dir: PathBuf,
    /// The last [`Input::Sockets`] and [`Input::Proxied`].
    ports: (Vec<SocketAddr>, Vec<(VipId, bool)>),
    /// The last [`ToCore::HttpSockets`].
    http_sockets: Vec<SocketAddr>,
}

impl Workers {
    pub(crate) fn start(
        config: &Config,
        node: &Handles,
        hooks: Hooks,
        status: Arc<Status>,
        owners: &Owners,
    ) -> Workers {
        let core = node.core.clone();
        let report: checks::Report = Arc::new(move |name: &str, part: &str, outcome| {
            core.send(ToCore::Input(Input::Check { name: name.to_owned(), part: part.to_owned(), outcome }));
        });
        let ask = move || {
            let status = status.clone();
            async move { status.snapshot().await }.boxed()
        };
        let view =
            web::View { ask: Arc::new(ask), events: node.events.clone(), owners: owners.history().clone() };
        let (mut checks, mut web) = (checks::Running::default(), web::Running::default());
        checks::allow_listening_on_vips(config, &node.state_dir);
        checks.update(config, &report);
        web.update(config.web.as_ref(), &view);
        if let Some(warning) = local::missing_web_address(config) {
            tracing::warn!("{warning}");
        }
        Workers {
            checks,
            report,
            hooks,
            web,
            view,
            state_dir: node.state_dir.clone(),
            ports: Default::default(),
            http_sockets: Vec::new(),
        }
    }

    pub(crate) fn reconfigure(&mut self, config: &Config) {
        checks::allow_listening_on_vips(config, &self.state_dir);
        self.checks.update(config, &self.report);
        self.web.update(config.web.as_ref(), &self.view);
    }

    pub(crate) fn checks(&mut self) -> &mut checks::Running {
        &mut self.checks
    }

    /// Tells the core thread which ports other nodes may test, and which ones serve HTTP, if that has changed.
    pub(crate) fn port_changes(&mut self, config: &Config) -> Vec<ToCore> {
        let mut endpoints = self.checks.nginx_endpoints();
        let mut sockets = local::sockets(config, &endpoints);

        let is_listed = sockets.iter().any(|socket| socket.port() == 80);
        let proxied = self.checks.proxied_vips(config, is_listed);
        if proxied.iter().any(|(_, is_tested)| *is_tested) {
            endpoints.push(([0; 4], 80).into());
            sockets = local::sockets(config, &endpoints);
        }

        let mut messages = Vec::new();
        if sockets != self.ports.0 {
            messages.push(ToCore::Input(Input::Sockets(sockets.clone())));
        }
        if proxied != self.ports.1 {
            messages.push(ToCore::Input(Input::Proxied(proxied.clone())));
        }
        self.ports = (sockets, proxied);

        let http_sockets = self.checks.nginx_http_sockets();
        if http_sockets != self.http_sockets {
            messages.push(ToCore::HttpSockets(http_sockets.clone()));
            self.http_sockets = http_sockets;
        }
        messages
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
