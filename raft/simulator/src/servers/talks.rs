//! Requests of servers and clients to servers. Each request has its own connection, which may break.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate::{
    NodeId, Ticket,
    internals::{
        Completion,
        server::{Later, Outside},
    },
    runtime::{Outcome, UnknownReason},
};

use super::{Event, Fleet, executor::Time};
use crate::{counts::Count, random::Random};

/// The time that the clocks of all machines show at the beginning.
const BEGIN_MS: u64 = 1_800_000_000_000;

/// How long a caller waits for a connection before it gives up.
const CONNECTING: Duration = Duration::from_secs(2);

/// A process that sends a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Who {
    /// The server of a machine, in one of its lives.
    Server { machine: usize, life: u32 },
    /// The client with this number.
    Client(usize),
}

/// The requests that were not handled yet.
pub(super) type Questions = Arc<Mutex<Vec<Question>>>;

/// The answers of servers that were not handled yet, with the numbers of their requests.
pub(super) type Answers = Arc<Mutex<Vec<(u64, Bytes)>>>;

/// A request that was not sent yet.
pub(super) struct Question {
    who: Who,
    address: String,
    request: Bytes,
    patience: Duration,
    completion: Completion<Bytes>,
}

/// A request that was sent, or its answer.
struct Talk {
    from: Who,
    /// The machine that is called, and the life of the process that has received the request.
    to: (usize, u32),
    request: Bytes,
    completion: Completion<Bytes>,
    /// The connection breaks before the request arrives, or before the answer does.
    breaks: Option<Break>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Break {
    Early,
    Late,
}

/// All requests that were sent and not answered yet.
#[derive(Default)]
pub(super) struct Talks {
    pub(super) questions: Questions,
    answers: Answers,
    under_way: BTreeMap<u64, Talk>,
    next: u64,
}

/// The next step of a request.
pub(super) enum TalkStep {
    /// There is no process that accepts the connection.
    Refuse,
    /// The request arrives.
    Deliver,
    /// The answer arrives.
    Answer(Bytes),
    /// The connection breaks, or the caller gives up.
    Break,
}

/// The addresses of the nodes that a server has told its transport, and the state of the transport.
#[derive(Clone, Default)]
pub(super) struct Peers {
    pub(super) addresses: BTreeMap<NodeId, String>,
    /// The addresses that other nodes have announced themselves.
    announced: BTreeMap<NodeId, String>,
    pub(super) refused: Vec<NodeId>,
    /// The open connections to other nodes, each with the address and the life of the process at the other end.
    pub(super) connections: BTreeMap<NodeId, (String, u32)>,
}

impl Peers {
    /// Returns whether the transport reaches a node at this address. It tries the two addresses that it knows in turn.
    pub(super) fn reach(&self, node: NodeId, address: &String) -> bool {
        [&self.addresses, &self.announced].into_iter().any(|known| known.get(&node) == Some(address))
    }

    /// Notes that a node has connected, and has announced its address.
    pub(super) fn hear_address(&mut self, node: NodeId, address: &str) {
        self.addresses.insert(node, address.to_owned());
        self.announced.insert(node, address.to_owned());
    }
}

/// The environment of a process: the time, and its connections to other processes.
pub(super) struct View {
    pub(super) who: Who,
    /// The cluster that considers this server one of its members.
    pub(super) claim: Arc<Mutex<Option<u64>>>,
    pub(super) time: Time,
    pub(super) questions: Questions,
    pub(super) peers: Arc<Mutex<Peers>>,
    pub(super) random: Mutex<Random>,
}

impl Outside for View {
    fn ask(&self, address: &str, request: Bytes, patience: Duration) -> Ticket<Bytes> {
        let (completion, ticket) = Completion::ticket();
        let (who, address) = (self.who, address.to_owned());
        self.questions.lock().push(Question { who, address, request, patience, completion });
        ticket
    }

    fn pause(&self, length: Duration) -> Later<'static, ()> {
        Box::pin(self.time.pause(length))
    }

    fn now(&self) -> Duration {
        self.time.now()
    }

    fn clock_ms(&self) -> u64 {
        BEGIN_MS + u64::try_from(self.time.now().as_millis()).unwrap_or_default()
    }

    fn random(&self) -> u64 {
        self.random.lock().number()
    }

    fn claimed_by(&self) -> Option<u64> {
        *self.claim.lock()
    }

    fn set_peer(&self, node: NodeId, address: &str) {
        let mut peers = self.peers.lock();
        peers.addresses.insert(node, address.to_owned());
        peers.refused.retain(|refused| *refused != node);
    }

    fn refuse_peer(&self, node: NodeId) {
        let mut peers = self.peers.lock();
        peers.addresses.remove(&node);
        peers.announced.remove(&node);
        peers.refused.push(node);
    }

    // Simulated connections do not tell callers that their cluster has a successor.
    fn succeed(&self, _cluster: u64) {}
}

impl Fleet {
    /// Handles new requests and answers. Returns whether there were any.
    pub(super) fn carry_talks(&mut self) -> bool {
        let questions = std::mem::take(&mut *self.talks.questions.lock());
        let answers = std::mem::take(&mut *self.talks.answers.lock());
        let is_news = !questions.is_empty() || !answers.is_empty();
        for question in questions {
            self.set_out(question);
        }
        for (number, answer) in answers {
            let is_broken =
                self.talks.under_way.get(&number).is_some_and(|talk| talk.breaks == Some(Break::Late));
            let step = if is_broken { TalkStep::Break } else { TalkStep::Answer(answer) };
            self.plan_talk(number, step);
        }
        is_news
    }

    fn set_out(&mut self, question: Question) {
        let Question { who, address, request, patience, completion } = question;
        let number = self.talks.next;
        self.talks.next += 1;
        let called =
            self.machines.iter().position(|machine| machine.address == address && machine.process.is_some());
        let machine = called.unwrap_or(usize::MAX);
        let is_client = matches!(who, Who::Client(_));
        let breaking = if is_client { self.world.plan.clients.lost } else { self.world.plan.network.lost };
        let breaks = self.random.per_mille(breaking).then(|| {
            if is_client {
                self.world.counts.count(Count::ConnectionsBroken);
            }
            if self.random.per_mille(500) { Break::Early } else { Break::Late }
        });
        let talk = Talk { from: who, to: (machine, 0), request, completion, breaks };
        self.talks.under_way.insert(number, talk);
        if called.is_none() {
            self.plan_talk(number, TalkStep::Refuse);
        } else if self.is_cut(who, machine) {
            self.agenda.add(self.world.now + patience.min(CONNECTING), Event::Talk(number, TalkStep::Refuse));
        } else {
            let first = if breaks == Some(Break::Early) { TalkStep::Break } else { TalkStep::Deliver };
            self.plan_talk(number, first);
            self.agenda.add(self.world.now + patience, Event::Talk(number, TalkStep::Break));
        }
    }

    /// Plans the next step of a request, after the delay of a message.
    fn plan_talk(&mut self, number: u64, step: TalkStep) {
        let network = &self.world.plan.network;
        let way = self.random.duration(network.delay_min, network.delay_max);
        self.agenda.add(self.world.now + way, Event::Talk(number, step));
    }

    pub(super) fn step_talk(&mut self, number: u64, step: TalkStep) {
        let Some(talk) = self.talks.under_way.get(&number) else { return };
        let (from, to) = (talk.from, talk.to);
        match step {
            TalkStep::Deliver => self.deliver(number),
            // The answer is lost, so the caller waits until its timeout.
            TalkStep::Answer(_) if self.is_cut(from, to.0) => {}
            TalkStep::Answer(answer) => self.end_talk(number, Outcome::Applied(answer)),
            TalkStep::Break => self.end_talk(number, Outcome::Unknown(UnknownReason::Disconnected)),
            TalkStep::Refuse => {
                if let Some(talk) = self.talks.under_way.remove(&number) {
                    quorate::internals::server::refuse(talk.completion);
                }
            }
        }
    }

    fn end_talk(&mut self, number: u64, outcome: Outcome<Bytes>) {
        if let Some(talk) = self.talks.under_way.remove(&number) {
            talk.completion.complete(outcome);
        }
    }

    /// Gives a request to its server, if that is still running.
    fn deliver(&mut self, number: u64) {
        let Some(talk) = self.talks.under_way.get_mut(&number) else { return };
        let at = talk.to.0;
        let (machine, request) = (&self.machines[at], talk.request.clone());
        talk.to.1 = machine.life;
        let door = machine.door.lock().clone().filter(|_| machine.process.is_some());
        let is_cut = self.is_cut(self.talks.under_way[&number].from, at);
        let Some(door) = door else { return self.plan_talk(number, TalkStep::Refuse) };
        if is_cut {
            return;
        }
        let answers = Arc::clone(&self.talks.answers);
        let owner = Who::Server { machine: at, life: machine.life };
        self.executor.spawn(owner, async move {
            let answer = door.answer(&request).await;
            answers.lock().push((number, answer));
        });
    }

    /// Breaks all connections of a server's process that has ended.
    pub(super) fn break_talks(&mut self, machine: usize, life: u32) {
        let broken = self.talks.under_way.iter().filter(|(_, talk)| talk.to == (machine, life));
        let broken: Vec<_> = broken.map(|(number, _)| *number).collect();
        broken.into_iter().for_each(|number| self.plan_talk(number, TalkStep::Break));
    }

    /// Returns whether messages between the two are lost at the moment.
    fn is_cut(&self, who: Who, machine: usize) -> bool {
        let is_alone =
            |machine: usize| self.machines.get(machine).is_some_and(|machine| !machine.hears_others());
        match who {
            Who::Server { machine: own, .. } if own == machine => false,
            Who::Server { machine: own, .. } => is_alone(own) || is_alone(machine),
            Who::Client(_) => self.machines.get(machine).is_some_and(|machine| machine.cuts > 0),
        }
    }
}
