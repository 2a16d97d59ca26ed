//! The [ledger](quorate_simulator::ledger) as an on-disk state machine, backed by a small database with a write-ahead
//! log.
//!
//! A commit appends a record to the file without an fsync. A power failure may lose or corrupt any unsynced
//! record, and the database then recovers to the last commit before the first missing one. A blocking sync
//! replaces the file with a single record of the full state. Most other syncs run on a background thread,
//! which fsyncs the file after a delay.
//!
//! Version 1 of the application commits most commands in batches. The latest version commits each command
//! separately. Both versions reject some commits.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io::{self, Read, Write},
    mem,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use quorate::{
    internals::env,
    log::{File, OpenMode},
    state::{
        self, Commit, DatabaseError, DatabaseSnapshot, Digest, OnDiskStateMachine, SnapshotFile, SyncFn,
    },
};
use quorate_simulator::{
    commands::{Blob, Command, Known, KnownQuery, View, introduced_in},
    ledger::{Contents, load::SLOW},
    os::{self, Process},
    violation::fail,
};
use serde::{Deserialize, Serialize};

/// The chunk size in which an on-disk state machine exports a snapshot. Exceeds the library's read-ahead.
const EXPORT_BYTES: usize = 3 << 19;

const FILE_NAME: &str = "ledger";

/// The size of the length and checksum that precede each record.
const RECORD_HEADER_BYTES: u64 = 16;

/// The on-disk state machine of an application that supports versions up to `VERSION`.
pub(crate) struct Database<const VERSION: u32> {
    contents: Contents,
    metadata: BTreeMap<u32, Bytes>,
    /// The changes since the last commit, if there are any.
    transaction: Option<Transaction>,
    is_synced: bool,
    /// Whether this process wrote the whole file. After a failed fsync, pages written by a previous process
    /// may never reach the disk.
    has_written_file: bool,
    /// Detects a background sync in progress, which holds a clone of this `Arc`.
    sync_token: Arc<()>,
    path: PathBuf,
    log: Log,
}

#[derive(Default)]
struct Transaction {
    positions: BTreeMap<u64, u64>,
    blob: Option<Blob>,
    /// If set, the next commit is rejected with this reply.
    rejection: Option<View>,
}

/// The write-ahead log record for one commit. Large fields of `Contents` are stored only when they change.
#[derive(Serialize, Deserialize)]
struct Record {
    /// The ledger contents, excluding the blob and the `positions` entries stored in earlier records.
    contents: Contents,
    blob: Option<Blob>,
    metadata: BTreeMap<u32, Bytes>,
}

/// A file of records, each prefixed with its length and checksum.
struct Log {
    file: Box<dyn File>,
    end: u64,
    /// The checksum of the last record. Checksums are chained, so that stale records left by a crash are
    /// invalid.
    checksum: u64,
}

impl Log {
    /// Opens or creates the file, and returns the records before the first corrupt one.
    fn open(path: &Path) -> Result<(Self, Vec<Record>), DatabaseError> {
        let file = match os::file_system().open(path, OpenMode::ReadWrite) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                os::file_system().open(path, OpenMode::CreateNew)?
            }
            file => file?,
        };
        let mut bytes = vec![0; usize::try_from(file.size()?)?];
        file.read_exact_at(&mut bytes, 0)?;
        let mut log = Self { file, end: 0, checksum: 0 };
        let mut records = Vec::new();
        let mut rest = &bytes[..];
        while let (Ok(length), Ok(checksum)) = (rest.try_get_u64_le(), rest.try_get_u64_le())
            && let Some((record, after)) = rest.split_at_checked(usize::try_from(length)?)
            && log.checksum_of(record) == checksum
        {
            records.push(state::decode(record)?);
            log.end += RECORD_HEADER_BYTES + length;
            log.checksum = checksum;
            rest = after;
        }
        Ok((log, records))
    }

    fn append(&mut self, record: &Record) -> Result<(), DatabaseError> {
        let record = state::encode(record)?;
        let length = record.len() as u64;
        let checksum = self.checksum_of(&record);
        self.file
            .write_all_at(&[&length.to_le_bytes(), &checksum.to_le_bytes(), &*record].concat(), self.end)?;
        self.end += RECORD_HEADER_BYTES + length;
        self.checksum = checksum;
        Ok(())
    }

    fn checksum_of(&self, record: &[u8]) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.checksum, record).hash(&mut hasher);
        hasher.finish()
    }
}

impl<const VERSION: u32> Database<VERSION> {
    pub(crate) fn open(directory: &Path) -> Result<Self, DatabaseError> {
        let path = directory.join(FILE_NAME);
        let (log, records) = Log::open(&path)?;
        let mut contents = Contents::default();
        let mut metadata = BTreeMap::new();
        for mut record in records {
            let before = mem::replace(&mut contents, record.contents);
            let added = mem::replace(&mut contents.positions, before.positions);
            contents.positions.extend(added);
            contents.blob = record.blob.unwrap_or(before.blob);
            metadata.append(&mut record.metadata);
        }
        Ok(Self {
            contents,
            metadata,
            transaction: None,
            is_synced: false,
            has_written_file: false,
            sync_token: Arc::default(),
            path,
            log,
        })
    }

    /// Opens the database. If it is new, stores the `initial` contents in it.
    pub(crate) fn open_or_seed(directory: &Path, initial: Contents) -> Result<Self, DatabaseError> {
        let mut database = Self::open(directory)?;
        if database.log.end == 0 {
            database.contents = initial.clone();
            database.log.append(&Record { contents: initial, blob: None, metadata: BTreeMap::new() })?;
        }
        Ok(database)
    }

    /// Commits `contents`. Used by bare nodes, which apply commands outside the database.
    pub(crate) fn store(&mut self, contents: &Contents, metadata: &[u8]) -> Result<(), DatabaseError> {
        let mut positions = contents.positions.clone();
        positions.retain(|number, _| !self.contents.positions.contains_key(number));
        self.transaction = Some(Transaction { positions, ..Transaction::default() });
        self.contents = contents.clone();
        self.commit(0, metadata).map(drop)
    }

    fn has_own_commit(command: &Command) -> bool {
        !Self::BATCH_COMMITS || command.number().is_some_and(|number| number.is_multiple_of(3))
    }

    /// Fails the simulation if a background sync is in progress. `call` names the method that was called.
    fn require_no_sync(&self, call: &str) {
        if Arc::strong_count(&self.sync_token) > 1 && Process::current().is_alive() {
            fail(&format!("`{call}` was called during a background sync"));
        }
    }

    /// Returns a copy of the contents. If a transaction is open, sets `broken_rule` in the copy to report
    /// that the method `call` was called during a transaction.
    fn committed(&self, call: &str) -> Contents {
        let mut contents = self.contents.clone();
        if self.transaction.is_some() {
            contents.view.broken_rule = Some(format!("`{call}` was called in an open transaction"));
        }
        contents
    }
}

impl<const VERSION: u32> OnDiskStateMachine for Database<VERSION> {
    type Command = Known<VERSION>;
    type Reply = View;
    type Query = KnownQuery<VERSION>;
    type Answer = View;
    type View = Contents;

    const VERSION: u32 = VERSION;
    const BATCH_COMMITS: bool = VERSION == 1;

    fn apply(&mut self, Known(command): Known<VERSION>) -> Result<View, DatabaseError> {
        let has_own_commit = Self::has_own_commit(&command);
        if has_own_commit && self.transaction.is_some() {
            self.contents.view.broken_rule =
                Some(format!("{command:?} was not applied in its own transaction"));
        }
        let mut reply = self.contents.apply(&command);
        let transaction = self.transaction.get_or_insert_default();
        let Some(number) = command.number() else { return Ok(reply) };
        transaction.positions.extend(self.contents.positions.get_key_value(&number));
        if let Command::Store(_, blob) = command {
            transaction.blob = Some(blob);
        }
        if has_own_commit && number.is_multiple_of(5) {
            // The history checker expects every command to take effect, so only the reply is replaced, and
            // the changes stay for the next commit. The library cannot tell the difference.
            transaction.rejection = Some(reply.clone());
            reply.broken_rule =
                Some("a client received the original reply although the commit was rejected".to_owned());
        }
        Ok(reply)
    }

    fn needs_own_commit(&self, Known(command): &Known<VERSION>) -> bool {
        Self::has_own_commit(command)
    }

    fn digest(view: &Contents) -> Result<Option<Digest>, DatabaseError> {
        // All replicas may record the same contract violation, and their matching digests would hide it.
        match &view.view.broken_rule {
            Some(rule) => Err(rule.clone().into()),
            None => Ok(Some(Digest::of(view)?)),
        }
    }

    fn begin_version(&mut self, version: u32) -> Result<(), DatabaseError> {
        self.transaction.get_or_insert_default();
        self.contents.begin_version(version, VERSION);
        Ok(())
    }

    fn introduced_in(Known(command): &Known<VERSION>) -> u32 {
        introduced_in(command)
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), DatabaseError> {
        self.transaction.get_or_insert_default();
        self.contents.advance_time(passed);
        Ok(())
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        self.contents.time_until_deadline()
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<View>, DatabaseError> {
        self.contents.lock.wait();
        if let Some(reply) = self.transaction.as_mut().and_then(|transaction| transaction.rejection.take()) {
            return Ok(Commit::Rejected(reply));
        }
        let Transaction { positions, blob, .. } = self.transaction.take().unwrap_or_default();
        let all = mem::replace(&mut self.contents.positions, positions);
        let mut contents = self.contents.clone();
        self.contents.positions = all;
        contents.blob = Blob::default();
        let metadata = BTreeMap::from([(key, Bytes::copy_from_slice(metadata))]);
        self.metadata.extend(metadata.clone());
        self.is_synced = false;
        self.log.append(&Record { contents, blob, metadata }).map(|()| Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.metadata.get(&key).map(|metadata| metadata.to_vec()))
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        self.require_no_sync("sync");
        let files = os::file_system();
        let new = self.path.with_extension("new");
        // A crash may have left the temporary file behind.
        let _unused = files.remove(&new);
        let (mut log, _) = Log::open(&new)?;
        let mut contents = self.committed("sync");
        let blob = Some(mem::take(&mut contents.blob));
        log.append(&Record { contents, blob, metadata: self.metadata.clone() })?;
        log.file.sync_all()?;
        // The library fsyncs the directory, which makes the rename durable.
        files.rename(&new, &self.path)?;
        self.log = log;
        self.is_synced = true;
        self.has_written_file = true;
        Ok(())
    }

    fn begin_sync(&mut self) -> Result<Option<SyncFn>, DatabaseError> {
        self.require_no_sync("begin_sync");
        let random = env::random_u64();
        if !self.has_written_file || random.is_multiple_of(8) {
            return Ok(None);
        }
        // Up to a second, but usually much less.
        let delay = Duration::from_millis(1 << (random / 8 % 11));
        let file = os::file_system().open(&self.path, OpenMode::ReadWrite)?;
        let token = Arc::clone(&self.sync_token);
        Ok(Some(Box::new(move || {
            env::thread::sleep(delay);
            let synced = file.sync_all();
            drop(token);
            Ok(synced?)
        })))
    }

    fn view(&self) -> Result<Contents, DatabaseError> {
        Ok(self.committed("view"))
    }

    fn query(view: &Contents, KnownQuery(query): KnownQuery<VERSION>) -> Result<View, DatabaseError> {
        Ok(view.query(&query))
    }

    /// Returns the database file as the snapshot, or a large, slow stream if the ledger has a blob.
    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        self.require_no_sync("snapshot");
        if self.transaction.is_some() || !(self.is_synced || self.metadata.is_empty()) {
            return Err("`snapshot` was called before a sync".into());
        }
        if self.contents.blob.is_empty() {
            let file = os::file_system().open(&self.path, OpenMode::Read)?;
            let read_at = move |buffer: &mut [u8], offset| file.read_exact_at(buffer, offset);
            return Ok(DatabaseSnapshot::Files(vec![SnapshotFile::new(FILE_NAME, self.log.end, read_at)]));
        }
        let bytes = state::encode(&(self.contents.clone(), padding(&self.contents.blob)))?;
        Ok(DatabaseSnapshot::Stream(Box::new(move |output| write_slowly(&bytes, output))))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        (self.contents, _) = state::decode::<(Contents, Blob)>(&bytes)?;
        let positions = self.contents.positions.clone();
        let blob = Some(self.contents.blob.clone());
        self.transaction = Some(Transaction { positions, blob, rejection: None });
        Ok(())
    }
}

impl<const VERSION: u32> Drop for Database<VERSION> {
    fn drop(&mut self) {
        self.require_no_sync("drop");
    }
}

/// Writes a snapshot with delays, like a database that reads from a slow disk.
fn write_slowly(bytes: &[u8], output: &mut dyn Write) -> io::Result<()> {
    for (number, piece) in bytes.chunks(EXPORT_BYTES).enumerate() {
        if number > 0 {
            os::sleep(SLOW);
        }
        output.write_all(piece)?;
    }
    Ok(())
}

/// Returns the padding that a snapshot gets if the state has this blob. Padding makes snapshots large without
/// enlarging every commit.
fn padding(blob: &Blob) -> Blob {
    Blob::new(if blob.is_empty() { 0 } else { EXPORT_BYTES })
}
