//! Measures three nodes with their threads in one process, as a client sees them: commits per second, and latency.
//!
//! The network only hands messages over within the process. The state machine only counts commands. So the
//! result shows the costs of the library and its threads.

use std::{
    collections::VecDeque,
    iter, thread,
    time::{Duration, Instant},
};

use quorate_node::{
    Handle, Node, Options, Ticket,
    consensus::{Bytes, Config, MemStorage, Membership, NodeId, StateRole, StorageWriter},
    logging,
    transport::MemNetwork,
};

use crate::{Failure, counter::Counter, load::Load};

/// How long a cluster may take to elect its leader, or to answer a request.
const TIMEOUT: Duration = Duration::from_secs(10);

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
    pub fn start(options: &Options) -> Result<Self, Failure> {
        Self::start_with(options, |_, members| Ok(MemStorage::with_membership(members)))
    }

    /// Does the same with the storages that `open` returns.
    ///
    /// # Errors
    /// As for [`start`](Self::start), and those of `open`.
    pub fn start_with<W: StorageWriter + 'static>(
        options: &Options,
        open: impl Fn(NodeId, Membership) -> Result<W, Failure>,
    ) -> Result<Self, Failure> {
        let voters = [1, 2, 3].map(NodeId);
        let network = MemNetwork::new();
        let mut nodes = Vec::new();
        for id in voters {
            let config = Config::new(id, id.0);
            let storage = open(id, Membership::of_voters(voters))?;
            let transport = network.transport(id);
            let logger = logging::discard();
            let node = Node::start(config, options.clone(), Counter::default(), storage, transport, logger)?;
            network.attach(id, node.handle());
            nodes.push(node);
        }
        // This saves the time of an election timeout.
        nodes[0].handle().campaign();
        let leader = elect(&nodes)?;
        Ok(Self { nodes, leader })
    }

    /// Proposes `command` so many times in one batch, and waits until the leader has applied it.
    ///
    /// # Errors
    /// Fails if a command was not applied.
    pub fn replicate(&self, command: &Bytes, batch: usize) -> Result<(), Failure> {
        self.leader.propose_all(iter::repeat_n(command.clone(), batch)).wait(TIMEOUT)?.into_result()?;
        Ok(())
    }

    /// Keeps `outstanding` empty commands unanswered for about this time, from one thread. The thread waits for the oldest
    /// command, takes all that are finished, and proposes the same number again.
    ///
    /// # Errors
    /// Fails if a command was not applied.
    pub fn load(&self, outstanding: usize, time: Duration) -> Result<Load, Failure> {
        let mut under_way = VecDeque::with_capacity(outstanding);
        let mut load = Load::begin()?;
        let mut now = Instant::now();
        while load.is_before(now, time) {
            while under_way.len() < outstanding {
                under_way.push_back((now, self.leader.propose(Bytes::new())));
            }
            now = self.take_done(&mut under_way, &mut load)?;
        }
        while !under_way.is_empty() {
            now = self.take_done(&mut under_way, &mut load)?;
        }
        Ok(load.ended(now))
    }

    /// Does the same with batches. `batches` of them are sent before the first one is answered, and each has `size`
    /// empty commands that are proposed together.
    ///
    /// # Errors
    /// Fails if a command was not applied.
    pub fn load_in_batches(&self, batches: usize, size: usize, time: Duration) -> Result<Load, Failure> {
        let mut under_way = VecDeque::with_capacity(batches);
        let mut load = Load::begin()?;
        let mut now = Instant::now();
        while load.is_before(now, time) || !under_way.is_empty() {
            while under_way.len() < batches && load.is_before(now, time) {
                under_way.push_back((now, self.leader.propose_all(iter::repeat_n(Bytes::new(), size))));
            }
            let Some((asked, oldest)) = under_way.pop_front() else { break };
            oldest.wait(TIMEOUT)?.into_result()?;
            now = Instant::now();
            load.record_batch(now - asked, size);
        }
        Ok(load.ended(now))
    }

    /// Runs so many clients. Each has a thread that proposes an empty command, waits for the answer, and then proposes
    /// the next one.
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

    /// Waits for the oldest command, and takes all that are finished by then. Returns the time of that.
    fn take_done(
        &self,
        under_way: &mut VecDeque<(Instant, Ticket<u64>)>,
        load: &mut Load,
    ) -> Result<Instant, Failure> {
        let Some((asked, oldest)) = under_way.pop_front() else { return Ok(Instant::now()) };
        oldest.wait(TIMEOUT)?.into_result()?;
        let now = Instant::now();
        load.record(now - asked);
        while let Some(outcome) = under_way.front_mut().and_then(|(_, next)| next.try_take()) {
            outcome.into_result()?;
            load.record(under_way.pop_front().map_or(Duration::ZERO, |(asked, _)| now - asked));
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
