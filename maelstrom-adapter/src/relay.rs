//! Finds out which links of this node are cut, and sends messages around them through other nodes.
//!
//! In a partition, a node may reach a majority but not the leader. For example, in Maelstrom's
//! `majorities-ring` every node can reach a different majority. But there is always a node that can reach
//! both, and it can forward their messages. So a node can serve its clients if it reaches the leader directly
//! or through one other node.
//!
//! Nodes are not told which links are cut, and a link may be cut in one direction only. A node notices it
//! when its questions are not answered. From then on, it also sends its messages to other nodes, which
//! forward them. To each message it adds that it does not hear the receiver ([`Route::heard_through`]). So
//! the receiver also answers through other nodes, and adds through which node it has received the question.
//! From then on, messages are only sent through that node. When the link works again, messages arrive
//! directly. Both nodes notice it, and the relay paths end.
//!
//! - While answers keep arriving, no message is sent on a relay path, and nothing is added to any message.
//!   A slow link looks like a cut one until its first answer arrives.
//! - A message is forwarded only once, so it cannot go in circles. It may arrive more than once, which Raft
//!   allows.
//! - If a node is down, the others try to reach it on relay paths for about two seconds, and after that only
//!   with every tenth question.

use std::time::Duration;

/// The number of nodes that are asked to forward a message while it is unknown which of them can reach the
/// receiver.
const THROUGH_MAX: usize = 3;

/// After this number of questions without an answer, a node is probably down.
const QUESTIONS_MAX: u32 = 20;

/// If a node is probably down, relay paths to it are only tried with every question whose number is a
/// multiple of this.
const QUESTIONS_APART: u32 = 10;

/// What a node knows about its links. Nodes are identified by their positions in the cluster.
pub(crate) struct Relay {
    own: usize,
    peers: Vec<Peer>,
    /// How long an answer may take on a fast network.
    timeout: Duration,
}

/// What is known about the links to and from another node.
#[derive(Clone, Default)]
struct Peer {
    /// When a message last arrived directly from it.
    heard: Option<Duration>,
    /// When one of its messages last arrived on a relay path, and which node has forwarded it.
    passed_on: Option<(Duration, usize)>,
    /// When the first question after its last message was sent to it.
    asked: Option<Duration>,
    /// How many questions were sent to it since its last message.
    questions: u32,
    /// What its last message said about the link to it.
    heard_through: Option<Vec<usize>>,
    /// The next node to try in the search for one that can reach it.
    next_candidate: usize,
}

/// How a message is sent, in addition to the direct way, which is always used.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Route {
    /// The nodes that should forward it.
    pub(crate) through: Vec<usize>,
    /// What the message says about the way back. `None` means that messages of the receiver arrive directly.
    /// Otherwise, it lists the nodes that forward them, if there are any.
    pub(crate) heard_through: Option<Vec<usize>>,
}

impl Relay {
    /// Creates the state of the node `own` in a cluster of `count` nodes. On a fast network, an answer takes
    /// less than `timeout`, if it arrives at all.
    pub(crate) fn new(own: usize, count: usize, timeout: Duration) -> Self {
        Self { own, peers: vec![Peer::default(); count], timeout }
    }

    /// Is called before a message is sent to the node `to`. If `is_question` is true, that node answers at
    /// once.
    pub(crate) fn on_send(&mut self, to: usize, is_question: bool, now: Duration) -> Route {
        let count = self.peers.len();
        let timeout = self.timeout;
        let others = |node: &usize| *node != to && *node != self.own;
        let Some(peer) = self.peers.get_mut(to) else { return Route::default() };
        if is_question {
            peer.asked.get_or_insert(now);
            peer.questions += 1;
        }
        let is_silent = peer.asked.is_some_and(|asked| now >= asked + timeout);
        let is_tried = peer.questions <= QUESTIONS_MAX || peer.questions.is_multiple_of(QUESTIONS_APART);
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

    /// Is called when a message of the node `from` has arrived, directly or on a relay path. `heard_through`
    /// is what it says about the way to `from`, as in [`Route`].
    pub(crate) fn on_receive(
        &mut self,
        from: usize,
        relayed_by: Option<usize>,
        heard_through: Option<Vec<usize>>,
        now: Duration,
    ) {
        let Some(peer) = self.peers.get_mut(from) else { return };
        match relayed_by {
            Some(node) => peer.passed_on = Some((now, node)),
            None => peer.heard = Some(now),
        }
        peer.asked = None;
        peer.questions = 0;
        peer.heard_through = heard_through;
    }
}

impl Peer {
    /// Returns some nodes that may be able to reach it. Each call returns other ones, because in a large
    /// cluster only some of them can.
    fn next_candidates(&mut self, count: usize, is_other: impl Fn(&usize) -> bool) -> Vec<usize> {
        let begin = self.next_candidate;
        let nodes = (begin..begin + count).map(|position| position % count);
        let candidates: Vec<_> = nodes.filter(is_other).take(THROUGH_MAX).collect();
        self.next_candidate = candidates.last().map_or(0, |last| last + 1);
        candidates
    }

    /// Returns which nodes forward its messages, if these do not arrive directly.
    fn relayed_by(&self, timeout: Duration) -> Option<Vec<usize>> {
        let (passed_on, node) = self.passed_on?;
        let comes_straight = self.heard.is_some_and(|heard| heard + timeout > passed_on);
        if comes_straight { None } else { Some(vec![node]) }
    }
}

#[cfg(test)]
mod tests;
