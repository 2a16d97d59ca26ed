//! Clients that wait until the state is current enough for their queries, or for a copy of it (thesis §6.4).
//!
//! A linearizable read goes through three [stages](Stage), and can time out in each of them. If its read
//! index is lost, it goes back to the first one: a read changes nothing, so it is safe to ask again.

use std::collections::BTreeMap;

use super::{context::Context, dispatch::Dispatch};
use crate::{
    applier::{AnyQuery, ApplyJob},
    consensus::{self, LogIndex, NodeId, RawNode, ReadError, ReadId, ReadOutcome},
    request::{
        batch::Waiter,
        consistency::Consistency,
        outcome::{Outcome, RejectionReason},
    },
};

/// The query of a client, or its request for an [export](crate::Handle::export).
pub(crate) struct Read {
    pub(crate) kind: ReadKind,
    pub(crate) consistency: Consistency,
    pub(crate) waiter: Waiter,
}

pub(crate) enum ReadKind {
    Query(AnyQuery),
    /// A query that overtakes the jobs that wait for the applier.
    UrgentQuery(AnyQuery),
    Export,
}

struct WaitingRead {
    read: Read,
    /// The tick in which it has arrived.
    since: u64,
    /// The last tick in which its client still waits.
    deadline: u64,
}

#[derive(Default)]
pub(crate) struct Reads {
    stages: BTreeMap<Stage, Vec<WaitingRead>>,
    /// Whether to ask for a read index now.
    is_time_to_ask: bool,
    /// The number of queries and exports in all stages.
    waiting: usize,
    /// The number of those whose clients the applier has.
    pub(crate) dispatched: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// The read waits until the applier was given all entries up to this index.
    At(LogIndex),
    /// The node has asked for a read index. Reads that have arrived together share one.
    AwaitsIndex(ReadId),
    /// The node has yet to ask for a read index.
    NeedsIndex { may_use_lease: bool },
}

impl Stage {
    const fn first(consistency: Consistency) -> Self {
        match consistency {
            Consistency::Linearizable => Self::NeedsIndex { may_use_lease: false },
            Consistency::Lease => Self::NeedsIndex { may_use_lease: true },
            Consistency::Sequential | Consistency::Local => Self::At(LogIndex::ZERO),
            Consistency::AtLeast(index) => Self::At(index),
        }
    }
}

impl Reads {
    /// Returns the number of queries and exports that the applier does not have yet.
    pub(super) const fn waiting(&self) -> usize {
        self.waiting
    }

    /// Returns the number of queries and exports that are not answered yet.
    pub(crate) const fn len(&self) -> usize {
        self.waiting + self.dispatched
    }

    /// Adds a read, unless too many wait already.
    pub(crate) fn admit(&mut self, read: Read, leader: Option<NodeId>, context: &mut Context) {
        if self.len() >= context.options.max_pending_requests {
            context.counters.requests_rejected += 1;
            return read.waiter.fail(Outcome::rejected(RejectionReason::Busy, leader));
        }
        let stage = Stage::first(read.consistency);
        self.waiting += 1;
        if let Stage::NeedsIndex { .. } = stage {
            self.is_time_to_ask = true;
        }
        let since = context.now();
        let deadline = since + context.request_timeout();
        self.stages.entry(stage).or_default().push(WaitingRead { read, since, deadline });
    }

    /// Asks for a read index again, because something has changed since the last attempt.
    pub(super) fn ask_again(&mut self) {
        self.is_time_to_ask = matches!(self.stages.last_key_value(), Some((Stage::NeedsIndex { .. }, _)));
    }

    pub(super) const fn is_time_to_ask(&self) -> bool {
        self.is_time_to_ask
    }

    /// Asks for read indexes. All reads of the same kind share one, because they have arrived before it was
    /// asked for.
    pub(crate) fn ask(&mut self, raw: &mut RawNode) {
        if !self.is_time_to_ask {
            return;
        }
        self.is_time_to_ask = false;
        for may_use_lease in [true, false] {
            let stage = Stage::NeedsIndex { may_use_lease };
            if !self.stages.contains_key(&stage) {
                continue;
            }
            let mut asked = if may_use_lease { raw.read_lease() } else { raw.read_index() };
            if asked == Err(ReadError::LeaseReadsOff) {
                asked = raw.read_index();
            }
            // Without a leader, the reads wait until there is one or until they time out.
            if let Ok(id) = asked {
                self.move_all(stage, |_| Stage::AwaitsIndex(id));
            }
        }
    }

    /// Handles a read index, or its loss.
    pub(crate) fn on_read(&mut self, read: consensus::Read) {
        self.move_all(Stage::AwaitsIndex(read.id), |consistency| match read.outcome {
            ReadOutcome::At(index) => Stage::At(index),
            ReadOutcome::Lost => Stage::first(consistency),
        });
    }

    fn move_all(&mut self, from: Stage, to: impl FnOnce(Consistency) -> Stage) {
        let mut reads = self.stages.remove(&from).unwrap_or_default();
        // Reads that share a read index have the same consistency.
        if let Some(first) = reads.first() {
            self.stages.entry(to(first.read.consistency)).or_default().append(&mut reads);
        }
    }

    /// Gives the applier the reads whose entries are in its earlier jobs.
    ///
    /// While the node `awaits_restore` of a snapshot from the leader, the snapshot's membership is already
    /// active, but the state machine does not have its state yet. An export would be inconsistent, so it
    /// waits for that too.
    pub(crate) fn dispatch(&mut self, dispatch: &mut Dispatch, raw: &RawNode, awaits_restore: bool) {
        let last = dispatch.last;
        while let Some(stage) = self.stages.first_entry()
            && *stage.key() <= Stage::At(last.index)
        {
            for waiting in stage.remove() {
                if awaits_restore && matches!(waiting.read.kind, ReadKind::Export) {
                    self.stages.entry(Stage::At(last.index.next())).or_default().push(waiting);
                    continue;
                }
                let Read { kind, waiter, .. } = waiting.read;
                self.waiting -= 1;
                self.dispatched += 1;
                dispatch.jobs.push(match kind {
                    ReadKind::Query(query) => ApplyJob::Answer(query, waiter),
                    ReadKind::UrgentQuery(query) => ApplyJob::AnswerFirst(query, waiter),
                    ReadKind::Export => {
                        ApplyJob::Export { last, membership: Box::new(raw.membership().clone()), waiter }
                    }
                });
            }
        }
    }

    /// Refuses the reads whose deadline has passed. The time in which the applier works on the committed
    /// entries that a read waits for does not count, because another attempt would have to wait for as many.
    /// That ends when the applier is stuck.
    pub(super) fn on_tick(&mut self, raw: &RawNode, dispatch: &Dispatch, context: &Context) {
        let now = context.now();
        let is_stuck = dispatch.has_timed_out(raw.role(), context);
        let leader = raw.leader();
        let committed = Stage::At(raw.hard_state().commit);
        self.stages.retain(|stage, reads| {
            // The core returns a read index only together with the entries up to there.
            let awaits_entries = matches!(stage, Stage::AwaitsIndex(_)) || *stage <= committed;
            if awaits_entries && dispatch.applied < dispatch.last.index {
                for waiting in reads.iter_mut() {
                    waiting.deadline = waiting.deadline.saturating_add(1);
                }
            }
            for waiting in reads.extract_if(.., |waiting| waiting.deadline < now || is_stuck) {
                self.waiting -= 1;
                waiting.read.waiter.fail(Outcome::rejected(RejectionReason::ReadTimeout, leader));
            }
            let needs_leader = matches!(stage, Stage::NeedsIndex { .. }) && leader.is_none();
            if needs_leader && context.options.leader_timeout.is_some() {
                let timeout = context.options.leader_timeout_ticks();
                for waiting in reads.extract_if(.., |waiting| now >= waiting.since + timeout) {
                    self.waiting -= 1;
                    waiting.read.waiter.fail(Outcome::rejected(RejectionReason::NoLeader, None));
                }
            }
            !reads.is_empty()
        });
        debug_assert_eq!(
            self.waiting,
            self.stages.values().flatten().count(),
            "`waiting` counts the reads of all stages"
        );
        self.ask_again();
    }
}
