//! Tests that each kind of bug in a user's database is reported with its rule and its command.

use std::{
    collections::BTreeMap,
    fs,
    io::Read,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use quorate::state::{self, Commit, DatabaseError, DatabaseSnapshot, Digest, OnDisk, OnDiskStateMachine};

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
