//! The helpers that need a server, and those of `tests/support`.

pub(crate) mod repeated;
mod servers;

pub(crate) use test_support::*;

pub(crate) use self::servers::*;
