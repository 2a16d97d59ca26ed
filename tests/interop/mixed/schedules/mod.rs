//! Seeded random schedules that combine all kinds of events.
//!
//! The seed determines each node's library and configuration, and then each step: message delivery (including
//! delay, duplication and loss), clock ticks, crashes, proposals, reads, membership changes and leadership
//! transfers. After each step, the harness checks that all nodes apply the same entries. Finally the faults
//! stop, and all nodes must converge.
//!
//! `QUORATE_SEEDS` sets the number of seeds. To reproduce a failure, set `QUORATE_SEED`. `QUORATE_TRACE`
//! prints every step.

mod fault_phase;
mod liveness_phase;

use fault_phase::Storm;
use harness::replay;

const STEPS: u32 = 1200;

/// The result of one seed.
#[derive(PartialEq, Eq, Debug)]
struct Outcome {
    history: Vec<String>,
    reads: usize,
}

fn play(seed: u64) -> Outcome {
    let mut storm = Storm::from_seed(seed);
    (0..STEPS).for_each(|_| storm.step());
    storm.calm_down();
    let cluster = &storm.cluster;
    Outcome { history: cluster.applied().history.clone(), reads: cluster.answered.len() }
}

#[test]
fn random_schedules_end_in_agreement() {
    let (mut commands, mut changes, mut reads) = (0, 0, 0);
    let seeds = replay::seeds(1000);
    for seed in seeds.clone() {
        let command = || format!("QUORATE_SEED={seed} cargo interop random_schedules");
        let outcome = replay::or_print_replay(command, || play(seed));
        let mentions = |word: &str| outcome.history.iter().filter(|line| line.contains(word)).count();
        commands += mentions(" command ");
        changes += mentions(" change ");
        reads += outcome.reads;
    }
    println!("{commands} commands and {changes} changes applied, {reads} reads answered");
    // If nothing happened in the schedules, the test would prove nothing.
    let count = seeds.count();
    assert!(count < 20 || (commands > 10 * count && changes > count && reads > 5 * count));
}

#[test]
fn same_seed_gives_same_outcome() {
    for seed in [1, 2, 3] {
        assert_eq!(play(seed), play(seed), "seed {seed}");
    }
    assert_ne!(play(1), play(2));
}
