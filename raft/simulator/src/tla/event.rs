//! The events, with the names and values that `Traceetcdraft.tla` expects.

use quorate::{EntryId, LogIndex, MajorityConfig, Membership, NodeId, RawNode, StateRole, Term};
use serde::Serialize;

/// A line of the file.
#[derive(Serialize)]
pub(super) struct Line<'a> {
    level: &'static str,
    /// A number that increases with each line. etcd's `validate.sh` sorts the lines as text, from the second colon on.
    /// So this must be the second field, and all numbers must have the same length.
    ts: usize,
    tag: &'static str,
    event: &'a Event,
}

impl<'a> Line<'a> {
    pub(super) fn new(number: usize, event: &'a Event) -> Self {
        Self { level: "debug", ts: 1_000_000_000 + number, tag: "trace", event }
    }
}

/// A step of a node, and its state after the step. If a message has arrived, it is the state before.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Event {
    pub(super) name: &'static str,
    nid: String,
    state: HardState,
    role: &'static str,
    log: u64,
    conf: [Vec<String>; 2],
    #[serde(skip_serializing_if = "Option::is_none")]
    msg: Option<Message>,
}

impl Event {
    pub(super) fn is_of(&self, node: NodeId) -> bool {
        self.nid == name_of(node)
    }
}

#[derive(Clone, Debug, Serialize)]
struct HardState {
    term: u64,
    vote: String,
    commit: u64,
}

/// A message. The fields that have no meaning for its type are 0.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Message {
    #[serde(rename = "type")]
    pub(super) kind: &'static str,
    pub(super) term: u64,
    pub(super) from: String,
    pub(super) to: String,
    /// How many entries there are.
    pub(super) entries: usize,
    pub(super) log_term: u64,
    pub(super) index: u64,
    pub(super) commit: u64,
    pub(super) reject: bool,
}

/// What the specification knows of the state of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct View {
    pub(super) term: Term,
    pub(super) vote: Option<NodeId>,
    pub(super) role: StateRole,
    pub(super) commit: LogIndex,
    pub(super) last: LogIndex,
    pub(super) membership: Membership,
}

impl View {
    pub(super) fn of(node: &RawNode, last: LogIndex) -> Self {
        let hard_state = node.hard_state();
        let role = match node.role() {
            // The text has no pre-candidates.
            StateRole::PreCandidate => StateRole::Follower,
            role @ (StateRole::Follower | StateRole::Candidate | StateRole::Leader) => role,
        };
        Self {
            term: hard_state.term,
            vote: hard_state.vote,
            role,
            commit: hard_state.commit,
            last,
            membership: node.membership().clone(),
        }
    }

    pub(super) fn event(&self, name: &'static str, node: NodeId, msg: Option<Message>) -> Event {
        let voters = |voters: &MajorityConfig| voters.nodes().iter().copied().map(name_of).collect();
        let joint = &self.membership.voters;
        Event {
            name,
            nid: name_of(node),
            state: HardState {
                term: term(self.term),
                vote: self.vote.map_or_else(|| "0".to_owned(), name_of),
                commit: index(self.commit),
            },
            role: match self.role {
                StateRole::Follower | StateRole::PreCandidate => "StateFollower",
                StateRole::Candidate => "StateCandidate",
                StateRole::Leader => "StateLeader",
            },
            log: index(self.last),
            conf: [voters(&joint.incoming), voters(&joint.outgoing)],
            msg,
        }
    }
}

impl Message {
    pub(super) fn new(kind: &'static str, sent_in: Term, from: NodeId, to: NodeId) -> Self {
        Self { kind, term: term(sent_in), from: name_of(from), to: name_of(to), ..Self::default() }
    }

    /// Sets the entry that a request refers to: the candidate's last one, or the one before the entries of an append.
    pub(super) fn with_entry(self, id: EntryId) -> Self {
        Self { log_term: term(id.term), index: index(id.index), ..self }
    }
}

fn name_of(node: NodeId) -> String {
    node.0.to_string()
}

/// Terms and indexes are one greater than in the node, because of the entry with which a log begins in etcd.
pub(super) fn term(term: Term) -> u64 {
    term.0 + 1
}

pub(super) fn index(index: LogIndex) -> u64 {
    index.0 + 1
}
