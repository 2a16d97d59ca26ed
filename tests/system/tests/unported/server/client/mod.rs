//! Tests the handle [`Group`](quorate::Group), and the clients that call a cluster from outside.

mod api;
mod calls;
mod capacities;
mod cluster_ids;
mod failover;
pub(super) mod liveness;
mod no_limit;
mod overload;
mod raw;
mod types;
mod waiting;

use super::*;
