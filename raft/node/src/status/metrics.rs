//! Renders a node's status as metrics.

use super::{Counters, NodeStatus};
use crate::{
    consensus::{StateRole, Status},
    metrics::Page,
    state_machine::SessionUsage,
};

impl NodeStatus {
    /// Writes the metrics of this status to `page`.
    #[doc(hidden)]
    pub fn describe(&self, page: &mut Page<'_>) {
        page.gauge(
            "quorate_running",
            "1 if the node is running, 0 if it has stopped",
            u64::from(self.stopped.is_none()),
        );
        describe_role(&self.core, page);
        describe_log(&self.core, page);
        page.gauge("quorate_applied_index", "The last entry that was applied", self.applied());
        self.describe_queues(page);
        if let Some(usage) = self.session_usage {
            describe_sessions(usage, page);
        }
        describe_counters(&self.counters, &self.core, page);
        page.conditions(&self.conditions);
    }

    fn describe_queues(&self, page: &mut Page<'_>) {
        let help = "Commands and queries in the queue of the node";
        page.gauge("quorate_queued_requests", help, self.queued_requests as u64);
        let help = "Messages from peers in the queue of the node";
        page.gauge("quorate_queued_messages", help, self.queued_messages as u64);
        let help = "Commands that wait for their outcome";
        page.gauge("quorate_waiting_commands", help, self.waiting_proposals as u64);
        page.gauge(
            "quorate_waiting_queries",
            "Queries that wait for their answer",
            self.waiting_queries as u64,
        );
        let help = "Batches of changes that storage is writing";
        page.gauge("quorate_writing_readys", help, self.readys_being_written as u64);
        let help = "Log entries that the state machine has received and not applied yet";
        page.gauge("quorate_applying_entries", help, self.entries_being_applied);
        let help = "1 if the storage is full, so that commands are refused";
        page.gauge("quorate_storage_full", help, u64::from(self.is_storage_full));
        let help = "Reads that wait for a leader's confirmation or for a commit";
        page.gauge("quorate_pending_reads", help, self.core.pending_reads as u64);
    }
}

fn describe_sessions(usage: SessionUsage, page: &mut Page<'_>) {
    page.gauge("quorate_sessions", "Client sessions that are open", usage.sessions);
    let help = "The size of the replies that sessions store";
    page.gauge("quorate_session_reply_bytes", help, usage.response_bytes);
    let help = "Sessions that were ended and replies that were discarded to stay within their limits";
    page.counter("quorate_session_evictions", help, usage.evictions);
}

fn describe_role(core: &Status, page: &mut Page<'_>) {
    let role = |role: StateRole| (role, u64::from(core.role == role));
    page.gauges("quorate_role", "1 for the role that the node has", "role", StateRole::ALL.map(role));
    let help = "1 if the node knows a leader";
    page.gauge("quorate_leader_known", help, u64::from(core.leader.is_some()));
    page.gauge("quorate_term", "The latest term that the node has seen", core.hard_state.term.0);
    let voters = core.membership.voters.nodes().count() as u64;
    page.gauge("quorate_voters", "The number of voters, as far as this node knows", voters);
    let learners = core.membership.learners.len() as u64;
    page.gauge("quorate_learners", "The number of learners, as far as this node knows", learners);
    let elections = core.elections;
    let help = "Elections that the node has started, by outcome";
    let lost = elections.lost(core.role);
    page.counters("quorate_elections", help, "outcome", [("won", elections.won), ("lost", lost)]);
    let help = "How often the node has asked for pre-votes";
    page.counter("quorate_pre_votes", help, elections.pre_votes);
}

fn describe_log(core: &Status, page: &mut Page<'_>) {
    page.gauge("quorate_log_last_index", "The last entry in the log", core.last_index.0);
    page.gauge("quorate_log_durable_index", "The last entry that is durable here", core.durable.0);
    page.gauge(
        "quorate_commit_index",
        "The last entry that is known to be committed",
        core.hard_state.commit.0,
    );
    let help = "On the leader: the size of its uncommitted entries in bytes";
    page.gauge("quorate_uncommitted_bytes", help, core.uncommitted_bytes as u64);
    let lag = |(node, progress): &(_, crate::consensus::Progress)| {
        (*node, core.last_index.0.saturating_sub(progress.matched.0))
    };
    let help = "On the leader: how many entries each follower is behind";
    page.gauges("quorate_follower_lag_entries", help, "follower", core.progress.iter().map(lag));
}

fn describe_counters(counters: &Counters, core: &Status, page: &mut Page<'_>) {
    page.counter("quorate_ticks", "Ticks of the clock", counters.ticks);
    page.counter(
        "quorate_readys",
        "Batches of changes that the consensus algorithm has produced",
        counters.readys,
    );
    page.counter(
        "quorate_leader_changes",
        "How often the node has learned of a new leader",
        counters.leader_changes,
    );
    page.counter("quorate_messages_received", "Messages from peers that were processed", counters.messages);
    let help =
        "Messages from peers that were dropped: the queue was full, they were invalid, or they came too late";
    let dropped = [
        ("queue_full", counters.messages_dropped),
        ("rejected", counters.messages_rejected),
        ("late", core.ignored),
    ];
    page.counters("quorate_messages_dropped", help, "reason", dropped);
    let help = "Commands and queries that were refused because the queue was full";
    page.counter("quorate_requests_refused", help, counters.requests_refused);
    page.counter("quorate_entries_written", "Log entries written", counters.entries_written);
    page.counter("quorate_entries_applied", "Log entries applied", counters.entries_applied);
    let help = "Syncs of the storage";
    page.counter("quorate_syncs", help, counters.syncs);
    let help = "Snapshots: made here and saved, failed, or received from a leader and restored";
    let snapshots = [
        ("made", counters.snapshots_made),
        ("failed", counters.snapshots_failed),
        ("restored", counters.snapshots_restored),
    ];
    page.counters("quorate_snapshots", help, "outcome", snapshots);
}
