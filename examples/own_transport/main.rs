//! A service that issues consecutive numbers, using a custom transport over Unix domain sockets.
//!
//! The service needs `quorate-log`, `quorate-typed`, and `quorate-node` with the `prost` feature. It trusts any process that
//! can open its sockets. `docs/guide/nodes.md` explains its transport and its node IDs.
//!
//! Run it with `cargo run --example own_transport`.

#[cfg(unix)]
mod demo;
#[cfg(unix)]
mod protocol;
#[cfg(unix)]
mod service;
#[cfg(unix)]
mod state;
#[cfg(all(test, unix))]
mod tests;
#[cfg(unix)]
mod transport;

type Result<T = (), E = quorate_node::BoxError> = std::result::Result<T, E>;

#[cfg(unix)]
fn main() -> Result {
    demo::run()
}

#[cfg(not(unix))]
fn main() -> Result {
    Err("this example requires Unix domain sockets; try `three_nodes`, which uses TCP".into())
}
