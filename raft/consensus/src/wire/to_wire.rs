//! Converts messages to the wire format.

use alloc::{boxed::Box, vec};

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message as _;

use super::{CAMPAIGN_TRANSFER, COMMIT_NOTICE, EMPTY_COMMAND, VERIFY_MATCH, proto};
use crate::{
    ChangeFormat, ChangeStep, ConfChange, Entry, EntryId, EntryKind, Envelope, ForwardOrder, LogIndex,
    Membership, Message, NodeId, Proposal, Snapshot, Transition,
};

pub(super) fn envelope(envelope: &Envelope) -> proto::Message {
    let Envelope { from, to, term, message } = envelope;
    proto::Message { from: from.0, to: to.0, term: term.0, ..body(message) }
}

fn body(message: &Message) -> proto::Message {
    use proto::MessageType as Type;
    match message {
        Message::PreVoteRequest { last, priority, committed } => {
            request(Type::RequestPreVote, *last, *priority, *committed)
        }
        Message::PreVoteResponse { granted, committed } => {
            answer(Type::RequestPreVoteResponse, *granted, *committed)
        }
        Message::VoteRequest { last, priority, committed, transfer } => proto::Message {
            context: Bytes::from_static(if *transfer { CAMPAIGN_TRANSFER } else { b"" }),
            ..request(Type::RequestVote, *last, *priority, *committed)
        },
        Message::VoteResponse { granted, committed } => {
            answer(Type::RequestVoteResponse, *granted, *committed)
        }
        Message::AppendRequest { previous, entries, commit } => proto::Message {
            entries: entries.iter().map(entry).collect(),
            commit: commit.0,
            ..positioned(Type::Append, *previous)
        },
        Message::AppendAccepted { matched } => {
            proto::Message { index: matched.0, ..of_type(Type::AppendResponse) }
        }
        Message::AppendRejected { rejected, hint } => rejection(*rejected, *hint),
        Message::VerifyMatch { matched, losses } => proto::Message {
            context: Bytes::from_static(VERIFY_MATCH),
            ..about_loss(Type::Heartbeat, *matched, *losses)
        },
        Message::EntriesLost { hint, losses } => {
            proto::Message { reject: true, ..about_loss(Type::HeartbeatResponse, *hint, *losses) }
        }
        Message::SnapshotRequest { snapshot, size } => snapshot_request(snapshot, *size),
        Message::Heartbeat { commit, leader_commit, echo } => {
            proto::Message { index: leader_commit.0, ..heartbeat(*commit, echo.clone()) }
        }
        Message::HeartbeatResponse { echo, applied } => {
            let index = applied.unwrap_or_default().0;
            proto::Message { index, context: echo.clone(), ..of_type(Type::HeartbeatResponse) }
        }
        Message::CommitNotice { commit } => heartbeat(*commit, Bytes::from_static(COMMIT_NOTICE)),
        Message::Propose { proposals, order } => propose(proposals, *order),
        Message::ProposeAccepted { sequences, first } => {
            proto::Message { index: first.0, context: packed(sequences), ..of_type(Type::Propose) }
        }
        Message::ProposeBuffered { sequences } => {
            proto::Message { reject_hint: 1, context: packed(sequences), ..of_type(Type::Propose) }
        }
        Message::ProposeRejected { sequences, is_storage_full } => proto::Message {
            reject: true,
            reject_hint: u64::from(*is_storage_full),
            context: packed(sequences),
            ..of_type(Type::Propose)
        },
        Message::SnapshotWanted { index } => {
            proto::Message { reject: true, request_snapshot: index.0, ..of_type(Type::AppendResponse) }
        }
        Message::TransferRequest => of_type(Type::TransferLeader),
        Message::TimeoutNow => of_type(Type::TimeoutNow),
        Message::ReadIndex { token } => {
            proto::Message { entries: vec![carrying(token)], ..of_type(Type::ReadIndex) }
        }
        Message::ReadIndexResponse { token, index } => {
            proto::Message { index: index.0, entries: vec![carrying(token)], ..of_type(Type::ReadIndexResp) }
        }
    }
}

fn of_type(kind: proto::MessageType) -> proto::Message {
    proto::Message { msg_type: kind.into(), ..proto::Message::default() }
}

fn positioned(kind: proto::MessageType, id: EntryId) -> proto::Message {
    proto::Message { index: id.index.0, log_term: id.term.0, ..of_type(kind) }
}

/// Creates a vote request or a pre-vote request.
fn request(
    kind: proto::MessageType,
    last: EntryId,
    priority: i64,
    committed: Option<EntryId>,
) -> proto::Message {
    let EntryId { term, index } = committed.unwrap_or_default();
    proto::Message { priority, commit: index.0, commit_term: term.0, ..positioned(kind, last) }
}

fn answer(kind: proto::MessageType, granted: bool, committed: Option<EntryId>) -> proto::Message {
    let EntryId { term, index } = committed.unwrap_or_default();
    proto::Message { reject: !granted, commit: index.0, commit_term: term.0, ..of_type(kind) }
}

fn rejection(rejected: LogIndex, hint: EntryId) -> proto::Message {
    proto::Message {
        index: rejected.0,
        reject: true,
        reject_hint: hint.index.0,
        log_term: hint.term.0,
        ..of_type(proto::MessageType::AppendResponse)
    }
}

/// Encodes the fields shared by `VerifyMatch` and `EntriesLost`.
fn about_loss(kind: proto::MessageType, id: EntryId, losses: u32) -> proto::Message {
    proto::Message { reject_hint: u64::from(losses), ..positioned(kind, id) }
}

fn snapshot_request(state: &Snapshot, snapshot_size: Option<u64>) -> proto::Message {
    let snapshot = Some(Box::new(snapshot(state)));
    proto::Message { snapshot, snapshot_size, ..of_type(proto::MessageType::Snapshot) }
}

/// Creates a heartbeat, or a message that is encoded as a heartbeat and recognized by its context.
fn heartbeat(commit: LogIndex, context: Bytes) -> proto::Message {
    proto::Message { commit: commit.0, context, ..of_type(proto::MessageType::Heartbeat) }
}

fn propose(proposals: &[Proposal], order: Option<ForwardOrder>) -> proto::Message {
    let context = match order {
        Some(ForwardOrder { previous: Some(previous), last }) => packed(&[previous, last]),
        Some(ForwardOrder { previous: None, last }) => packed(&[last]),
        None => Bytes::new(),
    };
    let entries = proposals.iter().map(proposal).collect();
    proto::Message { entries, context, ..of_type(proto::MessageType::Propose) }
}

pub(super) fn entry(entry: &Entry) -> proto::Entry {
    let body = proposed(entry.kind(), entry.context().bytes(), entry.data());
    proto::Entry { term: entry.id.term.0, index: entry.id.index.0, ..body }
}

fn proposal(proposal: &Proposal) -> proto::Entry {
    proposed(proposal.kind, proposal.context.bytes(), &proposal.data)
}

fn proposed(kind: EntryKind, context: Bytes, data: &Bytes) -> proto::Entry {
    let (entry_type, data) = match kind {
        EntryKind::Normal | EntryKind::Noop => (proto::EntryType::Normal, data.clone()),
        EntryKind::ConfChange => conf_change(data),
    };
    let is_noop = kind == EntryKind::Noop && !(data.is_empty() && context.is_empty());
    let needs_mark = kind == EntryKind::Normal
        && data.is_empty()
        && (context.is_empty() || context.starts_with(EMPTY_COMMAND));
    let context = if needs_mark { [EMPTY_COMMAND, &context].concat().into() } else { context };
    proto::Entry { entry_type: entry_type.into(), data, context, is_noop, ..proto::Entry::default() }
}

fn conf_change(data: &Bytes) -> (proto::EntryType, Bytes) {
    // Send a malformed change as is. The receiver will reject it.
    let Some(change) = ConfChange::from_data(data) else {
        return (proto::EntryType::ConfChangeV2, data.clone());
    };
    let single = |step: &ChangeStep| {
        let (change_type, node) = match step {
            ChangeStep::AddVoter(node) => (proto::ConfChangeType::AddVoter, node),
            ChangeStep::Remove(node) => (proto::ConfChangeType::Remove, node),
            ChangeStep::AddLearner(node) => (proto::ConfChangeType::AddLearner, node),
        };
        proto::ConfChangeSingle { change_type: change_type.into(), node_id: node.0 }
    };
    let base = change.base.as_deref().map(conf_state);
    if let (Some(step), ChangeFormat::V1 { id }) = (change.single_step(), change.format) {
        let proto::ConfChangeSingle { change_type, node_id } = single(&step);
        let wire = proto::ConfChange { id, change_type, node_id, context: change.context, base };
        return (proto::EntryType::ConfChange, wire.encode_to_vec().into());
    }
    let transition = match change.transition {
        Transition::Auto => proto::ConfChangeTransition::Auto,
        Transition::Implicit => proto::ConfChangeTransition::Implicit,
        Transition::Explicit => proto::ConfChangeTransition::Explicit,
    };
    let changes = change.steps.iter().map(single).collect();
    let wire = proto::ConfChangeV2 { transition: transition.into(), changes, context: change.context, base };
    (proto::EntryType::ConfChangeV2, wire.encode_to_vec().into())
}

fn carrying(token: &Bytes) -> proto::Entry {
    proto::Entry { data: token.clone(), ..proto::Entry::default() }
}

fn packed(sequences: &[u64]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(8 * sequences.len());
    for sequence in sequences {
        bytes.put_u64(*sequence);
    }
    bytes.freeze()
}

/// Converts a snapshot without its data.
pub(super) fn snapshot(snapshot: &Snapshot) -> proto::Snapshot {
    let metadata = proto::SnapshotMetadata {
        conf_state: Some(conf_state(&snapshot.membership)),
        index: snapshot.last.index.0,
        term: snapshot.last.term.0,
    };
    proto::Snapshot { data: Bytes::new(), metadata: Some(metadata) }
}

pub(super) fn conf_state(membership: &Membership) -> proto::ConfState {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    proto::ConfState {
        voters: ids(membership.voters.incoming.nodes()),
        learners: ids(&membership.learners),
        voters_outgoing: ids(membership.voters.outgoing.nodes()),
        learners_next: ids(&membership.learners_next),
        auto_leave: membership.auto_leave,
    }
}
