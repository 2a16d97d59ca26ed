//! Tests that a node retries after a storage error only if the error guarantees that nothing changed.

use std::io;

use quorate_consensus::StorageError;

use super::*;

const METHODS: [Method; 5] = [Method::LastIndex, Method::Stage, Method::Sync, Method::Save, Method::Compact];

/// Starts a single node, and proposes a command that needs each method of its storage.
fn fail_in(method: Method, fault: fn() -> StorageError) -> Nodes {
    let nodes = Nodes::start_with(1, |nodes| nodes.options.compact_after_bytes = 500);
    nodes.disk(N1).fail_in(method, fault);
    drop(nodes.handle(N1).propose("x".repeat(1000)));
    sleep(SECOND);
    nodes
}

#[test]
fn error_that_may_have_changed_the_storage_stops_the_node() {
    let faults: [fn() -> StorageError; 3] = [
        || StorageError::Io(io::ErrorKind::StorageFull.into()),
        || StorageError::Other("the database is broken".into()),
        || panic!("it was told to"),
    ];
    for method in METHODS {
        for fault in faults {
            simulate_with_panics(|| {
                let nodes = fail_in(method, fault);
                let later = outcome(nodes.handle(N1).propose("later"));
                assert_eq!(rejection_reason(&later), Some(RejectionReason::Stopped), "{method:?}");
            });
        }
    }
}

#[test]
fn resource_exhaustion_is_retried() {
    for method in METHODS {
        simulate(|| {
            let nodes = fail_in(method, || StorageError::Full(io::ErrorKind::StorageFull.into()));
            nodes.disk(N1).stop_failing();
            wait_until("the log is compacted", || nodes.status(N1).counters.snapshots_created > 1);
            nodes.apply_everywhere("later");
            assert_eq!(nodes.agree().len(), 2, "{method:?}");
        });
    }
}

#[test]
fn stopped_node_does_not_lead() {
    simulate(|| {
        let status = fail_in(Method::Sync, || io::Error::other("broken").into()).status(N1);
        assert!(status.stopped.is_some());
        assert_eq!((status.core.role, status.core.leader), (StateRole::Follower, None));
    });
}

#[test]
fn log_read_is_retried_after_resource_exhaustion() {
    simulate(|| {
        let nodes = Nodes::start(3);
        nodes.network.isolate(N3);
        for command in ["a", "b", "c"] {
            nodes.apply(N1, command);
        }
        nodes.disk(N1).fail_in(Method::Entries, || StorageError::Full(io::ErrorKind::OutOfMemory.into()));
        nodes.network.heal_all();
        sleep(SECOND);
        assert!(nodes.journal(N3).lines().is_empty());
        nodes.disk(N1).stop_failing();
        nodes.apply(N1, "d");
        assert_eq!(nodes.agree().len(), 4);
    });
}

#[test]
fn storage_panic_is_attributed_to_storage() {
    for method in METHODS {
        simulate_with_panics(|| {
            let reason = fail_in(method, || panic!("it was told to")).status(N1).stopped.unwrap();
            assert_eq!(reason.to_string(), r#"stopped: storage panicked: "it was told to""#, "{method:?}");
        });
    }
}
