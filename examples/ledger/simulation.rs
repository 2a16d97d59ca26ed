//! Tests the ledger in simulated clusters with power failures, backup restores and extreme amounts.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use quorate::state::OnDisk;
use quorate_simulator::{
    Count, Random, Simulation,
    typed::{SimulatedClient, TaskResult, TypedWorkload, on_disk},
};

use crate::ledger::{Command, Ledger, LedgerView, Posting};

/// Most payments add 1 to Ada's account, so her balance counts them. The rest post extreme amounts to Bob's.
#[derive(Default)]
struct Payments {
    sent: Cell<i64>,
    /// When each payment to Ada was acknowledged.
    acknowledged: RefCell<Vec<Duration>>,
}

impl TypedWorkload for Payments {
    type State = OnDisk<Ledger>;

    fn state(&self) -> OnDisk<Ledger> {
        OnDisk::new(Ledger::open)
    }

    fn run_client(&self, client: &SimulatedClient<OnDisk<Ledger>>, random: &mut Random) -> TaskResult {
        let post = |account: &str, amount| {
            client.call(Command::Post(Posting {
                account: account.to_owned(),
                amount,
                purpose: String::new(),
            }))
        };
        match random.below(20) {
            0 => drop(post("bob", i64::MAX)?),
            1 => drop(post("bob", i64::MIN)?),
            2..6 => {
                self.sent.update(|sent| sent + 1);
                let _reply = post("ada", 1)?;
                self.acknowledged.borrow_mut().push(client.now());
            }
            _ => {}
        }
        Ok(())
    }

    fn on_restore(&self, taken: Duration) {
        self.acknowledged.borrow_mut().retain(|acknowledged| *acknowledged < taken);
    }

    fn check_end(&self, ledger: &LedgerView) -> Result<(), String> {
        let balance = ledger.balance("ada").map_err(|error| error.to_string())?;
        let possible = i64::try_from(self.acknowledged.borrow().len()).unwrap()..=self.sent.get();
        if possible.contains(&balance) {
            Ok(())
        } else {
            Err(format!("Ada's balance is {balance}, expected {possible:?}"))
        }
    }
}

#[test]
fn postings_are_applied_exactly_once() {
    let short = |simulation: Simulation| {
        simulation.nodes(3).clients(2).fault_phase(Duration::from_secs(2)).restores()
    };
    let checked = Simulation::check(1..=1, short, || on_disk(Payments::default()));
    assert!(checked.counts.of(Count::BackupsRestored) > 0, "{checked}");
    assert!(checked.counts.of(Count::DatabasesChecked) > 0, "{checked}");
}
