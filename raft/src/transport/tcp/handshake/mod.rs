//! The handshake: both sides introduce themselves and check each other before they send anything else.
//!
//! The caller sends its hello first, and the other side answers with its own. Each side closes the connection if it
//! does not accept the other.

pub(crate) mod duplicate_nodes;
pub(crate) mod incarnations;

use std::{
    collections::BTreeSet,
    io::{self, Write as _},
    time::Duration,
};

use super::{
    deadline::Deadline,
    hello::{
        Hello, Protection, Purpose, VERSION, error::HandshakeError, identity::Identity, read_first_bytes,
    },
    options::TcpOptions,
    security::{Channel, noise::NoiseChannel},
    sockets::Socket,
    statistics::ConnectionRefusal,
};
use crate::{consensus::NodeId, env::sync::RwLock};
use duplicate_nodes::DuplicateDetector;
use incarnations::Incarnations;

const ACCEPTED: u8 = 0;

/// One side of a handshake.
pub(super) struct Handshake<'a> {
    pub(super) own: Identity,
    /// The random number of this process.
    pub(super) boot_id: u64,
    pub(super) incarnations: &'a Incarnations,
    pub(super) duplicates: &'a DuplicateDetector,
    /// Nodes that are refused.
    pub(super) removed: &'a RwLock<BTreeSet<NodeId>>,
    /// Clusters that have ended, and whose state this node's cluster has taken over.
    pub(super) predecessors: &'a RwLock<BTreeSet<u64>>,
    /// Whether `predecessors` is complete. A server learns them from its log, some time after its start.
    pub(super) knows_predecessors: bool,
    /// Whether callers that are not nodes are accepted.
    pub(super) accepts_clients: bool,
    /// The maximum size of a message that this node accepts.
    pub(super) max_message_bytes: u32,
    /// How long this node waits for data before it considers the connection broken.
    pub(super) idle: Duration,
    pub(super) deadline: Deadline,
}

/// The caller, and the purpose of the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Caller {
    pub(super) node: NodeId,
    pub(super) purpose: Purpose,
}

/// The limits of the other side.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PeerLimits {
    /// The maximum size of a message.
    pub(super) max_message_bytes: usize,
    /// How long the other side waits for data before it considers the connection broken.
    pub(super) idle: Duration,
}

impl PeerLimits {
    fn of(answer: &Hello) -> Self {
        let max_message_bytes = usize::try_from(answer.max_message_bytes).unwrap_or(usize::MAX);
        Self { max_message_bytes, idle: Duration::from_millis(answer.idle_millis.into()) }
    }
}

impl Handshake<'_> {
    /// Performs the handshake as the caller of the node `expected`.
    pub(super) fn call(
        &self,
        channel: &mut dyn Channel,
        expected: NodeId,
        purpose: Purpose,
    ) -> Result<PeerLimits, HandshakeError> {
        self.send(channel, purpose.code(), expected)?;
        let answer = self.receive(channel)?;
        if answer.own.node == NodeId(0) {
            // The server has no node yet, so there is no identity to check.
            return Err(HandshakeError::RefusedByPeer(ConnectionRefusal::of(answer.code)));
        }
        check_version(&answer)?;
        if ConnectionRefusal::of(answer.code) == ConnectionRefusal::Predecessor {
            return Err(HandshakeError::RefusedByPeer(ConnectionRefusal::Predecessor));
        }
        // Check the identity before the answer, because a wrong identity explains more than the reason for a refusal.
        self.check_cluster(&answer)?;
        if answer.own.node != expected {
            return Err(HandshakeError::OtherNode { found: answer.own.node, expected });
        }
        channel.check_identity(&answer.own)?;
        self.check_incarnation(&answer, true)?;
        match answer.code {
            ACCEPTED => Ok(PeerLimits::of(&answer)),
            reason => Err(HandshakeError::RefusedByPeer(ConnectionRefusal::of(reason))),
        }
    }

    /// Performs the handshake as a caller that is not a node. Also returns the server's identity.
    pub(super) fn connect_as_client(
        &self,
        channel: &mut dyn Channel,
    ) -> Result<(PeerLimits, Identity), HandshakeError> {
        self.send(channel, Purpose::Client.code(), NodeId(0))?;
        let answer = self.receive(channel)?;
        check_version(&answer)?;
        let (expected, found) = (self.own.cluster, answer.own.cluster);
        if answer.code == ACCEPTED {
            return Ok((PeerLimits::of(&answer), answer.own));
        }
        let refusal = ConnectionRefusal::of(answer.code);
        Err(if refusal == ConnectionRefusal::Cluster {
            HandshakeError::OtherCluster { expected, found }
        } else if refusal == ConnectionRefusal::NotReady && expected != 0 && found != 0 && found != expected {
            HandshakeError::PredecessorsUnknown { expected, found }
        } else {
            HandshakeError::RefusedByPeer(refusal)
        })
    }

    /// Performs the handshake with a caller. `is_ours` returns whether a node is one of the peers.
    pub(super) fn answer(
        &self,
        channel: &mut dyn Channel,
        is_ours: impl FnOnce(NodeId) -> bool,
    ) -> Result<Caller, HandshakeError> {
        let call = self.receive(channel).inspect_err(|error| {
            // A node that uses a secret or TLS can read enough of this answer to report the reason.
            if let HandshakeError::Protection { .. } = error {
                let _told = self.send(channel, error.refusal().code(), NodeId(0));
            }
        })?;
        let checked = self.check_call(&call, channel, is_ours);
        let answer = checked.as_ref().map_or_else(|error| error.refusal().code(), |_| ACCEPTED);
        let said = self.send(channel, answer, call.own.node);
        // Report the reason for the refusal before an error of sending it. The caller may already have closed the
        // connection.
        let caller = checked?;
        said?;
        Ok(caller)
    }

    fn check_call(
        &self,
        call: &Hello,
        channel: &dyn Channel,
        is_ours: impl FnOnce(NodeId) -> bool,
    ) -> Result<Caller, HandshakeError> {
        check_version(call)?;
        let (node, purpose) = (call.own.node, Purpose::of(call.code));
        if purpose == Some(Purpose::Client) {
            self.check_client(call.own.cluster)?;
            return Ok(Caller { node: NodeId(0), purpose: Purpose::Client });
        }
        // This comes first, because even a refused node has an effect: its call keeps a new server from creating a cluster.
        channel.check_identity(&call.own)?;
        if self.own.node == NodeId(0) {
            return Err(HandshakeError::NotReady { cluster: call.own.cluster });
        }
        if self.predecessors.read().contains(&call.own.cluster) {
            return Err(HandshakeError::Predecessor(node));
        }
        self.check_cluster(call)?;
        if call.other != self.own.node {
            return Err(HandshakeError::Misdirected(call.other));
        }
        if node == self.own.node || node == NodeId(0) {
            return Err(HandshakeError::OtherNode { found: node, expected: call.other });
        }
        if self.removed.read().contains(&node) {
            return Err(HandshakeError::Removed(node));
        }
        self.check_incarnation(call, is_ours(node))?;
        match purpose {
            Some(purpose @ (Purpose::Messages | Purpose::Snapshot)) => Ok(Caller { node, purpose }),
            Some(Purpose::Client) | None => Err(HandshakeError::Foreign),
        }
    }

    /// Checks a client that expects the cluster `theirs`, or any cluster if that is 0.
    fn check_client(&self, theirs: u64) -> Result<(), HandshakeError> {
        let ours = self.own.cluster;
        let is_ours =
            theirs == 0 || ours == 0 || theirs == ours || self.predecessors.read().contains(&theirs);
        match (self.accepts_clients, is_ours) {
            (true, true) => Ok(()),
            (true, false) if self.knows_predecessors => Err(HandshakeError::Cluster { theirs, ours }),
            // A server that is still starting may accept this client a moment later.
            _ => Err(HandshakeError::NotReady { cluster: 0 }),
        }
    }

    fn check_cluster(&self, theirs: &Hello) -> Result<(), HandshakeError> {
        let ours = self.own.cluster;
        if theirs.own.cluster != ours {
            return Err(HandshakeError::Cluster { theirs: theirs.own.cluster, ours });
        }
        Ok(())
    }

    fn check_incarnation(&self, theirs: &Hello, is_ours: bool) -> Result<(), HandshakeError> {
        let Identity { node, incarnation, .. } = theirs.own;
        self.incarnations.check(node, incarnation, is_ours)?;
        if is_ours && self.duplicates.is_duplicate(node, theirs.boot_id) {
            return Err(HandshakeError::DuplicateNode(node));
        }
        Ok(())
    }

    fn send(&self, channel: &mut dyn Channel, code: u8, other: NodeId) -> io::Result<()> {
        let (max_message_bytes, idle) = (self.max_message_bytes, self.idle.as_millis());
        let idle_millis = u32::try_from(idle).unwrap_or(u32::MAX);
        let hello = Hello {
            version: VERSION,
            code,
            own: self.own,
            other,
            max_message_bytes,
            idle_millis,
            boot_id: self.boot_id,
        };
        let mut channel = channel.before(self.deadline);
        channel.write_all(&hello.to_bytes())?;
        channel.flush()
    }

    fn receive(&self, channel: &mut dyn Channel) -> Result<Hello, HandshakeError> {
        // Inside an encrypted connection, the hello has the same format.
        let bytes = read_first_bytes(&mut *channel.before(self.deadline), Protection::None)?;
        Hello::from_bytes(&bytes)
    }
}

fn check_version(theirs: &Hello) -> Result<(), HandshakeError> {
    if theirs.version == VERSION { Ok(()) } else { Err(HandshakeError::Version(theirs.version)) }
}

/// Creates the channel for an outgoing connection to `peer`.
#[cfg_attr(not(feature = "tls"), expect(unused_variables, reason = "only TLS asks who is called"))]
pub(super) fn secure_outbound(
    options: &TcpOptions,
    socket: Socket,
    cluster: u64,
    peer: NodeId,
    deadline: Deadline,
) -> Result<Box<dyn Channel>, HandshakeError> {
    #[cfg(feature = "tls")]
    if let Some(tls) = &options.tls {
        return Ok(Box::new(tls.call(socket, cluster, peer, deadline)?));
    }
    if let Some(secret) = &options.secret {
        return Ok(Box::new(NoiseChannel::call(secret, socket, deadline)?));
    }
    Ok(Box::new(socket))
}

/// Creates the channel for an incoming connection.
pub(super) fn secure_inbound(
    options: &TcpOptions,
    socket: Socket,
    deadline: Deadline,
) -> Result<Box<dyn Channel>, HandshakeError> {
    #[cfg(feature = "tls")]
    if let Some(tls) = &options.tls {
        return Ok(Box::new(tls.answer(socket, deadline)?));
    }
    if let Some(secret) = &options.secret {
        return Ok(Box::new(NoiseChannel::answer(secret, socket, deadline)?));
    }
    Ok(Box::new(socket))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_refuses_a_node_that_lost_its_data_and_the_node_itself_are_told_the_way_out() {
        let refused = HandshakeError::Incarnation { node: NodeId(2), theirs: 9, known: 7 };
        let told = HandshakeError::RefusedByPeer(ConnectionRefusal::of(refused.refusal().code()));
        for message in [refused.to_string(), told.to_string()] {
            assert!(
                message.to_lowercase().contains("remove it from the cluster, and add it under a new id"),
                "{message}"
            );
        }
    }

    #[test]
    fn a_refusal_prints_the_ids_of_clusters_like_the_status() {
        let message = HandshakeError::Cluster { theirs: 0xc0_ffee, ours: u64::MAX }.to_string();
        assert!(message.contains("0000000000c0ffee") && message.contains("ffffffffffffffff"), "{message}");
    }

    #[test]
    fn a_reason_survives_its_way_and_an_unknown_one_is_told_as_such() {
        for reason in ConnectionRefusal::ALL {
            assert_eq!(ConnectionRefusal::of(reason.code()), *reason);
        }
        assert_eq!(ConnectionRefusal::of(200), ConnectionRefusal::Unknown);
    }
}
