//! An in-process three-node cluster and its load generator. Also used by the comparisons in `peers`.

mod counter;
pub mod in_process;
pub mod load;

use quorate_node::BoxError as Failure;
