//! Elections with slow or hung disks.

use harness::{Cluster, kind};
use quorate_consensus::{NodeId, RawNode, StateRole, TransferOutcome};

const ELECTION: u32 = 10;

/// The disk of the leader hung, so it could no longer commit anything. But it kept sending heartbeats,
/// so no other node started an election.
/// <https://github.com/hashicorp/raft/issues/503>
/// <https://github.com/hashicorp/raft/issues/612>
/// <https://github.com/hashicorp/raft/issues/614>
/// <https://github.com/hashicorp/raft/issues/666>
/// <https://github.com/hashicorp/raft/issues/683>
#[test]
fn leader_whose_disk_hangs_is_replaced() {
    const STALL: u32 = 30;
    let mut cluster = Cluster::with_config(3, |config| config.overrides.write_stall_ticks = Some(STALL));
    cluster.elect(1);
    cluster.hold_writes(1);
    cluster.propose(1, "a");
    cluster.pass(STALL);
    assert!(cluster.leads(1), "it may only be slow");
    cluster.pass(1 + 6 * ELECTION);
    let leader = cluster.leader().expect("the others are well");
    assert_ne!(leader, 1);
    let term = cluster.term(leader);
    cluster.propose(leader, "b");
    cluster.pass(20 * ELECTION);
    assert_eq!(
        (cluster.leader(), cluster.term(leader)),
        (Some(leader), term),
        "n1 follows, and disturbs nobody"
    );
    assert_eq!(cluster.applied(leader), ["a", "b"]);
    cluster.finish_writes(1);
    cluster.pass(2);
    cluster.finish_writes(1);
    assert_eq!(cluster.applied(1), ["a", "b"]);
}

/// A node whose disk hangs cannot become the leader again and again, because it never sends anything that has
/// to be written first.
#[test]
fn node_whose_disk_hangs_is_not_elected() {
    let mut cluster = Cluster::of(3);
    cluster.hold_writes(1);
    for _ in 0..10 {
        cluster.on(1, RawNode::campaign).unwrap();
        cluster.settle();
        assert_eq!(cluster.role(1), StateRole::Candidate, "all would vote for it, if it could ask");
    }
    assert!((2..=3).all(|id| cluster.term(id) == 0), "and nobody's term has changed");
}

/// A voter's election timer kept running while the vote was being written to a slow disk. As soon as it
/// had sent the vote, the voter timed out and campaigned against the leader that it had just helped to elect.
/// <https://github.com/apache/ratis/issues/130>
/// <https://github.com/redpanda-data/redpanda/issues/45>
#[test]
fn slow_vote_write_does_not_depose_new_leader() {
    for seed in 0..20 {
        let mut cluster = Cluster::of(3).with_seeds(|id| id + 3 * seed);
        cluster.crash(3);
        cluster.hold_writes(2);
        cluster.on(1, RawNode::campaign).unwrap();
        cluster.settle();
        cluster.tick(2, ELECTION - 1);
        cluster.finish_writes(2);
        cluster.deliver(|m| kind(m) == "vote_response");
        assert!(cluster.leads(1), "seed {seed}: n2's vote is durable, late as it is");
        // The network is slow too: when the election timeout of n2 expires, the leader's first messages are
        // still in transit.
        cluster.tick(2, 2 * ELECTION);
        assert_eq!(cluster.role(2), StateRole::PreCandidate);
        cluster.deliver(|m| m.from == NodeId(2));
        cluster.deliver(|_| true);
        cluster.finish_writes(2);
        cluster.settle();
        assert!(cluster.leads(1) && cluster.term(1) == 1, "seed {seed}");
        assert_eq!(cluster.status(2).leader, Some(NodeId(1)), "seed {seed}");
    }
}

/// The election timer starts once the vote is durable. Pre-vote is disabled, because it would also keep n2
/// from starting an election.
#[test]
fn election_timer_starts_once_vote_is_durable() {
    for seed in 0..20 {
        let mut cluster =
            Cluster::with_config(3, |config| config.pre_vote = false).with_seeds(|id| id + 3 * seed);
        cluster.hold_writes(2);
        cluster.on(1, RawNode::campaign).unwrap();
        cluster.deliver(|m| m.to == NodeId(2));
        cluster.tick(2, ELECTION - 1);
        cluster.finish_write(2);
        cluster.tick(2, ELECTION - 1);
        assert_eq!((cluster.role(2), cluster.term(2)), (StateRole::Follower, 1), "seed {seed}");
        cluster.tick(2, ELECTION);
        assert_eq!((cluster.role(2), cluster.term(2)), (StateRole::Candidate, 2), "but not for ever");
    }
}

/// Disks whose fsyncs take a fixed number of ticks. A write that arrives during an fsync waits for the next.
struct Disks {
    fsync_ticks: Vec<u32>,
    /// For each node, the number of writes in the running fsync, and its remaining ticks.
    running: Vec<(usize, u32)>,
}

impl Disks {
    fn attach(cluster: &mut Cluster, fsync_ticks: &[u32]) -> Self {
        for (id, ticks) in cluster.ids().zip(fsync_ticks) {
            if *ticks > 0 {
                cluster.hold_writes(id);
            }
        }
        Self { fsync_ticks: fsync_ticks.to_vec(), running: vec![(0, 0); fsync_ticks.len()] }
    }

    fn pass_tick(&mut self, cluster: &mut Cluster) {
        cluster.pass(1);
        for (id, (ticks, (writes, remaining))) in (1..).zip(self.fsync_ticks.iter().zip(&mut self.running)) {
            *remaining = remaining.saturating_sub(1);
            if *remaining == 0 {
                for _ in 0..*writes {
                    cluster.finish_write(id);
                }
                *writes = cluster.node(id).waiting_writes();
                *remaining = if cluster.node(id).waits_for_sync() { *ticks } else { 0 };
            }
        }
    }

    /// Returns the number of ticks until there is a leader, unless that exceeds `limit`.
    fn ticks_to_elect(&mut self, cluster: &mut Cluster, limit: u32) -> Option<u32> {
        (1..=limit).find(|_| {
            self.pass_tick(cluster);
            cluster.leader().is_some()
        })
    }
}

/// Returns a cluster in which the leader, which had the highest id, has just crashed.
fn after_leader_crash(survivors: usize, pre_vote: bool, seed: u64) -> Cluster {
    let leader = survivors as u64 + 1;
    let mut cluster =
        Cluster::with_config(leader, |config| config.pre_vote = pre_vote).with_seeds(|id| id + leader * seed);
    cluster.elect(leader);
    cluster.crash(leader);
    cluster
}

#[test]
fn election_succeeds_with_fsyncs_of_up_to_four_election_timeouts() {
    for slow in [8, 12, 2 * ELECTION, 4 * ELECTION] {
        for fsyncs in [&[slow, slow][..], &[0, slow], &[slow; 4], &[0, 0, slow, slow], &[0, 5, slow, slow]] {
            for (pre_vote, limit) in [(true, 15 * slow), (false, 60 * slow)] {
                for seed in 0..40 {
                    let mut cluster = after_leader_crash(fsyncs.len(), pre_vote, seed);
                    let ticks = Disks::attach(&mut cluster, fsyncs).ticks_to_elect(&mut cluster, limit);
                    assert!(ticks.is_some(), "seed {seed}, fsyncs {fsyncs:?}, pre_vote {pre_vote}");
                }
            }
        }
    }
}

#[test]
fn candidate_whose_disk_hangs_does_not_block_the_election() {
    for seed in 0..40 {
        let mut cluster = after_leader_crash(4, true, seed);
        let mut disks = Disks::attach(&mut cluster, &[0, 0, 0, u32::MAX]);
        for id in 1..=4 {
            cluster.on(id, |raw| raw.report_down(NodeId(5)));
        }
        cluster.settle();
        assert_eq!(cluster.role(4), StateRole::Candidate);
        assert!(disks.ticks_to_elect(&mut cluster, 6 * ELECTION).is_some(), "seed {seed}");
    }
}

#[test]
fn partition_causes_no_election_backoff() {
    let mut cluster = Cluster::with_config(3, |config| config.pre_vote = false);
    cluster.isolate(1);
    for _ in 0..50 {
        let term = cluster.term(1);
        cluster.pass(2 * ELECTION);
        assert!(cluster.term(1) > term);
    }
}

#[test]
fn election_backoff_is_bounded_and_ends_with_the_next_leader() {
    let mut cluster = Cluster::with_config(3, |config| config.pre_vote = false);
    cluster.isolate(1);
    cluster.hold_writes(1);
    cluster.tick(1, 100 * ELECTION);
    cluster.finish_writes(1);
    cluster.tick(1, 10 * ELECTION - 1);
    assert_eq!(cluster.term(1), 1);
    cluster.tick(1, 10 * ELECTION);
    assert_eq!(cluster.term(1), 2);

    cluster.finish_writes(1);
    cluster.heal();
    // The first attempt only catches up with n1's term.
    cluster.on(2, RawNode::campaign).unwrap();
    cluster.settle();
    cluster.elect(2);
    cluster.finish_writes(1);
    assert_eq!(cluster.status(1).leader, Some(NodeId(2)));
    cluster.tick(1, 2 * ELECTION);
    assert_eq!(cluster.role(1), StateRole::Candidate);
}

#[test]
fn fast_candidate_backs_off_for_a_slow_voter_that_cannot_win() {
    for pre_vote in [true, false] {
        let mut cluster =
            Cluster::with_logs_and_config(&[&[1, 1], &[1]], |config| config.pre_vote = pre_vote);
        let mut disks = Disks::attach(&mut cluster, &[0, 4 * ELECTION]);
        assert!(disks.ticks_to_elect(&mut cluster, 60 * ELECTION).is_some(), "pre_vote {pre_vote}");
    }
}

#[test]
fn leader_elected_on_a_slow_disk_tolerates_slow_writes_until_one_is_fast() {
    for (has_fast_write, limit) in [(false, 25 * ELECTION), (true, 5 * ELECTION)] {
        let mut cluster = after_leader_crash(2, true, 0);
        Disks::attach(&mut cluster, &[4 * ELECTION; 2]).ticks_to_elect(&mut cluster, 60 * ELECTION).unwrap();
        let leader = cluster.leader().unwrap();
        if has_fast_write {
            cluster.propose(leader, "fast");
            cluster.finish_writes(leader);
        }
        cluster.propose(leader, "hangs");
        cluster.pass(limit - 1);
        assert!(cluster.leads(leader));
        cluster.pass(2);
        assert!(!cluster.leads(leader));
    }
}

#[test]
fn one_round_of_late_votes_raises_the_backoff_once() {
    let mut cluster = Cluster::with_config(5, |config| config.pre_vote = false);
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.deliver(|_| true);
    cluster.on(1, RawNode::campaign).unwrap();
    assert_eq!(cluster.deliver(|m| kind(m) == "vote_response"), 4);
    cluster.tick(1, 3 * ELECTION - 1);
    assert_eq!(cluster.term(1), 2);
    cluster.tick(1, 3 * ELECTION);
    assert_eq!(cluster.term(1), 3);
}

/// A known limitation: the timeout of a transfer does not grow with the fsync latency.
#[test]
fn transfer_on_slow_disks_times_out_but_elects_its_target() {
    let mut cluster = Cluster::of(2);
    cluster.elect(1);
    let mut disks = Disks::attach(&mut cluster, &[2 * ELECTION; 2]);
    cluster.on(1, |raw| raw.transfer_leader(NodeId(2))).unwrap();
    for _ in 0..10 * ELECTION {
        disks.pass_tick(&mut cluster);
    }
    assert_eq!(cluster.node(1).transfers[0].outcome, TransferOutcome::TimedOut);
    assert!(cluster.leads(2));
}
