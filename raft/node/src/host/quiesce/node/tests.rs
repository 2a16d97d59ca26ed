//! Tests for groups that quiesce and wake up, in simulated time.

mod servers;

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _};
use rand_pcg::Pcg64;

use self::servers::{ELECTION_TICKS, Servers};
use super::Quiescence;
use crate::{
    Consistency, Options, Outcome, RejectionReason,
    consensus::{ChangeStep, ConfChange, Config, MemStorage, NodeId, StateRole},
    main_loop::{
        handle_ready,
        tests::{Bench, TICK},
    },
};

const DEFAULT: fn(&mut Config) = |_| {};
const WITH_LEASES: fn(&mut Config) = |config| config.lease_reads = true;

/// Returns a quiesced group and its leader.
fn quiesced(config: fn(&mut Config)) -> (Servers, usize) {
    let mut servers = Servers::new(config);
    servers.until_quiesced();
    let leader = servers.leader().unwrap();
    (servers, leader)
}

fn others(leader: usize) -> [usize; 2] {
    [(leader + 1) % 3, (leader + 2) % 3]
}

#[test]
fn idle_group_quiesces_and_stays_quiesced() {
    let (mut servers, leader) = quiesced(DEFAULT);
    let ticks = servers.ticks();
    servers.pass(1000);
    assert_eq!(servers.ticks(), ticks, "quiesced nodes get no ticks");
    assert!((0..3).all(
        |server| servers.is_quiesced(server) && servers.process(server).bench.handle.status().is_quiesced
    ));
    assert_eq!(servers.leader(), Some(leader));
}

#[test]
fn command_wakes_the_group_and_is_applied_without_delay() {
    let (mut servers, leader) = quiesced(DEFAULT);
    for (round, server) in [leader, others(leader)[0]].into_iter().enumerate() {
        let mut ticket = servers.propose(server, "a");
        servers.pass(1);
        assert!(matches!(ticket.try_take(), Some(Outcome::Applied(count)) if count == round + 1));
        servers.pass(1);
        assert!((0..3).all(|server| !servers.is_quiesced(server)));
        let timeout = servers.until_quiesced();
        assert!((ELECTION_TICKS..2 * ELECTION_TICKS).contains(&timeout), "{timeout}");
    }
    assert_eq!(servers.leader(), Some(leader));
}

#[test]
fn local_query_does_not_wake_the_group_but_a_linearizable_one_does() {
    let (mut servers, leader) = quiesced(DEFAULT);
    for server in 0..3 {
        let mut ticket = servers.query(server, Consistency::Local);
        servers.pass(1);
        assert!(matches!(ticket.try_take(), Some(Outcome::Applied(_))));
        assert!((0..3).all(|server| servers.is_quiesced(server)));
    }
    let mut ticket = servers.query(leader, Consistency::Linearizable);
    servers.pass(2);
    assert!(matches!(ticket.try_take(), Some(Outcome::Applied(_))));
    assert!((0..3).all(|server| !servers.is_quiesced(server)), "the followers were asked");
}

#[test]
fn leader_with_guard_stays_awake() {
    let (mut servers, leader) = quiesced(DEFAULT);
    drop(servers.process(leader).bench.handle.leadership());
    servers.pass(100);
    assert!((0..3).all(|server| !servers.is_quiesced(server)));
    assert!(servers.process(leader).driver().status().guard.is_some());
}

#[test]
fn leader_stays_awake_for_a_silent_learner_unless_its_server_is_dead() {
    let (mut servers, leader) = quiesced(DEFAULT);
    let learner = others(leader)[0];
    let demotion = ConfChange::single(ChangeStep::AddLearner(NodeId(learner as u64 + 1)));
    servers.starts_late = Some(learner);
    drop(servers.process(leader).bench.handle.change_membership(demotion));
    for _ in 0..100 {
        servers.pass(1);
        assert!(!servers.is_quiesced(leader));
    }
    servers.kill(learner);
    servers.until_quiesced();
}

/// When a server dies, many groups lose their leaders at once, and the slowest election determines the
/// recovery time. No group may therefore waste another election timeout on a split vote.
#[test]
fn quiesced_group_recovers_quickly_after_leader_dies() {
    for seed in 0..100 {
        let mut servers = Servers::with_seed(DEFAULT, seed);
        servers.until_quiesced();
        let leader = servers.leader().unwrap();
        servers.kill(leader);
        let ticks = servers.apply("after it");
        assert!(2 * ticks <= 5 * ELECTION_TICKS, "seed {seed}: {ticks} ticks");
        servers.until_quiesced();
        // The server comes back and receives the entries that it missed.
        servers.start(leader);
        let has_all = |servers: &Servers| servers.process(leader).driver().raw.applied().0 > 2;
        servers.until("the server catches up", has_all);
        servers.until_quiesced();
    }
}

#[test]
fn campaign_during_tick_catch_up_gets_a_full_election_timeout() {
    let open = || {
        let storage = MemStorage::with_voters([1, 2, 3].map(NodeId));
        let options = Options { tick: TICK, ..Options::default() };
        Bench::open(Config::new(NodeId(1)), &options, storage, Duration::ZERO, 1)
    };
    let ticks_until_it_stands = |bench: &mut Bench| {
        let driver = &mut bench.node_mut().driver;
        handle_ready(driver, false).unwrap();
        driver.messages(Duration::ZERO).clear();
        (1..100).find(|_| {
            driver.raw.tick();
            handle_ready(driver, false).unwrap();
            !driver.messages(Duration::ZERO).is_empty()
        })
    };
    let (mut awake, mut woken) = (open(), open());
    let (first, second) = (ticks_until_it_stands(&mut awake).unwrap(), ticks_until_it_stands(&mut awake));

    // `woken` has the same election timeouts as `awake`, and quiesces one tick before the first expires.
    let driver = &mut woken.node_mut().driver;
    (1..first).for_each(|_| driver.raw.tick());
    let mut quiescence = Quiescence { quiesced_since: Some((Duration::ZERO, 0)), ..Quiescence::default() };
    quiescence.catch_up(driver, 1_000 * TICK);
    assert_eq!(ticks_until_it_stands(&mut woken), second);
}

#[test]
fn quiesced_leader_steps_down_when_followers_die() {
    let (mut servers, leader) = quiesced(DEFAULT);
    others(leader).into_iter().for_each(|server| servers.kill(server));
    servers.until("the leader steps down", |servers| servers.leader().is_none());
    servers.pass(100);
    assert!(!servers.is_quiesced(leader), "the node keeps looking for its peers");
}

#[test]
fn quickly_restarted_server_wakes_the_group_and_learns_the_leader() {
    for server in 0..3 {
        let (mut servers, _) = quiesced(DEFAULT);
        servers.start(server);
        let knows_leader = |servers: &Servers| servers.process(server).driver().raw.leader().is_some();
        let ticks = servers.until("the server knows the leader", knows_leader);
        assert!(ticks <= 2 * ELECTION_TICKS + 2, "{ticks} ticks");
        servers.apply("more");
        servers.until_quiesced();
    }
}

#[test]
fn follower_cut_off_from_a_live_quiesced_leader_does_not_depose_it() {
    let (mut servers, leader) = quiesced(DEFAULT);
    let [deaf, hearing] = others(leader);
    servers.cuts = vec![(leader, deaf), (deaf, leader)];
    servers.pass(300);
    assert_eq!(servers.leader(), Some(leader));
    assert_eq!(servers.process(hearing).driver().raw.leader(), Some(NodeId(leader as u64 + 1)));
    servers.cuts.clear();
    servers.until_quiesced();
}

#[test]
fn quiescing_expires_the_lease() {
    let mut servers = Servers::new(WITH_LEASES);
    let leader_is_quiesced =
        |servers: &Servers| servers.leader().is_some_and(|leader| servers.is_quiesced(leader));
    servers.until("the leader quiesces", leader_is_quiesced);
    let mut ticket = servers.query(servers.leader().unwrap(), Consistency::Lease);
    servers.step();
    assert!(ticket.try_take().is_none(), "no follower can have responded yet");
    servers.pass(1);
    assert!(matches!(ticket.try_take(), Some(Outcome::Applied(_))));
}

#[test]
fn deposed_quiesced_leader_serves_no_stale_lease_read() {
    let (mut servers, leader) = quiesced(WITH_LEASES);
    let mut ticket = servers.query(leader, Consistency::Lease);
    servers.pass(1);
    assert!(matches!(ticket.try_take(), Some(Outcome::Applied(_))), "a quorum confirms the read");
    servers.until_quiesced();
    let [one, other] = others(leader);
    servers.cuts = vec![(leader, one), (leader, other), (one, leader), (other, leader)];
    let mut ticket = servers.query(leader, Consistency::Lease);
    servers.apply("later");
    assert!(!matches!(ticket.try_take(), Some(Outcome::Applied(lines)) if lines.is_empty()), "stale read");
}

/// After any sequence of faults, commands are applied again and the group quiesces again. No lease read ever
/// misses a command that was acknowledged before the read.
#[test]
fn groups_wake_up_and_quiesce_under_random_faults() {
    for seed in 0..20 {
        let mut random = Pcg64::seed_from_u64(seed);
        let mut servers = Servers::new(if seed % 2 == 0 { WITH_LEASES } else { DEFAULT });
        let (mut acknowledged, mut commands, mut reads) = (0, Vec::new(), Vec::new());
        for _ in 0..40 {
            let server = random.random_range(0..3);
            match random.random_range(0..10) {
                0 => servers.start(server),
                1 => servers.kill(server),
                2 => servers.paused.push(server),
                3 | 4 => servers.cuts.push((server, random.random_range(0..3))),
                5 => servers.cuts.clear(),
                6 => servers.paused.clear(),
                _ if servers.processes[server].is_some() => {
                    commands.push(servers.propose(server, "a"));
                    reads.push((
                        acknowledged,
                        servers.query(random_alive(&servers, &mut random), Consistency::Lease),
                    ));
                }
                _ => servers.start(server),
            }
            for _ in 0..random.random_range(0..40) {
                servers.pass(1);
                let applied = |ticket: &mut crate::Ticket<usize>| match ticket.try_take() {
                    Some(Outcome::Applied(count)) => Some(count),
                    _ => None,
                };
                acknowledged = commands.iter_mut().filter_map(applied).fold(acknowledged, usize::max);
                for (before, ticket) in &mut reads {
                    if let Some(Outcome::Applied(lines)) = ticket.try_take() {
                        assert!(
                            lines.len() >= *before,
                            "seed {seed}: read {} lines, but {before} were acknowledged",
                            lines.len()
                        );
                    }
                }
            }
        }
        servers.cuts.clear();
        servers.paused.clear();
        for server in 0..3 {
            if servers.processes[server].is_none() {
                servers.start(server);
            }
        }
        servers.apply("after the faults");
        servers.until_quiesced();
    }
}

fn random_alive(servers: &Servers, random: &mut Pcg64) -> usize {
    loop {
        let server = random.random_range(0..3);
        if servers.processes[server].is_some() {
            return server;
        }
    }
}

#[test]
fn node_without_a_quorum_rejects_and_does_not_quiesce() {
    let (mut servers, leader) = quiesced(DEFAULT);
    others(leader).into_iter().for_each(|server| servers.kill(server));
    servers.pass(100);
    let mut ticket = servers.propose(leader, "in vain");
    servers.pass(1);
    let is_rejected = |outcome: &Outcome<usize>| matches!(outcome, Outcome::Rejected(rejection) if rejection.reason == RejectionReason::NoLeader);
    assert!(ticket.try_take().as_ref().is_some_and(is_rejected));
    assert_ne!(servers.process(leader).driver().raw.role(), StateRole::Leader);
}
