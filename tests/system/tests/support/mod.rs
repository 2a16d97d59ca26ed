//! Test helpers that need a server. Also re-exports `tests/support`.

pub(crate) mod repeated;
mod servers;

pub(crate) use test_support::*;

pub(crate) use self::servers::*;
