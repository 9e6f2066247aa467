//! Decides what to watch of an nginx: what the operator has configured, otherwise what nginx's configuration contains, otherwise
//! common defaults.

use super::NginxState;
use super::conf::NginxInfo;
use super::limit::Limits;
use super::logs::Requirements;
use super::master::Source;
use super::processes::Place;
use super::running::USUAL_PID_FILE;
use crate::config::{Http, Nginx, StatusSet, Url};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// What to watch of an nginx.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// The addresses at which a connection without data is known to be harmless.
    pub endpoints: Vec<SocketAddr>,
    /// nginx's configuration is known, and has no `server` block.
    pub serves_nothing: bool,
    /// Why no nginx was found. `None`: it was found.
    pub missing: Option<String>,
    /// Several nginx run, so only the ports show whether clients are served.
    pub is_unclear: bool,
    pub stub_status: Option<Http>,
    pub limits: Limits,
    pub logs: Requirements,
}

impl Plan {
    pub(crate) fn new(nginx: &Nginx, state: &NginxState) -> Plan {
        let (master, info) = (state.master.as_ref().ok(), state.info());
        let place = master.map(|master| master.place);
        // The paths in a container's configuration are not those of this host.
        let files = info.filter(|_| place < Some(Place::Container));
        let endpoints = info.filter(|_| place < Some(Place::OwnNetwork)).map(|info| info.endpoints.clone());
        let pid_file = nginx.pid_file.clone().or_else(|| files.map(|info| info.pid_file.clone()));
        let log_dirs = nginx.log_dirs.clone().or_else(|| files.map(|info| info.log_dirs.clone()));
        let open_in =
            master.filter(|master| log_dirs.is_none() && master.shows_files).map(|master| master.pid);
        Plan {
            endpoints: endpoints.unwrap_or_default(),
            serves_nothing: info.is_some_and(|info| !info.has_server),
            missing: state.master.as_ref().err().map(ToString::to_string),
            is_unclear: state.is_unclear(),
            stub_status: nginx.stub_status.clone().map(|url| default_request(url, nginx.certificate_warning)),
            limits: Limits {
                master: match (pid_file, master) {
                    (Some(file), _) => Source::File(file),
                    (None, Some(master)) if !master.is_usual => Source::Pid(master.pid),
                    (None, _) => Source::File(USUAL_PID_FILE.into()),
                },
                worker_connections: info.map(|info| info.worker_connections),
                error_logs: files.map(error_logs).unwrap_or_default(),
            },
            logs: Requirements {
                dirs: if open_in.is_some() { Vec::new() } else { log_dirs.unwrap_or_else(default_log_dirs) },
                open_in,
                mounts: Vec::new(),
                min_free_bytes: nginx.min_free_bytes,
                min_free_inodes: nginx.min_free_inodes,
            },
        }
    }
}

fn error_logs(info: &NginxInfo) -> Vec<PathBuf> {
    info.logs.iter().filter(|log| log.errors).map(|log| log.path.clone()).collect()
}

fn default_log_dirs() -> Vec<PathBuf> {
    Some(PathBuf::from("/var/log/nginx")).filter(|dir| dir.is_dir()).into_iter().collect()
}

fn default_request(url: Url, certificate_warning: Option<Duration>) -> Http {
    Http {
        url,
        md5: None,
        allow_expired: false,
        host: None,
        status: StatusSet::of(200..=399),
        body: None,
        ca: None,
        certificate_warning,
    }
}
