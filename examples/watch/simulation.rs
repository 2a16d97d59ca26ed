//! Runs the ledger, its read model and its outbox in simulated clusters with faults and restores.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use quorate::LeadershipGuard;
use quorate_events::{EventError, Position};
use quorate_simulator::{
    Random, Simulation,
    typed::{SimulatedClient, TaskResult, TypedWorkload, typed},
};
use redb::{Database, backends::InMemoryBackend};

use crate::{
    ledger::{Account, Command, EVENTS, Event, Ledger, WEBHOOK},
    read_model::ReadModel,
};

/// Client 0 is the consumer, and the others write.
struct Banking {
    model: ReadModel,
    /// The balances at each position that a replica has reached.
    history: RefCell<BTreeMap<Position, BTreeMap<Account, u64>>>,
    delivered: RefCell<BTreeMap<Position, Event>>,
    /// The last key that the webhook got.
    last_key: Cell<Position>,
}

impl Banking {
    fn new() -> Self {
        let database = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
        Self {
            model: ReadModel::new(database, 2).unwrap(),
            history: RefCell::default(),
            delivered: RefCell::default(),
            last_key: Cell::new(Position::START),
        }
    }

    fn check_model(&self) {
        if let Some(position) = self.model.position().unwrap()
            && let Some(balances) = self.history.borrow().get(&position)
        {
            assert_eq!(self.model.balances().unwrap(), *balances, "the read model is wrong at {position}");
        }
    }
}

impl TypedWorkload for Banking {
    type State = Ledger;

    fn state(&self) -> Ledger {
        Ledger::new(40)
    }

    fn run_client(&self, client: &SimulatedClient<Ledger>, random: &mut Random) -> TaskResult {
        if client.number() == 0 {
            // The end of the task is the consumer's crash.
            return self.model.follow(client, || {
                self.check_model();
                random.per_mille(900)
            });
        }
        let account = random.below(8);
        let command = match random.below(3) {
            0 => Command::Deposit { account, amount: 100 },
            1 => Command::Transfer { from: account, to: random.below(8), amount: 30 },
            _ => Command::Hold { account, amount: 50, duration: Duration::from_millis(random.below(500)) },
        };
        let _may_be_rejected = client.call(command)?;
        Ok(())
    }

    fn run_leader(
        &self,
        server: &SimulatedClient<Ledger>,
        guard: &LeadershipGuard,
        _: &mut Random,
    ) -> TaskResult {
        let result = EVENTS.deliver(server, "main", guard, WEBHOOK, |delivery| {
            let key = delivery.position;
            assert!(
                key.number <= self.last_key.get().number + 1,
                "the webhook missed the event before {key}"
            );
            self.last_key.set(self.last_key.get().max(key));
            let earlier = self.delivered.borrow_mut().insert(key, delivery.event.clone());
            assert!(earlier.is_none_or(|earlier| earlier == *delivery.event), "{key} names two events");
            Ok::<_, EventError>(())
        });
        assert_eq!(result, Ok(()));
        Ok(())
    }

    fn check(&self, ledger: &Ledger) -> Result<(), String> {
        let balances = ledger.balances.clone().into_iter().collect();
        self.history.borrow_mut().insert(ledger.events.position(), balances);
        Ok(())
    }
}

#[test]
fn read_model_and_webhook_follow_the_ledger() {
    let settings = |simulation: Simulation| {
        simulation.nodes(3).clients(3).fault_phase(Duration::from_secs(3)).restores()
    };
    let checked = Simulation::check(1..=4, settings, || typed(Banking::new()));
    assert!(checked.counts.faults() > 3, "{checked}");
}
