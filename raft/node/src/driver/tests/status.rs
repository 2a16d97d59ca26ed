//! Tests for the exact `Display` output of a node's status.

use super::*;
use crate::consensus::{ChangeStep, ConfChange};

fn text(cluster: &mut Cluster, node: usize) -> String {
    cluster.node(node).status().to_string()
}

/// Returns three nodes that have applied one command.
fn healthy() -> Cluster {
    let mut cluster = Cluster::new(3, &options());
    let _ticket = cluster.propose(1, "a");
    cluster.tick(3);
    cluster
}

#[test]
fn leader_status_shows_member_progress() {
    assert_eq!(
        text(&mut healthy(), 1),
        "\
n1 (leader, term 1): log up to 2, committed 2, applied 2
  n1: leader, 0 behind
  n2: follower, 0 behind, heard 0 ms ago, replicating
  n3: follower, 0 behind, heard 0 ms ago, replicating"
    );
}

#[test]
fn follower_status_omits_member_progress() {
    let mut cluster = healthy();
    let status = cluster.node(2).status();

    assert_eq!(
        status.to_string(),
        "\
n2 (follower, term 1): log up to 2, committed 2, applied 2
  n1: leader, heard 0 ms ago
  n2: follower
  n3: follower"
    );
}

#[test]
fn leader_status_reports_silent_member() {
    let mut cluster = healthy();
    cluster.cut_off.insert(3);
    let _ticket = cluster.propose(1, "b");
    cluster.tick(40);
    assert_eq!(
        text(&mut cluster, 1),
        "\
n1 (leader, term 1): log up to 3, committed 3, applied 3
  n1: leader, 0 behind
  n2: follower, 0 behind, heard 0 ms ago, replicating
  n3: follower, 1 behind, heard 2000 ms ago, silent
  ! n3 is not responding; check that it is running and that the network works in both directions"
    );
}

#[test]
fn new_leader_gives_members_time_to_respond() {
    let mut cluster = healthy();
    cluster.tick(100);
    cluster.node(1).transfer_leader(2).on_done(drop);
    cluster.settle();
    let status = cluster.node(2).status();
    assert_eq!((status.core.role, status.unresponsive_members), (StateRole::Leader, vec![]));
}

#[test]
fn new_member_gets_time_to_respond() {
    let mut cluster = healthy();
    cluster.tick(100);
    cluster.cut_off.insert(4);
    let _ticket = cluster.change(1, &ConfChange::single(ChangeStep::AddLearner(NodeId(4))));
    cluster.tick(5);
    assert_eq!(cluster.node(1).status().unresponsive_members, []);
    cluster.tick(40);
    assert_eq!(cluster.node(1).status().unresponsive_members, [NodeId(4)]);
}

#[test]
fn isolated_node_reports_no_leader() {
    let mut cluster = healthy();
    cluster.cut_off.extend([1, 3]);
    cluster.tick(60);
    assert_eq!(
        text(&mut cluster, 2).lines().last(),
        Some(
            "  ! there is no leader, so commands are rejected; check that a majority of the voters is \
             running and mutually reachable"
        )
    );
}

#[test]
fn stopped_node_reports_reason() {
    let mut status = healthy().node(1).status();
    status.stopped = Some(StopReason::Requested);
    assert_eq!(status.to_string(), "n1 stopped on request");
}

#[test]
fn stale_message_does_not_lower_leader_commit() {
    let mut cluster = Cluster::new(3, &options());
    let term = cluster.node(2).raw.hard_state().term;
    let heartbeat =
        Message::Heartbeat { commit: LogIndex::ZERO, leader_commit: LogIndex(90), echo: Vec::new().into() };
    let append = Message::AppendRequest {
        previous: EntryId::ZERO,
        entries: crate::consensus::Entries::EMPTY,
        commit: LogIndex(80),
    };
    for message in [heartbeat, append] {
        cluster.node(2).receive(Envelope { from: NodeId(1), to: NodeId(2), term, message });
        assert_eq!(cluster.node(2).status().leader_commit, LogIndex(90));
    }
}
