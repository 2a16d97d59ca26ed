//! Tests watchers in simulated clusters, and checks that three common bugs are detected.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    marker::PhantomData,
};

use quorate::{CallError, Consistency, Replicated};
use quorate_simulator::{
    Count, Random, Simulation,
    typed::{SimulatedClient, TaskResult, Typed, TypedWorkload, typed},
};
use serde::{Deserialize, Serialize};

use super::{
    watch::{Answer, Change, Position, Query},
    *,
};

/// Number of retained changes. Small enough that watchers sometimes fall behind and must reload all values.
const KEPT: usize = 20;
const CLIENTS: usize = 4;

/// The store, or a version of it with a bug.
trait Variant: Replicated<Command: From<Command>, Query = Query, Answer = Answer> {
    fn of(store: Store) -> Self;
    fn store(&self) -> &Store;

    /// Fetches the updates after `known`. The default implementation uses the example's client code.
    fn fetch(
        client: &SimulatedClient<Self>,
        prefix: &str,
        mut known: Option<Position>,
    ) -> Result<Answer, CallError> {
        let updates = next_updates(client, prefix, &mut known)?;
        Ok(Some((known.expect("`next_updates` sets the position"), updates)))
    }
}

impl Variant for Store {
    fn of(store: Store) -> Self {
        store
    }

    fn store(&self) -> &Store {
        self
    }
}

/// A buggy store that tracks each watcher's position on the server. If a response is lost, its changes are
/// never retransmitted.
#[derive(Clone, Serialize, Deserialize)]
struct TracksWatchers {
    store: Store,
    told: BTreeMap<String, Position>,
}

impl Variant for TracksWatchers {
    fn fetch(
        client: &SimulatedClient<Self>,
        prefix: &str,
        _known: Option<Position>,
    ) -> Result<Answer, CallError> {
        client.call(TrackingCommand::TakeUpdates(prefix.to_owned()))
    }

    fn of(store: Store) -> Self {
        Self { store, told: BTreeMap::new() }
    }

    fn store(&self) -> &Store {
        &self.store
    }
}

#[derive(Serialize, Deserialize)]
enum TrackingCommand {
    Write(Command),
    TakeUpdates(String),
}

impl From<Command> for TrackingCommand {
    fn from(command: Command) -> Self {
        Self::Write(command)
    }
}

impl Replicated for TracksWatchers {
    type Command = TrackingCommand;
    type Reply = Answer;
    type Query = Query;
    type Answer = Answer;

    fn apply(&mut self, command: TrackingCommand) -> Answer {
        let prefix = match command {
            TrackingCommand::Write(command) => {
                self.store.apply(command);
                return None;
            }
            TrackingCommand::TakeUpdates(prefix) => prefix,
        };
        let updates = self.store.updates(&prefix, self.told.get(&prefix).copied());
        if let Some((last, _)) = &updates {
            self.told.insert(prefix, *last);
        }
        updates
    }

    fn query(&self, query: Query) -> Answer {
        self.store.query(query)
    }
}

/// A buggy store that returns the retained changes even if the watcher missed earlier ones.
#[derive(Clone, Serialize, Deserialize)]
struct HidesGaps(Store);

impl Variant for HidesGaps {
    fn of(store: Store) -> Self {
        Self(store)
    }

    fn store(&self) -> &Store {
        &self.0
    }
}

impl Replicated for HidesGaps {
    type Command = Command;
    type Reply = ();
    type Query = Query;
    type Answer = Answer;

    fn apply(&mut self, command: Command) {
        self.0.apply(command);
    }

    fn query(&self, Query::Updates { prefix, after }: Query) -> Answer {
        let kept = self.0.changes.front().map_or(0, |first| first.number - 1);
        self.0.updates(&prefix, after.map(|(epoch, last)| (epoch, last.max(kept))))
    }
}

/// A buggy store whose positions do not include the epoch.
#[derive(Clone, Serialize, Deserialize)]
struct IgnoresEpochs(Store);

impl Variant for IgnoresEpochs {
    fn of(store: Store) -> Self {
        Self(store)
    }

    fn store(&self) -> &Store {
        &self.0
    }
}

impl Replicated for IgnoresEpochs {
    type Command = Command;
    type Reply = ();
    type Query = Query;
    type Answer = Answer;

    fn apply(&mut self, command: Command) {
        self.0.apply(command);
    }

    fn query(&self, query: Query) -> Answer {
        self.0.query(query)
    }
}

/// The simulated clients. The first two write, and the others watch.
struct Watching<V> {
    /// Every change applied by any server, keyed by sequence number.
    changes: RefCell<BTreeMap<u64, Change>>,
    /// Each watcher's position and its copy of the watched values.
    watchers: RefCell<BTreeMap<usize, Known>>,
    /// Watchers that have not reloaded all values since the restore.
    stale: RefCell<BTreeSet<usize>>,
    written: Cell<u64>,
    variant: PhantomData<V>,
}

type Known = (Option<Position>, BTreeMap<String, String>);

impl<V> Watching<V> {
    fn new() -> Self {
        Self {
            changes: RefCell::default(),
            watchers: RefCell::default(),
            stale: RefCell::default(),
            written: Cell::new(0),
            variant: PhantomData,
        }
    }

    fn position(&self, client: usize) -> Option<Position> {
        self.watchers.borrow_mut().entry(client).or_default().0
    }

    /// Returns the key prefix that a client watches.
    fn prefix(client: usize) -> &'static str {
        if client == 2 { "" } else { "a/" }
    }

    fn receive(&self, client: usize, (last, updates): (Position, Updates)) {
        let mut watchers = self.watchers.borrow_mut();
        let (after, values) = watchers.entry(client).or_default();
        match updates {
            Updates::All(all) => {
                *values = all;
                self.stale.borrow_mut().remove(&client);
            }
            Updates::Changes(changes) => {
                let is_stale = self.stale.borrow().contains(&client);
                assert!(!is_stale, "client {client} received changes from a different history");
                let all = self.changes.borrow();
                let range = after.unwrap_or_default().1 + 1..=last.1;
                let expected = all.range(range).map(|(_, change)| change);
                let expected = expected.filter(|change| change.key.starts_with(Self::prefix(client)));
                assert!(
                    expected.eq(&changes),
                    "client {client} received changes {changes:?} after {after:?}"
                );
                for change in changes {
                    match change.value {
                        Some(value) => values.insert(change.key, value),
                        None => values.remove(&change.key),
                    };
                }
            }
        }
        *after = Some(last);
    }
}

impl<V: Variant> TypedWorkload for Watching<V> {
    type State = V;

    fn state(&self) -> V {
        V::of(Store::keeping(KEPT))
    }

    fn run_client(&self, client: &SimulatedClient<V>, random: &mut Random) -> TaskResult {
        let number = client.number();
        if number < 2 {
            self.written.update(|written| written + 1);
            let key = format!("{}/{}", random.pick(&["a", "b"]).unwrap_or(&"a"), random.below(3));
            let value = if random.per_mille(200) { None } else { Some(self.written.get().to_string()) };
            client.call(V::Command::from(Command::Put(key, value)))?;
            return Ok(());
        }
        // Stale reads are harmless: a lagging server just returns no changes.
        let consistency = if random.per_mille(500) { Consistency::Local } else { Consistency::Linearizable };
        let client = client.with_consistency(consistency);
        if let Some(updates) = V::fetch(&client, Self::prefix(number), self.position(number))? {
            self.receive(number, updates);
        }
        Ok(())
    }

    /// Watchers keep their positions across a restore.
    fn on_restore(&self, _taken: Duration) {
        self.changes.take();
        for (client, (position, _)) in self.watchers.borrow().iter() {
            if position.is_some_and(|(_, last)| last > 0) {
                self.stale.borrow_mut().insert(*client);
            }
        }
    }

    fn check(&self, state: &V) -> Result<(), String> {
        let mut known = self.changes.borrow_mut();
        for change in state.store().changes.iter().rev() {
            if known.contains_key(&change.number) {
                break;
            }
            known.insert(change.number, change.clone());
        }
        Ok(())
    }

    /// Checks that each watcher's values match the store after it reads the remaining changes.
    fn check_end(&self, state: &V) -> Result<(), String> {
        for client in 2..CLIENTS {
            if let Some(updates) = state.store().updates(Self::prefix(client), self.position(client)) {
                self.receive(client, updates);
            }
            let Some((_, Updates::All(all))) = state.store().updates(Self::prefix(client), None) else {
                continue;
            };
            let known = &self.watchers.borrow()[&client].1;
            if *known != all {
                return Err(format!("client {client} has {known:?}, but the store has {all:?}"));
            }
        }
        Ok(())
    }
}

fn short(simulation: Simulation) -> Simulation {
    simulation.nodes(3).fault_phase(Duration::from_secs(3)).clients(CLIENTS)
}

#[test]
fn watchers_see_each_change_exactly_once() {
    let checked = Simulation::check(
        1..=4,
        |simulation| short(simulation).restores().extreme_arguments(),
        || typed(Watching::<Store>::new()),
    );
    // Make sure that the simulations exercised enough faults and requests.
    assert!(checked.counts.faults() > 3 && checked.counts.of(Count::ReadsLocal) > 40, "{checked}");
}

fn find(workload: impl Fn() -> Typed + Sync) {
    let (seed, violation) = Simulation::first_violation(1..=200, short, workload).unwrap();
    println!("seed {seed}: {violation}");
    assert!(violation.message.contains("received changes"), "{violation}");
}

#[test]
fn server_side_position_bug_is_found() {
    find(|| typed(Watching::<TracksWatchers>::new()));
}

#[test]
fn hidden_gap_bug_is_found() {
    find(|| typed(Watching::<HidesGaps>::new()));
}

#[test]
fn missing_epoch_bug_is_found() {
    let restoring = |simulation| short(simulation).restores();
    let found = Simulation::first_violation(1..=200, restoring, || typed(Watching::<IgnoresEpochs>::new()));
    let (seed, violation) = found.unwrap();
    assert!(violation.message.contains("from a different history"), "seed {seed}: {violation}");
}
