//! Votes and pre-votes in mixed clusters.

use interop::{Cluster, Settings};

use super::{each_leader, each_pair};

/// Nodes of either kind are elected with votes of both, for every combination of election settings.
#[test]
fn either_library_can_be_elected() {
    for (mixture, leader) in each_leader(3).chain(each_leader(5)) {
        for ways in 0..16_u32 {
            let mut cluster = Cluster::with_settings(&mixture, |_, kind| {
                let own = ways >> (2 * kind as u32);
                Settings { pre_vote: own & 1 == 0, check_quorum: own & 2 == 0, ..Settings::default() }
            });
            cluster.elect(leader);
            cluster.propose(leader, "a");
            cluster.pass(2);
            cluster.assert_agreement(cluster.ids());
            assert!(cluster.rejected.is_empty(), "{mixture}: {:?}", cluster.rejected);
        }
    }
}

/// If the test does not start an election, the election timeout does.
#[test]
fn election_by_timeout() {
    for (mixture, _) in each_leader(5) {
        let mut cluster = Cluster::of(&mixture);
        cluster.pass(60);
        let leader = cluster.leader().expect("somebody leads");
        cluster.propose(leader, "a");
        cluster.pass(2);
        cluster.assert_agreement(cluster.ids());
    }
}

/// A node with an older log is refused by nodes of either kind, and one with a newer log wins.
#[test]
fn candidate_with_shorter_log_is_rejected() {
    for mixture in ["oto", "tot"] {
        let mut cluster = Cluster::with_logs(mixture, &[&[1, 1], &[1, 1, 2], &[1, 1, 2]]);
        cluster.on(1, |node| node.campaign());
        cluster.settle();
        assert!(!cluster.view(1).leads);
        cluster.elect(2);
        cluster.pass(2);
        cluster.assert_agreement(cluster.ids());
    }
}

/// A node that was isolated first asks for pre-votes when it returns. It is refused while there is a leader.
#[test]
fn prevote_of_returning_node_does_not_disrupt_the_leader() {
    for (mut cluster, leader, other) in each_pair() {
        cluster.elect(leader);
        let term = cluster.view(leader).term;
        cluster.isolate(other);
        cluster.pass(50);
        cluster.network.heal();
        cluster.on(other, |node| node.campaign());
        cluster.pass(30);
        assert!(cluster.view(leader).leads);
        assert_eq!(cluster.view(other).term, term);
        assert_eq!(cluster.view(other).leader, Some(leader));
    }
}

/// Without pre-votes, a node that was isolated is in a later term. The leader, which may be of either kind, learns this
/// term from the answer to its heartbeat. So the node can take part again.
#[test]
fn response_to_stale_term_lets_a_node_with_a_higher_term_rejoin() {
    for mixture in ["oto", "ott", "too", "tot"] {
        let mut cluster =
            Cluster::with_settings(mixture, |_, _| Settings { pre_vote: false, ..Settings::default() });
        let other = if mixture.starts_with('o') == mixture[1..].starts_with('o') { 3 } else { 2 };
        assert_ne!(cluster.kind(1), cluster.kind(other));
        cluster.elect(1);
        cluster.isolate(other);
        cluster.pass(50);
        let lonely_term = cluster.view(other).term;
        assert!(lonely_term > cluster.view(1).term);
        cluster.network.heal();
        cluster.pass(60);
        let leader = cluster.leader().expect("somebody leads");
        assert!(cluster.view(leader).term >= lonely_term);
        cluster.propose(leader, "a");
        cluster.pass(2);
        cluster.assert_agreement(cluster.ids());
    }
}

/// A leader of either kind steps down if no quorum answers, and a node of the other kind is elected.
#[test]
fn isolated_leader_steps_down_by_check_quorum() {
    for (mixture, leader) in each_leader(3) {
        let mut cluster = Cluster::of(&mixture);
        cluster.elect(leader);
        cluster.isolate(leader);
        cluster.pass(60);
        assert!(!cluster.view(leader).leads, "{mixture}: n{leader} steps down");
        let next = cluster.leader().expect("the others elect one");
        cluster.propose(next, "a");
        cluster.network.heal();
        cluster.pass(30);
        assert!(cluster.view(next).leads);
        cluster.assert_agreement(cluster.ids());
    }
}

/// A node of either kind with a higher priority refuses to vote for a node whose log is not more up to date, and is
/// elected itself.
#[test]
fn election_priority_works_across_implementations() {
    for mixture in ["oto", "tot"] {
        let mut cluster = Cluster::with_settings(mixture, |id, _| Settings {
            priority: if id == 2 { 5 } else { 3 },
            ..Settings::default()
        });
        cluster.elect(2);
        cluster.isolate(3);
        cluster.pass(1);
        // After a restart, n2 does not know a leader.
        cluster.crash(2);
        cluster.restart(2);
        cluster.on(1, |node| node.campaign());
        cluster.settle();
        assert!(!cluster.view(1).leads, "n2 prefers itself");
        cluster.elect(2);
    }
}

/// A node of either kind still has its term and its vote after a restart, and follows the leader.
#[test]
fn either_library_rejoins_after_restart() {
    for (mixture, leader) in each_leader(3) {
        let mut cluster = Cluster::of(&mixture);
        cluster.elect(leader);
        cluster.propose(leader, "a");
        for id in cluster.ids() {
            let term = cluster.view(id).term;
            cluster.crash(id);
            cluster.restart(id);
            assert_eq!(cluster.view(id).term, term);
            cluster.pass(60);
            let leader = cluster.leader().expect("somebody leads");
            cluster.propose(leader, "b");
        }
        cluster.pass(3);
        cluster.assert_agreement(cluster.ids());
    }
}

/// A node that is behind learns the current term when its pre-vote is refused.
#[test]
fn rejected_prevote_updates_the_candidates_term() {
    for mixture in ["ott", "too"] {
        let mut cluster = Cluster::with_logs(mixture, &[&[1], &[1, 9], &[1, 9]]);
        cluster.on(1, |node| node.campaign());
        cluster.settle();
        assert!(!cluster.view(1).leads);
        assert_eq!(cluster.view(1).term, 9, "{mixture}: the refusal brings the term");
        cluster.elect(2);
        cluster.pass(2);
        cluster.assert_agreement(cluster.ids());
    }
}
