//! Requests of followers and candidates on networks that lose or delay messages.

use std::collections::VecDeque;

use bytes::Bytes;
use harness::{Cluster, envelope, kind};
use quorate_consensus::{
    Envelope, ForwardOutcome, LogIndex, Message, NodeId, Proposed, RawNode, ReadOutcome, StateRole,
};
use rand::{RngExt as _, SeedableRng as _};
use rand_pcg::Pcg64Mcg;

const ELECTION: u32 = 10;

fn cluster_with_leader(nodes: u64) -> Cluster {
    let mut cluster = Cluster::of(nodes);
    cluster.elect(1);
    cluster
}

/// Ticks only `id`, and returns the ticks in which it sent a message of this kind. The messages are lost.
fn ticks_with(cluster: &mut Cluster, id: u64, message: &str, ticks: u32) -> Vec<u32> {
    let mut found = Vec::new();
    for tick in 1..=ticks {
        cluster.tick(id, 1);
        if !cluster.network.take(|m| kind(m) == message).is_empty() {
            found.push(tick);
        }
    }
    found
}

#[test]
fn lost_proposals_are_retransmitted_and_applied_in_order() {
    let mut cluster = cluster_with_leader(3);
    for text in ["a", "b", "c", "d"] {
        cluster.propose(3, text);
        if text != "b" {
            cluster.lose_in_flight();
        }
        cluster.settle();
    }
    cluster.pass(ELECTION / 2);
    assert_eq!(cluster.applied(3), ["a", "b", "c", "d"]);
    let forwards = &cluster.node(3).forwards;
    assert!(forwards.iter().all(|it| matches!(it.outcome, ForwardOutcome::Appended(_))), "{forwards:?}");
}

#[test]
fn large_window_is_retransmitted_before_its_timeout() {
    let mut cluster = cluster_with_leader(3);
    for _ in 0..100 {
        cluster.propose(3, &"x".repeat(1_000));
    }
    cluster.lose_in_flight();
    cluster.pass(ELECTION);
    assert_eq!(cluster.applied(3).len(), 100);
}

#[test]
fn steady_load_on_a_lossy_network_loses_no_proposal() {
    for (heartbeat_ticks, command_bytes) in [(1, 16), (3, 16), (1, 40_000)] {
        let mut cluster = Cluster::with_config(3, |config| config.heartbeat_ticks = heartbeat_ticks);
        cluster.elect(1);
        let mut random = Pcg64Mcg::seed_from_u64(1);
        let loss = if command_bytes == 16 { 0.2 } else { 0.02 };
        for number in 0..500 {
            cluster.propose(3, &"x".repeat(command_bytes));
            if number % 10 == 0 {
                cluster.tick(1, 1);
                cluster.tick(3, 1);
            }
            while let Some(message) = cluster.network.in_flight.pop_front() {
                if !kind(&message).starts_with("propose") || !random.random_bool(loss) {
                    cluster.step(message);
                }
            }
        }
        cluster.pass(2 * ELECTION);
        assert_eq!(
            cluster.applied(3).len(),
            500,
            "{command_bytes} bytes, heartbeats every {heartbeat_ticks}"
        );
    }
}

#[test]
fn retransmission_stays_prompt_if_every_first_attempt_is_lost() {
    let mut cluster = cluster_with_leader(3);
    for count in 1..=30 {
        cluster.propose(3, "x");
        cluster.read(3);
        cluster.lose_in_flight();
        cluster.pass(ELECTION / 2);
        assert_eq!((cluster.applied(3).len(), cluster.node(3).reads.len()), (count, count));
    }
}

#[test]
fn retransmitted_proposal_is_appended_once_and_never_rejected() {
    let mut cluster = cluster_with_leader(3);
    cluster.lose("append_request");
    cluster.propose(3, "a");
    cluster.pass(ELECTION);
    assert_eq!(cluster.node(3).forwards, []);
    cluster.heal();
    cluster.pass(3);
    assert_eq!(cluster.applied(3), ["a"]);
}

/// A driver may reject an unknown command before the leader has seen the messages that precede it.
#[test]
fn lost_proposal_is_retransmitted_although_a_later_one_was_rejected() {
    let mut cluster = cluster_with_leader(3);
    cluster.propose(3, "lost");
    let Proposed::Forwarded(unknown) = cluster.propose(3, "unknown") else { panic!("n3 leads") };
    cluster.lose_in_flight();
    let rejection = Message::ProposeRejected { sequences: vec![unknown.sequence], is_storage_full: false };
    cluster.step(envelope(1, 3, 1, rejection));
    cluster.pass(2);
    assert_eq!(cluster.applied(3), ["lost"]);
}

#[test]
fn retransmissions_back_off_and_end_with_the_timeout() {
    for message in ["propose", "read_index"] {
        let mut cluster = cluster_with_leader(3);
        cluster.propose(3, "a");
        cluster.read(3);
        cluster.lose_in_flight();
        let mut ticks = Vec::new();
        for tick in 1..=5 * ELECTION {
            cluster.tick(3, 1);
            ticks.extend(cluster.network.take(|_| true).iter().filter(|m| kind(m) == message).map(|_| tick));
            cluster.tick(1, 1);
            cluster.settle();
        }
        assert_eq!(ticks, [2, 6, 14], "{message}");
        assert!(cluster.node(3).raw().can_quiesce(|_| false));
    }
}

#[test]
fn proposal_is_not_retransmitted_to_a_later_leader() {
    let mut cluster = cluster_with_leader(3);
    cluster.pass(1);
    // Without a commit in the new term, n3 keeps waiting for the outcome.
    cluster.lose("append_accepted");
    cluster.propose(3, "lost");
    cluster.lose_in_flight();
    cluster.on(1, |raw| raw.transfer_leader(NodeId(2))).unwrap();
    cluster.settle();
    cluster.tick(2, 1);
    cluster.settle();
    assert_eq!((cluster.status(3).leader, cluster.node(3).forwards.len()), (Some(NodeId(2)), 0));
    assert_eq!(ticks_with(&mut cluster, 3, "propose", ELECTION - 1), []);
}

/// Only a heartbeat with `leader_commit` shows that the leader ignores duplicates.
#[test]
fn proposal_is_not_retransmitted_to_a_leader_of_another_library() {
    for (leader_commit, ticks) in [(0, vec![]), (1, vec![2, 6])] {
        let mut cluster = Cluster::of(3);
        let leader_commit = LogIndex(leader_commit);
        let heartbeat = Message::Heartbeat { commit: LogIndex::ZERO, leader_commit, echo: Bytes::new() };
        cluster.step(envelope(1, 3, 1, heartbeat));
        cluster.propose(3, "a");
        cluster.lose_in_flight();
        assert_eq!(ticks_with(&mut cluster, 3, "propose", ELECTION - 1), ticks);
    }
}

#[test]
fn read_is_retried_if_its_request_or_its_response_is_lost() {
    for nodes in [3, 5] {
        for message in ["read_index", "read_index_response"] {
            let mut cluster = cluster_with_leader(nodes);
            cluster.lose(message);
            let id = cluster.read(3);
            cluster.pass(1);
            cluster.heal();
            cluster.pass(1);
            let outcomes: Vec<_> = cluster.node(3).reads.iter().map(|read| (read.id, read.outcome)).collect();
            assert_eq!(outcomes, [(id, ReadOutcome::At(LogIndex(1)))], "{message}");
        }
    }
}

#[test]
fn read_response_serves_earlier_reads_but_no_later_ones() {
    let mut cluster = cluster_with_leader(3);
    let earlier = cluster.read(3);
    cluster.lose_in_flight();
    let answered = cluster.read(3);
    cluster.deliver(|_| true);
    let response = cluster.network.take(|_| true).remove(0);
    cluster.read(3);
    cluster.step(response.clone());
    cluster.step(response);
    assert_eq!(cluster.node(3).reads.iter().map(|read| read.id).collect::<Vec<_>>(), [earlier, answered]);
}

#[test]
fn retried_read_has_a_new_token() {
    let mut cluster = cluster_with_leader(3);
    cluster.read(3);
    cluster.tick(3, 2);
    let [first, retry] = &cluster.network.take(|_| true)[..] else { panic!("expected two requests") };
    assert_ne!(first, retry);
}

/// A lossless FIFO link from n3 to the leader.
struct Uplink {
    latency_ticks: u32,
    bytes_per_tick: usize,
    /// The messages in transit, each with the tick of its arrival.
    in_transit: VecDeque<(u32, Envelope)>,
    /// How many bytes the link could have carried by the time that it is idle.
    busy_until: usize,
    bytes_sent: usize,
}

impl Uplink {
    fn new(latency_ticks: u32, bytes_per_tick: usize) -> Self {
        Self { latency_ticks, bytes_per_tick, in_transit: VecDeque::new(), busy_until: 0, bytes_sent: 0 }
    }

    /// Carries the proposals that n3 has sent, and delivers all other messages at once.
    fn pass_tick(&mut self, cluster: &mut Cluster, now: u32) {
        for message in cluster.network.take(|m| kind(m) == "propose") {
            let Message::Propose { proposals, .. } = &message.message else { panic!("{message}") };
            let bytes: usize = proposals.iter().map(|proposal| proposal.data.len()).sum();
            self.bytes_sent += bytes;
            self.busy_until = self.busy_until.max(now as usize * self.bytes_per_tick) + bytes;
            let departure = u32::try_from(self.busy_until / self.bytes_per_tick).unwrap();
            self.in_transit.push_back((departure + self.latency_ticks, message));
        }
        while self.in_transit.front().is_some_and(|(arrival, _)| *arrival <= now) {
            cluster.step(self.in_transit.pop_front().unwrap().1);
        }
        cluster.tick(1, 1);
        while cluster.deliver(|m| kind(m) != "propose") > 0 {}
        cluster.tick(3, 1);
    }
}

#[test]
fn slow_link_carries_almost_no_duplicates() {
    // 6,250 bytes per tick are 1 Mbit/s.
    let cases = [(4, 100, 1), (0, 1_000, 200), (1, 20_000, 10), (0, 100_000, 1), (3, 1_000_000, 2)];
    for (latency_ticks, command_bytes, in_flight) in cases {
        let mut cluster = cluster_with_leader(3);
        let mut uplink = Uplink::new(latency_ticks, 6_250);
        let mut proposed = 0;
        for now in 0..1_000 {
            while proposed < cluster.node(3).forwards.len() + in_flight {
                cluster.propose(3, &"x".repeat(command_bytes));
                proposed += 1;
            }
            uplink.pass_tick(&mut cluster, now);
        }
        let percent = uplink.bytes_sent * 100 / (proposed * command_bytes);
        assert!(proposed > 2 * in_flight && percent <= 103, "{percent} % with {command_bytes} bytes");
    }
}

/// Returns a cluster in which only n1 can win, after its vote took so long to write that it backs off tenfold.
fn candidate_after_stalled_fsync() -> Cluster {
    let mut cluster = Cluster::with_logs(&[&[1, 1], &[1], &[1]]);
    cluster.crash(3);
    cluster.hold_writes(1);
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.settle();
    cluster.tick(1, 4 * ELECTION);
    cluster.finish_writes(1);
    cluster
}

#[test]
fn candidate_that_backs_off_retransmits_its_vote_request() {
    for message in ["vote_request", "vote_response"] {
        let mut cluster = candidate_after_stalled_fsync();
        cluster.deliver(|m| kind(m) != message);
        cluster.lose_in_flight();
        let term = cluster.term(1);
        for _ in 0..2 * ELECTION {
            cluster.pass(1);
            cluster.finish_writes(1);
            cluster.settle();
        }
        assert_eq!((cluster.leader(), cluster.term(1)), (Some(1), term), "{message}");
    }
}

#[test]
fn retransmitted_vote_request_does_not_keep_the_voter_from_campaigning() {
    let mut cluster = candidate_after_stalled_fsync();
    let request = cluster.network.take(|m| m.to == NodeId(2)).remove(0);
    for _ in 0..2 * ELECTION {
        cluster.step(request.clone());
        cluster.tick(2, 1);
    }
    assert_eq!(cluster.role(2), StateRole::PreCandidate);
}
