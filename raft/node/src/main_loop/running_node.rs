//! The main loop's view of a node: the driver plus its links to the transport and the worker threads.

use std::{
    collections::{BTreeSet, VecDeque},
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use slog::{error, info};

use crate::{
    applier::{ApplyJob, pool::ApplyTask},
    clock::{Clock, Ticker},
    consensus::{Envelope, StateRole},
    driver::Driver,
    env::Instant,
    error::{Component, StopReason},
    main_loop::{
        commit_notices::CommitNotices,
        event::{Control, NodeKey, Request, TransportReport},
        shared::Shared,
    },
    quiesce::node::Quiescence,
    request::outcome::{Outcome, RejectionReason, UnknownReason},
    snapshotter::Snapshotter,
    status::NodeStatus,
    transport::Transport,
    util::latch::LatchGuard,
    writer::{AnyWriter, thread::WriteTask},
};

pub(crate) struct RunningNode {
    pub(crate) driver: Driver,
    pub(crate) shared: Arc<Shared>,
    pub(crate) transport: Box<dyn Transport>,
    pub(crate) writer: WriteMode,
    pub(crate) applier: Arc<ApplyTask>,
    pub(crate) snapshotter: Snapshotter,
    pub(crate) notices: CommitNotices,
    pub(crate) quiescence: Quiescence,
    pub(crate) ticker: Ticker,
    /// The deadline under which the node is registered in its loop's timers.
    pub(crate) timer: Option<Duration>,
    /// Whether the transport has unflushed messages.
    pub(crate) is_flush_due: bool,
    /// Dropped last, because a caller waiting on this guard may reopen the storage.
    pub(crate) _alive: LatchGuard,
}

/// Tasks that the loop must schedule because their queues received jobs.
#[derive(Default)]
pub(crate) struct Tasks {
    pub(crate) writes: Vec<Arc<WriteTask>>,
    pub(crate) applies: Vec<Arc<ApplyTask>>,
}

/// Where a node's writes are executed.
pub(crate) enum WriteMode {
    Thread(Arc<WriteTask>),
    /// The storage [does not block on I/O](crate::consensus::StorageWriter::may_block), so waking a
    /// thread would take longer than the write itself.
    Inline(Box<dyn AnyWriter>),
}

impl RunningNode {
    /// Takes note of a message from a peer, before the driver steps it.
    pub(super) fn on_message(&mut self, envelope: &Envelope) {
        self.shared.messages.release(1);
        self.quiescence.on_message(envelope, &self.driver.raw);
        self.notices.on_message(envelope, self.driver.raw.hard_state().commit);
    }

    /// Asks the transport about the voters that this node is [waiting for](crate::driver::awaited_voters).
    pub(super) fn update_awaited_voters(&mut self) -> Result<(), StopReason> {
        let awaited = &mut self.driver.context.awaited_voters;
        if !awaited.is_waiting() {
            return Ok(());
        }
        call_transport(|| awaited.update(&*self.transport))?;
        if awaited.is_campaign_deferred {
            self.driver.campaign();
        }
        Ok(())
    }

    pub(super) fn on_transport_report(&mut self, report: TransportReport) {
        self.shared.messages.release(1);
        match report {
            TransportReport::Unreachable(node) => self.driver.raw.report_unreachable(node),
            TransportReport::Down(server) => self.driver.report_down(self.transport.group(), server),
            TransportReport::Snapshot(node, status) => self.driver.raw.report_snapshot(node, status),
        }
    }

    /// Admits a client request. Commands and queries are queued in the driver until later in the iteration.
    pub(super) fn on_request(&mut self, request: Request, clock: &impl Clock) {
        self.shared.requests.release(request.calls());
        if !matches!(request, Request::Propose(_) | Request::ProposeEach(_) | Request::Read(_)) {
            // This request takes effect immediately, so propose the queued commands first, or it would
            // overtake them.
            self.driver.advance_log_clock(clock.now());
            self.driver.propose();
        }
        let Driver { raw, context, proposals, reads, membership, transfers, dispatch, snapshots, .. } =
            &mut self.driver;
        let is_command = matches!(request, Request::Propose(_) | Request::ProposeEach(_));
        if is_command && transfers.is_transferring_before_stop() {
            // Reject with a reason that makes the client wait for the next leader. On `Stopped`, the client
            // would retry on a follower, which would forward the command back here and might not learn the
            // outcome until the next leader commits.
            return self.shared.reject(request, RejectionReason::TransferringLeadership);
        }
        if transfers.is_stopping() {
            // Reject new requests, so that draining the accepted ones finishes even under steady load.
            return self.shared.reject(request, RejectionReason::Stopped);
        }
        self.quiescence.on_request();
        match request {
            Request::Propose(proposal) => proposals.admit(proposal, raw, context),
            Request::ProposeEach(proposal) => proposals.admit_each(proposal, raw, context),
            Request::Read(read) => reads.admit(read, raw.leader(), context),
            Request::ChangeMembership(change) => {
                membership.propose(*change, raw, dispatch.last.index, context);
            }
            Request::TransferLeader(to, completion) => transfers.request(to, completion, raw, context),
            Request::Snapshot(completion) => snapshots.requests.push((dispatch.last.index, completion)),
            Request::Pause(time, completion) => proposals.pause(time, completion, raw, context),
        }
    }

    pub(super) fn on_control(&mut self, control: Control) {
        let driver = &mut self.driver;
        match control {
            Control::Campaign => driver.campaign(),
            Control::SnapshotMade(made) => driver.on_snapshot_made(*made),
            Control::Fetched(report) => driver.on_fetched(report),
            Control::Synced => driver.dispatch.on_synced(),
            Control::CompactionNeeded => driver.snapshots.compaction.force_snapshot(),
            Control::DiscardLog(last, completion) => {
                driver.snapshots.compaction.discard_through(last);
                driver.snapshots.requests.push((last, completion));
            }
            Control::PublishStatus => driver.has_new_status = true,
            Control::Quiesce(signal) => self.quiescence.on_signal(signal),
            Control::TransferAndStop => driver.begin_stop(),
        }
    }

    /// Returns whether a tick is due. If so, the caller must process it.
    pub(super) fn take_due_tick(&mut self, now: Duration) -> bool {
        if self.ticker.has_missed_tick(now) {
            // More time has passed than the ticks have counted, so the lease is unsafe: a leader that was
            // suspended may have been replaced.
            self.driver.raw.expire_lease();
        }
        !self.quiescence.is_quiesced() && self.ticker.take_due(now)
    }

    /// If the application uses leadership guards, makes the next tick's heartbeats confirm this node's
    /// leadership.
    pub(super) fn renew_leadership_guard(&mut self, now: Duration) {
        if self.shared.wants_guard() {
            self.driver.guards.renew(&mut self.driver.raw, self.driver.context.now(), now);
        }
    }

    /// Passes the driver's jobs to the writer thread, or executes them inline.
    pub(super) fn schedule_writes(&mut self, tasks: &mut Tasks) -> Result<(), StopReason> {
        let jobs = &mut self.driver.writes.jobs;
        if jobs.is_empty() {
            return Ok(());
        }
        match &mut self.writer {
            WriteMode::Thread(task) => {
                if task.queue.push(jobs) {
                    tasks.writes.push(Arc::clone(task));
                }
            }
            WriteMode::Inline(writer) => {
                let begin = Instant::now();
                writer.stage(mem::take(jobs));
                let report = writer.sync()?;
                if report.syncs > 0 {
                    self.shared.metrics.writes.record(begin.elapsed(), report.entries);
                }
                self.driver.on_written(report);
            }
        }
        Ok(())
    }

    /// Passes the driver's jobs to the applier. On a tick, also checks that the applier is making progress.
    pub(super) fn schedule_applies(&mut self, is_tick: bool, tasks: &mut Tasks) {
        // A quiesced node has no next tick at which it would find a report.
        self.shared.report_wakeup.set_awaited(self.driver.awaits_applier() || self.quiescence.is_quiesced());
        if self.applier.queue.push(&mut self.driver.dispatch.jobs) {
            tasks.applies.push(Arc::clone(&self.applier));
        }
        if is_tick {
            self.expire_stalled_requests();
        }
    }

    /// Fails the requests dispatched to the applier each time it stalls for a full request timeout.
    fn expire_stalled_requests(&mut self) {
        let Driver { raw, context, dispatch, proposals, reads, snapshots, .. } = &mut self.driver;
        if dispatch.has_sync_timed_out(raw.role(), context) {
            snapshots.reject_requests();
        }
        if !dispatch.has_timed_out(raw.role(), context) {
            return;
        }
        let waiters = self.applier.take_waiters();
        for (_, waiter) in waiters.commands {
            proposals.dispatched -= waiter.count();
            waiter.fail(Outcome::Unknown(UnknownReason::Undecided));
        }
        for (_, waiter) in waiters.queries {
            reads.dispatched -= 1;
            waiter.fail(Outcome::rejected(RejectionReason::ReadTimeout, raw.leader()));
        }
    }

    /// Sends the driver's messages, except for commit notices that can wait. The transport may keep the messages until they are
    /// [flushed](Self::flush_messages).
    pub(super) fn send_messages(&mut self, now: Duration) -> Result<(), StopReason> {
        self.notices.filter(&mut self.driver.outbox, now);
        self.enqueue_outbox()
    }

    fn enqueue_outbox(&mut self) -> Result<(), StopReason> {
        if self.driver.outbox.is_empty() {
            return Ok(());
        }
        self.is_flush_due = true;
        call_transport(|| self.transport.enqueue(&mut self.driver.outbox))?;
        self.driver.outbox.clear();
        Ok(())
    }

    pub(super) fn flush_messages(&mut self) -> Result<(), StopReason> {
        if !self.is_flush_due {
            return Ok(());
        }
        self.is_flush_due = false;
        call_transport(|| self.transport.flush())
    }

    /// Wakes the node up or lets it quiesce, if necessary. Quiescing may create a sync job, so the applier's jobs must be
    /// scheduled afterwards.
    pub(super) fn update_quiescence(&mut self, is_tick: bool, now: Duration) {
        // A leadership guard needs heartbeats.
        let keeps_guard = self.shared.wants_guard() && self.driver.raw.role() == StateRole::Leader;
        let is_needed = keeps_guard || self.notices.due().is_some();
        let has_toggled = self.quiescence.update(&mut self.driver, is_tick, now, is_needed);
        if has_toggled {
            self.driver.has_new_status = true;
            self.ticker = Ticker::new(self.driver.context.options.tick, now);
            // A server may have thousands of quiesced nodes, so release buffers sized for their largest
            // batch.
            self.driver.shrink_to_fit();
            self.notices.held.shrink_to_fit();
            self.applier.queue.with_jobs(VecDeque::shrink_to_fit);
            if let WriteMode::Thread(task) = &self.writer {
                task.queue.with_jobs(VecDeque::shrink_to_fit);
            }
        }
    }

    /// Starts writing a snapshot if the applier has begun one, and reports to the node's clients. Fails once a graceful
    /// shutdown is complete.
    pub(super) fn end_iteration(&mut self, is_tick: bool) -> Result<(), StopReason> {
        if let Some(task) = self.driver.snapshots.task.take() {
            self.snapshotter.begin(*task);
        }
        // Publish first, because a client may plan its next membership change from the status.
        self.publish_status(is_tick);
        self.driver.complete_membership_changes();
        if self.driver.may_stop() { Err(StopReason::Requested) } else { Ok(()) }
    }

    /// Publishes the status on every tick and after significant changes.
    fn publish_status(&mut self, is_tick: bool) {
        if is_tick {
            self.driver.context.check_overload(self.shared.rejected_count());
        }
        if is_tick || self.driver.has_new_status {
            self.driver.has_new_status = false;
            let is_quiesced = self.quiescence.is_quiesced();
            self.shared.publish(NodeStatus { is_quiesced, ..self.driver.status() });
        }
    }

    /// Records in `timers` when the node must run again even if nothing arrives.
    pub(super) fn update_timer(&mut self, timers: &mut BTreeSet<(Duration, NodeKey)>) {
        let tick = if self.quiescence.is_quiesced() { None } else { Some(self.ticker.next()) };
        let next = [tick, self.notices.due(), self.driver.deadline()].into_iter().flatten().min();
        if next == self.timer {
            return;
        }
        let key = self.shared.to_loop.node;
        if let Some(before) = self.timer {
            timers.remove(&(before, key));
        }
        if let Some(next) = next {
            timers.insert((next, key));
        }
        self.timer = next;
    }

    /// Stops the node. The writer still executes its jobs. The applier gets one more time slice, except after
    /// a failure.
    pub(super) fn close(&mut self, reason: StopReason, tasks: &mut Tasks) {
        let logger = self.driver.context.logger();
        let has_failed = !matches!(reason, StopReason::Requested | StopReason::Removed);
        if matches!(reason, StopReason::Requested) {
            info!(logger, "{reason}");
            self.driver.outbox.extend(mem::take(&mut self.notices).held);
            // If the transport panics now, there is nothing left to do about it.
            let _sent = self.enqueue_outbox().and_then(|()| self.flush_messages());
            self.driver.writes.sync_commit_index();
            let _queued = self.schedule_writes(tasks);
        } else {
            error!(logger, "this node cannot continue and has {reason}");
        }
        self.driver.guards.end();
        self.driver.context.conditions.forget();
        // Publish the reason first, so that a client whose request fails with `Stopped` can look the reason
        // up.
        self.shared.record_stopped(reason);
        self.snapshotter.cancel();
        if has_failed {
            // Fail pending requests now. The owner may never join this node, so a hung state machine would go
            // unnoticed.
            self.applier.give_up();
        }
        self.shared.activity.is_stopping.store(true, Ordering::Relaxed);
        let was_idle = self.applier.queue.push(&mut vec![ApplyJob::Stop]);
        let is_idle = self.applier.queue.close();
        if was_idle || is_idle {
            tasks.applies.push(Arc::clone(&self.applier));
        }
        if let WriteMode::Thread(task) = &self.writer
            && task.queue.close()
        {
            tasks.writes.push(Arc::clone(task));
        }
    }
}

/// Catches a transport panic, so that the stop reason names the transport rather than the library.
fn call_transport(call: impl FnOnce()) -> Result<(), StopReason> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| StopReason::panicked(Component::Transport, &*panic))
}
