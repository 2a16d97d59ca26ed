//! Nodes for testing the workbench, one per workload. Each is correct by default and has several bugs that
//! can be enabled.
//!
//! For example, `test-node kafka --bug loses-messages` runs a buggy node, and `test-node kafka --help` lists
//! the available bugs.

mod central;
mod counter;
mod echo;
mod kafka;
mod lin_kv;
mod panics;
mod primary_backup;
mod set;
mod transactions;
mod unique_ids;

use clap::{Args, Parser, ValueEnum};

#[derive(Parser)]
enum Node {
    Echo(Flaw<echo::Bug>),
    UniqueIds(Flaw<unique_ids::Bug>),
    Broadcast(Flaw<set::Bug>),
    GSet(Flaw<set::Bug>),
    GCounter(Flaw<counter::Bug>),
    PnCounter(Flaw<counter::Bug>),
    Kafka(Flaw<kafka::Bug>),
    TxnListAppend(Flaw<transactions::Bug>),
    TxnRwRegister(Flaw<transactions::Bug>),
    LinKv(Flaw<lin_kv::Bug>),
    HandOver(primary_backup::Options),
    Panics { place: panics::Place },
}

#[derive(Args)]
struct Flaw<B: ValueEnum + Send + Sync + 'static> {
    /// The bug to enable [default: none].
    #[arg(long, value_enum)]
    bug: Option<B>,
}

fn main() -> maelstrom::Result {
    match Node::parse() {
        Node::Echo(Flaw { bug }) => echo::run(bug),
        Node::UniqueIds(Flaw { bug }) => unique_ids::run(bug),
        Node::Broadcast(Flaw { bug }) => set::run("messages", bug),
        Node::GSet(Flaw { bug }) => set::run("value", bug),
        Node::GCounter(Flaw { bug }) | Node::PnCounter(Flaw { bug }) => counter::run(bug),
        Node::Kafka(Flaw { bug }) => kafka::run(bug),
        Node::TxnListAppend(Flaw { bug }) => transactions::run(transactions::Kind::Lists, bug),
        Node::TxnRwRegister(Flaw { bug }) => transactions::run(transactions::Kind::Registers, bug),
        Node::LinKv(Flaw { bug }) => lin_kv::run(bug),
        Node::HandOver(options) => primary_backup::run(options),
        Node::Panics { place } => panics::run(place),
    }
}
