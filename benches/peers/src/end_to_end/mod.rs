//! End-to-end comparison of a three-server Quorate key-value store with a three-server etcd cluster.
//!
//! - **Same workload.** Puts and linearizable reads (etcd's default) of keys generated from the same seed. A
//!   fixed number of requests is in flight, and every response is checked.
//! - **Same machine.** Each store runs as three processes with default settings, so every write is durable
//!   before it is acknowledged. The only exception is that etcd uses our election timeout. Both stores run
//!   throughout, but only one is under load at a time. Their order alternates between rounds.
//! - **Same kind of client.** Each client has one connection to the leader, which is etcd's best case. Each
//!   in-flight request is a tokio task, and all tasks share one thread. Our client is the public
//!   [`Client`](::quorate::Client). In the `blockingput` case, each request has its own thread. In
//!   `batchput`, Quorate receives 64 puts per command, while etcd receives them individually.
//! - **Same network.** With `rtt=50`, every server and client connection goes through a [proxy](network).
//! - **Same neighbors.** With `host=busy`, one [busy loop](cpu_hogs) per CPU competes with both stores.
//!   With `host=pausing`, one follower of each store is [paused](pauses) for 10 ms out of every 20.
//! - **Differences.** Quorate encrypts its connections and applies commands exactly once, while etcd does
//!   neither here. In addition to its log, etcd keeps old versions of each key in an on-disk B-tree. Our
//!   servers run the store from the `kv_server` example, which keeps its keys in memory, and take periodic
//!   snapshots.

mod client;
mod cluster;
mod cpu_hogs;
mod etcd;
mod etcd_api;
pub mod events;
mod failover;
mod failure;
mod full_load;
mod hiqlite;
mod load;
mod million_keys;
mod network;
mod pauses;
mod quorate;
mod results;
pub mod sqlite;

use std::{fmt, thread, time::Duration};

use rustix::process::Pid;

use self::{
    cluster::{Cluster, Cost, SERVERS},
    cpu_hogs::CpuHogs,
    failover::Signal,
    failure::EndToEndError,
    load::{Data, Extent, Load, Operation},
    pauses::while_pausing,
};
pub use self::{
    full_load::FullLoad, hiqlite::HiqliteProcess, million_keys::MillionKeys, quorate::ServerProcess,
};
use crate::{
    Failure, Options,
    report::{Better, Comparison, Row},
};

/// How long one store is under load in a round. Cases with slow requests get twice as long.
const TURN: Duration = Duration::from_secs(2);

/// The pause before each measurement, so that one store's deferred work does not slow down the other.
const REST: Duration = Duration::from_millis(300);

/// The round-trip time between regions.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
enum Case {
    Load(LoadCase),
    Failover(Signal),
}

#[derive(Clone, Copy)]
struct LoadCase {
    operation: Operation,
    data: Data,
    clients: usize,
    /// In-flight requests per client.
    in_flight: usize,
    /// The round-trip time that is added between all servers and clients.
    round_trip: Duration,
    host: Host,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Host {
    Idle,
    /// Other processes keep every CPU busy.
    Busy,
    /// One follower pauses again and again.
    Pausing,
}

/// Measures puts, linearizable reads and failovers.
///
/// # Errors
/// Fails if etcd is not installed, no case is selected, or the servers fail to serve requests.
pub fn compare(options: &Options) -> Result<Comparison, Failure> {
    let cases = options.select(Case::all())?;
    let (program, version) = etcd::find()?;
    let (mut rows, mut notes) = (Vec::new(), Vec::new());
    for case in cases {
        let round_trip = match case {
            Case::Load(load) => load.round_trip,
            Case::Failover(_) => Duration::ZERO,
        };
        // Each case has new clusters, so that it does not depend on the data of the others.
        let mut clusters = [
            Cluster::start(&options.directory, |directory| quorate::Quorate::new(directory, round_trip))?,
            Cluster::start(&options.directory, |directory| etcd::Etcd::new(&program, directory, round_trip))?,
        ];
        match case {
            Case::Load(load) => {
                for cluster in &mut clusters {
                    cluster.fill(load.data, if round_trip.is_zero() { 64 } else { 1_024 })?;
                }
                let costs = load.measure(&mut clusters, options)?;
                rows.extend(results::rows(&case.to_string(), &costs));
                notes.push(format!("{case}: {}", results::note(&costs)));
            }
            Case::Failover(signal) => {
                let rounds = options.rounds.max(failover::ROUNDS_MIN);
                let [ours, theirs] = interleave(&mut clusters, rounds, |cluster, seed| {
                    Ok(failover::gap_at_signal(cluster, signal, seed)?.as_secs_f64() * 1e3)
                })?;
                rows.push(Row { case: case.to_string(), unit: "ms", better: Better::Lower, ours, theirs });
            }
        }
    }
    notes.push("in_flight: per client".to_owned());
    notes.push("rtt: in ms; the proxies' CPU time is attributed to the client".to_owned());
    notes.push("cpu: total CPU time of the three servers per operation".to_owned());
    notes.push(
        "failover: gap between writes at the signal, over at least ten rounds; the round number is the seed"
            .to_owned(),
    );
    Ok(Comparison { name: "end_to_end", peer: format!("etcd {version}"), rows, notes })
}

/// Measures both clusters once in each round. Passes the number of the round as a seed.
fn interleave<T>(
    clusters: &mut [Cluster; 2],
    rounds: usize,
    mut measure: impl FnMut(&mut Cluster, u64) -> Result<T, EndToEndError>,
) -> Result<[Vec<T>; 2], EndToEndError> {
    let mut results = [Vec::new(), Vec::new()];
    for round in 0..rounds {
        for side in [round % 2, 1 - round % 2] {
            thread::sleep(REST);
            results[side].push(measure(&mut clusters[side], round as u64 + 1)?);
        }
    }
    Ok(results)
}

impl Case {
    fn all() -> impl Iterator<Item = Self> {
        let put = |in_flight| LoadCase::new(Operation::Put, in_flight);
        let read = |in_flight| LoadCase::new(Operation::Read, in_flight);
        let loads = [
            put(1),
            put(64),
            put(256),
            put(1_024),
            LoadCase { clients: 2, ..put(1_024) },
            LoadCase { host: Host::Busy, ..put(1) },
            LoadCase { host: Host::Busy, ..put(64) },
            LoadCase { data: Data::LARGE, ..put(16) },
            LoadCase { round_trip: LONG_ROUND_TRIP, ..put(1) },
            LoadCase { round_trip: LONG_ROUND_TRIP, ..put(1_024) },
            LoadCase { round_trip: LONG_ROUND_TRIP, clients: 2, ..put(1_024) },
            LoadCase::new(Operation::BatchPut, 256),
            LoadCase::new(Operation::BatchPut, 1_024),
            LoadCase::new(Operation::BlockingPut, 64),
            read(1),
            read(64),
            read(256),
            LoadCase { host: Host::Busy, ..read(1) },
            LoadCase { host: Host::Pausing, ..read(1) },
            LoadCase { round_trip: LONG_ROUND_TRIP, ..read(1) },
        ];
        let failovers = [Signal::Kill, Signal::Term, Signal::Stop].map(Self::Failover);
        loads.into_iter().map(Self::Load).chain(failovers)
    }
}

impl LoadCase {
    /// Returns a case with small values, one client, no delay and an idle host.
    fn new(operation: Operation, in_flight: usize) -> Self {
        Self {
            operation,
            data: Data::SMALL,
            clients: 1,
            in_flight,
            round_trip: Duration::ZERO,
            host: Host::Idle,
        }
    }

    /// Measures the cost of the load on each prefilled cluster, once per round.
    fn measure(
        self,
        clusters: &mut [Cluster; 2],
        options: &Options,
    ) -> Result<[Vec<Cost>; 2], EndToEndError> {
        let Self { operation, data, clients, in_flight, round_trip, host } = self;
        let _hogs = if host == Host::Busy { Some(CpuHogs::start()?) } else { None };
        let turn = if round_trip.is_zero() && data != Data::LARGE { TURN } else { 2 * TURN };
        let extent = Extent::Time(options.turn(turn));
        interleave(clusters, options.rounds, |cluster, seed| {
            let load = Load { operation, data, clients, in_flight, extent, seed };
            let cost = if host == Host::Pausing {
                let follower = (cluster.wait_for_leader()?.server + 1) % SERVERS;
                while_pausing(Pid::from_child(&cluster.processes[follower]), || cluster.measure(&load))??
            } else {
                cluster.measure(&load)?
            };
            // Even the fastest request needs one round trip to the leader, and one from there to a follower.
            if cost.measured.latency(0) < 2.0 * round_trip.as_secs_f64() * 1e6 {
                return Err(EndToEndError::Undelayed { name: cluster.store.name() });
            }
            Ok(cost)
        })
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Load(load) => load.fmt(f),
            Self::Failover(signal) => write!(f, "failover signal={}", format!("{signal:?}").to_lowercase()),
        }
    }
}

impl fmt::Display for LoadCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operation = format!("{:?}", self.operation).to_lowercase();
        write!(f, "{operation} size={} in_flight={} ", self.data.value_bytes, self.in_flight)?;
        let host = format!("{:?}", self.host).to_lowercase();
        write!(f, "clients={} rtt={} host={host}", self.clients, self.round_trip.as_millis())
    }
}
