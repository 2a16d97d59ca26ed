//! Tests the requests that servers send each other over slow links. `tests/node` tests the transport itself.

mod pacing;
mod resends;

use std::time::Duration;

use quorate::NodeId;
use quorate_simulator::os::Link;

use crate::support::{
    nodes::{N1, N2, N3, host},
    *,
};
