//! A copy of the ledger's balances in [redb](https://docs.rs/redb), which a separate process keeps up to date.
//!
//! Each transaction stores the balances together with their position, so a crash can neither skip an event nor apply
//! one twice.

use std::{collections::BTreeMap, time::Duration};

use quorate::GroupApi;
use quorate_events::{EventError, Position};
use redb::{Database, ReadableDatabase as _, ReadableTable as _, Table, TableDefinition};

use crate::{
    Result,
    ledger::{Account, Answer, EVENTS, Ledger, Query},
};

const NAME: &str = "read-model";

const BALANCES: TableDefinition<'_, Account, u64> = TableDefinition::new("balances");

/// The position of the balances. It is `None` until they are completely loaded.
const POSITION: TableDefinition<'_, (), Option<(u64, u64)>> = TableDefinition::new("position");

pub(crate) struct ReadModel {
    database: Database,
    /// The number of balances that one query loads.
    page_rows: usize,
}

impl ReadModel {
    pub(crate) fn new(database: Database, page_rows: usize) -> Result<Self> {
        // Create the tables, so that reads find them.
        let transaction = database.begin_write()?;
        transaction.open_table(BALANCES)?;
        transaction.open_table(POSITION)?;
        transaction.commit()?;
        Ok(Self { database, page_rows })
    }

    /// Applies the ledger's events for as long as `is_running`. After an outage, call this again.
    pub(crate) fn follow(
        &self,
        ledger: &impl GroupApi<Ledger>,
        mut is_running: impl FnMut() -> bool,
    ) -> Result {
        let position = match self.position()? {
            Some(position) => position,
            None => self.load(ledger)?,
        };
        let mut consumer = EVENTS.consumer(ledger, NAME, position);
        while is_running() {
            let events = match consumer.poll(Duration::from_secs(10)) {
                Err(error) if error.is_position_lost() => {
                    consumer = EVENTS.consumer(ledger, NAME, self.load(ledger)?);
                    continue;
                }
                events => events?,
            };
            if !events.is_empty() {
                self.write(Some(consumer.position()), |balances| {
                    add(balances, events.iter().flat_map(|(_, event)| event.changes()))
                })?;
            }
        }
        Ok(())
    }

    /// Replaces the balances with the ledger's, while those keep changing.
    fn load(&self, ledger: &impl GroupApi<Ledger>) -> Result<Position> {
        let mut load = EVENTS.load(ledger, NAME)?;
        self.write(None, |balances| Ok(balances.retain(|_, _| false)?))?;
        loop {
            let query = Query::Balances { after: load.last_key().copied(), count: self.page_rows };
            let Answer::Balances { rows, position } = ledger.query(query).map_err(EventError::from)? else {
                return Err("the ledger did not answer with balances".into());
            };
            let replay = load.add_page(position, rows.last().map(|(account, _)| *account))?;
            self.write(load.position(), |balances| {
                let changes = replay.events.iter().flat_map(|event| event.changes());
                add(balances, changes.filter(|(account, _)| replay.applies_to(account)))?;
                for (account, balance) in rows {
                    balances.insert(account, balance)?;
                }
                Ok(())
            })?;
            if let Some(position) = load.position() {
                return Ok(position);
            }
        }
    }

    /// Changes the balances and their position in one durable transaction.
    fn write(
        &self,
        position: Option<Position>,
        change: impl FnOnce(&mut Table<'_, Account, u64>) -> Result,
    ) -> Result {
        let transaction = self.database.begin_write()?;
        change(&mut transaction.open_table(BALANCES)?)?;
        transaction.open_table(POSITION)?.insert((), position.map(<(u64, u64)>::from))?;
        Ok(transaction.commit()?)
    }

    pub(crate) fn position(&self) -> Result<Option<Position>> {
        let table = self.database.begin_read()?.open_table(POSITION)?;
        Ok(table.get(())?.and_then(|stored| stored.value()).map(Position::from))
    }

    pub(crate) fn balances(&self) -> Result<BTreeMap<Account, u64>> {
        let mut balances = BTreeMap::new();
        for row in self.database.begin_read()?.open_table(BALANCES)?.iter()? {
            let (account, balance) = row?;
            balances.insert(account.value(), balance.value());
        }
        Ok(balances)
    }
}

fn add(balances: &mut Table<'_, Account, u64>, changes: impl Iterator<Item = (Account, i64)>) -> Result {
    for (account, change) in changes {
        let balance = balances.get(account)?.map_or(0, |balance| balance.value());
        balances.insert(account, balance.saturating_add_signed(change))?;
    }
    Ok(())
}
