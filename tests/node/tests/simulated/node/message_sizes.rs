//! Tests transports that limit the size of messages, or lose the data of snapshots.

use quorate_consensus::{BytesMut, Envelope, SnapshotStatus, Storage as _, StorageWriter as _, wire};
use quorate_node::{Handle, transport::Inbox};

use super::*;

const MAX_BYTES: usize = 1 << 20;

/// Delivers messages through `encode_without_data`, and drops those above [`MAX_BYTES`].
struct Encoded(Handle<Journal>);

impl Inbox for Encoded {
    fn deliver(&self, envelope: Envelope) {
        let mut bytes = BytesMut::new();
        wire::encode_without_data(&envelope, &mut bytes);
        if bytes.len() <= MAX_BYTES {
            self.0.deliver(wire::decode(bytes.freeze()).unwrap());
        }
    }

    fn report_unreachable(&self, _node: NodeId) {}
    fn report_snapshot(&self, _node: NodeId, _status: SnapshotStatus) {}
}

#[test]
fn follower_catches_up_on_empty_commands_within_the_message_limit() {
    simulate(|| {
        let nodes = Nodes::start_with(3, |nodes| {
            // These are the highest values that a node accepts with such a transport.
            nodes.config.max_entry_bytes = MAX_BYTES - (4 << 10);
            nodes.config.max_message_bytes = MAX_BYTES - (4 << 10);
            nodes.options.compact_after_bytes = usize::MAX;
        });
        nodes.network.isolate(N3);
        for _ in 0..100 {
            outcome(nodes.handle(N1).propose_all([""; 1_000])).applied().unwrap();
        }
        nodes.network.attach(N3, Encoded(nodes.handle(N3)));
        nodes.network.heal_all();
        wait_until("n3 catches up", || nodes.handle(N3).last_applied() > LogIndex(100_000));
    });
}

#[test]
fn snapshot_without_its_data_is_dropped_until_the_transport_is_fixed() {
    simulate(|| {
        let mut nodes = Nodes::start_with(3, |nodes| {
            nodes.options.compact_after_bytes = 400;
            nodes.options.catch_up_log_bytes = 0;
        });
        nodes.take(N3).stop().unwrap();
        let count = eventually("the log is compacted", || {
            let count = nodes.apply(N1, "x");
            (nodes.status(N1).counters.snapshots_created >= 3).then_some(count)
        });
        let log = Log::default();
        let journal = Journal::default();
        let builder = Node::builder(N3).logger(log.logger());
        let node = builder.start(journal.clone(), nodes.disk(N3), nodes.network.transport(N3)).unwrap();
        nodes.network.attach(N3, Encoded(node.handle()));
        sleep(10 * SECOND);
        let stored = nodes.disk(N3).reader().snapshot().unwrap().unwrap();
        assert_eq!(stored.last.index, LogIndex(1), "n3 must have only its initial snapshot");
        let rejected = usize::try_from(node.handle().status().counters.messages_rejected).unwrap();
        let warnings = log.count("the transport must deliver");
        assert!((1..rejected).contains(&warnings), "{warnings} warnings about {rejected} snapshots");

        nodes.network.attach(N3, node.handle());
        wait_until("n3 catches up", || journal.lines().len() == count);
    });
}
