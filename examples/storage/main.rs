//! A node with its log in the database redb. It is stopped and started again, and still has its data.
//!
//! Run it with `cargo run --example storage`. It exits by itself.
#![expect(clippy::print_stdout, reason = "it is there to be watched")]

mod storage;
#[cfg(test)]
#[cfg(feature = "simulation")]
mod tests;

use std::error::Error;

use quorate::{Config, MemNetwork, Membership, Node, NodeId, Options, Replicated, typed::Typed};
use serde::{Deserialize, Serialize};
use slog::{Discard, Logger, o};

use storage::RedbLog;

#[derive(Clone, Default, Serialize, Deserialize)]
struct GuestBook(Vec<String>);

impl Replicated for GuestBook {
    type Command = String;
    type Reply = ();

    fn apply(&mut self, name: String) {
        self.0.push(name);
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let (directory, id) = (tempfile::tempdir()?, NodeId(1));
    for (run, name) in (1..).zip(["Ada", "Grace", "Barbara"]) {
        let storage = RedbLog::open(&directory.path().join("log.redb"), &Membership::of_voters([id]))?;
        let (transport, logger) = (MemNetwork::new().transport(id), Logger::root(Discard, o!()));
        let (config, state) = (Config::new(id, run), Typed::<GuestBook>::default());
        let node = Node::start(config, Options::default(), state, storage, transport, logger)?;

        let book = node.handle().typed();
        book.call(&name.to_owned())?;
        println!("Run {run}: {:?}", book.read(|book| book.0.clone())?);
        node.stop()?;
    }
    Ok(())
}
