//! The state machine of a group. It consists of the user's state and the library's own data, which are called the
//! register.

use std::{
    io::{self, Read, Write},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    address_book::AddressBook,
    catalogue::GroupReply,
    changes::{Changes, ReplicaQuery},
    codec,
    directory::{ChangeReply, Directory},
    register::{Order, OrderReply, Register},
    skipping::Skipped,
    versions::Knowledge,
};
use crate::{
    consensus::{LogIndex, SnapshotWriter},
    group::GroupId,
    runtime::call,
    sessions::{SessionCommand, Sessions, StoredResponse},
    state_machine::{ApplyError, RestoreError, StateError, StateMachine, UnknownCommand, response_of},
    typed::{self, MachineOf, State, Stored},
};

/// The state machine of the nodes of servers.
pub type Machine<R> = Sessions<Replica<R>>;

/// The user's state and the register.
pub struct Replica<R: State> {
    state_machine: R::Machine,
    register: Register,
    skipped: Skipped,
    group: GroupId,
    /// Tracks which version of the state the program must support.
    book: Arc<AddressBook>,
    /// The readers that wait until the state changes.
    changes: Changes,
}

/// The response to a command.
#[derive(Clone, PartialEq, Debug)]
pub enum ReplicaResponse<T> {
    /// The reply of the user's state.
    Reply(Stored<T>),
    /// The reply of the directory of servers.
    Change(ChangeReply),
    /// The servers have [skipped](super::skipping) the command, because it makes them panic.
    Skipped,
    /// The reply of the catalogue of groups.
    Groups(GroupReply),
    /// The command was applied, but the reply of the user's state could not be encoded for this reason. Only decoding
    /// creates this: the state machine keeps the reply itself until it restores a snapshot.
    NotEncoded(Arc<str>),
}

impl<R: State> Replica<R> {
    /// Returns the state machine of the main group. The initial state and directory must be the same on all servers.
    pub(crate) fn new(state: R::Machine, directory: Directory, book: Arc<AddressBook>) -> Self {
        Self::with(state, Register::of_cluster(directory, Arc::clone(&book)), GroupId::MAIN, book)
    }

    /// Returns the state machine of any other group. Its fencing tokens begin with `epoch`.
    pub(super) fn of_group(state: R::Machine, group: GroupId, book: Arc<AddressBook>, epoch: u64) -> Self {
        Self::with(state, Register::of_group(epoch), group, book)
    }

    fn with(state_machine: R::Machine, register: Register, group: GroupId, book: Arc<AddressBook>) -> Self {
        let (skipped, changes) = (Skipped::new(), Changes::new());
        Self { state_machine, register, skipped, group, book, changes }
    }

    /// Sets the commands that are skipped if they panic.
    pub(super) fn skipping(mut self, skipped: Skipped) -> Self {
        self.skipped = skipped;
        self
    }

    /// Returns the user's state.
    pub(crate) fn state(&self) -> &R::View {
        self.state_machine.view()
    }

    /// Returns a function that writes the register, and then calls `write_state`.
    fn after_register(&self, write_state: SnapshotWriter) -> SnapshotWriter {
        let register = self.register.encode();
        Box::new(move |output| {
            write_register(register.as_ref().map_err(|error| io::Error::other(error.clone()))?, output)?;
            write_state(output)
        })
    }

    /// Returns the version of the state that has introduced the command of a session, as far as this program knows it.
    pub(super) fn introduced_in(command: &Bytes) -> u32 {
        match SessionCommand::decode(command) {
            Ok(
                SessionCommand::Plain(command)
                | SessionCommand::Apply { command, .. }
                | SessionCommand::Once { command, .. },
            ) if Order::decode(&command).is_none() => {
                typed::decode(&command).map_or(1, |command| R::introduced_in(&command))
            }
            _ => 1,
        }
    }
}

impl<R: State> StateMachine for Replica<R> {
    type Response = ReplicaResponse<R::Reply>;
    type Query = ReplicaQuery<R::View>;
    type Answer = ();

    fn apply(&mut self, index: LogIndex, command: &Bytes) -> Self::Response {
        response_of(self.try_apply(index, command))
    }

    fn check(command: &Bytes) -> Result<(), UnknownCommand> {
        match Order::decode(command).transpose()? {
            Some(Order::BeginVersion(needed)) => {
                Knowledge { known: R::VERSION, needed }.check().map_err(UnknownCommand::new)
            }
            Some(_) => Ok(()),
            None => R::Machine::check(command),
        }
    }

    fn try_apply(&mut self, index: LogIndex, command: &Bytes) -> Result<Self::Response, ApplyError> {
        let order = Order::decode(command).transpose()?;
        if let Some(Order::BeginVersion(version)) = order {
            self.book.versions.begin(self.group, version).map_err(UnknownCommand::new)?;
        }
        match order {
            Some(order) => Ok(match self.register.carry_out(order) {
                OrderReply::Change(reply) => ReplicaResponse::Change(reply),
                OrderReply::Groups(reply) => ReplicaResponse::Groups(reply),
                OrderReply::Versions(versions) => {
                    for version in versions {
                        self.state_machine.begin_version(version)?;
                    }
                    ReplicaResponse::Change(ChangeReply::Done)
                }
            }),
            None if self.skipped.contains(&index.0) => {
                let reply = self.state_machine.apply_or_skip(command)?;
                Ok(reply.map_or(ReplicaResponse::Skipped, ReplicaResponse::Reply))
            }
            None => self.state_machine.try_apply(index, command).map(ReplicaResponse::Reply),
        }
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), StateError> {
        self.state_machine.advance_time(passed)
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.state_machine.next_deadline()
    }

    fn end_batch(&mut self) {
        self.state_machine.end_batch();
        self.changes.tell();
    }

    fn query(&self, query: ReplicaQuery<R::View>) {
        match query {
            ReplicaQuery::Look(query) => self.state_machine.query(query),
            ReplicaQuery::Wait(look) => call(|state| look(state, &self.changes), self.state()),
        }
    }

    fn epoch(&self) -> u64 {
        self.register.epoch()
    }

    fn is_durable(&self) -> bool {
        self.state_machine.is_durable()
    }

    /// Stores the register at the beginning of the state's note.
    fn commit(&mut self, note: &[u8]) -> Result<(), StateError> {
        let (register, mut own) = (self.register.encode().map_err(StateError::new)?, Vec::new());
        write_register(&register, &mut own).map_err(StateError::new)?;
        own.extend_from_slice(note);
        self.state_machine.commit(&own)
    }

    fn recover(&mut self) -> Result<Option<Vec<u8>>, StateError> {
        let Some(own) = self.state_machine.recover()? else { return Ok(None) };
        let mut note = &own[..];
        let register = read_register(&mut note).and_then(|register| self.register.decode(&register));
        let register = register.map_err(StateError::new)?;
        self.book.versions.begin(self.group, register.version()).map_err(StateError::new)?;
        self.register.restore(register);
        Ok(Some(note.to_vec()))
    }

    fn checkpoint_marker(&self) -> SnapshotWriter {
        self.after_register(self.state_machine.checkpoint_marker())
    }

    fn snapshot(&self) -> SnapshotWriter {
        self.after_register(self.state_machine.snapshot())
    }

    fn export(&self) -> SnapshotWriter {
        self.after_register(self.state_machine.export())
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        let register = self.register.decode(&read_register(snapshot)?)?;
        // Check the version before reading the user's state, because an older program may not know its type.
        self.book.versions.begin(self.group, register.version()).map_err(RestoreError::new)?;
        // A successor cluster may begin with a snapshot from before the first command, which does not contain the
        // user's state. In that case keep the initial state of the program.
        if let Some(mut state) = unless_empty(snapshot)? {
            self.state_machine.restore(&mut *state)?;
        }
        self.register.restore(register);
        self.changes.tell();
        Ok(())
    }
}

/// Writes the register for a snapshot: its length, and then its bytes.
pub(super) fn write_register(register: &[u8], output: &mut dyn Write) -> io::Result<()> {
    output.write_all(&(register.len() as u64).to_le_bytes())?;
    output.write_all(register)
}

/// Reads the register from a snapshot. The rest of `snapshot` is the user's state.
pub(super) fn read_register(snapshot: &mut dyn Read) -> Result<Vec<u8>, RestoreError> {
    let mut length = [0; 8];
    snapshot.read_exact(&mut length)?;
    // The length may be wrong, so allocate only for the bytes that really follow.
    let mut register = Vec::new();
    snapshot.take(u64::from_le_bytes(length)).read_to_end(&mut register)?;
    Ok(register)
}

/// Returns the rest of `snapshot`, or `None` if nothing follows.
fn unless_empty(snapshot: &mut dyn Read) -> io::Result<Option<Box<dyn Read + '_>>> {
    let mut first = Vec::new();
    snapshot.take(1).read_to_end(&mut first)?;
    if first.is_empty() { Ok(None) } else { Ok(Some(Box::new(io::Cursor::new(first).chain(snapshot)))) }
}

/// The first byte is 0 for a reply of the user's state, 1 for one of the directory, 2 for a skipped command, and 3 for
/// a reply of the catalogue. The encoded reply follows. After 4 follows the reason why a reply could not be encoded.
impl<T> StoredResponse for ReplicaResponse<T>
where
    T: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Reply(Stored(reply)) => {
                let start = out.len();
                out.push(0);
                if let Err(error) = typed::append(reply, out) {
                    // The command cannot be undone, and one reply must not prevent snapshots.
                    out.truncate(start);
                    Self::NotEncoded(error.to_string().into()).encode(out);
                }
            }
            Self::Change(reply) => {
                out.push(1);
                // Encoding cannot fail, because replies of the directory contain only numbers.
                out.extend_from_slice(&codec::encode(reply).unwrap_or_default());
            }
            Self::Skipped => out.push(2),
            Self::Groups(reply) => {
                out.push(3);
                out.extend_from_slice(&codec::encode(reply).unwrap_or_default());
            }
            Self::NotEncoded(reason) => {
                out.push(4);
                out.extend_from_slice(reason.as_bytes());
            }
        }
    }

    fn decode(bytes: Bytes) -> Result<Self, RestoreError> {
        match bytes.first() {
            Some(0) => Stored::<T>::decode(bytes.slice(1..)).map(Self::Reply),
            Some(1) => codec::decode(&bytes.slice(1..)).map(Self::Change).map_err(RestoreError::new),
            Some(2) if bytes.len() == 1 => Ok(Self::Skipped),
            Some(3) => codec::decode(&bytes.slice(1..)).map(Self::Groups).map_err(RestoreError::new),
            Some(4) => Ok(Self::NotEncoded(String::from_utf8_lossy(&bytes[1..]).into())),
            _ => Err(RestoreError::new("a response has an unknown kind")),
        }
    }
}
