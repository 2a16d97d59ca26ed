//! Runs a consumer and an outbox in random plans, with crashes, a restore and a rolling upgrade.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    marker::PhantomData,
    rc::Rc,
    sync::atomic::AtomicU64,
};

use quorate::LeadershipGuard;
use quorate_simulator::{
    Random, Simulation,
    typed::{SimulatedClient, TaskResult, Typed, TypedWorkload, typed},
};

use super::{
    bank::{Balances, Epochs},
    *,
};

const ACCOUNTS: u64 = 8;

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    /// Positions do not change with the epoch.
    ConstantEpoch,
    /// A load treats both accounts of a payment alike.
    OnePagePerEvent,
    /// The consumer polls again before it stores its events.
    EarlyAcknowledgement,
}

/// How often the interesting cases occurred in all runs.
#[derive(Default, Debug)]
struct Coverage {
    comparisons: AtomicU64,
    loads: AtomicU64,
    discarded_positions: AtomicU64,
    unknown_events: AtomicU64,
    deliveries: AtomicU64,
    duplicates: AtomicU64,
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Everything outside the cluster, which both releases share.
#[derive(Default)]
struct World {
    bug: Option<Bug>,
    coverage: Arc<Coverage>,
    payments: Cell<u64>,
    is_restored: Cell<bool>,
    model: RefCell<Option<Model>>,
    /// The balances at each position that an upgraded replica has reached.
    history: RefCell<BTreeMap<Position, Balances>>,
    keys: RefCell<BTreeMap<Id, Position>>,
    ids: RefCell<BTreeMap<Position, Id>>,
}

/// Client 0 is the consumer, and the others write.
struct Banking<E>(Rc<World>, PhantomData<E>);

impl World {
    fn store(&self, model: Model) {
        if let Some(balances) = self.history.borrow().get(&model.position) {
            assert_eq!(model.balances, *balances, "the read model is wrong at {}", model.position);
            count(&self.coverage.comparisons);
        }
        self.model.replace(Some(model));
    }

    /// Runs the consumer until it crashes.
    fn consume<E: Event>(
        &self,
        client: &SimulatedClient<Bank<E>>,
        random: &mut Random,
    ) -> Result<(), EventError> {
        let stored = self.model.borrow().clone();
        // Sometimes the consumer loses its disk.
        let Some(mut model) = stored.filter(|_| random.per_mille(850)) else {
            self.model.take();
            let checks_only_payer = self.bug == Some(Bug::OnePagePerEvent);
            self.store(Loader { checks_only_payer, ..Loader::new(2) }.load(Bank::EVENTS, client, || {})?);
            count(&self.coverage.loads);
            return Ok(());
        };
        let mut consumer = Bank::EVENTS.consumer(client, MODEL, model.position);
        loop {
            model.apply(&consumer.poll(SECOND)?);
            if random.per_mille(100) {
                return Ok(());
            }
            if self.bug != Some(Bug::EarlyAcknowledgement) {
                self.store(model.clone());
            }
        }
    }

    fn receive(&self, key: Position, event: &New) {
        let mut keys = self.keys.borrow_mut();
        assert!(
            event.previous == (0, 0) || keys.contains_key(&event.previous),
            "an event before {key} is missing"
        );
        let known_key = keys.insert(event.id, key);
        assert!(known_key.is_none_or(|known| known == key), "an event has the keys {known_key:?} and {key}");
        let known_id = self.ids.borrow_mut().insert(key, event.id);
        assert!(known_id.is_none_or(|known| known == event.id), "{key} names two events");
        count(if known_key.is_some() { &self.coverage.duplicates } else { &self.coverage.deliveries });
    }
}

impl<E: Event> TypedWorkload for Banking<E> {
    type State = Bank<E>;

    fn state(&self) -> Bank<E> {
        let mut bank = Bank::new(Some(EventLog::new(Limit::Backpressure(60)).with_consumer(WEBHOOK)));
        if self.0.bug == Some(Bug::ConstantEpoch) {
            bank.epochs = Epochs::Constant;
        }
        bank
    }

    fn run_client(&self, client: &SimulatedClient<Bank<E>>, random: &mut Random) -> TaskResult {
        let world = &self.0;
        if client.number() > 0 {
            world.payments.update(|payments| payments + 2);
            let [from, to] = [(); 2].map(|()| random.below(ACCOUNTS).try_into().unwrap());
            let hold = random.per_mille(200).then(|| Duration::from_millis(random.below(500)));
            let payment = Payment { number: world.payments.get(), from, to, amount: 10, memo_bytes: 0, hold };
            client.call(Command::Pay(vec![payment]))?;
            return Ok(());
        }
        match world.consume(client, random) {
            Ok(()) | Err(EventError::Call(_)) => {}
            Err(EventError::UnknownEvent { .. }) if E::VERSION == 1 => count(&world.coverage.unknown_events),
            Err(EventError::Log(LogError::Discarded(_))) if world.is_restored.get() => {
                count(&world.coverage.discarded_positions);
                world.model.take();
            }
            // The backup may be older than the consumer's registration.
            Err(EventError::Log(LogError::Freed(_))) if world.is_restored.get() => drop(world.model.take()),
            Err(error) => panic!("the consumer failed: {error}"),
        }
        Ok(())
    }

    fn run_leader(
        &self,
        server: &SimulatedClient<Bank<E>>,
        guard: &LeadershipGuard,
        random: &mut Random,
    ) -> TaskResult {
        let delivered = Bank::EVENTS.deliver(server, "main", guard, WEBHOOK, |delivery| {
            if random.per_mille(20) {
                return Err("the request was lost");
            }
            self.0.receive(delivery.position, &E::clone(delivery.event).into());
            if random.per_mille(20) { Err("the response was lost") } else { Ok(()) }
        });
        assert_eq!(delivered, Ok(()));
        Ok(())
    }

    fn on_restore(&self, _taken: Duration) {
        self.0.is_restored.set(true);
    }

    fn check(&self, bank: &Bank<E>) -> Result<(), String> {
        let position = bank.events.as_ref().unwrap().position();
        let known = self.0.history.borrow_mut().insert(position, bank.balances.clone());
        if known.is_none_or(|known| known == bank.balances) {
            Ok(())
        } else {
            Err(format!("{position} names two states"))
        }
    }

    /// The clients have stopped, so each event is either delivered or still in the log.
    fn check_end(&self, bank: &Bank<E>) -> Result<(), String> {
        let log = bank.events.as_ref().unwrap();
        let events: Vec<_> = log.iter().map(|(position, event)| (position, event.clone())).collect();
        let last_freed = events.first().map_or(bank.last, |(_, event)| event.clone().into().previous);
        if last_freed != (0, 0) && !self.0.keys.borrow().contains_key(&last_freed) {
            return Err("an event was freed before its delivery".into());
        }

        let Some(mut model) = self.0.model.take() else {
            return Ok(());
        };
        let is_current = model.position == log.position();
        let rest: Vec<_> =
            events.iter().filter(|(position, _)| position.number > model.position.number).cloned().collect();
        let is_kept = events.iter().any(|(position, _)| *position == model.position);
        // Without its own event, the log cannot show whether a position has survived the restore.
        if self.0.is_restored.get() && !is_current && !is_kept {
            return Ok(());
        }
        model.apply(&rest);
        if model.balances == bank.balances {
            Ok(())
        } else {
            Err("the read model differs from the state".into())
        }
    }
}

fn workload(bug: Option<Bug>, coverage: &Arc<Coverage>) -> Typed {
    let world = Rc::new(World { bug, coverage: Arc::clone(coverage), ..World::default() });
    let old = typed(Banking::<Old>(Rc::clone(&world), PhantomData));
    typed(Banking::<New>(world, PhantomData)).upgraded_from(old)
}

fn settings(simulation: Simulation) -> Simulation {
    simulation.nodes(3).clients(3).fault_phase(5 * SECOND).restores()
}

#[test]
fn read_model_equals_the_state_and_the_receiver_gets_every_event() {
    let coverage = Arc::default();
    let checked = Simulation::check(1..=8, settings, || workload(None, &coverage));
    println!("{checked}\n{coverage:?}");
    let Coverage { comparisons, loads, discarded_positions, unknown_events, deliveries, duplicates } =
        &*coverage;
    let counters = [comparisons, loads, discarded_positions, unknown_events, deliveries, duplicates];
    let is_single_seed = std::env::var_os("QUORATE_SEED").is_some();
    assert!(is_single_seed || counters.iter().all(|count| count.load(Ordering::Relaxed) > 0), "{coverage:?}");
}

#[test]
fn planted_bugs_are_found() {
    for (bug, message) in [
        (Bug::ConstantEpoch, "names two"),
        (Bug::OnePagePerEvent, "the read model"),
        (Bug::EarlyAcknowledgement, "no longer kept"),
    ] {
        let coverage = Arc::default();
        let (seed, violation) =
            Simulation::first_violation(1..=100, settings, || workload(Some(bug), &coverage)).unwrap();
        assert!(violation.message.contains(message), "seed {seed}: {violation}");
    }
}
