//! The handshake between nodes, in which both sides exchange and verify identities before sending anything
//! else.
//!
//! The caller sends its hello first, and the responder replies with its own. Each side closes the connection
//! if it does not accept the other. The responder also validates clients here.

use std::{io, sync::Arc};

use super::{
    connect_error::ConnectError,
    connection::Connection,
    hello::{ACCEPTED, CLIENT, Caller, Hello, Identity, Purpose, wrong_protocol},
    inbound::exposure::check_user,
    pacer::Pacer,
    role::Role,
    state::Shared,
    statistics::ConnectionRefusal,
};
use crate::consensus::NodeId;

/// Exchanges hellos on an outgoing connection to node `expected`, and returns that node's hello.
pub(super) fn initiate(
    shared: &Shared,
    connection: &mut Connection,
    expected: NodeId,
    purpose: Purpose,
) -> Result<Hello, ConnectError> {
    send_hello(shared, connection, purpose.code(), Some(expected))?;
    let answer = Hello::read(&mut connection.reading)?;
    // Skip the identity checks if the peer has no node ID yet, or if its cluster has replaced this one and
    // therefore has a different ID. Report the peer's refusal instead.
    if answer.own.assigned_node().is_none() || answer.code == ConnectionRefusal::Predecessor.code() {
        return Err(ConnectError::refused_by_peer(answer.code));
    }
    // Check the identity before the code, because an identity mismatch is more informative than the refusal
    // reason.
    check_cluster(answer.own.cluster, shared.identity.cluster)?;
    if answer.own.node != expected {
        return Err(ConnectError::other_node(Some(answer.own.node), expected));
    }
    connection.reading.codec.check_identity(&answer.own)?;
    shared.incarnations.check(expected, answer.own.incarnation, true)?;
    shared.duplicates.check(expected, answer.boot_id)?;
    if answer.code == ACCEPTED { Ok(answer) } else { Err(ConnectError::refused_by_peer(answer.code)) }
}

/// Exchanges hellos with a caller. Returns `None` if it is a client.
pub(super) fn respond(
    shared: &Arc<Shared>,
    connection: &mut Connection,
) -> Result<Option<Caller>, ConnectError> {
    let call = Hello::read(&mut connection.reading).inspect_err(|error| {
        // Reply even though the hello was rejected. A node with a different security mode or version can
        // parse enough of the reply to report the reason.
        if let reason @ (ConnectionRefusal::SecurityMode | ConnectionRefusal::Version) = error.refusal() {
            let _told = send_hello(shared, connection, reason.code(), None);
        }
    })?;
    let checked = if let Err(error) = check_user(shared, connection.reading.socket()) {
        Err(error)
    } else if call.code == CLIENT {
        if let Some(node) = call.own.assigned_node()
            && connection.reading.codec.role() == Role::Server
        {
            connection.writing.pacer = Some(Box::new(Pacer::new(shared, node)));
        }
        check_client(shared, call.own.cluster).map(|()| None)
    } else {
        check_node(shared, connection, &call).map(Some)
    };
    let code = checked.as_ref().map_or_else(|error| error.refusal().code(), |_| ACCEPTED);
    let sent = send_hello(shared, connection, code, call.own.assigned_node());
    // If the caller was refused, return that error rather than a failure to send the reply, since the caller
    // may already have closed the connection.
    let caller = checked?;
    sent?;
    Ok(caller)
}

fn check_node(shared: &Shared, connection: &Connection, call: &Hello) -> Result<Caller, ConnectError> {
    let Identity { cluster, node, incarnation } = call.own;
    let own = shared.identity;
    // Authenticate first, because even a refused connection has a side effect: it is recorded in `claims`,
    // which prevents a new server from creating a cluster.
    connection.reading.codec.check_identity(&call.own)?;
    if own.assigned_node().is_none() {
        if cluster != 0 {
            shared.claims.record(cluster);
        }
        return Err(not_ready());
    }
    if shared.predecessors.read().contains(&cluster) {
        return Err(ConnectionRefusal::Predecessor.error(format!(
            "{node} belongs to the old cluster, from which this one was restored; stop it, move its data \
             directory aside, and start it with `join` and an empty directory"
        )));
    }
    if cluster != own.cluster {
        shared.claims.record(cluster);
    }
    check_cluster(cluster, own.cluster)?;
    if call.other != Some(own.node) {
        return Err(ConnectError::Misdirected(call.other.unwrap_or_default()));
    }
    if node == own.node || call.own.assigned_node().is_none() {
        return Err(ConnectError::other_node(Some(node), own.node));
    }
    if shared.removed.read().contains(&node) {
        let message = format!("{node} was removed from the cluster; stop {node}");
        return Err(ConnectionRefusal::Removed.error(message));
    }
    let is_peer = shared.peer(node).is_some();
    shared.incarnations.check(node, incarnation, is_peer)?;
    if is_peer {
        // If the node is running twice, also close the connections of the process that was accepted earlier.
        shared.duplicates.check(node, call.boot_id).inspect_err(|_| shared.incoming.close_of(node))?;
    }
    let purpose = Purpose::of(call.code).ok_or_else(wrong_protocol)?;
    Ok(Caller { node, purpose, is_peer })
}

/// Checks a client that expects the cluster `theirs`, or any cluster if that is 0.
fn check_client(shared: &Shared, theirs: u64) -> Result<(), ConnectError> {
    let ours = shared.identity.cluster;
    // Check the cluster first, so that a caller recognizes another cluster even if this server is not ready.
    if theirs != 0 && ours != 0 {
        check_cluster(theirs, ours)?;
    }
    if shared.client_acceptor().is_some() { Ok(()) } else { Err(not_ready()) }
}

fn check_cluster(theirs: u64, ours: u64) -> Result<(), ConnectError> {
    if theirs == ours {
        return Ok(());
    }
    Err(ConnectionRefusal::Cluster.error(format!(
        "the peer belongs to cluster {theirs:016x}, but this node belongs to cluster {ours:016x}; correct \
         the address or the cluster ID"
    )))
}

fn not_ready() -> ConnectError {
    ConnectionRefusal::NotReady.error("this server is still starting, or does not belong to a cluster yet")
}

fn send_hello(
    shared: &Shared,
    connection: &mut Connection,
    code: u8,
    other: Option<NodeId>,
) -> io::Result<()> {
    let max_message_bytes = shared.options.max_message_bytes;
    let idle = shared.options.timeout;
    let hello = Hello { code, own: shared.identity, other, max_message_bytes, idle, boot_id: shared.boot_id };
    connection.writing.send(&hello.to_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::incarnations::Incarnations;

    #[test]
    fn incarnation_mismatch_gives_recovery_advice_on_both_sides() {
        let incarnations = Incarnations::open(None).unwrap();
        incarnations.check(NodeId(2), 7, true).unwrap();
        let refused = incarnations.check(NodeId(2), 9, true).unwrap_err();
        let told = ConnectError::refused_by_peer(refused.refusal().code());
        for message in [refused.to_string(), told.to_string()] {
            assert!(
                message.to_lowercase().contains("remove it from the cluster and add it under a new id"),
                "{message}"
            );
        }
    }

    #[test]
    fn cluster_mismatch_prints_ids_in_hex() {
        let message = check_cluster(0xc0_ffee, u64::MAX).unwrap_err().to_string();
        assert!(message.contains("0000000000c0ffee") && message.contains("ffffffffffffffff"), "{message}");
    }

    #[test]
    fn refusal_codes_round_trip_and_others_decode_as_unknown() {
        for reason in ConnectionRefusal::ALL {
            assert_eq!(ConnectionRefusal::of(reason.code()), *reason);
        }
        assert_eq!(ConnectionRefusal::of(200), ConnectionRefusal::Unknown);
    }
}
