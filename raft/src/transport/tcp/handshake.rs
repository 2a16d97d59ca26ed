//! The handshake: both sides introduce themselves and check each other before they send anything else.
//!
//! The caller sends its greeting first, and the other side answers with its own. Each side closes the connection if it
//! does not accept the other.

use std::{
    collections::BTreeSet,
    io::{self, Read, Write as _},
    time::Duration,
};

use super::{
    channel::{Channel, is_timeout},
    greeting::{Hello, InvalidHello, LENGTH, Protection, Purpose, VERSION},
    identity::Identity,
    incarnations::{Incarnations, Stranger},
    records::Altered,
    statistics::ConnectionRefusal,
    time::Deadline,
    twins::PeerProcesses,
};
use crate::{consensus::NodeId, env::sync::RwLock};

const WELCOME: u8 = 0;

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum HandshakeError {
    #[error("the connection broke during the handshake: {0}")]
    Broken(io::Error),
    #[error("it did not introduce itself in time")]
    Silent,
    #[error("the program at this address does not use this protocol: check the address")]
    Foreign,
    #[error("its greeting was damaged on the network")]
    Damaged,
    #[error(
        "it uses version {0} of the protocol, and this node version {VERSION}: run releases that support the same \
         version"
    )]
    Version(u16),
    #[error(
        "it belongs to cluster {theirs}, and this node to cluster {ours}: correct the address or the cluster's id"
    )]
    Cluster { theirs: u64, ours: u64 },
    #[error("it belongs to cluster {found:016x}, and this program to cluster {expected:016x}")]
    OtherCluster { expected: u64, found: u64 },
    #[error(
        "it belongs to cluster {found:016x}, and does not know yet whether that is a successor of this program's \
         cluster {expected:016x}"
    )]
    PredecessorsUnknown { expected: u64, found: u64 },
    #[error("{found} is there where {expected} was expected: correct the address or the node's id")]
    OtherNode { found: NodeId, expected: NodeId },
    #[error(
        "{node} has lost its data: its incarnation is {theirs:016x}, but was {known:016x} before. Remove it from \
         the cluster, and add it under a new id"
    )]
    Incarnation { node: NodeId, theirs: u64, known: u64 },
    #[error(
        "{0} runs twice: two processes connect with its id and its data, perhaps from a copy of its directory. Stop \
         one of them; until then, both are refused"
    )]
    DuplicateNode(NodeId),
    #[error("the incarnation of {node} cannot be stored: {source}; check the disk of this node")]
    IncarnationNotSaved { node: NodeId, source: io::Error },
    #[error(
        "it has no certificate that this node trusts: {0}; issue one with the cluster's certificate authority, or \
         run both nodes with TLS or both without"
    )]
    Certificate(io::Error),
    #[error("its certificate is not for {}", .0)]
    Unproved(Identity),
    #[error("it does not know this node's secret: give all nodes of the cluster the same one")]
    Secret,
    #[error(
        "it uses {theirs}, and this node {ours}: give all nodes of the cluster the same secret, or run all with TLS"
    )]
    Protection { theirs: Protection, ours: Protection },
    #[error(
        "{0} belongs to the old cluster, whose state this one has taken over: stop it, put its directory aside, and \
         start it with `join` and an empty one"
    )]
    Predecessor(NodeId),
    #[error("{0} was removed from the cluster, so this node refuses it: stop {0}")]
    Removed(NodeId),
    #[error("this server is still starting, or does not belong to a cluster yet")]
    NotReady {
        /// The cluster of the calling node, or 0 if the caller is not a node.
        cluster: u64,
    },
    #[error("it refused this node: {}", .0.advice())]
    RefusedByPeer(ConnectionRefusal),
}

impl HandshakeError {
    /// Returns the reason under which the statistics count this error.
    pub(super) const fn refusal(&self) -> ConnectionRefusal {
        match self {
            Self::Broken(_) => ConnectionRefusal::Broken,
            Self::Silent => ConnectionRefusal::Silent,
            Self::Foreign => ConnectionRefusal::Foreign,
            Self::Damaged => ConnectionRefusal::Damaged,
            Self::Version(_) => ConnectionRefusal::Version,
            Self::Cluster { .. } | Self::OtherCluster { .. } => ConnectionRefusal::Cluster,
            Self::OtherNode { .. } => ConnectionRefusal::OtherNode,
            Self::Incarnation { .. } => ConnectionRefusal::Incarnation,
            Self::DuplicateNode(_) => ConnectionRefusal::DuplicateNode,
            Self::IncarnationNotSaved { .. } => ConnectionRefusal::IncarnationNotSaved,
            Self::Certificate(_) | Self::Unproved(_) => ConnectionRefusal::Certificate,
            Self::Secret => ConnectionRefusal::Secret,
            Self::Protection { .. } => ConnectionRefusal::Protection,
            Self::Predecessor(_) => ConnectionRefusal::Predecessor,
            Self::Removed(_) => ConnectionRefusal::Removed,
            Self::NotReady { .. } | Self::PredecessorsUnknown { .. } => ConnectionRefusal::NotReady,
            Self::RefusedByPeer(reason) => *reason,
        }
    }
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        if is_timeout(&error) {
            Self::Silent
        } else if error.get_ref().is_some_and(|cause| cause.is::<Altered>()) {
            Self::Damaged
        } else if error.kind() == io::ErrorKind::InvalidData {
            // Only TLS reports this kind of error.
            Self::Certificate(error)
        } else {
            Self::Broken(error)
        }
    }
}

/// One side of a handshake.
pub(super) struct Introduction<'a> {
    pub(super) own: Identity,
    /// The random number of this process.
    pub(super) life: u64,
    pub(super) incarnations: &'a Incarnations,
    pub(super) processes: &'a PeerProcesses,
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
pub(super) struct Terms {
    /// The maximum size of a message.
    pub(super) max_message_bytes: usize,
    /// How long the other side waits for data before it considers the connection broken.
    pub(super) idle: Duration,
}

impl Terms {
    fn of(answer: &Hello) -> Self {
        let max_message_bytes = usize::try_from(answer.max_message_bytes).unwrap_or(usize::MAX);
        Self { max_message_bytes, idle: Duration::from_millis(answer.idle_millis.into()) }
    }
}

impl Introduction<'_> {
    /// Performs the handshake as the caller of the node `expected`.
    pub(super) fn call(
        &self,
        channel: &mut dyn Channel,
        expected: NodeId,
        purpose: Purpose,
    ) -> Result<Terms, HandshakeError> {
        self.say(channel, purpose.word(), expected)?;
        let answer = self.hear(channel)?;
        if answer.own.node == NodeId(0) {
            // The server has no node yet, so there is no identity to check.
            return Err(HandshakeError::RefusedByPeer(ConnectionRefusal::of(answer.word)));
        }
        check_version(&answer)?;
        if ConnectionRefusal::of(answer.word) == ConnectionRefusal::Predecessor {
            return Err(HandshakeError::RefusedByPeer(ConnectionRefusal::Predecessor));
        }
        // Check the identity before the answer, because a wrong identity explains more than the reason for a refusal.
        self.check_cluster(&answer)?;
        self.check_node(answer.own.node, expected)?;
        self.check_proof(&answer.own, channel)?;
        self.check_incarnation(&answer, true)?;
        match answer.word {
            WELCOME => Ok(Terms::of(&answer)),
            reason => Err(HandshakeError::RefusedByPeer(ConnectionRefusal::of(reason))),
        }
    }

    /// Performs the handshake as a caller that is not a node. Also returns the server's cluster, if it has one.
    pub(super) fn connect_as_client(
        &self,
        channel: &mut dyn Channel,
    ) -> Result<(Terms, Option<u64>), HandshakeError> {
        self.say(channel, Purpose::Client.word(), NodeId(0))?;
        let answer = self.hear(channel)?;
        check_version(&answer)?;
        let (expected, found) = (self.own.cluster, answer.own.cluster);
        if answer.word == WELCOME {
            return Ok((Terms::of(&answer), Some(found).filter(|found| *found != 0)));
        }
        let refusal = ConnectionRefusal::of(answer.word);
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
        let call = self.hear(channel).inspect_err(|error| {
            // A node that uses a secret or TLS can read enough of this answer to report the reason.
            if let HandshakeError::Protection { .. } = error {
                let _told = self.say(channel, error.refusal().word(), NodeId(0));
            }
        })?;
        let checked = self.check_call(&call, channel, is_ours);
        let answer = checked.as_ref().map_or_else(|error| error.refusal().word(), |_| WELCOME);
        let said = self.say(channel, answer, call.own.node);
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
        let (node, purpose) = (call.own.node, Purpose::of(call.word));
        if purpose == Some(Purpose::Client) {
            self.check_client(call.own.cluster)?;
            return Ok(Caller { node: NodeId(0), purpose: Purpose::Client });
        }
        if self.own.node == NodeId(0) {
            return Err(HandshakeError::NotReady { cluster: call.own.cluster });
        }
        if self.predecessors.read().contains(&call.own.cluster) {
            return Err(HandshakeError::Predecessor(node));
        }
        self.check_cluster(call)?;
        self.check_node(call.other, self.own.node)?;
        if node == self.own.node || node == NodeId(0) {
            return Err(HandshakeError::OtherNode { found: node, expected: call.other });
        }
        self.check_proof(&call.own, channel)?;
        if self.removed.read().contains(&node) {
            return Err(HandshakeError::Removed(node));
        }
        self.check_incarnation(call, is_ours(node))?;
        match purpose {
            Some(purpose @ (Purpose::Messages | Purpose::Snapshot)) => Ok(Caller { node, purpose }),
            Some(Purpose::Client) | None => Err(HandshakeError::Foreign),
        }
    }

    /// Checks a visitor that expects the cluster `theirs`, or any cluster if that is 0.
    fn check_client(&self, theirs: u64) -> Result<(), HandshakeError> {
        let ours = self.own.cluster;
        let is_ours =
            theirs == 0 || ours == 0 || theirs == ours || self.predecessors.read().contains(&theirs);
        match (self.accepts_clients, is_ours) {
            (true, true) => Ok(()),
            (true, false) if self.knows_predecessors => Err(HandshakeError::Cluster { theirs, ours }),
            // A server that is still starting may accept this visitor a moment later.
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

    fn check_node(&self, found: NodeId, expected: NodeId) -> Result<(), HandshakeError> {
        if found == expected { Ok(()) } else { Err(HandshakeError::OtherNode { found, expected }) }
    }

    fn check_proof(&self, theirs: &Identity, channel: &dyn Channel) -> Result<(), HandshakeError> {
        if channel.proves(theirs) { Ok(()) } else { Err(HandshakeError::Unproved(*theirs)) }
    }

    fn check_incarnation(&self, theirs: &Hello, is_ours: bool) -> Result<(), HandshakeError> {
        let Identity { node, incarnation, .. } = theirs.own;
        self.incarnations.check(node, incarnation, is_ours).map_err(|stranger| match stranger {
            Stranger::Changed { known } => HandshakeError::Incarnation { node, theirs: incarnation, known },
            Stranger::IncarnationNotSaved(source) => HandshakeError::IncarnationNotSaved { node, source },
        })?;
        if is_ours && self.processes.are_twins(node, theirs.life) {
            return Err(HandshakeError::DuplicateNode(node));
        }
        Ok(())
    }

    fn say(&self, channel: &mut dyn Channel, word: u8, other: NodeId) -> io::Result<()> {
        let (max_message_bytes, idle) = (self.max_message_bytes, self.idle.as_millis());
        let idle_millis = u32::try_from(idle).unwrap_or(u32::MAX);
        let greeting = Hello {
            version: VERSION,
            word,
            own: self.own,
            other,
            max_message_bytes,
            idle_millis,
            life: self.life,
        };
        let mut channel = channel.before(self.deadline);
        channel.write_all(&greeting.to_bytes())?;
        channel.flush()
    }

    fn hear(&self, channel: &mut dyn Channel) -> Result<Hello, HandshakeError> {
        // Inside an encrypted connection, the greeting has the same format.
        let bytes = hear_first(&mut *channel.before(self.deadline), Protection::Nothing)?;
        Hello::from_bytes(&bytes).map_err(|no_greeting| match no_greeting {
            InvalidHello::Foreign => HandshakeError::Foreign,
            InvalidHello::Damaged => HandshakeError::Damaged,
        })
    }
}

fn check_version(theirs: &Hello) -> Result<(), HandshakeError> {
    if theirs.version == VERSION { Ok(()) } else { Err(HandshakeError::Version(theirs.version)) }
}

/// Reads the first bytes of the other side. Their number is the same with and without a secret. So each side can report
/// that the other one uses a different protection.
pub(super) fn hear_first(
    reader: &mut (impl Read + ?Sized),
    ours: Protection,
) -> Result<[u8; LENGTH], HandshakeError> {
    let (mut bytes, mut come) = ([0; LENGTH], 0);
    let mut end = Ok(());
    while come < LENGTH && end.is_ok() {
        match reader.read(&mut bytes[come..]) {
            Ok(0) => end = Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => come += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => end = Err(error),
        }
    }
    match Protection::of(&bytes[..come]) {
        // Check this even if the greeting is incomplete, because a refusal over TLS is shorter.
        Some(theirs) if theirs != ours => Err(HandshakeError::Protection { theirs, ours }),
        _ => end.map(|()| bytes).map_err(HandshakeError::from),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_refuses_a_node_that_lost_its_data_and_the_node_itself_are_told_the_way_out() {
        let refused = HandshakeError::Incarnation { node: NodeId(2), theirs: 9, known: 7 };
        let told = HandshakeError::RefusedByPeer(ConnectionRefusal::of(refused.refusal().word()));
        for message in [refused.to_string(), told.to_string()] {
            assert!(
                message.to_lowercase().contains("remove it from the cluster, and add it under a new id"),
                "{message}"
            );
        }
    }

    #[test]
    fn a_reason_survives_its_way_and_an_unknown_one_is_told_as_such() {
        for reason in ConnectionRefusal::ALL {
            assert_eq!(ConnectionRefusal::of(reason.word()), *reason);
        }
        assert_eq!(ConnectionRefusal::of(200), ConnectionRefusal::Unknown);
    }
}
