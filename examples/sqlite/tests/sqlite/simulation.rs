//! Tests the database in simulated clusters during a rolling upgrade from version 1.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    path::Path,
    time::Duration,
};

use quorate::state::{Commit, DatabaseError, DatabaseSnapshot, Digest, OnDisk, OnDiskStateMachine};
use quorate_simulator::{
    Random, Simulation,
    typed::{SimulatedClient, TaskResult, TypedWorkload, on_disk},
};
use serde::{Deserialize, Serialize};
use sqlite_example::{Answer, Command, Database, Reply, Sql, Value, View};

use crate::{answer_text, execute, query, sql, text};

const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS accounts (id INTEGER PRIMARY KEY, balance CHECK (balance >= 0));
    INSERT OR IGNORE INTO accounts VALUES (0, 100), (1, 100), (2, 100);
    CREATE TABLE IF NOT EXISTS transfers (
        number, target REFERENCES accounts DEFERRABLE INITIALLY DEFERRED, at DEFAULT CURRENT_TIMESTAMP, code DEFAULT (random())
    )";

/// A transfer, which fails immediately on insufficient funds, or at commit if the target account does not
/// exist.
const TRANSFER: &str = "
    INSERT INTO transfers (number, target) VALUES (?1, ?3);
    UPDATE accounts SET balance = balance + ?4 WHERE id = ?3;
    UPDATE OR ROLLBACK accounts SET balance = balance - ?4 WHERE id = ?2";

/// Moves money between accounts.
#[derive(Default)]
struct Transfers {
    has_schema: Cell<bool>,
    sent: Cell<i64>,
    acknowledged: RefCell<BTreeSet<i64>>,
    failed: RefCell<BTreeSet<i64>>,
}

impl TypedWorkload for Transfers {
    type State = OnDisk<Database>;

    fn state(&self) -> OnDisk<Database> {
        OnDisk::new(Database::open)
    }

    fn run_client(&self, client: &SimulatedClient<OnDisk<Database>>, random: &mut Random) -> TaskResult {
        if !self.has_schema.get() {
            assert_eq!(text(client.call(execute(SCHEMA))?), "");
            self.has_schema.set(true);
        }
        match random.below(40) {
            0 => {
                let migrate = Command::Migrate("notes".to_owned(), sql("ALTER TABLE transfers ADD note", 0));
                assert_eq!(text(client.call(migrate)?), "");
            }
            1..5 => {
                assert_eq!(answer_text(client.query(sql("SELECT sum(balance) FROM accounts", 1))?), "300")
            }
            5..15 => {
                let number = self.sent.get() + 1;
                self.sent.set(number);
                let [from, to, amount] = [3, 4, 90].map(|end| random.below(end) as i64);
                let parameters = [number, from, to, amount].map(Value::Integer).into();
                let reply =
                    client.call(Command::Execute(Sql { parameters, ..sql(TRANSFER, random.number()) }))?;
                let numbers = if reply.is_ok() { &self.acknowledged } else { &self.failed };
                numbers.borrow_mut().insert(number);
            }
            _ => {}
        }
        Ok(())
    }

    fn check(&self, view: &View) -> Result<(), String> {
        let sum = query(view, "SELECT sum(balance) FROM accounts");
        if sum == "300" || sum.contains("no such table") { Ok(()) } else { Err(format!("the sum is {sum}")) }
    }

    fn check_end(&self, view: &View) -> Result<(), String> {
        assert_eq!(query(view, "PRAGMA integrity_check"), "ok");
        if self.has_schema.get() {
            let numbers = query(view, "SELECT number FROM transfers ORDER BY number");
            let numbers: Vec<i64> =
                numbers.split_whitespace().map(|number| number.parse().unwrap()).collect();
            assert!(numbers.is_sorted_by(|a, b| a < b), "a transfer was applied twice");
            let numbers = BTreeSet::from_iter(numbers);
            assert!(
                self.acknowledged.borrow().is_subset(&numbers) && self.failed.borrow().is_disjoint(&numbers)
            );
        }
        Ok(())
    }
}

/// Version 1 of the state machine, which had no migrations.
struct First(Database);

#[derive(Serialize, Deserialize)]
enum FirstCommand {
    Execute(Sql),
}

impl OnDiskStateMachine for First {
    type Command = FirstCommand;
    type Reply = Reply;
    type Query = Sql;
    type Answer = Answer;
    type View = View;

    fn apply(&mut self, FirstCommand::Execute(sql): FirstCommand) -> Result<Reply, DatabaseError> {
        self.0.apply(Command::Execute(sql))
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<Reply>, DatabaseError> {
        self.0.commit(key, metadata)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        self.0.metadata(key)
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        self.0.sync()
    }

    fn view(&self) -> Result<View, DatabaseError> {
        self.0.view()
    }

    fn query(view: &View, sql: Sql) -> Result<Answer, DatabaseError> {
        Database::query(view, sql)
    }

    fn digest(view: &View) -> Result<Option<Digest>, DatabaseError> {
        Database::digest(view)
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        self.0.snapshot()
    }
}

/// The clients of version 1, which check the sum of all balances.
struct Audits;

impl TypedWorkload for Audits {
    type State = OnDisk<First>;

    fn state(&self) -> OnDisk<First> {
        OnDisk::new(|directory: &Path| Database::open(directory).map(First))
    }

    fn run_client(&self, client: &SimulatedClient<OnDisk<First>>, random: &mut Random) -> TaskResult {
        if random.per_mille(100) {
            let sum = answer_text(client.query(sql("SELECT sum(balance) FROM accounts", 1))?);
            assert!(sum == "300" || sum.contains("no such table"), "the sum is {sum}");
        }
        Ok(())
    }
}

#[test]
fn transfers_survive_faults_and_rolling_upgrade() {
    let checked = Simulation::check(
        1..=2,
        |simulation| simulation.nodes(3).clients(2).fault_phase(Duration::from_secs(5)),
        || on_disk(Transfers::default()).upgraded_from(on_disk(Audits)),
    );
    println!("{checked}");
    assert!(checked.counts.executed("Fault Install") > 0, "{checked}");
    assert!(checked.counts.of(quorate_simulator::Count::DatabasesChecked) > 0, "{checked}");
}
