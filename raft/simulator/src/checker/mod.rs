//! Checks Raft's invariants (§5, Figure 3) after every call into each node's core.
//!
//! The checker sees a [`RawNode`](quorate::consensus::RawNode) only through an [observer](crate::servers::observer),
//! so it is independent of the driver. It does not copy logs. Each term branches off at one entry of an earlier term,
//! so all logs are paths in a single tree, and a log's last entry identifies all earlier ones.

mod cluster;
mod sessions;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use quorate::{
    NodeId,
    consensus::{Entry, EntryId, Envelope, HardState, LogIndex, Membership, Message, Term},
};

pub use self::cluster::Checker;
use self::sessions::Sessions;
use crate::violation::{BrokenGuarantee, ensure};

/// §5.2: at most one leader is elected in a term, and a quorum has voted for it.
const ELECTION_SAFETY: &str = "election safety";
/// §5.2: a node votes for at most one candidate in a term, even if it is restarted.
const ONE_VOTE: &str = "one vote per term";
/// Figure 2: votes and acknowledged entries are durable before the message is sent.
const DURABLE_BEFORE_SENT: &str = "durability before sending";
/// §5.3: entries with the same index and term are equal, and so are all entries before them.
const LOG_MATCHING: &str = "log matching";
/// §5.4: an entry that is committed in a term is in the logs of the leaders of all later terms.
const LEADER_COMPLETENESS: &str = "leader completeness";
/// §5.4.2: only a leader commits, and only an entry of its own term that is durable on a quorum.
const COMMITMENT: &str = "commitment";
/// §5.4.3: each node applies the committed entries, in order, once.
pub(crate) const STATE_MACHINE_SAFETY: &str = "state machine safety";
/// Figure 2 and §5.3: terms and commit indexes only increase, and a leader only appends to its log.
const MONOTONIC: &str = "monotonicity of terms and indexes";
/// A restarted node recovers all data that its disk had reported as durable.
const RECOVERY: &str = "recovery of durable data";
/// §6: all nodes go through the same configurations.
const CONFIGURATIONS: &str = "configuration safety";

pub(crate) type Checked = Result<(), BrokenGuarantee>;

/// A node's state after a call into its Raft core.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct View {
    pub(crate) id: NodeId,
    pub(crate) hard_state: HardState,
    pub(crate) is_leader: bool,
    pub(crate) last: EntryId,
}

/// A node's durable state and its writes in progress.
pub(crate) struct Disk {
    durable: View,
    /// Writes not yet reported as durable, each paired with the sequence number of its `Ready`.
    pending: VecDeque<(u64, View)>,
}

/// The observed history of one group.
#[derive(Default)]
pub(crate) struct Group {
    pub(crate) leaders: BTreeMap<Term, NodeId>,
    pub(crate) votes: BTreeMap<(Term, NodeId), NodeId>,
    /// For each term, the leader's last log entry at the time of its election. Terms from before a restore
    /// are missing.
    parents: BTreeMap<Term, EntryId>,
    checksums: BTreeMap<EntryId, u32>,
    /// For each node and term, the highest index of an entry from that term that the node has ever persisted.
    stored: BTreeMap<(NodeId, Term), LogIndex>,
    /// The last entry that was committed in each term.
    commits: BTreeMap<Term, EntryId>,
    /// The highest commit index of any node.
    pub(crate) commit: LogIndex,
    memberships: BTreeMap<EntryId, Membership>,
    /// Disk state, keyed by machine and node.
    pub(crate) disks: BTreeMap<(usize, NodeId), Disk>,
    pub(crate) sessions: Sessions,
}

impl Group {
    /// Returns the entry at `index` in the log that ends with `last`, if that is known.
    fn id_at(&self, mut last: EntryId, index: LogIndex) -> Option<EntryId> {
        while index < last.index {
            let parent = *self.parents.get(&last.term)?;
            last = if index > parent.index { EntryId { index, ..last } } else { parent };
        }
        if last.index == index { Some(last) } else { None }
    }

    /// Returns `false` only if the log that ends with `last` is known not to contain `id`.
    fn may_hold(&self, last: EntryId, id: EntryId) -> bool {
        id.index <= last.index && self.id_at(last, id.index).is_none_or(|found| found == id)
    }

    pub(crate) fn check_committed(&self, id: EntryId) -> Checked {
        let latest = self.commits.values().next_back();
        let is_committed = id.index <= self.commit && latest.is_none_or(|latest| self.may_hold(*latest, id));
        ensure(is_committed, STATE_MACHINE_SAFETY, || {
            format!("{id} is treated as committed, but the committed log ends with {latest:?}")
        })
    }

    /// Checks that a starting node has recovered the term, vote and log that were durable on its machine.
    pub(crate) fn on_start(&mut self, host: usize, node: View) -> Checked {
        if self.leaders.is_empty() {
            // A restored cluster begins with committed entries.
            self.commit = self.commit.max(node.hard_state.commit);
        }
        self.on_stored(node);
        let disk = Disk { durable: node, pending: VecDeque::new() };
        let Some(Disk { durable, pending }) = self.disks.insert((host, node.id), disk) else { return Ok(()) };
        let before = durable.hard_state;
        let now = node.hard_state;
        let has_vote = now.term > before.term
            || (now.term == before.term && before.vote.is_none_or(|vote| now.vote == Some(vote)));
        // A write that was in progress may have replaced entries.
        let mut possible_ends = pending.iter().map(|(_, view)| view.last).chain([durable.last]);
        let has_log = possible_ends.any(|last| self.may_hold(node.last, last));
        // Repairing a torn write may have stored a committed snapshot from a later term, which replaces
        // entries just like a snapshot from the leader.
        let is_replaced =
            node.last.term > durable.last.term && node.last.index <= now.commit.min(self.commit);
        ensure(has_vote && (is_replaced || has_log), RECOVERY, || {
            format!("node started with {node:?}, but {durable:?} was durable")
        })
    }

    fn on_stored(&mut self, node: View) {
        let stored = self.stored.entry((node.id, node.last.term)).or_default();
        *stored = node.last.index.max(*stored);
    }

    /// Records a pending write. The state in `node` becomes durable when the `Ready` with this `number` does.
    pub(crate) fn on_write(&mut self, host: usize, number: u64, node: View) {
        if let Some(disk) = self.disks.get_mut(&(host, node.id)) {
            disk.pending.push_back((number, node));
        }
    }

    /// Records that the `Ready`s up to this number are durable.
    pub(crate) fn on_written(&mut self, host: usize, id: NodeId, number: u64) {
        while let Some(disk) = self.disks.get_mut(&(host, id))
            && let Some(&(write, node)) = disk.pending.front()
            && write <= number
        {
            disk.pending.pop_front();
            disk.durable = node;
            self.on_stored(node);
        }
    }

    /// Checks a node's transition from `before` to `node`. `members` is its configuration after the call.
    pub(crate) fn on_change(&mut self, before: View, node: View, members: &Membership) -> Checked {
        let old = before.hard_state;
        let new = node.hard_state;
        let remains_leader = before.is_leader && node.is_leader && old.term == new.term;
        let has_only_appended = node.last.term == new.term && node.last.index >= before.last.index;
        let is_monotonic =
            new.term >= old.term && new.commit >= old.commit && (has_only_appended || !remains_leader);
        ensure(is_monotonic, MONOTONIC, || format!("node regressed from {before:?} to {node:?}"))?;
        if node.is_leader && !remains_leader {
            self.on_elected(before.last, node, members)?;
        }
        if new.commit > self.commit {
            return self.on_commit(before.is_leader || node.is_leader, node, members);
        }
        if new.commit > old.commit
            && let Some(committed) = self.id_at(node.last, new.commit)
        {
            self.check_committed(committed)?;
        }
        Ok(())
    }

    fn on_elected(&mut self, parent: EntryId, node: View, members: &Membership) -> Checked {
        let id = node.id;
        let term = node.hard_state.term;
        let earlier = self.leaders.insert(term, id);
        ensure(earlier.is_none(), ELECTION_SAFETY, || {
            format!("{earlier:?} was already elected in term {term}")
        })?;
        self.parents.insert(term, parent);
        self.on_vote(id, term, id)?;
        let has_voted = |voter| self.votes.get(&(term, voter)) == Some(&id);
        ensure(members.voters.is_quorum(has_voted), ELECTION_SAFETY, || {
            format!("node became leader in term {term} without votes from a quorum of {members}")
        })?;
        let committed = self.commits.range(..term).next_back().map_or(EntryId::ZERO, |(_, id)| *id);
        ensure(self.may_hold(parent, committed), LEADER_COMPLETENESS, || {
            format!(
                "the leader of term {term} is missing committed entry {committed}; its log ends at {parent}"
            )
        })
    }

    fn on_vote(&mut self, voter: NodeId, term: Term, candidate: NodeId) -> Checked {
        let first = *self.votes.entry((term, voter)).or_insert(candidate);
        ensure(first == candidate, ONE_VOTE, || {
            format!("node voted for both {first} and {candidate} in term {term}")
        })
    }

    /// Checks that `node` is allowed to advance the group's highest commit index.
    fn on_commit(&mut self, leads: bool, node: View, members: &Membership) -> Checked {
        let id = EntryId { term: node.hard_state.term, index: node.hard_state.commit };
        ensure(leads && self.id_at(node.last, id.index) == Some(id), COMMITMENT, || {
            format!("{node:?} committed an entry that it did not append as leader")
        })?;
        let has_stored = |voter| self.stored.get(&(voter, id.term)).is_some_and(|last| *last >= id.index);
        ensure(members.voters.is_quorum(has_stored), COMMITMENT, || {
            format!("node committed {id}, which is not durable on a quorum of {members}")
        })?;
        let latest = self.commits.values().next_back().copied().unwrap_or(EntryId::ZERO);
        ensure(self.may_hold(id, latest), STATE_MACHINE_SAFETY, || {
            format!("the log ending at {id} does not contain committed entry {latest}")
        })?;
        self.commits.insert(id.term, id);
        self.commit = id.index;
        Ok(())
    }

    /// Checks log matching for an entry being written or applied by a node whose log ends with `last`.
    pub(crate) fn on_entry(&mut self, last: EntryId, entry: &Entry) -> Checked {
        let checksum = crc32fast::hash(entry.data());
        let first_checksum = *self.checksums.entry(entry.id).or_insert(checksum);
        let is_equal = first_checksum == checksum;
        ensure(is_equal, LOG_MATCHING, || format!("entry {} has different contents in two logs", entry.id))?;
        ensure(self.may_hold(last, entry.id), LOG_MATCHING, || {
            format!("no leader's log contains {} before {last}", entry.id)
        })
    }

    /// Checks that the log prefix retained by a write matches the log of the leader that created `last`. The
    /// write covers entries `first` to `last`, and the log previously ended at `before`.
    pub(crate) fn check_prefix(&self, before: EntryId, first: LogIndex, last: EntryId) -> Checked {
        let kept = self.id_at(before, LogIndex(first.0 - 1));
        ensure(kept.is_none_or(|kept| self.may_hold(last, kept)), LOG_MATCHING, || {
            format!("node kept {kept:?}, which no leader's log contains before {last}")
        })
    }

    pub(crate) fn on_membership(&mut self, id: EntryId, members: &Membership) -> Checked {
        let first = self.memberships.entry(id).or_insert_with(|| members.clone());
        ensure(first == members, CONFIGURATIONS, || {
            format!("membership after {id} is {members} on this node, but {first} on another")
        })
    }

    /// Checks that an outgoing message is backed by the sender's role and durable state.
    pub(crate) fn on_sent(&mut self, host: usize, envelope: &Envelope) -> Checked {
        let &Envelope { from, to, term, ref message } = envelope;
        let vote = match message {
            Message::VoteRequest { .. } => Some(from),
            Message::VoteResponse { granted: true, .. } => Some(to),
            Message::AppendAccepted { .. } => None,
            _ if message.is_from_leader() => {
                let leads = self.leaders.get(&term) == Some(&from);
                return ensure(leads, ELECTION_SAFETY, || {
                    format!("node sent {envelope} without being elected")
                });
            }
            _ => return Ok(()),
        };
        if let Some(candidate) = vote {
            self.on_vote(from, term, candidate)?;
        }
        let Some(Disk { durable, .. }) = self.disks.get(&(host, from)) else { return Ok(()) };
        let has_promise = match message {
            Message::AppendAccepted { matched } => durable.last.index >= *matched,
            _ => durable.hard_state.vote == vote,
        };
        let stored = durable.hard_state.term;
        ensure(stored > term || (stored == term && has_promise), DURABLE_BEFORE_SENT, || {
            format!("node sent {envelope}, but only {durable:?} is durable")
        })
    }
}
