//! The memory that a replica needs while its group is quiesced. A server may have tens of thousands of them.

use std::{
    alloc::System,
    thread,
    time::{Duration, Instant},
};

use quorate_benches::{
    Failure,
    servers::{Logs, Servers},
};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// The groups that exist before the first measurement, so that it includes what a server needs for any group.
const FIRST: usize = 20;
const MORE: usize = 100;
/// Each group has a replica on each of three servers.
const REPLICAS: usize = 3;

/// The most heap memory that a quiesced replica may need, without the allocator's own data. These nodes run without a
/// `Server`, so each has its own registry of conditions and its own queue for the log.
const BYTES_MAX: usize = 9_400;

/// On a busy machine, buffers that all groups share may grow during a measurement. That only ever adds to the result.
const ATTEMPTS: usize = 5;

#[test]
fn a_sleeping_replica_needs_little_memory() {
    let mut measured = Vec::new();
    while measured.last().is_none_or(|each| *each > BYTES_MAX) {
        assert!(
            measured.len() < ATTEMPTS,
            "a quiesced replica needs {measured:?} bytes of heap memory, and not {BYTES_MAX}"
        );
        measured.push(bytes_of_one_replica().unwrap());
    }
    eprintln!("a quiesced replica needs {measured:?} bytes of heap memory");
}

fn bytes_of_one_replica() -> Result<usize, Failure> {
    let directory = tempfile::tempdir()?;
    let mut servers = Servers::start(directory.path())?;
    let before = allocated_when_quiesced(&mut servers, FIRST)?;
    let after = allocated_when_quiesced(&mut servers, FIRST + MORE)?;
    Ok((after - before) / (MORE * REPLICAS))
}

/// Adds groups until there are `groups`, and returns the allocated bytes when all of them are quiesced.
fn allocated_when_quiesced(servers: &mut Servers, groups: usize) -> Result<usize, Failure> {
    servers.add_groups(groups - servers.groups(), Logs::Shared)?;
    let begin = Instant::now();
    while servers.quiesced() < groups * REPLICAS {
        assert!(
            begin.elapsed() < Duration::from_secs(120),
            "only {} replicas are quiesced",
            servers.quiesced()
        );
        thread::sleep(Duration::from_millis(20));
    }
    let stats = ALLOCATOR.stats();
    Ok(stats.bytes_allocated - stats.bytes_deallocated)
}
