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
//! future or task per command is slower). Its nodes run on a two-thread tokio runtime. In each round, its
//! client runs once on that runtime and once on a dedicated thread, and the better result counts. The former
//! wins with one command in flight, the latter with many.
//!
//! Batches use `client_write_many` in openraft and `propose_all` in Quorate. In the many-client case, each
//! client on either side is a thread with one command in flight.

mod idle;
mod openraft;

use std::{fmt, time::Duration};

use quorate::node::Options as NodeOptions;
use quorate_benches::{in_process::Cluster, load::Load};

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

/// Measures throughput and latency, or idle resource usage, for each selected case.
///
/// # Errors
/// If no case is selected, or a cluster failed.
pub fn compare(options: &Options) -> Result<Comparison, Failure> {
    let one = [1, 64, 256, 1_024, 4_096].map(|outstanding| Case::One { outstanding });
    let batches = [64, 1_024, 4_096].map(|outstanding| Case::Batches { outstanding, batch: 64 });
    let others = [Case::Many { clients: 64 }, Case::Idle { nodes: 300 }];
    let mut rows = Vec::new();
    for case in options.select(one.into_iter().chain(batches).chain(others))? {
        rows.extend(match case {
            Case::Idle { nodes } => idle::measure(nodes, &case.to_string(), options)?,
            Case::One { .. } | Case::Batches { .. } | Case::Many { .. } => measure(case, options)?,
        });
    }
    let peer = format!("openraft {}", version_of("openraft"));
    Ok(Comparison { name: "in_process", peer, rows, notes: Vec::new() })
}

fn measure(case: Case, options: &Options) -> Result<Vec<Row>, Failure> {
    let (ours, theirs) = (Cluster::start(&NodeOptions::default())?, openraft::Cluster::start()?);
    let turn = options.turn(TURN);
    let our_load = || match case {
        Case::One { outstanding } => ours.load(outstanding, turn),
        Case::Batches { outstanding, batch } => ours.load_in_batches(outstanding / batch, batch, turn),
        Case::Many { clients } => ours.load_by_clients(clients, turn),
        Case::Idle { .. } => Load::begin(),
    };
    let their_load = || -> Result<Load, Failure> {
        if let Case::Many { clients } = case {
            return theirs.load_by_clients(clients, turn);
        }
        let with_nodes = theirs.load(Client::WithNodes, case, turn)?;
        let apart = theirs.load(Client::Apart, case, turn)?;
        let is_faster = apart.commits_per_second() > with_nodes.commits_per_second();
        Ok(if is_faster { apart } else { with_nodes })
    };
    // Once to warm up.
    our_load()?;
    their_load()?;
    let mut rows = rows_of(case);
    for _ in 0..options.rounds {
        let (ours, theirs) = (our_load()?, their_load()?);
        for (row, value) in rows.iter_mut() {
            row.ours.push(value(&ours));
            row.theirs.push(value(&theirs));
        }
    }
    ours.stop()?;
    theirs.stop()?;
    Ok(rows.into_iter().map(|(row, _)| row).collect())
}

type Value = fn(&Load) -> f64;

/// Returns a case's empty report rows, each with a function that extracts its value.
fn rows_of(case: Case) -> [(Row, Value); 3] {
    let latency = |name| Row::new(format!("{case} latency={name}"), "µs", Better::Lower);
    [
        (Row::new(case.to_string(), "commits/s", Better::Higher), Load::commits_per_second),
        (latency("p50"), |load| load.microseconds_at(50.0)),
        (latency("p99"), |load| load.microseconds_at(99.0)),
    ]
}
