//! The state machine of a group: the user's state, and the library's own data beside it.

use std::{
    any::Any,
    collections::BTreeSet,
    io::{self, Read},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;

use super::{
    digests::{DigestType, Digests},
    metadata_cache::MetadataCache,
    reads::Readable,
    watchers::Watchers,
};
use crate::{
    consensus::{LogIndex, SnapshotWriter},
    data_dir::Versions,
    error::ProgramTooOld,
    group::GroupId,
    metadata::{SystemCommand, SystemReply, SystemSnapshot, SystemState},
    protocol::{Reply, VersionSupport},
    state_machine::{
        ApplyError, Commit, RestoreError, StateError, StateMachine, UnknownCommand, response_of,
    },
    typed::{self, DatabaseError, MachineOf, State, Stored},
};

/// Stands for the state machine of any group. All of them have the same types of responses and queries.
pub(crate) type ErasedMachine = ReplicaMachine<()>;

/// The indexes of the commands that are skipped if they panic.
pub(crate) type SkippedCommands = BTreeSet<u64>;

/// Reads the user's state, and can register for its next change.
pub(crate) struct ReplicaQuery(pub(super) Box<QueryFn>);

type QueryFn = dyn FnOnce(&dyn Readable, &Watchers) + Send;

/// The user's state and the library's own data.
pub(crate) struct ReplicaMachine<S: State> {
    user: S::Machine,
    system: System,
    watchers: Watchers,
    /// Whether this batch has changed the user's state since its last digest.
    is_changed: bool,
    /// The comparison and the index of a digest that waits for the next commit. Boxed, because it is rare.
    uncommitted_digest: Option<Box<(u64, LogIndex)>>,
}

/// The part of the state machine that does not depend on the user's type.
pub(super) struct System {
    pub(super) group: GroupId,
    pub(super) state: SystemState,
    /// `None` except in the main group, whose state machine changes the metadata in place.
    pub(super) metadata: Option<Arc<MetadataCache>>,
    pub(super) versions: Arc<Versions>,
    pub(super) digests: Arc<Digests>,
    pub(super) skipped: SkippedCommands,
}

impl System {
    /// Returns the library's part of a snapshot.
    fn encode(&self) -> Vec<u8> {
        let cluster = self.metadata.as_ref().map(|metadata| metadata.read());
        SystemSnapshot::encode(self.state, cluster.as_deref())
    }

    /// Returns a function that writes the library's part of a snapshot, and then calls `write_user`.
    fn writer(&self, write_user: SnapshotWriter) -> SnapshotWriter {
        let bytes = self.encode();
        Box::new(move |output| {
            output.write_all(&bytes)?;
            write_user(output)
        })
    }

    /// Reads the library's part of a snapshot. Checks the version before the user's state is read, because an older
    /// program may not know its type.
    fn read(&self, snapshot: &mut dyn Read) -> Result<SystemSnapshot, RestoreError> {
        self.check(SystemSnapshot::read(snapshot)?)
    }

    pub(super) fn check(&self, system: SystemSnapshot) -> Result<SystemSnapshot, RestoreError> {
        if system.cluster.is_some() != self.metadata.is_some() {
            return Err(RestoreError::new("the snapshot belongs to another group"));
        }
        self.versions.activate(self.group, system.state.version).map_err(RestoreError::new)?;
        Ok(system)
    }

    pub(super) fn restore(&mut self, snapshot: SystemSnapshot) {
        self.state = snapshot.state;
        if let (Some(metadata), Some(cluster)) = (&self.metadata, snapshot.cluster) {
            metadata.restore(cluster);
        }
    }
}

impl<S: State> ReplicaMachine<S> {
    pub(super) fn new(user: S::Machine, system: System) -> Self {
        system.digests.on_changed(system.group);
        Self { user, system, watchers: Watchers::new(), is_changed: false, uncommitted_digest: None }
    }

    /// Begins the digest for the comparison `id` at its command, if this server expects it.
    fn begin_digest(&mut self, id: u64, index: LogIndex) {
        if !self.system.digests.is_expected(self.system.group, id) {
            return;
        }
        self.is_changed = false;
        if self.user.is_durable() {
            // A view of a state on disk shows only what is committed.
            self.uncommitted_digest = Some(Box::new((id, index)));
        } else {
            self.system.digests.begin((self.system.group, id), index, self);
        }
    }

    /// Tells the user's state of the epoch, unless it knows it. Called before anything else changes that state.
    fn tell_epoch(&mut self) {
        if !std::mem::replace(&mut self.system.state.is_epoch_told, true) {
            self.user.begin_epoch(self.system.state.epoch);
        }
    }

    /// Tells a state on disk of the epoch after it was opened, because it does not store it.
    fn remind_of_epoch(&mut self) {
        if self.user.is_durable() {
            self.user.begin_epoch(self.system.state.epoch);
        }
    }

    fn apply_system(&mut self, index: LogIndex, command: SystemCommand) -> Result<SystemReply, ApplyError> {
        let system = &mut self.system;
        Ok(match command {
            SystemCommand::BeginEpoch(at_least) => {
                let epoch = system.state.begin_epoch(at_least);
                self.tell_epoch();
                SystemReply::Epoch(epoch)
            }
            SystemCommand::BeginVersion(version) => {
                system.versions.activate(system.group, version).map_err(UnknownCommand::new)?;
                while system.state.version < version {
                    system.state.version += 1;
                    self.user.begin_version(system.state.version)?;
                }
                self.is_changed = true;
                SystemReply::Done
            }
            SystemCommand::Digest(id) => {
                self.begin_digest(id, index);
                SystemReply::Done
            }
            SystemCommand::Members(_) | SystemCommand::Groups(_) | SystemCommand::Supersede(_) => {
                system.metadata.as_ref().map_or(SystemReply::Done, |metadata| metadata.apply(command))
            }
        })
    }
}

/// Encodes the reply of the user's state. The command cannot be undone, so a failure is only reported to its caller.
fn encode_reply<S: State>(Stored(reply): Stored<S::Reply>) -> Reply {
    match catch_unwind(AssertUnwindSafe(|| typed::encode_to_vec(&reply))) {
        Ok(Ok(reply)) => Reply::User(reply.into()),
        Ok(Err(error)) => Reply::NotEncoded(error.to_string()),
        Err(_) => Reply::NotEncoded("its serde implementation has panicked".to_owned()),
    }
}

impl<S: State> Readable for ReplicaMachine<S> {
    fn borrow_view(&self) -> Option<&dyn Any> {
        Some(self.user.borrow_view()?)
    }

    fn view(&self) -> Result<Box<dyn Any + Send>, DatabaseError> {
        Ok(Box::new(self.user.view()?))
    }

    fn digest_type(&self) -> DigestType {
        DigestType::of::<S>()
    }
}

impl<S: State> StateMachine for ReplicaMachine<S> {
    type Response = Reply;
    type Query = ReplicaQuery;
    type Answer = ();

    fn apply(&mut self, index: LogIndex, command: &Bytes) -> Reply {
        response_of(self.try_apply(index, command))
    }

    fn check(command: &Bytes) -> Result<(), UnknownCommand> {
        match SystemCommand::decode(command)? {
            Some(SystemCommand::BeginVersion(needed)) => {
                ProgramTooOld::check(VersionSupport { known: S::VERSION, needed })
                    .map_err(UnknownCommand::new)
            }
            Some(_) => Ok(()),
            None => S::Machine::check(command),
        }
    }

    fn try_apply(&mut self, index: LogIndex, command: &Bytes) -> Result<Reply, ApplyError> {
        let system_command = SystemCommand::decode(command)?;
        self.tell_epoch();
        self.is_changed |= system_command.is_none();
        match system_command {
            Some(command) => self.apply_system(index, command).map(Reply::System),
            None if self.system.skipped.contains(&index.0) => {
                Ok(self.user.apply_or_skip(command)?.map_or(Reply::Skipped, encode_reply::<S>))
            }
            None => self.user.try_apply(index, command).map(encode_reply::<S>),
        }
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), StateError> {
        self.tell_epoch();
        self.user.advance_time(passed)
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.user.next_deadline()
    }

    fn end_batch(&mut self) {
        self.user.end_batch();
        if std::mem::take(&mut self.is_changed) {
            self.system.digests.on_changed(self.system.group);
        }
        self.watchers.notify();
    }

    fn query(&self, query: ReplicaQuery) {
        (query.0)(self, &self.watchers);
    }

    fn epoch(&self) -> u64 {
        self.system.state.epoch
    }

    fn is_durable(&self) -> bool {
        self.user.is_durable()
    }

    fn needs_commit(&self) -> bool {
        self.user.needs_commit() || self.uncommitted_digest.is_some()
    }

    fn replaces_metadata(&self) -> bool {
        self.user.replaces_metadata()
    }

    fn commit(&mut self, metadata: &[u8]) -> Result<Commit<Reply>, StateError> {
        let commit = self.user.commit(&self.system.record(self.user.replaces_metadata(), metadata))?;
        if matches!(commit, Commit::Done) {
            self.system.on_committed();
            if let Some((id, index)) = self.uncommitted_digest.take().map(|digest| *digest) {
                self.system.digests.begin((self.system.group, id), index, self);
            }
        }
        Ok(commit.map(encode_reply::<S>))
    }

    fn sync(&mut self) -> Result<(), StateError> {
        self.user.sync()
    }

    fn recover(&mut self) -> Result<Vec<Vec<u8>>, StateError> {
        let records = self.system.recover(&self.user.recover()?).map_err(StateError::new)?;
        self.remind_of_epoch();
        Ok(records)
    }

    fn checkpoint_marker(&self) -> SnapshotWriter {
        self.system.writer(self.user.checkpoint_marker())
    }

    fn snapshot(&self) -> SnapshotWriter {
        self.system.writer(self.user.snapshot())
    }

    fn export(&self) -> SnapshotWriter {
        self.system.writer(self.user.export())
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        let system = self.system.read(snapshot)?;
        // A restored cluster may begin with a snapshot from before the first command, which does not contain the user's
        // state. In that case keep the initial state of the program.
        if let Some(mut state) = unless_empty(snapshot)? {
            self.user.restore(&mut *state)?;
        }
        self.system.restore(system);
        self.system.digests.on_changed(self.system.group);
        self.remind_of_epoch();
        self.watchers.notify();
        Ok(())
    }
}

/// Returns the rest of `snapshot`, or `None` if nothing follows.
fn unless_empty(snapshot: &mut dyn Read) -> io::Result<Option<Box<dyn Read + '_>>> {
    let mut first = Vec::new();
    snapshot.take(1).read_to_end(&mut first)?;
    if first.is_empty() { Ok(None) } else { Ok(Some(Box::new(io::Cursor::new(first).chain(snapshot)))) }
}
