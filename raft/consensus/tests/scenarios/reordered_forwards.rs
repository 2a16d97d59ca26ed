//! Forwarded proposals on a network that reorders messages.

use harness::{Cluster, kind};
use quorate_consensus::{Config, Envelope, ForwardOutcome, Message, ProposeError};

const ELECTION: u32 = 10;

fn cluster_with_leader(configure: impl FnMut(&mut Config)) -> Cluster {
    let mut cluster = Cluster::with_config(3, configure);
    cluster.elect(1);
    cluster
}

/// Proposes each command on n3, and takes its message off the network.
fn forward<const N: usize>(cluster: &mut Cluster, commands: [&str; N]) -> [Envelope; N] {
    commands.map(|command| {
        cluster.propose(3, command);
        cluster.network.take(|m| kind(m) == "propose").remove(0)
    })
}

fn deliver(cluster: &mut Cluster, messages: impl IntoIterator<Item = Envelope>) {
    for message in messages {
        cluster.step(message);
        cluster.settle();
    }
}

#[test]
fn reordered_and_duplicated_proposals_are_applied_once_in_order() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut cluster = cluster_with_leader(|_| {});
        let messages = forward(&mut cluster, ["a", "b", "c"]);
        for n in order {
            deliver(&mut cluster, [messages[n].clone(), messages[n].clone()]);
        }
        deliver(&mut cluster, messages);
        assert_eq!(cluster.applied(3), ["a", "b", "c"], "{order:?}");
        let outcomes: Vec<_> = cluster.node(3).forwards.iter().map(|forward| forward.outcome).collect();
        assert!(outcomes.len() == 3 && outcomes.iter().all(|it| matches!(it, ForwardOutcome::Appended(_))));
    }
}

#[test]
fn proposal_whose_retransmissions_are_lost_delays_later_ones_by_one_election_timeout() {
    let mut cluster = cluster_with_leader(|_| {});
    let [lost, b, c, d] = forward(&mut cluster, ["lost", "b", "c", "d"]);
    cluster.lose("propose");
    deliver(&mut cluster, [c]);
    cluster.pass(ELECTION - 1);
    deliver(&mut cluster, [b]);
    assert!(cluster.applied(1).is_empty());
    assert!(!cluster.node(1).raw().can_quiesce(|_| false), "the timeout needs ticks");
    cluster.pass(1);
    deliver(&mut cluster, [lost, d]);
    assert_eq!(cluster.applied(1), ["b", "c", "d"]);
}

#[test]
fn proposal_rejected_by_the_follower_delays_nothing() {
    let mut cluster = cluster_with_leader(|config| config.max_uncommitted_bytes = 1_000);
    let [a] = forward(&mut cluster, ["a"]);
    assert!(matches!(cluster.on(3, |raw| raw.propose(vec![0; 1_000])), Err(ProposeError::Busy { .. })));
    let [b] = forward(&mut cluster, ["b"]);
    deliver(&mut cluster, [b, a]);
    assert_eq!(cluster.applied(1), ["a", "b"]);
}

#[test]
fn proposal_filtered_by_the_leaders_driver_delays_nothing() {
    let mut cluster = cluster_with_leader(|_| {});
    let [mut filtered, b] = forward(&mut cluster, ["filtered", "b"]);
    let Message::Propose { proposals, .. } = &mut filtered.message else { panic!("{filtered}") };
    proposals.clear();
    deliver(&mut cluster, [filtered, b]);
    assert_eq!(cluster.applied(1), ["b"]);
}

#[test]
fn proposal_sent_to_an_earlier_leader_delays_nothing() {
    let mut cluster = cluster_with_leader(|_| {});
    forward(&mut cluster, ["lost"]);
    // Without a commit in the new term, n3 keeps waiting for its first proposal.
    cluster.lose("append_accepted");
    cluster.succeed(1, 2);
    let before = cluster.status(2).last_index;
    let [a, b] = forward(&mut cluster, ["a", "b"]);
    deliver(&mut cluster, [b, a]);
    assert_eq!(cluster.status(2).last_index.0, before.0 + 2);
}

#[test]
fn report_of_buffered_proposals_respects_the_message_limit() {
    let mut cluster = cluster_with_leader(|config| {
        config.max_message_bytes = 80;
        config.max_entry_bytes = 80;
    });
    let messages = forward(&mut cluster, ["a"; 40]);
    deliver(&mut cluster, messages.into_iter().skip(1).step_by(2));
    cluster.tick(1, 1);
    let report = cluster.network.take(|m| kind(m) == "propose_buffered").remove(0);
    assert_eq!(report.message.to_string(), "ProposeBuffered count=10");
    cluster.pass(ELECTION - 2);
    assert_eq!(cluster.applied(1).len(), 40, "later reports reveal the other gaps");
}

#[test]
fn reorder_buffer_holds_at_most_one_window() {
    let limits: [fn(&mut Config); 2] =
        [|config| config.max_inflight_messages = 2, |config| config.max_inflight_bytes = 1_500];
    for limit in limits {
        let mut cluster = cluster_with_leader(|config| {
            if config.id.0 == 1 {
                limit(config);
            }
        });
        let [_lost, b, c, d] = forward(&mut cluster, [&*"x".repeat(1_000); 4]);
        deliver(&mut cluster, [b, c]);
        assert_eq!(cluster.applied(1).len(), 0);
        deliver(&mut cluster, [d]);
        assert_eq!(cluster.applied(1).len(), 3);
    }
}
