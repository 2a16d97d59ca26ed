//! The measurements of a running node: durations, sizes, and the outcomes of requests.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    Outcome,
    metrics::{Durations, Encoder, Histogram},
};

/// All measurements of the nodes of a host. Several threads update them at the same time, with atomic
/// operations only.
pub(crate) struct NodeMetrics {
    pub(crate) commands: RequestMetrics,
    pub(crate) queries: RequestMetrics,
    /// The iterations of the main loops, without the time for which they waited.
    pub(crate) iterations: Histogram,
    pub(crate) writes: BatchMetrics,
    pub(crate) applies: BatchMetrics,
    /// The entries that the nodes of named groups have applied, including nodes that have stopped.
    pub(crate) group_entries: AtomicU64,
}

/// The outcomes of commands, or of queries.
pub(crate) struct RequestMetrics {
    /// The durations of requests that were applied or answered.
    applied: Histogram,
    rejected: AtomicU64,
    unknown: AtomicU64,
}

/// The durations and the sizes of batches of entries.
pub(crate) struct BatchMetrics {
    durations: Histogram,
    entries: Histogram,
}

/// Totals of a server since it was started, for all its groups together. To get rates, compare the totals of
/// two moments.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Totals {
    /// Commands that were applied and answered here. A follower counts the commands of its own clients. So
    /// the sum over all servers is the total of the cluster.
    pub commands: u64,
    /// Queries that were answered.
    pub queries: u64,
    /// The durations of commands, from the proposal on this server to the answer.
    pub command_times: Durations,
}

impl NodeMetrics {
    pub(crate) fn new() -> Self {
        let requests = || RequestMetrics {
            applied: Histogram::of_durations(),
            rejected: AtomicU64::new(0),
            unknown: AtomicU64::new(0),
        };
        let batches =
            || BatchMetrics { durations: Histogram::of_durations(), entries: Histogram::of_counts() };
        Self {
            commands: requests(),
            queries: requests(),
            iterations: Histogram::of_durations(),
            writes: batches(),
            applies: batches(),
            group_entries: AtomicU64::new(0),
        }
    }

    /// Returns the totals so far.
    pub(crate) fn totals(&self) -> Totals {
        let command_times = self.commands.applied.durations();
        Totals { commands: command_times.count(), queries: self.queries.applied.count(), command_times }
    }

    pub(crate) fn collect(&self, out: &mut Encoder<'_>) {
        let help = "The time from a client's request until it got the response to its command";
        out.histogram("quorate_command_seconds", help, &self.commands.applied);
        let help =
            "Commands by outcome: refused ones had no effect, unknown ones may have been applied or not";
        out.counters("quorate_commands", help, "outcome", self.commands.outcomes("applied"));
        let help = "The time from a client's request until its query was answered";
        out.histogram("quorate_query_seconds", help, &self.queries.applied);
        let help = "Queries by outcome";
        out.counters("quorate_queries", help, "outcome", self.queries.outcomes("answered"));
        let help = "Log lines that this process has dropped, because they could not be written";
        out.counter("quorate_log_lines_dropped", help, crate::logging::dropped_lines());
        let help =
            "The duration of one iteration of the main loop: peers and clients may have to wait this long";
        out.histogram("quorate_loop_iteration_seconds", help, &self.iterations);
        let help = "The duration of a write that makes a batch of log entries durable";
        out.histogram("quorate_write_seconds", help, &self.writes.durations);
        let help = "The number of log entries that were made durable together";
        out.histogram("quorate_write_entries", help, &self.writes.entries);
        let help =
            "The time that the state machine took to apply a batch, including the callbacks of clients";
        out.histogram("quorate_apply_seconds", help, &self.applies.durations);
        let help = "The number of log entries that were applied together";
        out.histogram("quorate_apply_entries", help, &self.applies.entries);
    }
}

impl RequestMetrics {
    /// Records the outcome of `requests` requests of one client, and how long they took.
    pub(crate) fn record<T>(&self, outcome: &Outcome<T>, took: Duration, requests: usize) {
        let requests = requests as u64;
        match outcome {
            Outcome::Applied(_) => self.applied.observe_durations(took, requests),
            Outcome::Rejected(_) => drop(self.rejected.fetch_add(requests, Ordering::Relaxed)),
            Outcome::Unknown(_) => drop(self.unknown.fetch_add(requests, Ordering::Relaxed)),
        }
    }

    fn outcomes(&self, applied: &'static str) -> [(&'static str, u64); 3] {
        let [rejected, unknown] = [&self.rejected, &self.unknown].map(|count| count.load(Ordering::Relaxed));
        [(applied, self.applied.count()), ("rejected", rejected), ("unknown", unknown)]
    }
}

impl BatchMetrics {
    pub(crate) fn record(&self, took: Duration, entries: u64) {
        self.durations.observe_duration(took);
        self.entries.observe_count(entries);
    }
}
