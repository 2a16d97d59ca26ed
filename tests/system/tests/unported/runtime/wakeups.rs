//! One message, and then nothing: no tick, no client, no other message.

use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};
use quorate::{
    GroupId, NodeId,
    consensus::{
        Config, Entries, Entry, EntryId, Envelope, LogIndex, MemStorage, Membership, Message, StorageWriter,
        Term,
    },
    log::{DiskLog, DiskOptions},
    node::{Node, Options, Outcome},
    transport::{Inbox as _, Transport},
};
use slog::{Discard, Logger, o};

use crate::runtime::cluster::{Journal, PATIENCE, eventually, outcome};

/// What node 1 sends, for the test to read.
struct Sent(Sender<Envelope>);

impl Transport for Sent {
    fn send(&mut self, messages: &mut Vec<Envelope>) {
        messages.drain(..).for_each(|message| self.0.send(message).unwrap());
    }
}

/// Node 1 of two, whose clock does not tick while the test lasts.
struct Alone {
    // First: it may send until it has ended.
    node: Node<Journal>,
    sent: Receiver<Envelope>,
    journal: Journal,
}

fn logger() -> Logger {
    Logger::root(Discard, o!())
}

impl Alone {
    fn new(storage: impl StorageWriter + 'static) -> Self {
        let (sender, sent) = unbounded();
        let mut options = Options::default();
        (options.tick, options.stop_transfer_ticks) = (Duration::from_secs(3600), 0);
        let (config, journal) = (Config::new(NodeId(1), 1), Journal::default());
        let node = Node::start(config, options, journal.clone(), storage, Sent(sender), logger()).unwrap();
        Self { node, sent, journal }
    }

    fn hear(&self, term: u64, message: Message) {
        self.node.handle().deliver(Envelope { from: NodeId(2), to: NodeId(1), term: Term(term), message });
    }

    /// Waits until it sends a message of this kind.
    fn says(&self, kind: &str) -> Envelope {
        loop {
            let message = self.sent.recv_timeout(PATIENCE).unwrap_or_else(|_| panic!("it never sent {kind}"));
            if message.message.name() == kind {
                return message;
            }
        }
    }
}

/// With writes in line, and on the writer thread.
fn in_each_way(test: impl Fn(Alone)) {
    let voters = || [1, 2].map(NodeId);
    test(Alone::new(MemStorage::with_voters(voters())));
    let directory = tempfile::tempdir().unwrap();
    let initial_members = Membership::of_voters(voters());
    let log = DiskLog::open(directory.path(), DiskOptions::default(), logger()).unwrap();
    let storage = log.group(GroupId::DEFAULT, NodeId(1), initial_members).unwrap();
    test(Alone::new(storage));
}

/// In another implementation, the work that a message caused was done only when the next message arrived.
#[test]
fn j28_follower_carries_out_the_last_message_before_a_silence() {
    in_each_way(|follower| {
        let entries = Entries::try_from(vec![Entry::command(EntryId::new(1, 1), "x")]).unwrap();
        follower.hear(1, Message::AppendRequest { previous: EntryId::ZERO, entries, commit: LogIndex(1) });
        assert_eq!(
            follower.says("append_accepted").message,
            Message::AppendAccepted { matched: LogIndex(1) }
        );
        eventually("it is applied", || (follower.journal.lines() == ["x"]).then_some(()));
    });
}

/// A leader tells its followers and clients of a commit, though no message follows the acknowledgement that led to it.
#[test]
fn j28_leader_carries_out_the_last_message_before_a_silence() {
    in_each_way(|leader| {
        leader.node.handle().campaign();
        leader.says("pre_vote_request");
        leader.hear(1, Message::PreVoteResponse { granted: true, committed: None });
        leader.says("vote_request");
        leader.hear(1, Message::VoteResponse { granted: true, committed: None });
        leader.says("append_request");
        leader.hear(1, Message::AppendAccepted { matched: LogIndex(1) });
        leader.says("commit_notice");
        let ticket = leader.node.handle().propose("x");
        leader.says("append_request");
        leader.hear(1, Message::AppendAccepted { matched: LogIndex(2) });
        assert_eq!(outcome(ticket), Outcome::Applied(1));
        assert_eq!(leader.says("commit_notice").message, Message::CommitNotice { commit: LogIndex(2) });
    });
}
