//! Tests watchers in simulated clusters, and three stores with the usual mistakes.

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

/// The number of stored changes. It is so small that watchers sometimes miss some, and have to read all
/// values again.
const KEPT: usize = 20;
const CLIENTS: usize = 4;

/// The store, or a version of it with a bug.
trait Variant: Replicated<Command: From<Command>, Query = Query, Answer = Answer> {
    fn of(store: Store) -> Self;
    fn store(&self) -> &Store;

    /// Gets the news after `known`, by default with the example's client code.
    fn fetch(
        client: &SimulatedClient<Self>,
        prefix: &str,
        mut known: Option<Position>,
    ) -> Result<Answer, CallError> {
        let news = next_news(client, prefix, &mut known)?;
        Ok(Some((known.expect("`next_news` sets the position"), news)))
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

/// A store with a bug: it remembers which changes it has sent to each watcher. If an answer is lost, it never
/// sends these changes again.
#[derive(Clone, Serialize, Deserialize)]
struct Remembers {
    store: Store,
    told: BTreeMap<String, Position>,
}

impl Variant for Remembers {
    fn fetch(
        client: &SimulatedClient<Self>,
        prefix: &str,
        _known: Option<Position>,
    ) -> Result<Answer, CallError> {
        client.call(RemembersCommand::TakeNews(prefix.to_owned()))
    }

    fn of(store: Store) -> Self {
        Self { store, told: BTreeMap::new() }
    }

    fn store(&self) -> &Store {
        &self.store
    }
}

#[derive(Serialize, Deserialize)]
enum RemembersCommand {
    Write(Command),
    TakeNews(String),
}

impl From<Command> for RemembersCommand {
    fn from(command: Command) -> Self {
        Self::Write(command)
    }
}

impl Replicated for Remembers {
    type Command = RemembersCommand;
    type Reply = Answer;
    type Query = Query;
    type Answer = Answer;

    fn apply(&mut self, command: RemembersCommand) -> Answer {
        let prefix = match command {
            RemembersCommand::Write(command) => {
                self.store.apply(command);
                return None;
            }
            RemembersCommand::TakeNews(prefix) => prefix,
        };
        let news = self.store.news(&prefix, self.told.get(&prefix).copied());
        if let Some((last, _)) = &news {
            self.told.insert(prefix, *last);
        }
        news
    }

    fn query(&self, query: Query) -> Answer {
        self.store.query(query)
    }
}

/// A store with a bug: it returns the changes that it still has, even if the watcher lacks earlier ones.
#[derive(Clone, Serialize, Deserialize)]
struct Conceals(Store);

impl Variant for Conceals {
    fn of(store: Store) -> Self {
        Self(store)
    }

    fn store(&self) -> &Store {
        &self.0
    }
}

impl Replicated for Conceals {
    type Command = Command;
    type Reply = ();
    type Query = Query;
    type Answer = Answer;

    fn apply(&mut self, command: Command) {
        self.0.apply(command);
    }

    fn query(&self, Query::News { prefix, after }: Query) -> Answer {
        let kept = self.0.changes.front().map_or(0, |first| first.number - 1);
        self.0.news(&prefix, after.map(|(epoch, last)| (epoch, last.max(kept))))
    }
}

/// A store with a bug: its positions do not contain the epoch.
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
    /// Every change that any server has ever made, by its number.
    changes: RefCell<BTreeMap<u64, Change>>,
    /// For each watcher, its position, and the values of its keys.
    watchers: RefCell<BTreeMap<usize, Known>>,
    /// The watchers that have not read all values since the restore.
    outdated: RefCell<BTreeSet<usize>>,
    written: Cell<u64>,
    variant: PhantomData<V>,
}

type Known = (Option<Position>, BTreeMap<String, String>);

impl<V> Watching<V> {
    fn new() -> Self {
        let (changes, watchers, outdated, written, variant) = Default::default();
        Self { changes, watchers, outdated, written, variant }
    }

    fn position(&self, client: usize) -> Option<Position> {
        self.watchers.borrow_mut().entry(client).or_default().0
    }

    /// The keys that a watcher watches.
    fn prefix(client: usize) -> &'static str {
        if client == 2 { "" } else { "a/" }
    }

    fn hear(&self, client: usize, (last, news): (Position, News)) {
        let mut watchers = self.watchers.borrow_mut();
        let (after, values) = watchers.entry(client).or_default();
        match news {
            News::All(all) => {
                *values = all;
                self.outdated.borrow_mut().remove(&client);
            }
            News::Changes(changes) => {
                let is_outdated = self.outdated.borrow().contains(&client);
                assert!(!is_outdated, "client {client} is told of changes of another history");
                let all = self.changes.borrow();
                let range = after.unwrap_or_default().1 + 1..=last.1;
                let expected = all.range(range).map(|(_, change)| change);
                let expected = expected.filter(|change| change.key.starts_with(Self::prefix(client)));
                assert!(expected.eq(&changes), "after {after:?}, client {client} is told of {changes:?}");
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
        // A server that is behind returns no changes, which does no harm.
        let consistency = if random.per_mille(500) { Consistency::Local } else { Consistency::Linearizable };
        let client = client.with_consistency(consistency);
        if let Some(news) = V::fetch(&client, Self::prefix(number), self.position(number))? {
            self.hear(number, news);
        }
        Ok(())
    }

    /// The watchers keep their positions.
    fn on_restore(&self, _taken: Duration) {
        self.changes.take();
        for (client, (position, _)) in self.watchers.borrow().iter() {
            if position.is_some_and(|(_, last)| last > 0) {
                self.outdated.borrow_mut().insert(*client);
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

    /// At the end, a watcher that reads the remaining changes must have exactly the values in the store.
    fn check_end(&self, state: &V) -> Result<(), String> {
        for client in 2..CLIENTS {
            if let Some(news) = state.store().news(Self::prefix(client), self.position(client)) {
                self.hear(client, news);
            }
            let Some((_, News::All(all))) = state.store().news(Self::prefix(client), None) else { continue };
            let known = &self.watchers.borrow()[&client].1;
            if *known != all {
                return Err(format!("client {client} knows {known:?}, and there is {all:?}"));
            }
        }
        Ok(())
    }
}

fn short(simulation: Simulation) -> Simulation {
    simulation.nodes(3).fault_phase(Duration::from_secs(3)).clients(CLIENTS)
}

#[test]
fn watchers_miss_nothing_and_see_nothing_twice() {
    let checked = Simulation::check(
        1..=4,
        |simulation| short(simulation).restores().extreme_arguments(),
        || typed(Watching::<Store>::new()),
    );
    // The simulations must have caused enough faults and requests.
    assert!(checked.counts.faults() > 3 && checked.counts.of(Count::ReadsLocal) > 40, "{checked}");
}

fn find(workload: impl Fn() -> Typed + Sync) {
    let (seed, violation) = Simulation::first_violation(1..=200, short, workload).unwrap();
    println!("seed {seed}: {violation}");
    assert!(violation.message.contains("is told of"), "{violation}");
}

#[test]
fn planted_bug_of_servers_that_remember_watchers_is_found() {
    find(|| typed(Watching::<Remembers>::new()));
}

#[test]
fn planted_bug_of_hiding_discarded_changes_is_found() {
    find(|| typed(Watching::<Conceals>::new()));
}

#[test]
fn planted_bug_of_positions_without_an_epoch_is_found() {
    let restoring = |simulation| short(simulation).restores();
    let found = Simulation::first_violation(1..=200, restoring, || typed(Watching::<IgnoresEpochs>::new()));
    let (seed, violation) = found.unwrap();
    assert!(violation.message.contains("of another history"), "seed {seed}: {violation}");
}
