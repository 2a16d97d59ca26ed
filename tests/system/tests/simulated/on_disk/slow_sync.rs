//! Tests which server leads if databases sync slowly.

use super::{background_sync::Background, *};

const ADDRESSES: [&str; 3] = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];

/// A [`Book`] that syncs either on its applier or in the background.
trait Database: OnDiskStateMachine<Command = Command, Reply = u64> {}

impl<D: OnDiskStateMachine<Command = Command, Reply = u64>> Database for D {}

/// Starts a cluster whose databases have these sync times in milliseconds. The first server leads.
fn cluster<D: Database>(wrap: fn(Book) -> D, sync_times: [u32; 3]) -> [Server<OnDisk<D>>; 3] {
    let servers = [0, 1, 2].map(|at| {
        let sync_time = sync_times[at] * MILLISECOND;
        let open = move |directory: &Path| -> Result<D, DatabaseError> {
            let mut book = Book::open(directory)?;
            book.sync_time = sync_time;
            Ok(wrap(book))
        };
        (server(ADDRESSES[at]).cluster(ADDRESSES).timeout(60 * SECOND), OnDisk::new(open))
    });
    let servers = start_with(servers).map(|server| server.unwrap().with_timeout(60 * SECOND));
    // A transfer is rejected while its target is in a long sync.
    within(60 * SECOND, "the first server leads", || {
        sleep(SECOND);
        servers[0].admin().group("main").transfer(ADDRESSES[0]).wait(60 * SECOND).ok()
    });
    servers
}

/// Sends `count` commands without waiting for their replies.
fn write<D: Database>(server: &Server<OnDisk<D>>, count: usize, interval: Duration) {
    for _ in 0..count {
        drop(server.call_async(add("word")));
        sleep(interval);
    }
}

fn expect_stable_leader<D: Database>(wrap: fn(Book) -> D) {
    for sync_times in [[3_000; 3], [3_100, 2_900, 2_400], [10_000; 3]] {
        simulate_seeds(2, move || {
            let servers = cluster(wrap, sync_times);
            let term = || servers[0].status().unwrap().core.hard_state.term;
            write(&servers[1], 1, 30 * SECOND);
            let before = term();
            for (count, interval) in [(2, 30 * SECOND), (60, 700 * MILLISECOND)] {
                write(&servers[1], count, interval);
                assert_eq!(term(), before, "syncs of {sync_times:?} ms, a command every {interval:?}");
            }
        });
    }
}

#[test]
fn leader_stays_if_all_databases_sync_slowly() {
    expect_stable_leader(|book| book);
}

#[test]
fn leader_stays_if_all_databases_sync_slowly_in_the_background() {
    expect_stable_leader(Background);
}

fn expect_transfer_from_slow_leader<D: Database>(wrap: fn(Book) -> D) {
    for sync_times in [[3_000, 0, 0], [10_000, 3_000, 3_000]] {
        simulate(move || {
            let servers = cluster(wrap, sync_times);
            write(&servers[1], 1, 30 * SECOND);
            assert!(!leads(&servers[0]), "syncs of {sync_times:?} ms");
        });
    }
}

#[test]
fn leader_with_the_slowest_database_transfers_leadership() {
    expect_transfer_from_slow_leader(|book| book);
    expect_transfer_from_slow_leader(Background);
}

#[test]
fn hung_leader_transfers_leadership_to_a_busy_follower_that_syncs_slowly() {
    for step in [Step::Apply, Step::Sync] {
        for sync_time in [3_000, 10_000] {
            simulate(move || {
                let servers = cluster(Background, [sync_time; 3]);
                write(&servers[1], 20, SECOND / 2);
                let hung = leader(&servers);
                let _hold = step.hold(&directory(ADDRESSES[hung]));
                write(&servers[(hung + 1) % 3], 80, SECOND / 2);
                assert!(!leads(&servers[hung]), "{step:?}, syncs of {sync_time} ms");
            });
        }
    }
}
