//! A bounded model checker that explores every schedule of a small cluster.
//!
//! [stateright](https://docs.rs/stateright) tries every possible next step: a message is delivered,
//! duplicated or lost; an election timer fires; a leader accepts a proposal or sends heartbeats; a node's
//! oldest write completes; or a node crashes with writes in flight and restarts. The real
//! [`RawNode`](quorate_consensus::RawNode) handles each step. The Figure 3 properties and the client
//! guarantees are then checked across all nodes ([`Guarantee`]).
//!
//! # How nodes are stored
//!
//! Cluster states must be small, and a node cannot be cloned. However, a node's state depends only on its own
//! few inputs, so a cluster state stores just one number per node. A [`table`] maps each number to the node's
//! visible state and the inputs that lead to it. Step results are cached per node, regardless of the other
//! nodes' states. On a cache miss, the node's inputs are replayed from the start.
//!
//! Input sequences that lead to the same node state are merged. Two states are the same if they agree on
//! everything that affects the node's future behavior ([`node::Node::into_key`]). A test checks that this key
//! is complete by comparing with an exploration that does not merge.

#![expect(clippy::expect_used, reason = "the exploration must stop if an assumption is wrong")]

mod bounds;
mod cluster;
mod guarantee;
mod history;
mod node;
mod start;
mod table;
#[cfg(test)]
mod tests;

use std::{
    io::{self, Write},
    process::ExitCode,
    thread,
    time::{Duration, Instant},
};

use clap::Parser;
use stateright::{Checker, HasDiscoveries, Model};

use crate::{bounds::Bounds, cluster::Cluster, guarantee::Guarantee, node::Flaw, start::Start};

/// Explores every schedule of a three-node cluster, breadth-first.
#[derive(Parser)]
struct Arguments {
    /// The initial state.
    #[arg(long, value_enum, default_value_t = Start::New)]
    from: Start,

    #[command(flatten)]
    bounds: Bounds,

    /// Stop after this many seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,

    /// The maximum number of steps in a schedule.
    #[arg(long, default_value_t = 100)]
    depth: usize,

    /// Stop after this many steps in total. One step in three or four yields a new state, which uses 250
    /// bytes.
    #[arg(long, default_value_t = 60_000_000)]
    steps: usize,

    /// The number of threads.
    #[arg(long, default_value_t = 1)]
    threads: usize,

    /// Inject a known bug, to verify that the checker finds it.
    #[arg(long, value_enum)]
    flaw: Option<Flaw>,
}

fn main() -> io::Result<ExitCode> {
    let arguments = Arguments::parse();
    let mut out = io::stdout();
    let begin = Instant::now();
    let checker = Cluster::with_flaw(arguments.from, arguments.bounds, arguments.flaw)
        .checker()
        .threads(arguments.threads)
        .timeout(Duration::from_secs(arguments.seconds))
        .target_max_depth(arguments.depth)
        .target_state_count(arguments.steps)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs();
    let mut told = Instant::now();
    while !checker.is_done() {
        thread::sleep(Duration::from_millis(100));
        if told.elapsed() > Duration::from_secs(10) {
            told = Instant::now();
            writeln!(out, "depth={} states={}", checker.max_depth(), checker.unique_state_count())?;
        }
    }
    let violations = tell_discoveries(&checker, &mut out)?;
    let (states, seconds) = (checker.unique_state_count(), begin.elapsed().as_secs_f64());
    let steps = checker.state_count();
    writeln!(
        out,
        "steps={steps} states={states} depth={} node-states={} seconds={seconds:.0} states/s={:.0} violations={violations}",
        checker.max_depth(),
        checker.model().node_states(),
        states as f64 / seconds,
    )?;
    Ok(if violations == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints which states were reached, and the schedule of each violation. Returns the number of violations.
fn tell_discoveries(checker: &impl Checker<Cluster>, out: &mut impl Write) -> io::Result<usize> {
    let mut violations = 0;
    for (name, path) in checker.discoveries() {
        if !Guarantee::ALL.iter().any(|guarantee| guarantee.name() == name) {
            writeln!(out, "reached: {name}")?;
            continue;
        }
        violations += 1;
        writeln!(out, "not kept: {name}")?;
        for (number, action) in path.into_actions().iter().enumerate() {
            writeln!(out, "{:>4}  {}", number + 1, checker.model().format_action(action))?;
        }
    }
    Ok(violations)
}
