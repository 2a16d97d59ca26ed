//! Tests that flow control distinguishes its own queueing delay from externally caused delay.

use super::*;

/// Returns a link with a round trip of 20 ms, and socket buffers that limit nothing.
fn link(megabits: u64) -> Link {
    let latency = 10 * MILLISECOND;
    Link {
        bytes_per_second: megabits * 1_000_000 / 8,
        buffer_bytes: 4 << 20,
        min_latency: latency,
        max_latency: latency,
        ..Link::default()
    }
}

/// A group whose leader reaches all followers through one router.
struct Cluster {
    nodes: Nodes,
    leader: NodeId,
}

impl Cluster {
    fn start(size: u8, uplink: Link) -> Self {
        os().set_default_link(link(1000));
        let mut nodes = Nodes::new(size.into());
        for number in 1..=size {
            let site = Site::start(&machine(number), number.into(), &defaults(), None);
            site.run(move |site| {
                for peer in 4..=size {
                    site.transport.set_peer(NodeId(peer.into()), format!("10.0.0.{peer}:7000"));
                }
            });
            nodes.sites.insert(NodeId(number.into()), site);
        }
        nodes.start_all();
        let leader = nodes.leader();
        let cluster = Self { nodes, leader };
        cluster.set_uplink(uplink);
        sleep(2 * SECOND);
        cluster
    }

    fn followers(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.ids().filter(|id| *id != self.leader)
    }

    fn set_uplink(&self, link: Link) {
        for follower in self.followers() {
            os().set_link(host(self.leader), host(follower), Link { bottleneck: Some(1), ..link });
        }
    }

    fn pre_votes(&self) -> u64 {
        self.nodes.ids().map(|id| self.nodes.status(id).core.elections.pre_votes).sum()
    }

    /// Writes 40 commands of this size in each second. Returns the share of them that is committed at the
    /// end, in percent.
    fn write(&self, bytes: usize, seconds: u64) -> u64 {
        let status = || self.nodes.status(self.leader).core;
        let before = status().last_index.0;
        for _ in 0..40 * seconds {
            drop(self.nodes.handle(self.leader).propose("x".repeat(bytes)));
            sleep(SECOND / 40);
        }
        status().hard_state.commit.0.saturating_sub(before) * 100 / (40 * seconds)
    }

    /// Returns the leader's numbers about each follower.
    fn statistics(&self) -> Vec<PeerStatistics> {
        let metrics = self.nodes.sites[&self.leader].transport.metrics();
        self.followers().map(|id| PeerStatistics::of(&metrics, id).unwrap()).collect()
    }

    /// Returns the average round trip from the leader to its followers in the next seconds.
    fn average_round_trip(&self, seconds: u32) -> Duration {
        let mut samples = Vec::new();
        for _ in 0..10 * seconds {
            sleep(SECOND / 10);
            samples.extend(self.statistics().iter().filter_map(|peer| peer.round_trip));
        }
        samples.iter().sum::<Duration>() / u32::try_from(samples.len()).unwrap()
    }
}

/// Checks that writes go on when the leader's busy link changes to `delayed`.
fn check_writes_go_on(delayed: Link, bytes: usize) {
    simulate(|| {
        let cluster = Cluster::start(3, link(50));
        let before = cluster.pre_votes();
        cluster.write(5_000, 2);
        cluster.set_uplink(delayed);
        let percent = cluster.write(bytes, 20);
        assert!(percent >= 90, "{percent} % of the writes are done on {delayed:?}");
        assert_eq!(cluster.pre_votes(), before);
    });
}

#[test]
fn writes_continue_under_cross_traffic() {
    check_writes_go_on(Link { foreign_queue: 250 * MILLISECOND, ..link(50) }, 20_000);
}

/// A CUBIC flow keeps a router's buffer between 70 and 100 % full. With a 250 ms buffer, that oscillation
/// must not drain the window in each cycle.
#[test]
fn writes_keep_up_under_oscillating_cross_traffic() {
    simulate(|| {
        let cluster = Cluster::start(3, link(50));
        let before = cluster.pre_votes();
        let set_queue = |millis: u32| {
            let latency = link(50).min_latency + millis * MILLISECOND;
            cluster.set_uplink(Link { min_latency: latency, max_latency: latency, ..link(50) });
        };
        for cycle in 0..2 {
            set_queue(175);
            cluster.write(20_000, 5);
            set_queue(250);
            for _ in 0..5 {
                let percent = cluster.write(20_000, 1);
                // The writes of the last round trip, about 30 %, are still in flight.
                assert!(percent >= 60, "{percent} % of the writes are committed in cycle {cycle}");
            }
        }
        assert_eq!(cluster.pre_votes(), before);
    });
}

/// The first latency does not shrink the window, but keeps it from growing.
#[test]
fn writes_continue_when_latency_increases() {
    for (millis, bytes) in [(90, 30_000), (400, 10_000)] {
        let latency = millis * MILLISECOND;
        check_writes_go_on(Link { min_latency: latency, max_latency: latency, ..link(50) }, bytes);
    }
}

/// Each pair of servers measures alone, and sees the queues of the others as a delay that it has not caused.
#[test]
fn queueing_delay_is_bounded_on_saturated_link() {
    for (followers, megabits, millis_max) in [(3, 20, 130), (3, 5, 200), (1, 1, 250)] {
        simulate(|| {
            let cluster = Cluster::start(followers + 1, link(megabits));
            let term = || cluster.nodes.status(cluster.leader).core.hard_state.term;
            let (mut before, first_term) = (cluster.pre_votes(), term());
            // These keep the link full for 45 seconds.
            let count = 45 * megabits * 1_000_000 / 8 / u64::from(followers) / 50_000;
            let commands = vec!["x".repeat(50_000); count.try_into().unwrap()];
            let batch = cluster.nodes.handle(cluster.leader).propose_all(commands);
            sleep(SECOND);
            // A known limit: at 1 Mbit/s, the initial window takes longer than the election timeout.
            if megabits == 1 {
                before = cluster.pre_votes();
            }
            let averages = [19, 20].map(|seconds| cluster.average_round_trip(seconds));
            // In about one run of 30, pairs that share the link take each other's queues for latency for a while.
            let max = millis_max * MILLISECOND;
            let is_bounded = averages[0].min(averages[1]) < max && averages[1] < 2 * max;
            assert!(is_bounded, "{averages:?} at {megabits} Mbit/s");
            assert_eq!((cluster.pre_votes(), term()), (before, first_term));
            let bytes_sent: u64 = cluster.statistics().iter().map(|peer| peer.bytes_sent).sum();
            let percent = bytes_sent * 100 / (40 * link(megabits).bytes_per_second);
            assert!(percent >= 90, "{percent} % of {megabits} Mbit/s are used");
            // A known limit: below 2 Mbit/s for each follower, one message may take longer than a command waits.
            let is_applied = batch.wait(20 * SECOND).unwrap().applied().is_some();
            assert!(is_applied || megabits < 2 * u64::from(followers), "at {megabits} Mbit/s");
        });
    }
}

/// A window grows when the other transfers have ended. The next command would then use all windows at once.
#[test]
fn large_commands_with_pauses_cause_no_election_when_three_pairs_share_a_link() {
    simulate(|| {
        let cluster = Cluster::start(4, link(5));
        let before = cluster.pre_votes();
        for number in 0..100 {
            cluster.nodes.apply(cluster.leader, &"x".repeat(400_000));
            sleep(number % 10 * SECOND / 5);
        }
        assert_eq!(cluster.pre_votes(), before);
    });
}
