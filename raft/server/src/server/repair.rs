//! Repairs the metadata and the main group before the server starts.

use std::{collections::BTreeSet, time::Duration};

use super::assembly::{Components, StartingServer};
use crate::{
    cluster::{
        bootstrap::discover,
        repair::{RemotePeers, RepairState, Repairer},
    },
    connection::expand_seeds,
    env::{Instant, thread},
    error::ServerError,
    group::GroupId,
    health::{Kind, raise},
    log::internals::LogRepair as _,
    task::block_on,
    util::backoff::BackoffRange,
};

/// The backoff before the other servers are asked again.
const BACKOFF: BackoffRange = BackoffRange { min: Duration::from_millis(50), max: Duration::from_secs(1) };

impl StartingServer {
    /// Blocks until both `group` and the metadata group are free of corruption. The metadata group is
    /// included because it starts after the main group. Other servers can read this server's log in the
    /// meantime.
    pub(super) fn repair(
        &self,
        Components { metadata, runtime, peers, .. }: &Components,
        group: GroupId,
        repairer: &mut Repairer,
    ) -> Result<(), ServerError> {
        let pool = &peers.pool;
        let Some(log) = runtime.log() else { return Ok(()) };
        let mut groups = vec![GroupId::METADATA, group];
        groups.dedup();
        groups.retain(|group| log.is_corrupt(*group));
        if groups.is_empty() {
            return Ok(());
        }
        let since = Instant::now();
        let mut backoff = BACKOFF.start();
        let mut addresses: BTreeSet<_> = self.settings.mode.addresses().iter().cloned().collect();
        loop {
            let peers = RemotePeers::new(pool, metadata, &addresses);
            let reason = match repairer
                .round(&log, &groups, &peers)
                .into_iter()
                .find(|(_, it)| *it != RepairState::Repaired)
            {
                Some((group, RepairState::Waiting(reason))) => {
                    format!("in {}, {reason}", (repairer.describe)(group))
                }
                Some((_, RepairState::InProgress | RepairState::NeedsSnapshot { .. })) => continue,
                Some((_, RepairState::Repaired)) | None => {
                    repairer.conditions.clear(Kind::DataCorrupt);
                    return Ok(());
                }
            };
            // Give up if the log itself has failed, because it cannot be repaired until it is reopened.
            log.corrupt_groups().map_err(|error| ServerError::Stopped(error.into()))?;
            // Nobody can join a restored or recovered cluster before its first server has started.
            let is_first = !self.info.has_had_peers && !self.directory.identity().restored_from.is_empty();
            let is_alone = peers.is_empty() || is_first;
            if is_alone || self.settings.timeout.is_some_and(|timeout| since.elapsed() >= timeout) {
                return Err(ServerError::NotRepaired { path: self.settings.directory.clone(), reason });
            }
            raise!(
                repairer.conditions,
                Kind::DataCorrupt,
                "this server cannot start yet because its data is corrupt: {reason}"
            );

            // The servers may have moved, and only some of them may know where the others are.
            addresses.extend(block_on(expand_seeds(self.settings.mode.addresses())));
            addresses.extend(
                block_on(discover(pool, metadata, &self.address, addresses.clone())).unwrap_or_default(),
            );
            thread::sleep(backoff.next());
        }
    }
}
