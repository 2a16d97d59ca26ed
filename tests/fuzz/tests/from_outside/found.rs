//! Bugs that the fuzzer has found, as readable tests.

use bytes::Bytes;
use harness::{Cluster, envelope};
use quorate::{
    NodeId,
    consensus::{EntryId, JointConfig, MajorityConfig, Membership, Message, RawNode, Snapshot, StepError},
};

/// After a node had installed such a snapshot and had become leader, it proposed to leave the joint configuration again
/// and again, because no voters would have been left.
#[test]
fn a_snapshot_without_voters_is_rejected() {
    let outgoing = MajorityConfig::new(vec![NodeId(1)]);
    let membership = Membership {
        voters: JointConfig { incoming: MajorityConfig::default(), outgoing },
        auto_leave: true,
        ..Membership::default()
    };
    let last = EntryId::new(1, 5);
    let snapshot = Box::new(Snapshot { last, membership, data: Bytes::from_static(&[0; 8]).into() });
    let mut cluster = Cluster::of(3);
    cluster.step(envelope(2, 1, 1, Message::SnapshotRequest { snapshot }));
    cluster.process(1);
    drop(cluster.on(1, RawNode::campaign));
    assert!(matches!(cluster.rejected[..], [StepError::SnapshotWithoutVoters { from: NodeId(2), .. }]));
}
