//! Tests transports that limit the size of messages.

use quorate::{
    consensus::{BytesMut, Envelope, SnapshotStatus, wire},
    node::Handle,
    transport::Inbox,
};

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
