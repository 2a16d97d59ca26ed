//! Tests a log that several groups share. Some groups are rarely written, so that the log has to copy them to
//! a new segment, and some are removed.

use std::path::Path;

use quorate::internals::inspect_in;
use quorate_simulator::disk::Fault;

use crate::{
    node::DIRECTORY,
    server::{GroupAction, Server, deeds},
    sweep::{after_power_failed, at_each, is_replay, seeds},
};

const GROUPS: usize = 4;
/// This is enough to fill several segments.
const DEEDS: usize = 90;

fn server(seed: u64) -> Server {
    Server::new(seed, GROUPS)
}

fn deeds_of(seed: u64) -> Vec<GroupAction> {
    deeds(seed, server(seed).latest(), DEEDS)
}

fn operations(seed: u64, deeds: &[GroupAction]) -> u64 {
    let mut server = server(seed);
    server.run(deeds).expect("nothing fails");
    server.close();
    server.files.statistics().operations()
}

#[test]
fn groups_keep_acknowledged_writes_without_faults() {
    let mut seen_cut = 0;
    for seed in seeds(40) {
        at_each("groups_keep_acknowledged", seed, 1, |_| {
            let mut server = server(seed);
            server.run(&deeds_of(seed)).expect("nothing fails");
            server.kill();
            let found = inspect_in(&server.files, Path::new(DIRECTORY)).unwrap();
            let first = found.segments[0].path.to_string_lossy().into_owned();
            seen_cut += u64::from(!first.ends_with("0001"));
            server.open().expect("a log opens after its process was killed");
            server.go_on(seed);
        });
    }
    println!("logs whose first segment has gone: {seen_cut}");
    assert!(is_replay() || seen_cut > 10, "{seen_cut}");
}

#[test]
fn crash_at_every_operation_keeps_all_groups_intact() {
    for seed in seeds(1) {
        let deeds = deeds_of(seed);
        at_each("crash_at_every_operation_keeps_all_groups", seed, operations(seed, &deeds), |operation| {
            let mut server = server(seed);
            server.files.fail_at(operation, Fault::Crash);
            // The last operations are those of closing the log, where errors are not reported.
            let _ = server.run(&deeds);
            server.close();
            assert!(server.files.is_down(), "operation {operation} is never reached");
            let outcomes = after_power_failed(&server.files, seed << 32 | operation << 8);
            // Only two of the five outcomes are tried, because the test with a single group tries all of
            // them.
            for (_, files) in outcomes.filter(|(outcome, _)| (outcome + operation) % 5 < 2) {
                let mut server = server.at(files);
                server.open().expect("a log that crashed opens");
                server.go_on(seed ^ operation);
            }
        });
    }
}

#[test]
fn failure_at_every_operation_keeps_all_groups_intact() {
    for seed in seeds(1) {
        let deeds = deeds_of(seed);
        at_each("failure_at_every_operation", seed, operations(seed, &deeds), |operation| {
            for fault in [Fault::IoError, Fault::NoSpace] {
                let mut server = server(seed);
                server.files.fail_at(operation, fault);
                let _ = server.run(&deeds);
                server.files.stop_failing();
                if operation % 2 == 0 {
                    server.kill();
                } else {
                    server.close();
                }
                server.open().expect("a log opens when the device works again");
                server.files.restart();
                server.close();
                server.open().expect("what was found is there to stay");
            }
        });
    }
}

/// The log is closed cleanly before it is corrupted.
#[test]
fn flipped_bit_is_rejected_or_harmless_for_every_group() {
    const STEP: u64 = 61;
    let (mut rejected, mut intact) = (0, 0);
    for seed in seeds(1) {
        let mut whole = server(seed);
        whole.run(&deeds_of(seed)).expect("nothing fails");
        whole.close();
        let files = whole.files.files();
        let sizes: Vec<_> =
            files.iter().map(|path| whole.files.contents(path).unwrap().len() as u64).collect();
        at_each("flipped_bit_is_rejected", seed, sizes.iter().sum::<u64>() / STEP, |number| {
            // Each seed samples different offsets.
            let (mut offset, mut file) = ((number - 1) * STEP + seed % STEP, 0);
            while offset >= sizes[file] {
                (offset, file) = (offset - sizes[file], file + 1);
            }
            let corrupt = whole.files.fork(number);
            corrupt.flip_bit(&files[file], offset, u8::try_from(number % 8).unwrap()).unwrap();
            // `open` compares each group with its model, which has a single state.
            match whole.at(corrupt).open() {
                Ok(()) => intact += 1,
                Err(_) => rejected += 1,
            }
        });
    }
    println!("rejected {rejected}, intact {intact}");
    assert!(is_replay() || (rejected > 30 && intact > 30), "rejected {rejected}, intact {intact}");
}
