//! The events of a small cluster, as `Traceetcdraft.tla` reads them.

use std::collections::VecDeque;

use quorate::{Config, EntryId, MemStorage, RawNode, consensus::StorageWriter as _};
use slog::{Discard, Logger, o};

use super::*;

/// Three nodes whose writes and messages take no time.
struct Cluster {
    nodes: Vec<(RawNode, MemStorage)>,
    journal: Journal,
}

impl Cluster {
    fn new() -> Self {
        let journal = Journal::default();
        let ids = || (1..=3).map(NodeId);
        let nodes = ids().map(|id| start(id, MemStorage::with_voters(ids()), &journal)).collect();
        Self { nodes, journal }
    }

    /// Executes everything that there is to do, one message after the other.
    fn settle(&mut self) {
        let mut network = VecDeque::new();
        loop {
            for (node, disk) in &mut self.nodes {
                while node.has_ready() {
                    let mut ready = node.ready().unwrap();
                    disk.stage(&ready).unwrap();
                    network.extend(ready.messages.drain(..));
                    node.advance(ready);
                    network.extend(node.persisted_messages());
                }
            }
            let Some(envelope) = network.pop_front() else { break };
            let to = usize::try_from(envelope.to.0 - 1).unwrap();
            self.nodes[to].0.step(envelope).unwrap();
        }
    }
}

fn start(id: NodeId, disk: MemStorage, journal: &Journal) -> (RawNode, MemStorage) {
    let config = Config { pre_vote: false, ..Config::new(id, id.0) };
    let mut node = RawNode::new(config, disk.clone(), Logger::root(Discard, o!())).unwrap();
    let last = EntryId { term: node.hard_state().term, index: node.status().last_index };
    node.add_tracer(Box::new(Recorder::new(journal.clone(), &node, last)));
    (node, disk)
}

/// Returns an event in words, such as `2 ReceiveRequestVoteRequest from 1`.
fn step(line: &str) -> String {
    let event = &serde_json::from_str::<serde_json::Value>(line).unwrap()["event"];
    let (node, message) = (&event["nid"], &event["msg"]);
    let words = match (message["from"].as_str(), message["to"].as_str()) {
        (Some(_), Some(to)) if event["name"].as_str().unwrap().starts_with("Send") => {
            format!("{node} {} to {to}", event["name"])
        }
        (Some(from), _) => format!("{node} {} from {from}", event["name"]),
        (None, _) => format!("{node} {}", event["name"]),
    };
    words.replace('"', "")
}

#[test]
fn an_election_and_its_first_entry_take_the_steps_of_the_specification() {
    let mut cluster = Cluster::new();
    cluster.nodes[0].0.campaign().unwrap();
    cluster.settle();
    let text = cluster.journal.events().to_string();
    let steps: Vec<_> = text.lines().map(step).collect();
    let expected = "\
1 InitState
2 InitState
3 InitState
1 BecomeCandidate
1 SendRequestVoteRequest to 2
1 SendRequestVoteRequest to 3
1 SendRequestVoteResponse to 1
1 Ready
1 ReceiveRequestVoteResponse from 1
2 ReceiveRequestVoteRequest from 1
2 Ready
3 ReceiveRequestVoteRequest from 1
3 Ready
1 ReceiveRequestVoteResponse from 2
1 BecomeLeader
1 Replicate
1 SendAppendEntriesRequest to 2
1 SendAppendEntriesRequest to 3
1 SendAppendEntriesResponse to 1
1 Ready
1 ReceiveAppendEntriesResponse from 1
1 ReceiveRequestVoteResponse from 3
2 ReceiveAppendEntriesRequest from 1
2 Ready
3 ReceiveAppendEntriesRequest from 1
3 Ready
1 ReceiveAppendEntriesResponse from 2
1 Commit";
    assert_eq!(steps[..expected.lines().count()].join("\n"), expected);
}

/// The names and the order of the fields are what etcd's specification and its script `validate.sh` read.
#[test]
fn a_line_has_the_fields_that_etcd_expects() {
    let mut cluster = Cluster::new();
    cluster.nodes[1].0.campaign().unwrap();
    cluster.settle();
    let text = cluster.journal.events().to_string();
    let line = text.lines().find(|line| line.contains("SendRequestVoteRequest")).unwrap();
    assert_eq!(
        line,
        concat!(
            r#"{"level":"debug","ts":1000000004,"tag":"trace","event":{"name":"SendRequestVoteRequest","nid":"2","#,
            r#""state":{"term":2,"vote":"2","commit":1},"role":"StateCandidate","log":1,"conf":[["1","2","3"],[]],"#,
            r#""msg":{"type":"MsgVote","term":2,"from":"2","to":"1","entries":0,"logTerm":1,"index":1,"commit":0,"#,
            r#""reject":false}}}"#
        )
    );
}

#[test]
fn a_restart_ends_the_trace() {
    let mut cluster = Cluster::new();
    cluster.nodes[0].0.campaign().unwrap();
    cluster.settle();
    let before = cluster.journal.events().len();
    let disk = cluster.nodes[0].1.clone();
    cluster.nodes[0] = start(NodeId(1), disk, &cluster.journal);
    cluster.nodes[1].0.campaign().unwrap();
    cluster.settle();
    let events = cluster.journal.events();
    assert_eq!((events.len(), events.end()), (before, Some("n1 has restarted")));
}
