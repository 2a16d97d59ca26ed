//! Repair tests that use real logs, connected in-process instead of over a network.

mod decisions;
mod places;
mod ranges;

use std::{cell::Cell, collections::BTreeMap, ffi::OsString, fs, io, path::Path, sync::Arc};

use tempfile::TempDir;

use observed_files::Observed;

use super::{
    plan::Summaries,
    repairer::{PeerLogs, RepairState, Repairer},
};
use crate::{
    consensus::{
        Entries, Entry, EntryId, HardState, LogIndex, Membership, NodeId, Ready, Snapshot, Storage as _,
        StorageWriter as _,
    },
    group::GroupId,
    health::Conditions,
    log::{
        DiskLog, DiskOptions, DiskReader, DiskStorage, OpenError,
        internals::{LogRepair as _, LogSummary, OnCorruption, Overrides, ReaderRepair as _, open_log},
    },
    logging,
    node::Export,
    protocol::ReplicaSummary,
};

const MAIN: GroupId = GroupId::DEFAULT;
const PAGE: usize = 4096;

fn options(files: &Observed) -> DiskOptions {
    DiskOptions {
        segment_bytes: 32 << 10,
        file_system: Arc::new(files.clone()),
        overrides: Overrides { log_seed: Some(7) },
    }
}

fn members() -> Membership {
    Membership::of_voters([1, 2, 3].map(NodeId))
}

/// Returns an entry whose command is easy to search for in a file.
fn entry(index: u64, term: u64) -> Entry {
    Entry::command(EntryId::new(term, index), format!("<{index}@{term}>{:.<100}", "").into_bytes())
}

/// Writes entries, given as (index, term) pairs, in one frame.
fn append(storage: &mut DiskStorage, entries: impl IntoIterator<Item = (u64, u64)>, commit: u64) {
    let entries: Vec<_> = entries.into_iter().map(|(index, term)| entry(index, term)).collect();
    let term = entries.last().unwrap().id.term;
    let hard_state = Some(HardState { term, commit: LogIndex(commit), ..HardState::default() });
    let entries = vec![Entries::try_from(entries).unwrap()];
    storage.write(&Ready { entries, hard_state, must_sync: true, ..Ready::default() }).unwrap();
}

fn compact(storage: &mut DiskStorage, index: u64, keep: u64) {
    let (last, data) = (EntryId::new(1, index), format!("<state {index}>").into_bytes().into());
    storage.compact(Snapshot { last, membership: members(), data }, keep).unwrap();
}

/// An in-memory copy of a log's files.
#[derive(Clone)]
struct Image(BTreeMap<OsString, Vec<u8>>);

impl Image {
    fn of(directory: &Path) -> Self {
        let files = fs::read_dir(directory).unwrap().map(Result::unwrap);
        // Windows does not allow reading a locked file.
        let files = files.filter(|file| file.file_name() != "lock");
        Self(files.map(|file| (file.file_name(), fs::read(file.path()).unwrap())).collect())
    }

    /// Returns the log of a server that ran `script` and then either closed the log or was killed.
    fn written(node: u64, is_closed: bool, script: impl FnOnce(&DiskLog, &mut DiskStorage)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let log = DiskLog::open(directory.path(), options(&Observed::default()), logging::discard()).unwrap();
        let mut storage = log.group(MAIN, NodeId(node), members()).unwrap();
        script(&log, &mut storage);
        let killed = Self::of(directory.path());
        drop((storage, log));
        if is_closed { Self::of(directory.path()) } else { killed }
    }

    /// Returns a log with one separately written entry per element of `terms`, committed up to `commit`.
    fn with_terms(node: u64, is_closed: bool, terms: &[u64], commit: u64) -> Self {
        Self::written(node, is_closed, |_, storage| {
            (1..).zip(terms).for_each(|(index, term)| append(storage, [(index, *term)], commit.min(index)));
        })
    }

    /// Flips a bit in the last occurrence of `<text>`.
    fn corrupt(mut self, text: &str) -> Self {
        let text = format!("<{text}>");
        let found = self.0.values_mut().rev().find_map(|bytes| Some((last_position(bytes, &text)?, bytes)));
        let (at, bytes) = found.unwrap_or_else(|| panic!("{text} not found in any file"));
        bytes[at + 1] ^= 0x40;
        self
    }
}

fn last_position(bytes: &[u8], text: &str) -> Option<usize> {
    bytes.windows(text.len()).rposition(|window| window == text.as_bytes())
}

/// A server whose replicas are not running.
struct Server {
    log: DiskLog,
    repairer: Repairer,
    leads_in: Option<u64>,
    directory: TempDir,
}

impl Server {
    fn open(image: &Image) -> Self {
        Self::open_in(&Observed::default(), image)
    }

    fn open_in(files: &Observed, image: &Image) -> Self {
        Self::try_open(options(files), image).unwrap()
    }

    fn try_open(options: DiskOptions, image: &Image) -> Result<Self, OpenError> {
        let (directory, conditions) = (tempfile::tempdir().unwrap(), Conditions::new(logging::discard()));
        image.0.iter().for_each(|(name, bytes)| fs::write(directory.path().join(name), bytes).unwrap());
        let log = open_log(directory.path(), options, OnCorruption::Repair, conditions.clone())?;
        Ok(Self {
            log,
            repairer: Repairer::new(conditions, Box::new(|group| group.to_string())),
            leads_in: None,
            directory,
        })
    }

    /// Returns the files as they would be after a crash.
    fn image(&self) -> Image {
        Image::of(self.directory.path())
    }

    fn reader(&self) -> DiskReader {
        self.log.reader(MAIN).unwrap().unwrap()
    }

    fn summary(&self) -> LogSummary {
        self.reader().summary()
    }

    /// Returns the entries as `index@term`, prefixing corrupt ones with `!`. Verifies the commands of the
    /// intact ones.
    fn held(&self) -> String {
        let (reader, summary) = (self.reader(), self.summary());
        let describe = |index| {
            let own = entry(index, summary.term(index).unwrap());
            let read = reader.entries(LogIndex(index), LogIndex(index), 0);
            read.iter().for_each(|read| assert_eq!(read[0], own));
            format!("{}{}", if read.is_ok() { "" } else { "!" }, own.id)
        };
        (summary.base + 1..=summary.last).map(describe).collect::<Vec<_>>().join(" ")
    }

    /// Runs repair rounds on the main group until it is repaired or blocked. Returns the reason if it is
    /// blocked.
    fn repair(&mut self, others: &Others<'_>) -> Option<String> {
        loop {
            match self.repairer.round(&self.log, &[MAIN], others).remove(0).1 {
                RepairState::Repaired => return None,
                RepairState::InProgress => {}
                RepairState::Waiting(reason) => return Some(reason),
                RepairState::NeedsSnapshot { index, .. } => return Some(format!("a snapshot with {index}")),
            }
        }
    }
}

/// The responding servers, the number of entries they have sent, and a server whose data is lost.
struct Others<'a>(Vec<&'a Server>, Cell<usize>, Option<NodeId>);

fn others<'a>(servers: impl IntoIterator<Item = &'a Server>) -> Others<'a> {
    Others(servers.into_iter().collect(), Cell::new(0), None)
}

impl Others<'_> {
    fn reader(&self, server: NodeId, group: GroupId) -> DiskReader {
        let server = self.0.iter().find(|other| other.summary().replica == Some(server.0)).unwrap();
        server.log.reader(group).unwrap().unwrap()
    }
}

impl PeerLogs for Others<'_> {
    fn initial_members(&self, _group: GroupId) -> Option<Membership> {
        Some(members())
    }

    fn is_lost(&self, server: NodeId) -> bool {
        self.2 == Some(server)
    }

    fn summaries(&self, groups: &[GroupId]) -> BTreeMap<GroupId, Summaries> {
        let summary = |group, server: &Server| {
            let log = server.log.summary(group).unwrap().unwrap();
            let state = if log.is_snapshot_corrupt { 0 } else { log.snapshot };
            (
                NodeId(server.summary().replica.unwrap()),
                ReplicaSummary { log, state, leads_in: server.leads_in },
            )
        };
        groups
            .iter()
            .map(|group| (*group, self.0.iter().map(|server| summary(*group, server)).collect()))
            .collect()
    }

    fn entries(&self, server: NodeId, group: GroupId, first: u64, last: u64) -> io::Result<Vec<Entry>> {
        let entries = self
            .reader(server, group)
            .entries(LogIndex(first), LogIndex(last), usize::MAX)
            .map_err(io::Error::other)?;
        self.1.set(self.1.get() + entries.len());
        Ok(entries.to_vec())
    }

    fn snapshot(&self, server: NodeId, group: GroupId, _least: u64) -> io::Result<Export> {
        let Snapshot { last, membership, data } = self
            .reader(server, group)
            .snapshot()
            .map_err(io::Error::other)?
            .ok_or(io::ErrorKind::NotFound)?;
        let write = move |output: &mut dyn io::Write| io::copy(&mut data.open()?, output).map(drop);
        Ok(Export { last, membership, epoch: 0, write: Box::new(write) })
    }
}
