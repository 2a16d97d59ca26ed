//! Tests the simulated operating system.

#![expect(clippy::unwrap_used, reason = "a test should fail at once if an assumption is wrong")]

mod files;
mod network;
mod threads;

use std::time::Duration;

use quorate_simulated_os::os::{self, Config, Machine, Os};

const SECOND: Duration = Duration::from_secs(1);

/// Runs `main` with several seeds. It must return, and leave no thread behind.
fn check(main: impl Fn(Os)) {
    for seed in 0..10 {
        let outcome = os::run(Config::new(seed), &main);
        assert_eq!((outcome.result, outcome.leaked_threads), (Ok(()), Vec::new()), "seed {seed}");
    }
}

/// Adds the machine `m<number>` with the address `10.0.0.<number>`.
fn machine(os: &Os, number: u8) -> Machine {
    os.add_machine(&format!("m{number}"), [10, 0, 0, number].into())
}
