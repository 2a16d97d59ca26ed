//! Stores events, and computes the current state from them (event sourcing). Here, the events are payments to and from
//! accounts.
//!
//! **The hard part:** a program that computes something from all events, such as a statistic, can be killed at any
//! moment, and must then continue where it stopped. If it stores its result and its position one after the other, and
//! crashes in between, it counts some events twice or not at all. So both are stored together in one [`Sum`].

use std::{collections::BTreeMap, error::Error, fs, io::Write as _, path::Path};

use quorate::{
    Client, Replicated,
    typed::{self, CallError},
};
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Event {
    pub(crate) account: String,
    /// Negative for a payment from the account.
    pub(crate) money: i64,
}

/// The sum of a number of events.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Sum {
    pub(crate) money: i64,
    pub(crate) events: usize,
}

/// All events in order, and the sum for each account.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Journal {
    pub(crate) events: Vec<Event>,
    pub(crate) accounts: BTreeMap<String, Sum>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Adds an event, unless the account has changed since the client read it.
    Record(Event, Sum),
    Account(String),
    /// Returns the events after this number of events.
    After(usize),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Recorded,
    Account(Sum),
    Events(Vec<Event>),
}

impl Sum {
    pub(crate) fn add(&mut self, event: &Event) {
        self.money += event.money;
        self.events += 1;
    }
}

impl Replicated for Journal {
    type Command = Command;
    type Reply = Reply;

    fn apply(&mut self, command: Command) -> Reply {
        let Command::Record(event, known) = command else {
            return self.query(&command).unwrap_or(Reply::Events(Vec::new()));
        };
        let account = self.accounts.entry(event.account.clone()).or_default();
        if *account != known {
            return Reply::Account(*account);
        }
        account.add(&event);
        self.events.push(event);
        Reply::Recorded
    }

    fn query(&self, command: &Command) -> Option<Reply> {
        Some(match command {
            Command::Record(..) => return None,
            Command::Account(name) => Reply::Account(self.accounts.get(name).copied().unwrap_or_default()),
            Command::After(count) => {
                Reply::Events(self.events.iter().skip(*count).take(100).cloned().collect())
            }
        })
    }
}

/// Pays money to or from an account. Returns `false` if there is not enough money on it.
pub(crate) fn pay(client: &Client<Journal>, account: &str, money: i64) -> Result<bool, CallError> {
    let mut reply = client.query(Command::Account(account.to_owned()))?;
    while let Reply::Account(known) = reply {
        if known.money + money < 0 {
            return Ok(false);
        }
        // If another program was faster, the reply contains the new sum of the account, and the loop decides again.
        reply = client.call(Command::Record(Event { account: account.to_owned(), money }, known))?;
    }
    Ok(reply == Reply::Recorded)
}

/// Waits for events that are not yet included in the sum in this file, and adds them.
pub(crate) fn follow(client: &Client<Journal>, path: &Path) -> Result<Sum, Box<dyn Error>> {
    let mut sum = if path.exists() { typed::decode(&fs::read(path)?)? } else { Sum::default() };
    let news = client.watch(Command::After(sum.events), &Reply::Events(Vec::new()))?;
    if let Reply::Events(events) = news {
        events.iter().for_each(|event| sum.add(event));
    }
    // The file is replaced atomically, so after a crash it contains either the old sum or the new one.
    let new = path.with_extension("new");
    let mut file = fs::File::create(&new)?;
    file.write_all(&typed::encode(&sum)?)?;
    file.sync_all()?;
    fs::rename(new, path)?;
    Ok(sum)
}
