//! Decides what to watch of an nginx: what the operator has configured, otherwise what nginx's configuration contains, otherwise
//! common defaults.

use super::super::conf::{Endpoint, NginxInfo, WORKER_CONNECTIONS};
use super::limit::Limits;
use super::logs::Requirements;
use super::master::Source;
use crate::config::{Http, Nginx, StatusSet, Url};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// What to watch of an nginx.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// `None`: no request is sent, for the reason in `no_request`.
    pub request: Option<Http>,
    /// The request goes to this VIP, because nginx listens on nothing else.
    pub on_vip: Option<SocketAddr>,
    pub no_request: String,
    pub stub_status: Option<Http>,
    pub limits: Limits,
    pub logs: Requirements,
}

impl Plan {
    /// `master`: the master's process ID. `info`: nginx's configuration, or why it cannot be read. `vips`: if possible, no request goes
    /// to them, because another host may answer it.
    pub fn new(
        nginx: &Nginx,
        master: Option<u32>,
        info: Result<&NginxInfo, &String>,
        vips: &[IpAddr],
    ) -> Plan {
        let no_request = match info {
            Ok(_) => "nginx listens on no address that can be checked: set `url`".to_owned(),
            Err(reason) => format!("cannot find out where nginx listens ({reason}): set `url`"),
        };
        let info = info.ok();
        let pid_file = nginx.pid_file.clone().or_else(|| info.map(|info| info.pid_file.clone()));
        let is_vip = |endpoint: &Endpoint| vips.contains(&endpoint.address.ip());
        let endpoints = info.map(|info| info.endpoints.as_slice()).unwrap_or_default();
        let endpoint = endpoints.iter().find(|endpoint| !is_vip(endpoint)).or_else(|| endpoints.first());
        let request = || endpoint.map(|endpoint| request_to(endpoint, nginx.certificate_warning));
        let on_vip = endpoint
            .filter(|endpoint| is_vip(endpoint) && nginx.request.is_none())
            .map(|endpoint| endpoint.address);
        let log_dirs = nginx.log_dirs.clone().or_else(|| info.map(|info| info.log_dirs.clone()));
        Plan {
            request: nginx.request.clone().or_else(request),
            on_vip,
            no_request,
            stub_status: nginx.stub_status.clone().map(|url| default_request(url, nginx.certificate_warning)),
            limits: Limits {
                master: match (pid_file, master) {
                    (Some(file), _) => Source::File(file),
                    (None, Some(pid)) => Source::Pid(pid),
                    (None, None) => Source::File("/run/nginx.pid".into()),
                },
                worker_connections: info.map_or(WORKER_CONNECTIONS, |info| info.worker_connections),
                error_logs: info.map(error_logs).unwrap_or_default(),
            },
            logs: Requirements {
                dirs: log_dirs.unwrap_or_else(default_log_dirs),
                mounts: nginx.mounts.clone(),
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

/// Returns a request for `/` that every answer passes, because it is unknown what nginx serves there. Even the error for a backend
/// that is down shows that nginx works.
fn request_to(endpoint: &Endpoint, certificate_warning: Duration) -> Http {
    let scheme = if endpoint.tls { "https" } else { "http" };
    let url = Url {
        text: format!("{scheme}://{}/", endpoint.address),
        tls: endpoint.tls,
        address: endpoint.address,
        host: endpoint.address.to_string(),
        path: "/".into(),
    };
    let request = default_request(url, certificate_warning);
    Http { host: endpoint.host.clone(), status: StatusSet::of(100..=599), ..request }
}

fn default_request(url: Url, certificate_warning: Duration) -> Http {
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
