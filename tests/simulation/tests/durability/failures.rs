//! Simulates I/O errors, full disks, and short reads and writes.

use quorate_simulator::disk::{Fault, Operation};

use crate::sweep::{actions, at_each, is_replay, node, operations, seeds};

/// Injects `fault` into each operation in turn. The log must report the error or recover from it, without
/// losing data.
fn fail_at_every_operation(test: &str, fault: Fault, usual_seeds: u64) {
    let mut reported = 0;
    for seed in seeds(usual_seeds) {
        let actions = actions(seed);
        at_each(test, seed, operations(seed, &actions), |operation| {
            let mut node = node(seed);
            node.files.fail_at(operation, fault);
            if node.run(&actions).is_err() {
                reported += 1;
                node.try_to_vote();
            }
            node.files.stop_failing();
            if operation % 3 == 0 {
                node.close();
            } else if operation % 3 == 1 {
                node.kill();
            } else {
                node.files.restart();
                node.close();
            }
            node.open().expect("a log opens when the device works again");
            node.go_on(seed ^ operation);
        });
    }
    assert!(is_replay() || reported > 0, "{fault:?} was never reported");
}

#[test]
fn failing_device_at_every_operation_loses_nothing() {
    fail_at_every_operation("failing_device", Fault::IoError, 6);
}

#[test]
fn full_disk_at_every_operation_loses_nothing() {
    fail_at_every_operation("full_disk", Fault::NoSpace, 4);
}

#[test]
fn signal_at_every_operation_loses_nothing() {
    fail_at_every_operation("signal", Fault::Interrupted, 4);
}

/// Excludes failed fsyncs, which leave the log in an unknown state.
#[test]
fn full_disk_rejects_a_write_and_accepts_it_later_without_a_restart() {
    let mut rejections = 0;
    for seed in seeds(30) {
        let actions = actions(seed);
        at_each("full_disk_rejects", seed, 1, |_| {
            let mut node = node(seed);
            node.open().expect("nothing fails");
            rejections += node.run_on_full_disk(&actions, |node| {
                for operation in [Operation::Open, Operation::Write, Operation::Rename] {
                    node.files.fail_some(operation, Fault::NoSpace, 3);
                }
            });
            node.files.restart();
            node.close();
            node.open().expect("what was acknowledged on a full disk is there");
            node.go_on(seed);
        });
    }
    assert!(is_replay() || rejections > 100, "the disk was full only {rejections} times");
}

#[test]
fn small_disk_fills_up_and_recovers_when_space_is_freed() {
    let mut filled = 0;
    for seed in seeds(4) {
        let actions = actions(seed);
        // Here, the numbers are sizes of the disk instead of operations.
        at_each("small_disk", seed, 60, |pages| {
            let mut node = node(seed);
            node.files.set_capacity(Some(pages * 4096));
            if node.run(&actions).is_err() {
                filled += 1;
                node.try_to_vote();
            }
            node.files.restart();
            node.close();
            node.files.set_capacity(None);
            node.open().expect("a log opens when there is room");
            node.go_on(seed ^ pages);
        });
    }
    assert!(is_replay() || filled > 0, "the disk was never full");
}

/// Operators often restart the process while its disk is still full.
#[test]
fn log_opens_on_a_full_disk_and_accepts_votes() {
    for seed in seeds(30) {
        let actions = actions(seed);
        at_each("log_opens_on_a_full_disk", seed, 1, |_| {
            let mut node = node(seed);
            node.run(&actions).expect("nothing fails");
            if seed % 2 == 0 {
                node.kill();
            } else {
                node.close();
            }
            node.files.set_capacity(Some(node.files.used_bytes()));
            node.open().expect("a log needs no room to open");
            node.try_to_vote();
            node.kill();
            node.files.set_capacity(None);
            node.open().expect("writes accepted on a full disk survive");
            node.go_on(seed);
        });
    }
}

#[test]
fn short_and_interrupted_calls_change_nothing() {
    for seed in seeds(20) {
        let actions = actions(seed);
        at_each("short_and_interrupted", seed, 1, |_| {
            let mut node = node(seed);
            for operation in [Operation::Read, Operation::Write] {
                node.files.fail_some(operation, Fault::Interrupted, 3);
                node.files.fail_each(operation, Fault::Short);
            }
            node.run(&actions).expect("short writes are resumed");
            node.close();
            node.open().expect("short reads are resumed");
            let statistics = node.files.statistics();
            assert!(statistics.injected(Fault::Short) > 100 && statistics.injected(Fault::Interrupted) > 50);
        });
    }
}
