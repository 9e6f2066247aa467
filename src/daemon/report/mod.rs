//! What the daemon tells operators: its status, problems, alerts and the history of owners.

pub(super) mod alerts;
pub(super) mod command_log;
mod file_kinds;
mod outages;
mod own_sites;
pub(crate) mod owners;
pub(super) mod paths;
pub(super) mod problems;
pub(crate) mod reports;
pub(super) mod site_exchange;
pub(super) mod status;
pub(super) mod watch;
