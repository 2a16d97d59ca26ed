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
        out.gauge("quorate_applied_index", "The last entry that was applied", self.applied());
        self.collect_queues(out);
        collect_counters(&self.counters, &self.core, out);
        out.conditions(&self.conditions);
    }

    /// Adds the counters of a stopped node that this one replaces, so that metrics do not fall after a restart.
    pub fn add_counts(&mut self, earlier: &Self) {
        self.counters.add(earlier.counters);
        self.core.ignored += earlier.core.ignored;
        let elections = &mut self.core.elections;
        elections.pre_votes += earlier.core.elections.pre_votes;
        elections.begun += earlier.core.elections.begun;
        elections.won += earlier.core.elections.won;
    }

    fn collect_queues(&self, out: &mut Encoder<'_>) {
        let help = "Commands and queries in the queue of the node";
        out.gauge("quorate_queued_requests", help, self.queued_requests as u64);
        let help = "Messages from peers in the queue of the node";
        out.gauge("quorate_queued_messages", help, self.queued_messages as u64);
        let help = "Commands that wait for their outcome";
        out.gauge("quorate_waiting_commands", help, self.waiting_proposals as u64);
        out.gauge(
            "quorate_waiting_queries",
            "Queries that wait for their answer",
            self.waiting_queries as u64,
        );
        let help = "Batches of changes that storage is writing";
        out.gauge("quorate_writing_readys", help, self.readys_being_written as u64);
        let help = "Log entries that the state machine has received and not applied yet";
        out.gauge("quorate_applying_entries", help, self.entries_being_applied);
        let help = "1 if the storage is full, so that commands are refused";
        out.gauge("quorate_storage_full", help, u64::from(self.is_storage_full));
        let help = "Reads that wait for a leader's confirmation or for a commit";
        out.gauge("quorate_pending_reads", help, self.core.pending_reads as u64);
    }
}

fn collect_role(core: &Status, out: &mut Encoder<'_>) {
    let role = |role: StateRole| (role, u64::from(core.role == role));
    out.gauges("quorate_role", "1 for the role that the node has", "role", StateRole::ALL.map(role));
    let help = "1 if the node knows a leader";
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
    let help = "How often the node has asked for pre-votes";
    out.counter("quorate_pre_votes", help, elections.pre_votes);
}

fn collect_log(core: &Status, out: &mut Encoder<'_>) {
    out.gauge("quorate_log_last_index", "The last entry in the log", core.last_index.0);
    out.gauge("quorate_log_durable_index", "The last entry that is durable here", core.durable.0);
    out.gauge(
        "quorate_commit_index",
        "The last entry that is known to be committed",
        core.hard_state.commit.0,
    );
    let help = "On the leader: the size of its uncommitted entries in bytes";
    out.gauge("quorate_uncommitted_bytes", help, core.uncommitted_bytes as u64);
    let lag = |(node, progress): &(_, crate::consensus::Progress)| {
        (*node, core.last_index.0.saturating_sub(progress.matched.0))
    };
    let help = "On the leader: how many entries each follower is behind";
    out.gauges("quorate_follower_lag_entries", help, "follower", core.progress.iter().map(lag));
}

fn collect_counters(counters: &Counters, core: &Status, out: &mut Encoder<'_>) {
    out.counter("quorate_ticks", "Ticks of the clock", counters.ticks);
    out.counter(
        "quorate_readys",
        "Batches of changes that the consensus algorithm has produced",
        counters.readys,
    );
    out.counter(
        "quorate_leader_changes",
        "How often the node has learned of a new leader",
        counters.leader_changes,
    );
    out.counter("quorate_messages_received", "Messages from peers that were processed", counters.messages);
    let help =
        "Messages from peers that were dropped: the queue was full, they were invalid, or they came too late";
    let dropped = [
        ("queue_full", counters.messages_dropped),
        ("rejected", counters.messages_rejected),
        ("late", core.ignored),
    ];
    out.counters("quorate_messages_dropped", help, "reason", dropped);
    let help = "Commands and queries that were refused because the queue was full";
    out.counter("quorate_requests_rejected", help, counters.requests_rejected);
    out.counter("quorate_entries_written", "Log entries written", counters.entries_written);
    out.counter("quorate_entries_applied", "Log entries applied", counters.entries_applied);
    let help = "Syncs of the storage";
    out.counter("quorate_syncs", help, counters.syncs);
    let help = "Snapshots: made here and saved, failed, or received from a leader and restored";
    let snapshots = [
        ("made", counters.snapshots_created),
        ("failed", counters.snapshots_failed),
        ("restored", counters.snapshots_restored),
    ];
    out.counters("quorate_snapshots", help, "outcome", snapshots);
}
