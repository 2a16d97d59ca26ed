//! Servers and groups whose states are durable by themselves.

mod reads;

use std::{collections::BTreeMap, fs, io::Read};

use quorate::{
    Group, GroupId,
    recovery::{Backup, RecoveryPlan},
    typed::{self, Commit, DatabaseError, DatabaseSnapshot, OnDisk, OnDiskStateMachine},
};

use super::{repeated::Repeated, *};

/// [`Words`] in a file, which each sync replaces.
struct Book {
    path: PathBuf,
    words: Words,
    metadata: BTreeMap<u32, Vec<u8>>,
}

impl Book {
    fn open(directory: &Path) -> Result<Self, DatabaseError> {
        let path = directory.join("words");
        let (words, metadata) =
            if path.exists() { typed::decode(&fs::read(&path)?)? } else { Default::default() };
        Ok(Self { path, words, metadata })
    }
}

impl OnDiskStateMachine for Book {
    type Command = Command;
    type Reply = u64;
    type View = Words;

    fn apply(&mut self, command: Command) -> Result<u64, DatabaseError> {
        Ok(self.words.apply(command))
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<u64>, DatabaseError> {
        wait_until("the disk works again", || !self.path.with_file_name("hangs").exists());
        self.metadata.insert(key, metadata.to_vec());
        Ok(Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.metadata.get(&key).cloned())
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        let new = self.path.with_extension("new");
        fs::write(&new, typed::encode(&(self.words.clone(), self.metadata.clone()))?)?;
        Ok(fs::rename(&new, &self.path)?)
    }

    fn view(&self) -> Result<Words, DatabaseError> {
        Ok(self.words.clone())
    }

    fn query(words: &Words, command: &Command) -> Result<Option<u64>, DatabaseError> {
        Ok(words.query(command))
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let words = typed::encode(&self.words)?;
        Ok(DatabaseSnapshot::Stream(Box::new(move |output| output.write_all(&words))))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        let mut words = Vec::new();
        snapshot.read_to_end(&mut words)?;
        self.words = typed::decode(&words)?;
        if self.words.0.contains_key("illegible") { Err("a word is illegible".into()) } else { Ok(()) }
    }
}

/// A server that syncs after every few commands, and then cuts its log.
fn builder(directory: &Path, address: &str) -> ServerBuilder<OnDisk<Book>> {
    server_in(directory, address).configure(|config| {
        config.raft.max_log_bytes_in_memory = 1;
        (config.node.compact_after_bytes, config.node.keep_entries) = (2_000, 0);
    })
}

fn start(builder: ServerBuilder<OnDisk<Book>>) -> Server<OnDisk<Book>> {
    builder.start(OnDisk::new(Book::open)).unwrap().with_timeout(PATIENCE)
}

fn group(server: &Server<OnDisk<Book>>, name: &str) -> Group<OnDisk<Book>> {
    server.group(name).start(OnDisk::new(Book::open)).unwrap().with_timeout(PATIENCE)
}

fn count(words: &Words) -> u64 {
    words.0["word"]
}

#[test]
fn a_cluster_with_its_state_on_disk_goes_on_after_a_lost_majority() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let path = |at: usize| directory(data.path(), &addresses[at]);
    let servers = thread::scope(|scope| {
        let builders = [0, 1, 2].map(|at| builder(&path(at), &addresses[at]).cluster(&addresses));
        builders.map(|builder| scope.spawn(|| start(builder))).map(|server| server.join().unwrap())
    });
    let groups = servers.each_ref().map(|server| group(server, "early"));
    let order = Repeated::send(&addresses, Some(secret()), GroupId::MAIN, &add("order"));
    for count in 1..=100 {
        assert_eq!(servers[0].call(add("word")).unwrap(), count);
        assert_eq!(groups[1].call(add("word")).unwrap(), count);
    }
    // Both logs begin with receipts now. The next group commits nothing yet.
    wait_until("the logs are cut", || {
        let made = groups[2].status().map_or(0, |status| status.counters.snapshots_made);
        made > 0 && servers[2].status().unwrap().counters.snapshots_made > 0
    });
    let late = servers.each_ref().map(|server| group(server, "late"));
    assert_eq!(late[0].call(add("word")).unwrap(), 1);
    // The survivor has everything.
    assert_eq!(servers[2].read(count).unwrap() + groups[2].read(count).unwrap(), 200);
    assert_eq!(late[2].read(count).unwrap(), 1);
    servers.iter().for_each(|server| server.stop().unwrap());
    [0, 1].iter().for_each(|lost| fs::remove_dir_all(path(*lost)).unwrap());

    let plan = RecoveryPlan::of([path(2)]).unwrap();
    let text = plan.to_string();
    assert!(text.contains("early") && text.contains("late") && !text.contains("damaged"), "{text}");
    let new = data.path().join("new");
    let states = path(2).join("states");
    fs::rename(&states, data.path().join("states")).unwrap();
    let without_states = RecoveryPlan::of([path(2)]).unwrap();
    let text = without_states.to_string();
    let lost = text.lines().filter_map(|line| line.split_once(" is lost: its snapshot or the beginning"));
    assert!(lost.map(|(group, _)| group).eq(["  ! the main group", "  ! the group early"]), "{text}");
    assert!(without_states.has_loss(), "{text}");
    fs::rename(data.path().join("states"), &states).unwrap();
    assert!(!plan.has_loss(), "{plan}");
    plan.execute(&new, |_, _| ()).unwrap();
    let first = start(builder(&new, &addresses[2]));
    assert_eq!(first.read(count).unwrap(), 100);
    assert_eq!(first.addresses().len(), 1, "only itself is in the directory of servers");
    let joined = start(builder(&path(0), &addresses[0]).join(&addresses[2]));
    order.expect_first_reply(&[addresses[2].clone(), addresses[0].clone()], GroupId::MAIN);
    for server in [&first, &joined] {
        assert_eq!(server.read(count).unwrap(), 100);
        // The server that has joined may have no replica of them yet.
        let count = || Command::Count("word".to_owned());
        assert_eq!(group(server, "early").call(count()).unwrap(), 100);
        assert_eq!(group(server, "late").call(count()).unwrap(), 1);
    }
    wait_until("both are members", || first.status().unwrap().core.membership.voters.nodes().count() == 2);
    first.stop().unwrap();
    drop(first);
    let again = start(builder(&new, &addresses[2]));
    assert_eq!(again.addresses().len(), 2);
    assert_eq!(again.call(add("word")).unwrap(), 101);
    assert_eq!(group(&again, "early").call(add("word")).unwrap(), 101);
}

#[test]
fn a_state_on_disk_may_be_ahead_of_a_hole_in_the_recovered_log() {
    let data = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| data.path().join(name));
    let server = start(server_in(&old, "127.0.0.1:0"));
    ["word", "damaged", "word"].iter().for_each(|word| assert!(server.call(add(word)).is_ok()));
    drop(server);
    data_dirs::damage_entry(&old, "damaged");
    RecoveryPlan::of([&old]).unwrap().accept_loss().execute(&new, |_, _| ()).unwrap();
    let [first, second] = free_addresses();
    let server = start(server_in(&new, &first));
    assert_eq!(server.call(add("word")).unwrap(), 3, "the state was synced when the server stopped");
    assert_eq!(server.addresses().len(), 1);
    let joined = start(server_in(&data.path().join("joined"), &second).join(&first));
    assert_eq!(joined.read(count).unwrap(), 3, "a new server gets the state, and not the log");
}

#[test]
fn a_cluster_with_its_state_on_disk_goes_on_with_a_backup() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let path = |at: usize| directory(data.path(), &addresses[at]);
    let old = start(builder(&path(0), &addresses[0]));
    let orders = group(&old, "orders");
    for count in 1..=100 {
        assert_eq!(old.call(add("word")).unwrap(), count);
        assert_eq!(orders.call(add("word")).unwrap(), count);
    }
    let file = data.path().join("cluster.backup");
    old.admin().backup(&file).wait(PATIENCE).unwrap();
    Backup::open(&file).unwrap().restore(path(1), |_| {}).unwrap();
    let new = start(builder(&path(1), &addresses[1]));
    assert_eq!(new.read(count).unwrap(), 100);
    assert_eq!(group(&new, "orders").call(add("word")).unwrap(), 101);
}

#[test]
fn a_state_on_disk_that_cannot_be_restored_gets_no_backup() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
    let (path, file) = (data.path().join("server"), data.path().join("backup"));
    let server = start(builder(&path, &address));
    server.call(add("illegible")).unwrap();
    let error = server.admin().backup(&file).wait(PATIENCE).unwrap_err().to_string();
    assert!(error.contains("a word is illegible"), "{error}");
    assert!(!file.exists());
    assert_eq!(fs::read_dir(path.join("states")).unwrap().count(), 1, "the restored copy was removed");
    assert_eq!(server.call(add("illegible")), Ok(2));
}

/// Returns how often the word is in the file of the main state, as a power failure would leave it.
fn synced(directory: &Path) -> Option<u64> {
    Book::open(&directory.join("states/1-1")).unwrap().words.0.get("word").copied()
}

#[test]
fn a_state_on_disk_is_synced_some_time_after_a_command_and_then_left_alone() {
    let data = tempfile::tempdir().unwrap();
    let interval = Duration::from_millis(20);
    let server = start(
        Server::open(data.path()).configure(|config| config.node.overrides.sync_state_after = interval),
    );
    for count in 1..=2 {
        assert_eq!(server.call(add("word")), Ok(count));
        wait_until("the state is synced", || synced(data.path()) == Some(count));
    }
    let file = data.path().join("states/1-1/words");
    wait_until("reads cause no sync", || {
        let _removed = fs::remove_file(&file);
        server.read(count).unwrap();
        thread::sleep(10 * interval);
        !file.exists()
    });
}

#[test]
fn a_state_on_disk_is_synced_when_its_server_stops() {
    let data = tempfile::tempdir().unwrap();
    let start = || {
        start(
            Server::open(data.path())
                .configure(|config| config.node.overrides.sync_state_after = Duration::MAX),
        )
    };
    let server = start();
    assert_eq!(server.call(add("word")), Ok(1));
    assert_eq!(synced(data.path()), None);
    server.stop().unwrap();
    assert_eq!(synced(data.path()), Some(1));
    assert_eq!(start().call(add("word")), Ok(2));
}

#[test]
fn a_state_on_disk_is_synced_before_its_log_is_compacted() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
    let server = start(
        builder(data.path(), &address)
            .configure(|config| config.node.overrides.sync_state_after = Duration::MAX),
    );
    wait_until("the log is compacted", || {
        server.call(add("word")).unwrap();
        server.status().unwrap().counters.snapshots_made > 0
    });
    assert!(synced(data.path()).is_some());
}

#[test]
fn a_leader_whose_state_on_disk_hangs_transfers_its_leadership() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let path = |at: usize| directory(data.path(), &addresses[at]);
    let servers = thread::scope(|scope| {
        let builders = [0, 1, 2].map(|at| builder(&path(at), &addresses[at]).cluster(&addresses));
        builders.map(|builder| scope.spawn(|| start(builder))).map(|server| server.join().unwrap())
    });
    assert_eq!(servers[0].call(add("word")), Ok(1));
    servers[0].admin().group("main").transfer(&addresses[0]).wait(PATIENCE).unwrap();
    wait_until("the second server knows that", || {
        servers[1].status().unwrap().core.leader.is_some_and(|leader| leader.0 == 1)
    });
    let hangs = path(0).join("states/1-1/hangs");
    fs::write(&hangs, "").unwrap();
    let mut call = servers[0].call_async(add("word"));
    wait_until("another server leads", || {
        servers[1].status().unwrap().core.leader.is_some_and(|leader| leader.0 != 1)
    });
    assert_eq!(servers[1].call(add("other")), Ok(1));
    fs::remove_file(hangs).unwrap();
    assert_eq!(call.wait(PATIENCE), Ok(2));
}
