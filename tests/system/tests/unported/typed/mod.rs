//! Clusters that keep a type of the user's own, also while its versions change.

mod cluster;

use cluster::{Cluster, NewCommand, NewQueue, OldCommand, OldQueue, PATIENCE, eventually, options};
use quorate::{
    Consistency, Replicated,
    node::{Node, Options, Outcome, RefusalReason, StopReason},
    typed::{EncodingError, Typed, encode},
};

fn add(job: &str) -> OldCommand {
    OldCommand::Add(job.into())
}

fn propose<R: Replicated>(node: &Node<Typed<R>>, command: &R::Command) -> Outcome<R::Reply> {
    node.handle().propose(encode(command).unwrap()).wait(PATIENCE).unwrap()
}

/// Proposes a command until it is accepted.
fn call<R: Replicated>(node: &Node<Typed<R>>, command: &R::Command) -> R::Reply {
    let accepted = || Some(propose(node, command)).filter(|outcome| refusal(outcome).is_none());
    eventually("the command is accepted", accepted).applied().unwrap()
}

fn read<R: Replicated>(node: &Node<Typed<R>>, consistency: Consistency) -> R {
    eventually("the state is read", || {
        let (sender, state) = std::sync::mpsc::channel();
        drop(
            node.handle().query_at(Box::new(move |state: &R| drop(sender.send(state.clone()))), consistency),
        );
        state.recv().ok()
    })
}

#[test]
fn commands_and_reads_have_types_on_every_node() {
    let mut cluster = Cluster::new(options());
    let nodes = [1, 2, 3].map(|id| cluster.start::<OldQueue>(id));
    for (node, count) in nodes.iter().zip(1..) {
        assert_eq!(call(node, &add("job")), count);
        assert_eq!(
            [Consistency::Linearizable, Consistency::Local].map(|it| read(node, it).0.len()),
            [count; 2]
        );
    }
}

#[test]
fn a_closure_that_panics_ends_no_node() {
    let mut cluster = Cluster::new(options());
    let nodes = [1, 2, 3].map(|id| cluster.start::<OldQueue>(id));
    call(&nodes[0], &add("job"));
    let query = nodes[0].handle().query_at(Box::new(|_| panic!("it was told to")), Consistency::Local);
    assert_eq!(query.wait(PATIENCE).unwrap(), Outcome::Applied(()));
    assert_eq!(jobs(&nodes[0]), ["job"]);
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
    let mut expected = Vec::new();
    let mut fill = || {
        for _ in 0..20 {
            expected.push(format!("job {}", expected.len()));
            assert_eq!(call(&one, &add(&expected[expected.len() - 1])), expected.len());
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
        assert_eq!(read(node, Consistency::Linearizable).0, expected);
    }
}

fn jobs(node: &Node<Typed<OldQueue>>) -> Vec<String> {
    read(node, Consistency::Local).0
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
    call(&leader, &add("job"));

    // From a newer client that sends bytes; one by one, and together with others.
    let clear = encode(&NewCommand::Clear).unwrap();
    let all = [encode(&add("job")).unwrap(), clear.clone()];
    let alone = leader.handle().propose(clear).wait(PATIENCE).unwrap();
    let together = leader.handle().propose_all(all).wait(PATIENCE).unwrap();
    assert_eq!(refusal(&alone), Some(RefusalReason::UnknownCommand));
    assert_eq!(refusal(&together), Some(RefusalReason::UnknownCommand));

    // From a newer node that does not lead.
    eventually("the leader refuses it", || {
        let outcome = propose(&newer, &NewCommand::Clear);
        assert!(!matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
        (refusal(&outcome) == Some(RefusalReason::RefusedByLeader)).then_some(())
    });

    assert_eq!(call(&leader, &add("job")), 2, "only what is known was applied");
    for stopped in [leader.handle().stop_reason(), third.handle().stop_reason()] {
        assert!(stopped.is_none());
    }
}

#[test]
fn a_node_that_does_not_know_a_committed_command_stops_until_it_is_updated() {
    let mut cluster = Cluster::led_by(1, options());
    let (leader, _second) = (cluster.start::<NewQueue>(1), cluster.start::<NewQueue>(2));
    let older = cluster.start::<OldQueue>(3);
    call(&leader, &NewCommand::Add("job".into()));
    eventually("the older node follows", || (jobs(&older).len() == 1).then_some(()));
    assert_eq!(call(&leader, &NewCommand::Clear), 0);
    assert_eq!(call(&leader, &NewCommand::Add("other".into())), 1);

    let reason = eventually("the older node stops", || older.handle().stop_reason());
    assert!(matches!(reason, StopReason::UnknownCommand { .. }), "{reason}");
    assert!(older.stop().is_err());

    let updated = cluster.start::<NewQueue>(3);
    assert_eq!(read(&updated, Consistency::Linearizable).0, ["other"]);
}

#[test]
fn a_command_that_does_not_come_back_from_its_bytes_is_refused_with_the_reason() {
    let unfit = OldCommand::Unfit(cluster::Unfit::Long(1));
    assert!(matches!(encode(&unfit), Err(EncodingError::NotPreserved(_))));
}
