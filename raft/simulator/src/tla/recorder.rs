//! Translates what a node does into the steps of the TLA+ text.

#![expect(clippy::wildcard_enum_match_arm, reason = "the TLA+ text has no names for most kinds of messages")]

use std::{
    collections::{BTreeSet, VecDeque},
    mem::replace,
};

use quorate::{
    EntryId, Envelope, LogIndex, Message as Sent, NodeId, RawNode, Ready, StateRole,
    tracer::{Call, Tracer},
};

use super::{
    Journal,
    event::{Message, View, index},
};

/// Records the steps of one node.
pub(crate) struct Recorder {
    journal: Journal,
    id: NodeId,
    /// The state of the node in the specification. Its commit index may be behind the node's.
    view: View,
    last: EntryId,
    /// The commit index of the node.
    committed: LogIndex,
    /// The writes in progress, and the message that the node sends itself with each of them: its vote as a candidate, or
    /// its acknowledgement as a leader. It arrives when the write is durable.
    writes: VecDeque<(u64, Message)>,
    /// A candidate has not sent its own vote yet.
    owes_vote: bool,
    /// The followers that have acknowledged an append in this term.
    acknowledged: BTreeSet<NodeId>,
}

impl Recorder {
    /// Begins to record a node that has just been started.
    pub(crate) fn new(journal: Journal, node: &RawNode, last: EntryId) -> Self {
        let (id, view) = (node.id(), View::of(node, last.index));
        if last > EntryId::ZERO || node.hard_state().term.0 > 0 {
            journal.end(format!("{id} has restarted"));
        } else {
            journal.add(view.event("InitState", id, None));
        }
        let (committed, writes, acknowledged) = (view.commit, VecDeque::new(), BTreeSet::new());
        Self { journal, id, view, last, committed, writes, owes_vote: false, acknowledged }
    }

    fn add(&self, name: &'static str, view: &View, message: Option<Message>) {
        self.journal.add(view.event(name, self.id, message));
    }

    /// Records the steps that lead from `view` to the present state. `last` was the last entry before.
    fn follow(&mut self, call: &Call<'_>, mut view: View, last: EntryId) -> Result<(), String> {
        let committed = replace(&mut self.committed, self.view.commit);
        match call {
            Call::Step { envelope, .. } => {
                if let Some((name, message)) = self.received(envelope, &view, last) {
                    if view.commit < committed && is_within(envelope, &view, last) {
                        return Err(unexplained(call));
                    }
                    let told = LogIndex(message.commit.saturating_sub(1));
                    self.add(name, &view, Some(message));
                    self.update(&mut view, envelope, last, told);
                }
            }
            Call::Written(number) => self.finish_writes(*number, &view),
            _ => {}
        }
        self.move_by_itself(&mut view, committed);
        // A node also learns from votes and reads what is committed. The specification learns it later, from the
        // leader.
        self.view.commit = self.view.commit.min(view.commit);
        if view != self.view {
            return Err(unexplained(call));
        }
        if let Call::Ready { ready, held } = call {
            self.send(ready, held);
        }
        Ok(())
    }

    /// Translates a message that has arrived. `None` if it has changed nothing.
    fn received(&self, envelope: &Envelope, view: &View, last: EntryId) -> Option<(&'static str, Message)> {
        let Envelope { from, to, term, message } = envelope;
        let is_newer = *term > view.term;
        if *to != self.id || is_newer && self.view.term < *term {
            return None;
        }
        let answer = |kind| Message::new(kind, *term, *from, *to);
        match message {
            Sent::VoteRequest { last: claimed, .. } => {
                let is_free = is_newer || view.vote.is_none_or(|vote| vote == *from);
                let is_granted = *term >= view.term && is_free && *claimed >= last;
                let has_refused = is_granted && self.view.vote != Some(*from);
                let request = self.journal.take_sent(&envelope.to_string())?;
                (!has_refused).then_some(("ReceiveRequestVoteRequest", request))
            }
            Sent::AppendRequest { .. } | Sent::Heartbeat { .. } | Sent::CommitNotice { .. } => {
                let request = self.journal.take_sent(&envelope.to_string())?;
                let is_answered = *term >= view.term || !matches!(message, Sent::CommitNotice { .. });
                is_answered.then_some(("ReceiveAppendEntriesRequest", request))
            }
            Sent::VoteResponse { granted, .. } if is_newer || *granted && *term == view.term => {
                let answer = Message { reject: !granted, ..answer("MsgVoteResp") };
                Some(("ReceiveRequestVoteResponse", answer))
            }
            Sent::AppendAccepted { matched } if *term == view.term => {
                let answer = Message { index: index(*matched), ..answer("MsgAppResp") };
                Some(("ReceiveAppendEntriesResponse", answer))
            }
            // This is the answer to a leader of an older term.
            Sent::HeartbeatResponse { .. } if is_newer => {
                Some(("ReceiveAppendEntriesResponse", Message { reject: true, ..answer("MsgAppResp") }))
            }
            _ => None,
        }
    }

    /// Does with `view` what the text does when this message arrives. `last` was the last entry before, and `told` is
    /// the commit index in the message.
    fn update(&mut self, view: &mut View, envelope: &Envelope, last: EntryId, told: LogIndex) {
        let now = &self.view;
        if envelope.term > view.term {
            (view.term, view.vote, view.role) = (envelope.term, None, StateRole::Follower);
        }
        match &envelope.message {
            Sent::VoteRequest { .. } if now.vote == Some(envelope.from) => view.vote = now.vote,
            Sent::AppendAccepted { .. } => drop(self.acknowledged.insert(envelope.from)),
            message if message.shows_leader() && view.term == envelope.term => {
                (view.role, view.last) = (StateRole::Follower, now.last);
                // The text ignores the commit index of an append that begins before its own, and of one that it
                // refuses.
                let teaches_commit = match message {
                    Sent::AppendRequest { previous, .. } => {
                        previous.index >= view.commit && (previous.index < last.index || *previous == last)
                    }
                    _ => true,
                };
                if teaches_commit {
                    view.commit = view.commit.max(told.min(now.commit));
                }
            }
            _ => {}
        }
    }

    /// The messages of this node to itself arrive when the writes are durable.
    fn finish_writes(&mut self, number: u64, view: &View) {
        while self.writes.front().is_some_and(|(write, _)| *write <= number)
            && let Some((_, message)) = self.writes.pop_front()
        {
            let is_vote = message.kind == "MsgVoteResp";
            let name = if is_vote { "ReceiveRequestVoteResponse" } else { "ReceiveAppendEntriesResponse" };
            self.add(name, view, Some(message));
        }
    }

    /// Adds the steps that need no message. They lead from `view` to the node's present state. `committed` was its
    /// commit index before.
    fn move_by_itself(&mut self, view: &mut View, committed: LogIndex) {
        let now = self.view.clone();
        if now.term == view.term.next() && now.vote == Some(self.id) {
            (view.term, view.vote, view.role) = (now.term, now.vote, StateRole::Candidate);
            self.owes_vote = true;
            self.add("BecomeCandidate", view, None);
        }
        if view.role != StateRole::Follower && now.role == StateRole::Follower && view.term == now.term {
            view.role = StateRole::Follower;
            self.add("BecomeFollower", view, None);
        }
        if view.role == StateRole::Candidate && now.role == StateRole::Leader {
            view.role = StateRole::Leader;
            self.acknowledged.clear();
            self.add("BecomeLeader", view, None);
        }
        if view.role == StateRole::Leader {
            while view.last < now.last {
                self.add("Replicate", view, None);
                view.last = view.last.next();
            }
            if committed < now.commit {
                view.commit = now.commit;
                self.add("Commit", view, None);
            }
        }
    }

    /// Records what a node sends, and that it writes everything.
    fn send(&mut self, ready: &Ready, held: &[Envelope]) {
        for envelope in ready.messages.iter().chain(held) {
            if let Some((name, request)) = self.request(envelope) {
                self.journal.record_sent(envelope.to_string(), request.clone());
                self.add(name, &self.view, Some(request));
            }
        }
        let own = |kind| Message::new(kind, self.view.term, self.id, self.id);
        let is_candidate = self.view.role == StateRole::Candidate;
        let written = if replace(&mut self.owes_vote, false) && is_candidate {
            Some(("SendRequestVoteResponse", own("MsgVoteResp")))
        } else if self.view.role == StateRole::Leader && !ready.entries.is_empty() {
            let last = index(self.view.last);
            Some(("SendAppendEntriesResponse", Message { index: last, ..own("MsgAppResp") }))
        } else {
            None
        };
        if let Some((name, message)) = written {
            self.add(name, &self.view, Some(message.clone()));
            self.writes.push_back((ready.number, message));
        }
        if !self.journal.has_just_written(self.id) {
            self.add("Ready", &self.view, None);
        }
    }

    /// Translates a request. `None` if the text does not have it, or if the node is not in that role any more.
    fn request(&self, envelope: &Envelope) -> Option<(&'static str, Message)> {
        let Envelope { from, to, term, message } = envelope;
        let request = |kind| Message::new(kind, *term, *from, *to);
        let (role, name, request) = match message {
            Sent::VoteRequest { last, .. } => {
                (StateRole::Candidate, "SendRequestVoteRequest", request("MsgVote").with_entry(*last))
            }
            Sent::AppendRequest { previous, entries, commit } => {
                let last = LogIndex(previous.index.0 + entries.len() as u64);
                let append = Message {
                    entries: entries.len(),
                    commit: index(last.min(*commit).min(self.view.commit)),
                    ..request("MsgApp").with_entry(*previous)
                };
                (StateRole::Leader, "SendAppendEntriesRequest", append)
            }
            // The runtime takes a `Ready` right after each tick, so a heartbeat still tells the present commit index.
            Sent::Heartbeat { commit, .. } | Sent::CommitNotice { commit } => {
                // The first entry exists only in the text. A follower shows that it has it with its first
                // acknowledgement.
                let shows_first = *commit > LogIndex::ZERO || self.acknowledged.contains(to);
                let commit = if shows_first { index(self.view.commit.min(*commit)) } else { 0 };
                let heartbeat = Message { commit, ..request("MsgHeartbeat") };
                (StateRole::Leader, "SendAppendEntriesRequest", heartbeat)
            }
            _ => return None,
        };
        (role == self.view.role && *term == self.view.term).then_some((name, request))
    }
}

/// Whether this is an append that begins between the commit index in the specification and the end of the log. If the
/// node knows of more committed entries than the specification, the two may handle it differently.
fn is_within(envelope: &Envelope, view: &View, last: EntryId) -> bool {
    matches!(&envelope.message, Sent::AppendRequest { previous, .. }
        if previous.index >= view.commit && previous.index < last.index)
}

fn unexplained(call: &Call<'_>) -> String {
    match call {
        Call::Step { envelope, .. } => format!("the specification cannot explain the effect of {envelope}"),
        call => format!("the specification cannot explain the effect of {call:?}"),
    }
}

impl Tracer for Recorder {
    fn after(&mut self, call: &Call<'_>, node: &RawNode, last: EntryId) {
        if self.journal.has_ended() {
            return;
        }
        let before = replace(&mut self.view, View::of(node, last.index));
        let last_before = replace(&mut self.last, last);
        if let Err(why) = self.follow(call, before, last_before) {
            self.journal.end(why);
        }
    }
}
