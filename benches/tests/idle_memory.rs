//! The memory that a replica needs while its group is quiesced. A server may have tens of thousands of them.

use std::{
    alloc::System,
    thread,
    time::{Duration, Instant},
};

use quorate::{Replicated, Server, client::Group, logging};
use serde::{Deserialize, Serialize};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// The groups that exist before the first measurement, so that it includes what a server needs for any group.
const FIRST: usize = 30;
/// On a busy machine, buffers that all groups share may grow. With so many groups, that adds little to each replica.
const MORE: usize = 170;
/// Each group has a replica on each of three servers.
const REPLICAS: usize = 3;

/// The most heap memory that a quiesced replica may need, without the allocator's own data. It needs about 11,700 bytes,
/// and runs differ by a few hundred. According to `heaptrack`, the bytes are for about these parts:
///
/// - 3,300: the `RunningNode`, which contains the core, the driver and the main loop;
/// - 1,600: the channels of the node, and its queue for the thread that writes the log;
/// - 1,300: what the node shares with its handles, and the smaller parts of the driver;
/// - 1,500: the server's `ReplicaSlot`, its conditions, and what the watchdog knows about it;
/// - 1,000: the group in the log's index and in the placement table;
/// - 400: the `Group` that the program holds, with its session;
/// - 3,000: many small allocations, such as the first entries, and the growth of buffers that all groups
///   share.
const BYTES_MAX: usize = 12_500;

const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Serialize, Deserialize)]
struct Empty;

impl Replicated for Empty {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {}
}

#[test]
fn a_quiesced_replica_needs_little_memory() {
    let directory = tempfile::tempdir().unwrap();
    let open = |name| {
        let builder = Server::open(directory.path().join(name)).listen("127.0.0.1:0").timeout(TIMEOUT);
        // With the default tick, so many elections at once would time out again and again on a busy machine.
        builder.logger(logging::discard()).configure(|config| config.node.tick = Duration::from_millis(200))
    };
    let first = open("1").start(Empty).unwrap();
    let [second, third] =
        ["2", "3"].map(|name| open(name).join(first.server_status().address).start(Empty).unwrap());
    // Otherwise the result would vary with the moment at which the joins end.
    for server in ["n2", "n3"] {
        first.admin().promote(server).wait(TIMEOUT).unwrap();
    }
    let servers = [first, second, third];

    let mut replicas: Vec<Group<Empty>> = Vec::with_capacity((FIRST + MORE) * REPLICAS);
    let [before, after] = [0..FIRST, FIRST..FIRST + MORE].map(|numbers| {
        for server in &servers {
            let groups = server.group(numbers.start.to_string()).timeout(TIMEOUT);
            let groups = groups.and(numbers.clone().skip(1).map(|number| number.to_string()));
            replicas.extend(groups.start_all(|_| Empty).unwrap());
        }
        allocated_when_quiesced(&replicas)
    });
    let bytes = (after - before) / (MORE * REPLICAS);
    eprintln!("a quiesced replica needs {bytes} bytes of heap memory");
    assert!(bytes <= BYTES_MAX, "that is more than {BYTES_MAX}");
}

/// Waits until all replicas are quiesced, and returns the allocated bytes.
fn allocated_when_quiesced(replicas: &[Group<Empty>]) -> usize {
    let begin = Instant::now();
    while !replicas.iter().all(|replica| replica.status().is_some_and(|status| status.is_quiesced)) {
        assert!(begin.elapsed() < TIMEOUT, "not all replicas are quiesced");
        thread::sleep(Duration::from_millis(20));
    }
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated - stats.bytes_deallocated
}
