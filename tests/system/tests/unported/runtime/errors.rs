//! What a program prints if its `main` returns an error of the library.

use std::{error::Error, io::Read};

use bytes::Bytes;
use slog::{Discard, Logger, o};

use quorate::{
    NodeId,
    consensus::{Config, LogIndex, MemStorage, SnapshotWriter},
    log::OpenError,
    node::{Node, Options, RestoreError, StateMachine},
    transport::{MemNetwork, tcp::TcpOptions},
};

struct Nothing;

impl StateMachine for Nothing {
    type Response = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: LogIndex, _: &Bytes) {}
    fn query(&self, (): ()) {}
    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }
    fn restore(&mut self, _: &mut dyn Read) -> Result<(), RestoreError> {
        Ok(())
    }
}

/// Returns what a program prints if its `main` returns `error`, without the "Error: " at the beginning.
fn printed(error: impl Error + 'static) -> String {
    let error: Box<dyn Error> = error.into();
    format!("{error:?}")
}

/// Returns what a program prints if a node cannot start with this configuration.
fn of_start(config: Config, options: Options) -> String {
    let id = NodeId(1);
    let (storage, transport) = (MemStorage::with_voters([id]), MemNetwork::new().transport(id));
    let node = Node::start(config, options, Nothing, storage, transport, Logger::root(Discard, o!()));
    printed(node.map(drop).unwrap_err())
}

#[test]
fn main_prints_the_words_of_an_error() {
    let config = || Config::new(NodeId(1), 1);
    let options = Options { max_pending_requests: 0, ..Options::default() };
    assert_eq!(of_start(config(), options), "max_pending_requests is 0: give it at least one");
    let options =
        Options { request_timeout: Some(std::time::Duration::from_millis(999)), ..Options::default() };
    let advice =
        "request_timeout is 999ms, so requests would fail at every election: raise it to at least 1s";
    assert_eq!(of_start(config(), options), advice);
    let nobody = Config { id: NodeId(0), ..config() };
    assert_eq!(of_start(nobody, Options::default()), "a node's id cannot be 0: number nodes from 1");
    let error = OpenError::SegmentSize(1);
    assert_eq!(printed(error), "segment_bytes is 1: it must be from 16 KiB to 32 GiB");
    let options = TcpOptions { max_connections: 0, ..TcpOptions::default() };
    assert_eq!(printed(options.validate().unwrap_err()), "max_connections is 0: give it at least one");
}
