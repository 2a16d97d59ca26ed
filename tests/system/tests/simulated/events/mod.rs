//! Tests `quorate-events` on whole servers.

mod adoption;
mod bank;
mod consumers;
mod loads;
mod on_disk;
mod outbox;
mod simulation;

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use quorate::{FencingToken, GroupApi, LocalGroup, Server, recovery::Backup, state::State};
use quorate_events::{EventError, EventLog, EventSource, Limit, LogError, Position};

use self::bank::{Answer, Bank, Command, Event, Id, Loader, MODEL, Model, New, Old, Payment, Query, WEBHOOK};
use crate::support::*;

const EVENTS: EventSource<Bank<Old>, Old> = Bank::EVENTS;

const BACKUP: &str = "/cluster.backup";

fn start_cluster<S: State, const N: usize>(addresses: &[String; N], state: &S) -> [Server<S>; N] {
    let servers = addresses.each_ref().map(|address| (server(address).cluster(addresses), state.clone()));
    start_with(servers).map(Result::unwrap)
}

/// Starts a single server, and returns it with its address.
fn start_single<S: State>(state: &S) -> (Server<S>, [String; 1]) {
    let addresses = addresses();
    let [server] = start_cluster(&addresses, state);
    (server, addresses)
}

fn back_up<S: State>(server: &Server<S>) {
    server.admin().backup(BACKUP).wait(TIMEOUT).unwrap();
}

/// Starts a new cluster from the backup.
fn restore<S: State>(state: S) -> Server<S> {
    let [address] = addresses();
    Backup::open(BACKUP).unwrap().restore(directory(&address), |_| {}).unwrap();
    server(&address).start(state).unwrap()
}

/// Returns a payment between two of 100 accounts.
fn payment(number: u32) -> Payment {
    let amount = number.into();
    Payment {
        number: u64::from(number) * 2,
        from: number % 100,
        to: number * 7 % 100,
        amount,
        ..Payment::default()
    }
}

/// Makes the payments with these numbers, in one command.
#[track_caller]
fn pay<S: State<Command = Command, Reply = bool>>(bank: &impl GroupApi<S>, numbers: Range<u32>) {
    assert_eq!(bank.call(Command::Pay(numbers.map(payment).collect())), Ok(true));
}

/// Returns the model that equals the state.
fn exact<S: State<Query = Query, Answer = Answer>>(bank: &impl GroupApi<S>) -> Model {
    let answer = bank.query(Query::Balances { after: None, count: usize::MAX, padding: 0 }).unwrap();
    let Answer::Balances { rows, position } = answer else { panic!("{answer:?}") };
    let balances = rows.into_iter().map(|(account, balance, _)| (account, balance)).collect();
    Model { balances, position: position.unwrap() }
}

/// Starts a consumer at the model's position, and runs it until it has been idle for a second.
fn catch_up<S: State<Answer = Answer>, E: Event>(
    source: EventSource<S, E>,
    bank: &impl GroupApi<S>,
    model: &mut Model,
) -> Result<(), EventError> {
    let mut consumer = source.consumer(bank, MODEL, model.position);
    loop {
        let events = consumer.poll(SECOND)?;
        if events.is_empty() {
            return Ok(());
        }
        model.apply(&events);
    }
}

fn backlogs<S: State, E>(source: EventSource<S, E>, bank: &impl GroupApi<S>) -> Vec<(String, u64)> {
    source.status(bank).unwrap().backlogs.into_iter().collect()
}

fn kept<E: Event>(server: &Server<Bank<E>>) -> u64 {
    server.read(|bank| bank.events.as_ref().unwrap().weight()).unwrap()
}

fn log_with_webhook<E: Event>() -> Bank<E> {
    Bank::new(Some(EventLog::default().with_consumer(WEBHOOK)))
}

/// An attempt to deliver an event.
#[derive(Clone, PartialEq, Debug)]
struct Attempt {
    key: String,
    position: Position,
    id: Id,
    token: FencingToken,
    at: Duration,
}

/// The external system of an outbox.
#[derive(Clone, Default)]
struct Receiver {
    attempts: Arc<Mutex<Vec<Attempt>>>,
    is_down: Arc<AtomicBool>,
}

impl Receiver {
    /// Runs an outbox on a new thread, and returns a closure that joins it.
    fn connect<E: Event>(
        &self,
        server: &LocalGroup<Bank<E>>,
        name: &'static str,
    ) -> impl FnOnce() -> Result<(), EventError> + use<E> {
        let (receiver, server) = (self.clone(), server.clone());
        spawn(move || {
            Bank::EVENTS.run_outbox(&server, name, |delivery| {
                let New { id, .. } = E::clone(delivery.event).into();
                let attempt = Attempt {
                    key: delivery.key.to_owned(),
                    position: delivery.position,
                    id,
                    token: delivery.token,
                    at: server.now(),
                };
                receiver.attempts.lock().push(attempt);
                if receiver.is_down.load(Ordering::Relaxed) { Err("down") } else { Ok(()) }
            })
        })
    }

    fn attempts(&self) -> Vec<Attempt> {
        self.attempts.lock().clone()
    }

    fn wait_for(&self, count: usize) -> Vec<Attempt> {
        wait_until("the events arrive", || self.attempts.lock().len() >= count);
        self.attempts()
    }
}
