//! Wraps a user's on-disk state machine in a ledger.
//!
//! The ledger's contents are stored in the user's database along with the library's metadata. This reveals
//! lost commits, and subjects replies to the user's clients to the same checks as any other reply.

use std::{io::Read, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate::state::{
    self, Commit, DatabaseError, DatabaseSnapshot, Digest, OnDiskStateMachine, SnapshotFile,
};
use serde::{Deserialize, Serialize};

use super::{Contents, wrap_answer};
use crate::{
    commands::{Command, Known, KnownQuery, View, introduced_in},
    os::Process,
    typed::{AnyDatabase, AnyView, Initial},
    violation::fail,
    workload::{
        Replica,
        comparison::{self, Cause},
        contract::script,
        input::Input,
        mirror::{self, Mirror},
        releases,
    },
};

/// A view of the user's database.
pub(crate) struct UserView {
    group: usize,
    pub(crate) view: Mutex<Box<dyn AnyView>>,
}

/// A ledger stored in the user's database. It supports the ledger versions up to `VERSION`.
pub(crate) struct UserDatabase<const VERSION: u32> {
    group: usize,
    /// Declared before `mirror`, so that the database is closed before its directory is deleted.
    user: Box<dyn AnyDatabase>,
    mirror: Mirror,
    record: Record,
    /// The command applied since the last commit and its reply, for the trace.
    applied: Option<(Bytes, Bytes)>,
    /// The cause of the last state change other than a command.
    other_cause: Cause<'static>,
}

/// The record that each commit stores in the user's database.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Record {
    /// The commit's sequence number. The record with the highest number has the current contents.
    number: u64,
    contents: Contents,
    metadata: Option<Bytes>,
}

/// Returns the name of the snapshot file that holds the latest [`Record`]. It is a separate file because the
/// user's snapshot need not include metadata.
fn record_file() -> String {
    format!("{}record", mirror::PREFIX)
}

impl<const VERSION: u32> UserDatabase<VERSION> {
    pub(crate) fn open(group: usize, directory: &Path) -> Result<Self, DatabaseError> {
        let Some(Initial::OnDisk(open)) = releases::initial_state(group) else {
            fail("the state is not on disk")
        };
        script::begin(group);
        let mirror = Mirror::open(directory)?;
        let user = open(mirror.path(), None)?;
        let mut records = Vec::from_iter(mirror::read(&directory.join(record_file()))?);
        for key in 0.. {
            let Some(record) = user.metadata(key)? else { break };
            records.push(record);
        }
        let records =
            records.iter().map(|record| state::decode(record)).collect::<Result<Vec<Record>, _>>()?;
        let record = records.into_iter().max_by_key(|record| record.number).unwrap_or_default();
        Ok(Self { group, user, mirror, record, applied: None, other_cause: Cause::Time })
    }

    /// Returns the user's database for writing. If the database is new, first activates the versions that the
    /// application's previous release supports.
    fn user(&mut self) -> Result<&mut dyn AnyDatabase, DatabaseError> {
        // A killed process's threads keep running briefly.
        if !Process::current().is_alive() {
            return Err("the process was killed".into());
        }
        if self.record.number == 0 {
            for version in releases::versions(self.group, 1) {
                self.user.begin_version(version)?;
            }
            self.store(0, None)?;
        }
        Ok(&mut *self.user)
    }

    /// Commits the user's database together with the record. Returns the replacement reply if the database
    /// rejects the command.
    fn store(&mut self, key: u32, metadata: Option<Bytes>) -> Result<Option<Bytes>, DatabaseError> {
        self.mirror.mark()?;
        self.record.number += 1;
        self.record.metadata = metadata;
        self.user.commit(key, &state::encode(&self.record)?)
    }
}

impl<const VERSION: u32> OnDiskStateMachine for UserDatabase<VERSION> {
    type Command = Known<VERSION>;
    type Reply = View;
    type Query = KnownQuery<VERSION>;
    type Answer = View;
    type View = Contents;

    const VERSION: u32 = VERSION;

    fn apply(&mut self, command: Known<VERSION>) -> Result<View, DatabaseError> {
        let command = Command::from(command);
        self.user()?;
        let before = self.record.contents.view.digest;
        let view = self.record.contents.apply(&command);
        script::record_command(self.group, before, self.record.contents.progress(), &command);
        if let Command::User(.., command) = command {
            let replica = Replica::new(self.group);
            if let Some(replica) = &replica {
                let is_new = replica.reach(&view, view.time);
                replica.begin_step(Input::Command(&command), is_new, || None);
            }
            let reply = self.user()?.apply(&command)?;
            if let Some(replica) = &replica {
                replica.end_step(Input::Command(&command), Some(&reply), || None);
            }
            releases::compare_reply(self.group, &view, &command, &reply);
            self.applied = Some((command, reply.clone()));
            return Ok(View { user_reply: Some(reply), ..view });
        }
        Ok(view)
    }

    fn begin_version(&mut self, version: u32) -> Result<(), DatabaseError> {
        self.user()?;
        self.other_cause = Cause::Version;
        self.record.contents.begin_version(version, VERSION);
        for user_version in releases::versions(self.group, version) {
            self.user.begin_version(user_version)?;
        }
        Ok(())
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), DatabaseError> {
        self.user()?.advance_time(passed)?;
        self.other_cause = Cause::Time;
        self.record.contents.advance_time(passed);
        Ok(())
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        let deadlines = [self.record.contents.time_until_deadline(), self.user.time_until_deadline()];
        deadlines.into_iter().flatten().min()
    }

    fn set_epoch(&mut self, epoch: u64) {
        self.user.set_epoch(epoch);
    }

    fn introduced_in(command: &Known<VERSION>) -> u32 {
        introduced_in(&command.clone().into())
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<View>, DatabaseError> {
        self.user()?;
        if let Some(reply) = self.store(key, Some(Bytes::copy_from_slice(metadata)))? {
            if let Some((_, applied_reply)) = &mut self.applied {
                *applied_reply = reply.clone();
            }
            return Ok(Commit::Rejected(View {
                user_reply: Some(reply),
                ..self.record.contents.view.clone()
            }));
        }
        let applied = self.applied.take();
        let view = self.user.view()?;
        let cause = match &applied {
            Some((command, _)) => Cause::Command(command),
            None => self.other_cause,
        };
        comparison::compare(
            self.group,
            self.record.contents.progress(),
            cause,
            || view.digest().ok()?,
            || None,
        );
        if let Some(replica) = Replica::new(self.group) {
            if let Some((command, reply)) = &applied {
                replica.note(Input::Command(command), Some(reply));
            }
            replica.check(&*view.as_any());
        }
        Ok(Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        let Some(encoded) = self.user.metadata(key)? else { return Ok(None) };
        let record: Record = state::decode(&encoded)?;
        Ok(record.metadata.map(Vec::from))
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        self.user()?.sync()?;
        self.mirror.sync()
    }

    /// Runs the user's background sync inline: it makes real system calls, so no simulated thread could run
    /// concurrently anyway. Returning `None` makes the server call `sync`, which writes the [`mirror`] image.
    fn begin_sync(&mut self) -> Result<Option<state::SyncFn>, DatabaseError> {
        self.user()?.sync_in_two_steps()?;
        Ok(None)
    }

    fn view(&self) -> Result<Contents, DatabaseError> {
        let mut contents = self.record.contents.clone();
        contents.user_view =
            Some(Arc::new(UserView { group: self.group, view: Mutex::new(self.user.view()?) }));
        Ok(contents)
    }

    fn query(view: &Contents, KnownQuery(query): KnownQuery<VERSION>) -> Result<View, DatabaseError> {
        match (query.user_query(), &view.user_view) {
            (Some(user_query), Some(user)) => {
                script::record_query(user.group, user_query);
                Ok(wrap_answer(&query, &view.view, user.view.lock().query(user_query)?))
            }
            _ => Ok(view.query(&query)),
        }
    }

    fn digest(view: &Contents) -> Result<Option<Digest>, DatabaseError> {
        let mut digest = Digest::of(view)?;
        if let Some(user) = &view.user_view
            && releases::is_comparable(&view.view)
        {
            digest += user.view.lock().digest()?.unwrap_or_default();
        }
        Ok(Some(digest))
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let record = state::encode(&self.record)?;
        Ok(match self.user.snapshot()? {
            DatabaseSnapshot::Files(mut files) => {
                files.push(SnapshotFile::new(record_file(), record.len() as u64, move |buffer, offset| {
                    let start = usize::try_from(offset).unwrap_or(usize::MAX);
                    let mut rest = record.get(start..).unwrap_or_default();
                    rest.read_exact(buffer)
                }));
                DatabaseSnapshot::Files(files)
            }
            DatabaseSnapshot::Stream(write) => DatabaseSnapshot::Stream(Box::new(move |output| {
                output.write_all(&(record.len() as u64).to_le_bytes())?;
                output.write_all(&record)?;
                write(output)
            })),
        })
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        let mut length = [0; 8];
        snapshot.read_exact(&mut length)?;
        let mut record = Vec::new();
        snapshot.take(u64::from_le_bytes(length)).read_to_end(&mut record)?;
        self.record = state::decode(&record)?;
        self.user.restore(snapshot)
    }
}

impl<const VERSION: u32> Drop for UserDatabase<VERSION> {
    fn drop(&mut self) {
        self.mirror.leave();
    }
}
