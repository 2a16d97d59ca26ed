//! Measures how long a server takes to restart.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate::{
    Config, DiskLog, DiskOptions, GroupId, LogIndex, MemNetwork, Membership, Node, NodeId, Options,
    StorageWriter as _, logging,
    runtime::{Host, Workers},
};

use super::SERVERS;
use crate::{Failure, counter::Counter, disk::ready};

/// The size of an entry.
const ENTRY_BYTES: usize = 1_000;
/// The number of entries in each write.
const BATCH: u64 = 10;

/// Writes a log of so many groups. All of them together have so many bytes of committed entries.
///
/// # Errors
/// Fails if the log cannot be written.
pub fn prepare(directory: &Path, groups: u32, bytes: u64) -> Result<(), Failure> {
    let log = DiskLog::open(directory, DiskOptions::default(), logging::discard())?;
    let initial_members = Membership::of_voters(SERVERS);
    let open = |group| log.group(GroupId(group), NodeId(1), initial_members.clone());
    let mut storages = (1..=groups).map(open).collect::<Result<Vec<_>, _>>()?;
    let payload = Bytes::from(vec![7; ENTRY_BYTES]);
    let batches = (bytes / u64::from(groups) / ENTRY_BYTES as u64).div_ceil(BATCH).max(1);
    for batch in 0..batches {
        for storage in &mut storages {
            let entries = (0..BATCH).map(|_| payload.clone());
            storage.stage(&ready(batch * BATCH + 1, entries)?)?;
        }
        storages.iter_mut().try_for_each(|storage| storage.sync())?;
    }
    Ok(())
}

/// Opens the log and starts a node for each of its groups. Returns how long it takes until each node has applied all
/// committed entries.
///
/// # Errors
/// Fails if a node cannot be started.
pub fn start_again(directory: &Path) -> Result<Duration, Failure> {
    let begin = Instant::now();
    let log = DiskLog::open(directory, DiskOptions::default(), logging::discard())?;
    let (host, network) = (Host::new(&Workers::shared()?), MemNetwork::new());
    let initial_members = Membership::of_voters(SERVERS);
    let start = |group: GroupId| {
        let storage = log.group(group, NodeId(1), initial_members.clone())?;
        let (config, options) = (Config::new(NodeId(1), u64::from(group.0)), Options::default());
        let transport = network.transport(NodeId(1));
        Ok(host.start(config, options, Counter::default(), storage, transport, logging::discard())?)
    };
    let nodes = log.groups()?.into_iter().map(start).collect::<Result<Vec<_>, Failure>>()?;
    let is_behind = |node: &Node<Counter>| {
        let core = node.handle().status().core;
        core.applied < core.hard_state.commit || core.applied == LogIndex::ZERO
    };
    while nodes.iter().any(is_behind) {
        std::thread::sleep(Duration::from_millis(1));
    }
    let took = begin.elapsed();
    // The graceful shutdown is not part of the benchmark, so it is skipped.
    std::mem::forget(nodes);
    Ok(took)
}
