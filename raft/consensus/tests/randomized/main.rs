//! Runs a cluster under seeded random faults.
//!
//! The seed determines the cluster's size and configuration, and then each step: message delivery (including
//! delay, duplication and loss), clock ticks, crashes that lose unwritten data, restarts, partitions,
//! proposals, reads, membership changes and leadership transfers. It also makes the choices that
//! `docs/design.md` leaves to the driver: how writes and applies are batched, how late and how often they are
//! reported, and the order in which the parts of a `Ready` are handled. `drivers.rs` defines the driver
//! behaviors, which remain in use after the faults stop. `restarts.rs` defines how nodes take snapshots and
//! restart.
//!
//! After each step, the invariants in `oracle.rs`, `memberships.rs` and the clients are checked across all
//! nodes. Each call to a node is also compared with `specification/` and checked against `limits.rs`. After
//! the fault phase, the cluster must converge: it has a leader and identical logs, and sends only heartbeats.
//!
//! `QUORATE_SEEDS` sets the number of seeds, and `QUORATE_SEED` the first one. Set only `QUORATE_SEED` to
//! replay a single seed. `QUORATE_PROFILE` forces one profile for all seeds (see `profile.rs`).
//! `QUORATE_TRACE` prints every step.

#![expect(
    clippy::panic,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "in a test a broken premise must stop it"
)]

mod clients;
mod clocks;
mod counts;
mod drivers;
mod fault_phase;
mod leader_transfers;
mod limits;
mod liveness_phase;
mod membership_changes;
mod memberships;
mod oracle;
mod profile;
mod reads;
mod restarts;
mod specification;
mod stray_messages;
mod world;

use std::{panic::resume_unwind, thread};

use counts::Counts;
use harness::replay;
use world::World;

const STEPS: u32 = 12_000;
const SEEDS: u64 = 200;
/// The number of seeds per batch. A batch runs in parallel, with one thread per core.
const BATCH: usize = 64;

/// Runs one seed and returns the final state.
fn play(seed: u64) -> World {
    let mut world = World::from_seed(seed);
    (0..STEPS).for_each(|_| world.fault_step());
    world.calm_down();
    world
}

/// Returns the command that replays a seed.
fn command(seed: u64) -> String {
    let pinned = profile::pinned().map(|name| format!("QUORATE_PROFILE={name} ")).unwrap_or_default();
    format!("QUORATE_SEED={seed} {pinned}cargo test -p quorate-consensus --test randomized random_schedules")
}

/// Runs `seeds` and returns their combined coverage counters.
fn play_batch(seeds: &[u64]) -> Counts {
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let play_part = |seeds: &[u64]| {
        let mut counts = Counts::default();
        for seed in seeds {
            counts.add(&replay::or_print_replay(|| command(*seed), || play(*seed)).counts);
        }
        counts
    };
    let mut counts = Counts::default();
    thread::scope(|scope| {
        let parts = seeds.chunks(seeds.len().div_ceil(threads));
        let parts: Vec<_> = parts.map(|part| scope.spawn(move || play_part(part))).collect();
        for part in parts {
            counts.add(&part.join().unwrap_or_else(|failure| resume_unwind(failure)));
        }
    });
    counts
}

#[test]
fn random_schedules_keep_all_invariants_and_converge() {
    let seeds: Vec<_> = replay::seeds(SEEDS).collect();
    let mut counts = Counts::default();
    seeds.chunks(BATCH).for_each(|batch| counts.add(&play_batch(batch)));
    println!("{counts}");
    // A short run or a single profile need not cover every event.
    if seeds.len() as u64 >= SEEDS && profile::pinned().is_none() {
        assert_eq!(counts.missing(), [""; 0], "these events were never exercised");
    }
}

#[test]
fn same_seed_gives_the_same_trace() {
    for seed in [1, 2, 3, 77] {
        assert_eq!(play(seed).trace(), play(seed).trace(), "seed {seed}");
    }
    assert_ne!(play(1).trace(), play(2).trace(), "the trace depends on the seed");
}
