//! The lines on stdin and stdout, in which Maelstrom's messages travel.

pub(crate) mod encode;
pub(crate) mod lines;
pub(crate) mod stdout;
