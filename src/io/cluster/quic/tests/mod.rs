//! Tests with real endpoints on the loopback interface, and with real processes and namespaces where a process must
//! die or an interface go down.

mod process;
mod rig;
mod too_old;

use super::*;
use rig::{Ca, JOIN_ALPN, MEMBER_ALPN, at, pair, wait_until};

#[tokio::test]
async fn datagrams_and_streams_arrive_in_both_directions() {
    let (mut a, mut b) = pair(&Ca::new()).await;
    assert!(a.transport.datagram(b.id, Bytes::from_static(b"advert")));
    assert_eq!(b.next_datagram().await, (a.id, b"advert".to_vec()));
    assert!(b.transport.datagram(a.id, Bytes::from_static(b"answer")));
    assert_eq!(a.next_datagram().await, (b.id, b"answer".to_vec()));

    let long = vec![7; STREAM_MAX];
    assert!(a.transport.stream(b.addr, long.clone()));
    assert_eq!(b.next_stream().await, (a.addr, long.clone()));
    assert!(b.transport.stream(a.addr, long.clone()));
    assert_eq!(a.next_stream().await, (b.addr, long));

    assert_eq!(a.transport.connected(), [(b.id, b.addr)]);
    assert_eq!(b.transport.connected(), [(a.id, a.addr)]);
    assert!(a.transport.level(b.id).is_some());
    assert_eq!(a.transport.counters(), Counters::default());
}

#[tokio::test]
async fn queue_has_room_for_a_short_message_of_each_vip() {
    let (a, mut b) = pair(&Ca::new()).await;
    assert!((0..1024).all(|_| a.transport.stream_in_bulk(b.id, vec![1; 100])));
    assert!(a.transport.stream_to(b.id, vec![2]));

    assert_eq!(b.next_stream().await.1, [2], "an ordinary message goes first");
    for _ in 0..1024 {
        assert_eq!(b.next_stream().await.1, [1; 100]);
    }

    let long_ones = (0..1024).filter(|_| a.transport.stream_in_bulk(b.id, vec![1; STREAM_MAX])).count();
    assert_eq!(long_ones, 64);
}

#[tokio::test]
async fn close_first_delivers_queued_messages() {
    let (a, mut b) = pair(&Ca::new()).await;
    for n in 0..20u8 {
        assert!(a.transport.stream(b.addr, vec![n; 10_000]));
    }
    assert!(a.transport.datagram(b.id, Bytes::from_static(b"release")));
    a.transport.close(Duration::from_secs(60)).await;

    let (mut streams, mut released) = (0, false);
    let reason = b.wait_for("down", |event| match event {
        Event::Stream { .. } => {
            streams += 1;
            None
        }
        Event::Datagram { .. } => {
            released = true;
            None
        }
        Event::Down { reason, .. } => Some(reason),
        _ => None,
    });
    assert!(reason.await.contains("this node leaves"));
    assert_eq!((streams, released), (20, true));
    assert!(!a.transport.datagram(b.id, Bytes::new()), "a closed transport sends nothing");
}

#[tokio::test]
async fn messages_to_unconnected_nodes_are_counted_as_dropped() {
    let node = Ca::new().node();
    assert!(!node.transport.datagram(NodeId([9; 16]), Bytes::new()));
    assert!(!node.transport.stream(([127, 0, 0, 1], 1).into(), vec![]));
    let counters = node.transport.counters();
    assert_eq!((counters.datagrams_dropped, counters.streams_dropped), (1, 1));
}

#[tokio::test]
async fn node_of_another_cluster_fails_the_handshake() {
    let mut inside = Ca::new().node();
    let credentials = Ca::new().credentials();
    let endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
    let client = credentials.client(MEMBER_ALPN, true);
    assert!(endpoint.connect_with(client, inside.addr, rig::NAME).unwrap().await.is_err());
    wait_until("the failure is counted", || inside.transport.counters().handshakes_failed == 1).await;
    assert!(inside.received.try_recv().is_err(), "no event is reported");
}

#[tokio::test]
async fn client_with_a_foreign_certificate_never_connects() {
    let (ca, other) = (Ca::new(), Ca::new());
    let mut inside = ca.node();
    let impostor = ca.credentials().with_certificate_of(&other.credentials());
    let mut outside = impostor.start(([127, 0, 0, 1], 0).into());
    outside.connect_to(&[&inside]);
    wait_until("the dial fails", || outside.transport.counters().dials_failed >= 2).await;
    assert!(inside.transport.counters().handshakes_failed >= 2);
    assert!(inside.received.try_recv().is_err());
    assert!(outside.received.try_recv().is_err(), "for TLS alone, the client was connected");
}

#[tokio::test]
async fn client_without_a_certificate_is_disconnected_and_counted() {
    let ca = Ca::new();
    let mut node = ca.node();
    let connection = ca.credentials().dial(node.addr, MEMBER_ALPN, false).await;
    assert!(connection.closed().await.to_string().contains("not a member"));
    assert_eq!(node.transport.counters().unknown, 1);
    assert!(node.received.try_recv().is_err());
}

#[tokio::test]
async fn joining_node_is_reported_with_its_connection() {
    let ca = Ca::new();
    let mut node = ca.node();
    let connection = ca.credentials().dial(node.addr, JOIN_ALPN, false).await;
    let joining = |event| if let Event::Join(connection) = event { Some(connection) } else { None };
    let theirs = node.wait_for("join", joining).await;
    theirs.close(code::LEAVING, b"done");
    assert!(connection.closed().await.to_string().contains("done"));
    assert!(node.transport.connected().is_empty());
}

#[tokio::test]
async fn too_many_join_connections_are_refused() {
    let ca = Ca::new();
    let (node, credentials) = (ca.node(), ca.credentials());
    let joins = &node.transport.0.joins;
    let _others = joins.try_acquire_many(u32::try_from(accept::MAX_JOINS).unwrap() - 1).unwrap();
    let _last = credentials.dial(node.addr, JOIN_ALPN, false).await;
    wait_until("all join slots are used", || joins.available_permits() == 0).await;
    let late = credentials.dial(node.addr, JOIN_ALPN, false).await;
    assert!(late.closed().await.to_string().contains("too many"));
    assert_eq!(node.transport.counters().refused, 1);
}

#[tokio::test]
async fn member_connects_during_many_other_handshakes() {
    let ca = Ca::new();
    let (mut node, mut member, credentials) = (ca.node(), ca.node(), ca.credentials());
    let endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
    let dial =
        |_| endpoint.connect_with(credentials.client(MEMBER_ALPN, false), node.addr, rig::NAME).unwrap();
    let crowd = tokio::spawn(futures::future::join_all((0..60).map(dial)));
    member.connect_to(&[&node]);
    node.wait_until_connected(member.id).await;
    member.wait_until_connected(node.id).await;
    let crowd = crowd.await.unwrap();
    let unknown = node.transport.counters().unknown;
    let entered = crowd.iter().filter(|handshake| handshake.is_ok()).count() as u64;
    assert!(unknown <= entered, "{unknown} {entered}");
}

#[tokio::test]
async fn two_hosts_with_the_same_key_report_each_other() {
    let ca = Ca::new();
    let credentials = ca.credentials();
    let (mut original, mut copy) =
        (credentials.start(([127, 0, 0, 1], 0).into()), credentials.start(([127, 0, 0, 1], 0).into()));
    copy.transport.set_peers(&[at(original.addr)]);
    let clone = |event| if let Event::Clone { addr } = event { Some(addr) } else { None };
    assert_eq!(original.wait_for("clone", clone).await, copy.addr);
    assert_eq!(copy.wait_for("clone", clone).await, original.addr);
    assert!(original.transport.connected().is_empty() && copy.transport.connected().is_empty());
}

#[tokio::test]
async fn node_is_dialed_although_its_copy_is_connected() {
    let ca = Ca::new();
    let (mut node, credentials) = (ca.node(), ca.credentials());
    let [mut original, copy] = [1, 2].map(|host| credentials.start(([127, 0, 0, host], 0).into()));
    copy.connect_to(&[&node]);
    node.wait_until_connected(copy.id).await;
    node.connect_to(&[&original]);
    original.wait_until_connected(node.id).await;
}

#[tokio::test]
async fn unexpected_node_at_an_address_is_not_connected() {
    let ca = Ca::new();
    let (a, b) = (ca.node(), ca.node());
    a.transport.set_peers(&[Peer { node: Some(NodeId([9; 16])), ..at(b.addr) }]);
    wait_until("the dial fails", || a.transport.counters().dials_failed > 0).await;
    assert!(a.transport.connected().is_empty());
}

#[tokio::test]
async fn oversized_messages_are_dropped_and_the_connection_continues() {
    let ca = Ca::new();
    let (a, mut b) = pair(&ca).await;
    assert!(!a.transport.datagram(b.id, vec![0; 2000].into()));
    assert!(!a.transport.stream(b.addr, vec![0; STREAM_MAX + 1]));
    assert_eq!(a.transport.counters().oversize, 2);

    let raw = ca.credentials().dial(b.addr, MEMBER_ALPN, true).await;
    let mut stream = raw.open_uni().await.unwrap();
    let _ = stream.write_all(&vec![0; STREAM_MAX + 1]).await;
    let _ = stream.finish();
    wait_until("their stream is counted", || b.transport.counters().oversize == 1).await;
    raw.send_datagram(Bytes::from_static(b"still here")).unwrap();
    assert_eq!(b.next_datagram().await.1, b"still here");
}

#[tokio::test]
async fn unfinished_streams_of_one_peer_do_not_delay_other_peers() {
    let ca = Ca::new();
    let (a, mut b) = pair(&ca).await;
    let raw = ca.credentials().dial(b.addr, MEMBER_ALPN, true).await;
    let mut held = vec![];
    for _ in 0..60 {
        let mut stream = raw.open_uni().await.unwrap();
        stream.write_all(b"and").await.unwrap();
        held.push(stream);
    }
    assert!(a.transport.stream(b.addr, b"prompt".to_vec()));
    assert_eq!(b.next_stream().await, (a.addr, b"prompt".to_vec()));
    wait_until("the unfinished streams are abandoned", || b.transport.counters().unfinished >= 8).await;
}

#[tokio::test]
async fn simultaneous_dials_use_the_connection_of_the_smaller_id() {
    let ca = Ca::new();
    let (mut a, mut b) = (ca.node(), ca.node());
    let to = |node: &rig::Node| Peer { node: Some(node.id), ..at(node.addr) };
    let (first, second) =
        tokio::join!(dial::dial(&a.transport.0, to(&b)), dial::dial(&b.transport.0, to(&a)));
    first.unwrap();
    second.unwrap();
    a.wait_until_connected(b.id).await;
    b.wait_until_connected(a.id).await;
    let dialer = |of: &rig::Node, to: &rig::Node| of.transport.0.links.to_node(to.id).unwrap().origin.dialer;
    wait_until("both nodes have both connections", || {
        [&a, &b].iter().all(|n| n.transport.0.links.all().len() == 2)
    })
    .await;
    assert_eq!(dialer(&a, &b), a.id.min(b.id));
    assert_eq!(dialer(&b, &a), a.id.min(b.id));
    while let Ok(event) = a.received.try_recv() {
        let is_level = matches!(event, Event::Level { level: Level::OLDEST, .. });
        assert!(is_level, "`Up` is reported once for all connections: {event:?}");
    }
}

#[tokio::test]
async fn newest_connection_is_written_to_and_the_oldest_is_closed() {
    let ca = Ca::new();
    let (node, credentials) = (ca.node(), ca.credentials());
    let mut theirs = vec![];
    for _ in 0..6 {
        let connection = credentials.dial(node.addr, MEMBER_ALPN, true).await;
        connection.accept_uni().await.unwrap();
        theirs.push(connection);
    }
    assert!(theirs[1].closed().await.to_string().contains("replaced by newer connections"));
    assert_eq!(theirs.iter().filter(|c| c.close_reason().is_none()).count(), 4);
    assert!(node.transport.datagram(credentials.id, Bytes::from_static(b"to you")));
    assert_eq!(&theirs[5].read_datagram().await.unwrap()[paths::NUMBER_LEN..], b"to you");
}

#[tokio::test]
async fn removed_node_is_disconnected_and_sent_the_notice_when_it_returns() {
    let (mut a, b) = pair(&Ca::new()).await;
    b.transport.set_notices(|_| Some(Bytes::from_static(b"who votes")));
    b.transport.forbid(&[a.id]);
    assert!(a.wait_until_disconnected(b.id).await.contains("removed from the cluster"));
    let notice = a.wait_for("the notice", |event| match event {
        Event::Stream { bytes, .. } => Some(bytes),
        _ => None,
    });
    assert_eq!(notice.await, b"who votes");
    wait_until("the removed node connects again", || b.transport.counters().forbidden > 0).await;
    assert!(b.transport.connected().is_empty());
    wait_until("the removed node is disconnected", || a.transport.connected().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_arrive_during_a_flood_of_datagrams() {
    let (a, mut b) = pair(&Ca::new()).await;
    let (transport, to) = (a.transport.clone(), b.id);
    let flood = tokio::spawn(async move {
        loop {
            let _ = transport.datagram(to, vec![0; 1000].into());
            tokio::task::yield_now().await;
        }
    });
    for n in 0..50u8 {
        assert!(a.transport.stream(b.addr, vec![n; 20_000]));
        let (_, bytes) = b.next_stream().await;
        assert_eq!(bytes[0], n);
    }
    flood.abort();
}

#[tokio::test]
async fn failed_endpoint_is_replaced_at_the_same_address() {
    let (mut a, mut b) = pair(&Ca::new()).await;
    let endpoint = locked(&b.transport.0.endpoints)[&super::Path::First].clone();
    endpoint.close(code::LEAVING, b"a defect");
    drop(endpoint);
    b.wait_until_disconnected(a.id).await;
    a.wait_until_disconnected(b.id).await;
    a.wait_until_connected(b.id).await;
    b.wait_until_connected(a.id).await;
    assert_eq!(b.transport.counters().restarts, 1);
    assert_eq!(a.transport.connected(), [(b.id, b.addr)]);
}

#[tokio::test]
async fn unusable_listen_address_is_refused_with_the_reason() {
    let ca = Ca::new();
    let credentials = ca.credentials();
    let start = |bind: &str| credentials.try_start(bind.parse().unwrap()).err().unwrap().to_string();
    assert!(start("0.0.0.0:7946").contains("wildcard"));
    let taken = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    assert!(start(&taken.local_addr().unwrap().to_string()).contains("no other daemon uses the port"));
}

#[tokio::test]
async fn start_waits_for_a_port_that_is_released_soon() {
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let addr = socket.local_addr().unwrap();
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(100));
        drop(socket);
    });
    assert_eq!(Ca::new().credentials().start(addr).addr, addr);
}
