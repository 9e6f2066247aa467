//! Members whose level is too low. They are endpoints with quinn alone.

use super::super::{Event, Peer};
use super::rig::{Ca, Node, OLD_JOIN_ALPN, OLD_MEMBER_ALPN, at};
use crate::io::cluster::join::{JoinServer, NodeRequest, exchange};
use haclusterd_proto::join::JoinReply;
use haclusterd_proto::token::{Token, TokenId};
use haclusterd_proto::{NodeId, Role, codec};
use std::sync::Arc;

const REASON: &str = "upgrade this node to 0.7.0 first";

/// The next set of refused nodes. Only levels may come before it.
async fn next_set(node: &mut Node) -> Vec<NodeId> {
    match node.wait_for("an event", |event| (!matches!(event, Event::Level { .. })).then_some(event)).await {
        Event::TooOld(nodes) => nodes.into_iter().collect(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn old_node_that_dials_is_refused_until_it_is_upgraded() {
    let ca = Ca::new();
    let (mut node, old) = (ca.node(), ca.credentials());
    for _ in 0..2 {
        let connection = old.dial(node.addr, OLD_MEMBER_ALPN, true).await;
        assert!(connection.closed().await.to_string().contains(REASON));
    }
    assert_eq!(next_set(&mut node).await, [old.id]);
    assert!(node.received.try_recv().is_err(), "only a change is reported");

    let upgraded = old.start(([127, 0, 0, 1], 0).into());
    upgraded.connect_to(&[&node]);
    node.wait_until_connected(old.id).await;
    assert_eq!(node.transport.too_old(), [].into());
    assert_eq!(next_set(&mut node).await, []);
}

#[tokio::test]
async fn old_node_that_only_answers_is_refused_without_a_gap_until_it_stops() {
    let ca = Ca::new();
    let (mut node, old) = (ca.node(), ca.credentials());
    let endpoint = old.old_endpoint();
    node.transport.set_peers(&[Peer { node: Some(old.id), ..at(endpoint.local_addr().unwrap()) }]);

    // These handshakes take longer than one of them counts.
    for _ in 0..4 {
        let connection = endpoint.accept().await.unwrap().await.unwrap();
        connection.open_uni().await.unwrap().finish().unwrap();
        assert!(connection.closed().await.to_string().contains(REASON));
    }
    assert_eq!(next_set(&mut node).await, [old.id]);
    assert!(node.received.try_recv().is_err());

    drop(endpoint);
    assert_eq!(next_set(&mut node).await, []);
}

#[tokio::test]
async fn old_host_that_is_not_a_member_does_not_count() {
    let ca = Ca::new();
    let (node, removed) = (ca.node(), ca.credentials());
    node.transport.forbid(&[removed.id]);

    for (has_key, reason) in [(false, "not a member"), (true, "was removed")] {
        let connection = removed.dial(node.addr, OLD_MEMBER_ALPN, has_key).await;
        assert!(connection.closed().await.to_string().contains(reason));
    }
    assert_eq!(node.transport.too_old(), [].into());
}

#[tokio::test]
async fn old_host_that_wants_to_join_is_told_to_upgrade() {
    let ca = Ca::new();
    let mut node = ca.node();
    let connection = ca.credentials().dial(node.addr, OLD_JOIN_ALPN, true).await;
    let Event::Join(accepted) = node.wait_for("a join", Some).await else { panic!("not a join") };
    let server =
        JoinServer::new(Box::new(|_| None), Box::new(|_, _, _| unreachable!()), Box::new(|_| unreachable!()));
    tokio::spawn(Arc::new(server).serve(accepted));

    let (mut send, mut receive) = connection.open_bi().await.unwrap();
    send.finish().unwrap();
    let reply = codec::decode(&receive.read_to_end(codec::MAX).await.unwrap()).unwrap();
    assert!(
        matches!(&reply, JoinReply::Refused(why) if why.to_string().contains("upgrade it to 0.7.0")),
        "{reply:?}"
    );
}

#[tokio::test]
async fn host_does_not_join_through_an_old_node() {
    let ca = Ca::new();
    let (old, new) = (ca.credentials().old_endpoint(), ca.credentials());
    let listen = old.local_addr().unwrap();
    let accept = async { old.accept().await.unwrap().await.unwrap() };
    let (connection, _accepted) = tokio::join!(new.dial(listen, OLD_JOIN_ALPN, true), accept);

    let token = Token { id: TokenId([7; 5]), secret: [0; 16] };
    let request = NodeRequest { name: "lb2".into(), role: Role::Member, listen, state_dir: "unused".into() };
    let error = exchange(&connection, &token, &request).await.unwrap_err();
    assert!(error.to_string().ends_with("upgrade all nodes of its cluster to 0.7.0 first"), "{error}");
}
