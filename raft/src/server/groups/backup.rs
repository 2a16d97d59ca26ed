//! Backups of the whole cluster.
//!
//! For each group, the backup contains the state of its replica on this server after a linearizable read. So it
//! contains everything that was acknowledged before the backup began. Groups without a replica on this server are
//! fetched from other servers.

use std::{
    io::{self, Write},
    path::Path,
    sync::Arc,
    time::Duration,
};

use super::Groups;
use crate::{
    backup::{self, BackupError, BackupWriter, ClusterSummary, Failure, GroupSummary, RecordError, Stream},
    env::{Instant, thread, unix_millis},
    group::GroupId,
    runtime::{Export, Outcome, Ticket},
    server::{
        downloads::Fetching,
        line::Lines,
        protocol::{Answer, Reason, Request},
        reception::Pending,
        surroundings::block_on,
    },
    util::backoff::Backoff,
};

/// The backup fails if a group has no leader for this time.
const PATIENCE: Duration = Duration::from_secs(60);

/// The shortest and the longest pause between two attempts.
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

/// The number of bytes in a message besides the piece of a download.
const HEAD_BYTES: usize = 64;

impl Groups {
    /// Writes a backup into a file. The file gets its final name when all of it is durable.
    pub(in crate::server) fn save_backup(&self, path: &Path) -> Result<(), BackupError> {
        backup::save(path, |output| self.write_backup(output))
    }

    /// Starts the download of a backup. It contains either the whole cluster, or one group that must have a replica on
    /// this server.
    pub(in crate::server) fn begin_backup(self: &Arc<Self>, group: Option<GroupId>) -> Answer {
        let groups = Arc::clone(self);
        let max_bytes = self.ground.tcp.max_message_bytes.saturating_sub(HEAD_BYTES);
        match group {
            None => self.downloads.begin(max_bytes, move |output| {
                groups.write_backup(output).map_err(|error| error.to_string())
            }),
            Some(group) => match self.export(group) {
                Some(ticket) => self.downloads.begin(max_bytes, move |output| {
                    let export = exported(ticket)?;
                    let written = BackupWriter::of_group(output)
                        .and_then(|mut backup| groups.write_group(&mut backup, group, export));
                    written.map_err(|error| error.to_string())
                }),
                None => Answer::Refused { reason: Reason::NotLeader, leader: None },
            },
        }
    }

    /// Returns a piece of a download.
    pub(in crate::server) fn fetch(&self, download: u64, piece: u64) -> Pending {
        self.downloads.fetch(download, piece)
    }

    fn write_backup(&self, output: &mut dyn Write) -> Result<(), BackupError> {
        let clock_ms = unix_millis();
        block_on(self.operator.refresh_within(PATIENCE))
            .map_err(|error| BackupError::NotTaken(error.to_string()))?;
        // Write the main group first. Its state lists all groups that come after it, unless they are removed meanwhile.
        let others = self.ground.book.groups.read().groups().map(|(group, _)| group).collect::<Vec<_>>();
        let addresses = self.ground.book.addresses();
        let cluster = ClusterSummary {
            cluster: self.operator.founders.cluster(),
            clock_ms,
            servers: addresses.into_iter().map(|(server, address)| (server.0, address)).collect(),
            library_version: env!("CARGO_PKG_VERSION").to_owned(),
            groups: 1 + others.len() as u64,
        };
        // Use separate connections, because a server answers the requests on a connection in order, and a piece may
        // take a while.
        let lines = self.ground.lines.separate();
        let mut backup = BackupWriter::begin(output, &cluster).map_err(not_written)?;
        for group in std::iter::once(GroupId::MAIN).chain(others) {
            self.add_group(&mut backup, group, &lines)?;
        }
        backup.finish().map_err(not_written)
    }

    /// Adds a group, which is copied from this server or from another one. Skips it if it is removed meanwhile.
    fn add_group(
        &self,
        backup: &mut BackupWriter<impl Write>,
        group: GroupId,
        lines: &Lines,
    ) -> Result<(), BackupError> {
        let (begin, mut pauses) = (Instant::now(), Backoff::new(PAUSE.0, PAUSE.1, u64::from(group.0)));
        loop {
            let trouble = match self.export(group).map(exported) {
                Some(Ok(export)) => return self.write_group(backup, group, export).map_err(not_written),
                Some(Err(trouble)) => trouble,
                None => match self.copy_group(backup, group, lines)? {
                    Ok(()) => return Ok(()),
                    Err(trouble) => trouble,
                },
            };
            if self.ground.book.groups.read().was_removed(group) {
                return Ok(());
            }
            if begin.elapsed() >= PATIENCE {
                let name = self.name_of(group);
                let what = if group == GroupId::MAIN { "the servers' own state" } else { name.as_str() };
                return Err(BackupError::NotTaken(format!(
                    "no server can give a current copy of {what} ({trouble}). Check that a majority of its replicas is running, then try again"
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
        lines: &Lines,
    ) -> Result<Result<(), String>, BackupError> {
        let mut trouble = "no server has a replica".to_owned();
        for address in self.ground.book.servers(group, None).addresses {
            let request = Request::Backup { group: Some(group) };
            let fetching = Fetching::begin(lines.to(&address), &request);
            let stream = fetching.map_err(RecordError::from).and_then(Stream::open);
            match stream.map_err(Failure::Source).and_then(|stream| backup.copy_group(stream)) {
                Ok(()) => return Ok(Ok(())),
                Err(Failure::Source(error)) => trouble = error.to_string(),
                Err(Failure::Output(error)) => return Err(not_written(error)),
            }
        }
        Ok(Err(trouble))
    }

    /// Begins to copy a group's state, if the group has a replica on this server.
    fn export(&self, group: GroupId) -> Option<Ticket<Export>> {
        let main = &self.operator.main;
        Some(if group == GroupId::MAIN { main.export() } else { self.replica(group)?.export() })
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
            state_version: self.ground.book.versions.in_force(group),
            voters: membership.voters.incoming.nodes().iter().map(|node| node.0).collect(),
            bytes: 0,
        };
        backup.add_group(&summary, write)
    }

    fn name_of(&self, group: GroupId) -> String {
        let catalogue = self.ground.book.groups.read();
        catalogue.group(group).map(|entry| entry.name.clone()).unwrap_or_default()
    }
}

/// Waits until the copy has begun.
fn exported(ticket: Ticket<Export>) -> Result<Export, String> {
    match ticket.wait(PATIENCE) {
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
