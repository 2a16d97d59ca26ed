//! A ledger with holds that expire, which records every change to a balance as an event.
//!
//! **The hard part:** a consumer must learn of every change, also while it is down, and also of those that no command
//! causes. The events are therefore part of the state, until every consumer has acknowledged them.

use std::{ops::Bound, time::Duration};

use imbl::OrdMap;
use quorate::Replicated;
use quorate_events::{EventCommand, EventLog, EventPage, EventQuery, EventSource, Limit, Position};
use serde::{Deserialize, Serialize};

pub(crate) type Account = u64;

pub(crate) const WEBHOOK: &str = "webhook";

pub(crate) const EVENTS: EventSource<Ledger, Event> =
    EventSource::new(Command::Events, Query::Events, Answer::Events, |answer| {
        if let Answer::Events(page) = answer { Some(page) } else { None }
    });

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Ledger {
    /// The money that is not on hold.
    pub(crate) balances: OrdMap<Account, u64>,
    /// The amount of each hold, under its expiry time and its account.
    holds: OrdMap<(Duration, Account), u64>,
    now: Duration,
    pub(crate) events: EventLog<Event>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Deposit { account: Account, amount: u32 },
    Transfer { from: Account, to: Account, amount: u32 },
    Hold { account: Account, amount: u32, duration: Duration },
    Events(EventCommand),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Rejection {
    InsufficientFunds,
    /// The consumers are too far behind.
    Backlog,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Event {
    Deposited { account: Account, amount: u64 },
    Transferred { from: Account, to: Account, amount: u64 },
    Held { account: Account, amount: u64 },
    HoldExpired { account: Account, amount: u64 },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Query {
    Balances { after: Option<Account>, count: usize },
    Events(EventQuery),
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) enum Answer {
    Balances { rows: Vec<(Account, u64)>, position: Position },
    Events(EventPage),
}

impl Event {
    /// Returns the accounts that the event changes, each with the amount that it gains or loses.
    pub(crate) fn changes(&self) -> Vec<(Account, i64)> {
        match *self {
            Self::Deposited { account, amount } | Self::HoldExpired { account, amount } => {
                vec![(account, amount.cast_signed())]
            }
            Self::Transferred { from, to, amount } => {
                vec![(from, -amount.cast_signed()), (to, amount.cast_signed())]
            }
            Self::Held { account, amount } => vec![(account, -amount.cast_signed())],
        }
    }
}

impl Ledger {
    /// Creates a ledger that rejects commands while `limit` events are unacknowledged.
    pub(crate) fn new(limit: u64) -> Self {
        let events = EventLog::new(Limit::Backpressure(limit)).with_consumer(WEBHOOK);
        Self { balances: OrdMap::new(), holds: OrdMap::new(), now: Duration::ZERO, events }
    }

    fn require_funds(&self, account: Account, amount: u32) -> Result<u64, Rejection> {
        let balance = self.balances.get(&account).copied().unwrap_or(0);
        if balance >= amount.into() { Ok(amount.into()) } else { Err(Rejection::InsufficientFunds) }
    }

    /// Balances change only here, so no change lacks its event.
    fn record(&mut self, event: Event) {
        for (account, change) in event.changes() {
            let balance = self.balances.entry(account).or_default();
            *balance = balance.saturating_add_signed(change);
        }
        self.events.push(event);
    }
}

impl Replicated for Ledger {
    type Command = Command;
    type Reply = Result<(), Rejection>;
    type Query = Query;
    type Answer = Answer;

    fn apply(&mut self, command: Command) -> Result<(), Rejection> {
        match command {
            // This comes first, because acknowledgements are what empties a full log.
            Command::Events(command) => self.events.apply(command),
            _ if self.events.is_full() => return Err(Rejection::Backlog),
            Command::Deposit { account, amount } => {
                self.record(Event::Deposited { account, amount: amount.into() });
            }
            Command::Transfer { from, to, amount } => {
                let amount = self.require_funds(from, amount)?;
                self.record(Event::Transferred { from, to, amount });
            }
            Command::Hold { account, amount, duration } => {
                let amount = self.require_funds(account, amount)?;
                *self.holds.entry((self.now.saturating_add(duration), account)).or_default() += amount;
                self.record(Event::Held { account, amount });
            }
        }
        Ok(())
    }

    fn query(&self, query: Query) -> Answer {
        match query {
            Query::Balances { after, count } => {
                let rows =
                    self.balances.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
                let rows = rows.take(count).map(|(account, balance)| (*account, *balance)).collect();
                Answer::Balances { rows, position: self.events.position() }
            }
            Query::Events(query) => Answer::Events(self.events.query(query)),
        }
    }

    fn advance_time(&mut self, passed: Duration) {
        self.now += passed;
        while let Some(&((expiry, account), amount)) = self.holds.get_min()
            && expiry <= self.now
        {
            self.holds.remove(&(expiry, account));
            self.record(Event::HoldExpired { account, amount });
        }
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        let ((expiry, _), _) = self.holds.get_min()?;
        Some(expiry.saturating_sub(self.now))
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.events.begin_epoch(epoch);
    }
}
