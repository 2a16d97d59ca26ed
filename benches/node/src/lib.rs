//! Three nodes in one process, and the load on them. The comparison in `peers` uses this too.

mod counter;
pub mod in_process;
pub mod load;

use quorate_node::BoxError as Failure;
