//! Detects broken links to peers, and routes around them by relaying messages through other nodes.
//!
//! During a partition, a node may reach a majority but not the leader. For example, in Maelstrom's
//! `majorities-ring` every node reaches a different majority. Majorities overlap, so some node can always
//! reach both and relay their messages. A node can therefore serve clients as long as it reaches the leader
//! directly or through one relay.
//!
//! Nodes are not told which links are down, and a link may fail in only one direction. A node suspects a link
//! when its requests get no response. It then also sends its messages through relays, and marks them to say
//! that it does not hear from the receiver ([`Route::heard_through`]). The receiver in turn responds through
//! relays, and reports which relay delivered the request. From then on, only that relay is used. When the
//! link recovers, messages arrive directly again, and both nodes stop using relays.
//!
//! - While responses keep arriving, nothing is relayed and messages carry no extra fields. A slow link looks
//!   broken until its first response arrives.
//! - A message is relayed at most once, so it cannot loop. It may be delivered more than once, which Raft
//!   tolerates.
//! - If a node is down, its peers try relays for about two seconds, and then only for every tenth request.

use std::time::Duration;

/// The number of relays to try per message until a working one is found.
const RELAY_FANOUT: usize = 3;

/// The number of unanswered requests after which a peer is presumed down.
const UNANSWERED_MAX: u32 = 20;

/// If a peer is presumed down, relays are only tried for one in this many requests.
const REQUESTS_PER_PROBE: u32 = 10;

/// A node's view of its links to peers. Nodes are identified by their index in the cluster.
pub(crate) struct Relay {
    own: usize,
    peers: Vec<Peer>,
    /// How long to wait for a response before suspecting the link.
    timeout: Duration,
}

/// The state of the links to and from a peer.
#[derive(Clone, Default)]
struct Peer {
    /// When the last direct message from the peer arrived.
    heard: Option<Duration>,
    /// When the last relayed message from the peer arrived, and which node relayed it.
    relayed: Option<(Duration, usize)>,
    /// When the oldest unanswered request was sent to the peer.
    asked: Option<Duration>,
    /// The number of requests sent since the peer's last message.
    unanswered: u32,
    /// How this node's messages reach the peer, according to its last message. See [`Route::heard_through`].
    heard_through: Option<Vec<usize>>,
    /// The next node to try as a relay to the peer.
    next_candidate: usize,
}

/// The relay routing for a message. The message is always sent directly as well.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Route {
    /// The nodes that should relay the message.
    pub(crate) through: Vec<usize>,
    /// Tells the receiver how its messages reach the sender: `None` if directly, or else through the listed
    /// relays. An empty list means that they do not arrive at all.
    pub(crate) heard_through: Option<Vec<usize>>,
}

impl Relay {
    /// Creates the relay state for node `own` in a cluster of `count` nodes. A link is suspected if a
    /// response takes longer than `timeout`.
    pub(crate) fn new(own: usize, count: usize, timeout: Duration) -> Self {
        Self { own, peers: vec![Peer::default(); count], timeout }
    }

    /// Records an outgoing message to node `to`, and returns its route. `expects_response` is true if the message
    /// calls for an immediate response.
    pub(crate) fn on_send(&mut self, to: usize, expects_response: bool, now: Duration) -> Route {
        let count = self.peers.len();
        let timeout = self.timeout;
        let others = |node: &usize| *node != to && *node != self.own;
        let Some(peer) = self.peers.get_mut(to) else { return Route::default() };
        if expects_response {
            peer.asked.get_or_insert(now);
            peer.unanswered += 1;
        }
        let is_silent = peer.asked.is_some_and(|asked| now >= asked.saturating_add(timeout));
        let is_tried =
            peer.unanswered <= UNANSWERED_MAX || peer.unanswered.is_multiple_of(REQUESTS_PER_PROBE);
        let through = if is_silent {
            if is_tried { peer.next_candidates(count, others) } else { Vec::new() }
        } else {
            match &peer.heard_through {
                None => Vec::new(),
                Some(nodes) if nodes.is_empty() => peer.next_candidates(count, others),
                Some(nodes) => nodes.clone(),
            }
        };
        let heard_through = if is_silent { Some(Vec::new()) } else { peer.relayed_by(timeout) };
        Route { through, heard_through }
    }

    /// Records a direct or relayed message from node `from`. `heard_through` reports how this node's messages
    /// reach `from`, as in [`Route`].
    pub(crate) fn on_receive(
        &mut self,
        from: usize,
        relayed_by: Option<usize>,
        heard_through: Option<Vec<usize>>,
        now: Duration,
    ) {
        let Some(peer) = self.peers.get_mut(from) else { return };
        match relayed_by {
            Some(node) => peer.relayed = Some((now, node)),
            None => peer.heard = Some(now),
        }
        peer.asked = None;
        peer.unanswered = 0;
        peer.heard_through = heard_through;
    }
}

impl Peer {
    /// Returns candidate relays to the peer. Successive calls rotate through all nodes, because in a large
    /// cluster only a few may reach it.
    fn next_candidates(&mut self, count: usize, is_other: impl Fn(&usize) -> bool) -> Vec<usize> {
        let begin = self.next_candidate;
        let nodes = (begin..begin + count).map(|position| position % count);
        let candidates: Vec<_> = nodes.filter(is_other).take(RELAY_FANOUT).collect();
        self.next_candidate = candidates.last().map_or(0, |last| last + 1);
        candidates
    }

    /// Returns the relays that deliver the peer's messages, or `None` if they arrive directly.
    fn relayed_by(&self, timeout: Duration) -> Option<Vec<usize>> {
        let (relayed, node) = self.relayed?;
        let arrives_directly = self.heard.is_some_and(|heard| heard.saturating_add(timeout) > relayed);
        if arrives_directly { None } else { Some(vec![node]) }
    }
}

#[cfg(test)]
mod tests;
