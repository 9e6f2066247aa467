//! Calls the APIs of clouds. The engine decides when ([`cloud_calls`](crate::engine::cloud_calls)).
//!
//! Each cloud has a file that implements [`Api`]. All calls run in one thread, which starts with the first VIP that has `cloud`.

mod aws;
mod azure;
mod client;
mod detect;
mod digitalocean;
mod google;
mod hetzner;
mod oracle;

pub use detect::{detect, missing};

use crate::config::Config;
use crate::engine::Input;
use crate::engine::cloud_calls::{Call, CallResult, Location, Purpose};
use crate::io::Inputs;
use async_trait::async_trait;
use futures::future::join_all;
use haclusterd_proto::VipId;
use haclusterd_proto::cloud::Cloud;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// The error says what has failed, and what an operator can do.
type Result<T> = std::result::Result<T, String>;

/// One address in a cloud. Only `assign` may change anything there.
#[async_trait]
trait Api: Send {
    /// Gets new credentials.
    async fn authorize(&mut self) -> Result<()>;
    /// Asks where the address is, and notes what `assign` needs to know.
    async fn locate(&mut self) -> Result<Location>;
    /// Fails if `assign` would be refused or have no effect, as far as the cloud can say.
    async fn test(&mut self) -> Result<()>;
    /// Moves the address to this host.
    async fn assign(&mut self) -> Result<()>;
}

/// What the configuration says about a VIP.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Settings {
    cloud: Cloud,
    token_file: PathBuf,
}

/// The tasks that call the clouds, one for each VIP.
pub struct Clouds {
    /// `None`: the thread does not run.
    thread: Option<Handle>,
    /// A task ends when its sender is dropped.
    tasks: BTreeMap<VipId, (Settings, watch::Sender<Option<Call>>)>,
    inputs: Inputs,
}

impl std::fmt::Debug for Clouds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Clouds").field("tasks", &self.tasks).finish_non_exhaustive()
    }
}

impl Clouds {
    pub fn new(config: &Config, inputs: Inputs) -> Clouds {
        let mut clouds = Clouds { thread: None, tasks: BTreeMap::new(), inputs };
        clouds.reconfigure(config);
        clouds
    }

    /// Starts and ends tasks. Those of unchanged VIPs keep their credentials and connections.
    pub fn reconfigure(&mut self, config: &Config) {
        let mut old = std::mem::take(&mut self.tasks);
        for vip in &config.vips {
            let Some(cloud) = vip.announce.cloud() else { continue };
            let settings = Settings { cloud, token_file: config.node.cloud_token_file.clone() };
            if let Some(task) = old.remove(&vip.id).filter(|(old, _)| *old == settings) {
                self.tasks.insert(vip.id, task);
                continue;
            }
            self.thread = self.thread.take().or_else(start_thread);
            let Some(thread) = &self.thread else { return };
            let (sender, calls) = watch::channel(None);
            let address = |ip| CloudAddress { settings: settings.clone(), ip, api: None, has_failed: false };
            thread.spawn(serve(vip.id, vip.ips().map(address).collect(), calls, self.inputs.clone()));
            self.tasks.insert(vip.id, (settings, sender));
        }
    }

    /// Begins a call, or changes its end. Does not wait.
    pub fn call(&self, vip: VipId, call: Call) {
        if let Some((_, sender)) = self.tasks.get(&vip) {
            sender.send_replace(Some(call));
        }
    }
}

fn start_thread() -> Option<Handle> {
    let started = tokio::runtime::Builder::new_current_thread().enable_all().build().and_then(|runtime| {
        let handle = runtime.handle().clone();
        std::thread::Builder::new()
            .name("cloud".into())
            .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        Ok(handle)
    });
    started.inspect_err(|error| tracing::error!("cannot start the thread that calls the cloud: {error}")).ok()
}

/// Carries out the calls for one VIP, for all its addresses at the same time.
async fn serve(
    vip: VipId,
    mut addresses: Vec<CloudAddress>,
    mut calls: watch::Receiver<Option<Call>>,
    inputs: Inputs,
) {
    let mut last = 0;
    while let Ok(Some(call)) =
        calls.wait_for(|call| call.is_some_and(|call| call.number != last)).await.map(|call| *call)
    {
        last = call.number;
        let each = join_all(addresses.iter_mut().map(|address| address.call(call.purpose)));
        let result = match client::during(call.number, calls.clone(), each).await {
            Some(results) => combine(results),
            None => CallResult { location: None, problem: Some("the call has not ended in time".into()) },
        };
        inputs(Input::CloudAnswered { vip, number: call.number, result });
    }
}

/// A VIP is only here if all its addresses are.
fn combine(results: Vec<CallResult>) -> CallResult {
    let is_complete = results.iter().all(|result| result.location.is_some());
    let location = results.iter().filter_map(|result| result.location).max();
    CallResult {
        location: location.filter(|location| is_complete || *location == Location::Elsewhere),
        problem: results.into_iter().find_map(|result| result.problem),
    }
}

/// One address of a VIP.
struct CloudAddress {
    settings: Settings,
    ip: IpAddr,
    /// `None`: the metadata service has not described this host yet.
    api: Option<Box<dyn Api>>,
    /// The last call has failed, maybe because the credentials have expired.
    has_failed: bool,
}

impl CloudAddress {
    async fn call(&mut self, purpose: Purpose) -> CallResult {
        let mut location = None;
        let problem = self.try_call(purpose, &mut location).await.err();
        self.has_failed = problem.is_some();
        CallResult { location, problem }
    }

    async fn try_call(&mut self, purpose: Purpose, location: &mut Option<Location>) -> Result<()> {
        // The host may have another network interface now.
        if purpose == Purpose::Check
            && self.has_failed
            && self.api.is_some()
            && let Ok(api) = open(&self.settings, self.ip).await
        {
            self.api = Some(api);
        }
        let (api, authorized) = match &mut self.api {
            Some(api) if purpose == Purpose::Check || purpose == Purpose::Locate && self.has_failed => {
                let authorized = api.authorize().await;
                (api, authorized)
            }
            Some(api) => (api, Ok(())),
            unknown => (unknown.insert(open(&self.settings, self.ip).await?), Ok(())),
        };
        if purpose == Purpose::Move {
            return api.assign().await;
        }
        // The earlier credentials may still be valid.
        let located = api.locate().await;
        *location = located.as_ref().ok().copied();
        authorized.and(located)?;
        if purpose == Purpose::Check { api.test().await } else { Ok(()) }
    }
}

/// Asks the metadata service about this host, and gets credentials.
async fn open(Settings { cloud, token_file }: &Settings, ip: IpAddr) -> Result<Box<dyn Api>> {
    let mut api: Box<dyn Api> = match cloud {
        Cloud::Aws => Box::new(aws::Aws::open(ip).await?),
        Cloud::Azure => Box::new(azure::Azure::open(ip).await?),
        Cloud::DigitalOcean => Box::new(digitalocean::DigitalOcean::open(ip, token_file).await?),
        Cloud::Google => Box::new(google::Google::open(ip).await?),
        Cloud::Hetzner => Box::new(hetzner::Hetzner::open(ip, token_file).await?),
        Cloud::Oracle => Box::new(oracle::Oracle::open(ip).await?),
    };
    api.authorize().await?;
    Ok(api)
}

fn here_if(is_here: bool) -> Location {
    if is_here { Location::Here } else { Location::Elsewhere }
}

/// Runs these requests at the same time. One that fails does not cancel the others.
async fn all<T>(requests: impl Iterator<Item = impl Future<Output = Result<T>>>) -> Result<()> {
    join_all(requests).await.into_iter().try_for_each(|result| result.map(drop))
}
