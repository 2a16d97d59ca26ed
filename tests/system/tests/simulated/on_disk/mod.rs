//! Tests servers and groups with on-disk state machines.

mod background_sync;
mod changed_kind;
mod lost;
mod misuse;
mod reads;
mod slow_sync;

use std::{
    collections::BTreeMap,
    io::Read,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate::{
    GroupId, LocalGroup, Replicated as _, Server, ServerBuilder,
    recovery::{Backup, RecoveryPlan},
    state::{self, Commit, DatabaseError, DatabaseSnapshot, Digest, OnDisk, OnDiskStateMachine},
};
use quorate_simulator::{
    disk::{Fault, Unsynced},
    os::{file_system, fs},
};

use crate::support::{repeated::Repeated, *};

/// A [`Book`] supplies a digest only if it contains this word.
pub(super) const HAS_DIGEST: &str = "(digest)";

/// [`Words`] in a file, which each sync replaces.
pub(super) struct Book {
    path: PathBuf,
    words: Words,
    metadata: BTreeMap<u32, Vec<u8>>,
    sync_time: Duration,
}

impl Book {
    pub(super) fn open(directory: &Path) -> Result<Self, DatabaseError> {
        Self::open_or_create(directory, Words::default())
    }

    /// Opens the book, which starts with `initial` if it is new.
    pub(super) fn open_or_create(directory: &Path, initial: Words) -> Result<Self, DatabaseError> {
        let path = directory.join("words");
        Step::Open.wait(&path);
        let (words, metadata) =
            fs::read(&path).map_or(Ok((initial, BTreeMap::new())), |it| state::decode(&it))?;
        Ok(Self { path, words, metadata, sync_time: Duration::ZERO })
    }
}

impl OnDiskStateMachine for Book {
    type Command = Command;
    type Reply = u64;
    type Query = Query;
    type Answer = u64;
    type View = Words;

    fn apply(&mut self, command: Command) -> Result<u64, DatabaseError> {
        Step::Apply.wait(&self.path);
        Ok(self.words.apply(command))
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<u64>, DatabaseError> {
        wait_until("the disk works again", || !files::exists(&self.path.with_file_name("hangs")));
        self.metadata.insert(key, metadata.to_vec());
        Ok(Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.metadata.get(&key).cloned())
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        if !self.sync_time.is_zero() {
            sleep(self.sync_time);
        }
        files::write(&self.path, &state::encode(&(self.words.clone(), self.metadata.clone()))?);
        Ok(())
    }

    fn view(&self) -> Result<Words, DatabaseError> {
        Ok(self.words.clone())
    }

    fn query(words: &Words, query: Query) -> Result<u64, DatabaseError> {
        Ok(words.query(query))
    }

    fn digest(words: &Words) -> Result<Option<Digest>, DatabaseError> {
        Ok(if words.counts.contains_key(HAS_DIGEST) { words.digest() } else { None })
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let words = state::encode(&self.words)?;
        Ok(DatabaseSnapshot::Stream(Box::new(move |output| output.write_all(&words))))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        Step::Restore.wait(&self.path);
        let mut words = Vec::new();
        snapshot.read_to_end(&mut words)?;
        self.words = state::decode(&words)?;
        // A restore that fails leaves a file behind.
        self.sync()?;
        if self.words.counts.contains_key("illegible") { Err("a word is illegible".into()) } else { Ok(()) }
    }
}

impl Drop for Book {
    fn drop(&mut self) {
        Step::Drop.wait(&self.path);
    }
}

/// A method in which a test can make a [`Book`] hang.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    Open,
    Restore,
    Apply,
    /// Only background syncs can be made to hang.
    Sync,
    Drop,
}

impl Step {
    /// Makes this method hang on the server with this data directory.
    pub(super) fn hold(self, directory: &Path) -> Hold {
        Hold::new(&self.word(directory))
    }

    /// Blocks while this method is held. `file` is `<data directory>/states/<replica>/words`.
    fn wait(self, file: &Path) {
        if let Some(directory) = file.ancestors().nth(3) {
            Hold::wait(&self.word(directory));
        }
    }

    fn word(self, directory: &Path) -> String {
        format!("({self:?} in {})", directory.display())
    }
}

/// A server that syncs after every few commands, and then cuts its log.
fn builder(address: &str) -> ServerBuilder<OnDisk<Book>> {
    server(address).configure(|config| {
        config.raft.max_log_bytes_in_memory = 1;
        config.node.compact_after_bytes = 2_000;
    })
}

fn start(builder: ServerBuilder<OnDisk<Book>>) -> Server<OnDisk<Book>> {
    builder.start(OnDisk::new(Book::open)).unwrap()
}

fn cluster(addresses: &[String; 3]) -> [Server<OnDisk<Book>>; 3] {
    let servers = addresses.each_ref().map(|it| (builder(it).cluster(addresses), OnDisk::new(Book::open)));
    start_with(servers).map(Result::unwrap)
}

fn group(server: &Server<OnDisk<Book>>, name: &str) -> LocalGroup<OnDisk<Book>> {
    server.group(name).start(OnDisk::new(Book::open)).unwrap()
}

fn written(words: &Words) -> u64 {
    words.counts["word"]
}

#[test]
fn cluster_recovers_from_a_lost_majority() {
    simulate(|| {
        let (addresses, [new]) = (addresses::<3>(), addresses());
        let path = |at: usize| directory(&addresses[at]);
        let servers = cluster(&addresses);
        let groups = servers.each_ref().map(|server| group(server, "early"));
        let order = Repeated::send(&addresses, Some(secret()), GroupId::MAIN, &add("order"));
        for count in 1..=100 {
            assert_eq!(servers[0].call(add("word")).unwrap(), count);
            assert_eq!(groups[1].call(add("word")).unwrap(), count);
        }
        // Wait until both logs start with a checkpoint marker. The next group commits nothing yet.
        wait_until("the logs are cut", || {
            let made = groups[2].status().map_or(0, |status| status.counters.snapshots_created);
            made > 0 && servers[2].status().unwrap().counters.snapshots_created > 0
        });
        let late = servers.each_ref().map(|server| group(server, "late"));
        assert_eq!(late[0].call(add("word")).unwrap(), 1);
        // The survivor has everything.
        assert_eq!(servers[2].read(written).unwrap() + groups[2].read(written).unwrap(), 200);
        assert_eq!(late[2].read(written).unwrap(), 1);
        servers.iter().for_each(|server| server.stop().unwrap());
        lose_directory(&path(0));

        let plan = RecoveryPlan::of([path(2)]).unwrap();
        let text = plan.to_string();
        assert!(text.contains("early") && text.contains("late") && !text.contains("corrupt"), "{text}");
        let (states, aside) = (path(2).join("states"), Path::new("/states"));
        file_system().rename(&states, aside).unwrap();
        let without_states = RecoveryPlan::of([path(2)]).unwrap();
        let text = without_states.to_string();
        let lost = text.lines().filter_map(|line| line.split_once(" is lost: its snapshot or the start"));
        assert!(lost.map(|(group, _)| group).eq(["  ! the main group", "  ! the group early"]), "{text}");
        assert!(without_states.has_loss(), "{text}");
        file_system().rename(aside, &states).unwrap();
        assert!(!plan.has_loss(), "{plan}");
        plan.execute(directory(&new), |_, _| ()).unwrap();
        let first = start(builder(&new).join(&addresses[0]));
        assert_eq!(first.read(written).unwrap(), 100);
        assert_eq!(first.addresses().len(), 1, "only itself is in the directory of servers");
        let joined = start(builder(&addresses[0]).join(&new));
        order.expect_first_reply(&[new.clone(), addresses[0].clone()], GroupId::MAIN);
        for server in [&first, &joined] {
            assert_eq!(server.read(written).unwrap(), 100);
            // The server that has joined may have no replica of them yet.
            assert_eq!(group(server, "early").query(count("word")).unwrap(), 100);
            assert_eq!(group(server, "late").query(count("word")).unwrap(), 1);
        }
        wait_until("both vote", || first.status().unwrap().core.membership.voters.nodes().count() == 2);
        first.stop().unwrap();
        drop(first);
        let again = start(builder(&new));
        assert_eq!(again.addresses().len(), 2);
        assert_eq!(again.call(add("word")).unwrap(), 101);
        assert_eq!(group(&again, "early").call(add("word")).unwrap(), 101);
    });
}

#[test]
fn state_machine_may_be_ahead_of_gap_in_recovered_log() {
    simulate(|| {
        let [old, first, second] = addresses();
        let server = start(server(&old));
        ["word", "damaged", "word"].iter().for_each(|word| assert!(server.call(add(word)).is_ok()));
        drop(server);
        files::corrupt_entry(&directory(&old), "damaged");
        let plan = RecoveryPlan::of([directory(&old)]).unwrap().accept_loss();
        plan.execute(directory(&first), |_, _| ()).unwrap();
        let server = start(self::server(&first).join(&second));
        assert_eq!(server.call(add("word")).unwrap(), 3, "the state was synced when the server stopped");
        assert_eq!(server.addresses().len(), 1);
        let joined = start(self::server(&second).join(&first));
        assert_eq!(joined.read(written).unwrap(), 3, "a new server gets the state, and not the log");
    });
}

#[test]
fn recovery_that_succeeds_despite_a_disk_error_survives_a_power_failure() {
    simulate(|| {
        let machine = machine(1);

        let write = || {
            let server = start(builder(ON_MACHINES[0]));
            for count in 1..=100 {
                assert_eq!(server.call(add("word")), Ok(count));
            }
        };
        machine.start_process("old").spawn("main", write).join().unwrap();
        let before = machine.disk().fork(0);
        for operation in 1.. {
            machine.power_off(Unsynced::Kept);
            machine.replace_disk(before.fork(operation));
            let disk = machine.disk();
            let recover = move || {
                let plan = RecoveryPlan::of([directory(ON_MACHINES[0])]).unwrap();
                let failing = disk.statistics().operations() + operation;
                disk.fail_at(failing, Fault::IoError);
                let is_done = plan.execute("/new", |_, _| ()).is_ok();
                disk.stop_failing();
                (is_done, disk.statistics().operations() < failing)
            };
            let (is_done, is_last) = machine.start_process("recovery").spawn("main", recover).join().unwrap();
            if is_done {
                machine.power_off(Unsynced::Lost);
                let read = || start(lone_server_in(Path::new("/new"))).read(written);
                let count = machine.start_process("new").spawn("main", read).join().unwrap();
                assert_eq!(count, Ok(100), "operation {operation}");
            }
            if is_last {
                assert!(is_done);
                break;
            }
        }
    });
}

#[test]
fn cluster_is_restored_from_a_backup() {
    simulate(|| {
        let addresses = addresses::<2>();
        let old = start(builder(&addresses[0]));
        let orders = group(&old, "orders");
        for count in 1..=100 {
            assert_eq!(old.call(add("word")).unwrap(), count);
            assert_eq!(orders.call(add("word")).unwrap(), count);
        }
        old.admin().backup("/backup").wait(TIMEOUT).unwrap();
        Backup::open("/backup").unwrap().restore(directory(&addresses[1]), |_| {}).unwrap();
        let new = start(builder(&addresses[1]));
        assert_eq!(new.read(written).unwrap(), 100);
        assert_eq!(group(&new, "orders").call(add("word")).unwrap(), 101);
    });
}

#[test]
fn backup_fails_if_snapshot_cannot_be_restored() {
    simulate(|| {
        let [address] = addresses();
        let (file, server) = (Path::new("/backup"), start(builder(&address)));
        server.call(add("illegible")).unwrap();
        let error = server.admin().backup(file).wait(TIMEOUT).unwrap_err().to_string();
        assert!(error.contains("a word is illegible"), "{error}");
        assert!(!files::exists(file));
        let states = directory(&address).join("states");
        let is_own = |file: &PathBuf| file.starts_with(states.join("1-1"));
        assert!(files::contents(&states).keys().all(is_own), "the restored copy was removed");
        assert_eq!(server.call(add("illegible")), Ok(2));
    });
}

/// Returns how often the word is in the file of the main state, as a power failure would leave it.
fn synced(directory: &Path) -> Option<u64> {
    Book::open(&directory.join("states/1-1")).unwrap().words.counts.get("word").copied()
}

#[test]
fn state_machine_syncs_after_commands_but_not_reads() {
    simulate(|| {
        let server = start(lone_server());
        // The start has left something to sync too.
        sleep(2 * SECOND);
        for count in 1..=2 {
            assert_eq!(server.call(add("word")), Ok(count));
            // The node counts a second in ticks of 50 ms.
            let is_synced = || synced(Path::new(LONE_DIRECTORY)) == Some(count);
            becomes_true(950 * MILLISECOND..1_050 * MILLISECOND, "the state is synced", is_synced);
        }
        let file = Path::new(LONE_DIRECTORY).join("states/1-1/words");
        file_system().remove(&file).unwrap();
        server.read(written).unwrap();
        // The leader writes its next timestamp five seconds after the command.
        sleep(3 * SECOND);
        assert!(!files::exists(&file), "reads cause no sync");
    });
}

fn never_syncing(builder: ServerBuilder<OnDisk<Book>>) -> ServerBuilder<OnDisk<Book>> {
    builder.configure(|config| config.node.sync_state_after = Duration::MAX)
}

#[test]
fn state_machine_syncs_on_stop() {
    simulate(|| {
        let server = start(never_syncing(lone_server()));
        assert_eq!(server.call(add("word")), Ok(1));
        assert_eq!(synced(Path::new(LONE_DIRECTORY)), None);
        server.stop().unwrap();
        assert_eq!(synced(Path::new(LONE_DIRECTORY)), Some(1));
        assert_eq!(start(lone_server()).call(add("word")), Ok(2));
    });
}

#[test]
fn state_machine_syncs_before_compaction() {
    simulate(|| {
        let [address] = addresses();
        let server = start(never_syncing(builder(&address)));
        wait_until("the log is compacted", || {
            server.call(add("word")).unwrap();
            server.status().unwrap().counters.snapshots_created > 0
        });
        assert!(synced(&directory(&address)).is_some());
    });
}

#[test]
fn hung_commit_triggers_leadership_transfer() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        assert_eq!(servers[0].call(add("word")), Ok(1));
        servers[0].admin().group("main").transfer(&addresses[0]).wait(TIMEOUT).unwrap();
        let hangs = directory(&addresses[0]).join("states/1-1/hangs");
        files::write(&hangs, b"");
        let mut call = servers[0].call_async(add("word"));
        // The leader waits for five election timeouts.
        let has_moved = || servers[1..].iter().any(leads);
        becomes_true(2_500 * MILLISECOND..2_650 * MILLISECOND, "another server leads", has_moved);
        assert_eq!(servers[1].call(add("other")), Ok(1));
        file_system().remove(&hangs).unwrap();
        assert_eq!(call.wait(TIMEOUT), Ok(2));
    });
}

#[test]
fn compaction_threshold_accumulates_across_restarts() {
    simulate(|| {
        let mut snapshots = 0;
        for _ in 0..12 {
            let server = start(lone_server().configure(|config| config.node.compact_after_bytes = 64_000));
            server.call(add(&"x".repeat(40_000))).unwrap();
            sleep(SECOND);
            snapshots += server.status().unwrap().counters.snapshots_created;
            server.stop().unwrap();
        }
        assert_eq!(snapshots, 6);
    });
}
