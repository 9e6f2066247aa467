//! The paths that public modules had before `io` got its folders. They are only for other crates.

pub mod io {
    pub use crate::io::api::{control, events, web};
    pub use crate::io::balance::services;
    pub use crate::io::cluster::{gossip, identity, join, list_cache, quic, saved_state, state, unreadable};
    pub use crate::io::fence::thread as fence_thread;
    pub use crate::io::finishing::connections;
    pub use crate::io::sys::{
        clock, command, connection_limit, ipvs, local, name_service, neighbor, netlink,
    };
    pub use crate::io::sys::{realtime, signals, sockets, sysctl, systemd};
    pub use crate::io::vrrp::{adverts, survey, virtual_macs};

    /// Now in the daemon.
    pub mod executor {
        pub use crate::daemon::core::executor::{Executor, Work};
        pub use crate::io::{Inputs, host::routing_entries_of, vrrp::interface_request};
    }
}

pub mod fence {
    pub use crate::io::finishing::forwarding;
    pub use crate::io::vrrp::{no_accept, source_mac};
}
