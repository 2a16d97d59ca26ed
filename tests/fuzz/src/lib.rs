//! The fuzz targets: they read any bytes as calls of a node from outside, or as what a caller sends to a server.
//!
//! `cargo test` and the fuzzer in `tests/fuzz` use the same functions. Each function must return for any bytes;
//! otherwise it has found a bug. Except for [`Port`] and [`Handshakes`], the same bytes always have the same effect.

#![expect(
    clippy::expect_used,
    clippy::panic,
    reason = "a test should fail at once if an assumption is wrong"
)]

mod calls;
mod choices;
mod disk;
mod handshake;
mod liar;
mod messages;
mod port;
mod start;
mod step;
mod wire;

pub use disk::lying_disk;
pub use handshake::Handshakes;
pub use port::Port;
pub use step::step;
pub use wire::wire;
