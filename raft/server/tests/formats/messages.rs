//! Messages between nodes, as `quorate::consensus::wire` encodes them.

use bytes::{Bytes, BytesMut};
use quorate::{
    NodeId,
    consensus::{
        ChangeStep, ConfChange, Context, Entries, Entry, EntryId, EntryKind, Envelope, ForwardId,
        ForwardOrder, LogIndex, MajorityConfig, Membership, Message, Proposal, Snapshot, Term, Transition,
        wire,
    },
};

use crate::files;

/// Golden files, oldest first.
const FILES: [&str; 1] = ["messages-1"];

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

/// Entries of each kind, with and without a context.
fn entries() -> Entries {
    let change = ConfChange {
        transition: Transition::Explicit,
        steps: vec![
            ChangeStep::AddVoter(NodeId(4)),
            ChangeStep::AddLearner(NodeId(5)),
            ChangeStep::Remove(NodeId(1)),
        ],
        context: bytes("why"),
        ..ConfChange::default()
    };
    let change = Proposal { kind: EntryKind::ConfChange, context: Context::NONE, data: change.to_data() };
    let id = |index| EntryId::new(3, index);
    let entries = vec![
        Entry::noop(id(300)),
        Entry::command(id(301), "command"),
        Entry::command(id(302), ""),
        forwarded().into_entry(id(303)),
        change.into_entry(id(304)),
    ];
    Entries::try_from(entries).unwrap()
}

fn forwarded() -> Proposal {
    let context = ForwardId { origin: NodeId(2), sequence: 77 }.to_context();
    Proposal { context, ..Proposal::command(bytes("forwarded")) }
}

fn snapshot() -> Box<Snapshot> {
    let mut membership = Membership::of_voters([2, 3, 4].map(NodeId));
    membership.voters.outgoing = MajorityConfig::new([1, 2, 3].map(NodeId).to_vec());
    let membership = Membership {
        learners: vec![NodeId(5)],
        learners_next: vec![NodeId(1)],
        auto_leave: true,
        ..membership
    };
    Box::new(Snapshot { last: EntryId::new(2, 299), membership, data: bytes("state").into() })
}

fn messages() -> Vec<(&'static str, Message)> {
    let (last, committed) = (EntryId::new(2, 299), Some(EntryId::new(1, 200)));
    let (commit, matched, priority) = (LogIndex(299), LogIndex(304), -7);
    vec![
        ("pre-vote request", Message::PreVoteRequest { last, priority, committed }),
        ("pre-vote response", Message::PreVoteResponse { granted: true, committed: None }),
        ("vote request", Message::VoteRequest { transfer: false, last, priority, committed }),
        (
            "vote request of a transfer",
            Message::VoteRequest { transfer: true, last, priority, committed: None },
        ),
        ("vote response", Message::VoteResponse { granted: false, committed }),
        ("append request", Message::AppendRequest { previous: last, entries: entries(), commit }),
        ("append accepted", Message::AppendAccepted { matched }),
        ("append rejected", Message::AppendRejected { rejected: matched, hint: last }),
        ("snapshot request", Message::SnapshotRequest { snapshot: snapshot(), size: None }),
        ("snapshot request with a size", Message::SnapshotRequest { snapshot: snapshot(), size: Some(5) }),
        ("heartbeat", Message::Heartbeat { commit, leader_commit: LogIndex(900), echo: bytes("round") }),
        ("heartbeat response", Message::HeartbeatResponse { applied: Some(commit), echo: bytes("round") }),
        ("commit notice", Message::CommitNotice { commit }),
        ("propose", Message::Propose { proposals: vec![forwarded()], order: None }),
        ("first ordered propose", ordered_propose(None)),
        ("next ordered propose", ordered_propose(Some(75))),
        ("propose accepted", Message::ProposeAccepted { sequences: vec![77, 78], first: commit }),
        ("propose buffered", Message::ProposeBuffered { sequences: vec![77, 79] }),
        ("propose refused", Message::ProposeRejected { sequences: vec![77, 78], is_storage_full: true }),
        ("transfer request", Message::TransferRequest),
        ("timeout now", Message::TimeoutNow),
        ("snapshot wanted", Message::SnapshotWanted { index: LogIndex(300) }),
        ("read index", Message::ReadIndex { token: bytes("token") }),
        ("read index response", Message::ReadIndexResponse { token: bytes("token"), index: commit }),
    ]
}

fn ordered_propose(previous: Option<u64>) -> Message {
    Message::Propose { proposals: vec![forwarded()], order: Some(ForwardOrder { previous, last: 77 }) }
}

fn envelope(message: Message) -> Envelope {
    Envelope { from: NodeId(2), to: NodeId(3), term: Term(3), message }
}

#[test]
fn messages_of_every_version_decode_unchanged() {
    check_messages();
    let messages = messages();
    for file in FILES {
        let lines = files::read(file);
        assert!(lines.len() >= 18, "{file}");
        for (name, bytes) in lines {
            let (_, message) = messages.iter().find(|(known, _)| *known == name).unwrap();
            assert_eq!(wire::decode(bytes.into()), Ok(envelope(message.clone())), "{file}: {name}");
        }
    }
}

/// Checks that the current encoding matches the latest golden file.
fn check_messages() {
    let encode = |(name, message)| {
        let mut bytes = BytesMut::new();
        wire::encode(&envelope(message), &mut bytes).unwrap();
        (name, bytes.to_vec())
    };
    files::expect_today(FILES[FILES.len() - 1], &messages().into_iter().map(encode).collect::<Vec<_>>());
}
