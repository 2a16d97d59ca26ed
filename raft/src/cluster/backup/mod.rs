//! Backups of the whole cluster.
//!
//! One server takes the backup. It finds a server with a current state of each group, has all of them copied [at one
//! instant](cut), and then writes the copies one after the other. Groups that no server can copy are named as missing.

mod cut;
mod exports;

use std::{
    io::{self, Write},
    time::Duration,
};

use self::cut::{Cut, Sources};
use super::{Cluster, PROBE_TIMEOUT};
use crate::{
    admin::ClusterStatus,
    backup::{BackupWriter, CopyError, Manifest},
    env::{self, Instant, thread},
    group::GroupId,
    task::block_on,
    util::backoff::Backoff,
};

/// How long a backup waits for a group that has no leader, and how long it tries to copy all groups at one instant.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The shortest and the longest time between two attempts.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

impl Cluster {
    /// Copies all groups that are available, after it has waited for the others.
    fn take_cut(&self) -> Result<(Sources, Cut), String> {
        let (begin, mut backoff) = (Instant::now(), Backoff::new(BACKOFF.0, BACKOFF.1, self.context.seed));
        loop {
            let waited = begin.elapsed();
            let servers = block_on(self.running_servers(self.servers()));
            let servers = servers.into_iter().chain([self.context.server]).collect();
            let mut sources = block_on(self.find_sources(&self.all_groups(), &servers));
            let (problem, paused) = match sources.awaited() {
                Some((group, refusal)) if group == GroupId::METADATA || waited < TIMEOUT => {
                    let cause = self.explain(group, refusal, &self.collect_status(PROBE_TIMEOUT));
                    (
                        format!("no server has a current state of {}: {cause}", self.describe(group)),
                        Duration::ZERO,
                    )
                }
                _ => {
                    let pause = Instant::now();
                    match self.cut(&mut sources, &servers) {
                        Ok(cut) => return Ok((sources, cut)),
                        Err(problem) => (problem, pause.elapsed()),
                    }
                }
            };
            if waited >= TIMEOUT || self.stop_reason().is_some() {
                return Err(problem);
            }
            // So commands are held back for a third of the time at most.
            thread::sleep(backoff.next().max(2 * paused.min(exports::PAUSE_MAX)));
        }
    }

    /// Writes a backup. Its first group has the metadata, which come from this server.
    pub(crate) fn write_backup(&self, output: &mut dyn Write) -> Result<Manifest, CopyError> {
        let (sources, Cut { local, remote }) = self.take_cut().map_err(io::Error::other)?;
        let cluster = Manifest {
            cluster: self.context.initial_members.cluster(),
            clock_ms: env::unix_millis(),
            servers: self.context.metadata.latest_addresses(),
            library_version: env!("CARGO_PKG_VERSION").to_owned(),
            groups: Vec::new(),
        };
        let metadata = self.context.metadata.read().clone();
        let mut backup = BackupWriter::begin(output, &cluster)?;
        local.add_to(&mut backup)?;
        remote.into_iter().try_for_each(|download| backup.copy_groups(download))?;
        let status = if sources.unavailable.is_empty() {
            ClusterStatus::default()
        } else {
            self.collect_status(PROBE_TIMEOUT)
        };
        for (group, reason) in
            sources.unavailable.iter().filter(|(group, _)| !metadata.groups.was_removed(**group))
        {
            let reason = self.explain(*group, *reason, &status);
            backup.add_group(&self.empty_manifest(*group), |_| Err(io::Error::other(reason)))?;
        }
        // Nothing can be restored without the metadata, and a backup without any state is of no use.
        let needed = if sources.len() == 2 { GroupId::MAIN } else { GroupId::METADATA };
        if let Some(reason) =
            backup.manifest().missing().find(|it| it.id <= needed).and_then(|it| it.error.clone())
        {
            return Err(io::Error::other(reason).into());
        }
        Ok(backup.finish()?)
    }
}
