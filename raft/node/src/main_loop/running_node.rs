//! A node as its main loop holds it: the driver, and its connections to the transport and to the other
//! threads.

use std::{
    collections::{BTreeSet, VecDeque},
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use slog::{debug, error, info};

use crate::{
    applier::{ApplyJob, pool::ApplyTask},
    clock::{Clock, Ticker},
    consensus::StateRole,
    driver::Driver,
    env::Instant,
    error::{Component, StopReason},
    health::event,
    main_loop::{
        commit_notices::CommitNotices,
        event::{Control, Event, NodeKey, Request},
        shared::Shared,
    },
    metrics::node::NodeMetrics,
    quiesce::node::Quiescence,
    request::outcome::{Outcome, RefusalReason, UnknownReason},
    snapshotter::SnapshotMade,
    transport::Transport,
    util::{blocking_pool::BlockingPool, latch::LatchGuard},
    writer::{AnyWriter, WriteJob, WriteReport, thread::WriteTask},
};

pub(crate) struct RunningNode {
    pub(crate) driver: Driver,
    pub(crate) shared: Arc<Shared>,
    pub(crate) transport: Box<dyn Transport>,
    pub(crate) writer: WriteMode,
    pub(crate) applier: Arc<ApplyTask>,
    pub(crate) snapshots: SnapshotThreads,
    pub(crate) notices: CommitNotices,
    pub(crate) quiescence: Quiescence,
    pub(crate) ticker: Ticker,
    /// The time with which the node is in the timers of its loop.
    pub(crate) timer: Option<Duration>,
    /// Whether the transport has messages that it has not been told to send.
    pub(crate) is_flush_due: bool,
    /// This is dropped last, because a caller that waits for it may open the storage again.
    pub(crate) _alive: LatchGuard,
}

/// The tasks that the loop must schedule, because their queues have got jobs.
#[derive(Default)]
pub(crate) struct Tasks {
    pub(crate) writes: Vec<Arc<WriteTask>>,
    pub(crate) applies: Vec<Arc<ApplyTask>>,
}

/// Where the writes of a node are executed.
pub(crate) enum WriteMode {
    Thread(Arc<WriteTask>),
    /// The storage does [not wait for a device](crate::consensus::StorageWriter::waits_for_device), so waking
    /// a thread would take longer than the write.
    Inline(Box<dyn AnyWriter>),
}

/// The threads that write snapshots, and the latest snapshot that they were given.
pub(crate) struct SnapshotThreads {
    pub(crate) pool: Arc<BlockingPool>,
    /// The number of its task, and the flag that cancels it after it has begun.
    pub(crate) latest: Option<(u64, Arc<AtomicBool>)>,
    /// Each task holds a reference, so that the owner of the node can wait for it.
    pub(crate) alive: Arc<LatchGuard>,
}

impl WriteMode {
    /// Passes on `jobs`. Returns their report if they were executed at once.
    pub(crate) fn write(
        &mut self,
        jobs: &mut Vec<WriteJob>,
        tasks: &mut Tasks,
        metrics: &NodeMetrics,
    ) -> Result<Option<WriteReport>, StopReason> {
        match self {
            Self::Thread(task) => {
                if task.queue.push(jobs) {
                    tasks.writes.push(Arc::clone(task));
                }
            }
            Self::Inline(_) if jobs.is_empty() => {}
            Self::Inline(writer) => {
                let begin = Instant::now();
                writer.stage(mem::take(jobs));
                let report = writer.sync()?;
                if report.syncs > 0 {
                    metrics.writes.record(begin.elapsed(), report.entries);
                }
                return Ok(Some(report));
            }
        }
        Ok(None)
    }
}

impl RunningNode {
    pub(crate) fn on_request(&mut self, request: Request, clock: &impl Clock) {
        self.shared.requests.release(request.calls());
        if !matches!(request, Request::Propose(_) | Request::ProposeEach(_) | Request::Read(_)) {
            // This request takes effect at once, and must not overtake the commands that came before it.
            if let Some(log_clock) = &mut self.driver.log_clock {
                log_clock.advance(clock.now());
            }
            self.driver.propose();
        }
        let Driver { raw, context, proposals, reads, membership, transfers, dispatch, snapshots, .. } =
            &mut self.driver;
        if transfers.is_stopping() {
            // The node waits for the requests that it has accepted, and that must end under a steady load
            // too.
            return self.shared.refuse(request, RefusalReason::Stopped);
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

    pub(crate) fn on_control(&mut self, control: Control) {
        let Driver {
            raw,
            context,
            snapshots,
            writes,
            dispatch,
            transfers,
            contacts,
            log_clock,
            storage_reads,
            ..
        } = &mut self.driver;
        match control {
            Control::Campaign => {
                if let Err(error) = raw.campaign() {
                    debug!(context.logger(), "{error} -> do not stand for election");
                }
            }
            Control::SnapshotMade(made) => snapshots.on_made(*made, raw, (writes, dispatch), context),
            Control::Fetched(first, entries) => {
                if let Some(fetcher) = storage_reads.fetcher.get() {
                    fetcher.on_fetched(first, entries);
                }
                raw.on_entries_fetched();
            }
            Control::CompactionNeeded => snapshots.compaction.force_snapshot(),
            Control::DiscardLog(last, completion) => {
                snapshots.compaction.discard_through(last);
                snapshots.requests.push((last, completion));
            }
            Control::Quiesce(signal) => self.quiescence.on_signal(signal),
            Control::TransferAndStop => {
                if let Some(clock) = log_clock {
                    clock.before_hand_over(raw);
                }
                transfers.begin_stop(raw, contacts, context);
            }
        }
    }

    /// Ends the requests that the applier has, whenever it has made no progress for another request timeout.
    pub(crate) fn expire_stalled_requests(&mut self) {
        let Driver { raw, context, dispatch, proposals, reads, snapshots, .. } = &mut self.driver;
        if !dispatch.has_timed_out(raw.role(), context) {
            return;
        }
        snapshots.refuse_requests();
        let waiters = self.applier.take_waiters();
        for (_, waiter) in waiters.commands {
            proposals.dispatched -= waiter.count();
            waiter.fail(Outcome::Unknown(UnknownReason::Undecided));
        }
        for (_, waiter) in waiters.queries {
            reads.dispatched -= 1;
            waiter.fail(Outcome::refused(RefusalReason::ReadTimeout, raw.leader()));
        }
    }

    /// Passes the outbox to the transport, which may keep the messages until [`flush`](Self::flush).
    pub(crate) fn send(&mut self) -> Result<(), StopReason> {
        if self.driver.outbox.is_empty() {
            return Ok(());
        }
        self.is_flush_due = true;
        call_transport(|| self.transport.enqueue(&mut self.driver.outbox))?;
        self.driver.outbox.clear();
        Ok(())
    }

    pub(crate) fn flush(&mut self) -> Result<(), StopReason> {
        if mem::take(&mut self.is_flush_due) { call_transport(|| self.transport.flush()) } else { Ok(()) }
    }

    /// Wakes the node up or lets it quiesce, if necessary. Returns whether that has changed.
    pub(crate) fn update_quiescence(&mut self, is_tick: bool, now: Duration) -> bool {
        // A leadership guard needs heartbeats.
        let keeps_guard = self.shared.wants_guard() && self.driver.raw.role() == StateRole::Leader;
        let has_toggled = self.quiescence.update(
            &mut self.driver,
            is_tick,
            now,
            keeps_guard || self.notices.due().is_some(),
        );
        if has_toggled {
            self.ticker = Ticker::new(self.driver.context.options.tick, now);
            // A server may have thousands of quiesced nodes, which should not keep the room of their largest
            // batch.
            self.driver.shrink_to_fit();
            self.applier.queue.with_jobs(VecDeque::shrink_to_fit);
            if let WriteMode::Thread(task) = &self.writer {
                task.queue.with_jobs(VecDeque::shrink_to_fit);
            }
        }
        has_toggled
    }

    /// Has another thread write the next snapshot, if there is one. The previous one has ended.
    pub(crate) fn begin_snapshot_task(&mut self) {
        let Some(task) = self.driver.snapshots.task.take() else { return };
        let to_loop = self.shared.to_loop.clone();
        let alive = Arc::clone(&self.snapshots.alive);
        let is_cancelled = Arc::new(AtomicBool::new(false));
        let own = Arc::clone(&is_cancelled);
        let write = move || {
            match task.run(own) {
                Ok(made) => to_loop.control(Control::SnapshotMade(Box::new(made))),
                Err(reason) => to_loop.send(Event::Stop(reason)),
            }
            drop(alive);
        };
        match self.snapshots.pool.run(Box::new(write)) {
            Ok(number) => self.snapshots.latest = Some((number, is_cancelled)),
            Err(error) => {
                let made = SnapshotMade { result: Err(error.to_string()), is_copy: false };
                self.shared.to_loop.control(Control::SnapshotMade(Box::new(made)));
            }
        }
    }

    /// Records in `timers` when the node must run again even if nothing arrives.
    pub(crate) fn update_timer(&mut self, timers: &mut BTreeSet<(Duration, NodeKey)>) {
        let tick = (!self.quiescence.is_quiesced()).then(|| self.ticker.next());
        let next = tick.into_iter().chain(self.notices.due()).min();
        let key = self.shared.to_loop.node;
        if next != self.timer {
            if let Some(before) = mem::replace(&mut self.timer, next) {
                timers.remove(&(before, key));
            }
            timers.extend(next.map(|next| (next, key)));
        }
    }

    /// Warns if an iteration of the loop took more than half an election timeout. A heartbeat that is less
    /// late does no harm. Without a leader, nobody waits for heartbeats.
    pub(crate) fn warn_if_slow(&self, took: Duration) {
        let context = &self.driver.context;
        let took = took.as_millis();
        let timeout = context.options.tick.as_millis() * u128::from(context.election_ticks);
        if took > timeout / 2 {
            event!(
                context.conditions,
                "slow_loop",
                "one iteration of the main loop took {took} ms, and the election timeout is {timeout} ms, so other nodes may \
                 elect another leader: check whether this machine is overloaded, and whether the transport or the storage blocks"
            );
        }
    }

    /// Stops the node. The writer still executes its jobs. The applier gets one more time slice, except after
    /// a failure.
    pub(crate) fn close(&mut self, reason: StopReason, tasks: &mut Tasks) {
        let logger = self.driver.context.logger();
        let has_failed = !matches!(reason, StopReason::Requested | StopReason::Removed);
        if matches!(reason, StopReason::Requested) {
            info!(logger, "{reason}");
            self.driver.outbox.extend(mem::take(&mut self.notices).into_held());
            // If the transport panics now, there is nothing left to do about it.
            let _sent = self.send().and_then(|()| self.flush());
            self.driver.writes.sync_commit_index();
            let _queued = self.writer.write(&mut self.driver.writes.jobs, tasks, &self.shared.metrics);
        } else {
            error!(logger, "this node cannot continue, and has {reason}");
        }
        self.driver.guards.end();
        self.driver.context.conditions.forget();
        // Publish the reason first, so that a client that learns of the stop can ask for it.
        self.shared.record_stopped(reason);
        if let Some((number, is_cancelled)) = &self.snapshots.latest {
            is_cancelled.store(true, Ordering::Relaxed);
            self.snapshots.pool.cancel(*number);
        }
        if has_failed {
            // Perhaps nobody waits for the end of this node, so nobody would notice if its state machine
            // hangs.
            self.applier.give_up();
        }
        self.shared.activity.is_stopping.store(true, Ordering::Relaxed);
        if self.applier.queue.push(&mut vec![ApplyJob::Stop]) | self.applier.queue.close() {
            tasks.applies.push(Arc::clone(&self.applier));
        }
        if let WriteMode::Thread(task) = &self.writer
            && task.queue.close()
        {
            tasks.writes.push(Arc::clone(task));
        }
    }
}

/// Catches a panic of the transport, so that the reason for stopping names it and not the library.
fn call_transport(call: impl FnOnce()) -> Result<(), StopReason> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| StopReason::panicked(Component::Transport, &*panic))
}
