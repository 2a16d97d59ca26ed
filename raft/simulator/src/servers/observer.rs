//! Passes every call into a node's core to the checker and records it in the trace.

use std::collections::BTreeMap;

use quorate::{
    GroupId, NodeId,
    consensus::{EntryId, Envelope, LogIndex, Message, RawNode, Ready, StateRole, Term},
};
use quorate_consensus::internals::{Call, Tracer};

use crate::{
    checker::{Checked, STATE_MACHINE_SAFETY, View},
    context::{Context, Shared, names},
    counts::Count,
    os::{Process, heap},
    trace::RecordKind,
    violation::ensure,
};

/// Observes one node.
pub struct Observer {
    context: Context,
    process: Process,
    host: usize,
    group: GroupId,
    /// The leader known to this node, and the node's own role and term.
    leadership: Option<(Option<NodeId>, StateRole, Term)>,
    /// The last log entry as of the latest `Ready`.
    written: EntryId,
    /// The last index passed to the state machine.
    applied: LogIndex,
    /// For each follower, the term and the last index that the node has sent to it.
    sent: BTreeMap<NodeId, (Term, LogIndex)>,
}

impl Observer {
    /// Attaches an observer to every node that `process` starts on the machine `host`.
    pub fn attach(context: &Context, process: &Process, host: usize) {
        let context = context.clone();
        process.observe_nodes(move |group, node| {
            quorate_consensus::internals::add_tracer(
                node,
                Box::new(Self {
                    context: context.clone(),
                    process: Process::current(),
                    host,
                    group,
                    leadership: None,
                    written: EntryId::ZERO,
                    applied: node.status().applied,
                    sent: BTreeMap::new(),
                }),
            );
        });
    }

    fn record(&self, shared: &mut Shared, node: NodeId, what: RecordKind) {
        shared.trace.record_in(self.context.now(), self.group, Some(node), what);
    }

    fn check(&mut self, shared: &mut Shared, call: &Call<'_>, raw: &RawNode, node: View) -> Checked {
        let host = self.host;
        let previous = shared.checker.nodes.insert((host, self.group), node);
        let before = match previous {
            Some(before) if !matches!(call, Call::Added) => before,
            _ => return self.on_start(shared, node),
        };
        let group = shared.checker.groups.entry(self.group).or_default();
        if let Call::Written(number) = call {
            group.on_written(host, node.id, *number);
        }
        if before != node {
            let leaders_before = group.leaders.len();
            let commit_before = group.commit;
            group.on_change(before, node, raw.membership())?;
            shared.counts.add(Count::Leaders, (group.leaders.len() - leaders_before) as u64);
            shared.counts.add(Count::Commits, group.commit.0 - commit_before.0);
        }
        match call {
            Call::Change(change) => {
                shared.counts.count(Count::ConfChanges);
                shared.counts.add(Count::JointConfigurations, raw.membership().voters.is_joint().into());
                group.on_membership(change.id, raw.membership())
            }
            Call::Ready { ready, .. } => self.on_ready(shared, ready, node),
            Call::Released(envelope) => self.on_sent(shared, envelope),
            Call::Step { envelope, .. } => {
                shared.trace.on_received(self.context.now(), self.group, envelope);
                Ok(())
            }
            Call::Written(_) if shared.trace.keeps_records() => {
                shared.trace.on_durable(self.context.now(), self.group, node.id, raw.status().durable);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Checks the state that a node starts with, allowing for data that a disk fault has destroyed.
    fn on_start(&mut self, shared: &mut Shared, node: View) -> Checked {
        let host = self.host;
        let checker = &mut shared.checker;
        let group = checker.groups.entry(self.group).or_default();
        if checker.restored.contains(&host) && !group.disks.contains_key(&(host, node.id)) {
            // A node restored from a stale data directory has forgotten the votes it cast since the copy was
            // made, and may campaign before it discovers that its data is stale.
            group.votes.retain(|(term, voter), _| *voter != node.id || *term <= node.hard_state.term);
        }
        if checker.corrupt.contains(&host) {
            group.disks.remove(&(host, node.id));
        }
        self.written = node.last;
        names::set_server(host, Some(self.group.server_of(node.id)));
        let started = group.on_start(host, node);
        self.record(shared, node.id, RecordKind::Started);
        started
    }

    fn on_ready(&mut self, shared: &mut Shared, ready: &Ready, node: View) -> Checked {
        let group = shared.checker.groups.entry(self.group).or_default();
        group.on_write(self.host, ready.number, node);
        let mut before = std::mem::replace(&mut self.written, node.last);
        if let Some(snapshot) = &ready.snapshot {
            group.check_committed(snapshot.last)?;
            before = snapshot.last;
        }
        if let Some(first) = ready.entries.iter().flatten().next() {
            group.check_prefix(before, first.id.index, node.last)?;
        }
        for entry in ready.entries.iter().flatten() {
            group.on_entry(node.last, entry)?;
        }
        if let Some(snapshot) = &ready.restore {
            self.applied = snapshot.last.index;
        }
        for entry in ready.committed_entries.iter().flatten() {
            let before = std::mem::replace(&mut self.applied, entry.id.index);
            ensure(entry.id.index.0 == before.0 + 1, STATE_MACHINE_SAFETY, || {
                format!("node applied {} directly after index {before}", entry.id)
            })?;
            group.check_committed(entry.id)?;
            group.on_entry(node.last, entry)?;
            if group.sessions.apply(entry) {
                shared.counts.count(Count::EntriesOutOfOrder);
            }
        }
        if let Some(snapshot) = &ready.snapshot {
            shared.counts.count(Count::SnapshotsInstalled);
            self.record(shared, node.id, RecordKind::Snapshot(snapshot.last.index));
        }
        if ready.hard_state.is_some() {
            self.record(shared, node.id, RecordKind::Committed(node.hard_state.commit));
        }
        for envelope in &ready.messages {
            self.on_sent(shared, envelope)?;
        }
        Ok(())
    }

    fn on_sent(&mut self, shared: &mut Shared, envelope: &Envelope) -> Checked {
        shared.trace.on_sent(self.context.now(), self.group, envelope);
        if let Message::AppendRequest { entries, .. } = &envelope.message
            && let Some(last) = entries.last_id()
        {
            let sent = self.sent.entry(envelope.to).or_default();
            let again = entries.iter().filter(|entry| (envelope.term, entry.id.index) <= *sent).count();
            shared.counts.add(Count::EntriesSent, entries.len() as u64);
            shared.counts.add(Count::EntriesSentAgain, again as u64);
            *sent = (envelope.term, last.index).max(*sent);
        }
        shared.checker.groups.entry(self.group).or_default().on_sent(self.host, envelope)
    }
}

impl Tracer for Observer {
    fn after(&mut self, call: &Call<'_>, raw: &RawNode, last: EntryId) {
        heap::uncounted(|| self.observe(call, raw, last));
    }
}

impl Observer {
    fn observe(&mut self, call: &Call<'_>, raw: &RawNode, last: EntryId) {
        // The threads of a killed process still run for a moment.
        if !self.process.is_alive() {
            return;
        }
        let context = self.context.clone();
        let role = raw.role();
        let leader = raw.leader();
        let node =
            View { id: raw.id(), hard_state: raw.hard_state(), is_leader: role == StateRole::Leader, last };
        let term = node.hard_state.term;
        let shared = &mut *context.lock();
        if let Err(broken) = self.check(shared, call, raw, node) {
            let server = self.group.server_of(node.id);
            let violation = broken.seen(context.now(), names::group(self.group), Some(server));
            shared.violation.get_or_insert(violation);
        }
        let had_leader_in_term = matches!(self.leadership, Some((Some(_), _, before)) if before == term);
        if leader.is_none() && had_leader_in_term {
            shared.checker.lost_leader = Some((self.host, self.group));
        }
        let leadership = Some((leader, role, term));
        if self.leadership != leadership {
            self.leadership = leadership;
            let leader = leader.map(|leader| self.group.server_of(leader));
            self.record(shared, node.id, RecordKind::Role { term, role, leader });
        }
        // A node that starts from a snapshot has applied it without a `Call::Applied`.
        if matches!(call, Call::Added | Call::Applied(_)) {
            let applied = shared.checker.applied.entry((self.host, self.group)).or_default();
            *applied = raw.applied().max(*applied);
        }
        if let Call::Applied(index) = call {
            self.record(shared, node.id, RecordKind::Applied(*index));
        }
    }
}
