//! Tests that a leader reports a member that responds but accepts no entries, and names the right cause.

use std::{collections::BTreeSet, io, sync::Arc};

use bytes::BytesMut;
use parking_lot::Mutex;
use quorate_consensus::{Envelope, Message, SnapshotStatus, StorageError, wire};
use quorate_env::Instant;
use quorate_node::{ConditionKind, Handle, transport::Inbox};

use super::*;

const SIZE_LIMIT: &str = "message size limit";

/// A network on which small messages overtake large ones, as with concurrent HTTP requests.
#[derive(Clone)]
struct Http(Arc<Mutex<HttpState>>);

struct HttpState {
    body_limit: usize,
    bytes_per_second: f64,
    /// The messages in transit, each with its arrival time.
    in_transit: Vec<(Instant, Envelope)>,
}

impl Inbox for Http {
    fn deliver(&self, envelope: Envelope) {
        let mut body = BytesMut::new();
        wire::encode(&envelope, &mut body).unwrap();
        let mut state = self.0.lock();
        if body.len() <= state.body_limit {
            let delay = Duration::from_secs_f64(body.len() as f64 / state.bytes_per_second);
            state.in_transit.push((Instant::now() + delay, envelope));
        }
    }

    fn report_unreachable(&self, _: NodeId) {}

    fn report_snapshot(&self, _: NodeId, _: SnapshotStatus) {}
}

impl Http {
    /// Carries the messages to the followers.
    fn attach(nodes: &Nodes, body_limit: usize, bytes_per_second: f64) -> Self {
        let state = HttpState { body_limit, bytes_per_second, in_transit: Vec::new() };
        let http = Self(Arc::new(Mutex::new(state)));
        nodes.network.attach(N2, http.clone());
        nodes.network.attach(N3, http.clone());
        http
    }

    fn deliver_arrived(&self, nodes: &Nodes) {
        let now = Instant::now();
        let arrived: Vec<_> = self.0.lock().in_transit.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, envelope) in arrived {
            nodes.handle(envelope.to).deliver(envelope);
        }
    }
}

/// Returns the leader's current `follower_behind` messages.
fn warnings(nodes: &Nodes) -> Vec<String> {
    let conditions = nodes.status(N1).conditions().into_iter();
    conditions.filter(|it| it.kind == ConditionKind::FollowerBehind).map(|it| it.message).collect()
}

/// Calls `step` repeatedly for eight seconds, and returns all `follower_behind` messages of that time.
fn watch(nodes: &Nodes, mut step: impl FnMut()) -> Vec<String> {
    let mut seen = BTreeSet::new();
    for _ in 0..800 {
        step();
        sleep(10 * MILLISECOND);
        seen.extend(warnings(nodes));
    }
    assert_eq!(nodes.status(N1).core.role, StateRole::Leader);
    seen.into_iter().collect()
}

#[track_caller]
fn assert_only_disk_is_blamed(warnings: &[String]) {
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(warnings[0].starts_with("n3 ") && warnings[0].contains("disk"), "{warnings:?}");
    assert!(!warnings[0].contains(SIZE_LIMIT), "{warnings:?}");
}

#[test]
fn oversized_command_is_reported_and_commits_once_the_limit_is_raised() {
    simulate(|| {
        let nodes = Nodes::start(3);
        let http = Http::attach(&nodes, 2 << 20, 1e9);
        drop(nodes.handle(N1).propose("x".repeat(2_200_000)));
        drop(nodes.handle(N1).propose("small"));
        let seen = watch(&nodes, || http.deliver_arrived(&nodes));
        assert!(nodes.journal(N1).lines().is_empty());
        assert_eq!(seen.len(), 2, "{seen:?}");
        assert!(seen.iter().all(|message| message.contains(SIZE_LIMIT)), "{seen:?}");

        http.0.lock().body_limit = 16 << 20;
        wait_until("both commands are applied, and the condition clears", || {
            http.deliver_arrived(&nodes);
            nodes.journal(N1).lines().len() == 2 && warnings(&nodes).is_empty()
        });
    });
}

#[test]
fn oversized_batch_for_a_new_learner_is_reported() {
    simulate(|| {
        let mut nodes = Nodes::start(1);
        for _ in 0..10 {
            nodes.apply(N1, &"x".repeat(1000));
        }
        nodes.start_node(N2);
        let http = Http::attach(&nodes, 4000, 1e9);
        assert!(nodes.handle(N1).add_learner(N2, TIMEOUT).applied().is_some());
        let seen = watch(&nodes, || http.deliver_arrived(&nodes));
        assert!(seen.len() == 1 && seen[0].contains(SIZE_LIMIT), "{seen:?}");
    });
}

#[test]
fn slow_link_that_makes_progress_is_not_reported() {
    simulate(|| {
        let nodes = Nodes::start_with(3, |nodes| nodes.config.max_message_bytes = 1);
        let http = Http::attach(&nodes, usize::MAX, 10_000.0);
        // Each command is in transit for three seconds, and the next one starts before it arrives.
        let mut steps = 0;
        let seen = watch(&nodes, || {
            if steps % 200 == 0 {
                drop(nodes.handle(N1).propose("x".repeat(30_000)));
            }
            steps += 1;
            http.deliver_arrived(&nodes);
        });
        assert!(seen.is_empty(), "{seen:?}");
        assert!((1..4).contains(&nodes.journal(N1).lines().len()));
    });
}

#[test]
fn snapshot_in_progress_is_not_reported() {
    /// Never finishes receiving a snapshot.
    struct Receiving(Handle<Journal>);

    impl Inbox for Receiving {
        fn deliver(&self, envelope: Envelope) {
            if !matches!(envelope.message, Message::SnapshotRequest { .. }) {
                self.0.deliver(envelope);
            }
        }

        fn report_unreachable(&self, _: NodeId) {}

        fn report_snapshot(&self, _: NodeId, _: SnapshotStatus) {}
    }

    simulate(|| {
        let mut nodes = Nodes::start(1);
        nodes.apply(N1, "compacted");
        let leader = nodes.handle(N1);
        assert!(outcome(leader.snapshot()).applied().is_some());
        nodes.start_node(N2);
        nodes.network.attach(N1, Receiving(leader.clone()));
        nodes.network.attach(N2, Receiving(nodes.handle(N2)));
        assert!(leader.add_learner(N2, TIMEOUT).applied().is_some());
        let seen = watch(&nodes, || leader.report_snapshot(N2, SnapshotStatus::InProgress));
        assert!(seen.is_empty(), "{seen:?}");
        assert!(leader.status().core.progress[0].1.snapshot.is_some());
    });
}

#[test]
fn full_disk_is_not_blamed_on_the_message_limit() {
    simulate(|| {
        let nodes = Nodes::start_with(3, |nodes| nodes.has_writer = true);
        nodes.disk(N3).fail_with(|| StorageError::Full(io::ErrorKind::StorageFull.into()));
        assert_only_disk_is_blamed(&watch(&nodes, || drop(nodes.handle(N1).propose("a"))));
        nodes.disk(N3).stop_failing();
        wait_until("the condition clears", || warnings(&nodes).is_empty());
    });
}

#[test]
fn slow_disk_behind_a_lossy_link_is_not_blamed_on_the_message_limit() {
    simulate(|| {
        let nodes = Nodes::start_with(3, |nodes| nodes.has_writer = true);
        nodes.disk(N3).set_sync_time(7 * SECOND);
        let mut steps = 0;
        let seen = watch(&nodes, || {
            steps += 1;
            if steps % 50 == 0 {
                nodes.network.cut(N1, N3);
            } else {
                nodes.network.heal(N1, N3);
            }
            drop(nodes.handle(N1).propose("a"));
        });
        assert_only_disk_is_blamed(&seen);
        nodes.disk(N3).set_sync_time(Duration::ZERO);
    });
}

#[test]
fn idle_or_stopped_member_is_not_reported() {
    simulate(|| {
        let mut nodes = Nodes::start(3);
        nodes.take(N3).stop().unwrap();
        nodes.apply(N1, "a");
        assert!(watch(&nodes, || {}).is_empty());
        nodes.start_node(N3);
        assert!(watch(&nodes, || {}).is_empty());
    });
}
