//! Violates every guarantee on purpose. Each test begins with a correct cluster, and then does the smallest thing that
//! must not happen.

mod cluster;
mod disks;
mod elections;
mod guards;
mod liveness;
mod logs;
mod lost_writes;
mod memberships;
mod state_machines;

use crate::violation::BrokenGuarantee;

/// Returns the name of the guarantee that was violated.
fn guarantee_broken_by<T: std::fmt::Debug>(result: Result<T, BrokenGuarantee>) -> &'static str {
    result.expect_err("a guarantee is violated, and nobody has seen it").guarantee
}
