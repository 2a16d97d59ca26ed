//! The library's own workload. Some clients change registers exactly once, with sessions, and others at
//! most once. All of them read with every consistency level.

mod client;
mod kept;
mod machine;
mod model;

use std::{collections::BTreeMap, time::Duration};

use linearizability::{Operation, check};
use quorate::{
    Consistency, Outcome, StateError,
    sessions::{SessionResponse, Sessions},
    typed::Place,
};
use quorate_simulator::{Call, Random, Request, Workload};

pub use kept::{Database, Kept};
pub use machine::{Answer, Registers};

use client::{Client, Ended};
use machine::{Change, Value};
use model::{Action, Register};

/// The number of registers. There are few, so that several clients use the same one.
const KEYS: u64 = 5;
/// How many of a thousand turns do nothing.
const PAUSES: u32 = 50;

/// The workload, with everything that its clients have seen.
#[derive(Default)]
pub struct RegistersWorkload {
    clients: Vec<Client>,
    /// The value of each register that each client has seen last, for its next swap.
    seen: BTreeMap<(usize, u8), Value>,
    /// The last read of each client.
    asked: BTreeMap<usize, (u8, Consistency)>,
    /// The last index that each client knows to be applied.
    known: BTreeMap<usize, quorate::LogIndex>,
    last_value: Value,
    histories: BTreeMap<u8, Vec<Operation<Action>>>,
    /// The first answer that was older than allowed.
    stale: Option<String>,
}

impl RegistersWorkload {
    fn client(&mut self, client: usize) -> &mut Client {
        while self.clients.len() <= client {
            self.clients.push(Client::new(self.clients.len()));
        }
        &mut self.clients[client]
    }

    fn change(&mut self, client: usize, random: &mut Random) -> Change {
        let key = any_key(random);
        self.last_value += 1;
        let value = self.last_value;
        match self.seen.get(&(client, key)) {
            Some(from) if random.per_mille(400) => Change::Swap { key, from: *from, to: value },
            _ => Change::Write { key, value },
        }
    }

    fn note(&mut self, key: u8, client: usize, call: Duration, answer: Option<Duration>, action: Action) {
        self.histories.entry(key).or_default().push(Operation { client, call, answer, action });
    }

    fn note_change(&mut self, client: usize, ended: &Ended, answer: Duration) {
        let answer = ended.made.map(|_| answer);
        let (key, action) = match (ended.change, ended.made) {
            (Change::Write { key, value }, _) => (key, Action::Write(value)),
            (Change::Swap { key, from, .. }, Some(false)) => (key, Action::SwapFailed(from)),
            (Change::Swap { key, from, to }, _) => (key, Action::Swap(from, to)),
        };
        if let (Change::Write { value, .. } | Change::Swap { to: value, .. }, Some(true)) =
            (ended.change, ended.made)
        {
            self.seen.insert((client, key), value);
        }
        self.note(key, client, ended.began, answer, action);
    }
}

fn any_key(random: &mut Random) -> u8 {
    u8::try_from(random.below(KEYS)).unwrap_or_default()
}

impl Workload for RegistersWorkload {
    type Machine = Sessions<Kept>;

    fn machine(&self) -> Sessions<Kept> {
        Sessions::default()
    }

    fn durable_machine(&self, place: Place) -> Result<Sessions<Kept>, StateError> {
        Kept::on_disk(place).map(Sessions::new)
    }

    fn for_another_group(&self) -> Option<Self> {
        Some(Self::default())
    }

    fn next(&mut self, client: usize, now: Duration, random: &mut Random) -> Request<Sessions<Kept>> {
        if let Some(bytes) = self.client(client).go_on(now, random) {
            return Request::Command(bytes);
        }
        if random.per_mille(PAUSES) {
            return Request::Pause;
        }
        if random.per_mille(500) {
            let change = self.change(client, random);
            return Request::Command(self.client(client).make(change, now));
        }
        let consistency = match random.below(10) {
            0..5 => Consistency::Linearizable,
            5..8 => Consistency::Lease,
            8 => Consistency::Local,
            _ => Consistency::AtLeast(self.known.get(&client).copied().unwrap_or_default()),
        };
        let key = any_key(random);
        self.asked.insert(client, (key, consistency));
        Request::Query(key, consistency)
    }

    fn on_command(&mut self, call: Call<SessionResponse<bool>>) {
        let Call { client, ended, outcome, .. } = call;
        if let Some(change) = self.client(client).hear(&outcome, ended) {
            self.note_change(client, &change, ended);
        }
    }

    fn on_query(&mut self, call: Call<Answer>) {
        let Call { client, began, ended, outcome, .. } = call;
        let (Some((key, consistency)), Outcome::Applied(answer)) = (self.asked.remove(&client), outcome)
        else {
            return;
        };
        if matches!(consistency, Consistency::Linearizable | Consistency::Lease) {
            if let Some(value) = answer.value {
                self.seen.insert((client, key), value);
            }
            let known = self.known.entry(client).or_default();
            *known = answer.index.max(*known);
            self.note(key, client, began, Some(ended), Action::Read(answer.value));
        }
        if let Consistency::AtLeast(index) = consistency
            && answer.index < index
            && self.stale.is_none()
        {
            self.stale = Some(format!("client {client} asked for {index} and got {}", answer.index));
        }
    }

    fn check(&self, machine: &Sessions<Kept>) -> Result<(), String> {
        match machine.state_machine().registers().twice() {
            Some((author, number)) => Err(format!("command {number} of {author} took effect twice")),
            None => Ok(()),
        }
    }

    fn check_end(&mut self, machine: &Sessions<Kept>) -> Result<(), String> {
        if let Some(stale) = &self.stale {
            return Err(stale.clone());
        }
        if let Some(client) = self.clients.iter().position(|client| client.has_lost_session) {
            return Err(format!("the session of client {client} ended although it was in use"));
        }
        let end = Duration::MAX;
        for client in 0..self.clients.len() {
            if let Some(ended) = self.clients[client].give_up() {
                self.note_change(client, &ended, end);
            }
        }
        for (key, mut history) in std::mem::take(&mut self.histories) {
            // The final state counts as the result of a last read.
            let value = machine.state_machine().registers().values().get(&key).copied();
            history.push(Operation::answered(usize::MAX, end, end, Action::Read(value)));
            check::<Register>(&history, &None).map_err(|error| format!("register {key}: {error}"))?;
        }
        Ok(())
    }
}
