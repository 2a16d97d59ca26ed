//! Tests Quorate itself in the simulator, with the bare ledger instead of a user's workload.
//!
//! `cargo simulate` and the saved plans call [`simulate`]. It builds on the hidden modules of `quorate-simulator`.
//!
//! | module | |
//! |---|---|
//! | `application`, `database` | the servers, and a small database for the ledger |
//! | `clients` | clients that send random requests |
//! | `scenarios`, `checks` | the actions and checks that a user's workload does not support |
//! | `bare_nodes` | an alternative mode: standalone `Node`s with a lossy transport |
//! | `heavy` | an alternative mode: servers with large data, and their resource and latency bounds |

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "all other variants are handled in the same way, including future ones"
)]

mod application;
mod bare_nodes;
mod checks;
mod clients;
mod database;
mod heavy;
mod scenarios;
#[cfg(test)]
mod tests;

use std::{cell::RefCell, rc::Rc, sync::Arc};

use quorate_simulator::{
    Random, Report,
    cluster::ServerCluster,
    context::{self, Context, Step, local},
    os::heap,
    plan::Plan,
    servers::config::SessionLimits,
    trace::Trace,
};

use crate::{application::BuiltIn, scenarios::failures::FailureOperator};

/// Executes a plan.
#[must_use]
pub fn simulate(plan: Plan, keeps_records: bool) -> Report {
    heap::install(heap::Counter {
        measure: |body| allocation_counter::measure(body).bytes_current,
        opt_out: |body| allocation_counter::opt_out(body),
    });
    let report = context::run(plan, Trace::new(keeps_records), ToString::to_string, |context| {
        if context.plan.bare_nodes {
            bare_nodes::run(&context)
        } else if let Some(load) = context.plan.load {
            heavy::run(&context, load)
        } else {
            run_cluster(context)
        }
    });
    context::finish(report)
}

fn run_cluster(context: Context) -> Step {
    if Random::new(context.plan.seed, "sessions").per_mille(500) {
        local().replace(SessionLimits { small: Some((25, 128 << 10)) });
    }
    let failures = Rc::new(RefCell::new(FailureOperator::new(&context)));
    let roster = clients::roster(&context.plan);
    let mut cluster = ServerCluster::new(context, Arc::new(BuiltIn), roster);
    cluster.extra_operator = Some(Rc::clone(&failures) as _);
    clients::proxy::start(&cluster);
    cluster.start();
    cluster.run_actions(|cluster, group, action| scenarios::execute(cluster, &failures, group, action))?;
    checks::liveness_phase(&mut cluster)
}
