//! The state machine of a group: the user's state, and the library's own data beside it.

use std::{
    any::Any,
    io::{self, Read},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;

use super::{
    digests::{DigestType, Digests},
    failure::Calls,
    metadata_cache::MetadataCache,
    reads::Readable,
    versions::Versions,
    watchers::Watchers,
};
use crate::{
    consensus::{LogIndex, SnapshotWriter},
    error::ProgramTooOld,
    group::GroupId,
    metadata::{Method, Suspended, SystemCommand, SystemReply, SystemSnapshot, SystemState},
    protocol::{Reply, VersionSupport},
    state_machine::{
        ApplyError, Commit, RestoreError, StateError, StateMachine, UnknownCommand, response_of,
    },
    typed::{self, DatabaseError, MachineOf, State, Stored},
};

/// Stands for the state machine of any group. All of them have the same types of responses and queries.
pub(crate) type ErasedMachine = ReplicaMachine<()>;

/// When the leader lets time pass for a state whose `next_deadline` has panicked.
const UNKNOWN_DEADLINE: Duration = Duration::from_secs(1);

/// Reads the user's state, and can register for its next change.
pub(crate) struct ReplicaQuery(pub(super) Box<QueryFn>);

type QueryFn = dyn FnOnce(&dyn Readable, &Watchers) + Send;

/// The user's state and the library's own data.
pub(crate) struct ReplicaMachine<S: State> {
    user: S::Machine,
    pub(super) system: System,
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
    pub(super) calls: Calls,
}

impl System {
    /// Returns the library's part of a snapshot.
    fn encode(&self) -> Vec<u8> {
        let cluster = self.metadata.as_ref().map(|metadata| metadata.read());
        SystemSnapshot::encode(&self.state, cluster.as_deref())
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
        self.versions.require(self.group, system.state.version).map_err(RestoreError::new)?;
        Ok(system)
    }

    pub(super) fn restore(&mut self, snapshot: SystemSnapshot) {
        self.state = snapshot.state;
        self.versions.activate(self.group, self.state.version);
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

    /// Makes the state machine what it was before its node loaded it: the state is `initial`, and the epoch `epoch`.
    pub(super) fn reset(&mut self, initial: S, epoch: u64) -> Result<(), StateError> {
        self.system.restore(SystemSnapshot { state: SystemState::new(epoch), cluster: None });
        self.uncommitted_digest = None;
        self.user.reset(initial)
    }

    /// Has all waiting reads check the state again.
    pub(super) fn wake_watchers(&mut self) {
        self.watchers.notify();
    }

    /// Calls a method that changes the user's state. Returns `None` if the call is skipped. If it fails, the replica halts.
    fn call<T, E: From<StateError>>(
        &mut self,
        method: Method,
        call: impl FnOnce(&mut S::Machine) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        if !self.system.calls.begin(method, &mut self.system.state)? {
            return Ok(None);
        }
        let result = call(&mut self.user)?;
        self.system.calls.end();
        Ok(Some(result))
    }

    fn begin_version(&mut self, version: u32) -> Result<(), ApplyError> {
        let (group, active) = (self.system.group, self.system.state.version);
        self.system.versions.require(group, version).map_err(UnknownCommand::new)?;
        let migrate =
            |user: &mut S::Machine| (active..version).try_for_each(|old| user.begin_version(old + 1));
        if active < version && self.call(Method::BeginVersion, migrate)?.is_some() {
            self.system.state.version = version;
            self.system.versions.activate(group, version);
        }
        Ok(())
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
    fn tell_epoch(&mut self) -> Result<(), StateError> {
        if !std::mem::replace(&mut self.system.state.is_epoch_told, true) {
            let epoch = self.system.state.epoch;
            self.call(Method::BeginEpoch, |user| {
                user.begin_epoch(epoch);
                Ok::<(), StateError>(())
            })?;
            // This method leaves nothing to commit.
            self.system.calls.end_commit();
        }
        Ok(())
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
                self.tell_epoch()?;
                SystemReply::Epoch(epoch)
            }
            SystemCommand::BeginVersion(version) => {
                self.begin_version(version)?;
                self.is_changed = true;
                SystemReply::Done
            }
            SystemCommand::Digest(id) => {
                self.begin_digest(id, index);
                SystemReply::Done
            }
            SystemCommand::Skip(_) => SystemReply::Done,
            SystemCommand::Resume => {
                system.state.suspended = Suspended::default();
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
    match catch_unwind(AssertUnwindSafe(|| typed::encode_to_vec::<S::Reply>(reply))) {
        // Sessions store it, so give the spare capacity back.
        Ok(Ok(reply)) => Reply::User(reply.into_boxed_slice().into()),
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
        self.tell_epoch()?;
        self.is_changed |= system_command.is_none();
        match system_command {
            Some(command) => self.apply_system(index, command).map(Reply::System),
            None => {
                let reply = self.call(Method::Apply, |user| user.try_apply(index, command))?;
                Ok(reply.map_or(Reply::Skipped, encode_reply::<S>))
            }
        }
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), StateError> {
        self.tell_epoch()?;
        self.call(Method::AdvanceTime, |user| user.advance_time(passed)).map(drop)
    }

    fn next_deadline(&self) -> Option<Duration> {
        if self.system.state.suspended.advance_time {
            return None;
        }
        // This method cannot damage the state, and its result only says when to look again.
        catch_unwind(AssertUnwindSafe(|| self.user.next_deadline())).unwrap_or(Some(UNKNOWN_DEADLINE))
    }

    fn end_batch(&mut self) {
        self.user.end_batch();
        if std::mem::take(&mut self.is_changed) {
            self.system.digests.on_changed(self.system.group);
        }
        self.watchers.notify();
    }

    fn query(&self, query: ReplicaQuery) {
        if !self.system.calls.is_halted {
            (query.0)(self, &self.watchers);
        }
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
        let record = self.system.record(self.user.replaces_metadata(), metadata);
        self.system.calls.begin_commit();
        let commit = self.user.commit(&record)?;
        self.system.calls.end_commit();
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
