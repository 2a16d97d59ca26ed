//! Backups of the whole cluster.
//!
//! For each group, the backup contains the state of its replica on this server after a linearizable read. So it
//! contains everything that was acknowledged before the backup began. Groups without a replica on this server are
//! fetched from other servers.

use std::{
    io::{self, Write},
    path::Path,
    time::Duration,
};

use super::Cluster;
use crate::{
    backup::{self, BackupError, BackupWriter, ClusterSummary, Failure, GroupSummary, RecordError, Stream},
    client::Download,
    env::{self, Instant, thread},
    group::GroupId,
    runtime::{Export, Outcome, Ticket},
    util::backoff::Backoff,
};

/// The backup fails if a group has no leader for this time.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The shortest and the longest pause between two attempts.
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

impl Cluster {
    /// Writes a backup into a file. The file gets its final name when all of it is durable.
    pub(crate) fn save_backup(&self, path: &Path) -> Result<(), BackupError> {
        backup::save(path, |output| self.write_backup(output))
    }

    /// Writes the part of a backup that another server needs from the replica of `group` on this server.
    pub(crate) fn write_group_backup(&self, group: GroupId, output: &mut dyn Write) -> Result<(), String> {
        let export = exported(self.export(group).ok_or("it runs no replica")?)?;
        let written = BackupWriter::of_group(output)
            .and_then(|mut backup| self.write_group(&mut backup, group, export));
        written.map_err(|error| error.to_string())
    }

    pub(crate) fn write_backup(&self, output: &mut dyn Write) -> Result<(), BackupError> {
        let clock_ms = env::unix_millis();
        self.refresh_within(TIMEOUT).map_err(|error| BackupError::NotTaken(error.to_string()))?;
        // Write the main group first. Its state lists all groups that come after it, unless they are removed meanwhile.
        let metadata = &self.context.metadata;
        let named: Vec<_> = metadata.read().groups.groups().map(|(group, _)| group).collect();
        let cluster = ClusterSummary {
            cluster: self.context.initial_members.cluster(),
            clock_ms,
            servers: metadata.latest_addresses(),
            library_version: env!("CARGO_PKG_VERSION").to_owned(),
            groups: 1 + named.len() as u64,
        };
        let mut backup = BackupWriter::begin(output, &cluster).map_err(not_written)?;
        for group in std::iter::once(GroupId::MAIN).chain(named) {
            self.add_group(&mut backup, group)?;
        }
        backup.finish().map_err(not_written)
    }

    /// Adds a group, which is copied from this server or from another one. Skips it if it is removed meanwhile.
    fn add_group(&self, backup: &mut BackupWriter<impl Write>, group: GroupId) -> Result<(), BackupError> {
        let (begin, mut pauses) = (Instant::now(), Backoff::new(PAUSE.0, PAUSE.1, u64::from(group.0)));
        loop {
            let problem = match self.export(group).map(exported) {
                Some(Ok(export)) => return self.write_group(backup, group, export).map_err(not_written),
                Some(Err(problem)) => problem,
                None => match self.copy_group(backup, group)? {
                    Ok(()) => return Ok(()),
                    Err(problem) => problem,
                },
            };
            if self.context.metadata.read().groups.was_removed(group) {
                return Ok(());
            }
            if begin.elapsed() >= TIMEOUT || self.main.node.stop_reason().is_some() {
                let what = self.describe(group);
                return Err(BackupError::NotTaken(format!(
                    "no server can give a current copy of {what} ({problem}). Check that a majority of its replicas is running, then try again"
                )));
            }
            thread::sleep(pauses.next());
        }
    }

    /// Adds a group from the first of the other servers that can provide it. If none can, returns what is wrong with
    /// the last one.
    fn copy_group(
        &self,
        backup: &mut BackupWriter<impl Write>,
        group: GroupId,
    ) -> Result<Result<(), String>, BackupError> {
        let mut problem = "no server has a replica".to_owned();
        for address in self.routing(group).replicas {
            let download = Download::begin(&self.pool, &address, Some(group));
            let stream = download.map_err(RecordError::from).and_then(Stream::open);
            match stream.map_err(Failure::Source).and_then(|stream| backup.copy_group(stream)) {
                Ok(()) => return Ok(Ok(())),
                Err(Failure::Source(error)) => problem = error.to_string(),
                Err(Failure::Output(error)) => return Err(not_written(error)),
            }
        }
        Ok(Err(problem))
    }

    /// Begins to copy a group's state, if the group has a replica on this server.
    fn export(&self, group: GroupId) -> Option<Ticket<Export>> {
        Some(self.replica(group)?.node.export())
    }

    fn write_group(
        &self,
        backup: &mut BackupWriter<impl Write>,
        group: GroupId,
        export: Export,
    ) -> io::Result<()> {
        let Export { last, membership, write } = export;
        let summary = GroupSummary {
            group,
            name: self.name_of(group),
            index: last.index.0,
            term: last.term.0,
            state_version: self.context.versions.active(group),
            voters: membership.voters.incoming.nodes().iter().map(|node| node.0).collect(),
            bytes: 0,
        };
        backup.add_group(&summary, write)
    }

    fn name_of(&self, group: GroupId) -> String {
        let groups = &self.context.metadata.read().groups;
        groups.group(group).map(|placement| placement.name.clone()).unwrap_or_default()
    }
}

/// Waits until the copy has begun.
fn exported(ticket: Ticket<Export>) -> Result<Export, String> {
    match ticket.wait(TIMEOUT) {
        Ok(Outcome::Applied(export)) => Ok(export),
        Ok(Outcome::NotAccepted(refusal)) => Err(refusal.to_string()),
        Ok(Outcome::Unknown(reason)) => Err(reason.to_string()),
        Err(_) => Err("its state machine does not answer".to_owned()),
    }
}

#[expect(clippy::needless_pass_by_value, reason = "`map_err` passes errors by value")]
fn not_written(error: io::Error) -> BackupError {
    BackupError::NotTaken(error.to_string())
}
