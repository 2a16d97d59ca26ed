//! Renders a node's status as metrics.

use super::{Counters, NodeStatus};
use crate::{
    consensus::{StateRole, Status},
    metrics::Encoder,
};

impl NodeStatus {
    /// Writes the metrics of this status to `out`.
    pub fn collect(&self, out: &mut Encoder<'_>) {
        out.gauge(
            "quorate_running",
            "1 if the node is running, 0 if it has stopped",
            u64::from(self.stopped.is_none()),
        );
        collect_role(&self.core, out);
        collect_log(&self.core, out);
        out.gauge("quorate_applied_index", "Index of the last applied entry", self.applied());
        self.collect_queues(out);
        collect_counters(&self.counters, &self.core, out);
        out.conditions(&self.conditions);
    }

    /// Adds the counters of the stopped node that this one replaces, so that counters do not reset on a
    /// restart.
    pub fn add_counts(&mut self, earlier: &Self) {
        self.counters.add(earlier.counters);
        self.core.ignored += earlier.core.ignored;
        let elections = &mut self.core.elections;
        elections.pre_votes += earlier.core.elections.pre_votes;
        elections.started += earlier.core.elections.started;
        elections.won += earlier.core.elections.won;
    }

    fn collect_queues(&self, out: &mut Encoder<'_>) {
        let help = "Commands and queries in the node's queue";
        out.gauge("quorate_queued_requests", help, self.queued_requests as u64);
        let help = "Peer messages in the node's queue";
        out.gauge("quorate_queued_messages", help, self.queued_messages as u64);
        let help = "Commands awaiting an outcome";
        out.gauge("quorate_waiting_commands", help, self.waiting_proposals as u64);
        out.gauge("quorate_waiting_queries", "Queries awaiting an answer", self.waiting_queries as u64);
        let help = "Ready batches being written to storage";
        out.gauge("quorate_writing_readys", help, self.readys_being_written as u64);
        let help = "Log entries dispatched to the state machine but not yet applied";
        out.gauge("quorate_applying_entries", help, self.entries_being_applied);
        let help = "1 if commands are being rejected because the storage is full";
        out.gauge("quorate_storage_full", help, u64::from(self.is_storage_full));
        let help = "Reads awaiting leader confirmation or a commit";
        out.gauge("quorate_pending_reads", help, self.core.pending_reads as u64);
    }
}

fn collect_role(core: &Status, out: &mut Encoder<'_>) {
    let role = |role: StateRole| (role, u64::from(core.role == role));
    out.gauges("quorate_role", "1 for the node's current role", "role", StateRole::ALL.map(role));
    let help = "1 if the node knows the current leader";
    out.gauge("quorate_leader_known", help, u64::from(core.leader.is_some()));
    out.gauge("quorate_term", "The latest term that the node has seen", core.hard_state.term.0);
    let voters = core.membership.voters.nodes().count() as u64;
    out.gauge("quorate_voters", "The number of voters, as far as this node knows", voters);
    let learners = core.membership.learners.len() as u64;
    out.gauge("quorate_learners", "The number of learners, as far as this node knows", learners);
    let elections = core.elections;
    let help = "Elections that the node has started, by outcome";
    let lost = elections.lost(core.role);
    out.counters("quorate_elections", help, "outcome", [("won", elections.won), ("lost", lost)]);
    let help = "Pre-vote rounds that the node has started";
    out.counter("quorate_pre_votes", help, elections.pre_votes);
}

fn collect_log(core: &Status, out: &mut Encoder<'_>) {
    out.gauge("quorate_log_last_index", "Index of the last entry in the log", core.last_index.0);
    out.gauge(
        "quorate_log_durable_index",
        "Index of the last entry that is durable on this node",
        core.durable.0,
    );
    out.gauge(
        "quorate_commit_index",
        "Index of the last entry known to be committed",
        core.hard_state.commit.0,
    );
    let help = "Size of the uncommitted entries in bytes (leader only)";
    out.gauge("quorate_uncommitted_bytes", help, core.uncommitted_bytes as u64);
    let lag = |(node, progress): &(_, crate::consensus::Progress)| {
        (*node, core.last_index.0.saturating_sub(progress.matched.0))
    };
    let help = "Number of entries by which each follower lags (leader only)";
    out.gauges("quorate_follower_lag_entries", help, "follower", core.progress.iter().map(lag));
}

fn collect_counters(counters: &Counters, core: &Status, out: &mut Encoder<'_>) {
    out.counter("quorate_ticks", "Logical clock ticks processed", counters.ticks);
    out.counter("quorate_readys", "Ready batches produced by the consensus core", counters.readys);
    out.counter("quorate_leader_changes", "Leader changes seen by the node", counters.leader_changes);
    out.counter("quorate_messages_received", "Peer messages processed", counters.messages);
    let help = "Peer messages dropped, by reason: full queue, invalid or stale";
    let dropped = [
        ("queue_full", counters.messages_dropped),
        ("rejected", counters.messages_rejected),
        ("late", core.ignored),
    ];
    out.counters("quorate_messages_dropped", help, "reason", dropped);
    let help = "Commands and queries rejected because the queue was full";
    out.counter("quorate_requests_rejected", help, counters.requests_rejected);
    out.counter("quorate_entries_written", "Log entries written", counters.entries_written);
    out.counter("quorate_entries_applied", "Log entries applied", counters.entries_applied);
    let help = "Storage fsyncs";
    out.counter("quorate_syncs", help, counters.syncs);
    let help = "Snapshots by outcome: created locally, failed, or restored from a leader";
    let snapshots = [
        ("made", counters.snapshots_created),
        ("failed", counters.snapshots_failed),
        ("restored", counters.snapshots_restored),
    ];
    out.counters("quorate_snapshots", help, "outcome", snapshots);
}
