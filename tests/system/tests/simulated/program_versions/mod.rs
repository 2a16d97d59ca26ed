//! Tests the guide's rolling upgrade example: three servers go through three application versions.

#![expect(unreachable_pub, reason = "the guide shows the three programs as a user would write them")]

mod clients;
mod lost_fields;
mod mixed;
mod new_fields;
mod switch;
mod version_1;
mod version_2;
mod version_3;

use std::{
    fmt::Debug,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use quorate::{Replicated, Server, ServerBuilder, server::ServerError};

use crate::support::*;

/// A server with any version of the program.
trait Program {
    fn version(&self) -> u32;
    fn state(&self) -> String;
    fn shut_down(&self);
    fn why_it_stops(&self) -> String;
}

impl<Points: Replicated + Debug> Program for Server<Points> {
    fn version(&self) -> u32 {
        self.state_version().unwrap()
    }

    fn state(&self) -> String {
        self.read(|state| format!("{state:?}")).unwrap()
    }

    fn shut_down(&self) {
        self.stop().unwrap();
    }

    fn why_it_stops(&self) -> String {
        eventually("it stops", || self.stop_reason()).to_string()
    }
}

/// Returns a builder that takes frequent snapshots, so that the version is also recovered from snapshots.
fn builder<Points: Replicated>(address: &str) -> ServerBuilder<Points> {
    server(address).configure(|config| config.node.compact_after_bytes = 2_000)
}

fn start_version_1(addresses: &[String; 3]) -> [Server<version_1::Points>; 3] {
    start(addresses.each_ref().map(|address| builder(address).cluster(addresses))).map(Result::unwrap)
}

fn restart(version: u32, address: &str) -> Result<Box<dyn Program>, ServerError> {
    Ok(match version {
        1 => Box::new(builder(address).start(version_1::Points::default())?),
        2 => Box::new(builder(address).start(version_2::Points::default())?),
        _ => Box::new(builder(address).start(version_3::Points::default())?),
    })
}

/// Buys something for 150 cents again and again. Returns how many points each time has brought.
fn buy(addresses: &[String; 3], is_over: &AtomicBool) -> Vec<u64> {
    let (client, mut points) = (client::<version_1::Points>(addresses), Vec::new());
    while !is_over.load(Ordering::Relaxed) {
        let balance = client.call(version_1::Command::Buy { cents: 150 }).unwrap();
        points.push(balance - points.iter().sum::<u64>());
        sleep(20 * MILLISECOND);
    }
    points
}

#[test]
fn rolling_upgrades_switch_versions_together_while_a_client_writes() {
    simulate(|| {
        let addresses = addresses();
        let mut servers = start_version_1(&addresses).map(|server| Box::new(server) as Box<dyn Program>);
        let client = client::<version_3::Points>(&addresses);
        let redeem = || client.call_async(version_3::Command::Redeem { points: 1 });
        let is_over = Arc::new(AtomicBool::new(false));
        let buyer = (addresses.clone(), Arc::clone(&is_over));
        let buying = spawn(move || buy(&buyer.0, &buyer.1));
        for (old, new) in [(1, 2), (2, 3)] {
            // The first two servers are rolled back once, before the last one has run the new program.
            for (at, program) in [(0, new), (1, new), (0, old), (1, old), (0, new), (1, new), (2, new)] {
                assert_eq!(servers[at].version(), old, "not all know version {new}");
                // In the end, the state shows that this has never taken effect.
                assert!(redeem().wait(100 * MILLISECOND).is_err());
                servers[at].shut_down();
                servers[at] = restart(program, &addresses[at]).unwrap();
                // A read waits until the server has caught up.
                servers[at].state();
            }
            wait_until("the new version has begun", || servers.iter().all(|it| it.version() == new));
        }
        is_over.store(true, Ordering::Relaxed);
        let (points, balance) = (buying(), redeem().wait(TIMEOUT).unwrap());

        // Both rounding rules were used, and the version never went back.
        assert!(points.contains(&1) && points.contains(&2) && points.is_sorted(), "{points:?}");
        assert_eq!(balance, points.iter().sum::<u64>() - 1);
        let state = format!("V3 {{ balance: {balance}, redeemed: 1 }}");
        servers.iter().for_each(|server| assert_eq!(server.state(), state));

        servers[0].shut_down();
        // The switch is in its snapshot, or still in its log.
        let error = restart(2, &addresses[0]).map_or_else(|it| it.to_string(), |it| it.why_it_stops());
        let expected = "version 3, but this application only supports up to version 2";
        assert!(error.contains(expected), "{error}");
    });
}

#[test]
fn replica_does_not_move_to_outdated_server() {
    simulate(|| {
        let (addresses, log) = (addresses::<4>(), Log::default());
        let builder = |address: &String| server(address).cluster(&addresses).logger(log.logger());
        let mut servers = start(addresses.each_ref().map(builder)).map(Result::unwrap);
        let points = |server: &Server<Words>| {
            server.group("points").on(&addresses[..3]).start(version_2::Points::default()).unwrap()
        };
        let groups = [0, 1, 2].map(|at| points(&servers[at]));
        let outdated = servers[3].group("points").start(version_1::Points::default()).unwrap();
        wait_until("version 2 has begun", || groups.iter().all(|group| group.state_version() == Some(2)));
        assert_eq!(groups[0].call(version_2::Command::Buy { cents: 150 }).unwrap(), 2);

        let mut moving = servers[0].admin().group("points").replica(&addresses[2]).move_to(&addresses[3]);
        let error = moving.wait(TIMEOUT).unwrap_err().to_string();
        assert!(error.contains("the application on n4 supports only up to version 1"), "{error}");
        assert!(outdated.status().is_none());

        // When a server is removed, its replica is reassigned without regard to application versions.
        let mut removal = servers[0].admin().remove(&addresses[2]);
        // The warning is due after ten seconds, at the next attempt.
        let is_logged = || log.count("supports only up to") > 0;
        becomes_true(10 * SECOND..13 * SECOND, "the log says why the group keeps its members", is_logged);
        assert_eq!(groups[0].call(version_2::Command::Buy { cents: 150 }).unwrap(), 4);
        drop(outdated);
        servers[3].stop().unwrap();
        servers[3] = builder(&addresses[3]).start(Words::default()).unwrap();
        let updated = points(&servers[3]);
        removal.wait(TIMEOUT).unwrap();
        assert!(updated.status().is_some());
        assert_eq!(updated.call(version_2::Command::Buy { cents: 150 }).unwrap(), 6);
    });
}

#[test]
fn version_gated_commands_do_not_block_others() {
    use version_3::Command::{Buy, Redeem};
    for count in [1, 1_100] {
        simulate(|| {
            let [address] = addresses();
            let old = server(&address).start(version_1::Points::default()).unwrap();
            let client = client::<version_3::Points>(&[&address]);
            let blocking = client.clone();
            let blocked = spawn(move || blocking.call(Redeem { points: 1 }));
            let pipelined: Vec<_> = (0..count).map(|_| client.call_async(Redeem { points: 1 })).collect();
            let others: Vec<_> = (0..2_500).map(|_| client.call_async(Buy { cents: 100 })).collect();
            for mut other in others {
                other.wait(TIMEOUT).unwrap();
            }
            old.stop().unwrap();
            let _new = server(&address).start(version_3::Points::default()).unwrap();
            blocked().unwrap();
            // These would now follow later commands, so even waiting again does not retry them.
            for mut command in pipelined {
                for _ in 0..2 {
                    assert!(matches!(command.wait(TIMEOUT), Err(quorate::CallError::Rejected(_))));
                }
            }
            assert_eq!(client.call(Buy { cents: 0 }), Ok(2_499));
        });
    }
}
