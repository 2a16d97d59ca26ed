//! The connection-independent parts of a snapshot transfer: reading and storing the data.

pub(crate) mod partial;
pub(crate) mod prefix;
pub(crate) mod source;
pub(crate) mod spool;
