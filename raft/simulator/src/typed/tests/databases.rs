//! Tests that each kind of bug in a user's database is reported with its rule and its command.

use std::{
    collections::{BTreeMap, HashSet},
    fs::{self, File},
    io::Read,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate::state::{
    self, Commit, DatabaseError, DatabaseSnapshot, Digest, OnDisk, OnDiskStateMachine, SyncFn,
};

use super::*;
use crate::Violation;

/// Only [`Edit::Rename`], which is rare, exposes these bugs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    None,
    PersistsInApply,
    SharesNameWithViews,
    SharesNameWithSnapshots,
    OmitsNameFromSnapshots,
    ForgetsNameAtOpen,
    RepliesWithCommittedSum,
    StoresCommittedSum,
    QueriesLatestName,
    PersistsInDrop,
}

#[derive(Serialize, Deserialize)]
enum Edit {
    Add(u64),
    /// Sets the name to this text, followed by the sum.
    Rename(String),
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Rows {
    sum: u64,
    name: String,
}

/// A database in one file, which each commit replaces.
struct Table<const HAS_DIGEST: bool> {
    bug: Bug,
    path: PathBuf,
    rows: Rows,
    committed: Arc<Mutex<Rows>>,
    metadata: BTreeMap<u32, Vec<u8>>,
}

/// The rows of a view or a snapshot, and the latest rows, if their name leaks through.
struct Frozen(Rows, Option<Arc<Mutex<Rows>>>);

impl Frozen {
    fn rows(&self) -> Rows {
        let name = self.1.as_ref().map_or_else(|| self.0.name.clone(), |latest| latest.lock().name.clone());
        Rows { sum: self.0.sum, name }
    }
}

impl<const HAS_DIGEST: bool> Table<HAS_DIGEST> {
    fn open(directory: &Path, bug: Bug) -> Result<Self, DatabaseError> {
        let path = directory.join("table");
        let (mut rows, metadata): (Rows, _) =
            fs::read(&path).map_or(Ok(Default::default()), |bytes| state::decode(&bytes))?;
        if bug == Bug::ForgetsNameAtOpen {
            rows.name.clear();
        }
        Ok(Self { bug, path, committed: Arc::new(Mutex::new(rows.clone())), rows, metadata })
    }

    fn write(&self) -> Result<(), DatabaseError> {
        Ok(fs::write(&self.path, state::encode(&(self.rows.clone(), self.metadata.clone()))?)?)
    }

    fn freeze(&self, leak: Bug) -> Frozen {
        Frozen(self.rows.clone(), (self.bug == leak).then(|| Arc::clone(&self.committed)))
    }
}

impl<const HAS_DIGEST: bool> OnDiskStateMachine for Table<HAS_DIGEST> {
    type Command = Edit;
    type Reply = u64;
    type Query = ();
    type Answer = Rows;
    /// What digests and queries see.
    type View = [Frozen; 2];

    const BATCH_COMMITS: bool = true;

    fn apply(&mut self, edit: Edit) -> Result<u64, DatabaseError> {
        let name = match edit {
            Edit::Add(more) => {
                self.rows.sum += more;
                return Ok(self.rows.sum);
            }
            Edit::Rename(name) => name,
        };
        let sum = |bug| if self.bug == bug { self.committed.lock().sum } else { self.rows.sum };
        let reply = sum(Bug::RepliesWithCommittedSum);
        self.rows.name = format!("{name} {}", sum(Bug::StoresCommittedSum));
        if self.bug == Bug::PersistsInApply {
            self.write()?;
        }
        Ok(reply)
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<u64>, DatabaseError> {
        self.metadata.insert(key, metadata.to_vec());
        *self.committed.lock() = self.rows.clone();
        self.write().map(|()| Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.metadata.get(&key).cloned())
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        Ok(())
    }

    fn view(&self) -> Result<[Frozen; 2], DatabaseError> {
        let leak = if self.bug == Bug::QueriesLatestName { self.bug } else { Bug::SharesNameWithViews };
        Ok([Bug::SharesNameWithViews, leak].map(|leak| self.freeze(leak)))
    }

    fn query([_, view]: &[Frozen; 2], (): ()) -> Result<Rows, DatabaseError> {
        Ok(view.rows())
    }

    fn digest([view, _]: &[Frozen; 2]) -> Result<Option<Digest>, DatabaseError> {
        Ok(HAS_DIGEST.then_some(Digest::of(&view.rows())?))
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let mut frozen = self.freeze(Bug::SharesNameWithSnapshots);
        if self.bug == Bug::OmitsNameFromSnapshots {
            frozen.0.name.clear();
        }
        Ok(DatabaseSnapshot::Stream(Box::new(move |out| {
            out.write_all(&state::encode(&frozen.rows()).unwrap())
        })))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        self.rows = state::decode(&bytes)?;
        Ok(())
    }
}

impl<const HAS_DIGEST: bool> Drop for Table<HAS_DIGEST> {
    fn drop(&mut self) {
        if self.bug == Bug::PersistsInDrop && self.rows.name != self.committed.lock().name {
            let _written = self.write();
        }
    }
}

struct Editing<const HAS_DIGEST: bool> {
    bug: Bug,
    queries: bool,
}

impl<const HAS_DIGEST: bool> TypedWorkload for Editing<HAS_DIGEST> {
    type State = OnDisk<Table<HAS_DIGEST>>;

    fn state(&self) -> Self::State {
        let bug = self.bug;
        OnDisk::new(move |directory| Table::open(directory, bug))
    }

    fn run_client(&self, client: &SimulatedClient<Self::State>, random: &mut Random) -> TaskResult {
        match random.below(20) {
            0 => drop(client.call(Edit::Rename(format!("table {}", random.below(100))))?),
            1 if self.queries => drop(client.query(())?),
            _ => drop(client.call(Edit::Add(1 + random.below(9)))?),
        }
        Ok(())
    }
}

fn short(simulation: Simulation) -> Simulation {
    simulation.nodes(3).clients(2).fault_phase(Duration::from_secs(2))
}

fn expect_reports<const HAS_DIGEST: bool>() {
    let reports = [
        (Bug::PersistsInApply, "only `commit` may persist the changes of `apply`"),
        (Bug::PersistsInDrop, "only `commit` may persist the changes of `apply`"),
        (Bug::QueriesLatestName, if HAS_DIGEST { "`query` must read only" } else { "`view` must return" }),
        (Bug::SharesNameWithViews, "`view` must return the last commit"),
        (Bug::SharesNameWithSnapshots, "a `snapshot` must not change"),
        (Bug::OmitsNameFromSnapshots, "`snapshot` and `restore` must preserve"),
        (Bug::ForgetsNameAtOpen, "`open` must recover the whole state"),
        (Bug::RepliesWithCommittedSum, "with `BATCH_COMMITS`"),
        (Bug::StoresCommittedSum, "with `BATCH_COMMITS`"),
    ];
    for (bug, rule) in reports {
        let workload = || on_disk(Editing::<HAS_DIGEST> { bug, queries: true });
        let (_, violation) = Simulation::first_violation([1], short, workload).expect(rule);
        println!("{bug:?}: {violation}");
        assert_eq!(violation.guarantee, Violation::DATABASE_CONTRACT, "{violation}");
        let names_command = violation.message.contains(r#"the call is the command {"Rename":"table "#);
        assert!(violation.message.starts_with(rule) && names_command, "{violation}");
    }
}

#[test]
fn digests_reveal_each_bug() {
    expect_reports::<true>();
}

#[test]
fn queries_reveal_each_bug() {
    expect_reports::<false>();
}

#[test]
fn correct_database_passes_and_is_not_checked_without_a_digest_or_queries() {
    for queries in [true, false] {
        let summary = Simulation::check([1], short, || on_disk(Editing::<false> { bug: Bug::None, queries }));
        assert_eq!(summary.to_string().contains("database not checked"), !queries, "{summary}");
    }
}

#[test]
fn report_of_a_broken_contract_is_repeatable_and_blames_no_fault() {
    let workload = || on_disk(Editing::<true> { bug: Bug::SharesNameWithViews, queries: false });
    let failure = Simulation::try_check([1], short, workload).unwrap_err();
    assert!(failure.is_repeatable && failure.to_string().lines().count() == 2, "{failure}");
}

/// A bug of [`Leases`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Flaw {
    None,
    BeginSyncKeepsBuffer,
    OpenForgetsDeadline,
    OpenForgetsHolders,
    OpenForgetsOwnCommits,
    RestoreForgetsDeadline,
    ViewKeepsFileLock,
    SnapshotKeepsFileLock,
    /// This method waits until all views are dropped.
    ViewBlocks(&'static str),
    DigestIncludesMetadata,
    AnswerInOrderOfStoredSet,
    AnswerInOrderOfTemporarySet,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct LeaseRows {
    now: Duration,
    expiries: BTreeMap<u64, Duration>,
}

/// An engine that locks its directory, buffers its commits, and caches what follows from its rows.
struct Leases {
    flaw: Flaw,
    path: PathBuf,
    rows: LeaseRows,
    metadata: BTreeMap<u32, Vec<u8>>,
    /// The last commit, until it is flushed.
    buffer: Option<Bytes>,
    next_expiry: Option<Duration>,
    holders: HashSet<u64>,
    has_leases: bool,
    file_lock: Arc<FileLock>,
    /// Shared with each view.
    readers: Arc<()>,
}

struct FileLock(File);

impl Drop for FileLock {
    fn drop(&mut self) {
        // Closing is not enough while another test's child process has a copy of the descriptor.
        self.0.unlock().unwrap();
    }
}

struct LeaseView {
    flaw: Flaw,
    rows: LeaseRows,
    metadata: BTreeMap<u32, Vec<u8>>,
    holders: HashSet<u64>,
    _file_lock: Option<Arc<FileLock>>,
    _reader: Arc<()>,
}

impl Leases {
    fn open(directory: &Path, flaw: Flaw) -> Result<Self, DatabaseError> {
        let file = File::create(directory.join("lock"))?;
        if flaw == Flaw::ViewBlocks("open") {
            file.lock()?;
        } else {
            file.try_lock()?;
        }
        let path = directory.join("leases");
        let (rows, metadata) =
            fs::read(&path).map_or(Ok(Default::default()), |bytes| state::decode(&bytes))?;
        let mut leases = Self {
            flaw,
            path,
            rows,
            metadata,
            buffer: None,
            next_expiry: None,
            holders: HashSet::new(),
            has_leases: false,
            file_lock: Arc::new(FileLock(file)),
            readers: Arc::default(),
        };
        leases.fill_caches();
        if flaw == Flaw::OpenForgetsDeadline {
            leases.next_expiry = None;
        }
        if flaw == Flaw::OpenForgetsHolders {
            leases.holders.clear();
        }
        if flaw == Flaw::OpenForgetsOwnCommits {
            leases.has_leases = false;
        }
        Ok(leases)
    }

    fn fill_caches(&mut self) {
        self.next_expiry = self.rows.expiries.values().copied().min();
        self.holders.clear();
        self.holders.extend(self.rows.expiries.keys());
        self.has_leases = !self.holders.is_empty();
    }

    fn flush(&mut self) -> Result<(), DatabaseError> {
        let Some(buffer) = self.buffer.take() else { return Ok(()) };
        Ok(fs::write(&self.path, buffer)?)
    }

    fn wait_for_views(&self, method: &'static str) {
        while self.flaw == Flaw::ViewBlocks(method) && Arc::strong_count(&self.readers) > 1 {
            thread::sleep(Duration::from_millis(1));
        }
    }
}

impl OnDiskStateMachine for Leases {
    /// The holder whose lease is granted or renewed.
    type Command = u64;
    type Reply = ();
    type Query = ();
    /// The holders as a list, and as a set, whose order does not matter.
    type Answer = (Vec<u64>, HashSet<u64>);
    type View = LeaseView;

    const BATCH_COMMITS: bool = true;

    fn apply(&mut self, holder: u64) -> Result<(), DatabaseError> {
        self.wait_for_views("apply");
        self.rows.expiries.insert(holder, self.rows.now + Duration::from_millis(200));
        self.fill_caches();
        Ok(())
    }

    fn needs_own_commit(&self, holder: &u64) -> bool {
        self.has_leases && *holder == 0
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), DatabaseError> {
        self.rows.now += passed;
        let count = self.rows.expiries.len();
        self.rows.expiries.retain(|_, expiry| *expiry > self.rows.now);
        if self.rows.expiries.len() < count {
            self.fill_caches();
        }
        Ok(())
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        Some(self.next_expiry?.saturating_sub(self.rows.now))
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<()>, DatabaseError> {
        self.metadata.insert(key, metadata.to_vec());
        self.buffer = Some(state::encode(&(self.rows.clone(), self.metadata.clone()))?);
        Ok(Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.metadata.get(&key).cloned())
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        self.wait_for_views("sync");
        self.flush()
    }

    fn begin_sync(&mut self) -> Result<Option<SyncFn>, DatabaseError> {
        if self.flaw != Flaw::BeginSyncKeepsBuffer {
            self.flush()?;
        }
        Ok(Some(Box::new(|| Ok(()))))
    }

    fn view(&self) -> Result<LeaseView, DatabaseError> {
        let keeps_lock = matches!(self.flaw, Flaw::ViewKeepsFileLock | Flaw::ViewBlocks("open"));
        let shows_metadata = self.flaw == Flaw::DigestIncludesMetadata;
        Ok(LeaseView {
            flaw: self.flaw,
            rows: self.rows.clone(),
            metadata: if shows_metadata { self.metadata.clone() } else { BTreeMap::new() },
            holders: self.holders.clone(),
            _file_lock: keeps_lock.then(|| Arc::clone(&self.file_lock)),
            _reader: Arc::clone(&self.readers),
        })
    }

    fn query(view: &LeaseView, (): ()) -> Result<Self::Answer, DatabaseError> {
        let mut holders: Vec<u64> = view.holders.iter().copied().collect();
        if view.flaw == Flaw::AnswerInOrderOfTemporarySet {
            holders = HashSet::<u64>::from_iter(holders).into_iter().collect();
        } else if view.flaw != Flaw::AnswerInOrderOfStoredSet {
            holders.sort_unstable();
        }
        Ok((holders, view.holders.clone()))
    }

    fn digest(view: &LeaseView) -> Result<Option<Digest>, DatabaseError> {
        Ok(Some(Digest::of(&(&view.rows, &view.metadata))?))
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let bytes = state::encode(&self.rows)?;
        let file_lock = (self.flaw == Flaw::SnapshotKeepsFileLock).then(|| Arc::clone(&self.file_lock));
        Ok(DatabaseSnapshot::Stream(Box::new(move |out| {
            let _captured = &file_lock;
            out.write_all(&bytes)
        })))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        self.rows = state::decode(&bytes)?;
        self.fill_caches();
        if self.flaw == Flaw::RestoreForgetsDeadline {
            self.next_expiry = None;
        }
        Ok(())
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        self.wait_for_views("drop");
    }
}

struct Leasing(Flaw);

impl TypedWorkload for Leasing {
    type State = OnDisk<Leases>;

    fn state(&self) -> Self::State {
        let flaw = self.0;
        OnDisk::new(move |directory| Leases::open(directory, flaw))
    }

    fn run_client(&self, client: &SimulatedClient<Self::State>, random: &mut Random) -> TaskResult {
        // Two holders have only two orders, which often match by chance.
        match random.below(4) {
            0 => drop(client.query(())?),
            _ => client.call(random.below(2))?,
        }
        Ok(())
    }
}

/// Checks that `flaw` is reported as a broken `rule`, with a message that contains `detail`.
fn expect_flaw(flaw: Flaw, rule: &str, detail: &str) {
    let report = run(short(Simulation::new(1)).to_plan(), on_disk(Leasing(flaw)), false);
    let violation = report.violation.unwrap_or_else(|| panic!("{flaw:?} is not found"));
    println!("{flaw:?}: {violation}");
    assert_eq!(violation.guarantee, Violation::DATABASE_CONTRACT, "{violation}");
    assert!(violation.message.starts_with(rule) && violation.message.contains(detail), "{violation}");
}

#[test]
fn correct_database_with_a_buffer_caches_and_a_file_lock_passes() {
    let summary = Simulation::check(1..=2, short, || on_disk(Leasing(Flaw::None)));
    assert_eq!(summary.counts.of(Count::DatabasesChecked), 2, "{summary}");
}

#[test]
fn background_sync_that_keeps_the_buffer_is_found() {
    expect_flaw(Flaw::BeginSyncKeepsBuffer, "`begin_sync` and its function must", "an older value");
}

#[test]
fn forgotten_caches_are_found() {
    let reopening = "`open` must recover the whole state";
    expect_flaw(Flaw::OpenForgetsDeadline, reopening, "`time_until_deadline` returns None instead of Some(");
    expect_flaw(Flaw::OpenForgetsHolders, reopening, "the answer to the query null differs");
    expect_flaw(Flaw::OpenForgetsOwnCommits, reopening, "`needs_own_commit` returns false instead of true");
    expect_flaw(Flaw::RestoreForgetsDeadline, "`snapshot` and `restore` must", "`time_until_deadline`");
}

const LOCK_RULE: &str = "a view or a snapshot must not hold the engine's lock";

#[test]
fn reader_that_keeps_the_files_locked_is_found() {
    expect_flaw(Flaw::ViewKeepsFileLock, LOCK_RULE, "while a view is open, `open` fails");
    expect_flaw(Flaw::SnapshotKeepsFileLock, LOCK_RULE, "while a snapshot is open, `open` fails");
}

#[test]
fn view_that_blocks_a_method_is_reported_instead_of_hanging() {
    Watchdog::current().set_timeout(Duration::from_secs(1));
    for method in ["apply", "sync", "drop", "open"] {
        expect_flaw(Flaw::ViewBlocks(method), LOCK_RULE, "blocks");
    }
}

#[test]
fn digest_that_includes_the_metadata_is_named_as_the_cause() {
    expect_flaw(Flaw::DigestIncludesMetadata, "`digest` must exclude the library's metadata", "");
}

#[test]
fn answer_in_hash_order_is_named_as_the_cause() {
    for flaw in [Flaw::AnswerInOrderOfStoredSet, Flaw::AnswerInOrderOfTemporarySet] {
        expect_flaw(
            flaw,
            "results must not depend on the order of a `HashMap` or `HashSet`",
            "the query null",
        );
    }
}
