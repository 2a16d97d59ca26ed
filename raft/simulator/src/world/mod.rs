//! The parts of the simulated world that are the same for [bare nodes](crate::nodes) and [whole servers](crate::servers).

mod clock;
mod event_queue;

pub(crate) use clock::Clock;
pub(crate) use event_queue::EventQueue;
