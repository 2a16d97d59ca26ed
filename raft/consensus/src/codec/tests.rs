//! Tests that protobuf, JSON and postcard accept and reject the same values.

#![expect(clippy::unwrap_used, reason = "a test should fail at once if an assumption is wrong")]

use std::fmt::Debug;

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    ConfChange, Context, Entries, Entry, EntryId, EntryKind, Envelope, ForwardId, HardState, LogIndex,
    MajorityConfig, Membership, Message, NodeId, Proposal, Snapshot, Term,
    wire::{self, WireError, tests as any_valid, tests::sent},
};

/// Round-trips `value` through JSON and postcard, and checks that they agree. Returns `None` if they reject
/// it.
#[track_caller]
fn through_serde<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) -> Option<T> {
    let json = serde_json::from_str(&serde_json::to_string(value).unwrap()).ok();
    assert_eq!(postcard::from_bytes(&postcard::to_vec(value).unwrap()).ok(), json);
    json
}

/// A type that `wire` can encode as a top-level value.
trait Encoded: Serialize + DeserializeOwned + PartialEq + Debug {
    fn through_wire(&self) -> Result<Self, WireError>;

    /// Round-trips the value through all three formats, and checks that they agree.
    #[track_caller]
    fn decoded(&self) -> Option<Self> {
        let decoded = self.through_wire().ok();
        assert_eq!(through_serde(self), decoded);
        decoded
    }
}

impl Encoded for Envelope {
    fn through_wire(&self) -> Result<Self, WireError> {
        let mut buffer = BytesMut::new();
        wire::encode(self, &mut buffer).unwrap();
        wire::decode(buffer.freeze())
    }
}

impl Encoded for Entry {
    fn through_wire(&self) -> Result<Self, WireError> {
        wire::decode_entry(wire::encode_entry(self))
    }
}

impl Encoded for HardState {
    fn through_wire(&self) -> Result<Self, WireError> {
        wire::decode_hard_state(wire::encode_hard_state(self))
    }
}

impl Encoded for Membership {
    fn through_wire(&self) -> Result<Self, WireError> {
        wire::decode_membership(wire::encode_membership(self))
    }
}

impl Encoded for Snapshot {
    fn through_wire(&self) -> Result<Self, WireError> {
        wire::decode_snapshot(wire::encode_snapshot(self).unwrap())
    }
}

proptest! {
    #[test]
    fn envelopes_round_trip(message in any_valid::message()) {
        prop_assert_eq!(sent(message.clone()).decoded(), Some(sent(message)));
    }

    #[test]
    fn entries_round_trip(id in any_valid::entry_id(), proposal in any_valid::proposal()) {
        let entry = proposal.into_entry(id);
        prop_assert_eq!(entry.decoded(), Some(entry));
    }

    #[test]
    fn hard_states_round_trip(id in any_valid::entry_id(), vote in prop::option::of(1_u64..), has_lost_entries: bool) {
        let hard_state = HardState { term: id.term, vote: vote.map(NodeId), commit: id.index, has_lost_entries };
        prop_assert_eq!(hard_state.decoded(), Some(hard_state));
    }

    #[test]
    fn snapshots_and_memberships_round_trip(snapshot in any_valid::snapshot()) {
        prop_assert_eq!(snapshot.membership.decoded(), Some(snapshot.membership.clone()));
        prop_assert_eq!(snapshot.decoded(), Some(*snapshot));
    }

    #[test]
    fn changes_round_trip(change in any_valid::change()) {
        prop_assert_eq!(through_serde(&change), Some(change));
    }
}

const ID: EntryId = EntryId::new(3, 17);

fn voter() -> Membership {
    Membership::of_voters([NodeId(1)])
}

fn snapshot_of(membership: Membership) -> Snapshot {
    Snapshot { last: ID, membership, data: "state".into() }
}

fn change_of(base: Membership) -> ConfChange {
    ConfChange { base: Some(Box::new(base)), ..ConfChange::leave_joint() }
}

fn proposal_of(data: Bytes) -> Proposal {
    Proposal { kind: EntryKind::ConfChange, ..Proposal::command(data) }
}

/// Checks that a membership change with this data is rejected in an entry, an append and a forwarded
/// proposal.
#[track_caller]
fn assert_change_is_rejected(data: Bytes) {
    let proposal = proposal_of(data);
    let entry = proposal.clone().into_entry(ID);
    assert_eq!(entry.decoded(), None);
    let entries = Entries::try_from(vec![entry]).unwrap();
    assert_eq!(sent(Message::AppendRequest { previous: ID, entries, commit: ID.index }).decoded(), None);
    assert_eq!(sent(Message::Propose { proposals: vec![proposal], order: None }).decoded(), None);
}

/// Checks that neither a snapshot nor a change can contain this membership.
#[track_caller]
fn assert_membership_is_rejected(membership: Membership) {
    let snapshot = Box::new(snapshot_of(membership.clone()));
    assert_eq!(snapshot.decoded(), None);
    assert_eq!(sent(Message::SnapshotRequest { snapshot, size: None }).decoded(), None);
    let change = change_of(membership);
    assert_eq!(through_serde(&change), None);
    assert_change_is_rejected(change.to_data());
}

#[test]
fn entries_that_resemble_markers_round_trip() {
    for kind in [EntryKind::Normal, EntryKind::Noop] {
        for context in ["", "\0", "\0\0", "\0x"] {
            for data in ["", "\0", "x"] {
                let entry = Proposal { kind, context: Context::new(context.into()), data: data.into() }
                    .into_entry(ID);
                assert_eq!(entry.decoded(), Some(entry));
            }
        }
    }
}

#[test]
fn joining_node_state_round_trips() {
    assert_eq!(Membership::default().decoded(), Some(Membership::default()));
    assert_eq!(HardState::default().decoded(), Some(HardState::default()));
    assert_eq!(Entry::noop(EntryId::ZERO).decoded(), Some(Entry::noop(EntryId::ZERO)));
}

#[test]
fn ids_are_plain_numbers() {
    assert_eq!(serde_json::to_string(&(NodeId(1), Term(2), LogIndex(3))).unwrap(), "[1,2,3]");
}

#[test]
fn node_0_is_rejected_as_sender_and_receiver() {
    assert_eq!(Envelope { from: NodeId(0), ..sent(Message::TimeoutNow) }.decoded(), None);
    assert_eq!(Envelope { to: NodeId(0), ..sent(Message::TimeoutNow) }.decoded(), None);
}

#[test]
fn node_0_is_rejected_as_member() {
    let mut outgoing = voter();
    outgoing.voters.outgoing = MajorityConfig::new(vec![NodeId(0)]);
    for membership in [
        Membership::of_voters([0, 1].map(NodeId)),
        outgoing,
        Membership { learners: vec![NodeId(0)], ..voter() },
        Membership { learners_next: vec![NodeId(0)], ..voter() },
    ] {
        assert_eq!(membership.decoded(), None);
        assert_membership_is_rejected(membership);
    }
}

#[test]
fn snapshots_and_changes_need_a_voter() {
    assert_membership_is_rejected(Membership::default());
}

#[test]
fn snapshot_needs_an_index() {
    assert_eq!(Snapshot { last: EntryId::new(3, 0), ..snapshot_of(voter()) }.decoded(), None);
}

#[test]
fn malformed_change_is_rejected() {
    assert_change_is_rejected("what".into());
}

#[test]
fn entries_that_are_not_contiguous_are_rejected() {
    for second in [EntryId::new(3, 19), EntryId::new(2, 18)] {
        let entries = vec![Entry::noop(ID), Entry::noop(second)];
        assert!(serde_json::from_str::<Entries>(&serde_json::to_string(&entries).unwrap()).is_err());
        assert!(postcard::from_bytes::<Entries>(&postcard::to_vec(&entries).unwrap()).is_err());

        // `Entries` cannot hold non-contiguous entries, so append them to the encoded message by hand.
        let append = Message::AppendRequest { previous: ID, entries: Entries::EMPTY, commit: ID.index };
        let mut buffer = BytesMut::new();
        wire::encode(&sent(append), &mut buffer).unwrap();
        for entry in entries {
            // Field 7, length-delimited.
            let encoded = wire::encode_entry(&entry);
            buffer.extend([7 << 3 | 2, u8::try_from(encoded.len()).unwrap()].iter().chain(&encoded));
        }
        assert!(matches!(wire::decode(buffer.freeze()), Err(WireError::NotContiguous(_))));
    }
}

#[test]
fn members_are_sorted_and_deduplicated() {
    let with = |ids: &[u64]| {
        let nodes: Vec<_> = ids.iter().copied().map(NodeId).collect();
        Membership { learners: nodes.clone(), learners_next: nodes, ..voter() }
    };
    assert_eq!(with(&[3, 2, 3]).decoded(), Some(with(&[2, 3])));
    let entry = |ids| proposal_of(change_of(with(ids)).to_data()).into_entry(ID);
    assert_eq!(entry(&[3, 2, 3]).decoded(), Some(entry(&[2, 3])));

    // `MajorityConfig` cannot hold an unsorted list, so these inputs are written by hand.
    let sorted = Membership::of_voters([2, 3].map(NodeId));
    assert_eq!(serde_json::from_str::<MajorityConfig>("[3,2,3]").unwrap(), sorted.voters.incoming);
    assert_eq!(wire::decode_membership(Bytes::from_static(&[0x0a, 3, 3, 2, 3])), Ok(sorted));
}

#[test]
fn zero_means_none_in_a_vote_and_in_a_commit_index() {
    let hard_state = HardState { vote: Some(NodeId(0)), ..HardState::default() };
    assert_eq!(hard_state.decoded(), Some(HardState::default()));
    let response = |committed| sent(Message::VoteResponse { granted: false, committed });
    assert_eq!(response(Some(EntryId::new(3, 0))).decoded(), Some(response(None)));
}

/// A follower that has lost entries proposes a no-op with a context. It must not reach the state machine as a
/// command.
#[test]
fn forwarded_noop_stays_a_noop() {
    for context in [Context::NONE, ForwardId { origin: NodeId(1), sequence: 7 }.to_context()] {
        let proposals = vec![Proposal { kind: EntryKind::Noop, context, data: Bytes::new() }];
        let propose = sent(Message::Propose { proposals, order: None });
        assert_eq!(propose.decoded(), Some(propose));
    }
}
