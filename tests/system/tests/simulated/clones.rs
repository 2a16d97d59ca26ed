//! Tests the detection of a state whose clones share mutable data.

use std::{
    cell::Cell,
    collections::{HashMap, HashSet},
    io, mem, panic,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use quorate::{
    Replicated, Server,
    consensus::{EntryId, MemStorage, WriteSnapshotFn},
    logging::{self, Level},
    node::{Node, Options, StateMachine as _},
    recovery::Backup,
    state::{Typed, encode},
    transport::MemNetwork,
};
use serde::{Deserialize, Serialize, Serializer, ser::Error as _};

use crate::support::{nodes::*, *};

/// The size of a state that is snapshotted from a clone.
const LARGE: usize = 3 << 20;

/// A number that its clones share.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "u64", into = "u64")]
struct Shared(Arc<AtomicU64>);

impl From<u64> for Shared {
    fn from(number: u64) -> Self {
        Self(Arc::new(number.into()))
    }
}

impl From<Shared> for u64 {
    fn from(shared: Shared) -> Self {
        shared.0.load(Relaxed)
    }
}

thread_local! {
    static CLONES: Cell<u32> = const { Cell::new(0) };
    static SERIALIZATIONS: Cell<u32> = const { Cell::new(0) };
    static ENCODED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// A field that counts its clones, and fails in the way that it names.
#[derive(Default, Deserialize)]
struct Faulty(String);

impl Clone for Faulty {
    fn clone(&self) -> Self {
        CLONES.set(CLONES.get() + 1);
        if self.0 == "clone panics" {
            panic::resume_unwind(Box::new("a bug"));
        }
        Self(self.0.clone())
    }
}

impl Serialize for Faulty {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.as_str() {
            "serialize panics" => panic::resume_unwind(Box::new("a bug")),
            "serialize fails" => Err(S::Error::custom("a bug")),
            text => serializer.serialize_newtype_struct("Faulty", text),
        }
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Accounts {
    shared: HashMap<u8, Shared>,
    owned: HashMap<u8, u64>,
    faulty: Faulty,
    #[serde(skip)]
    metric: Shared,
}

#[derive(Clone, Serialize, Deserialize)]
enum Change {
    Shared(u8),
    Owned(u8),
    Faulty(String),
}

impl Replicated for Accounts {
    type Command = Change;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, change: Change) {
        self.metric.0.fetch_add(1, Relaxed);
        match change {
            Change::Shared(key) => {
                self.shared.entry(key).or_default().0.fetch_add(1, Relaxed);
            }
            Change::Owned(key) => *self.owned.entry(key).or_default() += 1,
            Change::Faulty(text) => self.faulty = Faulty(text),
        }
    }

    fn query(&self, (): ()) {}
}

/// Applies `changes` on a node and on a server, and returns the errors that each has logged.
fn errors_after(changes: &[Change]) -> [Vec<String>; 2] {
    let logs = [Log::default(), Log::default()];
    let builder = Node::builder(N1).logger(logs[0].logger());
    let transport = MemNetwork::new().transport(N1);
    let node = builder.start(Typed::<Accounts>::default(), MemStorage::with_voters([N1]), transport).unwrap();
    let [address] = addresses();
    let server = server(&address).logger(logs[1].logger()).start(Accounts::default()).unwrap();
    for change in changes {
        outcome(node.handle().propose(encode(change).unwrap())).into_result().unwrap();
        server.call(change.clone()).unwrap();
    }
    let errors = logs.map(|log| {
        let errors = log.lines().into_iter().filter(|(level, _)| *level == Level::Error);
        errors.map(|(_, message)| message).collect()
    });
    server.call(Change::Faulty(String::new())).unwrap();
    errors
}

#[test]
fn shared_data_is_reported_once() {
    simulate(|| {
        // The shared data does not exist at first.
        let changes: Vec<_> = (0..10).map(Change::Owned).chain(vec![Change::Shared(1); 5]).collect();
        for errors in errors_after(&changes) {
            assert_eq!(errors.len(), 1, "{errors:?}");
            for error in errors {
                assert_contains(&error, "Accounts");
                assert_contains(&error, "share mutable data");
            }
        }
    });
}

#[test]
fn hash_maps_and_skipped_handles_are_not_reported() {
    simulate(|| {
        let changes: Vec<_> = (0..30).map(|key| Change::Owned(key % 20)).collect();
        assert_eq!(errors_after(&changes).concat(), [""; 0]);
    });
}

#[test]
fn failing_clone_or_serialize_does_not_fail_commands() {
    for fault in ["clone panics", "serialize panics", "serialize fails"] {
        simulate(|| {
            let changes = [Change::Faulty(fault.to_owned()), Change::Owned(1), Change::Owned(1)];
            assert_eq!(errors_after(&changes).concat(), [""; 0], "{fault}");
        });
    }
}

#[test]
fn state_is_not_cloned_once_it_is_large_or_has_applied_many_commands() {
    let clones = |changes: &[Change]| {
        CLONES.set(0);
        simulate(|| drop(errors_after(changes)));
        CLONES.get()
    };
    let large = vec![Change::Faulty("x".repeat(40_000)); 5];
    assert_eq!(clones(&large[..1]), clones(&large));
    let many = vec![Change::Owned(1); 140];
    assert_eq!(clones(&many[..130]), clones(&many));
}

/// Returns a state machine that is set up as on a node, but logs nothing.
fn without_log(state: Accounts) -> Typed<Accounts> {
    let mut typed = Typed::new(state);
    typed.extension().unwrap().setup(&Options::default(), &logging::discard()).unwrap();
    typed
}

#[test]
fn snapshot_of_a_changing_state_names_shared_data() {
    /// Applies a command after the state has been encoded, but before the snapshot is verified.
    struct Output(Option<Typed<Accounts>>);

    impl io::Write for Output {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if let Some(mut typed) = self.0.take() {
                typed.apply(EntryId::ZERO, &encode(&Change::Shared(1)).unwrap()).unwrap();
            }
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    simulate(|| {
        let faulty = Faulty("x".repeat(LARGE));
        let typed = without_log(Accounts { shared: [(1, 0.into())].into(), faulty, ..Accounts::default() });
        let write = typed.snapshot();
        assert_contains(&write(&mut Output(Some(typed))).unwrap_err(), "share mutable data");
    });
}

/// Returns the count that a restart finds in this snapshot, or why there is no snapshot.
fn restored_count(write: &WriteSnapshotFn) -> io::Result<u64> {
    let mut bytes = Vec::new();
    write(&mut bytes)?;
    let mut restarted = Typed::<Accounts>::default();
    restarted.restore(EntryId::ZERO, &mut &bytes[..]).unwrap();
    Ok(restarted.state().shared[&1].0.load(Relaxed))
}

#[test]
fn snapshot_never_includes_a_later_command() {
    let command = encode(&Change::Shared(1)).unwrap();
    for owned_bytes in [0, 40_000, LARGE] {
        simulate(|| {
            let faulty = Faulty("x".repeat(owned_bytes));
            let mut typed =
                without_log(Accounts { shared: [(1, 0.into())].into(), faulty, ..Accounts::default() });
            typed.apply(EntryId::ZERO, &command).unwrap();
            // A command comes between each snapshot's start and its first byte.
            let [first, second] = [(); 2].map(|()| {
                let write = typed.snapshot();
                typed.apply(EntryId::ZERO, &command).unwrap();
                restored_count(&write)
            });
            match first {
                Ok(count) => assert_eq!(count, 1),
                Err(error) if owned_bytes == LARGE => assert_contains(&error, "share mutable data"),
                Err(error) => panic!("{error}"),
            }
            assert_eq!(second.unwrap(), 2);
        });
    }
}

/// Counters that clones share, next to a set that is rebuilt in a new order whenever it is serialized.
#[derive(Clone, Serialize, Deserialize)]
struct Table {
    #[serde(serialize_with = "rebuild")]
    keys: Vec<u16>,
    padding: String,
    counters: Vec<Shared>,
}

fn rebuild<S: Serializer>(keys: &[u16], serializer: S) -> Result<S::Ok, S::Error> {
    SERIALIZATIONS.set(SERIALIZATIONS.get() + 1);
    keys.iter().collect::<HashSet<_>>().serialize(serializer)
}

impl Replicated for Table {
    type Command = usize;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, counter: usize) {
        self.counters[counter].0.fetch_add(1, Relaxed);
    }

    fn query(&self, (): ()) {}
}

impl Table {
    fn new(keys: u16, padding: usize) -> Self {
        let counters = (0..12_000).map(|_| Shared::default()).collect();
        Self { keys: (0..keys).collect(), padding: "x".repeat(padding), counters }
    }
}

fn table(keys: u16, padding: usize) -> Typed<Table> {
    let mut typed = Typed::new(Table::new(keys, padding));
    typed.extension().unwrap().setup(&Options::default(), &logging::discard()).unwrap();
    typed
}

#[test]
fn snapshot_of_a_small_state_is_exact_wherever_it_changes() {
    simulate(|| {
        let mut typed = table(0, 100_000);
        let write = typed.snapshot();
        typed.apply(EntryId::ZERO, &encode(&11_000_usize).unwrap()).unwrap();
        let mut bytes = Vec::new();
        write(&mut bytes).unwrap();
        typed.restore(EntryId::ZERO, &mut &bytes[..]).unwrap();
        assert_eq!(typed.state().counters[11_000].0.load(Relaxed), 0);
    });
}

#[test]
fn large_state_is_serialized_once_while_commands_wait_and_its_order_may_vary() {
    simulate(|| {
        let mut written = table(3_000, LARGE);
        let mut bytes = Vec::new();
        written.snapshot()(&mut bytes).unwrap();
        let mut restored = table(0, 0);
        restored.restore(EntryId::ZERO, &mut &bytes[..]).unwrap();
        for typed in [&mut written, &mut restored] {
            SERIALIZATIONS.set(0);
            let write = typed.snapshot();
            assert_eq!(SERIALIZATIONS.get(), 1);
            write(&mut io::sink()).unwrap();
        }
    });
}

const ROW_BYTES: usize = 4_000;

/// Adds its size to [`ENCODED_BYTES`] when it is encoded while commands wait.
#[derive(Default, Deserialize)]
#[serde(transparent)]
struct Tenant {
    rows: Vec<String>,
    /// Whether this is the value that applies commands, rather than a copy.
    #[serde(skip)]
    is_live: bool,
}

impl Clone for Tenant {
    fn clone(&self) -> Self {
        Self { rows: self.rows.clone(), is_live: false }
    }
}

impl Serialize for Tenant {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // A hash is not human-readable, and takes no memory.
        let bytes = if self.is_live && serializer.is_human_readable() { ROW_BYTES } else { 0 };
        let count = |_: &&str| ENCODED_BYTES.set(ENCODED_BYTES.get() + bytes);
        serializer.collect_seq(self.rows.iter().map(String::as_str).inspect(count))
    }
}

impl Replicated for Tenant {
    type Command = usize;
    type Reply = ();
    type Query = ();
    type Answer = ();
    const VERIFY_SNAPSHOTS: bool = false;

    fn apply(&mut self, bytes: usize) {
        *self = Self { rows: vec!["x".repeat(ROW_BYTES); bytes / ROW_BYTES], is_live: true };
    }

    fn query(&self, (): ()) {}
}

/// An output that calls a function before its first bytes.
struct Interrupted<F>(Option<F>, Arc<Mutex<Vec<u8>>>);

impl<F: FnOnce()> io::Write for Interrupted<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(interrupt) = self.0.take() {
            interrupt();
        }
        self.1.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a backup, between whose cut and whose first named group `interrupt` runs.
fn interrupted_backup<R: Replicated>(
    server: &Server<R>,
    interrupt: impl FnOnce() + Send + 'static,
) -> Vec<u8> {
    let bytes = Arc::default();
    let output = Interrupted(Some(interrupt), Arc::clone(&bytes));
    server.admin().backup_to(output).wait(TIMEOUT).unwrap();
    mem::take(&mut bytes.lock().unwrap())
}

/// Takes a backup of groups with these sizes, of which all but the first `idle` apply a command before they are written.
/// Returns the bytes that it encodes while commands wait.
fn encoded_by_backup(sizes: &[usize], idle: usize) -> usize {
    let server = lone_server().start(Tenant::default()).unwrap();
    let names: Vec<_> = (0..sizes.len()).map(|number| format!("tenant-{number}")).collect();
    let groups = server.group(&names[0]).and(&names[1..]).start_all(|_| Tenant::default()).unwrap();
    for (group, bytes) in groups.iter().zip(sizes) {
        // The second command ends the check of the first commands, which also encodes the state.
        (0..2).for_each(|_| group.call(bytes).unwrap());
    }
    ENCODED_BYTES.set(0);
    interrupted_backup(&server, move || groups[idle..].iter().for_each(|group| group.call(0_usize).unwrap()));
    ENCODED_BYTES.get()
}

#[test]
fn backup_encodes_about_16_mib_of_small_states_while_commands_wait() {
    simulate(|| assert_eq!(encoded_by_backup(&[40_000; 24], 0), 24 * 40_000));
    simulate(|| assert_eq!(encoded_by_backup(&[1_000_000; 24], 0), 17 * 1_000_000));
    simulate(|| assert_eq!(encoded_by_backup(&[1_000_000; 24], 22), 2 * 1_000_000));
}

/// Together, the states exceed what a backup encodes of unshared data.
#[test]
fn backup_of_many_small_states_is_exact_wherever_they_change() {
    simulate(|| {
        let names: Vec<_> = (0..24).map(|number| format!("table-{number}")).collect();
        let start = |address, padding| {
            let server = server(address).start(Table::new(0, 0)).unwrap();
            let groups = server.group(&names[0]).and(&names[1..]).start_all(|_| Table::new(0, padding));
            (server, groups.unwrap())
        };
        let [old, new] = addresses();
        let (server, groups) = start(&old, 900_000);
        let increment = move || groups.iter().for_each(|group| group.call(11_000_usize).unwrap());
        let backup = Backup::from_reader(io::Cursor::new(interrupted_backup(&server, increment)));
        backup.restore(directory(&new), |_| {}).unwrap();
        let (_server, groups) = start(&new, 0);
        for group in groups {
            let read = |table: &Table| (table.padding.len(), table.counters[11_000].0.load(Relaxed));
            assert_eq!(group.read(read).unwrap(), (900_000, 0));
        }
    });
}

/// The large states have outgrown their last snapshots, so each attempt to encode one is wasted.
#[test]
fn large_states_waste_bounded_time_in_a_backup_and_crowd_out_no_small_one() {
    let encoded = |last| {
        let bytes = Cell::new(0);
        simulate(|| bytes.set(encoded_by_backup(&[&[4_400_000; 20][..], &[last]].concat(), 0)));
        bytes.get()
    };
    let wasted = encoded(0);
    assert!(wasted < 20 * (2 << 20), "{wasted} bytes");
    assert_eq!(encoded(200_000) - wasted, 200_000);
}
