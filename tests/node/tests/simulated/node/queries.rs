//! Tests that a query observes all commands that were applied before it was issued.

use quorate_node::Consistency;

use super::*;

fn lines(nodes: &Nodes, id: NodeId) -> Vec<String> {
    outcome(nodes.handle(id).query(())).applied().unwrap()
}

#[test]
fn every_node_answers_with_all_earlier_commands() {
    simulate(|| {
        let nodes = Nodes::start(3);
        for count in 1..=50 {
            nodes.apply(N1, "x");
            assert_eq!([N1, N2, N3].map(|id| lines(&nodes, id).len()), [count; 3]);
        }
    });
}

#[test]
fn deposed_leader_gives_no_stale_answer() {
    simulate(|| {
        let nodes = Nodes::start(3);
        nodes.apply(N1, "before");
        nodes.network.isolate(N1);
        let asked_before = nodes.handle(N1).query(());
        let second = nodes.leader_without(N1);
        nodes.apply(second, "after");
        let asked_after = nodes.handle(N1).query(());
        assert_eq!(lines(&nodes, second), ["before", "after"]);
        nodes.network.heal_all();
        for query in [asked_before, asked_after] {
            assert_eq!(outcome(query).applied().unwrap(), ["before", "after"]);
        }
        assert_eq!(lines(&nodes, N1), ["before", "after"]);
    });
}

#[test]
fn query_waits_for_an_election() {
    simulate(|| {
        let mut nodes = Nodes::new(3);
        nodes.start_all();
        assert_eq!(outcome(nodes.handle(N2).query(())), Outcome::Applied(vec![]));
    });
}

#[test]
fn every_node_answers_at_every_consistency() {
    simulate(|| {
        let nodes = Nodes::start(3);
        nodes.apply(N1, "x");
        for id in nodes.ids() {
            let query = |consistency| outcome(nodes.handle(id).query_at((), consistency)).applied().unwrap();
            query(Consistency::Local);
            // Entry 1 is the leader's no-op.
            assert_eq!(query(Consistency::AtLeast(LogIndex(2))), ["x"]);
            assert_eq!(query(Consistency::Lease), ["x"]);
        }
    });
}
