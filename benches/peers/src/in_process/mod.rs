//! Three nodes in one process, with their threads and one client, beside openraft.
//!
//! What both do: three voters; a log in memory that forgets what a snapshot contains; a network that hands messages
//! over within the process, without encoding them; a state machine that keeps nothing; commands without bytes. One
//! client keeps a fixed number of commands in progress: it waits, takes all that are done, and proposes as many anew. A
//! command is done when it was committed, applied on the leader, and its client told.
//!
//! What ours does beside that: it counts what it does, how long each command takes among it; openraft can too, but that
//! is turned off. It keeps applied entries for followers that lag, as openraft's store here does.
//!
//! Openraft at its best: its own benchmark's settings; a store that costs less than the one there; and the fastest of
//! its ways to propose single commands, `client_write_ff` with a callback (a future for each command, or a task, is
//! slower). Its nodes run on tokio's runtime with two threads. In each round its client runs once among them and once on
//! a thread of its own, and the better of the two counts: the one wins with a single command in progress, the other
//! with many.
//!
//! Many commands at a time go through `client_write_many` there, and `propose_all` here. Where there are many clients, each
//! is a thread that waits for its one command, on both sides.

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

/// How long one side works in a round.
const TURN: Duration = Duration::from_millis(400);

/// What is asked of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Case {
    /// One client keeps so many commands in progress.
    One { outstanding: usize },
    /// The same, with so many commands proposed at a time.
    Batches { outstanding: usize, batch: usize },
    /// So many clients have one command each in progress.
    Many { clients: usize },
    /// So many nodes have nothing to do.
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

/// Measures commits a second in all cases, and how long one takes that is alone.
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

/// What is told of a case: rows without values, and where those come from.
fn rows_of(case: Case) -> [(Row, Value); 3] {
    let latency = |name| Row::new(format!("{case} latency={name}"), "µs", Better::Lower);
    [
        (Row::new(case.to_string(), "commits/s", Better::Higher), Load::commits_per_second),
        (latency("p50"), |load| load.microseconds_at(50.0)),
        (latency("p99"), |load| load.microseconds_at(99.0)),
    ]
}
