//! Creates and removes the interfaces with VRRP's virtual MAC addresses, in a thread of its own: the kernel takes some
//! milliseconds for each, and the core thread must send adverts meanwhile.
//!
//! The thread carries out commands in order. It also has [`source_mac`] give the virtual MAC to packets from a VIP's
//! addresses, from before the addresses are added until after they are gone.

use super::source_mac::{self, Mask};
use crate::io::fence;
use crate::io::sys::netlink::macvlan::{self, MacvlanError};
use crate::io::sys::realtime;
use haclusterd_proto::{MacAddr, VipId};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::sync::mpsc::{Receiver, Sender, channel};

/// Maximum number of queued commands: enough to create, remove and create the interfaces of all possible virtual
/// routers.
const MAX_QUEUED_COMMANDS: usize = 2048;

/// Maximum number of commands after which the source MAC rules are written once. Writing them takes milliseconds too.
const MAX_COMMANDS_PER_UPDATE: usize = 16;

/// An interface with a virtual MAC for a VIP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InterfaceRequest {
    pub vip: VipId,
    /// Index of the interface on which it is created.
    pub parent: u32,
    pub name: String,
    pub mac: MacAddr,
    /// The VIP's addresses that are added to this interface.
    pub addrs: Vec<IpAddr>,
}

/// The result of [`VirtualMacs::make`].
#[derive(Debug)]
pub(crate) struct InterfaceResult {
    pub vip: VipId,
    /// The ticket that [`VirtualMacs::make`] returned.
    pub ticket: u64,
    /// The index of the interface, or why there is none.
    pub result: Result<u32, String>,
}

/// Receives the results. It is called by the thread, so it must not block.
pub(crate) type ResultHandler = Arc<dyn Fn(InterfaceResult) + Send + Sync>;

enum Command {
    Make(InterfaceRequest, u64),
    Remove(VipId),
    RewriteRules,
}

/// Queues commands for the thread.
pub(crate) struct VirtualMacs {
    handle_result: ResultHandler,
    /// Interfaces of the previous incarnation that this one resumes.
    resumed: Vec<InterfaceRequest>,
    tickets: u64,
    thread: Option<Thread>,
}

struct Thread {
    commands: Sender<Command>,
    handle: JoinHandle<()>,
}

impl std::fmt::Debug for VirtualMacs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("VirtualMacs").field("resumed", &self.resumed).finish_non_exhaustive()
    }
}

/// Removes the interfaces of earlier incarnations, except those that this one resumes.
pub(crate) async fn sweep(resumed: &[InterfaceRequest]) -> Result<(), MacvlanError> {
    let names: Vec<&str> = resumed.iter().map(|request| request.name.as_str()).collect();
    let swept = macvlan::sweep(&names).await?;
    for name in &swept {
        tracing::warn!("removed the interface {name}, which an earlier daemon process had left");
    }
    if !swept.is_empty() {
        update_source_macs(resumed.iter());
    }
    Ok(())
}

impl VirtualMacs {
    /// The thread starts with the first command, because most hosts do not need it.
    #[must_use]
    pub(crate) fn new(resumed: Vec<InterfaceRequest>, handle_result: ResultHandler) -> VirtualMacs {
        VirtualMacs { handle_result, resumed, tickets: 0, thread: None }
    }

    /// Creates an interface. Returns a ticket, which the result will contain.
    pub(crate) fn make(&mut self, request: InterfaceRequest) -> Result<u64, String> {
        self.tickets += 1;
        let thread = match &mut self.thread {
            Some(thread) => thread,
            none => none.insert(start(self.resumed.clone(), self.handle_result.clone())?),
        };
        let refusal = "cannot create the interface with its virtual MAC: its thread accepts no commands";
        thread.commands.try_send(Command::Make(request, self.tickets)).map_err(|_| refusal)?;
        Ok(self.tickets)
    }

    /// Removes the interface of a VIP. Must be called once its addresses are gone. A missing interface is not an error.
    pub(crate) fn remove(&mut self, vip: VipId) {
        if self.thread.is_none() && self.resumed.iter().any(|request| request.vip == vip) {
            self.thread = start(self.resumed.clone(), self.handle_result.clone()).ok();
        }
        if let Some(thread) = &self.thread
            && thread.commands.try_send(Command::Remove(vip)).is_err()
        {
            tracing::warn!(
                "cannot remove an interface with a virtual MAC; the daemon's next start removes it"
            );
        }
    }

    /// Writes the source MAC rules again, because another program may have changed them.
    pub(crate) fn rewrite_rules(&self) {
        // A resumed interface is made again, so there are no rules without a thread.
        if let Some(thread) = &self.thread {
            let _ = thread.commands.try_send(Command::RewriteRules);
        }
    }

    /// Returns when all commands have been carried out.
    pub(crate) fn close(self) {
        if let Some(Thread { commands, handle }) = self.thread {
            drop(commands);
            let _ = handle.join();
        }
    }
}

fn start(resumed: Vec<InterfaceRequest>, handle_result: ResultHandler) -> Result<Thread, String> {
    let failed = |error: std::io::Error| format!("cannot start the thread for virtual MACs: {error}");
    let (commands, inbox) = channel(MAX_QUEUED_COMMANDS);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
    let thread = std::thread::Builder::new().name("virtual-macs".into());
    let handle = thread.spawn(move || {
        realtime::raise();
        runtime.block_on(run(resumed, inbox, handle_result));
    });
    Ok(Thread { commands, handle: handle.map_err(failed)? })
}

/// Carries out commands until the queue is closed.
async fn run(resumed: Vec<InterfaceRequest>, mut inbox: Receiver<Command>, handle_result: ResultHandler) {
    let mut interfaces: BTreeMap<VipId, InterfaceRequest> =
        resumed.into_iter().map(|request| (request.vip, request)).collect();
    let mut commands = Vec::new();
    while inbox.recv_many(&mut commands, MAX_COMMANDS_PER_UPDATE).await > 0 {
        let before = interfaces.clone();
        let mut results = Vec::new();
        let mut must_rewrite = false;
        for command in commands.drain(..) {
            match command {
                Command::Make(request, ticket) => {
                    let result = macvlan::ensure(request.parent, &request.name, request.mac).await;
                    let result = result.map_err(|error| error.to_string());
                    results.push(InterfaceResult { vip: request.vip, ticket, result });
                    interfaces.insert(request.vip, request);
                }
                Command::Remove(vip) => drop(interfaces.remove(&vip)),
                Command::RewriteRules => must_rewrite = true,
            }
        }
        if must_rewrite || interfaces != before {
            update_source_macs(interfaces.values());
        }
        results.into_iter().for_each(|result| handle_result(result));
        // After a reload, another VIP can have an interface with the same name.
        let is_gone = |old: &&InterfaceRequest| interfaces.values().all(|own| own.name != old.name);
        for gone in before.values().filter(is_gone) {
            if let Err(error) = macvlan::remove(&gone.name).await {
                tracing::warn!("{error}");
            }
        }
    }
}

/// Replaces the source MAC rules. Without them, answers have the MAC of the interface by which they leave, as with
/// keepalived. Clients accept that, so the rules are left out where they could keep a saved firewall from loading.
fn update_source_macs<'a>(requests: impl Iterator<Item = &'a InterfaceRequest>) {
    let mut masks: Vec<Mask> = requests
        .flat_map(|own| own.addrs.iter().map(|addr| Mask { ifindex: own.parent, addr: *addr, mac: own.mac }))
        .collect();
    if !masks.is_empty() && !fence::accepts_missing_interfaces() {
        masks.clear();
    }
    if let Err(error) = source_mac::wear(&masks) {
        tracing::warn!("answers have the interface's own MAC address instead of the virtual one: {error}");
    }
}
