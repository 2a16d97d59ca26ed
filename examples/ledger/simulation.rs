//! Tests the ledger in simulated clusters, with power failures, restores of backups, and the greatest
//! amounts.

use std::time::Duration;

use quorate::state::OnDisk;
use quorate_simulator::{
    Count, Random, Simulation,
    typed::{Done, Step, TypedWorkload, on_disk},
};

use crate::ledger::{Command, Ledger, LedgerView, Posting};

/// Most clients pay 1 to Ada, so her balance counts their postings. Others pay extreme amounts to Bob.
#[derive(Default)]
struct Payments {
    sent: i64,
    /// When each payment to Ada was acknowledged.
    acknowledged: Vec<Duration>,
}

impl TypedWorkload for Payments {
    type State = OnDisk<Ledger>;

    fn state(&self) -> OnDisk<Ledger> {
        OnDisk::new(Ledger::open)
    }

    fn next(&mut self, _client: usize, _now: Duration, random: &mut Random) -> Step<Command> {
        let (account, amount) = match random.below(20) {
            0 => ("bob", i64::MAX),
            1 => ("bob", i64::MIN),
            2..6 => ("ada", 1),
            _ => return Step::Pause,
        };
        self.sent += i64::from(account == "ada");
        Step::Call(Command::Post(Posting { account: account.to_owned(), amount, purpose: String::new() }))
    }

    fn on_done(&mut self, done: Done<OnDisk<Ledger>>) {
        if done.result.is_ok() && matches!(done.command, Command::Post(posting) if posting.account == "ada") {
            self.acknowledged.push(done.ended);
        }
    }

    fn on_restore(&mut self, taken: Duration) {
        self.acknowledged.retain(|acknowledged| *acknowledged < taken);
    }

    fn check_end(&mut self, ledger: &LedgerView) -> Result<(), String> {
        let balance = ledger.balance("ada").map_err(|error| error.to_string())?;
        let possible = i64::try_from(self.acknowledged.len()).unwrap()..=self.sent;
        if possible.contains(&balance) {
            Ok(())
        } else {
            Err(format!("Ada has {balance}, and not {possible:?}"))
        }
    }
}

#[test]
fn no_posting_is_lost_or_made_twice() {
    let short = |simulation: Simulation| {
        simulation.nodes(3).clients(2).fault_phase(Duration::from_secs(2)).restores()
    };
    let checked = Simulation::check(1..=1, short, || on_disk(Payments::default()));
    assert!(checked.counts.of(Count::BackupsRestored) > 0, "{checked}");
}
