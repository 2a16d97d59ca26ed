//! The parts of the simulated world that are the same for [bare nodes](crate::nodes) and [whole servers](crate::servers).
//!
//! | file | |
//! |---|---|
//! | `event_queue` | the planned events |
//! | `clock` | the clock of a machine |
//! | `faults` | the faults that have begun and not ended |
//! | `injection` | begins and ends the faults of a plan, in any [`Cluster`] |

mod clock;
mod event_queue;
mod faults;
mod injection;

pub(crate) use clock::Clock;
pub(crate) use event_queue::{EventId, EventQueue};
pub(crate) use faults::{ActiveFaults, Fault};
pub(crate) use injection::{Cluster, Done, END, Injector, links_of};
