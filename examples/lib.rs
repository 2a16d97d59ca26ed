//! Code that several examples share.

pub mod kv_store;
pub mod load;

use quorate::{ServerBuilder, state::State};

/// Makes a server stop without transferring its leadership, so that the others react as if it had been killed.
pub fn without_leadership_transfer<S: State>(builder: ServerBuilder<S>) -> ServerBuilder<S> {
    builder.configure(|config| config.node.stop_transfer_ticks = 0)
}
