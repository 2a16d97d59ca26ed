//! Fuzzes a node with a correct disk and a correct state machine.

use std::collections::{BTreeMap, VecDeque};

use quorate::{
    NodeId,
    consensus::{
        Envelope, LogIndex, MemStorage, Message, NewError, RawNode, Ready, ReadyError, Status, Storage, Term,
        UsageError, discard_logger,
    },
};

use super::{
    calls::{Call, Drive},
    choices::Choices,
    messages::Known,
    start::{SEED, config, disk},
};
use harness::{IoMode, Node};

/// How many unanswered messages are kept.
const SENT_MAX: usize = 32;
/// No call needs so many turns. If the node still has a `Ready` after them, it is in an endless loop.
const TURNS_MAX: usize = 1000;

/// Creates a node and makes calls, and checks its state after each of them. `data` decides both.
///
/// If `is_verbose` is true, each call is printed before it is made.
///
/// # Panics
/// Panics if the state of the node is invalid, or if the node itself panics.
pub fn step(data: &[u8], is_verbose: bool) {
    let mut choices = Choices::of(data);
    let config = config(&mut choices);
    let io_mode = if choices.coin() { IoMode::OnRequest } else { IoMode::AtOnce };
    let disk = disk(&mut choices);
    if is_verbose {
        eprintln!("{config:#?}, {io_mode:?}, {:?}, {}", disk.initial_state(), entries_of(&disk));
    }
    let mut world = World::around(Node::new(config, disk, io_mode).with_seed(SEED));
    while !choices.are_over() {
        let call = Call::next(&mut choices, &world.known(), &mut world.sent);
        if is_verbose {
            eprintln!("{call}");
        }
        world.make(call);
        world.check();
        if is_verbose {
            world.tell();
        }
    }
}

fn entries_of(disk: &MemStorage) -> String {
    let last = disk.last_index().expect("memory can be read");
    let entries = disk.entries(LogIndex(1), last, usize::MAX);
    entries.map(|entries| entries.to_string()).unwrap_or_default()
}

struct World {
    node: Node,
    /// The messages of the node that were not answered yet, the latest last.
    sent: VecDeque<Envelope>,
    before: Status,
    /// The votes of the node. Other nodes remember them, even if this one crashes.
    votes: BTreeMap<Term, NodeId>,
    /// Whether the driver has made a mistake since the last start.
    is_misused: bool,
}

impl World {
    fn around(node: Node) -> Self {
        let before = node.status();
        Self { node, sent: VecDeque::new(), before, votes: BTreeMap::new(), is_misused: false }
    }

    fn known(&self) -> Known {
        let mut known = Known::of(&self.before, self.node.disk());
        (known.written, known.applied) = (self.node.written(), self.node.machine.index().0);
        known
    }

    fn make(&mut self, call: Call) {
        let Some(drive) = call.make(self.node.raw()) else { return };
        match drive {
            Drive::Misuse(mistake) => self.misuse(mistake),
            _ if self.is_misused && !matches!(drive, Drive::Restart { .. }) => {}
            Drive::Ready => self.take_readys(),
            Drive::Write(count) => self.finish_writes(count),
            Drive::Apply(count) => self.node.finish_applies(count),
            Drive::Settle => self.settle(),
            Drive::Converse(times) => (0..times).for_each(|_| self.converse()),
            Drive::Compact(keep) => self.node.compact(keep),
            Drive::Restart { keeps_machine } => {
                self.node.crash();
                self.is_misused = false;
                if self.has_unreadable_change() {
                    self.replace_node();
                } else if keeps_machine {
                    self.node.restart_with_machine();
                } else {
                    self.node.restart();
                }
                self.before = self.node.status();
            }
        }
    }

    fn has_unreadable_change(&self) -> bool {
        let started =
            RawNode::with_seed(self.node.config().clone(), self.node.disk().clone(), discard_logger(), SEED);
        matches!(started, Err(NewError::Usage(UsageError::UnreadableChange { .. })))
    }

    /// Replaces a node that stopped because a leader sent an invalid membership change.
    fn replace_node(&mut self) {
        self.node.wipe();
        self.node.restart();
        self.votes.clear();
        self.before = self.node.status();
    }

    fn misuse(&mut self, mistake: u64) {
        self.is_misused = true;
        let raw = self.node.raw();
        match mistake {
            0 => drop(raw.ready()),
            1 => raw.advance(Box::default()),
            2 => raw.on_persist_ready(u64::MAX),
            3 => raw.advance_apply_to(self.before.last_index.next()),
            _ => {
                // Skipping the work is no mistake if the Ready has none, so a second Ready is dropped.
                drop(raw.ready().map(|ready| raw.advance(ready)));
                drop(raw.ready());
            }
        }
    }

    fn take_readys(&mut self) {
        for _ in 0..TURNS_MAX {
            let disk = self.node.disk().clone();
            match self.node.try_take_ready(self.node.io_mode(), |ready| check_ready(ready, &disk)) {
                Ok(Some(sent)) => self.leave(sent),
                Ok(None) => return,
                Err(ReadyError::Usage(
                    UsageError::UnreadableChange { .. } | UsageError::OtherCluster { .. },
                )) => self.replace_node(),
                Err(error) => panic!("the disk and the driver are correct: {error}"),
            }
        }
        panic!("it would spin");
    }

    fn finish_writes(&mut self, count: usize) {
        let sent = self.node.finish_writes(count);
        self.leave(sent);
    }

    fn settle(&mut self) {
        self.take_readys();
        while self.node.is_busy() {
            self.finish_writes(1);
            self.node.finish_applies(1);
            self.take_readys();
        }
    }

    fn converse(&mut self) {
        self.settle();
        self.before = self.node.status();
        let known = self.known();
        let answers: Vec<_> = self.sent.drain(..).filter_map(|sent| known.answer(&sent, true)).collect();
        Call::Step(answers).make(self.node.raw());
        self.settle();
    }

    /// Checks the messages that the node sends. They must be for other nodes, and a vote must be on the disk before it
    /// is sent.
    fn leave(&mut self, messages: Vec<Envelope>) {
        for sent in messages {
            let id = self.node.id();
            assert!(sent.from == id && sent.to != id, "{sent} is for itself");
            if matches!(sent.message, Message::VoteRequest { .. }) {
                self.vote(&sent, id);
            } else if matches!(sent.message, Message::VoteResponse { granted: true, .. }) {
                self.vote(&sent, sent.to);
            }
            self.sent.push_back(sent);
        }
        let forgotten = self.sent.len().saturating_sub(SENT_MAX);
        self.sent.drain(..forgotten);
    }

    /// §5.2: there is one vote in each term, and it is on the disk before it is sent.
    fn vote(&mut self, sent: &Envelope, candidate: NodeId) {
        let earlier = *self.votes.entry(sent.term).or_insert(candidate);
        assert_eq!(earlier, candidate, "{sent}: a second vote in the term");
        let held = self.node.disk().hard_state();
        let is_durable = held.term > sent.term || (held.term == sent.term && held.vote == Some(candidate));
        assert!(is_durable, "{sent} leaves when the disk holds {held:?}");
    }

    fn check(&mut self) {
        if self.is_misused {
            assert!(
                matches!(self.node.raw().ready(), Err(ReadyError::Usage(_))),
                "a mistake is not reported"
            );
        }
        let (before, after) = (&self.before, self.node.status());
        let (was, is) = (before.hard_state, after.hard_state);
        assert!(is.term >= was.term, "the term went back: {was:?} → {is:?}");
        assert!(is.commit >= was.commit, "the commit index went back: {was:?} → {is:?}");
        let keeps_vote = is.term > was.term || was.vote.is_none() || is.vote == was.vote;
        assert!(keeps_vote, "the vote changed: {was:?} → {is:?}");
        assert!(after.applied >= before.applied, "applied went back: {after:?}");
        assert!(after.applied <= is.commit && is.commit <= after.last_index, "{after:?}");
        assert!(after.durable <= after.last_index, "{after:?}");
        assert!(self.node.machine.index() <= is.commit, "applied what is not committed: {after:?}");
        let follows_itself = after.progress.iter().any(|(node, _)| *node == after.id);
        assert!(!follows_itself, "it follows itself: {after:?}");
        self.before = after;
    }

    fn tell(&self) {
        let Status { hard_state, role, last_index, durable, applied, membership, .. } = &self.before;
        eprintln!(
            "  {role} {hard_state:?} last={last_index} durable={durable} applied={applied} {membership}"
        );
    }
}

/// Checks a `Ready`: messages that depend on the write must wait for it, and entries are only applied if they are on
/// the node's own disk.
fn check_ready(ready: &Ready, disk: &MemStorage) {
    for sent in &ready.messages {
        let promises = matches!(
            sent.message,
            Message::VoteRequest { .. }
                | Message::VoteResponse { granted: true, .. }
                | Message::AppendAccepted { .. }
        );
        assert!(!promises, "{sent} does not wait for the write");
    }
    for entry in ready.committed_entries.iter().flatten() {
        let held = disk.term(entry.id.index).ok();
        assert_eq!(held, Some(entry.id.term), "{} is committed, and not on the disk", entry.id);
    }
}
