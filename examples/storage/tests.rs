//! Runs the conformance suite on the storage, and restarts a node several times.

use std::{path::Path, time::Duration};

use quorate_node::{
    Node, Options,
    consensus::{Membership, NodeId, conformance, discard_logger},
    transport::MemNetwork,
};
use quorate_typed::{Typed, encode};

use super::{GuestBook, storage::RedbLog};

#[test]
fn redb_log_passes_conformance_suite() {
    let directory = tempfile::tempdir().unwrap();
    let open = |place: &str, initial_members| {
        RedbLog::open(&directory.path().join(place), &initial_members).unwrap()
    };
    conformance::check_durable(open).unwrap();
}

#[test]
#[cfg_attr(windows, ignore = "Windows cannot copy a locked file")]
fn redb_log_passes_check_sync() {
    let directory = tempfile::tempdir().unwrap();
    let open = |path: &Path, initial_members| RedbLog::open(&path.join("log"), &initial_members).unwrap();
    conformance::check_sync(directory.path(), open).unwrap();
}

/// The log is compacted regularly, so the node also starts from snapshots.
#[test]
fn node_resumes_from_its_storage_after_a_restart() {
    let (directory, id) = (tempfile::tempdir().unwrap(), NodeId(1));
    let mut snapshots = 0;
    for run in 1..=20 {
        let storage = RedbLog::open(&directory.path().join("log"), &Membership::of_voters([id])).unwrap();
        let (transport, logger) = (MemNetwork::new().transport(id), discard_logger());
        // Short ticks shorten the wait for the first election timeout. With a single node, they cannot cause
        // spurious elections.
        let tick = Duration::from_millis(1);
        // The default request timeout of 100 ticks would be too short on a busy disk.
        let request_timeout = Some(Duration::from_secs(60));
        let options = Options { tick, request_timeout, compact_after_bytes: 200, ..Options::default() };
        let builder = Node::builder(id).logger(logger).configure(|config| config.node = options);
        let node = builder.start(Typed::<GuestBook>::default(), storage, transport).unwrap();
        let sign = |visitor| node.handle().propose(encode(&format!("visitor {visitor}")).unwrap());
        let books =
            (0..10).map(|visitor| sign(visitor).wait(Duration::from_secs(60)).unwrap().applied().unwrap());
        assert_eq!(books.map(|book| book.len() as u64).max(), Some(run * 10));
        snapshots += node.handle().status().counters.snapshots_created;
        node.stop().unwrap();
    }
    assert!(snapshots > 1, "the log was never compacted after the initial snapshot");
}
