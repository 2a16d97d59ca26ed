//! Clusters that keep a type of the user's own, also while its versions change.

mod cluster;

use cluster::{Cluster, NewCommand, NewQueue, OldCommand, OldQueue, PATIENCE, eventually, options};
use quorate::{
    Consistency, Node, Options, Outcome,
    runtime::{RefusalReason, StopReason},
    typed::{CallError, EncodingError, Query, Stored, Typed, encode},
};

fn add(job: &str) -> OldCommand {
    OldCommand::Add(job.into())
}

#[test]
fn commands_and_reads_have_types_on_every_node() {
    let mut cluster = Cluster::new(options());
    let nodes = [1, 2, 3].map(|id| cluster.start::<OldQueue>(id));
    for (node, count) in nodes.iter().zip(1..) {
        let queue = node.handle().typed().with_timeout(PATIENCE);
        assert_eq!(queue.call(&add("job")).unwrap(), count);
        assert_eq!(queue.read(|queue| queue.0.len()).unwrap(), count);
        assert_eq!(queue.with_consistency(Consistency::Local).read(|queue| queue.0.len()).unwrap(), count);
        let outcome = queue.propose(&OldCommand::Take).wait(PATIENCE).unwrap();
        assert_eq!(outcome, Outcome::Applied(Stored(count - 1)));
        queue.call(&add("job")).unwrap();
    }
}

#[test]
fn a_closure_that_panics_ends_its_caller_and_no_node() {
    let mut cluster = Cluster::new(options());
    let nodes = [1, 2, 3].map(|id| cluster.start::<OldQueue>(id));
    let queue = nodes[0].handle().typed().with_timeout(PATIENCE);
    queue.call(&add("job")).unwrap();
    let reader = queue.clone();
    let read = std::thread::spawn(move || reader.read(|_| -> usize { panic!("it was told to") }));
    let panic = read.join().unwrap_err();
    assert_eq!(panic.downcast_ref(), Some(&"it was told to"));
    let by_hand = queue.handle().query(Query::new(|_| panic!("it was told to"))).wait(PATIENCE).unwrap();
    assert_eq!(by_hand, Outcome::Applied(()));
    assert_eq!(queue.read(|queue| queue.0.len()).unwrap(), 1);
}

#[test]
fn a_state_comes_back_through_snapshots_and_restarts() {
    let mut cluster = Cluster::new(Options {
        compact_after_bytes: 500,
        keep_entries: 5,
        catch_up_log_bytes: 0,
        ..options()
    });
    let [one, two, three] = [1, 2, 3].map(|id| cluster.start::<OldQueue>(id));
    let queue = one.handle().typed().with_timeout(PATIENCE);
    let mut expected = Vec::new();
    let mut fill = || {
        for _ in 0..20 {
            expected.push(format!("job {}", expected.len()));
            assert_eq!(queue.call(&add(&expected[expected.len() - 1])).unwrap(), expected.len());
        }
        expected.len()
    };
    fill();
    three.stop().unwrap();

    // Node 3 misses so much that nobody has it in the log any more.
    let made = |node: &Node<_>| node.handle().status().counters.snapshots_made;
    let before = [made(&one), made(&two)];
    let count = eventually("the others have cut their logs", || {
        let count = fill();
        (made(&one) > before[0] + 3 && made(&two) > before[1] + 3).then_some(count)
    });
    let three = cluster.start::<OldQueue>(3);
    eventually("node 3 has caught up", || (jobs(&three).len() == count).then_some(()));
    let is_restored = || three.handle().status().counters.snapshots_restored > 0;
    eventually("it says that a snapshot has come", || is_restored().then_some(()));

    // All of them start from their own.
    [one, two, three].into_iter().for_each(|node| node.stop().unwrap());
    let nodes = [1, 2, 3].map(|id| cluster.start::<OldQueue>(id));
    for node in &nodes {
        let queue = node.handle().typed().with_timeout(PATIENCE);
        assert_eq!(queue.read(|queue| queue.0.clone()).unwrap(), expected);
    }
}

fn jobs(node: &Node<Typed<OldQueue>>) -> Vec<String> {
    node.handle()
        .typed()
        .with_consistency(Consistency::Local)
        .read(|queue| queue.0.clone())
        .unwrap_or_default()
}

fn refusal<T>(outcome: &Outcome<T>) -> Option<RefusalReason> {
    match outcome {
        Outcome::NotAccepted(refusal) => Some(refusal.reason),
        Outcome::Applied(_) | Outcome::Unknown(_) => None,
    }
}

#[test]
fn a_leader_refuses_commands_that_it_does_not_know_wherever_they_come_from() {
    let mut cluster = Cluster::led_by(1, options());
    let (leader, third) = (cluster.start::<OldQueue>(1), cluster.start::<OldQueue>(3));
    let newer = cluster.start::<NewQueue>(2);
    let queue = leader.handle().typed().with_timeout(PATIENCE);
    queue.call(&add("job")).unwrap();

    // From a newer client that sends bytes; one by one, and together with others.
    let clear = encode(&NewCommand::Clear).unwrap();
    let all = [encode(&add("job")).unwrap(), clear.clone()];
    let alone = queue.handle().propose(clear).wait(PATIENCE).unwrap();
    let together = queue.handle().propose_all(all).wait(PATIENCE).unwrap();
    assert_eq!(refusal(&alone), Some(RefusalReason::UnknownCommand));
    assert_eq!(refusal(&together), Some(RefusalReason::UnknownCommand));

    // From a newer node that does not lead.
    eventually("the leader refuses it", || {
        let outcome = newer.handle().typed().propose(&NewCommand::Clear).wait(PATIENCE).unwrap();
        assert!(!matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
        (refusal(&outcome) == Some(RefusalReason::RefusedByLeader)).then_some(())
    });

    assert_eq!(queue.call(&add("job")).unwrap(), 2, "only what is known was applied");
    for stopped in [leader.handle().stop_reason(), third.handle().stop_reason()] {
        assert!(stopped.is_none());
    }
}

#[test]
fn a_node_that_does_not_know_a_committed_command_stops_until_it_is_updated() {
    let mut cluster = Cluster::led_by(1, options());
    let (leader, _second) = (cluster.start::<NewQueue>(1), cluster.start::<NewQueue>(2));
    let older = cluster.start::<OldQueue>(3);
    let queue = leader.handle().typed().with_timeout(PATIENCE);
    queue.call(&NewCommand::Add("job".into())).unwrap();
    eventually("the older node follows", || (jobs(&older).len() == 1).then_some(()));
    assert_eq!(queue.call(&NewCommand::Clear).unwrap(), 0);
    assert_eq!(queue.call(&NewCommand::Add("other".into())).unwrap(), 1);

    let reason = eventually("the older node stops", || older.handle().stop_reason());
    assert!(matches!(reason, StopReason::UnknownCommand { .. }), "{reason}");
    assert!(older.stop().is_err());

    let updated = cluster.start::<NewQueue>(3);
    let queue = updated.handle().typed().with_timeout(PATIENCE);
    assert_eq!(queue.read(|queue| queue.0.clone()).unwrap(), ["other"]);
}

#[test]
fn a_command_that_does_not_come_back_from_its_bytes_is_refused_with_the_reason() {
    let mut cluster = Cluster::led_by(1, options());
    let nodes = [1, 2, 3].map(|id| cluster.start::<OldQueue>(id));
    let queue = nodes[0].handle().typed().with_timeout(PATIENCE);
    let unfit = OldCommand::Unfit(cluster::Unfit::Long(1));
    assert!(matches!(queue.call(&unfit), Err(CallError::Encoding(EncodingError::NotPreserved(_)))));
    assert_eq!(queue.call(&add("job")), Ok(1));
}
