//! Measures the client-observed throughput and latency of three threaded nodes in one process.
//!
//! Messages are delivered in-process and the state machine only counts commands, so the result reflects the
//! cost of the library and its threads.

use std::{
    collections::VecDeque,
    iter, mem,
    sync::{
        Arc,
        mpsc::{self, Sender},
    },
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use quorate_node::{
    Handle, Host, Node, Outcome, Ticket,
    consensus::{Bytes, MemStorage, Membership, NodeId, StateRole, StorageWriter},
    logging,
    transport::MemNetwork,
};

use crate::{Failure, counter::Counter, load::Load};

/// How long a cluster may take to elect its leader, or to answer a request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The threads that the nodes run on.
#[derive(Clone, Default)]
pub struct Setup {
    /// The host that the nodes share. By default, each node has its own threads.
    pub host: Option<Host>,
    /// Whether commands are [applied on the main loop](quorate_node::StateMachine::may_block).
    pub is_inline: bool,
}

/// Three nodes. One of them is the leader.
pub struct Cluster {
    nodes: Vec<Node<Counter>>,
    leader: Handle<Counter>,
}

impl Cluster {
    /// Starts the nodes, with their logs in memory, and elects a leader.
    ///
    /// # Errors
    /// Fails if a node cannot be started, or if no leader is elected.
    pub fn start(setup: &Setup) -> Result<Self, Failure> {
        Self::start_with(setup, |_, members| Ok(MemStorage::with_membership(members)))
    }

    /// Like [`start`](Self::start), but uses the storages that `open` returns.
    ///
    /// # Errors
    /// Fails like [`start`](Self::start), or if `open` fails.
    pub fn start_with<W: StorageWriter + 'static>(
        setup: &Setup,
        open: impl Fn(NodeId, Membership) -> Result<W, Failure>,
    ) -> Result<Self, Failure> {
        let voters = [1, 2, 3].map(NodeId);
        let network = MemNetwork::new();
        let mut nodes = Vec::new();
        for id in voters {
            let storage = open(id, Membership::of_voters(voters))?;
            let transport = network.transport(id);
            let counter = Counter::new(!setup.is_inline);
            let mut builder = Node::builder(id).logger(logging::discard());
            if let Some(host) = &setup.host {
                builder = builder.host(host);
            }
            let node = builder.start(counter, storage, transport)?;
            network.attach(id, node.handle());
            nodes.push(node);
        }
        // Avoid waiting for an election timeout.
        nodes[0].handle().campaign();
        let leader = elect(&nodes)?;
        Ok(Self { nodes, leader })
    }

    /// Proposes `batch` copies of `command` in one batch, and waits until the leader has applied them.
    ///
    /// # Errors
    /// Fails if a command was not applied.
    pub fn replicate(&self, command: &Bytes, batch: usize) -> Result<(), Failure> {
        self.leader.propose_all(iter::repeat_n(command.clone(), batch)).wait(TIMEOUT)?.into_result()?;
        Ok(())
    }

    /// Keeps `outstanding` empty commands in flight for about `time`, from one thread. The thread waits for
    /// the oldest command, collects all completed ones, and replaces them.
    ///
    /// # Errors
    /// Fails if a command was not applied.
    pub fn load(&self, outstanding: usize, time: Duration) -> Result<Load, Failure> {
        let mut in_flight = VecDeque::with_capacity(outstanding);
        let mut load = Load::begin()?;
        let mut now = Instant::now();
        while load.is_before(now, time) {
            while in_flight.len() < outstanding {
                in_flight.push_back((now, self.leader.propose(Bytes::new())));
            }
            now = self.take_done(&mut in_flight, &mut load)?;
        }
        while !in_flight.is_empty() {
            now = self.take_done(&mut in_flight, &mut load)?;
        }
        Ok(load.ended(now))
    }

    /// Like [`load`](Self::load), but keeps `batches` batches of `size` empty commands in flight.
    ///
    /// # Errors
    /// Fails if a command was not applied.
    pub fn load_in_batches(&self, batches: usize, size: usize, time: Duration) -> Result<Load, Failure> {
        let mut in_flight = VecDeque::with_capacity(batches);
        let mut load = Load::begin()?;
        let mut now = Instant::now();
        while load.is_before(now, time) || !in_flight.is_empty() {
            while in_flight.len() < batches && load.is_before(now, time) {
                in_flight.push_back((now, self.leader.propose_all(iter::repeat_n(Bytes::new(), size))));
            }
            let Some((asked, oldest)) = in_flight.pop_front() else { break };
            oldest.wait(TIMEOUT)?.into_result()?;
            now = Instant::now();
            load.record_batch(now - asked, size);
        }
        Ok(load.ended(now))
    }

    /// Keeps `requests` requests in flight from a client that runs on the leader's threads: the callback of each
    /// response proposes the next request. A request is a batch of `size` empty commands, or a single one.
    ///
    /// # Errors
    /// Fails if a command was not applied.
    pub fn load_from_callbacks(&self, requests: usize, size: usize, time: Duration) -> Result<Load, Failure> {
        let (done, results) = mpsc::channel();
        let load = Mutex::new(Load::begin()?);
        let client = Arc::new(CallbackClient { leader: self.leader.clone(), size, time, load, done });
        for _ in 0..requests {
            Arc::clone(&client).propose(Instant::now());
        }
        for result in results.iter().take(requests) {
            result?;
        }
        let load = mem::replace(&mut *client.load.lock(), Load::begin()?);
        Ok(load.ended(Instant::now()))
    }

    /// Runs `clients` threads. Each proposes an empty command and waits for the response before proposing the
    /// next.
    ///
    /// # Errors
    /// Fails if a command was not applied.
    pub fn load_by_clients(&self, clients: usize, time: Duration) -> Result<Load, Failure> {
        let loads: Result<Vec<_>, Failure> = thread::scope(|scope| {
            let threads: Vec<_> = (0..clients).map(|_| scope.spawn(|| self.load(1, time))).collect();
            threads.into_iter().map(|thread| thread.join().map_err(|_| "a client panicked")?).collect()
        });
        Load::of_all(loads?, Instant::now())
    }

    /// Waits for the oldest command and collects all that have completed by then. Returns the completion
    /// time.
    fn take_done(
        &self,
        in_flight: &mut VecDeque<(Instant, Ticket<u64>)>,
        load: &mut Load,
    ) -> Result<Instant, Failure> {
        let Some((asked, oldest)) = in_flight.pop_front() else { return Ok(Instant::now()) };
        oldest.wait(TIMEOUT)?.into_result()?;
        let now = Instant::now();
        load.record(now - asked);
        while let Some(outcome) = in_flight.front_mut().and_then(|(_, next)| next.try_take()) {
            outcome.into_result()?;
            load.record(in_flight.pop_front().map_or(Duration::ZERO, |(asked, _)| now - asked));
        }
        Ok(now)
    }

    /// Stops the nodes.
    ///
    /// # Errors
    /// Fails if one of them had already stopped.
    pub fn stop(self) -> Result<(), Failure> {
        self.nodes.into_iter().try_for_each(Node::stop)?;
        Ok(())
    }
}

/// The state of [`Cluster::load_from_callbacks`].
struct CallbackClient {
    leader: Handle<Counter>,
    size: usize,
    time: Duration,
    load: Mutex<Load>,
    /// Receives one result for each chain of requests.
    done: Sender<Result<(), Failure>>,
}

impl CallbackClient {
    fn propose(self: Arc<Self>, now: Instant) {
        if self.size == 1 {
            let ticket = self.leader.propose(Bytes::new());
            ticket.on_done(move |outcome| self.on_done(now, outcome));
        } else {
            let ticket = self.leader.propose_all(iter::repeat_n(Bytes::new(), self.size));
            ticket.on_done(move |outcome| self.on_done(now, outcome));
        }
    }

    fn on_done<T>(self: Arc<Self>, asked: Instant, outcome: Outcome<T>) {
        let now = Instant::now();
        let mut load = self.load.lock();
        load.record_batch(now - asked, self.size);
        let has_time = load.is_before(now, self.time);
        drop(load);
        match outcome.into_result() {
            Ok(_) if has_time => self.propose(now),
            result => drop(self.done.send(result.map(drop).map_err(Into::into))),
        }
    }
}

fn elect(nodes: &[Node<Counter>]) -> Result<Handle<Counter>, Failure> {
    let begin = Instant::now();
    while begin.elapsed() < TIMEOUT {
        let mut handles = nodes.iter().map(Node::handle);
        if let Some(leader) = handles.find(|handle| handle.status().core.role == StateRole::Leader) {
            return Ok(leader);
        }
        thread::sleep(Duration::from_millis(2));
    }
    Err("no leader was elected".into())
}
