//! Checks the memory usage of a quiesced replica, of which a server may have tens of thousands. Also checks
//! that removing a group frees its replicas' memory.

#![expect(clippy::unwrap_used, reason = "the helpers of a test fail by a panic too")]

use std::{
    alloc::System,
    path::Path,
    sync::Mutex,
    thread,
    time::{Duration, Instant},
};

use quorate::{Replicated, Server, client::LocalGroup, logging};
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

/// The most heap memory that a quiesced replica may need, without the allocator's own data. It needs about 13,500 bytes,
/// and runs differ by a few hundred. Most of the bytes are for these parts:
///
/// - 3,500: the `RunningNode`, which contains the core, the driver and the main loop;
/// - 1,800: the applier, the queue for the thread that writes the log, and how the workers report;
/// - 1,200: what the node shares with its handles, and the smaller parts of the driver;
/// - 1,100: the server's `ReplicaSlot`, its conditions, and what the watchdog knows about it;
/// - 1,200: the group in the log's index and in the placement table, and its initial state;
/// - 700: the `LocalGroup` that the program holds, with its session and its reads;
/// - 3,000: many small allocations, such as the first entries, and the growth of buffers that all groups
///   share.
const BYTES_MAX: usize = 13_800;

const TIMEOUT: Duration = Duration::from_secs(120);

/// The number of groups that each round creates and removes.
const GROUPS_PER_ROUND: usize = 50;
const ROUNDS: usize = 5;

/// The most heap memory that a removed replica may leave behind. It leaves about 500 bytes.
const REMOVED_BYTES_MAX: usize = 1_500;

/// The allocator counts for the whole process, so only one test may run at a time.
static MEASURING: Mutex<()> = Mutex::new(());

#[derive(Clone, Serialize, Deserialize)]
struct Empty;

impl Replicated for Empty {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) {}

    fn query(&self, (): ()) {}
}

#[test]
fn quiesced_replica_needs_little_memory() {
    let _measuring = MEASURING.lock();
    let directory = tempfile::tempdir().unwrap();
    let servers = start_servers(directory.path());

    let mut replicas: Vec<LocalGroup<Empty>> = Vec::with_capacity((FIRST + MORE) * REPLICAS);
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

#[test]
fn removed_groups_return_their_memory() {
    let _measuring = MEASURING.lock();
    let directory = tempfile::tempdir().unwrap();
    let servers = start_servers(directory.path());
    let mut growths = Vec::new();
    let mut before = allocated();
    for round in 0..ROUNDS {
        create_and_remove_groups(&servers, round);
        let after = allocated();
        growths.push(after.saturating_sub(before) / (GROUPS_PER_ROUND * REPLICAS));
        before = after;
    }
    eprintln!("in each round, a removed replica has left so many bytes of heap memory: {growths:?}");
    // A leak shows in every round, whereas buffers that all groups share grow in up to three of them.
    growths.sort_unstable();
    let leaked = growths[1];
    assert!(leaked <= REMOVED_BYTES_MAX, "{leaked} is more than {REMOVED_BYTES_MAX}");
}

fn create_and_remove_groups(servers: &[Server<Empty>], round: usize) {
    let names: Vec<_> = (0..GROUPS_PER_ROUND).map(|number| format!("{round}-{number}")).collect();
    let mut replicas = Vec::new();
    for server in servers {
        let groups = server.group(&names[0]).and(&names[1..]).timeout(TIMEOUT);
        replicas.extend(groups.start_all(|_| Empty).unwrap());
    }
    let calls: Vec<_> = replicas.iter().map(|it| it.with_timeout(TIMEOUT).call_async(())).collect();
    for mut call in calls {
        call.wait(TIMEOUT).unwrap();
    }
    let admin = servers[0].admin();
    for name in &names {
        admin.group(name).remove().wait(TIMEOUT).unwrap();
    }
    let begin = Instant::now();
    while replicas.iter().any(|replica| replica.status().is_some()) {
        assert!(begin.elapsed() < TIMEOUT, "not all replicas have stopped");
        thread::sleep(Duration::from_millis(20));
    }
    drop(replicas);
    // The servers delete the data of the replicas in the background.
    thread::sleep(Duration::from_millis(300));
}

fn start_servers(directory: &Path) -> [Server<Empty>; REPLICAS] {
    let open = |name| {
        let builder = Server::builder(directory.join(name)).listen("127.0.0.1:0").timeout(TIMEOUT);
        // With the default tick, so many elections at once would time out again and again on a busy machine.
        builder.logger(logging::discard()).configure(|config| config.node.tick = Duration::from_millis(200))
    };
    // A server accepts others only if it is configured with `join`.
    let address = open("1").start(Empty).unwrap().address().unwrap();
    let first = open("1").join(address).start(Empty).unwrap();
    let [second, third] =
        ["2", "3"].map(|name| open(name).join(first.server_status().address.unwrap()).start(Empty).unwrap());
    // Otherwise the result would vary with the moment at which the joins end.
    for server in ["n2", "n3"] {
        first.admin().promote(server).wait(TIMEOUT).unwrap();
    }
    [first, second, third]
}

/// Waits until all replicas are quiesced, and returns the allocated bytes.
fn allocated_when_quiesced(replicas: &[LocalGroup<Empty>]) -> usize {
    let begin = Instant::now();
    while !replicas.iter().all(|replica| replica.status().is_some_and(|status| status.is_quiesced)) {
        assert!(begin.elapsed() < TIMEOUT, "not all replicas are quiesced");
        thread::sleep(Duration::from_millis(20));
    }
    allocated()
}

fn allocated() -> usize {
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated - stats.bytes_deallocated
}
