//! Line-based I/O: Maelstrom messages on stdin and stdout, and log messages on stderr.

pub(crate) mod encode;
pub(crate) mod lines;
pub(crate) mod stderr;
pub(crate) mod stdout;
