//! Entries keep their type, data and context, regardless of which library appends or replicates them.

use interop::{Cluster, Kind, Program, Settings};
use quorate_consensus::{ChangeStep, ConfChange, NodeId};

use super::{each_leader, transfer_to};

/// Returns contexts that resemble those which this library writes itself.
fn contexts() -> Vec<Vec<u8>> {
    let mut contexts = vec![vec![0], vec![0; 2], vec![0; 8], vec![b'Q'; 17], vec![0xff; 300]];
    for node in 0..=3_u64 {
        contexts.push([&b"Q"[..], &node.to_be_bytes(), &1_u64.to_be_bytes()].concat());
    }
    contexts
}

/// A follower of ours refuses a command with a context. From any other node, it arrives unchanged.
#[test]
fn command_keeps_its_context() {
    for (mixture, leader) in each_leader(3) {
        let mut cluster = Cluster::with_program(&mixture, Program::ANY_CONTEXT);
        cluster.elect(leader);
        for id in cluster.ids() {
            if id != leader && cluster.kind(id) == Kind::Ours {
                assert!(!cluster.on(id, |node| node.propose_with_context(b"context", "a")));
                continue;
            }
            for context in contexts() {
                for text in ["a", ""] {
                    assert!(cluster.on(id, |node| node.propose_with_context(&context, text)));
                    cluster.pass(1);
                    let last = cluster.applied().history.last().unwrap();
                    let expected = format!("[{}] command {text}", context.escape_ascii());
                    assert_eq!(last.split_once(' ').unwrap().1, expected);
                }
            }
        }
        cluster.assert_agreement(cluster.ids());
    }
}

/// raft-rs applications cannot tell an empty proposal from a no-op, so it must not become a command.
#[test]
fn proposal_without_data_and_context_stays_empty() {
    let mut cluster = Cluster::with_program("ott", Program::ANY_CONTEXT);
    cluster.elect(1);
    cluster.propose(2, "");
    assert_eq!(cluster.applied().history, ["1@1 [] blank", "2@1 [] blank"]);
    cluster.assert_agreement(cluster.ids());
}

/// This is why the guide turns `forward_proposals` off.
#[test]
#[should_panic(expected = "is not the id of a request")]
fn forwarded_proposal_breaks_application_that_decodes_contexts() {
    let mut cluster = Cluster::with_settings("tot", |_, kind| {
        let program = if kind == Kind::Ours { Program::ANY_CONTEXT } else { Program::V1 };
        Settings { program, ..Settings::default() }
    });
    cluster.elect(1);
    cluster.propose(2, "a");
}

/// A Quorate leader replicates to n3 the entries that a raft-rs leader appended.
#[test]
fn raft_rs_entries_are_replicated_unchanged() {
    for uses_v2 in [false, true] {
        let mut cluster = Cluster::with_program("tot", Program { uses_v2, has_request_ids: true });
        cluster.elect(1);
        cluster.isolate(3);
        cluster.change(1, &ConfChange::single(ChangeStep::AddLearner(NodeId(4))));
        cluster.change(1, &ConfChange::single(ChangeStep::Remove(NodeId(4))));
        cluster.propose(1, "a");
        for context in contexts() {
            assert!(cluster.on(1, |node| node.propose_with_context(&context, "")));
        }
        transfer_to(&mut cluster, 2);
        cluster.network.heal();
        cluster.pass(5);
        cluster.assert_agreement(cluster.ids());
        assert_eq!(cluster.node(3).log(), cluster.node(1).log());
    }
}

/// A follower of ours refuses a change. From any other node, it arrives unchanged.
#[test]
fn change_keeps_its_type_id_and_contexts() {
    let change = ConfChange::single(ChangeStep::AddLearner(NodeId(4)));
    for (program, format) in [(Program::V1, "V1 id=1"), (Program::V2, "V2")] {
        for (mixture, leader) in each_leader(3) {
            let mut cluster = Cluster::with_program(&mixture, program);
            cluster.elect(leader);
            if leader != 1 && cluster.kind(1) == Kind::Ours {
                assert!(!cluster.on(1, |node| node.change(&change)));
                continue;
            }
            cluster.change(1, &change);
            cluster.pass(1);
            assert_eq!(
                cluster.applied().history[1],
                format!("2@1 [1/1] {format} change Auto ~4 10.0.0.4:7000")
            );
            cluster.assert_agreement(cluster.ids());
        }
    }
}
