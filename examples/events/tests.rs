//! Tests accounts and a statistic in simulated clusters, and versions with the usual mistakes.

use std::{cell::Cell, collections::BTreeMap, marker::PhantomData, time::Duration};

use quorate::{Consistency, Replicated};
use quorate_simulator::{
    Count, Random, Simulation,
    typed::{Done, Step, TypedWorkload, typed},
};
use serde::{Deserialize, Serialize};

use super::{
    events::{Command, Event, Reply, Sum},
    *,
};

/// This client computes a statistic. The others pay.
const STATISTICIAN: usize = 3;

/// The journal, or a version of it with a bug.
trait Variant: Replicated<Command = Command, Reply = Reply> + Default {
    fn journal(&self) -> &Journal;
}

impl Variant for Journal {
    fn journal(&self) -> &Journal {
        self
    }
}

/// A journal with a bug: it records every event, even if the account has changed since the client read it.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Careless(Journal);

impl Variant for Careless {
    fn journal(&self) -> &Journal {
        &self.0
    }
}

impl Replicated for Careless {
    type Command = Command;
    type Reply = Reply;

    fn apply(&mut self, command: Command) -> Reply {
        let Command::Record(event, _) = command else { return self.0.apply(command) };
        let known = self.0.accounts.get(&event.account).copied().unwrap_or_default();
        self.0.apply(Command::Record(event, known))
    }

    fn query(&self, command: &Command) -> Option<Reply> {
        self.0.query(command)
    }
}

/// The simulated clients.
struct Paying<V> {
    /// The payment that each client wants to make, while it reads the account.
    wishes: BTreeMap<usize, Event>,
    /// The command that each client sends next.
    decided: BTreeMap<usize, Command>,
    /// The total that the statistician has computed, and the one on its disk.
    total: Sum,
    stored: Sum,
    /// The bug: it stores the money and the position one after the other.
    stores_apart: bool,
    /// The total that was last compared with the events.
    compared: Cell<Sum>,
    variant: PhantomData<V>,
}

impl<V> Paying<V> {
    fn new(stores_apart: bool) -> Self {
        let (wishes, decided, total) = (BTreeMap::new(), BTreeMap::new(), Sum::default());
        let compared = Cell::new(total);
        Self { wishes, decided, total, stored: total, stores_apart, compared, variant: PhantomData }
    }

    /// The statistician stores its total. It may crash meanwhile, and then starts again.
    fn store(&mut self, random: &mut Random) {
        let is_crash = random.per_mille(200);
        if self.stores_apart {
            self.stored.money = self.total.money;
        }
        if is_crash {
            self.total = self.stored;
        }
        self.stored = self.total;
    }
}

impl<V: Variant> TypedWorkload for Paying<V> {
    type State = V;

    fn state(&self) -> V {
        V::default()
    }

    fn next(&mut self, client: usize, _now: Duration, random: &mut Random) -> Step<Command> {
        if client == STATISTICIAN {
            self.store(random);
            return Step::Query(Command::After(self.total.events), Consistency::Linearizable);
        }
        if let Some(command) = self.decided.remove(&client) {
            return Step::Call(command);
        }
        let account = random.pick(&["ada", "bob"]).unwrap_or(&"ada").to_string();
        let money = i64::try_from(random.below(20)).unwrap() - 10;
        self.wishes.insert(client, Event { account: account.clone(), money });
        // A server that is behind returns an outdated sum. The payment is then refused.
        let consistency = if random.per_mille(300) { Consistency::Local } else { Consistency::Linearizable };
        Step::Query(Command::Account(account), consistency)
    }

    fn on_done(&mut self, done: Done<V>) {
        match done.result {
            Ok(Reply::Events(events)) => events.iter().for_each(|event| self.total.add(event)),
            Ok(Reply::Account(known)) => {
                let wish = self.wishes.remove(&done.client).filter(|event| known.money + event.money >= 0);
                self.decided.extend(wish.map(|event| (done.client, Command::Record(event, known))));
            }
            Ok(Reply::Recorded) | Err(_) => {}
        }
    }

    fn check(&self, state: &V) -> Result<(), String> {
        let journal = state.journal();
        if let Some((name, account)) = journal.accounts.iter().find(|(_, account)| account.money < 0) {
            return Err(format!("{name} has {}", account.money));
        }
        if self.compared.get() == self.total {
            return Ok(());
        }
        let Some(events) = journal.events.get(..self.total.events) else { return Ok(()) };
        let money: i64 = events.iter().map(|event| event.money).sum();
        if money == self.total.money {
            self.compared.set(self.total);
            Ok(())
        } else {
            Err(format!("after {} events there is {money}, and not {}", events.len(), self.total.money))
        }
    }

    fn check_end(&mut self, state: &V) -> Result<(), String> {
        // The sums must be equal to those that are computed from all events.
        let journal = state.journal();
        let mut accounts: BTreeMap<String, Sum> = BTreeMap::new();
        for event in &journal.events {
            accounts.entry(event.account.clone()).or_default().add(event);
        }
        if accounts == journal.accounts { Ok(()) } else { Err(format!("the events come to {accounts:?}")) }
    }
}

fn short(simulation: Simulation) -> Simulation {
    simulation.nodes(3).fault_phase(Duration::from_secs(3)).clients(STATISTICIAN + 1)
}

#[test]
fn nobody_spends_more_than_there_is_and_every_event_is_counted_once() {
    let checked = Simulation::check(1..=4, short, || typed(Paying::<Journal>::new(false)));
    // The simulations must have caused enough faults and requests.
    assert!(checked.counts.faults() > 3 && checked.counts.of(Count::Commands) > 40, "{checked}");
    assert!(checked.counts.of(Count::ReadsLinearizable) > 40, "{checked}");
}

#[test]
fn a_journal_that_does_not_compare_versions_is_convicted() {
    let workload = || typed(Paying::<Careless>::new(false));
    let (seed, violation) = Simulation::first_violation(1..=200, short, workload).unwrap();
    println!("seed {seed}: {violation}");
    assert!(violation.message.contains("has -"), "{violation}");
}

#[test]
fn a_statistician_that_stores_its_position_later_is_convicted() {
    let workload = || typed(Paying::<Journal>::new(true));
    let (seed, violation) = Simulation::first_violation(1..=200, short, workload).unwrap();
    println!("seed {seed}: {violation}");
    assert!(violation.message.contains("events there is"), "{violation}");
}
