//! A node on a host: its driver, its timers, and its links to the transport and the worker threads.

use std::{
    collections::{BTreeSet, VecDeque},
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use slog::{error, info};

use super::{
    event::NodeKey,
    quiesce::{QuiesceSignal, node::Quiescence},
    shared::Shared,
};
use crate::{
    applier::{ApplyJob, pool::ApplyTask},
    clock::Ticker,
    consensus::{Envelope, StateRole},
    driver::{
        Driver,
        inputs::{Request, TransportReport},
    },
    env::Instant,
    error::{Component, StopReason},
    snapshotter::Snapshotter,
    status::NodeStatus,
    transport::Transport,
    util::latch::LatchGuard,
    writer::{AnyWriter, WriteReport, thread::WriteTask},
};

pub(crate) struct RunningNode {
    pub(crate) driver: Driver,
    pub(crate) shared: Arc<Shared>,
    pub(crate) transport: Box<dyn Transport>,
    pub(crate) writer: WriteMode,
    pub(crate) applier: Arc<ApplyTask>,
    pub(crate) snapshotter: Snapshotter,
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
    /// Takes note of a message from a peer, before it is stepped.
    pub(crate) fn on_message(&mut self, envelope: &Envelope) -> Result<(), StopReason> {
        self.shared.messages.release(1);
        self.quiescence.on_message(envelope, &self.driver.raw);
        self.ask_about_awaited_voters()
    }

    fn ask_about_awaited_voters(&mut self) -> Result<(), StopReason> {
        if self.driver.is_participating() {
            return Ok(());
        }
        let mut voters = self.driver.awaited_voters().to_vec();
        call_transport(|| voters.retain(|voter| self.transport.is_known_to(*voter)))?;
        self.driver.on_known_to(&voters);
        Ok(())
    }

    pub(crate) fn on_transport_report(&mut self, report: TransportReport) {
        self.shared.messages.release(1);
        self.driver.on_transport_report(report, self.transport.group());
    }

    pub(crate) fn on_signal(&mut self, signal: QuiesceSignal) {
        self.quiescence.on_signal(signal);
    }

    pub(crate) fn admit(&mut self, request: Request) {
        self.shared.requests.release(request.calls());
        if let Some(reason) = self.driver.rejection_of(&request) {
            return self.shared.reject(request, reason);
        }
        self.quiescence.on_request();
        self.driver.admit(request);
    }

    /// Handles the timers that are due. Returns whether a tick is among them, which the caller must process.
    pub(crate) fn check_timers(&mut self, now: Duration) -> Result<bool, StopReason> {
        self.driver.check_deadline(now);
        self.ask_about_awaited_voters()?;
        if self.ticker.has_missed_tick(now) {
            // More time has passed than the ticks have counted, so the lease is unsafe: a leader that was
            // suspended may have been replaced.
            self.driver.raw.expire_lease();
        }
        let is_tick = !self.quiescence.is_quiesced() && self.ticker.take_due(now);
        if is_tick && self.shared.wants_guard() {
            self.driver.renew_guard(now);
        }
        Ok(is_tick)
    }

    /// Passes the driver's write jobs to the writer thread. If the storage does not block, executes them instead, and
    /// returns the report.
    pub(crate) fn persist(&mut self, tasks: &mut Tasks) -> Result<Option<WriteReport>, StopReason> {
        let jobs = self.driver.write_jobs();
        if jobs.is_empty() {
            return Ok(None);
        }
        match &mut self.writer {
            WriteMode::Thread(task) => {
                if task.queue.push(jobs) {
                    tasks.writes.push(Arc::clone(task));
                }
                Ok(None)
            }
            WriteMode::Inline(writer) => {
                let begin = Instant::now();
                writer.stage(mem::take(jobs));
                let report = writer.sync()?;
                if report.syncs > 0 {
                    self.shared.metrics.writes.record(begin.elapsed(), report.entries);
                }
                Ok(Some(report))
            }
        }
    }

    /// Passes the driver's messages to the transport, which may keep them until they are [flushed](Self::flush_messages).
    pub(crate) fn send(&mut self, now: Duration) -> Result<(), StopReason> {
        let messages = self.driver.messages(now);
        if messages.is_empty() {
            return Ok(());
        }
        self.is_flush_due = true;
        call_transport(|| self.transport.enqueue(messages))?;
        messages.clear();
        Ok(())
    }

    pub(super) fn flush_messages(&mut self) -> Result<(), StopReason> {
        if !self.is_flush_due {
            return Ok(());
        }
        self.is_flush_due = false;
        call_transport(|| self.transport.flush())
    }

    /// Passes the driver's apply jobs to the applier.
    pub(crate) fn apply(&mut self, tasks: &mut Tasks) {
        // A quiesced node has no next tick at which it would find a report.
        self.shared.report_wakeup.set_awaited(self.driver.awaits_applier() || self.quiescence.is_quiesced());
        if self.applier.queue.push(self.driver.apply_jobs()) {
            tasks.applies.push(Arc::clone(&self.applier));
        }
    }

    /// Lets the node quiesce or wake up, starts writing a snapshot if the applier has begun one, and reports to the node's
    /// clients.
    pub(crate) fn end_turn(&mut self, is_tick: bool, now: Duration, tasks: &mut Tasks) {
        self.update_quiescence(is_tick, now, tasks);
        if is_tick {
            self.driver.expire_stalled_requests(|| self.applier.take_waiters());
            self.driver.check_overload(self.shared.rejected_count());
        }
        if let Some(task) = self.driver.take_snapshot_task() {
            self.snapshotter.begin(task);
        }
        let is_quiesced = self.quiescence.is_quiesced();
        self.driver.end_turn(is_tick, |status| self.shared.publish(NodeStatus { is_quiesced, ..status }));
    }

    fn update_quiescence(&mut self, is_tick: bool, now: Duration, tasks: &mut Tasks) {
        // A leadership guard needs heartbeats.
        let keeps_guard = self.shared.wants_guard() && self.driver.raw.role() == StateRole::Leader;
        let has_toggled = self.quiescence.update(&mut self.driver, is_tick, now, keeps_guard);
        if has_toggled || !self.driver.apply_jobs().is_empty() {
            // Quiescing may create a sync job, and changes whether the applier's reports wake the loop.
            self.apply(tasks);
        }
        if has_toggled {
            self.ticker = Ticker::new(self.shared.tick, now);
            self.driver.on_quiescence_toggled();
            self.applier.queue.with_jobs(VecDeque::shrink_to_fit);
            if let WriteMode::Thread(task) = &self.writer {
                task.queue.with_jobs(VecDeque::shrink_to_fit);
            }
        }
    }

    /// Records in `timers` when the node must run again even if nothing arrives.
    pub(super) fn update_timer(&mut self, timers: &mut BTreeSet<(Duration, NodeKey)>) {
        let tick = if self.quiescence.is_quiesced() { None } else { Some(self.ticker.next()) };
        let next = [tick, self.driver.next_timer()].into_iter().flatten().min();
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
        let logger = self.driver.conditions().logger();
        let has_failed = !matches!(reason, StopReason::Requested | StopReason::Removed);
        if matches!(reason, StopReason::Requested) {
            info!(logger, "{reason}");
            // No message may wait for a later time. If the transport panics now, there is nothing left to do about it.
            let _sent = self.send(Duration::MAX).and_then(|()| self.flush_messages());
            self.driver.sync_commit_index();
            if let Ok(Some(report)) = self.persist(tasks) {
                self.driver.on_written(report);
            }
        } else {
            error!(logger, "this node cannot continue and has {reason}");
        }
        self.driver.close();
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
