//! Followers of a thrifty leader, which get most entries only with the regular heartbeats.

use harness::Cluster;

/// The network has time for this many round trips between two heartbeats.
const ROUND_TRIPS: usize = 10;

fn thrifty(voters: u64, max_messages: usize, max_bytes: usize) -> Cluster {
    let mut cluster = Cluster::with_config(voters, |config| {
        config.thrifty = true;
        config.max_message_bytes = 1024;
        (config.max_inflight_messages, config.max_inflight_bytes) = (max_messages, max_bytes);
    });
    cluster.elect(1);
    cluster
}

fn round_trip(cluster: &mut Cluster) {
    cluster.deliver(|_| true);
    cluster.deliver(|_| true);
}

/// An earlier version of this library had this bug: a follower that was not needed for the quorum got one window of
/// entries with each heartbeat. If clients wrote more than that, it fell behind further and further.
#[test]
fn thrifty_followers_keep_up_with_any_window() {
    let command = "x".repeat(1000);
    for (voters, max_messages, max_bytes, per_round_trip) in
        [(3, 4, usize::MAX, 1), (3, 256, 4096, 3), (3, 1, usize::MAX, 1), (5, 2, 0, 1), (5, 4, 4096, 4)]
    {
        let mut cluster = thrifty(voters, max_messages, max_bytes);
        for _ in 0..20 {
            for _ in 0..ROUND_TRIPS {
                for _ in 0..per_round_trip {
                    cluster.propose(1, &command);
                }
                round_trip(&mut cluster);
            }
            cluster.ids().for_each(|id| cluster.tick(id, 1));
        }
        let last = cluster.status(1).last_index.0;
        for id in cluster.ids() {
            let lacks = last - cluster.status(id).last_index.0;
            let two_heartbeats = 2 * ROUND_TRIPS as u64 * per_round_trip;
            assert!(
                lacks <= two_heartbeats,
                "n{id} lacks {lacks} of {last}; window {max_messages}, {max_bytes}"
            );
        }
    }
}

/// A follower that is far behind gets entries all the time. The leader must not count on it for the quorum.
#[test]
fn thrifty_leader_commits_at_once_while_a_follower_catches_up() {
    let command = "x".repeat(1000);
    let mut cluster = thrifty(3, 2, usize::MAX);
    cluster.isolate(3);
    for _ in 0..200 {
        cluster.propose(1, &command);
        cluster.pass(1);
    }
    cluster.heal();
    for turn in 0..3 * ROUND_TRIPS {
        if turn % ROUND_TRIPS == 0 {
            cluster.tick(1, 1);
        }
        cluster.propose(1, &command);
        round_trip(&mut cluster);
        assert_eq!(cluster.committed(1), cluster.status(1).last_index.0, "after {turn} round trips");
    }
    assert!((20..200).contains(&cluster.status(3).last_index.0), "n3 is catching up");
}
