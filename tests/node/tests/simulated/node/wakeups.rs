//! Tests that a node fully processes a message even if no tick, request or other message follows.

use quorate_consensus::{
    ChangeStep, ConfChange, Entries, Entry, EntryId, Envelope, Membership, Message, StorageWriter, Term,
    Transition,
};
use quorate_log::{DiskLog, DiskOptions};
use quorate_node::{
    Consistency, GroupId,
    transport::{Inbox as _, Transport},
};
use quorate_simulated_os::os::channel::{Receiver, Sender, unbounded};

use super::*;

/// Passes what node 1 sends to the test.
struct Sent(Sender<Envelope>);

impl Transport for Sent {
    fn send(&mut self, messages: &mut Vec<Envelope>) {
        messages.drain(..).for_each(|message| self.0.send(message).unwrap());
    }

    fn max_message_bytes(&self) -> usize {
        usize::MAX
    }
}

/// Node 1 of two, whose clock does not tick while the test lasts.
struct Alone {
    // The node comes first, because it may send until it has ended.
    node: Node<Journal>,
    sent: Receiver<Envelope>,
    journal: Journal,
}

impl Alone {
    fn new(storage: impl StorageWriter + 'static) -> Self {
        let ((sender, sent), journal) = (unbounded(), Journal::default());
        let options = Options { tick: 3600 * SECOND, stop_transfer_ticks: 0, ..Options::default() };
        let builder = Node::builder(N1).logger(log::to_trace()).configure(|config| config.node = options);
        let node = builder.start(journal.clone(), storage, Sent(sender));
        Self { node: node.unwrap(), sent, journal }
    }

    fn receive(&self, message: Message) {
        self.node.handle().deliver(Envelope { from: N2, to: N1, term: Term(1), message });
    }

    /// Waits until it sends a message of this kind.
    fn sends(&self, kind: &str) -> Message {
        let mut sent = std::iter::from_fn(|| Some(self.sent.recv_timeout(TICK).ok()?.message));
        sent.find(|message| message.name() == kind).unwrap_or_else(|| panic!("it never sent {kind}"))
    }
}

/// Runs a test with writes in the main loop, and again with writes on the writer thread.
fn in_each_way(test: impl Fn(Alone)) {
    simulate(|| {
        test(Alone::new(MemStorage::with_voters([N1, N2])));
        let options = DiskOptions { segment_bytes: 64 << 10, ..DiskOptions::default() };
        let log = DiskLog::open("/data", options, log::to_trace()).unwrap();
        test(Alone::new(log.group(GroupId::DEFAULT, N1, Membership::of_voters([N1, N2])).unwrap()));
    });
}

/// A node processed a message but executed the resulting work only when the next message arrived. If none arrived,
/// the work was never done.
/// <https://github.com/databendlabs/openraft/commit/c37ac891>
#[test]
fn follower_acts_on_a_message_without_waiting_for_the_next() {
    in_each_way(|follower| {
        let entries = Entries::try_from(vec![Entry::command(EntryId::new(1, 1), "x")]).unwrap();
        follower.receive(Message::AppendRequest { previous: EntryId::ZERO, entries, commit: LogIndex(1) });
        assert_eq!(follower.sends("append_accepted"), Message::AppendAccepted { matched: LogIndex(1) });
        becomes_true(AT_ONCE, "it is applied", || follower.journal.lines() == ["x"]);
    });
}

/// A leader tells its followers and clients of a commit, though no message follows the acknowledgement that led to it.
#[test]
fn leader_acts_on_a_message_without_waiting_for_the_next() {
    in_each_way(|leader| {
        leader.node.handle().campaign();
        leader.sends("pre_vote_request");
        leader.receive(Message::PreVoteResponse { granted: true, committed: None });
        leader.sends("vote_request");
        leader.receive(Message::VoteResponse { granted: true, committed: None });
        leader.sends("append_request");
        leader.receive(Message::AppendAccepted { matched: LogIndex(1) });
        leader.sends("commit_notice");
        let ticket = leader.node.handle().propose("x");
        leader.sends("append_request");
        leader.receive(Message::AppendAccepted { matched: LogIndex(2) });
        assert_eq!(outcome(ticket), Outcome::Applied(1));
        assert_eq!(leader.sends("commit_notice"), Message::CommitNotice { commit: LogIndex(2) });
    });
}

/// A tick so long that a request which waits for one fails its test.
pub(super) const LONG_TICK: Duration = Duration::from_secs(20);

/// Runs a test on three nodes with a [`LONG_TICK`], with and without writer threads. Node 1 leads. Applying a command takes
/// some time, so that the loop sleeps before the applier reports.
fn without_ticks(configure: impl Fn(&mut Nodes), test: impl Fn(&mut Nodes)) {
    for has_writer in [false, true] {
        simulate_with_panics(|| {
            let mut nodes = Nodes::new(3);
            nodes.options.tick = LONG_TICK;
            nodes.has_writer = has_writer;
            configure(&mut nodes);
            nodes.start_all();
            nodes.handle(N1).campaign();
            sleep(SECOND);
            for id in [N1, N2, N3] {
                *nodes.journal(id).apply_time.lock() = MILLISECOND;
            }
            takes(Duration::ZERO..SECOND, || test(&mut nodes));
        });
    }
}

/// Commits two commands, so that the followers learn of the first commit together with the second entry.
fn write_twice(nodes: &Nodes) -> usize {
    nodes.apply(N1, "x");
    nodes.apply(N1, "x")
}

#[test]
fn reads_and_snapshots_wait_for_no_tick() {
    without_ticks(
        |_| {},
        |nodes| {
            for id in [N1, N2] {
                let handle = nodes.handle(id);
                let count = write_twice(nodes);
                assert_eq!(outcome(handle.query(())).applied().unwrap().len(), count);
                let count = write_twice(nodes);
                // The leader's no-op is the first entry.
                let at_least = Consistency::AtLeast(LogIndex(count as u64 + 1));
                assert_eq!(outcome(handle.query_at((), at_least)).applied().unwrap().len(), count);
                write_twice(nodes);
                outcome(handle.export(Consistency::Linearizable)).into_result().unwrap();
                write_twice(nodes);
                outcome(handle.snapshot()).into_result().unwrap();
                nodes.apply(id, "forwarded");
            }
        },
    );
}

#[test]
fn snapshot_requested_during_another_waits_for_no_tick() {
    without_ticks(
        |_| {},
        |nodes| {
            let leader = nodes.handle(N1);
            // The first snapshot begins behind this command, and the next command is committed meanwhile.
            let _slow = leader.propose_all(["x"; 50]);
            sleep(10 * MILLISECOND);
            let first = leader.snapshot();
            let _later = leader.propose("y");
            sleep(10 * MILLISECOND);
            let second = leader.snapshot();
            assert!(outcome(first).applied().unwrap() < outcome(second).applied().unwrap());
        },
    );
}

#[test]
fn sole_voter_that_replays_a_membership_change_waits_for_no_tick() {
    without_ticks(
        |_| {},
        |nodes| {
            let steps = [N2, N3].map(ChangeStep::AddLearner);
            outcome(nodes.handle(N1).change_membership(ConfChange::of(steps, Transition::Auto)))
                .into_result()
                .unwrap();
            nodes.take(N1).stop().unwrap();
            nodes.start_node(N1);
            nodes.apply(N1, "x");
        },
    );
}

#[test]
fn add_voter_waits_for_no_tick_and_keeps_its_timeout() {
    without_ticks(
        |_| {},
        |nodes| {
            let leader = nodes.handle(N1);
            write_twice(nodes);
            nodes.start_node(NodeId(4));
            leader.add_voter(NodeId(4), LONG_TICK).into_result().unwrap();
            let absent = leader.add_voter(NodeId(5), 100 * MILLISECOND).into_result().unwrap_err();
            assert_contains(&absent, "did not catch up");
        },
    );
}

#[test]
fn membership_changes_and_status_changes_wait_for_no_tick() {
    without_ticks(
        |_| {},
        |nodes| {
            let leader = nodes.handle(N1);
            // Changing two members at once needs a joint configuration.
            for voters in [&[N1][..], &[N1, N2, N3], &[N1, N2], &[N1, N2, N3]] {
                let steps = [N2, N3].map(|id| {
                    if voters.contains(&id) { ChangeStep::AddVoter(id) } else { ChangeStep::AddLearner(id) }
                });
                let _earlier = leader.propose_all(["x"; 5]);
                outcome(leader.change_membership(ConfChange::of(steps, Transition::Auto)))
                    .into_result()
                    .unwrap();
                wait_until("a follower shows it", || {
                    nodes.status(N2).core.membership.voters.nodes().eq(voters.iter().copied())
                });
            }
            write_twice(nodes);
            outcome(leader.transfer_leader(N2)).into_result().unwrap();
            nodes.apply(N2, "x");
        },
    );
}

#[test]
fn full_apply_window_waits_for_no_tick() {
    without_ticks(
        |nodes| nodes.config.max_applying_bytes = 1,
        |nodes| {
            outcome(nodes.handle(N1).propose_all(["x"; 20])).into_result().unwrap();
            write_twice(nodes);
            assert_eq!(nodes.agree().len(), 22);
        },
    );
}

#[test]
fn shutdown_waits_for_no_tick() {
    without_ticks(
        |_| {},
        |nodes| {
            for id in [N3, N1] {
                let ticket = nodes.handle(id).propose_all(["x"; 50]);
                sleep(10 * MILLISECOND);
                nodes.take(id).stop().unwrap();
                outcome(ticket).into_result().unwrap();
            }
        },
    );
}

#[test]
fn failed_state_machine_waits_for_no_tick() {
    without_ticks(
        |_| {},
        |nodes| {
            // The followers learn that the first command is committed together with the second one.
            *nodes.journal(N1).apply_time.lock() = 100 * MILLISECOND;
            let _unknown = nodes.handle(N1).propose("panic");
            sleep(MILLISECOND / 2);
            let _unknown = nodes.handle(N1).propose("x");
            wait_until("all nodes stop", || nodes.ids().all(|id| nodes.handle(id).stop_reason().is_some()));
        },
    );
}

/// Sends the follower an append with the entry at `index`, which also commits the previous one.
fn append_and_commit_previous(follower: &Alone, index: u64) {
    let previous = if index == 1 { EntryId::ZERO } else { EntryId::new(1, index - 1) };
    let entries = Entries::try_from(vec![Entry::command(EntryId::new(1, index), "x")]).unwrap();
    follower.receive(Message::AppendRequest { previous, entries, commit: previous.index });
    follower.sends("append_accepted");
}

#[test]
fn entries_committed_by_an_append_are_applied_without_a_further_message() {
    in_each_way(|follower| {
        append_and_commit_previous(&follower, 1);
        append_and_commit_previous(&follower, 2);
        becomes_true(AT_ONCE, "it is applied", || follower.journal.lines() == ["x"]);
    });
}

#[test]
fn routine_apply_report_does_not_wake_the_loop() {
    without_ticks(
        |_| {},
        |nodes| {
            let iterations = || {
                let page = nodes.handle(N1).metrics().render();
                page.lines().find(|line| line.contains("iteration_seconds_count")).unwrap().to_owned()
            };
            let ticket = nodes.handle(N1).propose_all(["x"; 100]);
            sleep(10 * MILLISECOND);
            let before = iterations();
            outcome(ticket).into_result().unwrap();
            sleep(10 * MILLISECOND);
            assert_eq!(iterations(), before);
        },
    );
}
