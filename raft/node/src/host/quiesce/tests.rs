//! Tests with failure detectors that exchange server heartbeats step by step.

use rand::{RngExt as _, SeedableRng as _};
use rand_pcg::Pcg64;

use super::*;

const BEAT: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_millis(500);
const GROUP: GroupId = GroupId(7);
const NOTICE: QuiesceNotice = QuiesceNotice { group: GROUP, term: Term(3), last: LogIndex(9) };

/// Servers 1 to 3, all of which know each other.
struct Servers {
    detectors: Vec<FailureDetector>,
    now: Duration,
    /// The signals delivered so far, each with the receiving server.
    signals: Vec<(u64, QuiesceSignal)>,
    /// (Sender, receiver) pairs that lose all server heartbeats.
    cuts: Vec<(u64, u64)>,
}

impl Servers {
    fn new() -> Self {
        let detectors =
            (1..=3).map(|boot_id| FailureDetector::new(boot_id, TIMEOUT, Duration::ZERO)).collect();
        let mut servers = Self { detectors, now: Duration::ZERO, signals: Vec::new(), cuts: Vec::new() };
        assert!((1..=3).all(|server| !servers.leader_quiesces(server)), "the peers' liveness is unknown");
        servers.turns(3);
        servers.signals.clear();
        servers
    }

    fn detector(&mut self, server: u64) -> &mut FailureDetector {
        &mut self.detectors[usize::try_from(server - 1).unwrap()]
    }

    /// Sends each server's heartbeats and delivers them, except over partitioned links.
    fn turn(&mut self) {
        self.now += BEAT;
        for from in 1..=3 {
            let (now, mut signals) = (self.now, QuiesceSignals::new());
            let heartbeats = self.detector(from).tick(now, &mut signals);
            self.note(from, &signals);
            for (to, heartbeat) in heartbeats {
                if !self.cuts.contains(&(from, to.0)) {
                    self.deliver(from, to.0, &heartbeat);
                }
            }
        }
    }

    fn turns(&mut self, count: usize) {
        (0..count).for_each(|_| self.turn());
    }

    fn deliver(&mut self, from: u64, to: u64, heartbeat: &ServerHeartbeat) {
        let (now, mut signals) = (self.now, QuiesceSignals::new());
        self.detector(to).on_server_heartbeat(NodeId(from), heartbeat, now, &mut signals);
        self.note(to, &signals);
    }

    fn note(&mut self, server: u64, signals: &QuiesceSignals) {
        assert!(signals.iter().all(|(group, _)| *group == GROUP));
        self.signals.extend(signals.iter().map(|(_, call)| (server, *call)));
    }

    fn leader_quiesces(&mut self, server: u64) -> bool {
        let members: Vec<_> =
            (1..=3).filter(|other| *other != server).map(|other| (NodeId(other), true)).collect();
        self.detector(server).may_leader_quiesce(NOTICE, &members, None)
    }

    /// Creates servers where the leader on server 1 is quiesced, and so are the followers on servers 2 and 3.
    fn quiesced() -> Self {
        let mut servers = Self::new();
        assert!(servers.leader_quiesces(1));
        servers.turn();
        assert_eq!(servers.take_signals(), [(2, QuiesceSignal::MayQuiesce), (3, QuiesceSignal::MayQuiesce)]);
        assert!(servers.detector(2).may_follower_quiesce(NodeId(1), NOTICE));
        assert!(servers.detector(3).may_follower_quiesce(NodeId(1), NOTICE));
        servers.turns(100);
        assert_eq!(servers.take_signals(), [], "nothing happens");
        servers
    }

    fn take_signals(&mut self) -> Vec<(u64, QuiesceSignal)> {
        let mut signals = std::mem::take(&mut self.signals);
        signals.sort_by_key(|(server, _)| *server);
        signals.dedup();
        signals
    }

    /// Returns the servers whose nodes were woken.
    fn woken(&mut self) -> Vec<u64> {
        let signals = self.take_signals().into_iter();
        signals.filter(|(_, call)| *call == QuiesceSignal::WakeUp).map(|(server, _)| server).collect()
    }

    /// Replaces the process of a server with a new one.
    fn restart(&mut self, server: u64) {
        let boot_id = 100 + server;
        *self.detector(server) = FailureDetector::new(boot_id, TIMEOUT, self.now);
        // The nodes of the new process start without a known leader.
        let others = (1..=3).filter(|other| *other != server).map(NodeId);
        self.detector(server).on_silence(GROUP, None, None, others);
    }
}

#[test]
fn follower_quiesces_only_if_its_term_and_log_match_the_leaders() {
    let mut servers = Servers::new();
    assert!(!servers.detector(2).may_follower_quiesce(NodeId(1), NOTICE), "the leader is awake");
    assert!(servers.leader_quiesces(1));
    servers.turn();
    let detector = servers.detector(2);
    assert!(!detector.may_follower_quiesce(NodeId(1), QuiesceNotice { last: LogIndex(8), ..NOTICE }));
    assert!(!detector.may_follower_quiesce(NodeId(1), QuiesceNotice { term: Term(4), ..NOTICE }));
    assert!(!detector.may_follower_quiesce(NodeId(3), NOTICE), "it follows another leader");
    assert!(detector.may_follower_quiesce(NodeId(1), NOTICE));
}

#[test]
fn followers_wake_up_when_their_leader_does_or_stops() {
    let mut servers = Servers::quiesced();
    servers.detector(1).wake_up(GROUP);
    servers.turn();
    assert_eq!(servers.woken(), [2, 3]);
    assert!(!servers.detector(2).may_follower_quiesce(NodeId(1), NOTICE), "the quiesce notice was revoked");
    let mut servers = Servers::quiesced();
    servers.detector(1).leave(GROUP);
    servers.turn();
    assert_eq!(servers.woken(), [2, 3]);
}

#[test]
fn server_failure_and_recovery_wake_the_dependent_nodes() {
    let mut servers = Servers::quiesced();
    servers.cuts = vec![(1, 2), (1, 3)];
    servers.turns(9);
    assert_eq!(servers.woken(), [0; 0], "not yet");
    servers.turns(2);
    assert_eq!(servers.woken(), [2, 3], "the leader on server 1 still hears its followers");
    assert_eq!(
        servers.detector(2).on_silence(GROUP, Some(NodeId(1)), None, [].into_iter()),
        SilenceAction::LeaderIsDead
    );
    servers.detector(2).wake_up(GROUP);

    let mut servers = Servers::quiesced();
    servers.cuts = vec![(3, 1), (3, 2)];
    servers.turns(11);
    assert_eq!(servers.woken(), [1], "the other follower does not rely on server 3");
    // The leader continues without this server, and quiesces again.
    servers.detector(1).wake_up(GROUP);
    let members = [(NodeId(2), true), (NodeId(3), true)];
    assert!(!servers.detector(1).may_leader_quiesce(NOTICE, &members, None));
    assert!(servers.detector(1).may_leader_quiesce(NOTICE, &[(NodeId(2), true), (NodeId(3), false)], None));
    servers.turns(100);
    assert_eq!(servers.woken(), [0; 0], "server 3 stays dead");
    servers.cuts.clear();
    servers.turn();
    assert_eq!(servers.woken(), [1]);
}

#[test]
fn quick_restart_of_a_server_is_treated_as_a_failure() {
    let mut servers = Servers::quiesced();
    servers.restart(1);
    servers.turn();
    assert_eq!(servers.woken(), [2, 3]);
    let mut servers = Servers::quiesced();
    servers.restart(3);
    servers.turn();
    assert_eq!(servers.woken(), [1, 2], "the new process reported that it knows no leader");
}

#[test]
fn missed_server_heartbeat_wakes_the_receivers_nodes() {
    let mut servers = Servers::quiesced();
    servers.cuts = vec![(1, 2)];
    servers.detector(1).wake_up(GROUP);
    servers.turn();
    assert_eq!(servers.woken(), [3], "server 2 missed the update");
    servers.cuts.clear();
    servers.turn();
    assert_eq!(servers.woken(), [2]);
}

#[test]
fn stale_or_duplicate_heartbeat_is_ignored() {
    let mut servers = Servers::new();
    assert!(servers.leader_quiesces(1));
    let now = servers.now + BEAT;
    let heartbeats = servers.detector(1).tick(now, &mut QuiesceSignals::new());
    let (to, notice) = heartbeats[0].clone();
    servers.deliver(1, to.0, &notice);
    servers.detector(1).wake_up(GROUP);
    servers.turn();
    servers.take_signals();
    servers.deliver(1, to.0, &notice);
    assert_eq!(servers.take_signals(), []);
    assert!(!servers.detector(to.0).may_follower_quiesce(NodeId(1), NOTICE));
}

#[test]
fn server_heartbeat_with_extreme_numbers_is_handled() {
    let mut servers = Servers::quiesced();
    for (boot_id, number) in [(1, u64::MAX), (1, 0), (9, u64::MAX), (9, 0), (1, 1)] {
        servers.deliver(1, 2, &ServerHeartbeat { boot_id, number, ..ServerHeartbeat::default() });
    }
    assert_eq!(servers.woken(), [2]);
}

#[test]
fn process_pause_wakes_all_its_nodes() {
    let mut servers = Servers::quiesced();
    servers.now += TIMEOUT;
    let now = servers.now;
    let mut signals = QuiesceSignals::new();
    servers.detector(1).tick(now, &mut signals);
    assert!(signals.contains(&(GROUP, QuiesceSignal::WakeUp)));
}

#[test]
fn follower_that_hears_nothing_wakes_its_leader() {
    let mut servers = Servers::quiesced();
    servers.detector(2).wake_up(GROUP);
    let members = || [1, 3].map(NodeId).into_iter();
    let at = |last| Some((Term(3), LogIndex(last)));
    assert_eq!(
        servers.detector(2).on_silence(GROUP, Some(NodeId(1)), at(9), members()),
        SilenceAction::Quiesce
    );
    servers.detector(2).wake_up(GROUP);
    assert_eq!(servers.detector(2).on_silence(GROUP, Some(NodeId(1)), at(8), members()), SilenceAction::Wait);
    servers.turn();
    assert_eq!(servers.woken(), [1]);
}

#[test]
fn leaderless_node_wakes_all_members() {
    let mut servers = Servers::quiesced();
    servers.detector(2).leave(GROUP);
    servers.turn();
    assert_eq!(servers.woken(), [0; 0], "the leader continues without the follower");
    servers.detector(2).on_silence(GROUP, None, None, [1, 3].map(NodeId).into_iter());
    servers.turn();
    assert_eq!(servers.woken(), [1, 3]);
}

#[test]
fn quiesce_notice_from_a_deposed_leader_is_ignored() {
    let mut servers = Servers::new();
    let newer = QuiesceNotice { term: Term(4), ..NOTICE };
    assert!(servers.detector(3).may_leader_quiesce(newer, &[(NodeId(1), true), (NodeId(2), true)], None));
    servers.turn();
    assert!(servers.detector(1).may_leader_quiesce(NOTICE, &[(NodeId(2), true), (NodeId(3), true)], None));
    servers.turn();
    assert!(!servers.detector(2).may_follower_quiesce(NodeId(1), NOTICE));
    assert!(servers.detector(2).may_follower_quiesce(NodeId(3), newer));
}

#[test]
fn notices_that_exceed_one_heartbeat_are_sent_with_the_next_ones() {
    let mut detector = FailureDetector::new(1, TIMEOUT, Duration::ZERO);
    let member = [(NodeId(2), false)];
    let groups = 1..=10_000;
    for group in groups.clone() {
        assert!(detector.may_leader_quiesce(
            QuiesceNotice { group: GroupId(group), ..NOTICE },
            &member,
            None
        ));
    }
    let mut told = Vec::new();
    for heartbeat in 1..=3 {
        // The first 100 groups have a new update in every server heartbeat.
        (1..=100).for_each(|group| detector.wake_up(GroupId(group)));
        let heartbeats = detector.tick(BEAT * heartbeat, &mut QuiesceSignals::new());
        told.extend(heartbeats[0].1.quiesced.iter().map(|notice| notice.group.0));
        told.extend(heartbeats[0].1.awake.iter().map(|group| group.0));
    }
    told.sort_unstable();
    told.dedup();
    assert!(told.into_iter().eq(groups));
}

/// No matter which server heartbeats are lost, no follower stays quiesced for long while its leader is awake.
#[test]
fn followers_of_an_awake_leader_wake_up_despite_lost_heartbeats() {
    for seed in 0..500 {
        let mut random = Pcg64::seed_from_u64(seed);
        let mut servers = Servers::new();
        // The leader is on server 1.
        let mut is_quiesced = [false; 3];
        for step in 0..200 {
            let is_storm = step < 150;
            servers.cuts.clear();
            let links = [(1, 2), (1, 3), (2, 1), (3, 1), (2, 3), (3, 2)];
            servers.cuts.extend(links.into_iter().filter(|_| is_storm && random.random_bool(0.1)));
            if is_storm && random.random_bool(0.3) {
                if is_quiesced[0] {
                    servers.detector(1).wake_up(GROUP);
                    is_quiesced[0] = false;
                } else {
                    is_quiesced[0] = servers.leader_quiesces(1);
                }
            }
            servers.turn();
            for (server, call) in servers.take_signals() {
                let own = &mut is_quiesced[usize::try_from(server - 1).unwrap()];
                if call == QuiesceSignal::WakeUp {
                    servers.detector(server).wake_up(GROUP);
                    *own = false;
                } else {
                    *own = servers.detector(server).may_follower_quiesce(NodeId(1), NOTICE);
                }
            }
        }
        assert!(is_quiesced[0] || !is_quiesced[1] && !is_quiesced[2], "seed {seed}: {is_quiesced:?}");
    }
}
