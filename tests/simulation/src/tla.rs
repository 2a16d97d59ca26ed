//! Records a simulation for the model checker TLC, which compares it with etcd's TLA+ specification of Raft.

use std::{
    fs::File,
    io::{self, BufWriter, Write},
    path::Path,
};

use quorate_simulator::plan::{Action, NetworkConditions, NodeSettings, Plan};

use crate::attempt::Simulate;

/// Simulates the part of this plan that the specification covers, and writes the events to the file. Prints a summary
/// to `out`. Returns whether there was no violation.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn record(simulate: Simulate, plan: Plan, path: &Path, out: &mut dyn Write) -> io::Result<bool> {
    let report = simulate(covered(plan), true);
    let events = report.trace.tla_events();
    let mut file = BufWriter::new(File::create(path)?);
    write!(file, "{events}")?;
    file.flush()?;
    writeln!(out, "{} events are in {}", events.len(), path.display())?;
    if let Some(why) = events.end() {
        writeln!(out, "they end there because {why}")?;
    }
    if let Some(violation) = &report.violation {
        writeln!(out, "VIOLATION: {violation}")?;
    }
    Ok(report.violation.is_none())
}

/// Removes from a plan what the specification does not have. Otherwise, the trace would end soon.
fn covered(plan: Plan) -> Plan {
    let mut covered = Plan {
        learners: 0,
        spares: 0,
        network: NetworkConditions { doubled: 0, ..plan.network },
        nodes: NodeSettings {
            pre_vote: false,
            lease_reads: false,
            priorities: Vec::new(),
            compact_after_bytes: usize::MAX,
            // The simulator inserts these messages, so the nodes do not know that they were sent.
            empty_appends: 0,
            ..plan.nodes
        },
        groups: Vec::new(),
        ..plan
    };
    covered.clients.steady_reads = false;
    covered.actions.retain(|planned| {
        let is_known = matches!(
            planned.action,
            Action::Isolate { .. }
                | Action::Partition { .. }
                | Action::Cut { .. }
                | Action::Swizzle { .. }
                | Action::Pause { .. }
                | Action::SlowDisk { .. }
                | Action::Transfer { .. }
                | Action::Campaign { .. }
        );
        is_known && planned.group == 0
    });
    covered
}
