//! Tests members that are removed and re-added, and new nodes that must not count toward a quorum yet.

use harness::{Cluster, add_voter, kind, remove};
use quorate::{
    NodeId,
    consensus::{
        ConfChange, ConfChangeError, Config, Entries, EntryId, EntryKind, LogIndex, Message, Proposal,
        StateRole,
    },
};
use quorate_simulator::disk::Unsynced;

use crate::whole_node::{Texts, WholeNode};

const ELECTION: u32 = 10;

/// A node was removed and then added again with an empty log. The leader still counted an acknowledgement
/// from before the removal, and never sent the entries that the node was missing.
/// <https://github.com/tikv/raft-rs/issues/571>
///
/// The acknowledgement covers only entries that were committed before the node was added again, so it cannot
/// commit anything. When the node confirms that it does not have such an entry, the leader discards the
/// acknowledgement and sends the missing entries.
#[test]
fn stale_ack_from_before_removal_is_discarded() {
    // The acknowledgement arrives before or after the node has reported its empty log.
    for messages in 0..6 {
        let mut cluster = Cluster::of(3);
        cluster.elect(1);
        for text in ["a", "b", "c"] {
            cluster.propose(1, text);
            cluster.settle();
        }
        cluster.propose(1, "d");
        cluster.deliver(|m| m.to == NodeId(3));
        let late = cluster.network.take(|m| kind(m) == "append_accepted" && m.from == NodeId(3)).remove(0);
        assert_eq!(late.message, Message::AppendAccepted { matched: LogIndex(5) });
        cluster.settle();
        cluster.change_by(1, remove(3));
        cluster.wipe(3);
        cluster.change(1, [add_voter(3)]);
        while cluster.membership(1) != "voters=[n1 n2 n3]" {
            cluster.deliver(|m| m.to != NodeId(3));
        }
        for _ in 0..messages {
            if let Some(message) = cluster.network.in_flight.pop_front() {
                cluster.step(message);
            }
        }
        let committed = cluster.committed(1);
        cluster.step(late);
        assert_eq!(cluster.committed(1), committed, "after {messages} messages");
        cluster.settle();
        cluster.pass(2 * ELECTION);
        cluster.assert_agreement();
        // Its vote and its copy count again: n1 and n3 are a quorum.
        cluster.crash(2);
        cluster.propose(1, "e");
        cluster.pass(3);
        assert_eq!(cluster.applied(3).last().unwrap(), "e", "after {messages} messages");
        cluster.crash(1);
        cluster.restart(2);
        cluster.pass(6 * ELECTION);
        assert!(cluster.leader().is_some(), "after {messages} messages");
    }
}

/// A leader in a minority partition added one node after another, and counted their acknowledgements
/// before it had increased the required majority. Two majorities did not overlap.
/// <https://github.com/nats-io/nats-server/issues/7632>
#[test]
fn new_nodes_cannot_commit_their_own_addition() {
    let one_by_one = vec![add_voter(4)];
    let both = vec![add_voter(4), add_voter(5)];
    for steps in [one_by_one, both] {
        // The new nodes are learners first, so that they have the whole log.
        let mut cluster = Cluster::with_learners(3, 2);
        cluster.elect(1);
        cluster.partition(&[&[1, 4, 5], &[2, 3]]);
        let change = cluster.change(1, steps);
        cluster.settle();
        let next = cluster.try_change(1, &ConfChange::single(add_voter(5)));
        assert_eq!(next, Err(ConfChangeError::InFlight { index: change.index, applied: LogIndex(1) }));
        cluster.pass(ELECTION / 2);
        assert_eq!(cluster.progress(1, 4).matched, change.index, "n4 has answered");
        assert_eq!(cluster.progress(1, 5).matched, change.index, "and n5 too");
        assert_eq!(cluster.committed(1), 1, "but n1 is one of three voters");
        // The other nodes continue without it, and the change is lost.
        cluster.pass(6 * ELECTION);
        let leader = cluster.leader().unwrap();
        assert!([2, 3].contains(&leader));
        cluster.heal();
        cluster.pass(3 * ELECTION);
        assert_eq!(cluster.membership(1), "voters=[n1 n2 n3] learners=[n4 n5]");
    }
}

/// The node receives one entry at a time, and applies one at a time.
fn slow_replay(config: &mut Config) {
    (config.max_message_bytes, config.max_inflight_messages) = (1, 1);
    (config.overrides.max_committed_bytes_per_ready, config.max_log_bytes_in_memory) = (1, 0);
}

/// Returns a cluster that has removed n3, and adds it again.
fn cluster_that_adds_n3_again(prepare: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::with_spares_and_config(3, 0, slow_replay);
    cluster.elect(1);
    for step in [remove(3), add_voter(3), remove(3)] {
        cluster.change_by(1, step);
        cluster.pass(2);
    }
    prepare(&mut cluster);
    cluster.change_by(1, add_voter(3));
    cluster
}

fn assert_n3_is_back(cluster: &mut Cluster) {
    assert_eq!((cluster.leader(), cluster.term(3)), (Some(1), cluster.term(1)), "it has disturbed nobody");
    assert_eq!(cluster.membership(3), "voters=[n1 n2 n3]");
    cluster.crash(2);
    cluster.propose(1, "with the copy of n3");
    for _ in 0..ELECTION / 2 {
        cluster.pass(1);
        cluster.finish_writes(3);
    }
    assert_eq!(cluster.applied(1).last().unwrap(), "with the copy of n3");
}

/// A node was removed and later added again. While it was applying the log from the beginning, it found
/// the earlier membership without itself, assumed that it had been removed, and stopped.
/// <https://github.com/hashicorp/vault/issues/32099>
/// <https://github.com/ClickHouse/ClickHouse/issues/118740>
#[test]
fn empty_node_replays_its_own_removal() {
    let mut cluster = cluster_that_adds_n3_again(|cluster| {
        cluster.wipe(3);
        cluster.hold_writes(3);
    });
    let mut memberships = Vec::new();
    for _ in 0..20 * ELECTION {
        cluster.pass(1);
        // The disk is fast, and the state machine is slow.
        (0..5).for_each(|_| cluster.finish_write(3));
        cluster.node(3).finish_apply();
        cluster.process(3);
        memberships.push(cluster.membership(3));
    }
    memberships.dedup();
    let (without, with) = ("voters=[n1 n2]", "voters=[n1 n2 n3]");
    assert_eq!(memberships, [with, without, with, without, with], "it sees each of them");
    assert_n3_is_back(&mut cluster);
}

/// A node that is added again must not consider itself removed, even if its process has never stopped.
#[test]
fn removed_node_rejoins_without_restart() {
    let mut cluster = cluster_that_adds_n3_again(|cluster| cluster.pass(10 * ELECTION));
    cluster.pass(2 * ELECTION);
    assert_n3_is_back(&mut cluster);
}

/// After a restart, a node used the members from its initial configuration or from an outdated file. It
/// asked removed nodes for their votes, or did not ask anybody.
/// <https://github.com/nats-io/nats-server/issues/7602>
/// <https://github.com/nats-io/nats-server/issues/7850>
/// <https://github.com/deventlab/d-engine/issues/431>
#[test]
fn restart_ignores_initial_members() {
    let steps = [add_voter(4), add_voter(5), remove(2), remove(3)];
    let entry = |(step, index)| {
        let data = ConfChange::single(step).to_data();
        Proposal { kind: EntryKind::ConfChange, ..Proposal::command(data) }.into_entry(EntryId::new(1, index))
    };
    let entries = Entries::try_from(steps.into_iter().zip(1..).map(entry).collect::<Vec<_>>()).unwrap();
    WholeNode::run(1, |node| {
        let previous = EntryId::ZERO;
        node.hear(2, 1, Message::AppendRequest { previous, entries, commit: LogIndex(4) });
        node.work().unwrap();
        for initial_members in [&[1, 2, 3][..], &[1]] {
            node.cut_power(Unsynced::Lost);
            node.start(initial_members, &Texts::default()).unwrap();
            node.take_sent();
            for _ in 0..10 * ELECTION {
                node.work().unwrap();
                assert_ne!(node.status().core.role, StateRole::Leader);
            }
            assert_eq!(node.status().core.membership.to_string(), "voters=[n1 n4 n5]");
            let said = node.take_sent();
            let asked = |who: &str| said.iter().filter(|line| line.contains(who)).count();
            assert!(asked("→ n4 PreVoteRequest") > 3 && asked("→ n5 PreVoteRequest") > 3, "{said:?}");
            assert_eq!(asked("→ n2") + asked("→ n3"), 0, "{said:?}");
        }
    });
}
