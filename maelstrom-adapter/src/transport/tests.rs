//! Tests the encoding and validation of peer messages.

use quorate_node::consensus::{Bytes, LogIndex, Membership, Proposal, Snapshot, SnapshotData, Term};

use super::*;

fn links(own: &str) -> Arc<Links> {
    let names = ["b\"", "a", "c"].map(str::to_owned);
    let cluster = Cluster::new(own, &names);
    Links::new(cluster, Duration::from_secs(60))
}

fn heartbeat(from: u64, to: u64) -> Envelope {
    let message = Message::Heartbeat {
        commit: LogIndex(7),
        leader_commit: LogIndex::ZERO,
        echo: Bytes::from_static(b"e"),
    };
    Envelope { from: NodeId(from), to: NodeId(to), term: Term(3), message }
}

/// Returns the line that node `a` writes to send `envelope`.
fn line_of(envelope: &Envelope) -> String {
    let logger = Logger::root(slog::Discard, slog::o!());
    let mut transport = PeerTransport::new(links("a"), Outbox::default(), logger);
    transport.append(envelope);
    String::from_utf8(transport.lines).unwrap()
}

/// Delivers a line from `sender` to node `own`, and returns the result.
fn receive(line: &str, own: &str, sender: &str) -> Result<Arrival, String> {
    let (_, body) = line.split_once("\"body\":").unwrap();
    let body = body.trim_end().strip_suffix('}').unwrap();
    links(own).receive(sender, body).map_err(|error| error.to_string())
}

#[test]
fn message_round_trips() {
    let line = line_of(&heartbeat(1, 2));
    let beginning = r#"{"src":"a","dest":"b\"","body":{"type":"heartbeat","term":3,"committed":7,"raft":""#;
    assert!(line.starts_with(beginning), "{line}");
    assert!(line.ends_with("\"}}\n"), "{line}");
    assert_eq!(receive(&line, "b\"", "a"), Ok(Arrival::ForThisNode(heartbeat(1, 2))));
}

#[test]
fn body_includes_summary_fields() {
    let said = |message: Message| {
        let line = line_of(&Envelope { message, ..heartbeat(1, 3) });
        let (_, said) = line.split_once("\"term\":3,").unwrap();
        said.split_once("\"raft\"").unwrap().0.to_owned()
    };
    let last = EntryId::new(2, 7);
    let vote = Message::VoteRequest { last, priority: 0, committed: None, transfer: false };
    assert_eq!(said(vote), r#""last":{"index":7,"term":2},"#);
    assert_eq!(said(Message::VoteResponse { granted: true, committed: None }), r#""granted":true,"#);
    let append = Message::AppendRequest { previous: last, entries: Default::default(), commit: LogIndex(6) };
    assert_eq!(said(append), r#""previous":{"index":7,"term":2},"entries":0,"committed":6,"#);
    assert_eq!(said(Message::AppendAccepted { matched: LogIndex(8) }), r#""matched":8,"#);
    let proposals = vec![Proposal::command(Bytes::from_static(b"x")); 3];
    assert_eq!(said(Message::Propose { proposals, order: None }), r#""entries":3,"#);
    assert_eq!(said(Message::TimeoutNow), "");
}

#[test]
fn message_to_an_unknown_node_is_dropped() {
    assert_eq!(line_of(&heartbeat(1, 4)), "");
    assert_eq!(line_of(&heartbeat(1, 0)), "");
}

#[test]
fn undecodable_message_is_an_error() {
    let with = |raft: &str| format!(r#"{{"src":"a","dest":"c","body":{{"type":"x","raft":{raft}}}}}"#);
    let mistakes = ["17", "null", r#""§""#, r#""AAA""#, r#""AAAA""#, r#""""#, r#""\ud800""#];
    for raft in mistakes {
        assert!(receive(&with(raft), "c", "a").is_err(), "{raft}");
    }
}

#[test]
fn message_with_a_wrong_sender_or_receiver_is_an_error() {
    let line = line_of(&heartbeat(1, 3));
    assert_eq!(receive(&line, "c", "a"), Ok(Arrival::ForThisNode(heartbeat(1, 3))));
    let wrong_sender = |name: &str| Err(PeerError::WrongSender { from: name.into() }.to_string());
    assert_eq!(receive(&line, "c", "b\""), wrong_sender("b\""));
    assert_eq!(receive(&line, "c", "nobody"), wrong_sender("nobody"));
    assert_eq!(receive(&line, "b\"", "a"), Err(PeerError::Misdirected { to: "b\"".into() }.to_string()));
}

#[test]
fn message_is_relayed_once_with_original_sender() {
    let with = |line: &str, field: &str| line.replace(r#""raft":"#, &format!(r#"{field},"raft":"#));
    let line = with(&line_of(&heartbeat(1, 3)), r#""for":"c","heard_through":["b\""]"#);
    let Ok(Arrival::ToRelay(relayed)) = receive(&line, "b\"", "a") else { panic!("{line}") };
    let relayed = String::from_utf8(relayed).unwrap();
    assert!(relayed.starts_with(r#"{"src":"b\"","dest":"c""#), "{relayed}");
    assert!(relayed.contains(r#""from":"a","heard_through":["b\""]"#), "{relayed}");
    assert_eq!(receive(&relayed, "c", "b\""), Ok(Arrival::ForThisNode(heartbeat(1, 3))));

    let again = with(&relayed, r#""for":"c""#);
    assert_eq!(receive(&again, "b\"", "c"), Err(PeerError::RelayedTwice.to_string()));
    let false_name = relayed.replace(r#""from":"a""#, r#""from":"b\"""#);
    assert_eq!(
        receive(&false_name, "c", "a"),
        Err(PeerError::WrongSender { from: "b\"".into() }.to_string())
    );
    assert!(receive(&relayed, "a", "b\"").is_err(), "a node must reject its own message");
}

#[test]
fn overdue_snapshot_is_reported_as_lost_once() {
    let (links, logger) = (links("a"), Logger::root(slog::Discard, slog::o!()));
    let mut transport = PeerTransport::new(Arc::clone(&links), Outbox::default(), logger);
    let membership = Membership::of_voters([1, 2, 3].map(NodeId));
    let snapshot = Box::new(Snapshot { last: EntryId::new(3, 7), membership, data: SnapshotData::default() });
    let before = Instant::now();
    transport
        .append(&Envelope { message: Message::SnapshotRequest { snapshot, size: None }, ..heartbeat(1, 2) });
    transport.append(&heartbeat(1, 3));
    let later = Instant::now() + SNAPSHOT_RETRY;
    assert!(!links.take_overdue_snapshot(NodeId(2), before));
    assert_eq!([3, 2, 2].map(|node| links.take_overdue_snapshot(NodeId(node), later)), [false, true, false]);
}
