//! Code shared by several examples.

pub mod kv_store;
pub mod load;

use quorate::{ServerBuilder, state::State};
// Only the examples use these crates, but dev-dependencies cannot be optional.
#[cfg(feature = "simulation")]
use {linearizability as _, quorate_simulator as _};

/// Disables leadership transfer on shutdown, so that stopping a server looks like a crash to its peers.
pub fn without_leadership_transfer<S: State>(builder: ServerBuilder<S>) -> ServerBuilder<S> {
    builder.configure(|config| config.node.stop_transfer_ticks = 0)
}
