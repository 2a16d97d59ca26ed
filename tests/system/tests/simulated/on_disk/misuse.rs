//! Tests on-disk state machines that break the contract of the trait in ways that would lose data later.

use quorate::state::SyncFn;

use super::*;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    None,
    /// Like an `open` that uses a configured path instead of its argument.
    IgnoresDirectory,
    /// Like a `metadata` that reads the wrong table.
    FindsNoMetadata,
    /// Like `INSERT OR IGNORE` in `commit`.
    KeepsOldMetadata,
}

/// A [`Book`] with a bug. Syncs in the background if `BACKGROUND` is set.
struct Faulty<const BACKGROUND: bool> {
    book: Book,
    bug: Bug,
}

fn faulty<const BACKGROUND: bool>(bug: Bug) -> OnDisk<Faulty<BACKGROUND>> {
    OnDisk::new(move |directory: &Path| {
        let directory = if bug == Bug::IgnoresDirectory { Path::new("/database") } else { directory };
        file_system().create_directories(directory)?;
        Book::open(directory).map(|book| Faulty { book, bug })
    })
}

impl<const BACKGROUND: bool> OnDiskStateMachine for Faulty<BACKGROUND> {
    type Command = Command;
    type Reply = u64;
    type Query = Query;
    type Answer = u64;
    type View = Words;

    fn apply(&mut self, command: Command) -> Result<u64, DatabaseError> {
        self.book.apply(command)
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<u64>, DatabaseError> {
        if self.bug == Bug::KeepsOldMetadata && self.book.metadata.contains_key(&key) {
            return Ok(Commit::Done);
        }
        self.book.commit(key, metadata)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        if self.bug == Bug::FindsNoMetadata { Ok(None) } else { self.book.metadata(key) }
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        self.book.sync()
    }

    fn begin_sync(&mut self) -> Result<Option<SyncFn>, DatabaseError> {
        if !BACKGROUND {
            return Ok(None);
        }
        self.book.sync()?;
        Ok(Some(Box::new(|| Ok(()))))
    }

    fn view(&self) -> Result<Words, DatabaseError> {
        self.book.view()
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        self.book.snapshot()
    }

    fn query(words: &Words, query: Query) -> Result<u64, DatabaseError> {
        Book::query(words, query)
    }
}

/// Sends commands until the server stops. Returns how many were acknowledged, and why it stopped.
fn write_until_stopped<const BACKGROUND: bool>(server: &Server<OnDisk<Faulty<BACKGROUND>>>) -> (u64, String) {
    for acknowledged in 0..300 {
        if server.call(add("word")).is_err() {
            return (acknowledged, server.wait().to_string());
        }
        sleep(100 * MILLISECOND);
    }
    panic!("the server keeps running");
}

#[test]
fn first_sync_detects_misuse_and_a_corrected_program_works() {
    let bugs = [
        (Bug::IgnoresDirectory, "keeps its data outside"),
        (Bug::FindsNoMetadata, "`metadata` does not return what was passed to `commit`"),
    ];
    for (bug, message) in bugs {
        simulate(|| {
            let server = lone_server().start(faulty::<false>(bug)).unwrap();
            let (acknowledged, reason) = write_until_stopped(&server);
            assert_contains(&reason, message);
            drop(server);
            assert_eq!(acknowledged, 0, "a new database is synced before the first command");
            start(lone_server()).call(add("word")).unwrap();
        });
    }
}

#[test]
fn metadata_that_is_not_replaced_stops_the_server() {
    fn check<const BACKGROUND: bool>() {
        let server = lone_server().start(faulty::<BACKGROUND>(Bug::KeepsOldMetadata)).unwrap();
        assert_contains(&write_until_stopped(&server).1, "`metadata` does not return");
    }
    simulate(check::<false>);
    simulate(check::<true>);
}

#[test]
fn database_of_another_replica_is_rejected_at_startup() {
    simulate(|| {
        let server = start(lone_server());
        assert_eq!(server.call(add("word")), Ok(1));
        sleep(2 * SECOND);
        let shared = OnDisk::new(|_: &Path| Book::open(&Path::new(LONE_DIRECTORY).join("states/1-1")));
        let error = server.group("orders").start(shared).map(drop).unwrap_err();
        assert_contains(&error, "keeps its data outside");
        assert_eq!(server.call(add("word")), Ok(2));
    });
}

/// The log is compacted, so the database is the only copy of the state.
#[test]
fn database_is_kept_if_a_new_program_finds_no_metadata() {
    simulate(|| {
        let [address] = addresses();
        let old = start(builder(&address));
        for count in 1..=100 {
            assert_eq!(old.call(add("word")), Ok(count));
        }
        wait_until("the log is compacted", || old.status().unwrap().counters.snapshots_created > 0);
        drop(old);
        let error = server(&address).start(faulty::<false>(Bug::FindsNoMetadata)).map(drop).unwrap_err();
        let corrected = server(&address).start(faulty::<false>(Bug::None)).unwrap();
        assert_eq!(corrected.read(written), Ok(100));
        assert_contains(&error, "has no metadata");
    });
}
