//! Tests that every message round-trips, and that invalid input is handled safely.

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

use super::{WireError, decode, encode};
use crate::{
    ChangeFormat, ChangeStep, ConfChange, Context, Entries, Entry, EntryId, EntryKind, Envelope, LogIndex,
    MajorityConfig, Membership, Message, NodeId, Proposal, Snapshot, Term, Transition,
};

fn over_the_wire(envelope: &Envelope) -> Result<Envelope, WireError> {
    let mut buffer = BytesMut::new();
    encode(envelope, &mut buffer).unwrap();
    decode(buffer.freeze())
}

fn bytes() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from)
}

pub(crate) fn entry_id() -> impl Strategy<Value = EntryId> {
    (any::<u64>(), any::<u64>()).prop_map(|(term, index)| EntryId::new(term, index))
}

fn index() -> impl Strategy<Value = LogIndex> {
    any::<u64>().prop_map(LogIndex)
}

pub(crate) fn change() -> impl Strategy<Value = ConfChange> {
    let transition = prop::sample::select(vec![Transition::Auto, Transition::Implicit, Transition::Explicit]);
    let step = (0..3, 1..u64::MAX).prop_map(|(kind, node)| match kind {
        0 => ChangeStep::AddVoter(NodeId(node)),
        1 => ChangeStep::AddLearner(NodeId(node)),
        _ => ChangeStep::Remove(NodeId(node)),
    });
    let base = prop::option::of(membership().prop_map(Box::new));
    let format =
        prop::option::of(0..3_u64).prop_map(|id| id.map_or(ChangeFormat::V2, |id| ChangeFormat::V1 { id }));
    (transition, prop::collection::vec(step, 0..4), bytes(), base, format).prop_map(
        |(transition, steps, context, base, format)| ConfChange { transition, steps, context, base, format },
    )
}

pub(crate) fn proposal() -> impl Strategy<Value = Proposal> {
    let content = prop_oneof![
        bytes().prop_map(|data| (EntryKind::Normal, data)),
        change().prop_map(|change| (EntryKind::ConfChange, change.to_data())),
    ];
    (content, prop::collection::vec(any::<u8>(), 2..20)).prop_map(|((kind, data), context)| Proposal {
        kind,
        context: Context::new(Bytes::from(context)),
        data,
    })
}

fn entries() -> impl Strategy<Value = Entries> {
    let contents = prop::collection::vec(prop::option::of(proposal()), 0..5);
    (1..u64::from(u32::MAX), contents).prop_map(|(first, contents)| {
        let with_ids = contents.into_iter().zip(first..).map(|(content, index)| {
            let id = EntryId::new(7, index);
            content.map_or(Entry::noop(id), |proposal| proposal.into_entry(id))
        });
        Entries::try_from(with_ids.collect::<Vec<_>>()).unwrap()
    })
}

fn nodes(most: usize) -> impl Strategy<Value = Vec<NodeId>> {
    let ids = prop::collection::btree_set(1..9_u64, 0..most);
    ids.prop_map(|ids| ids.into_iter().map(NodeId).collect())
}

/// Generates memberships, including joint and invalid ones, which must be decoded unchanged.
fn membership() -> impl Strategy<Value = Membership> {
    let voters = prop::collection::vec(1..9_u64, 1..5);
    (voters, nodes(5), nodes(3), nodes(3), any::<bool>()).prop_map(
        |(voters, outgoing, learners, learners_next, auto_leave)| {
            let mut membership = Membership::of_voters(voters.into_iter().map(NodeId));
            membership.voters.outgoing = MajorityConfig::new(outgoing);
            Membership { learners, learners_next, auto_leave, ..membership }
        },
    )
}

pub(crate) fn snapshot() -> impl Strategy<Value = Box<Snapshot>> {
    (entry_id(), membership(), bytes()).prop_map(|(last, membership, data)| {
        let last = EntryId { index: last.index.next(), ..last };
        Box::new(Snapshot { last, membership, data: data.into() })
    })
}

fn committed() -> impl Strategy<Value = Option<EntryId>> {
    prop::option::of(entry_id()).prop_map(|id| id.filter(|id| id.index > LogIndex::ZERO))
}

pub(crate) fn message() -> impl Strategy<Value = Message> {
    prop_oneof![
        (entry_id(), any::<i64>(), committed())
            .prop_map(|(last, priority, committed)| Message::PreVoteRequest { last, priority, committed }),
        (any::<bool>(), committed())
            .prop_map(|(granted, committed)| Message::PreVoteResponse { granted, committed }),
        (entry_id(), any::<i64>(), committed(), any::<bool>()).prop_map(
            |(last, priority, committed, transfer)| Message::VoteRequest {
                last,
                priority,
                committed,
                transfer
            }
        ),
        (any::<bool>(), committed())
            .prop_map(|(granted, committed)| Message::VoteResponse { granted, committed }),
        (entry_id(), entries(), index()).prop_map(|(previous, entries, commit)| Message::AppendRequest {
            previous,
            entries,
            commit
        }),
        index().prop_map(|matched| Message::AppendAccepted { matched }),
        (index(), entry_id()).prop_map(|(rejected, hint)| Message::AppendRejected { rejected, hint }),
        (entry_id(), any::<u32>()).prop_map(|(matched, losses)| Message::VerifyMatch { matched, losses }),
        (entry_id(), any::<u32>()).prop_map(|(hint, losses)| Message::EntriesLost { hint, losses }),
        (snapshot(), prop::option::of(prop_oneof![Just(0), any::<u64>()]))
            .prop_map(|(snapshot, size)| Message::SnapshotRequest { snapshot, size }),
        (index(), index(), bytes()).prop_map(|(commit, leader_commit, echo)| Message::Heartbeat {
            commit,
            leader_commit,
            echo
        }),
        (bytes(), index())
            .prop_map(|(echo, index)| Message::HeartbeatResponse { echo, applied: index.non_zero() }),
        index().prop_map(|commit| Message::CommitNotice { commit }),
        (prop::collection::vec(proposal(), 0..4), any::<Option<(Option<u64>, u64)>>()).prop_map(
            |(proposals, order)| {
                let order = order.map(|(previous, last)| crate::ForwardOrder { previous, last });
                Message::Propose { proposals, order }
            }
        ),
        (prop::collection::vec(any::<u64>(), 0..4), 1..u64::MAX)
            .prop_map(|(sequences, first)| Message::ProposeAccepted { sequences, first: LogIndex(first) }),
        (prop::collection::vec(any::<u64>(), 0..4), any::<bool>()).prop_map(
            |(sequences, is_storage_full)| { Message::ProposeRejected { sequences, is_storage_full } }
        ),
        prop::collection::vec(any::<u64>(), 0..4)
            .prop_map(|sequences| Message::ProposeBuffered { sequences }),
        (1_u64..).prop_map(|index| Message::SnapshotWanted { index: LogIndex(index) }),
        Just(Message::TransferRequest),
        Just(Message::TimeoutNow),
        bytes().prop_map(|token| Message::ReadIndex { token }),
        (bytes(), index()).prop_map(|(token, index)| Message::ReadIndexResponse { token, index }),
    ]
}

proptest! {
    #[test]
    fn messages_round_trip(
        from in 1..u64::MAX,
        to in 1..u64::MAX,
        term in any::<u64>(),
        message in message(),
    ) {
        let envelope = Envelope { from: NodeId(from), to: NodeId(to), term: Term(term), message };
        prop_assert_eq!(over_the_wire(&envelope), Ok(envelope));
    }

    #[test]
    fn decoding_arbitrary_message_bytes_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = decode(Bytes::from(bytes));
    }

    #[test]
    fn decoding_corrupt_message_does_not_panic(message in message(), at in any::<usize>(), flip in 1_u8..) {
        let envelope = Envelope { from: NodeId(1), to: NodeId(2), term: Term(3), message };
        let mut buffer = BytesMut::new();
        encode(&envelope, &mut buffer).unwrap();
        let at = at % buffer.len();
        buffer[at] ^= flip;
        let _ = decode(buffer.freeze());
    }
}

fn encoded_size(message: Message) -> usize {
    let mut buffer = BytesMut::new();
    encode(&sent(message), &mut buffer).unwrap();
    buffer.len()
}

/// Generates nonzero numbers of every varint length, half of them of the longest.
fn magnitude() -> impl Strategy<Value = u64> {
    prop_oneof![Just(u64::MAX), (0..64_u32).prop_map(|shift| u64::MAX >> shift)]
}

/// Generates bytes that may start with the marker of an empty command, with length prefixes of up to 4 bytes.
fn padding() -> impl Strategy<Value = Bytes> {
    let start = prop::sample::select(vec![&b""[..], super::EMPTY_COMMAND]);
    let length = prop::sample::select(vec![0, 0, 0, 1, 17, 1 << 7, 1 << 14, 1 << 21]);
    (start, length).prop_map(|(start, length)| [start, &vec![0; length]].concat().into())
}

/// Generates membership changes with many steps and members, whose IDs need the longest varints.
fn large_change() -> impl Strategy<Value = ConfChange> {
    let nodes = |count| (0..count).map(|n| NodeId(u64::MAX - n));
    let count = || prop::sample::select(vec![0, 1, 2, 100_u64]);
    (change(), count(), count(), magnitude(), padding()).prop_map(
        move |(change, steps, voters, id, context)| {
            let steps = nodes(steps).map(ChangeStep::AddLearner).collect();
            let base = if voters > 0 { Some(Box::new(Membership::of_voters(nodes(voters)))) } else { None };
            ConfChange { steps, base, context, format: ChangeFormat::V1 { id }, ..change }
        },
    )
}

fn extreme_proposal() -> impl Strategy<Value = Proposal> {
    let kind = prop::sample::select(vec![EntryKind::Normal, EntryKind::Noop, EntryKind::ConfChange]);
    let changes = prop_oneof![change(), large_change()];
    let content =
        prop_oneof![(kind, padding()), changes.prop_map(|change| (EntryKind::ConfChange, change.to_data()))];
    let forward_id = (magnitude(), magnitude())
        .prop_map(|(origin, sequence)| crate::ForwardId { origin: NodeId(origin), sequence }.to_context());
    let context = prop_oneof![padding().prop_map(Context::new), forward_id];
    (content, context).prop_map(|((kind, data), context)| Proposal { kind, context, data })
}

proptest! {
    /// The limits on messages count `size`, so an entry must not add more than that to a message.
    #[test]
    fn size_bounds_the_encoding(term in magnitude(), index in magnitude(), proposal in extreme_proposal()) {
        let append = |entries| {
            encoded_size(Message::AppendRequest { previous: EntryId::ZERO, entries, commit: LogIndex::ZERO })
        };
        let entry = proposal.clone().into_entry(EntryId::new(term, index));
        let size = entry.size();
        let appended = append(Entries::of_one(entry)) - append(Entries::EMPTY);
        prop_assert!(appended <= size, "an entry of size {size} takes {appended} bytes");

        let propose = |proposals| encoded_size(Message::Propose { proposals, order: None });
        let size = proposal.size();
        let proposed = propose(vec![proposal]) - propose(Vec::new());
        prop_assert!(proposed <= size, "a proposal of size {size} takes {proposed} bytes");
    }
}

pub(crate) fn sent(message: Message) -> Envelope {
    Envelope { from: NodeId(1), to: NodeId(2), term: Term(3), message }
}

#[test]
fn empty_command_is_not_decoded_as_a_noop() {
    let entries = vec![Entry::noop(EntryId::new(3, 1)), Entry::command(EntryId::new(3, 2), Bytes::new())];
    let entries = Entries::try_from(entries).unwrap();
    let append = Message::AppendRequest { previous: EntryId::ZERO, entries, commit: LogIndex(0) };
    assert_eq!(over_the_wire(&sent(append.clone())).unwrap().message, append);
}

/// raft-rs encodes the same message to these bytes. Field numbers and types must stay compatible.
#[test]
fn encoding_matches_eraftpb() {
    let entries = Entries::try_from(vec![Entry::command(EntryId::new(3, 8), "x")]).unwrap();
    let append = Message::AppendRequest { previous: EntryId::new(2, 7), entries, commit: LogIndex(6) };
    let mut buffer = BytesMut::new();
    encode(&sent(append), &mut buffer).unwrap();
    let expected = [
        0x08, 3, // msg_type = MsgAppend
        0x10, 2, // to
        0x18, 1, // from
        0x20, 3, // term
        0x28, 2, // log_term
        0x30, 7, // index
        0x3a, 7, 0x10, 3, 0x18, 8, 0x22, 1, b'x', // entries: term, index, data
        0x40, 6, // commit
    ];
    assert_eq!(&buffer[..], expected);
}

#[test]
fn invalid_messages_are_rejected_with_a_reason() {
    let rejected = |bytes: &'static [u8]| decode(Bytes::from_static(bytes)).unwrap_err();
    assert_eq!(rejected(&[]), WireError::ZeroId);
    assert_eq!(rejected(&[0x10, 2, 0x18, 1]), WireError::UnknownType(0));
    assert_eq!(rejected(&[0x08, 12, 0x10, 2, 0x18, 1]), WireError::UnknownType(12));
    assert!(matches!(rejected(&[0x08, 7, 0x10, 2, 0x18, 1]), WireError::Missing { field: "a snapshot", .. }));
    assert!(matches!(rejected(&[0x08, 15, 0x10, 2, 0x18, 1]), WireError::Missing { .. }));
    let half_a_number = rejected(&[0x08, 2, 0x10, 2, 0x18, 1, 0x50, 1, 0x62, 1, 7]);
    assert!(matches!(half_a_number, WireError::Missing { message: "propose_rejected", .. }));
    let voters = [0x0a, 1, 0];
    let snapshot = [&[0x12, 7, 0x0a, 3][..], &voters, &[0x10, 5]].concat();
    let of_nobody = [&[0x08, 7, 0x10, 2, 0x18, 1, 0x4a, 9][..], &snapshot].concat();
    assert_eq!(decode(Bytes::from(of_nobody)), Err(WireError::ZeroId));
    assert!(matches!(rejected(&[0xff]), WireError::Malformed(_)));
}

#[test]
fn snapshot_data_can_be_sent_separately() {
    let membership = Membership::of_voters([NodeId(1)]);
    let snapshot = Snapshot { last: EntryId::new(2, 5), membership, data: vec![1, 2, 3].into() };
    let with_data = sent(Message::SnapshotRequest { snapshot: Box::new(snapshot.clone()), size: Some(3) });
    let empty = Snapshot { data: Bytes::new().into(), ..snapshot };
    let mut buffer = BytesMut::new();
    super::encode_without_data(&with_data, &mut buffer);
    assert_eq!(
        decode(buffer.freeze()),
        Ok(sent(Message::SnapshotRequest { snapshot: Box::new(empty), size: Some(3) }))
    );
    assert_eq!(over_the_wire(&with_data), Ok(with_data));
}

/// Returns each field and each enum value of the prost structs as a line such as `Entry: uint64 term = 2`.
fn schema_of_structs() -> Vec<String> {
    let (mut schema, mut item, mut options) = (Vec::new(), "", Vec::new());
    for line in include_str!("proto.rs").lines().map(str::trim).filter(|line| !line.starts_with("//")) {
        let words = line.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty());
        match words.collect::<Vec<_>>()[..] {
            ["pub", "super", "struct" | "enum", name] => item = name,
            ["prost", ref rest @ ..] => options = rest.to_vec(),
            ["pub", "super", name, .., rust_type] => {
                let label = match options[..] {
                    [_, "repeated", ..] => "repeated ",
                    [scalar, "optional", ..] if scalar != "message" => "optional ",
                    _ => "",
                };
                let kind = match options[0] {
                    "enumeration" => options[1],
                    "message" => rust_type,
                    scalar => scalar,
                };
                schema.push(format!("{item}: {label}{kind} {name} = {}", options[options.len() - 1]));
            }
            // In protobuf, the value `Normal` of `EntryType` is called `ENTRY_TYPE_NORMAL`.
            [value, number] if line.contains(" = ") => {
                let name = format!("{item}{value}");
                let words = name.chars().flat_map(|c| c.is_uppercase().then_some('_').into_iter().chain([c]));
                schema
                    .push(format!("{item}: {} = {number}", words.skip(1).collect::<String>().to_uppercase()));
            }
            _ => {}
        }
    }
    schema
}

#[test]
fn proto_file_matches_structs() {
    let (mut schema, mut item) = (Vec::new(), "");
    for line in include_str!("../../proto/quorate.proto").lines() {
        let line = line.split("//").next().unwrap().trim();
        if let Some(head) = line.strip_suffix(" {") {
            item = head.split_once(' ').unwrap().1;
        } else if let Some(field) = line.strip_suffix(';').filter(|_| !item.is_empty()) {
            schema.push(format!("{item}: {field}"));
        }
    }
    let mut expected = schema_of_structs();
    assert!(expected.contains(&"Message: repeated Entry entries = 7".to_owned()), "{expected:#?}");
    schema.sort();
    expected.sort();
    assert_eq!(schema, expected);
}

#[test]
fn hard_state_matches_eraftpb_plus_field_100() {
    let vote = Some(NodeId(2));
    let hard_state = crate::HardState { term: Term(3), vote, commit: LogIndex(7), has_lost_entries: true };
    assert_eq!(super::encode_hard_state(&hard_state)[..], [0x08, 3, 0x10, 2, 0x18, 7, 0xa0, 0x06, 1]);
}
