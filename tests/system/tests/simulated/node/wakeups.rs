//! Tests that a node fully processes a message even if no tick, request or other message follows.

use quorate::{
    GroupId,
    consensus::{Entries, Entry, EntryId, Envelope, Membership, Message, StorageWriter, Term},
    log::{DiskLog, DiskOptions},
    transport::{Inbox as _, Transport},
};
use quorate_simulator::os::channel::{Receiver, Sender, unbounded};

use super::*;

/// Passes what node 1 sends to the test.
struct Sent(Sender<Envelope>);

impl Transport for Sent {
    fn send(&mut self, messages: &mut Vec<Envelope>) {
        messages.drain(..).for_each(|message| self.0.send(message).unwrap());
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

/// J28: A node processed a message but executed the resulting work only when the next message arrived. If none arrived,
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
///
/// Regression test for known bug J28.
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
