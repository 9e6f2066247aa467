//! An owner never forwards a connection that it has itself.
//!
//! A client's SYN can reach two hosts: it waits in the queue of a paused owner, and the client repeats it to the next one. The first host
//! then reports a half-open socket. It must, because such a socket becomes a connection in a switchover.

use crate::io::sys::sockets;
use haclusterd_proto::cluster::{Connection, Connections};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// This host's established connections, for one batch of reports.
#[derive(Default)]
pub(super) struct Own {
    /// The addresses whose connections have been listed.
    listed: BTreeSet<IpAddr>,
    established: BTreeSet<Connection>,
}

impl Own {
    /// Removes this host's connections from the report of a previous owner.
    /// `vips`: the addresses that further reports may concern, so that one list serves all.
    pub(crate) fn remove_from(&mut self, report: &mut Connections, vips: impl IntoIterator<Item = IpAddr>) {
        let servers: BTreeSet<IpAddr> = report.open.iter().map(|one| one.server.ip()).collect();
        if !servers.is_subset(&self.listed) {
            self.listed.extend(servers);
            self.listed.extend(vips);
            self.established = sockets::established(&self.listed).unwrap_or_default();
        }

        report.open.retain(|one| {
            let leads_to_sender =
                one.balanced.is_none_or(|(_, server)| report.next_hops.contains(&server.ip()));
            !leads_to_sender || !self.established.contains(&Connection { balanced: None, ..*one })
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use haclusterd_proto::VipId;
    use haclusterd_proto::service::Protocol;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn established_connection_only_stays_in_a_report_if_ipvs_leads_it_here() {
        let listener = TcpListener::bind("127.0.0.3:0").unwrap();
        let server = listener.local_addr().unwrap();
        let _client = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();

        let own = Connection { client, server, balanced: None };
        let other = Connection { client: ([10, 0, 0, 9], 4000).into(), ..own };
        let balanced_to =
            |host| Connection { balanced: Some((Protocol::Tcp, ([10, 0, 0, host], 80).into())), ..own };
        let mut report = Connections {
            vip: VipId(1),
            list: 1,
            handed_over: true,
            complete: true,
            remaining: 4,
            next_hops: vec![[10, 0, 0, 11].into()],
            open: vec![own, other, balanced_to(11), balanced_to(12)],
            closed: Vec::new(),
        };

        Own::default().remove_from(&mut report, []);
        assert_eq!(report.open, [other, balanced_to(12)]);
    }
}
