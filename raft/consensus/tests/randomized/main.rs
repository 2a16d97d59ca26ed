//! A cluster under random faults, from a seed.
//!
//! A seed decides everything: how many nodes, how they are configured, and then, one step at a time, which
//! message arrives, late, twice or never, whose clock ticks, who crashes and loses what it had not written,
//! who starts again, which links are cut, who proposes and who reads, who joins, who leaves, and who is to
//! lead. It also decides the order of the calls that `docs/design.md` leaves to the driver: how many writes
//! and entries are finished together, how late and how often they are reported, and in which order the parts
//! of a `Ready` are handled. `drivers.rs` has the ways to drive a node, which stay in use after the faults
//! have ended. `restarts.rs` has the ways in which a node takes snapshots and starts again. After each step
//! the invariants of `oracle.rs`, `memberships.rs` and of the clients are checked across all nodes. Each call
//! to a node is also compared with `specification/`, and checked against the limits in `limits.rs`. Then the
//! fault phase ends, and the cluster must come to rest: with a leader, equal logs, and nothing left to say
//! but heartbeats.
//!
//! `QUORATE_SEEDS` says how many seeds to try; `QUORATE_SEED` is the first. Alone, it replays one.
//! `QUORATE_PROFILE` makes all of them of one kind (`profile.rs`). With `QUORATE_TRACE` set, every step is
//! printed.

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
/// Seeds that are played side by side, on as many threads as there are cores.
const BATCH: usize = 64;

/// Plays one seed; the world as it is afterwards.
fn play(seed: u64) -> World {
    let mut world = World::from_seed(seed);
    (0..STEPS).for_each(|_| world.fault_step());
    world.calm_down();
    world
}

/// What plays a seed again.
fn command(seed: u64) -> String {
    let pinned = profile::pinned().map(|name| format!("QUORATE_PROFILE={name} ")).unwrap_or_default();
    format!("QUORATE_SEED={seed} {pinned}cargo test -p quorate-consensus --test randomized random_schedules")
}

/// Plays these seeds; how often each thing happened.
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
    // A few seeds, or those of one kind, need not meet everything.
    if seeds.len() as u64 >= SEEDS && profile::pinned().is_none() {
        assert_eq!(counts.missing(), [""; 0], "this never happened: nothing is known of it");
    }
}

#[test]
fn same_seed_gives_the_same_trace() {
    for seed in [1, 2, 3, 77] {
        assert_eq!(play(seed).trace(), play(seed).trace(), "seed {seed}");
    }
    assert_ne!(play(1).trace(), play(2).trace(), "the trace depends on the seed");
}
