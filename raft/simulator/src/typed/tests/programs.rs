//! Tests rolling upgrades and on-disk state machines.

use std::{
    collections::BTreeMap,
    fs,
    io::Read,
    path::{Path, PathBuf},
};

use quorate::state::{self, Commit, DatabaseError, DatabaseSnapshot, Digest, OnDisk, OnDiskStateMachine};

use super::*;
use crate::{Report, plan::Plan, violation::Violation};

/// The old release, which is already at version 2.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Old {
    sum: u64,
    versions: Vec<u32>,
}

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Add(u64),
}

impl Replicated for Old {
    type Command = OldCommand;
    type Reply = u64;
    type Query = ();
    type Answer = ();
    const VERSION: u32 = 2;

    fn apply(&mut self, OldCommand::Add(more): OldCommand) -> u64 {
        self.sum += more;
        self.sum
    }

    fn begin_version(&mut self, version: u32) {
        self.versions.push(version);
    }

    fn query(&self, (): ()) {}
}

/// The workload of the old release.
struct Adding;

impl TypedWorkload for Adding {
    type State = Old;

    fn state(&self) -> Old {
        Old::default()
    }

    fn run_client(&self, client: &SimulatedClient<Old>, _random: &mut Random) -> TaskResult {
        client.call(OldCommand::Add(1))?;
        Ok(())
    }
}

const NO_BUG: u8 = 0;
/// Planted bug: `introduced_in` does not gate the new command on the new version.
const FORGETS_VERSION: u8 = 1;
/// Planted bug: `Add` uses its new behavior before the new version is activated.
const CHANGES_EARLY: u8 = 2;

/// The new release. It doubles each added amount, and has a new command and a new field.
#[derive(Clone, Default, Serialize, Deserialize)]
struct New<const BUG: u8> {
    sum: u64,
    versions: Vec<u32>,
    #[serde(default)]
    ticks: u64,
}

#[derive(Serialize, Deserialize)]
enum NewCommand {
    Add(u64),
    Tick,
}

impl<const BUG: u8> Replicated for New<BUG> {
    type Command = NewCommand;
    type Reply = u64;
    type Query = ();
    type Answer = ();
    const VERSION: u32 = 3;

    fn apply(&mut self, command: NewCommand) -> u64 {
        match command {
            NewCommand::Add(more) if BUG == CHANGES_EARLY || self.versions.contains(&3) => {
                self.sum += 2 * more;
            }
            NewCommand::Add(more) => self.sum += more,
            NewCommand::Tick => self.ticks += 1,
        }
        self.sum
    }

    fn introduced_in(command: &NewCommand) -> u32 {
        if matches!(command, NewCommand::Tick) && BUG != FORGETS_VERSION { 3 } else { 1 }
    }

    fn begin_version(&mut self, version: u32) {
        self.versions.push(version);
    }

    fn query(&self, (): ()) {}
}

struct Updating<const BUG: u8>;

impl<const BUG: u8> TypedWorkload for Updating<BUG> {
    type State = New<BUG>;

    fn state(&self) -> New<BUG> {
        New::default()
    }

    fn run_client(&self, client: &SimulatedClient<New<BUG>>, _random: &mut Random) -> TaskResult {
        client.call(if client.number() == 0 { NewCommand::Add(1) } else { NewCommand::Tick })?;
        Ok(())
    }

    fn check_end(&self, state: &New<BUG>) -> Result<(), String> {
        if state.versions == [2, 3] { Ok(()) } else { Err(format!("{:?} have begun", state.versions)) }
    }
}

fn update<const BUG: u8>() -> Report {
    let plan = short(Simulation::new(1).nodes(3).faults(Faults::none()), 2).to_plan();
    run(plan, typed(Updating::<BUG>).upgraded_from(typed(Adding)), false)
}

fn broken(report: Report) -> Option<&'static str> {
    report.violation.map(|violation| violation.guarantee)
}

#[test]
fn rolling_upgrade_passes_and_planted_bugs_are_detected() {
    let report = update::<NO_BUG>();
    assert_eq!((&report.violation, report.counts.executed("Fault Install")), (&None, 3));
    assert_eq!(broken(update::<FORGETS_VERSION>()), Some("compatibility of programs"));
    assert_eq!(broken(update::<CHANGES_EARLY>()), Some(Violation::EQUAL_STATES));
}

/// An on-disk state machine that stores a sum in a real file.
struct Stored {
    path: PathBuf,
    sum: u64,
    metadata: BTreeMap<u32, Vec<u8>>,
}

impl Stored {
    fn open(directory: &Path, forgets_sum: bool) -> Result<Self, DatabaseError> {
        let path = directory.join("sum");
        let (sum, metadata) =
            fs::read(&path).map_or(Ok(Default::default()), |bytes| state::decode(&bytes))?;
        Ok(Self { path, sum: if forgets_sum { 0 } else { sum }, metadata })
    }
}

impl OnDiskStateMachine for Stored {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = ();
    type View = u64;

    fn apply(&mut self, more: u64) -> Result<u64, DatabaseError> {
        self.sum += more;
        Ok(self.sum)
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<u64>, DatabaseError> {
        self.metadata.insert(key, metadata.to_vec());
        fs::write(&self.path, state::encode(&(self.sum, self.metadata.clone()))?)?;
        Ok(Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.metadata.get(&key).cloned())
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        Ok(())
    }

    fn view(&self) -> Result<u64, DatabaseError> {
        Ok(self.sum)
    }

    fn digest(sum: &u64) -> Result<Option<Digest>, DatabaseError> {
        Ok(Some(Digest::of(sum)?))
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let bytes = self.sum.to_le_bytes();
        Ok(DatabaseSnapshot::Stream(Box::new(move |output| output.write_all(&bytes))))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        let mut bytes = [0; 8];
        snapshot.read_exact(&mut bytes)?;
        self.sum = u64::from_le_bytes(bytes);
        Ok(())
    }

    fn query(_: &Self::View, (): ()) -> Result<(), DatabaseError> {
        Ok(())
    }
}

struct Storing {
    forgets_sum: bool,
    acknowledged: Cell<u64>,
}

impl TypedWorkload for Storing {
    type State = OnDisk<Stored>;

    fn state(&self) -> OnDisk<Stored> {
        let forgets_sum = self.forgets_sum;
        OnDisk::new(move |directory| Stored::open(directory, forgets_sum))
    }

    fn run_client(&self, client: &SimulatedClient<OnDisk<Stored>>, random: &mut Random) -> TaskResult {
        if random.per_mille(300) {
            client.call(1)?;
            self.acknowledged.update(|count| count + 1);
        }
        Ok(())
    }

    fn check_end(&self, sum: &u64) -> Result<(), String> {
        if (1..=*sum).contains(&self.acknowledged.get()) { Ok(()) } else { Err(format!("the sum is {sum}")) }
    }
}

#[test]
fn on_disk_state_survives_restart_and_disk_loss_and_a_planted_bug_is_found() {
    let mut plan = short(Simulation::new(1).nodes(3).faults(Faults::none()), 3).to_plan();
    plan.nodes.compact_after_bytes = 500;
    let (target, down) = (Target::Follower, Duration::from_millis(100));
    let simulate = |action, forgets_sum| {
        let plan = Plan { actions: vec![Planned::new(Duration::from_secs(2), action)], ..plan.clone() };
        broken(run(plan, on_disk(Storing { forgets_sum, acknowledged: Cell::new(0) }), false))
    };
    assert_eq!(simulate(Fault::EmptyDirectory.on(target, down), false), None);
    assert_eq!(simulate(Fault::Stop.on(target, down), false), None);
    assert_eq!(simulate(Fault::Stop.on(target, down), true), Some(Violation::DATABASE_CONTRACT));
}
