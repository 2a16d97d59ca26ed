//! Converts messages from the wire format, and validates them.

use alloc::{boxed::Box, vec::Vec};

use bytes::Bytes;
use prost::Message as _;

use super::{CAMPAIGN_TRANSFER, COMMIT_NOTICE, EMPTY_COMMAND, VERIFY_MATCH, WireError, proto};
use crate::{
    ChangeFormat, ChangeStep, ConfChange, Context, Entries, Entry, EntryId, EntryKind, Envelope,
    ForwardOrder, JointConfig, LogIndex, MajorityConfig, Membership, Message, NodeId, Proposal, Snapshot,
    Term, Transition, codec::validate,
};

pub(super) fn envelope(wire: proto::Message) -> Result<Envelope, WireError> {
    let from = validate::node(NodeId(wire.from))?;
    let to = validate::node(NodeId(wire.to))?;
    Ok(Envelope { from, to, term: Term(wire.term), message: message(wire)? })
}

fn message(wire: proto::Message) -> Result<Message, WireError> {
    use proto::MessageType as Type;
    let unknown = WireError::UnknownType(wire.msg_type);
    let kind = Type::try_from(wire.msg_type).map_err(|_| unknown.clone())?;
    let id = EntryId::new(wire.log_term, wire.index);
    let committed = validate::committed(EntryId::new(wire.commit_term, wire.commit));
    let index = LogIndex(wire.index);
    let commit = LogIndex(wire.commit);
    let granted = !wire.reject;
    let losses = u32::try_from(wire.reject_hint).unwrap_or(u32::MAX);
    Ok(match kind {
        Type::Hup => return Err(unknown),
        Type::RequestPreVote => Message::PreVoteRequest { last: id, priority: wire.priority, committed },
        Type::RequestPreVoteResponse => Message::PreVoteResponse { granted, committed },
        Type::RequestVote => {
            let transfer = &wire.context[..] == CAMPAIGN_TRANSFER;
            Message::VoteRequest { last: id, priority: wire.priority, committed, transfer }
        }
        Type::RequestVoteResponse => Message::VoteResponse { granted, committed },
        Type::Append => {
            let entries: Result<Vec<_>, _> = wire.entries.into_iter().map(entry).collect();
            Message::AppendRequest { previous: id, entries: Entries::try_from(entries?)?, commit }
        }
        Type::AppendResponse if wire.request_snapshot > 0 => {
            Message::SnapshotWanted { index: LogIndex(wire.request_snapshot) }
        }
        Type::AppendResponse if wire.reject => {
            Message::AppendRejected { rejected: index, hint: EntryId::new(wire.log_term, wire.reject_hint) }
        }
        Type::AppendResponse => Message::AppendAccepted { matched: index },
        Type::Snapshot => {
            let snapshot = Box::new(snapshot(wire.snapshot.map(|boxed| *boxed))?);
            Message::SnapshotRequest { snapshot, size: wire.snapshot_size }
        }
        Type::Heartbeat if &wire.context[..] == COMMIT_NOTICE => Message::CommitNotice { commit },
        Type::Heartbeat if &wire.context[..] == VERIFY_MATCH => Message::VerifyMatch { matched: id, losses },
        Type::HeartbeatResponse if wire.reject => Message::EntriesLost { hint: id, losses },
        Type::Heartbeat => Message::Heartbeat { commit, leader_commit: index, echo: wire.context },
        Type::HeartbeatResponse => {
            Message::HeartbeatResponse { echo: wire.context, applied: index.non_zero() }
        }
        Type::Propose if wire.reject => Message::ProposeRejected {
            sequences: unpacked(&wire.context)?,
            is_storage_full: wire.reject_hint == 1,
        },
        Type::Propose if wire.entries.is_empty() && wire.index > 0 => {
            Message::ProposeAccepted { sequences: unpacked(&wire.context)?, first: index }
        }
        Type::Propose if wire.entries.is_empty() && wire.reject_hint == 1 => {
            Message::ProposeBuffered { sequences: unpacked(&wire.context)? }
        }
        Type::Propose => {
            let proposals: Result<Vec<_>, _> = wire.entries.into_iter().map(proposal).collect();
            Message::Propose { proposals: proposals?, order: forward_order(&wire.context) }
        }
        Type::TransferLeader => Message::TransferRequest,
        Type::TimeoutNow => Message::TimeoutNow,
        Type::ReadIndex => Message::ReadIndex { token: token(wire.entries, "read_index")? },
        Type::ReadIndexResp => {
            Message::ReadIndexResponse { token: token(wire.entries, "read_index_response")?, index }
        }
    })
}

pub(super) fn entry(wire: proto::Entry) -> Result<Entry, WireError> {
    let id = EntryId::new(wire.term, wire.index);
    Ok(proposal(wire)?.into_entry(id))
}

fn proposal(wire: proto::Entry) -> Result<Proposal, WireError> {
    let unknown = |_| WireError::UnknownEntryType(wire.entry_type);
    let (kind, data) = match proto::EntryType::try_from(wire.entry_type).map_err(unknown)? {
        proto::EntryType::Normal if wire.is_noop || (wire.data.is_empty() && wire.context.is_empty()) => {
            (EntryKind::Noop, wire.data)
        }
        proto::EntryType::Normal => (EntryKind::Normal, wire.data),
        proto::EntryType::ConfChange => (EntryKind::ConfChange, single_change(wire.data)?.to_data()),
        proto::EntryType::ConfChangeV2 => (EntryKind::ConfChange, change(wire.data)?.to_data()),
    };
    let has_mark = kind == EntryKind::Normal && data.is_empty() && wire.context.starts_with(EMPTY_COMMAND);
    let context =
        Context::new(if has_mark { wire.context.slice(EMPTY_COMMAND.len()..) } else { wire.context });
    Ok(Proposal { kind, context, data })
}

fn single_change(data: Bytes) -> Result<ConfChange, WireError> {
    let wire = proto::ConfChange::decode(data).map_err(WireError::malformed)?;
    let step = step(wire.change_type, wire.node_id)?;
    let format = ChangeFormat::V1 { id: wire.id };
    Ok(ConfChange { context: wire.context, base: base(wire.base)?, format, ..ConfChange::single(step) })
}

fn change(data: Bytes) -> Result<ConfChange, WireError> {
    use proto::ConfChangeTransition as Wire;
    let wire = proto::ConfChangeV2::decode(data).map_err(WireError::malformed)?;
    let unknown = |_| WireError::UnknownChangeType(wire.transition);
    let transition = match Wire::try_from(wire.transition).map_err(unknown)? {
        Wire::Auto => Transition::Auto,
        Wire::Implicit => Transition::Implicit,
        Wire::Explicit => Transition::Explicit,
    };
    let steps: Result<_, _> = wire.changes.iter().map(|c| step(c.change_type, c.node_id)).collect();
    let base = base(wire.base)?;
    Ok(ConfChange { transition, steps: steps?, context: wire.context, base, format: ChangeFormat::V2 })
}

fn base(wire: Option<proto::ConfState>) -> Result<Option<Box<Membership>>, WireError> {
    wire.map(|base| validate::with_voter(membership(base)).map(Box::new)).transpose()
}

fn step(change_type: i32, node: u64) -> Result<ChangeStep, WireError> {
    use proto::ConfChangeType as Type;
    // Accept any node ID, even 0. An entry committed by another Raft implementation must be decodable, even
    // if it makes no sense.
    let node = NodeId(node);
    match Type::try_from(change_type).map_err(|_| WireError::UnknownChangeType(change_type))? {
        Type::AddVoter => Ok(ChangeStep::AddVoter(node)),
        Type::Remove => Ok(ChangeStep::Remove(node)),
        Type::AddLearner => Ok(ChangeStep::AddLearner(node)),
    }
}

fn token(entries: Vec<proto::Entry>, message: &'static str) -> Result<Bytes, WireError> {
    let entry = entries.into_iter().next().ok_or(WireError::Missing { message, field: "an entry" })?;
    Ok(entry.data)
}

fn forward_order(context: &Bytes) -> Option<ForwardOrder> {
    match unpacked(context).ok()?[..] {
        [previous, last] => Some(ForwardOrder { previous: Some(previous), last }),
        [last] => Some(ForwardOrder { previous: None, last }),
        _ => None,
    }
}

fn unpacked(bytes: &Bytes) -> Result<Vec<u64>, WireError> {
    let (numbers, []) = bytes.as_chunks() else {
        return Err(WireError::Missing { message: "propose_rejected", field: "part of a sequence number" });
    };
    Ok(numbers.iter().copied().map(u64::from_be_bytes).collect())
}

pub(super) fn snapshot(wire: Option<proto::Snapshot>) -> Result<Snapshot, WireError> {
    let missing = |field| WireError::Missing { message: "snapshot_request", field };
    let wire = wire.ok_or_else(|| missing("a snapshot"))?;
    let metadata = wire.metadata.ok_or_else(|| missing("the snapshot's metadata"))?;
    let members = metadata.conf_state.ok_or_else(|| missing("the snapshot's membership"))?;
    let last = validate::snapshot_last(EntryId::new(metadata.term, metadata.index))?;
    Ok(Snapshot { last, membership: validate::with_voter(membership(members))?, data: wire.data.into() })
}

/// Converts a membership. The caller validates it, because the rules depend on where it is used.
pub(super) fn membership(wire: proto::ConfState) -> Membership {
    let ids = |nodes: Vec<u64>| nodes.into_iter().map(NodeId).collect();
    let voters = JointConfig {
        incoming: MajorityConfig::new(ids(wire.voters)),
        outgoing: MajorityConfig::new(ids(wire.voters_outgoing)),
    };
    Membership {
        voters,
        learners: ids(wire.learners),
        learners_next: ids(wire.learners_next),
        auto_leave: wire.auto_leave,
    }
}
