//! Tests Quorate itself in the simulator.

use quorate_simulator::{Report, os::heap, plan::Plan};

/// Executes a plan with the simulator's built-in state machine.
#[must_use]
pub fn simulate(plan: Plan, keeps_records: bool) -> Report {
    heap::install(heap::Counter {
        measure: |body| allocation_counter::measure(body).bytes_current,
        opt_out: |body| allocation_counter::opt_out(body),
    });
    quorate_simulator::run(plan, None, keeps_records)
}
