//! Runs openraft as in its own benchmark: three nodes on a two-thread runtime.

mod network;
mod store;

use std::{
    collections::{BTreeSet, VecDeque},
    fmt, iter,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use futures_util::TryStreamExt as _;
use openraft::{
    Config, EntryPayload, RaftTypeConfig, SnapshotPolicy,
    impls::{
        BoxedErrorSource, ChangeMembers, InlineBatch, Membership, TokioRuntime, Vote, leader_id_std::LeaderId,
    },
    raft::{ClientWriteResult, WriteOption, responder::Responder},
    type_config::alias::DefaultEntryOf,
};
use quorate_benches::load::Load;
use tokio::{
    runtime::{Builder, Runtime},
    sync::mpsc::{UnboundedSender, unbounded_channel},
};

use self::{network::Network, store::StateMachine};
use super::Case;
use crate::Failure;

/// How long a cluster may take to elect its leader.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The sizes of the nodes' runtime, of which the better counts. One thread needs no wakeups, and more than two do not
/// help three nodes.
pub(super) const THREADS: [usize; 2] = [1, 2];

/// The openraft type configuration.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Types;

impl RaftTypeConfig for Types {
    type D = Command;
    type R = ();
    type NodeId = u64;
    type Node = ();
    type Term = u64;
    type LeaderId = LeaderId<u64, u64>;
    type Vote = Vote<Self::LeaderId>;
    type Membership = Membership<u64, ()>;
    type MembershipEdit = ChangeMembers<u64, ()>;
    type Payload = EntryPayload<Command, Self::Membership>;
    type Entry = DefaultEntryOf<Self>;
    type Responder<T>
        = Callback<T>
    where
        T: Send + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: Send + 'static;
    type AsyncRuntime = TokioRuntime;
    type ErrorSource = BoxedErrorSource;
}

/// An empty command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Command;

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an empty command")
    }
}

type Raft = openraft::Raft<Types, StateMachine>;

/// A callback that receives a command's outcome.
pub(super) struct Callback<T>(Box<dyn FnOnce(T) + Send>);

impl<T: Send + 'static> Responder<Types, T> for Callback<T> {
    fn on_complete(self, outcome: T) {
        (self.0)(outcome);
    }
}

/// Where the client runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Client {
    /// On the nodes' runtime, so that a single command needs no cross-thread wakeup.
    WithNodes,
    /// On a dedicated thread, like our client and openraft's own benchmark.
    Apart,
}

/// Three nodes, the first of which leads.
pub(super) struct Cluster {
    nodes: Vec<Raft>,
    leader: Raft,
    of_nodes: Runtime,
    of_client: Runtime,
}

impl Cluster {
    /// Starts the nodes on a runtime with this many threads, and elects a leader.
    pub(super) fn start(threads: usize) -> Result<Self, Failure> {
        let of_nodes = Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
        let of_client = Builder::new_current_thread().enable_all().build()?;
        let nodes = of_nodes.block_on(start())?;
        let leader = nodes.first().cloned().ok_or("a cluster has nodes")?;
        Ok(Self { nodes, leader, of_nodes, of_client })
    }

    /// Runs the workload of `case` with one client for about `time`.
    pub(super) fn load(&self, client: Client, case: Case, time: Duration) -> Result<Load, Failure> {
        let leader = self.leader.clone();
        let load = async move {
            match case {
                Case::Batches { outstanding, batch } => {
                    load_in_batches(leader, outstanding / batch, batch, time).await
                }
                Case::One { outstanding } => load(leader, outstanding, time).await,
                Case::Many { .. } | Case::Idle { .. } => Err("not a single-client case".into()),
            }
        };
        match client {
            Client::WithNodes => self.of_nodes.block_on(self.of_nodes.spawn(load))?,
            Client::Apart => self.of_client.block_on(load),
        }
    }

    /// Runs `clients` threads. Each proposes a command and waits for it before proposing the next.
    pub(super) fn load_by_clients(&self, clients: usize, time: Duration) -> Result<Load, Failure> {
        let client = || {
            let mut load = Load::begin()?;
            let mut now = Instant::now();
            while load.is_before(now, time) {
                let asked = now;
                self.of_nodes.block_on(self.leader.client_write(Command))?;
                now = Instant::now();
                load.record(now - asked);
            }
            Ok(load)
        };
        let loads: Result<Vec<_>, Failure> = thread::scope(|scope| {
            let threads: Vec<_> = (0..clients).map(|_| scope.spawn(client)).collect();
            threads.into_iter().map(|thread| thread.join().map_err(|_| "a client panicked")?).collect()
        });
        Load::of_all(loads?, Instant::now())
    }

    pub(super) fn stop(self) -> Result<(), Failure> {
        for node in self.nodes {
            self.of_nodes.block_on(node.shutdown())?;
        }
        Ok(())
    }
}

/// Calls `measure` while `clusters` three-node clusters are idle.
pub(super) fn with_idle_clusters<T>(
    clusters: usize,
    measure: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, Failure> {
    // An idle runtime uses the least CPU time with one thread.
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let nodes = (0..clusters).map(|_| runtime.block_on(start())).collect::<Result<Vec<_>, _>>()?;
    let measured = measure()?;
    for node in nodes.into_iter().flatten() {
        runtime.block_on(node.shutdown())?;
    }
    Ok(measured)
}

async fn start() -> Result<Vec<Raft>, Failure> {
    let config = Config {
        // Matches Quorate's default of 0.5 to 1 s.
        election_timeout_min: 500,
        election_timeout_max: 1_000,
        // As in openraft's own benchmark.
        max_payload_entries: 1_024,
        purge_batch_size: 1_024,
        // As with Quorate, snapshots are rare enough to cost nothing, but still bound memory usage.
        snapshot_policy: SnapshotPolicy::LogsSinceLast(100_000),
        replication_lag_threshold: 1_000_000,
        ..Config::default()
    };
    let config = Arc::new(config.validate()?);
    let (ids, network) = (BTreeSet::from([1, 2, 3]), Network::default());
    let mut nodes = Vec::new();
    for id in ids.iter().copied() {
        let (log, state_machine) = (store::Log::default(), StateMachine::default());
        let node = Raft::new(id, Arc::clone(&config), network.clone(), log, state_machine).await?;
        network.attach(id, node.clone());
        nodes.push(node);
    }
    if let Some(first) = nodes.first() {
        first.initialize(ids).await?;
        first.wait(Some(TIMEOUT)).current_leader(1, "the first node becomes leader").await?;
    }
    Ok(nodes)
}

/// Keeps `batches` batches of `size` commands in progress: waits for the oldest, and proposes another.
async fn load_in_batches(leader: Raft, batches: usize, size: usize, time: Duration) -> Result<Load, Failure> {
    let mut in_flight = VecDeque::with_capacity(batches);
    let mut load = Load::begin()?;
    let mut now = Instant::now();
    while load.is_before(now, time) || !in_flight.is_empty() {
        while in_flight.len() < batches && load.is_before(now, time) {
            let proposed =
                leader.client_write_many(iter::repeat_n(Command, size), WriteOption::default()).await?;
            in_flight.push_back((now, proposed));
        }
        let Some((asked, mut outcomes)) = in_flight.pop_front() else { break };
        while let Some(outcome) = outcomes.try_next().await? {
            outcome?;
        }
        now = Instant::now();
        load.record_batch(now - asked, size);
    }
    Ok(load.ended(now))
}

/// Keeps `outstanding` commands in flight, replacing them as they complete.
async fn load(leader: Raft, outstanding: usize, time: Duration) -> Result<Load, Failure> {
    let (told, mut outcomes) = unbounded_channel();
    let mut load = Load::begin()?;
    let (mut now, mut missing) = (Instant::now(), outstanding);
    let mut done = Vec::with_capacity(outstanding);
    while load.is_before(now, time) {
        for _ in 0..missing {
            propose(&leader, now, told.clone()).await?;
        }
        missing = outcomes.recv_many(&mut done, outstanding).await;
        now = take_done(&mut done, &mut load)?;
    }
    while missing < outstanding {
        missing += outcomes.recv_many(&mut done, outstanding).await;
        now = take_done(&mut done, &mut load)?;
    }
    Ok(load.ended(now))
}

/// The proposal time of a successful command, or its error.
type Told = Result<Instant, Failure>;

async fn propose(leader: &Raft, now: Instant, told: UnboundedSender<Told>) -> Result<(), Failure> {
    let callback = move |outcome: ClientWriteResult<Types>| {
        // The client waits for every command that it proposed, so the receiver is still open.
        let _heard = told.send(outcome.map(|_| now).map_err(Failure::from));
    };
    leader.client_write_ff(Command, Some(Callback(Box::new(callback)))).await?;
    Ok(())
}

fn take_done(done: &mut Vec<Told>, load: &mut Load) -> Result<Instant, Failure> {
    let now = Instant::now();
    for told in done.drain(..) {
        load.record(now - told?);
    }
    Ok(now)
}
