//! The lines on stdin and stdout, in which Maelstrom's messages travel, and the notices on stderr.

pub(crate) mod encode;
pub(crate) mod lines;
pub(crate) mod stderr;
pub(crate) mod stdout;
