//! Type erasure for workloads, so that the simulator is not monomorphized for each one.

use std::{
    any::{Any, TypeId},
    fmt, io,
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use quorate::{
    LeadershipGuard, NodeId, Replicated,
    node::typed::internals::{decode_query, read_state},
    state::{self, EncodingError, OnDisk, OnDiskStateMachine, State},
};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    ClientThread, SimulatedClient, TaskResult, TypedWorkload,
    database::{self, OpenDatabase},
    encoding::{decoded, encoded},
    extreme,
};
use crate::{Leadership, Random, violation::fail};

/// The maximum number of characters of a command or a reply in a trace.
const TEXT_MAX: usize = 200;

/// Wraps a [`TypedWorkload`] with an in-memory state machine for use in a simulation.
pub fn typed<W: TypedWorkload<State: Replicated>>(workload: W) -> Typed {
    Typed(Box::new(ErasedWorkload { workload, erase: Initial::in_memory, earlier: None }))
}

/// Wraps a [`TypedWorkload`] with an on-disk state machine for use in a simulation. All groups must then use
/// on-disk state machines.
///
/// The database runs unmodified, with real files in a temporary directory. Simulated faults affect those
/// files as follows:
///
/// | fault | what the database finds when it is reopened |
/// |---|---|
/// | the process is killed | its files as of the kill, without a clean shutdown |
/// | the power fails | its files as of the power failure or its last [`sync`](OnDiskStateMachine::sync) |
/// | the disk is wiped, or restored from a copy | nothing, or its files as of that copy |
///
/// While the disk is full or failing, the simulator fails commits and syncs on the database's behalf.
/// Replicas are compared by their [`digest`](OnDiskStateMachine::digest)s.
///
/// After each of the first two seeds, and after any that fails, the seed's commands are also replayed directly on the
/// database, to check [its contract](crate::Violation::DATABASE_CONTRACT): atomic commits, isolated views, complete and
/// stable snapshots, background syncs, reopening, batch boundaries, and determinism. States are compared by their
/// digests, their deadlines, and the answers to the workload's queries. With neither digests nor answers, the
/// [summary](crate::CheckSummary) says "database not checked". The digest must not cover the library's metadata.
/// Answers and deadlines must survive reopening and restoring, so the workload must not query the engine's own
/// statistics, such as its file size.
///
/// A method that blocks for 20 seconds of real time while a view is open is reported as a deadlock with that view.
///
/// The simulator does not intercept the database's system calls, so the following are **not simulated**:
///
/// - Torn writes, errors and crashes inside a method, and a `sync` that does not fsync. Test with real
///   processes too.
/// - The database's background threads. Disable them, or runs may not be reproducible.
/// - [Extreme arguments](crate::Simulation::extreme_arguments), which require copying an in-memory state
///   machine.
///
/// Each sync copies all files, so keep the state small, and configure the engine to preallocate little.
pub fn on_disk<D: OnDiskStateMachine, W: TypedWorkload<State = OnDisk<D>>>(workload: W) -> Typed {
    Typed(Box::new(ErasedWorkload {
        workload,
        erase: |state| Initial::OnDisk(database::erase(state)),
        earlier: None,
    }))
}

/// A type-erased [`TypedWorkload`], created by [`typed()`] or [`on_disk()`].
pub struct Typed(Box<dyn AnyTypedWorkload>);

impl fmt::Debug for Typed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Typed").finish_non_exhaustive()
    }
}

impl Typed {
    /// Simulates a rolling upgrade from the previous release, whose workload is `earlier`. Only its
    /// [`state`](TypedWorkload::state) and [`run_client`](TypedWorkload::run_client) are used.
    ///
    /// All servers start on the previous release, at its latest state machine version. They are upgraded one by
    /// one during the fault phase, and some plans roll them back, so each release must be able to read the
    /// other's snapshots and database files.
    ///
    /// Clients of both releases run throughout the simulation: each task is drawn at random from one of the
    /// two workloads. Commands introduced by the new release wait or fail until the upgrade completes. If you
    /// upgrade all clients before the servers, leave the `run_client` of `earlier` empty.
    ///
    /// The simulation fails if a client cannot decode a reply or an answer, if the previous release cannot
    /// decode a command that is not [gated on a new version](Replicated::introduced_in), if the new release
    /// cannot decode an old client's request, if the releases reply differently to a command, or if the
    /// replicas have diverged after the upgrade. It also fails if a release would lose a field of the other's state. A
    /// forbidden `alias` or `skip_serializing_if` is found only if the old clients send the affected values.
    #[must_use]
    pub fn upgraded_from(mut self, earlier: Self) -> Self {
        let is_same_kind = earlier.0.state().is_on_disk() == self.0.state().is_on_disk();
        if !is_same_kind || earlier.0.version() > self.0.version() {
            fail(
                "the old state machine must be of the same kind (in-memory or on-disk) as the new one, and \
                 must not have a higher version",
            );
        }
        self.0.set_earlier(earlier.0.into());
        self
    }
}

/// The initial state of a replica.
pub(crate) enum Initial {
    InMemory(Box<dyn AnyState>),
    OnDisk(OpenDatabase),
}

impl Initial {
    fn in_memory<R: Replicated>(state: R) -> Self {
        Self::InMemory(Box::new(InMemory(state)))
    }

    pub(crate) const fn is_on_disk(&self) -> bool {
        matches!(self, Self::OnDisk(_))
    }
}

impl Typed {
    /// Returns one workload per group: this one, followed by the workloads of up to `named` additional groups.
    pub(crate) fn for_groups(self, named: usize) -> Vec<Rc<dyn AnyTypedWorkload>> {
        let mut workloads = Vec::new();
        for group in 1..=named {
            let Some(Self(workload)) = self.0.for_another_group(group) else { break };
            workloads.push(workload.into());
        }
        workloads.insert(0, self.0.into());
        workloads
    }
}

/// A [`Replicated`] state of any type, with encoded commands and replies.
pub(crate) trait AnyState: Send {
    fn boxed_clone(&self) -> Box<dyn AnyState>;
    /// Returns a copy of the state, made by serializing and deserializing it.
    fn restored(&self) -> Box<dyn AnyState>;
    fn apply(&mut self, command: &Bytes) -> Bytes;
    fn query(&self, query: &Bytes) -> Bytes;
    fn advance_time(&mut self, passed: Duration);
    fn time_until_deadline(&self) -> Option<Duration>;
    fn begin_version(&mut self, version: u32);
    fn begin_epoch(&mut self, epoch: u64);
    fn digest(&self) -> Option<state::Digest>;
    /// Returns the digest of all serialized data, which the application's own digest may not cover.
    fn full_digest(&self) -> Option<state::Digest>;
    fn encode(&self) -> Bytes;
    /// Loads a snapshot as a server does.
    fn restore(&mut self, snapshot: &Bytes) -> io::Result<()>;
    fn as_any(&self) -> &dyn Any;
}

/// A [`TypedWorkload`] of any type.
pub(crate) trait AnyTypedWorkload {
    fn version(&self) -> u32;
    fn introduced_in(&self, command: &Bytes) -> u32;
    fn state(&self) -> Initial;
    /// Returns the workload of the release that the servers are upgraded from.
    fn earlier(&self) -> Option<Rc<dyn AnyTypedWorkload>>;
    fn set_earlier(&mut self, earlier: Rc<dyn AnyTypedWorkload>);
    fn decode_command(&self, command: &Bytes) -> Result<(), EncodingError>;
    fn decode_query(&self, query: &Bytes) -> Result<(), EncodingError>;
    fn state_type(&self) -> TypeId;
    fn run_client(&self, thread: Rc<dyn ClientThread>, group: usize, random: &mut Random);
    fn run_leader(
        &self,
        thread: Rc<dyn ClientThread>,
        group: usize,
        guard: &LeadershipGuard,
        random: &mut Random,
    ) -> TaskResult;
    fn on_leadership(&self, node: NodeId, now: Duration, leadership: Leadership, random: &mut Random);
    fn on_restore(&self, taken: Duration);
    fn extreme_variant(&self, command: &Bytes, random: &mut Random) -> Option<Bytes>;
    fn check(&self, state: &dyn Any) -> Result<(), String>;
    fn check_end(&self, state: &dyn Any) -> Result<(), String>;
    fn for_another_group(&self, number: usize) -> Option<Typed>;
    fn command_text(&self, command: &Bytes) -> String;
    fn reply_text(&self, reply: &Bytes) -> String;
    /// Returns the digest of the decoded reply. Equal replies have equal digests, even if their encodings
    /// differ.
    fn reply_digest(&self, reply: &Bytes) -> Result<state::Digest, EncodingError>;
    fn query_text(&self, query: &Bytes) -> String;
    fn answer_text(&self, answer: &Bytes) -> String;
    fn answer_digest(&self, answer: &Bytes) -> Result<state::Digest, EncodingError>;
}

struct InMemory<R>(R);

impl<R: Replicated> AnyState for InMemory<R> {
    fn boxed_clone(&self) -> Box<dyn AnyState> {
        Box::new(Self(self.0.clone()))
    }

    fn restored(&self) -> Box<dyn AnyState> {
        Box::new(Self(decoded(&self.encode())))
    }

    fn apply(&mut self, command: &Bytes) -> Bytes {
        encoded(&self.0.apply(decoded(command)))
    }

    fn query(&self, query: &Bytes) -> Bytes {
        encoded(&self.0.query(decoded(query)))
    }

    fn advance_time(&mut self, passed: Duration) {
        self.0.advance_time(passed);
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        self.0.time_until_deadline()
    }

    fn begin_version(&mut self, version: u32) {
        self.0.begin_version(version);
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.0.begin_epoch(epoch);
    }

    fn digest(&self) -> Option<state::Digest> {
        Replicated::digest(&self.0)
    }

    fn full_digest(&self) -> Option<state::Digest> {
        state::Digest::of(&self.0).ok()
    }

    fn encode(&self) -> Bytes {
        state::encode(&self.0).unwrap_or_else(|error| fail(&format!("cannot encode the state: {error}")))
    }

    fn restore(&mut self, snapshot: &Bytes) -> io::Result<()> {
        self.0 = read_state(&mut &snapshot[..], R::REMOVED_FIELDS)?;
        Ok(())
    }

    fn as_any(&self) -> &dyn Any {
        &self.0
    }
}

struct ErasedWorkload<W: TypedWorkload> {
    workload: W,
    erase: fn(W::State) -> Initial,
    earlier: Option<Rc<dyn AnyTypedWorkload>>,
}

impl<W: TypedWorkload> AnyTypedWorkload for ErasedWorkload<W> {
    fn version(&self) -> u32 {
        W::State::VERSION
    }

    fn introduced_in(&self, command: &Bytes) -> u32 {
        W::State::introduced_in(&decoded(command))
    }

    fn state(&self) -> Initial {
        (self.erase)(self.workload.state())
    }

    fn earlier(&self) -> Option<Rc<dyn AnyTypedWorkload>> {
        self.earlier.clone()
    }

    fn set_earlier(&mut self, earlier: Rc<dyn AnyTypedWorkload>) {
        self.earlier = Some(earlier);
    }

    fn decode_command(&self, command: &Bytes) -> Result<(), EncodingError> {
        state::decode_new_command::<<W::State as State>::Command>(command).map(drop)
    }

    fn decode_query(&self, query: &Bytes) -> Result<(), EncodingError> {
        decode_query::<<W::State as State>::Query>(query).map(drop)
    }

    fn state_type(&self) -> TypeId {
        TypeId::of::<W::State>()
    }

    fn run_client(&self, thread: Rc<dyn ClientThread>, group: usize, random: &mut Random) {
        // A failed task is not a violation: requests may fail at any time, and the simulator checks each error.
        let _ended = self.workload.run_client(&SimulatedClient::new(thread, group), random);
    }

    fn run_leader(
        &self,
        thread: Rc<dyn ClientThread>,
        group: usize,
        guard: &LeadershipGuard,
        random: &mut Random,
    ) -> TaskResult {
        self.workload.run_leader(&SimulatedClient::new(thread, group), guard, random)
    }

    fn on_leadership(&self, node: NodeId, now: Duration, leadership: Leadership, random: &mut Random) {
        self.workload.on_leadership(node, now, leadership, random);
    }

    fn on_restore(&self, taken: Duration) {
        self.workload.on_restore(taken);
    }

    fn extreme_variant(&self, command: &Bytes, random: &mut Random) -> Option<Bytes> {
        let command: <W::State as State>::Command = decoded(command);
        state::encode(&extreme::variant(&command, random)?).ok()
    }

    fn check(&self, state: &dyn Any) -> Result<(), String> {
        // During a rolling upgrade, a replica may have the previous release's type.
        let Some(state) = state.downcast_ref() else { return Ok(()) };
        self.workload.check(state)
    }

    fn check_end(&self, state: &dyn Any) -> Result<(), String> {
        // All servers run the latest release by the end.
        self.workload.check_end(state.downcast_ref().ok_or("the final state has another type than `State`")?)
    }

    fn for_another_group(&self, number: usize) -> Option<Typed> {
        self.workload.for_another_group(number)
    }

    fn command_text(&self, command: &Bytes) -> String {
        text::<<W::State as State>::Command>(command)
    }

    fn reply_digest(&self, reply: &Bytes) -> Result<state::Digest, EncodingError> {
        state::Digest::of(&state::decode::<<W::State as State>::Reply>(reply)?)
    }

    fn reply_text(&self, reply: &Bytes) -> String {
        text::<<W::State as State>::Reply>(reply)
    }

    fn query_text(&self, query: &Bytes) -> String {
        text::<<W::State as State>::Query>(query)
    }

    fn answer_text(&self, answer: &Bytes) -> String {
        text::<<W::State as State>::Answer>(answer)
    }

    fn answer_digest(&self, answer: &Bytes) -> Result<state::Digest, EncodingError> {
        state::Digest::of(&state::decode::<<W::State as State>::Answer>(answer)?)
    }
}

/// Formats an encoded value as JSON, because replicated types do not have to implement `Debug`. Falls back to
/// the size in bytes if the value cannot be represented as JSON.
fn text<T: Serialize + DeserializeOwned>(bytes: &Bytes) -> String {
    let json = state::decode::<T>(bytes).ok().and_then(|value| serde_json::to_string(&value).ok());
    match json {
        Some(json) => json.chars().take(TEXT_MAX).collect(),
        None => format!("{} bytes", bytes.len()),
    }
}
