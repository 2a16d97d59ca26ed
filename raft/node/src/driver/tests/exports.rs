//! Tests for state exports.

use super::{
    compaction::short_log,
    membership::{add_voter, text},
    *,
};
use crate::{Export, internals::EncodingBudget};

impl Cluster {
    fn export(&mut self, id: usize) -> Ticket<Export> {
        let ((waiter, ticket), driver) = (one(), self.node(id));
        let read = Read {
            kind: ReadKind::Export(EncodingBudget::unlimited()),
            consistency: Consistency::Linearizable,
            waiter,
        };
        driver.reads.admit(read, driver.raw.leader(), &mut driver.context);
        ticket
    }
}

/// Returns the export's last entry, membership and state.
fn contents(ticket: &mut Ticket<Export>) -> Option<(EntryId, String, Vec<String>)> {
    let export = ticket.try_take()?.applied().unwrap();
    let mut bytes = Vec::new();
    (export.write)(&mut bytes).unwrap();
    let lines = String::from_utf8(bytes).unwrap().lines().map(str::to_owned).collect();
    Some((export.last, export.membership.to_string(), lines))
}

#[test]
fn export_from_a_follower_contains_all_acknowledged_commands() {
    let mut cluster = Cluster::new(3, &options());
    cluster.is_lost =
        |envelope| envelope.to == NodeId(2) && matches!(envelope.message, Message::AppendRequest { .. });
    let mut proposal = cluster.propose(1, "a");
    cluster.settle();
    assert_eq!(proposal.try_take(), Some(Outcome::Applied(1)));
    let mut export = cluster.export(2);
    cluster.settle();
    assert!(contents(&mut export).is_none(), "the follower lacks an entry");
    assert!(!cluster.node(2).is_idle());
    cluster.is_lost = |_| false;
    cluster.tick(5);
    let members = "voters=[n1 n2 n3]".to_owned();
    assert_eq!(contents(&mut export), Some((EntryId::new(1, 2), members, vec!["a".to_owned()])));
}

#[test]
fn export_waits_for_a_leader_until_the_request_timeout() {
    let mut cluster = Cluster::new(3, &managed(with_request_timeout(50)));
    cluster.cut_off = [1, 2, 3].into();
    cluster.tick(30);
    let (mut early, mut late) = (cluster.export(2), cluster.export(3));
    cluster.tick(3);
    cluster.cut_off = [3].into();
    cluster.tick(45);
    assert!(contents(&mut early).is_some());
    assert!(late.try_take().is_none());
    cluster.tick(3);
    let outcome = late.try_take().unwrap().map(drop);
    assert_eq!(outcome, rejected(RejectionReason::ReadTimeout, None));
}

/// When a snapshot arrives from the leader, its membership is active before its state is restored.
#[test]
fn export_membership_matches_its_last_entry_during_a_snapshot_install() {
    let mut cluster = Cluster::new(3, &short_log());
    let mut export = cluster.export(3);
    // Delay the leader's response until the snapshot has arrived.
    cluster.is_lost = |envelope| matches!(envelope.message, Message::ReadIndexResponse { .. });
    let mut requests = Outgoing::default();
    cluster.nodes[2].run(&mut requests);
    let request = requests.into_iter().find_map(|envelope| {
        if let Message::ReadIndex { token } = envelope.message { Some((envelope.term, token)) } else { None }
    });
    let (term, token) = request.unwrap();

    cluster.cut_off.insert(3);
    cluster.join();
    let mut change = cluster.change(1, &add_voter(4));
    cluster.tick(5);
    assert_eq!(text(change.try_take()), "voters=[n1 n2 n3 n4]");
    // The entries so far may have made a snapshot due.
    cluster.make_snapshot(1);
    cluster.propose_many(1);
    let last = cluster.make_snapshot(1).unwrap();
    let snapshot = Box::new(cluster.storages[0].snapshot().unwrap().unwrap());
    let answer = Message::ReadIndexResponse { token, index: LogIndex(1) };
    for message in [Message::SnapshotRequest { snapshot, size: None }, answer] {
        cluster.node(3).receive(Envelope { from: NodeId(1), to: NodeId(3), term, message });
    }
    cluster.node(3).run(&mut Outgoing::default());
    assert_eq!(cluster.membership(3), "voters=[n1 n2 n3 n4]");
    assert!(cluster.node(3).dispatch.applied < last, "the snapshot is not written yet");

    cluster.nodes[2].run(&mut Outgoing::default());
    let (found, members, lines) = contents(&mut export).unwrap();
    assert_eq!((found.index, members.as_str(), lines.len()), (last, "voters=[n1 n2 n3 n4]", 10));
}
