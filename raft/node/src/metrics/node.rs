//! Metrics of a running node: latencies, batch sizes and request outcomes.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    Outcome,
    metrics::{Encoder, Histogram, durations::Durations},
};

/// Metrics shared by all nodes on a host. Threads update them concurrently, using only atomic operations.
pub(crate) struct NodeMetrics {
    pub(crate) commands: RequestMetrics,
    pub(crate) queries: RequestMetrics,
    /// Durations of main loop iterations, excluding idle time.
    pub(crate) iterations: Histogram,
    pub(crate) writes: BatchMetrics,
    pub(crate) applies: BatchMetrics,
    /// Number of entries applied by named groups, including nodes that have since stopped.
    pub(crate) group_entries: AtomicU64,
}

/// Outcome metrics for either commands or queries.
pub(crate) struct RequestMetrics {
    /// Latencies of successful requests.
    applied: Histogram,
    rejected: AtomicU64,
    unknown: AtomicU64,
}

/// Durations and sizes of entry batches.
pub(crate) struct BatchMetrics {
    durations: Histogram,
    entries: Histogram,
}

/// A `Server`'s cumulative totals since startup, across all its groups. To compute rates, compare two samples.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Totals {
    /// Number of commands submitted to this server and applied. Followers count only their own clients'
    /// commands, so the sum over all servers is the cluster total.
    pub commands: u64,
    /// Number of queries answered.
    pub queries: u64,
    /// Command latencies, from the proposal on this server to the response.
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
        let help = "Command latency, from the client's request to the response";
        out.histogram("quorate_command_seconds", help, &self.commands.applied);
        let help = "Commands by outcome: rejected ones had no effect, unknown ones may or may not have been \
             applied";
        out.counters("quorate_commands", help, "outcome", self.commands.outcomes("applied"));
        let help = "Query latency, from the client's request to the answer";
        out.histogram("quorate_query_seconds", help, &self.queries.applied);
        let help = "Queries by outcome";
        out.counters("quorate_queries", help, "outcome", self.queries.outcomes("answered"));
        let help = "Log lines that this process dropped because they could not be written";
        out.counter("quorate_log_lines_dropped", help, crate::logging::dropped_lines());
        let help = "Duration of one main loop iteration, during which peers and clients may have to wait";
        out.histogram("quorate_loop_iteration_seconds", help, &self.iterations);
        let help = "Time to write and fsync a batch of log entries";
        out.histogram("quorate_write_seconds", help, &self.writes.durations);
        let help = "Number of log entries per fsynced batch";
        out.histogram("quorate_write_entries", help, &self.writes.entries);
        let help = "Time for the state machine to apply a batch, including client callbacks";
        out.histogram("quorate_apply_seconds", help, &self.applies.durations);
        let help = "Number of log entries per applied batch";
        out.histogram("quorate_apply_entries", help, &self.applies.entries);
    }
}

impl RequestMetrics {
    /// Records that `requests` requests had this outcome, and how long they took.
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
