//! Inputs that the fuzzer found.

use bytes::Bytes;
use harness::{Cluster, envelope};
use quorate::{
    NodeId,
    consensus::{EntryId, JointConfig, MajorityConfig, Membership, Message, RawNode, Snapshot, StepError},
};

/// A leader with a joint configuration that has no incoming voters could never leave it, because that would remove all
/// voters.
#[test]
fn snapshot_without_voters_is_rejected() {
    let outgoing = MajorityConfig::new(vec![NodeId(1)]);
    let membership = Membership {
        voters: JointConfig { incoming: MajorityConfig::default(), outgoing },
        auto_leave: true,
        ..Membership::default()
    };
    let last = EntryId::new(1, 5);
    let snapshot = Box::new(Snapshot { last, membership, data: Bytes::from_static(&[0; 8]).into() });
    let mut cluster = Cluster::of(3);
    cluster.step(envelope(2, 1, 1, Message::SnapshotRequest { snapshot, size: None }));
    cluster.process(1);
    drop(cluster.on(1, RawNode::campaign));
    assert!(matches!(cluster.rejected[..], [StepError::SnapshotWithoutVoters { from: NodeId(2), .. }]));
}
