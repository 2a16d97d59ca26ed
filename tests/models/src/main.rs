//! Explores every schedule of a small cluster, up to a limit.
//!
//! A model checker ([stateright](https://docs.rs/stateright)) asks for all possible next steps, and tries each of them.
//! Any message on the network arrives, once or twice, or is lost. The election timeout of any node passes. A leader
//! accepts a proposal, or sends heartbeats. The oldest write of a disk is finished. A process crashes during its
//! writes, and starts again. The real [`RawNode`](quorate_consensus::RawNode) decides what happens then. After each
//! step, the guarantees of Figure 3 and those for clients are checked for all nodes ([`Guarantee`]).
//!
//! # How nodes are stored
//!
//! A state of the cluster must be small, but a node cannot be copied. The state of a node depends only on its own
//! inputs, and there are few of them. So a state only has a number for each node. For each number, a [`table`] has the
//! visible state of the node, and the inputs that lead there. If a node has already done a step, the result is looked
//! up, even if the other nodes were in other states then. A new step is executed by repeating all inputs from the
//! beginning.
//!
//! If two sequences of inputs lead to the same state, they count as one. States are the same if everything is equal
//! that influences the future of the node ([`node::Node::into_key`]). A test checks that nothing is missing there,
//! with an exploration that does not use this.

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

/// Explores every schedule of a cluster with three nodes, in breadth-first order.
#[derive(Parser)]
struct Arguments {
    /// The state at the beginning.
    #[arg(long, value_enum, default_value_t = Start::New)]
    from: Start,

    #[command(flatten)]
    bounds: Bounds,

    /// Stop after this number of seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,

    /// The maximum number of steps in a schedule.
    #[arg(long, default_value_t = 100)]
    depth: usize,

    /// Stop after this number of steps in total. One in three or four leads to a new state, which takes 250 bytes.
    #[arg(long, default_value_t = 60_000_000)]
    steps: usize,

    /// The number of threads.
    #[arg(long, default_value_t = 1)]
    threads: usize,

    /// Add a known bug, to check that it is found.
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
