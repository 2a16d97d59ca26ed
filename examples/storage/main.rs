//! A node that stores its log in redb and keeps its data across restarts.
//!
//! Run it with `cargo run --example storage`.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

mod storage;
#[cfg(test)]
mod tests;

use std::{error::Error, time::Duration};

use quorate_node::{
    Node,
    consensus::{Membership, NodeId},
    transport::MemNetwork,
};
use quorate_typed::{Replicated, Typed, encode};
use serde::{Deserialize, Serialize};

use storage::RedbLog;

#[derive(Clone, Default, Serialize, Deserialize)]
struct GuestBook(Vec<String>);

impl Replicated for GuestBook {
    type Command = String;
    /// All names so far.
    type Reply = Vec<String>;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, name: String) -> Vec<String> {
        self.0.push(name);
        self.0.clone()
    }

    fn query(&self, (): ()) {}
}

fn main() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    let id = NodeId(1);
    for (run, name) in (1..).zip(["Ada", "Grace", "Barbara"]) {
        let storage = RedbLog::open(&directory.path().join("log.redb"), &Membership::of_voters([id]))?;
        let transport = MemNetwork::new().transport(id);
        let node = Node::start(id, Typed::<GuestBook>::default(), storage, transport)?;

        let outcome = node.handle().propose(encode(&name.to_owned())?).wait(Duration::from_secs(10))?;
        println!("Run {run}: {:?}", outcome.applied().ok_or("the name was not written")?);
        node.stop()?;
    }
    Ok(())
}
