//! Clients in other processes. Their connections to the servers may break.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate::internals::server::RemoteClient;

use super::{
    Fleet,
    executor::Time,
    ledger::{Command, End, History, Ledger},
    talks::{Peers, Questions, View, Who},
};
use crate::{counts::Count, plan::ClientSettings, random::Random};

/// The number of registers.
const REGISTERS: u64 = 3;
/// How often a client repeats a call with the same key before it gives up.
const CALLS_WITH_KEY: u32 = 5;
/// If nothing fails, a waiting client must be notified of a change within this time. It must be less than two seconds,
/// because the client then repeats its request, and would find the change even without a notification.
const TOLD_WITHIN: Duration = Duration::from_millis(1_000);

/// All clients.
#[derive(Default)]
pub(super) struct Crowd {
    pub(super) shared: Arc<Mutex<Shared>>,
}

/// The data that all clients share.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) history: History,
    /// The addresses of the servers that new clients get.
    addresses: Vec<String>,
    /// The clients whose commands were applied since the last fault.
    served: BTreeSet<usize>,
    pub(super) is_calm: bool,
    /// There are no more faults, no messages are lost, and the cluster consists of the servers that the operators want.
    pub(super) is_well: bool,
    /// Whether clients stop as soon as they were served after the last fault.
    pub(super) is_resting: bool,
    resting: BTreeSet<usize>,
    counts: Vec<Count>,
}

impl Crowd {
    pub(super) fn requests(&self) -> u64 {
        self.shared.lock().history.len()
    }

    /// Returns whether every client was served since the last fault.
    pub(super) fn is_served(&self, clients: usize) -> bool {
        self.shared.lock().served.len() >= clients
    }

    /// Returns whether all clients have stopped.
    pub(super) fn rests(&self, clients: usize) -> bool {
        self.shared.lock().resting.len() >= clients
    }
}

/// One program.
struct Client {
    number: usize,
    time: Time,
    questions: Questions,
    shared: Arc<Mutex<Shared>>,
    random: Random,
    settings: ClientSettings,
    /// The addresses of the servers that it was started with.
    told: Vec<String>,
}

impl Fleet {
    pub(super) fn begin_clients(&mut self) {
        self.tell_clients();
        for number in 0..self.world.plan.clients.count {
            let client = Client {
                number,
                time: self.executor.time.clone(),
                questions: Arc::clone(&self.talks.questions),
                shared: Arc::clone(&self.crowd.shared),
                random: Random::new(self.world.plan.seed.wrapping_add(number as u64), "clients"),
                settings: self.world.plan.clients.clone(),
                told: Vec::new(),
            };
            self.executor.spawn(Who::Client(number), client.run());
        }
    }

    /// Updates the addresses for new clients, and adds the counts of all clients to those of the simulation.
    pub(super) fn tell_clients(&mut self) {
        let addresses = self.machines.iter().filter(|machine| machine.is_wanted);
        let addresses = addresses.map(|machine| machine.address.clone()).collect();
        let counts = {
            let mut shared = self.crowd.shared.lock();
            shared.addresses = addresses;
            std::mem::take(&mut shared.counts)
        };
        counts.into_iter().for_each(|count| self.world.counts.count(count));
    }
}

impl Client {
    async fn run(mut self) {
        let mut remote = self.start();
        loop {
            let pause = self.random.duration(Duration::ZERO, self.settings.pause);
            self.time.pause(pause).await;
            {
                let mut shared = self.shared.lock();
                if shared.is_resting && shared.served.contains(&self.number) {
                    shared.resting.insert(self.number);
                    return;
                }
                if !shared.is_calm && shared.history.len() >= self.settings.requests {
                    continue;
                }
            }
            let register = u8::try_from(self.random.below(REGISTERS)).unwrap_or_default();
            if self.is_misled() {
                remote = self.start();
            }
            match self.random.below(12) {
                0..=3 => drop(self.put(&remote, register).await),
                4..=5 => remote = self.put_with_key(remote, register).await,
                6..=8 => self.look(&remote, register).await,
                9..=10 => self.watch(&remote, register).await,
                // The client's program ends, and is started again.
                _ => remote = self.start(),
            }
        }
    }

    /// Returns whether there is no server any more at any of the addresses that it was started with. Unless it has
    /// learned other addresses, it has to be started again.
    fn is_misled(&self) -> bool {
        let shared = self.shared.lock();
        !self.told.iter().any(|address| shared.addresses.contains(address))
    }

    fn start(&mut self) -> RemoteClient<Ledger> {
        let view = View {
            who: Who::Client(self.number),
            claim: Arc::default(),
            time: self.time.clone(),
            questions: Arc::clone(&self.questions),
            peers: Arc::new(Mutex::new(Peers::default())),
            random: Random::new(self.random.number(), "sessions").into(),
        };
        self.told = self.shared.lock().addresses.clone();
        // The clients do not all contact the same server first.
        let first = self.random.index(self.told.len());
        self.told.rotate_left(first);
        RemoteClient::new(self.told.clone(), Arc::new(view))
    }

    fn note(&self, began: Duration, command: (u64, u8), end: &End) {
        let mut shared = self.shared.lock();
        shared.history.note_put(self.number, began, self.time.now(), command, end);
        shared.counts.push(match end {
            End::Applied(_) => Count::Commands,
            End::Refused => Count::CommandsRefused,
            End::Unknown => Count::CommandsUnknown,
        });
        if shared.is_calm && matches!(end, End::Applied(_)) {
            shared.served.insert(self.number);
        }
    }

    /// Writes the number of the command to a register, and returns it. Returns `None` if the client does not know
    /// whether the command was applied.
    async fn put(&mut self, remote: &RemoteClient<Ledger>, register: u8) -> Option<u64> {
        let began = self.time.now();
        let number = self.shared.lock().history.begin_put(self.number, began, register);
        // This command is refused until version 2 of the state is in force.
        let is_new = self.random.per_mille(200);
        let put =
            if is_new { Command::PutAnew { number, register } } else { Command::Put { number, register } };
        let call = remote.call(&put);
        let end = match self.time.within(self.settings.patience, call).await {
            Some(Ok(before)) => End::Applied(before),
            Some(Err(error)) if !error.may_have_taken_effect() => End::Refused,
            Some(Err(_)) | None => End::Unknown,
        };
        self.note(began, (number, register), &end);
        matches!(end, End::Applied(_)).then_some(number)
    }

    /// Repeats the call with the same key until it is answered. Each attempt is made by a new program.
    async fn put_with_key(&mut self, mut remote: RemoteClient<Ledger>, register: u8) -> RemoteClient<Ledger> {
        let began = self.time.now();
        let number = self.shared.lock().history.begin_put(self.number, began, register);
        let mut end = End::Refused;
        for _ in 0..CALLS_WITH_KEY {
            let call = remote.call_once(number.to_string().as_bytes(), &Command::Put { number, register });
            match self.time.within(self.settings.patience, call).await {
                Some(Ok(before)) => {
                    end = End::Applied(before);
                    self.shared.lock().counts.push(Count::CommandsWithKeys);
                    break;
                }
                Some(Err(error)) if !error.may_have_taken_effect() => {}
                Some(Err(_)) | None => end = End::Unknown,
            }
            remote = self.start();
        }
        self.note(began, (number, register), &end);
        remote
    }

    async fn look(&self, remote: &RemoteClient<Ledger>, register: u8) {
        let began = self.time.now();
        let look = remote.look(&Command::Look { register });
        if let Some(Ok(seen)) = self.time.within(self.settings.patience, look).await {
            let mut shared = self.shared.lock();
            shared.history.note_read(self.number, began, self.time.now(), register, seen);
            shared.counts.push(Count::ReadsLinearizable);
        }
    }

    /// Changes a register, and waits until it changes again. The waiting client may contact a server that does not know
    /// the first change yet. Then changes the register a second time, unless another client has already done so.
    async fn watch(&mut self, remote: &RemoteClient<Ledger>, register: u8) {
        let Some(seen) = self.put(remote, register).await else { return };
        let (began, was_well) = (self.time.now(), self.shared.lock().is_well);
        let change = self.start().look_when_changed(&Command::Look { register }, &seen);
        let is_changed = self.put(remote, register).await.is_some();
        let changed = self.time.now();
        let told = self.time.within(self.settings.patience.max(3 * TOLD_WITHIN), change).await;

        let (now, mut shared) = (self.time.now(), self.shared.lock());
        if was_well && shared.is_well && is_changed && now - changed > TOLD_WITHIN {
            shared.history.note_late(register, now - changed);
        }
        if let Some(Ok(value)) = told {
            shared.history.note_change(self.number, (began, now), register, (seen, value));
            shared.counts.push(Count::ChangesTold);
        }
    }
}
