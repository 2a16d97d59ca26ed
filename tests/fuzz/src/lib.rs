//! The fuzz targets. Each interprets arbitrary bytes as calls to a node or as network input to a server.
//!
//! `cargo test` and the fuzzer in `tests/fuzz` share these functions. A panic or hang on any input is a bug.
//! All targets except [`Port`] and [`Handshakes`] are deterministic.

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
