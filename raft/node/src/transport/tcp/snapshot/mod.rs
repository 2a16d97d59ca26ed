//! The parts of a snapshot transfer that need no connection: its source, its destination, and its flow control.

pub(crate) mod flow_control;
pub(crate) mod partial;
pub(crate) mod prefix;
pub(crate) mod source;
pub(crate) mod spool;
