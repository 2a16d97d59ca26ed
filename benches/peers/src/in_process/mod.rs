//! Compares Quorate with openraft, using three threaded nodes and a client in one process.
//!
//! Both sides use three voters, an in-memory log that is compacted after snapshots, an in-process network
//! without serialization, a state machine that stores no data, and empty commands. One client keeps a fixed
//! number of commands in flight: it waits, collects the completed ones, and replaces them. A command is
//! complete once it is committed and applied on the leader, and its client is notified.
//!
//! Quorate also records metrics, including per-command latency. Openraft can too, but that is turned off.
//! Both sides retain applied entries for lagging followers.
//!
//! Openraft is tuned for its best result. It uses the settings from its own benchmark, a cheaper store than
//! that benchmark's, and its fastest way to propose single commands: `client_write_ff` with a callback (a
//! future or task per command is slower). Its nodes and state machines share a tokio runtime with one or two
//! threads, whichever is faster in a round.
//!
//! Quorate's nodes likewise share one `Host`, and apply commands on its main loop. The cases with
//! `setup=default` give each node its own threads instead. Both setups are compared with the same measurements of
//! openraft. In each round, each side's client runs once on the nodes' threads and once on a dedicated thread, and the
//! better result counts.
//!
//! Batches use `client_write_many` in openraft and `propose_all` in Quorate. In the `clients` cases, each
//! client on either side is a thread with one command in flight.

mod idle;
mod openraft;

use std::{fmt, time::Duration};

use clap::ValueEnum;
use quorate::node::Host;
use quorate_benches::{
    in_process::{Cluster, Setup},
    load::Load,
};

pub use self::idle::IdleNodes;
use self::openraft::Client;
use crate::{
    Failure, Options,
    machine::version_of,
    report::{Better, Comparison, Row},
};

/// The run time per side and round.
const TURN: Duration = Duration::from_millis(400);

/// The workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Case {
    /// One client keeps `outstanding` commands in flight.
    One { outstanding: usize },
    /// Like `One`, but proposes `batch` commands at a time.
    Batches { outstanding: usize, batch: usize },
    /// Each client has one command in flight.
    Many { clients: usize },
    /// All nodes are idle.
    Idle { nodes: usize },
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One { outstanding } => write!(f, "outstanding={outstanding}"),
            Self::Batches { outstanding, batch } => write!(f, "outstanding={outstanding} batch={batch}"),
            Self::Many { clients } => write!(f, "clients={clients}"),
            Self::Idle { nodes } => write!(f, "idle={nodes}"),
        }
    }
}

/// The threads that Quorate's nodes run on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Threads {
    /// One host, which applies commands on its main loop.
    Shared,
    /// Each node has its own threads, and its state machine may block.
    Default,
}

impl Threads {
    fn setup(self) -> Result<Setup, Failure> {
        Ok(match self {
            Self::Shared => Setup { host: Some(Host::new(1)?), is_inline: true },
            Self::Default => Setup::default(),
        })
    }
}

/// A workload and Quorate's setup for it.
#[derive(Clone, Copy)]
struct Variant {
    case: Case,
    threads: Threads,
}

impl fmt::Display for Variant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.threads {
            Threads::Shared => write!(f, "{}", self.case),
            Threads::Default => write!(f, "{} setup=default", self.case),
        }
    }
}

/// Measures throughput and latency, or idle resource usage, for each selected case.
///
/// # Errors
/// If no case is selected, or a cluster failed.
pub fn compare(options: &Options) -> Result<Comparison, Failure> {
    let one = [1, 64, 256, 1_024, 4_096].map(|outstanding| Case::One { outstanding });
    let batches = [64, 1_024, 4_096].map(|outstanding| Case::Batches { outstanding, batch: 64 });
    let others = [Case::Many { clients: 1 }, Case::Many { clients: 64 }, Case::Idle { nodes: 300 }];
    let with_defaults = [one[0], one[1], batches[0]];
    let mut variants = Vec::new();
    for case in one.into_iter().chain(batches).chain(others) {
        variants.push(Variant { case, threads: Threads::Shared });
        if with_defaults.contains(&case) || others.contains(&case) {
            variants.push(Variant { case, threads: Threads::Default });
        }
    }
    let mut rows = Vec::new();
    for variants in options.select(variants)?.chunk_by(|one, next| one.case == next.case) {
        rows.extend(match variants[0].case {
            Case::Idle { nodes } => idle::measure(nodes, variants, options)?,
            case => measure(case, variants, options)?,
        });
    }
    let peer = format!("openraft {}", version_of("openraft"));
    Ok(Comparison { name: "in_process", peer, rows, notes: Vec::new() })
}

/// Measures the `variants` of `case`, and openraft, in the same rounds.
fn measure(case: Case, variants: &[Variant], options: &Options) -> Result<Vec<Row>, Failure> {
    let mut ours = Vec::new();
    for variant in variants {
        ours.push((Cluster::start(&variant.threads.setup()?)?, rows_of(*variant)));
    }
    let [small, large] = openraft::THREADS.map(openraft::Cluster::start);
    let theirs = [small?, large?];
    let turn = options.turn(TURN);
    // Round 0 only warms up.
    for round in 0..=options.rounds {
        let their_load = faster(their_load(&theirs[0], case, turn)?, their_load(&theirs[1], case, turn)?);
        for (cluster, rows) in &mut ours {
            let our_load = our_load(cluster, case, turn)?;
            if round > 0 {
                for (row, value) in rows {
                    row.ours.push(value(&our_load));
                    row.theirs.push(value(&their_load));
                }
            }
        }
    }
    theirs.into_iter().try_for_each(openraft::Cluster::stop)?;
    let mut all_rows = Vec::new();
    for (cluster, rows) in ours {
        cluster.stop()?;
        all_rows.extend(rows.map(|(row, _)| row));
    }
    Ok(all_rows)
}

fn our_load(cluster: &Cluster, case: Case, turn: Duration) -> Result<Load, Failure> {
    match case {
        Case::One { outstanding } => {
            Ok(faster(cluster.load_from_callbacks(outstanding, 1, turn)?, cluster.load(outstanding, turn)?))
        }
        Case::Batches { outstanding, batch } => {
            let batches = outstanding / batch;
            Ok(faster(
                cluster.load_from_callbacks(batches, batch, turn)?,
                cluster.load_in_batches(batches, batch, turn)?,
            ))
        }
        Case::Many { clients } => cluster.load_by_clients(clients, turn),
        Case::Idle { .. } => Load::begin(),
    }
}

fn their_load(cluster: &openraft::Cluster, case: Case, turn: Duration) -> Result<Load, Failure> {
    if let Case::Many { clients } = case {
        return cluster.load_by_clients(clients, turn);
    }
    Ok(faster(cluster.load(Client::WithNodes, case, turn)?, cluster.load(Client::Apart, case, turn)?))
}

fn faster(one: Load, other: Load) -> Load {
    if one.commits_per_second() > other.commits_per_second() { one } else { other }
}

type Value = fn(&Load) -> f64;

/// Returns a case's empty report rows, each with a function that extracts its value.
fn rows_of(case: Variant) -> [(Row, Value); 3] {
    let latency = |name| Row::new(format!("{case} latency={name}"), "µs", Better::Lower);
    [
        (Row::new(case.to_string(), "commits/s", Better::Higher), Load::commits_per_second),
        (latency("p50"), |load| load.microseconds_at(50.0)),
        (latency("p99"), |load| load.microseconds_at(99.0)),
    ]
}
