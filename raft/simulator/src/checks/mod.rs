//! The checks of a healed cluster. The main thread runs them, mostly at the end of a simulation.
//!
//! Other checks run all the time, beside the code that they observe: the [checker](crate::checker) has Raft's
//! invariants, the [history](crate::history) checks replies, and `workload` checks the user's
//! replicas.
//!
//! | file | |
//! |---|---|
//! | `workloads` | the user's `check_end` |
//! | `digests` | the servers find no difference between their replicas |
//! | `repairs` | all corruption is repaired for good |
//! | `leaders` | the servers with the highest priority lead |

pub mod digests;
pub mod leaders;
pub mod repairs;
pub(crate) mod workloads;
