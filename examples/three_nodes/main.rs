//! Three processes that replicate a counter with Quorate's main loop, on-disk log and TCP transport.
//!
//! `cargo run --example three_nodes` starts all three, and kills and restarts each in turn. With arguments, the example
//! is one of these processes: see `node.rs` and `docs/guide/nodes.md`.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

mod demo;
mod node;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    if std::env::args().len() > 1 { node::main() } else { demo::run() }
}
