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
use std::sync::Arc;

pub(super) struct Workers {
    checks: checks::Running,
    /// Passes the checks' results to the engine.
    report: checks::Report,
    hooks: Hooks,
    web: web::Running,
    view: web::View,
}

impl Workers {
    pub fn start(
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
        checks::allow_listening_on_vips(config);
        checks.update(config, &report);
        web.update(config.web.as_ref(), &view);
        if let Some(warning) = local::missing_web_address(config) {
            tracing::warn!("{warning}");
        }
        Workers { checks, report, hooks, web, view }
    }

    pub fn reconfigure(&mut self, config: &Config) {
        checks::allow_listening_on_vips(config);
        self.checks.update(config, &self.report);
        self.hooks.reconfigure(config);
        self.web.update(config.web.as_ref(), &self.view);
    }

    pub fn checks(&mut self) -> &mut checks::Running {
        &mut self.checks
    }

    /// Runs the hooks for this change.
    pub fn notify(&self, change: Box<StateChange>) {
        self.hooks.changed(change);
    }

    /// Waits for the last hooks.
    pub async fn stop(self) {
        self.hooks.stop().await;
    }
}
