//! Tests leadership and status change notifications.

use quorate_node::{NodeStatus, leadership::LeadershipChange};

use super::*;

#[test]
fn guard_ends_with_its_leader_and_the_next_has_a_greater_token() {
    simulate(|| {
        let mut nodes = Nodes::new(3);
        nodes.start_all();
        let mut changes = [N1, N2, N3].map(|id| nodes.handle(id).leadership());
        let mut started = || {
            eventually("a guard is held", || {
                (1..).zip(&mut changes).find_map(|(id, changes)| match changes.try_next()? {
                    LeadershipChange::Started(guard) => Some((NodeId(id), guard)),
                    LeadershipChange::Ended(_) => None,
                })
            })
        };
        let (leader, first) = started();
        assert!(first.is_held());
        let mut own = nodes.handle(leader).leadership();
        assert!(
            matches!(own.next(), Some(LeadershipChange::Started(guard)) if guard.token() == first.token())
        );
        nodes.take(leader).stop().unwrap();
        assert!(!first.is_held());
        assert!(matches!(own.next(), Some(LeadershipChange::Ended(token)) if token == first.token()));
        assert!(own.next().is_none());

        let (_, second) = started();
        assert!(second.token() > first.token(), "{second:?} follows {first:?}");
    });
}

#[test]
fn status_changes_differ_from_each_other_and_end_when_the_node_stops() {
    simulate(|| {
        let mut nodes = Nodes::start(3);
        let changes = nodes.handle(N2).status_changes();
        let watcher = spawn(move || changes.collect::<Vec<_>>());
        sleep(3 * TICK);
        nodes.take(N2).stop().unwrap();
        let seen = watcher();
        assert_eq!(seen[0].core.leader, Some(N1));
        assert!(seen.last().unwrap().stopped.is_some());
        let what_matters = |status: &NodeStatus| {
            let core = &status.core;
            (
                core.leader,
                core.role,
                core.membership.clone(),
                status.is_storage_full,
                status.stopped.is_some(),
            )
        };
        for pair in seen.windows(2) {
            assert_ne!(what_matters(&pair[0]), what_matters(&pair[1]));
        }
    });
}
