//! Chapter 6, Client interaction: finding the leader (6.2) and reads (6.4). Sessions (6.3) are in the
//! `quorate` crate.

use harness::{Cluster, envelope};
use quorate_consensus::{
    EntryId, ForwardOutcome, LogIndex, NodeId, RawNode, ReadError, ReadOutcome, StateRole,
};

use crate::messages::{ELECTION, vote_request};

fn outcomes(cluster: &mut Cluster, id: u64) -> Vec<ReadOutcome> {
    cluster.node(id).reads.drain(..).map(|read| read.outcome).collect()
}

fn with_leases(count: u64) -> Cluster {
    let mut cluster = Cluster::with_config(count, |config| config.lease_reads = true);
    // After its start, a node does not vote for an election timeout, because a lease may rely on it.
    cluster.pass(4 * ELECTION);
    cluster
}

/// 6.2: a leader steps down if an election timeout passes without a successful round to a majority.
#[test]
fn leader_without_a_quorum_steps_down() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.isolate(1);
    cluster.tick(1, 2 * ELECTION);
    assert_eq!((cluster.role(1), cluster.status(1).leader), (StateRole::Follower, None));
}

/// 6.2: an unresponsive minority does not make the leader step down.
#[test]
fn leader_with_a_quorum_stays() {
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    cluster.partition(&[&[1, 2, 3], &[4, 5]]);
    cluster.pass(10 * ELECTION);
    assert!(cluster.leads(1) && cluster.term(1) == 1);
}

/// 6.2: a server forgets its leader when it starts an election, so that it does not send clients to a leader
/// that was cut off.
#[test]
fn follower_forgets_its_leader_when_it_campaigns() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    assert_eq!(cluster.status(2).leader.unwrap().0, 1);
    cluster.isolate(2);
    cluster.tick(2, 2 * ELECTION);
    assert_eq!(cluster.status(2).leader, None);
}

/// 6.2: a follower can act as a proxy, which forwards requests and learns their outcomes.
#[test]
fn follower_learns_the_outcome_of_a_forwarded_proposal() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(3, "a");
    cluster.settle();
    let outcome = cluster.node(3).forwards.pop().unwrap().outcome;
    assert!(matches!(outcome, ForwardOutcome::Appended(id) if id.index == LogIndex(2)));
}

/// 6.2: if a forwarded proposal times out, the follower reports an unknown outcome.
#[test]
fn forwarded_proposal_times_out_with_an_unknown_outcome() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.lose("propose");
    cluster.propose(3, "a");
    cluster.pass(5 * ELECTION);
    assert_eq!(cluster.node(3).forwards.pop().unwrap().outcome, ForwardOutcome::Unknown);
}

/// 6.2: once a new leader commits a log that lacks the proposal, the proposal can never take effect.
#[test]
fn forwarded_proposal_is_rejected_if_the_next_leader_lacks_it() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.isolate(1);
    cluster.propose(3, "a");
    cluster.tick(3, ELECTION);
    cluster.elect(2);
    assert_eq!(cluster.node(3).forwards.pop().unwrap().outcome, ForwardOutcome::Rejected);
}

/// 6.4, step 1: a leader that has not committed an entry of its own term does not know the commit index yet,
/// so reads wait.
#[test]
fn reads_wait_for_new_leaders_first_commit() {
    let mut cluster = Cluster::of(3);
    cluster.lose("append_accepted");
    cluster.elect(1);
    cluster.read(1);
    cluster.read(2);
    cluster.pass(2);
    assert_eq!((outcomes(&mut cluster, 1), outcomes(&mut cluster, 2)), (vec![], vec![]));
}

/// 6.4, step 2: the read index is the commit index at the time of the request. Later proposals do not have to
/// be visible.
#[test]
fn read_index_is_the_commit_index_at_the_request() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let before = cluster.terms(1).len();
    cluster.read(1);
    assert_eq!(cluster.node(1).reads, []);
    cluster.propose(1, "a");
    cluster.settle();
    assert_eq!(outcomes(&mut cluster, 1), [ReadOutcome::At(LogIndex(1))]);
    assert_eq!(cluster.terms(1).len(), before + 1, "only the proposal was written");
}

/// 6.4, step 3: a round of heartbeats makes sure that nobody has replaced the leader.
#[test]
fn deposed_leader_serves_no_reads() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.isolate(1);
    cluster.expire_leader_timeout(&[2, 3]);
    cluster.elect(2);
    cluster.read(1);
    cluster.heal();
    cluster.pass(3);
    assert_eq!(outcomes(&mut cluster, 1), [ReadOutcome::Lost]);
}

/// 6.4, step 3: responses to heartbeats that were sent before the request do not count.
#[test]
fn earlier_heartbeats_do_not_confirm_a_read() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.tick(1, 1);
    let early = cluster.network.take(|_| true);
    cluster.read(1);
    let round = cluster.network.take(|_| true);
    early.into_iter().for_each(|message| cluster.step(message));
    cluster.settle();
    assert_eq!(outcomes(&mut cluster, 1), []);
    round.into_iter().for_each(|message| cluster.step(message));
    cluster.settle();
    assert_eq!(outcomes(&mut cluster, 1).len(), 1);
}

/// 6.4, steps 4 and 5: the read waits until the state machine has applied the log up to the read index.
#[test]
fn read_waits_until_the_read_index_is_applied() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.deliver(|m| m.to.0 == 2);
    cluster.deliver(|m| m.to.0 == 1);
    cluster.lose("append_request");
    cluster.network.take(|m| m.to.0 == 3);
    cluster.read(3);
    cluster.settle();
    assert_eq!((outcomes(&mut cluster, 3), cluster.status(3).applied), (vec![], LogIndex(1)));
    cluster.heal();
    cluster.pass(3);
    assert_eq!(outcomes(&mut cluster, 3), [ReadOutcome::At(LogIndex(2))]);
}

/// 6.4: many reads can share one round of heartbeats.
#[test]
fn reads_share_a_round() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    for _ in 0..5 {
        cluster.node(1).raw().read_index().unwrap();
    }
    cluster.process(1);
    assert_eq!(cluster.network.in_flight.len(), 2);
    cluster.settle();
    assert_eq!(outcomes(&mut cluster, 1).len(), 5);
}

/// 6.4: a follower answers a read after it has asked its leader for the index. The leader takes the same
/// steps as for its own reads.
#[test]
fn follower_gets_read_index_from_leader() {
    for (voters, followers) in [(5, 4), (4, 3)] {
        let mut cluster = Cluster::of(voters);
        cluster.elect(1);
        cluster.propose(1, "a");
        cluster.settle();
        cluster.read(3);
        cluster.deliver(|m| m.to.0 == 1);
        assert_eq!(cluster.network.in_flight.len(), followers, "a round of heartbeats first");
        cluster.settle();
        assert_eq!(outcomes(&mut cluster, 3), [ReadOutcome::At(LogIndex(2))]);
    }
}

/// 6.4: the round shows that a majority still follows the leader. The follower that asks is one of them, so
/// with three voters no other one has to be asked.
#[test]
fn follower_read_with_three_voters_needs_no_heartbeats() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.settle();
    cluster.read(3);
    cluster.deliver(|m| m.to.0 == 1);
    cluster.deliver(|m| m.to.0 == 3);
    assert_eq!(outcomes(&mut cluster, 3), [ReadOutcome::At(LogIndex(2))]);
    assert!(cluster.network.in_flight.is_empty());
}

/// 6.4: one confirmation serves all reads that started before it was requested, and no later one.
#[test]
fn follower_reads_share_a_request_until_it_is_sent() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.on(3, |raw| (0..1_000).for_each(|_| assert!(raw.read_index().is_ok())));
    assert_eq!(cluster.deliver(|m| m.to.0 == 1), 1);
    // While the response is in flight, the leader commits an entry without n3. A later read must see that entry.
    cluster.propose(1, "a");
    while cluster.deliver(|m| m.to.0 != 3) > 0 {}
    cluster.read(3);
    cluster.deliver(|m| m.to.0 == 3);
    assert_eq!(outcomes(&mut cluster, 3), [ReadOutcome::At(LogIndex(1)); 1_000]);
    cluster.settle();
    assert_eq!(outcomes(&mut cluster, 3), [ReadOutcome::At(LogIndex(2))]);
}

/// 6.4.1: with a lease, a leader answers without sending a message, as long as a majority has responded
/// recently.
#[test]
fn lease_read_needs_no_messages() {
    let mut cluster = with_leases(3);
    let leader = cluster.leader().unwrap();
    cluster.take_sent();
    cluster.on(leader, RawNode::read_lease).unwrap();
    assert_eq!((outcomes(&mut cluster, leader).len(), cluster.take_sent().len()), (1, 0));
}

/// 6.4.1: the lease ends before any follower votes for another server.
#[test]
fn lease_expires_before_the_election_timeout() {
    let mut cluster = with_leases(3);
    let leader = cluster.leader().unwrap();
    cluster.isolate(leader);
    cluster.tick(leader, ELECTION - 1);
    assert!(cluster.leads(leader), "it does not know yet");
    cluster.on(leader, RawNode::read_lease).unwrap();
    assert_eq!(outcomes(&mut cluster, leader), [], "an ordinary read, which nobody confirms");
}

/// 6.4.1: while the lease may still be valid, no follower votes or starts an election.
#[test]
fn followers_neither_vote_nor_campaign_during_a_lease() {
    let mut cluster = with_leases(3);
    let leader = cluster.leader().unwrap();
    let follower = leader % 3 + 1;
    assert!(cluster.on(follower, RawNode::campaign).is_err());
    cluster.crash(follower);
    cluster.restart(follower);
    cluster.step(envelope(9, follower, 9, vote_request(EntryId::new(8, 8))));
    assert!(cluster.take_sent().is_empty(), "nor after a restart, which makes it forget the leader");
}

/// 6.4.1: a leader gives up its lease when it transfers its leadership.
#[test]
fn lease_ends_with_a_transfer() {
    let mut cluster = with_leases(3);
    let leader = cluster.leader().unwrap();
    let target = NodeId(leader % 3 + 1);
    cluster.on(leader, |raw| raw.transfer_leader(target)).unwrap();
    cluster.on(leader, RawNode::read_lease).unwrap();
    assert_eq!(outcomes(&mut cluster, leader), []);
}

/// 6.4.1: leases depend on clocks, so they are disabled by default.
#[test]
fn leases_are_disabled_by_default() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    assert_eq!(cluster.on(1, RawNode::read_lease), Err(ReadError::LeaseReadsDisabled));
}
