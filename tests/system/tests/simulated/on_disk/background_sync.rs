//! Tests on-disk state machines that sync on a background thread.

use quorate::{
    node::{ConditionKind, StopReason},
    state::SyncFn,
};

use super::*;

/// A [`Book`] whose syncs write the state as it was when they began.
pub(super) struct Background(pub(super) Book);

impl OnDiskStateMachine for Background {
    type Command = Command;
    type Reply = u64;
    type Query = Query;
    type Answer = u64;
    type View = Words;

    fn apply(&mut self, command: Command) -> Result<u64, DatabaseError> {
        self.0.apply(command)
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<u64>, DatabaseError> {
        self.0.commit(key, metadata)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        self.0.metadata(key)
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        self.0.sync()
    }

    fn begin_sync(&mut self) -> Result<Option<SyncFn>, DatabaseError> {
        let path = self.0.path.clone();
        let bytes = state::encode(&(self.0.words.clone(), self.0.metadata.clone()))?;
        let fails = self.0.words.counts.contains_key("unsyncable");
        let sync_time = self.0.sync_time;
        Ok(Some(Box::new(move || {
            sleep(sync_time);
            Step::Sync.wait(&path);
            if fails {
                return Err("the disk is broken".into());
            }
            files::write(&path, &bytes);
            Ok(())
        })))
    }

    fn view(&self) -> Result<Words, DatabaseError> {
        self.0.view()
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        self.0.snapshot()
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        self.0.restore(snapshot)
    }

    fn query(words: &Words, query: Query) -> Result<u64, DatabaseError> {
        Book::query(words, query)
    }
}

const ADDRESS: &str = "127.0.0.1:7000";

type Durable = OnDisk<Background>;

fn state() -> Durable {
    OnDisk::new(|directory: &Path| Book::open(directory).map(Background))
}

fn builder(address: &str) -> ServerBuilder<Durable> {
    server(address).configure(|config| config.node.compact_after_bytes = 2_000)
}

/// Starts a server whose first sync, which always blocks, is over.
fn start_alone() -> Server<Durable> {
    let server = builder(ADDRESS).start(state()).unwrap();
    server.call(add("first")).unwrap();
    sleep(2 * SECOND);
    server
}

fn snapshots(server: &Server<Durable>) -> u64 {
    server.status().unwrap().counters.snapshots_created
}

#[test]
fn background_sync_delays_compaction_but_not_commands() {
    simulate(|| {
        let server = start_alone();
        let hold = Step::Sync.hold(&directory(ADDRESS));
        for count in 1..=200 {
            assert_eq!(server.call(add("a")), Ok(count));
            sleep(20 * MILLISECOND);
        }
        assert_eq!((hold.calls(), snapshots(&server)), (1, 0));
        drop(hold);
        eventually("the log is compacted", || (snapshots(&server) > 0).then_some(()));
    });
}

#[test]
fn replica_does_not_quiesce_while_its_commits_wait_for_the_next_sync() {
    simulate(|| {
        let server = start_alone();
        let group = server.group("orders").start(state()).unwrap();
        group.call(add("first")).unwrap();
        sleep(2 * SECOND);
        let hold = Step::Sync.hold(&directory(ADDRESS));
        group.call(add("a")).unwrap();
        sleep(2 * SECOND);
        group.call(add("a")).unwrap();
        sleep(3 * SECOND);
        assert!(!group.status().unwrap().is_quiesced);
        drop(hold);
        eventually("it quiesces", || group.status()?.is_quiesced.then_some(()));
    });
}

#[test]
fn stop_and_backup_wait_for_sync() {
    simulate(|| {
        let server = start_alone();
        let hold = Step::Sync.hold(&directory(ADDRESS));
        server.call(add("a")).unwrap();
        sleep(2 * SECOND);
        server.call(add("a")).unwrap();
        let mut backup = server.admin().backup("/backup");
        assert!(backup.wait(SECOND).is_err());
        drop(hold);
        backup.wait(TIMEOUT).unwrap();

        let hold = Step::Sync.hold(&directory(ADDRESS));
        server.call(add("a")).unwrap();
        sleep(2 * SECOND);
        assert_eq!(hold.calls(), 1);
        assert!(matches!(server.stop(), Err(StopReason::Hung(_))));
    });
}

#[test]
fn sync_that_fails_stops_the_server_and_loses_nothing() {
    simulate(|| {
        let server = start_alone();
        server.call(add("unsyncable")).unwrap();
        let reason = eventually("the server stops", || server.status()?.stopped);
        assert_contains(&reason, "the disk is broken");
        drop(server);
        let server = start(super::builder(ADDRESS));
        assert_eq!(server.query(count("unsyncable")), Ok(1));
    });
}

#[test]
fn hung_sync_transfers_leadership_and_raises_condition() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = addresses.each_ref().map(|it| (builder(it).cluster(&addresses), state()));
        let servers = start_with(servers).map(Result::unwrap);
        servers[0].call(add("first")).unwrap();
        sleep(2 * SECOND);
        let leader = servers.iter().position(leads).unwrap();
        let hold = Step::Sync.hold(&directory(&addresses[leader]));
        servers[leader].call(add("a")).unwrap();
        eventually("it hands over", || (!leads(&servers[leader])).then_some(()));
        let stalled = || {
            let conditions = servers[leader].server_status().conditions;
            conditions.into_iter().find(|it| it.kind == ConditionKind::ReplicaStalled)
        };
        assert_contains(&eventually("it raises the condition", stalled).message, "stuck in `sync`");
        drop(hold);
        eventually("the condition ends", || stalled().is_none().then_some(()));
    });
}

#[test]
fn compaction_waits_for_the_sync_that_it_has_started() {
    simulate(|| {
        let server = start_alone();
        let hold = Step::Sync.hold(&directory(ADDRESS));
        // One large command makes the compaction due before the periodic sync starts.
        server.call(add(&"x".repeat(10_000))).unwrap();
        sleep(SECOND / 2);
        assert_eq!(hold.calls(), 1);
        assert_eq!(snapshots(&server), 0);
        drop(hold);
        wait_until("the log is compacted", || snapshots(&server) > 0);
    });
}
