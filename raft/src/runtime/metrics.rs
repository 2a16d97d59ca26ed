//! The measurements of a running node: durations, sizes, and the outcomes of requests.

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    clock::{Clock, SystemClock},
    driver::{
        applier::AnyApplier,
        call_times::TimedCall,
        jobs::{ApplyJob, ApplyReport, WriteJob, WriteReport},
        writer::Writer,
    },
    error::StopReason,
    request::metrics::RequestMetrics,
};
use crate::{
    consensus::StorageWriter,
    metrics::{Durations, Histogram, Page},
};

/// All measurements of a node. Several threads update them at the same time, with atomic operations only.
pub(crate) struct NodeMetrics {
    pub(super) commands: Arc<RequestMetrics>,
    pub(super) queries: Arc<RequestMetrics>,
    turn: Histogram,
    write: Histogram,
    write_entries: Histogram,
    apply: Histogram,
    apply_entries: Histogram,
}

/// Totals of a server since it was started, for all its groups together. To get rates, compare the totals of two
/// moments.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Totals {
    /// Commands that were applied and answered here. A follower counts the commands of its own clients. So the sum over
    /// all servers is the total of the cluster.
    pub commands: u64,
    /// Queries that were answered.
    pub queries: u64,
    /// The durations of commands, from the proposal on this server to the answer.
    pub command_times: Durations,
}

impl NodeMetrics {
    pub(super) fn new() -> Self {
        Self {
            commands: Arc::new(RequestMetrics::new()),
            queries: Arc::new(RequestMetrics::new()),
            turn: Histogram::of_durations(),
            write: Histogram::of_durations(),
            write_entries: Histogram::of_counts(),
            apply: Histogram::of_durations(),
            apply_entries: Histogram::of_counts(),
        }
    }

    /// Records one turn of the loop, without the time for which it waited.
    pub(super) fn on_turn(&self, took: Duration) {
        self.turn.observe_duration(took);
    }

    /// Has the writer execute `jobs`, and measures it.
    pub(super) fn write<W: StorageWriter>(
        &self,
        writer: &mut Writer<W>,
        jobs: impl IntoIterator<Item = WriteJob>,
    ) -> Result<WriteReport, StopReason> {
        let clock = SystemClock::new();
        // If this fails, `sync` below returns the error.
        let _told_later = writer.stage(jobs);
        self.sync(writer, &clock)
    }

    /// Has the writer make all staged jobs durable, and measures the time since `clock` was started.
    pub(super) fn sync<W: StorageWriter>(
        &self,
        writer: &mut Writer<W>,
        clock: &SystemClock,
    ) -> Result<WriteReport, StopReason> {
        let mut report = writer.sync()?;
        // Without a sync, nothing was written to the device, so there is nothing to measure.
        if report.syncs > 0 {
            let took = clock.now();
            report.took = took;
            self.write.observe_duration(took);
            self.write_entries.observe_count(report.entries);
        }
        Ok(report)
    }

    /// Has the applier execute `jobs` for one time slice, and measures it.
    pub(super) fn apply(
        &self,
        applier: &mut dyn AnyApplier,
        jobs: impl IntoIterator<Item = ApplyJob>,
        slice: Duration,
    ) -> Result<ApplyReport, StopReason> {
        let clock = SystemClock::new();
        let mut report = applier.run(&mut jobs.into_iter(), slice)?;
        // Jobs that only contain queries do not count as a batch.
        if report.batches > 0 {
            let took = clock.now();
            report.times.add(TimedCall::Apply, took.saturating_sub(report.times.sum()));
            self.apply.observe_duration(took);
            self.apply_entries.observe_count(report.entries);
        }
        Ok(report)
    }

    /// Returns the totals so far.
    pub(super) fn totals(&self) -> Totals {
        let command_times = self.commands.applied.durations();
        Totals { commands: command_times.count(), queries: self.queries.applied.count(), command_times }
    }

    pub(super) fn describe(&self, page: &mut Page<'_>) {
        let help = "The time from a client's request until it got the response to its command";
        page.histogram("quorate_command_seconds", help, &self.commands.applied);
        let help =
            "Commands by outcome: refused ones had no effect, unknown ones may have been applied or not";
        page.counters("quorate_commands", help, "outcome", self.commands.outcomes("applied"));
        let help = "The time from a client's request until its query was answered";
        page.histogram("quorate_query_seconds", help, &self.queries.applied);
        let help = "Queries by outcome";
        page.counters("quorate_queries", help, "outcome", self.queries.outcomes("answered"));
        let help = "Log lines that this process has dropped, because they could not be written";
        page.counter("quorate_log_lines_dropped", help, crate::logging::dropped_lines());
        let help = "The duration of one turn of the main loop: peers and clients may have to wait this long";
        page.histogram("quorate_turn_seconds", help, &self.turn);
        let help = "The duration of a write that makes a batch of log entries durable";
        page.histogram("quorate_write_seconds", help, &self.write);
        let help = "The number of log entries that were made durable together";
        page.histogram("quorate_write_entries", help, &self.write_entries);
        let help =
            "The time that the state machine took to apply a batch, including the callbacks of clients";
        page.histogram("quorate_apply_seconds", help, &self.apply);
        let help = "The number of log entries that were applied together";
        page.histogram("quorate_apply_entries", help, &self.apply_entries);
    }
}
