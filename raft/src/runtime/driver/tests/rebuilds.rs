//! A state that is replaced with a copy from another node.

use super::{compaction::short_log, *};
use crate::runtime::{
    Export,
    driver::snapshots::rebuild::{Pause, RebuildRequest},
};

type End = Ticket<Result<(), String>>;

impl Cluster {
    fn request(&mut self, id: usize, request: RebuildRequest) {
        let driver = self.node(id);
        driver.snapshots.on_rebuild_request(request, &driver.dispatch);
    }

    fn pause(&mut self, id: usize) -> Outcome<Pause> {
        let (completion, mut ticket) = Completion::ticket();
        self.request(id, RebuildRequest::Pause(completion));
        ticket.try_take().unwrap()
    }

    /// Gives node `id` a copy that claims to be the leader's current state, and has only the line "copy".
    fn replace(&mut self, id: usize, pause: Pause) -> End {
        let (last, membership) = (self.node(1).dispatch.last, self.node(1).status().core.membership);
        let copy = Export { last, membership, write: Box::new(|output| output.write_all(b"copy\n")) };
        let (completion, ticket) = Completion::ticket();
        self.request(id, RebuildRequest::Replace(pause, Box::new(copy), completion));
        self.nodes[id - 1].make_snapshot();
        ticket
    }

    fn commit(&mut self, command: &'static str) {
        drop(self.propose(1, command));
        self.settle();
    }
}

#[test]
fn the_copy_waits_for_the_log_and_replaces_the_state_for_good() {
    let mut cluster = Cluster::new(3, &options());
    cluster.commit("a");
    let pause = cluster.pause(2).applied().unwrap();
    assert!(cluster.pause(2).applied().is_none(), "one rebuild at a time");
    cluster.cut_off = [2].into();
    cluster.commit("b");
    let mut end = cluster.replace(2, pause);
    cluster.commit("c");
    cluster.tick(2);
    assert_eq!((end.try_take(), cluster.lines(2)), (None, vec!["a".to_owned()]));

    cluster.cut_off.clear();
    cluster.tick(5);
    assert_eq!(end.try_take(), Some(Outcome::Applied(Ok(()))));
    assert_eq!(cluster.lines(2), ["copy", "c"]);
    cluster.nodes[1] = node(NodeId(2), &cluster.storages[1], &options());
    cluster.tick(5);
    assert_eq!(cluster.lines(2), ["copy", "c"]);
}

#[test]
fn clients_of_commands_in_the_copy_get_no_response_of_another_command() {
    let mut cluster = Cluster::new(3, &options());
    let pause = cluster.pause(1).applied().unwrap();
    let mut contained = cluster.propose(1, "a");
    cluster.settle();
    let mut later = cluster.propose(1, "b");
    let _end = cluster.replace(1, pause);
    cluster.tick(2);
    assert_eq!(contained.try_take(), Some(Outcome::Unknown(UnknownReason::PassedBySnapshot)));
    assert_eq!(later.try_take(), Some(Outcome::Applied(2)));
    assert_eq!(cluster.node(1).status().waiting_proposals, 0);
}

#[test]
fn a_node_continues_if_the_copy_is_not_newer_or_never_comes() {
    let mut cluster = Cluster::new(3, &options());
    cluster.commit("a");
    cluster.tick(2);
    let pause = cluster.pause(2).applied().unwrap();
    assert!(cluster.replace(2, pause).try_take().unwrap().applied().unwrap().is_err());
    let pause = cluster.pause(2).applied().unwrap();
    cluster.commit("b");
    cluster.tick(2);
    assert_eq!(cluster.lines(2), ["a"]);
    drop(pause);
    cluster.tick(1);
    assert_eq!(cluster.lines(2), ["a", "b"]);
}

#[test]
fn a_snapshot_from_the_leader_ends_the_rebuild_with_an_error() {
    let mut cluster = Cluster::new(3, &short_log());
    let pause = cluster.pause(2).applied().unwrap();
    cluster.cut_off = [2].into();
    cluster.commit("a");
    let mut end = cluster.replace(2, pause);
    for _ in 0..20 {
        cluster.commit("b");
        cluster.nodes[0].make_snapshot();
    }
    cluster.cut_off.clear();
    cluster.tick(10);
    assert!(end.try_take().unwrap().applied().unwrap().unwrap_err().contains("the leader has sent"));
    assert_eq!(cluster.lines(2), cluster.lines(1));
}

/// The other node may be rebuilt from this one at the same time. Each would wait for a snapshot of the other.
#[test]
fn a_node_that_is_rebuilt_refuses_to_make_a_snapshot_for_another() {
    let mut cluster = Cluster::new(3, &options());
    let _pause = cluster.pause(2).applied().unwrap();
    let (completion, mut ticket) = Completion::ticket();
    cluster.request(2, RebuildRequest::Discard { last: LogIndex(1), is_first: true, completion });
    assert_eq!(ticket.try_take(), Some(refused(RefusalReason::Busy, None)));
}
