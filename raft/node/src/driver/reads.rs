//! Holds queries and exports until the state machine is fresh enough to serve them (thesis §6.4).
//!
//! A linearizable read goes through three [stages](Stage) and can time out in any of them. If its read index
//! is lost, it returns to the first stage: reads have no side effects, so retrying is safe.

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
    state_machine::extension::EncodingBudget,
};

/// A client's query or [export](crate::Handle::export) request.
pub(crate) struct Read {
    pub(crate) kind: ReadKind,
    pub(crate) consistency: Consistency,
    pub(crate) waiter: Waiter,
}

pub(crate) enum ReadKind {
    Query(AnyQuery),
    /// For a [server](super::server): a query that runs ahead of the applier's queued jobs.
    UrgentQuery(AnyQuery),
    Export(EncodingBudget),
}

struct WaitingRead {
    read: Read,
    /// The tick at which the read arrived.
    since: u64,
    /// The last tick before the read times out.
    deadline: u64,
}

#[derive(Default)]
pub(crate) struct Reads {
    stages: BTreeMap<Stage, Vec<WaitingRead>>,
    /// Whether to ask for a read index now.
    is_time_to_ask: bool,
    /// The number of queries and exports in all stages.
    waiting: usize,
    /// The number of queries and exports dispatched to the applier.
    pub(crate) dispatched: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// Waiting for all entries up to this index to be dispatched to the applier.
    At(LogIndex),
    /// Waiting for a requested read index. Reads that arrived together share one.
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
    /// Returns the number of queries and exports not yet dispatched to the applier.
    pub(super) const fn waiting(&self) -> usize {
        self.waiting
    }

    /// Returns the number of queries and exports that are not answered yet.
    pub(crate) const fn len(&self) -> usize {
        self.waiting + self.dispatched
    }

    /// Adds a read, or rejects it if too many are pending.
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

    /// Schedules a retry of the read index request, because something changed since the last attempt.
    pub(super) fn ask_again(&mut self) {
        self.is_time_to_ask = matches!(self.stages.last_key_value(), Some((Stage::NeedsIndex { .. }, _)));
    }

    pub(super) const fn is_time_to_ask(&self) -> bool {
        self.is_time_to_ask
    }

    /// Requests read indexes. All waiting reads of the same kind can share one, because they arrived before
    /// it was requested.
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
            if asked == Err(ReadError::LeaseReadsDisabled) {
                asked = raw.read_index();
            }
            // Without a leader, the reads wait until there is one or until they time out.
            if let Ok(id) = asked {
                self.move_all(stage, |_| Stage::AwaitsIndex(id));
            }
        }
    }

    /// Handles the outcome of a read index request.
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

    /// Dispatches the reads whose required entries were already dispatched to the applier.
    ///
    /// While `awaits_restore` is set, the membership from the leader's snapshot is already active, but the
    /// state machine is not restored yet. An export would be inconsistent, so it also waits for the restore.
    pub(crate) fn dispatch(&mut self, dispatch: &mut Dispatch, raw: &RawNode, awaits_restore: bool) {
        let last = dispatch.last;
        while let Some(stage) = self.stages.first_entry()
            && *stage.key() <= Stage::At(last.index)
        {
            for waiting in stage.remove() {
                if awaits_restore && matches!(waiting.read.kind, ReadKind::Export(_)) {
                    self.stages.entry(Stage::At(last.index.next())).or_default().push(waiting);
                    continue;
                }
                let Read { kind, waiter, .. } = waiting.read;
                self.waiting -= 1;
                self.dispatched += 1;
                dispatch.jobs.push(match kind {
                    ReadKind::Query(query) => ApplyJob::Answer(query, waiter),
                    ReadKind::UrgentQuery(query) => ApplyJob::AnswerFirst(query, waiter),
                    ReadKind::Export(budget) => ApplyJob::Export {
                        last,
                        membership: Box::new(raw.membership().clone()),
                        budget,
                        waiter,
                    },
                });
            }
        }
    }

    /// Rejects the reads whose deadline has passed, or that nobody waits for. Unless the applier is stuck, a
    /// read's deadline is extended while the committed entries that it needs are being applied, because a retry
    /// would have to wait for just as many entries.
    pub(super) fn on_tick(&mut self, raw: &RawNode, dispatch: &Dispatch, context: &Context) {
        let now = context.now();
        let is_stuck = dispatch.has_timed_out(raw.role(), context);
        let leader = raw.leader();
        let committed = Stage::At(raw.hard_state().commit);
        self.stages.retain(|stage, reads| {
            // A read that awaits its index may also be waiting for the applier, because the core releases a
            // read index only together with the entries up to that index.
            let awaits_entries = matches!(stage, Stage::AwaitsIndex(_)) || *stage <= committed;
            if awaits_entries && dispatch.applied < dispatch.last.index {
                for waiting in reads.iter_mut() {
                    waiting.deadline = waiting.deadline.saturating_add(1);
                }
            }
            let is_over =
                |it: &mut WaitingRead| it.deadline < now || is_stuck || it.read.waiter.is_abandoned();
            for waiting in reads.extract_if(.., is_over) {
                self.waiting -= 1;
                waiting.read.waiter.fail(Outcome::rejected(RejectionReason::ReadTimeout, leader));
            }
            let needs_leader = matches!(stage, Stage::NeedsIndex { .. }) && leader.is_none();
            if needs_leader && context.options.leader_timeout.is_some() {
                let timeout = context.leader_timeout();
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
            "`waiting` must count the reads in all stages"
        );
        self.ask_again();
    }
}
