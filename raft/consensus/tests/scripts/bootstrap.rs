//! The `cluster` command, which creates the nodes with their configurations and disks.

use harness::{Cluster, IoMode, Node, command};
use quorate_consensus::{Config, Entries, Entry, EntryId, HardState, LogIndex, MemStorage, NodeId, Term};
use slog::Level;

use crate::{
    Result,
    arguments::{Arguments, Parse},
    transcript::Transcript,
};

pub(crate) fn cluster(arguments: &mut Arguments<'_>) -> Result<Transcript> {
    let membership = arguments.membership()?;
    let spare: Vec<NodeId> = arguments.option("spare")?.unwrap_or_default();
    let uninitialized: Vec<NodeId> = arguments.option("uninitialized")?.unwrap_or_default();
    let level = if arguments.option("trace")? == Some(true) { Level::Trace } else { Level::Debug };
    let count = membership.members().count() + spare.len();
    let logs = per_node::<Vec<EntryId>>(arguments, "log", count)?;
    let (terms, votes) = (per_node(arguments, "term", count)?, per_node(arguments, "vote", count)?);
    let (commits, io_modes) = (per_node(arguments, "commit", count)?, per_node(arguments, "slow", count)?);

    let mut nodes = Vec::new();
    for (at, config) in configs(arguments, count)?.into_iter().enumerate() {
        let is_empty = uninitialized.contains(&config.id);
        let disk = if is_empty { MemStorage::new() } else { MemStorage::with_membership(membership.clone()) };
        let log = logs[at].as_deref().unwrap_or_default();
        let entries: Vec<_> = log.iter().map(|id| Entry::command(*id, command(""))).collect();
        disk.append(&Entries::try_from(entries)?)?;
        let term = terms[at].map_or(log.last().map_or(Term::ZERO, |last| last.term), Term);
        let commit = LogIndex(commits[at].unwrap_or(0));
        disk.set_hard_state(HardState { term, vote: votes[at], commit, ..HardState::default() });
        nodes.push(Node::new(config, disk, io_modes[at].unwrap_or(IoMode::AtOnce)));
    }
    Ok(Transcript::new(Cluster::from_nodes(nodes), level))
}

fn configs(arguments: &mut Arguments<'_>, count: usize) -> Result<Vec<Config>> {
    // Entries leave the memory as soon as they are applied, so that a compacted log is really gone.
    let new = |id| Config { max_log_bytes_in_memory: 0, ..Config::new(NodeId(id)) };
    let mut configs: Vec<_> = (1..).take(count).map(new).collect();
    macro_rules! set {
        ($($key:literal => $($field:ident).+ $(as $wrap:ident)?,)+) => {$(
            for (config, value) in configs.iter_mut().zip(per_node(arguments, $key, count)?) {
                config.$($field).+ = value$(.map($wrap))?.unwrap_or(config.$($field).+);
            }
        )+};
    }
    set! {
        "election" => election_ticks,
        "heartbeat" => heartbeat_ticks,
        "pre-vote" => pre_vote,
        "check-quorum" => check_quorum,
        "lease-reads" => lease_reads,
        "priority" => election_priority,
        "forward" => forward_proposals,
        "max-message" => max_message_bytes,
        "max-inflight" => max_inflight_messages,
        "max-inflight-bytes" => max_inflight_bytes,
        "max-uncommitted" => max_uncommitted_bytes,
        "max-entry" => max_entry_bytes,
        "max-committed" => overrides.max_committed_bytes_per_ready,
        "memory" => max_log_bytes_in_memory,
        "snapshot-ticks" => overrides.snapshot_ticks as Some,
        "write-stall" => overrides.write_stall_ticks as Some,
    }
    Ok(configs)
}

/// Takes an option for each of `count` nodes. `key.1=…` is for node 1, and overrides `key=…`, which is for
/// all nodes.
fn per_node<T: Parse + Clone>(
    arguments: &mut Arguments<'_>,
    key: &str,
    count: usize,
) -> Result<Vec<Option<T>>> {
    let common: Option<T> = arguments.option(key)?;
    (1..=count).map(|id| Ok(arguments.option(&format!("{key}.{id}"))?.or_else(|| common.clone()))).collect()
}
