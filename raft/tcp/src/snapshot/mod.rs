//! The parts of a snapshot transfer that need no connection: its source and its destination.

pub(crate) mod partial;
pub(crate) mod prefix;
pub(crate) mod source;
pub(crate) mod spool;
