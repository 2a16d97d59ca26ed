//! A whole store as it is deployed: three of our servers beside three of etcd.
//!
//! - **The same work.** Puts and linearizable reads (etcd's default) of keys that are drawn from one seed. A fixed number
//!   of requests is in flight, and every answer is checked.
//! - **The same machine.** Each store is three processes with their default settings, so everything is on disk before it is
//!   acknowledged. The only exception is that etcd gets our election timeout. Both stores run all the time, but only one is under load. Which one begins changes with each round.
//! - **The same kind of client.** There is one client with one connection to the leader, which is what etcd is best at.
//!   Each request in flight is a task of tokio, all in one thread. Ours is the public [`Client`](::quorate::Client).
//!   In the case `blockingput`, each is a thread. In `batchput`, we get 64 puts in one command, and etcd does not.
//! - **What differs.** Our connections are encrypted, and our commands take effect exactly once. etcd has neither here.
//!   It keeps old versions of each key in a B-tree on disk, beside its log. Our servers have the store of the example
//!   `kv_server`, which keeps the keys in memory, and write a snapshot of them from time to time.

mod client;
mod cluster;
mod etcd;
mod etcd_api;
mod failover;
mod failure;
mod full_load;
mod load;
mod million_keys;
mod quorate;
mod results;

use std::{fmt, thread, time::Duration};

use self::{
    cluster::Cluster,
    failover::Signal,
    failure::EndToEndError,
    load::{Data, Extent, Load, Operation},
};
pub use self::{full_load::FullLoad, million_keys::MillionKeys, quorate::ServerProcess};
use crate::{
    Failure, Options,
    report::{Better, Comparison, Row},
};

/// How long one store is under load in a round. Large values get twice as long, because there are few of them.
const TURN: Duration = Duration::from_secs(2);

/// The pause before each turn, so that work which one store has postponed does not slow down the other.
const REST: Duration = Duration::from_millis(300);

#[derive(Clone, Copy)]
enum Case {
    Load { operation: Operation, data: Data, in_flight: usize },
    Failover(Signal),
}

/// Measures puts, linearizable reads and failovers.
///
/// # Errors
/// Fails if etcd is not installed, if no case is selected, or if servers do not serve.
pub fn compare(options: &Options) -> Result<Comparison, Failure> {
    let cases = options.select(Case::all())?;
    let (program, version) = etcd::find()?;
    let (mut rows, mut notes) = (Vec::new(), Vec::new());
    for case in cases {
        // Each case has new clusters, so that it does not depend on the data of the others.
        let mut clusters = [
            Cluster::start(&options.directory, quorate::Quorate::new)?,
            Cluster::start(&options.directory, |directory| etcd::Etcd::new(&program, directory))?,
        ];
        match case {
            Case::Load { operation, data, in_flight } => {
                clusters.iter_mut().try_for_each(|cluster| cluster.fill(data))?;
                let extent = Extent::Time(options.turn(if data == Data::LARGE { 2 * TURN } else { TURN }));
                let costs = in_turns(&mut clusters, options.rounds, |cluster, seed| {
                    cluster.measure(&Load { operation, data, in_flight, extent, seed })
                })?;
                rows.extend(results::rows(&case.to_string(), &costs));
                notes.push(format!("{case}: {}", results::note(&costs)));
            }
            Case::Failover(signal) => {
                let [ours, theirs] = in_turns(&mut clusters, options.rounds, |cluster, seed| {
                    Ok(failover::longest_gap(cluster, signal, seed)?.as_secs_f64() * 1e3)
                })?;
                rows.push(Row { case: case.to_string(), unit: "ms", better: Better::Lower, ours, theirs });
            }
        }
    }
    notes.push("cpu: the processor time of the three servers together, for each operation".to_owned());
    notes.push("failover: the longest time without a write; the seed of a round is its number".to_owned());
    Ok(Comparison { name: "end_to_end", peer: format!("etcd {version}"), rows, notes })
}

/// Measures both clusters once in each round. Passes the number of the round as a seed.
fn in_turns<T>(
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
        let small =
            |operation| [1, 64, 256].map(|in_flight| Self::Load { operation, data: Data::SMALL, in_flight });
        let large = Self::Load { operation: Operation::Put, data: Data::LARGE, in_flight: 16 };
        let (put, batch, blocking) = (Operation::Put, Operation::BatchPut, Operation::BlockingPut);
        let more = [(put, 1_024), (batch, 256), (batch, 1_024), (blocking, 64)]
            .map(|(operation, in_flight)| Self::Load { operation, data: Data::SMALL, in_flight });
        let failovers = [Signal::Kill, Signal::Term, Signal::Stop].map(Self::Failover);
        small(Operation::Put)
            .into_iter()
            .chain(more)
            .chain([large])
            .chain(small(Operation::Read))
            .chain(failovers)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lowercase = |value: &dyn fmt::Debug| format!("{value:?}").to_lowercase();
        match self {
            Self::Load { operation, data, in_flight } => {
                write!(f, "{} size={} in_flight={in_flight}", lowercase(operation), data.value_bytes)
            }
            Self::Failover(signal) => write!(f, "failover signal={}", lowercase(signal)),
        }
    }
}
