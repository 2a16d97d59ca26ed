//! Regression tests for bugs that the fuzzer found.

use bytes::Bytes;
use harness::{Cluster, envelope};
use quorate::{
    NodeId,
    consensus::{EntryId, JointConfig, MajorityConfig, Membership, Message, RawNode, Snapshot, StepError},
};

/// A node installed a joint snapshot without incoming voters and became leader. It then proposed leaving the
/// joint configuration endlessly, because leaving would have removed all voters.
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
