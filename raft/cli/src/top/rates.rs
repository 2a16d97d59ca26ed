//! Calculates what servers do per second, from the difference of two reports.

use std::collections::BTreeMap;

use quorate::{metrics::Durations, server::ServerReport};

use crate::cluster::Cluster;

/// What a server has done per second since its last report.
#[derive(Clone)]
pub(super) struct Rates {
    pub(super) commands: u64,
    pub(super) queries: u64,
    pub(super) applied: u64,
    pub(super) command_times: Durations,
    pub(super) write_times: Durations,
}

/// The last report of each server.
#[derive(Default)]
pub(super) struct Samples(BTreeMap<u64, ServerReport>);

impl Samples {
    /// Returns what each server has done since its last answer. It is `None` if the server has not answered, has
    /// answered for the first time, or was restarted.
    pub(super) fn add(&mut self, cluster: &Cluster) -> Vec<Option<Rates>> {
        let rates = cluster.0.iter().map(|server| {
            let now = server.report.as_ref().ok()?;
            Rates::between(&self.0.insert(now.node, now.clone())?, now)
        });
        rates.collect()
    }
}

impl Rates {
    fn between(before: &ServerReport, now: &ServerReport) -> Option<Self> {
        let time_ms = now.uptime_ms.checked_sub(before.uptime_ms).filter(|time| *time > 0)?;
        let (before, now) = (&before.totals, &now.totals);
        let rate = |before: u64, now: u64| (now.saturating_sub(before) * 1_000 + time_ms / 2) / time_ms;
        Some(Self {
            commands: rate(before.commands, now.commands),
            queries: rate(before.queries, now.queries),
            applied: rate(before.entries_applied, now.entries_applied),
            command_times: now.command_times.since(&before.command_times),
            write_times: now.write_times.since(&before.write_times),
        })
    }

    /// Adds the rates of two servers.
    pub(super) fn and(&self, other: &Self) -> Self {
        Self {
            commands: self.commands + other.commands,
            queries: self.queries + other.queries,
            applied: self.applied + other.applied,
            command_times: self.command_times.and(&other.command_times),
            write_times: self.write_times.and(&other.write_times),
        }
    }
}
