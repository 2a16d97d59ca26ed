//! Wraps workloads of all types in a single type, so that the simulator is not compiled again for each of
//! them.

use std::{
    any::{Any, TypeId},
    fmt,
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use quorate::{
    LeadershipGuard, NodeId, Replicated,
    state::{self, EncodingError, OnDisk, OnDiskStateMachine, State},
};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    ClientThread, SimulatedClient, TaskResult, TypedWorkload,
    database::{self, OpenDatabase},
    extreme,
};
use crate::{Leadership, Random, simulation::fail};

/// The maximum number of characters of a command or a reply in a trace.
const TEXT_MAX: usize = 200;

/// Prepares a [`TypedWorkload`] whose state is in memory for a simulation.
pub fn typed<W: TypedWorkload<State: Replicated>>(workload: W) -> Typed {
    Typed(Box::new(ErasedWorkload { workload, erase: Initial::in_memory, earlier: None }))
}

/// Prepares a [`TypedWorkload`] whose state is on disk for a simulation. The states of all groups must be on
/// disk then.
///
/// The database runs unchanged, with real files in a temporary directory. Their contents follow the simulated
/// machine:
///
/// | on the machine | what the database finds when it is opened again |
/// |---|---|
/// | the process is killed | its files as they were at that moment. It was not closed |
/// | the power fails | the same, or its files as they were after its last [`sync`](OnDiskStateMachine::sync) |
/// | the disk is emptied, or restored from a copy | nothing, or its files as they were at the time of that copy |
///
/// While the disk is full or broken, the simulator fails commits and syncs in the database's place. Replicas
/// are compared by their [`digest`](OnDiskStateMachine::digest)s.
///
/// The simulator does not see the database's own calls of the operating system. So these are **not
/// simulated**:
///
/// - Torn writes, errors and crashes inside a method, and a `sync` that syncs too little. Test with real
///   processes too.
/// - Threads of the database. Turn them off, or a seed may not repeat its run.
/// - [Batches](OnDiskStateMachine::BATCH_COMMITS) of more than one command.
/// - [Extreme arguments](crate::Simulation::extreme_arguments), which are tried on a copy of a state in
///   memory.
///
/// Each sync copies all files, so keep the state small.
pub fn on_disk<D: OnDiskStateMachine, W: TypedWorkload<State = OnDisk<D>>>(workload: W) -> Typed {
    Typed(Box::new(ErasedWorkload {
        workload,
        erase: |state| Initial::OnDisk(database::erase(state)),
        earlier: None,
    }))
}

/// A [`TypedWorkload`] that can be simulated. [`typed()`] and [`on_disk()`] create it.
pub struct Typed(Box<dyn AnyTypedWorkload>);

impl fmt::Debug for Typed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Typed").finish_non_exhaustive()
    }
}

impl Typed {
    /// Simulates a rolling update from an earlier program, whose initial state is `earlier`.
    ///
    /// All servers begin with the earlier program, in its latest version. They get the workload's program one
    /// after another during the faults, and some plans roll them back. So each program must read the
    /// snapshots of the other. The clients have the new program from the beginning, so their new commands
    /// wait or fail until the update is complete.
    ///
    /// It is a violation if the earlier program cannot decode a command that does not [wait for a new
    /// version](Replicated::introduced_in), if the programs give different replies to a command, or if the
    /// replicas differ after the update.
    #[must_use]
    pub fn upgraded_from<R: Replicated>(self, earlier: R) -> Self {
        self.with_earlier::<R>(Initial::in_memory(earlier))
    }

    /// Like [`upgraded_from`](Self::upgraded_from), for a state on disk. Each program also opens the files of
    /// the other.
    #[must_use]
    pub fn upgraded_from_on_disk<D: OnDiskStateMachine>(self, earlier: OnDisk<D>) -> Self {
        self.with_earlier::<OnDisk<D>>(Initial::OnDisk(database::erase(earlier)))
    }

    fn with_earlier<S: State>(mut self, state: Initial) -> Self {
        if state.is_on_disk() != self.0.state().is_on_disk() || S::VERSION > self.0.version() {
            fail(
                "the earlier program must keep its state in the same place, and must not have a later version",
            );
        }
        let decode = |command: &[u8]| state::decode_command::<S::Command>(command).map(drop);
        let knows_query = |query: &[u8]| state::decode_command::<S::Query>(query).is_ok();
        self.0.set_earlier(Earlier { state, version: S::VERSION, decode, knows_query });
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

impl Clone for Initial {
    fn clone(&self) -> Self {
        match self {
            Self::InMemory(state) => Self::InMemory(state.boxed_clone()),
            Self::OnDisk(open) => Self::OnDisk(open.clone()),
        }
    }
}

/// The program from which the servers are updated.
pub(crate) struct Earlier {
    pub(crate) state: Initial,
    pub(crate) version: u32,
    pub(crate) decode: fn(&[u8]) -> Result<(), EncodingError>,
    pub(crate) knows_query: fn(&[u8]) -> bool,
}

impl Typed {
    /// Returns this workload, followed by those for up to `named` further groups.
    pub(crate) fn for_groups(self, named: usize) -> Vec<Rc<dyn AnyTypedWorkload>> {
        let mut workloads: Vec<_> =
            (1..=named).map_while(|group| Some(self.0.for_another_group(group)?.0.into())).collect();
        workloads.insert(0, self.0.into());
        workloads
    }
}

/// A [`Replicated`] state of any type, with encoded commands and replies.
pub(crate) trait AnyState: Send {
    fn boxed_clone(&self) -> Box<dyn AnyState>;
    /// Returns a copy that was encoded and decoded.
    fn restored(&self) -> Box<dyn AnyState>;
    fn apply(&mut self, command: &Bytes) -> Bytes;
    fn query(&self, query: &Bytes) -> Bytes;
    fn advance_time(&mut self, passed: Duration);
    fn time_until_deadline(&self) -> Option<Duration>;
    fn begin_version(&mut self, version: u32);
    fn begin_epoch(&mut self, epoch: u64);
    fn digest(&self) -> Option<state::Digest>;
    fn encode(&self) -> Bytes;
    fn restore(&mut self, snapshot: &Bytes);
    fn as_any(&self) -> &dyn Any;
}

/// A [`TypedWorkload`] of any type.
pub(crate) trait AnyTypedWorkload {
    fn version(&self) -> u32;
    fn introduced_in(&self, command: &Bytes) -> u32;
    fn state(&self) -> Initial;
    fn earlier(&self) -> Option<&Earlier>;
    fn set_earlier(&mut self, earlier: Earlier);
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
    /// Returns the digest of a reply as the clients decode it.
    fn reply_digest(&self, reply: &Bytes) -> Option<state::Digest>;
    fn query_text(&self, query: &Bytes) -> String;
    fn answer_text(&self, answer: &Bytes) -> String;
    fn answer_digest(&self, answer: &Bytes) -> Option<state::Digest>;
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

    fn encode(&self) -> Bytes {
        encoded(&self.0)
    }

    fn restore(&mut self, snapshot: &Bytes) {
        self.0 = decoded(snapshot);
    }

    fn as_any(&self) -> &dyn Any {
        &self.0
    }
}

struct ErasedWorkload<W: TypedWorkload> {
    workload: W,
    erase: fn(W::State) -> Initial,
    earlier: Option<Earlier>,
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

    fn earlier(&self) -> Option<&Earlier> {
        self.earlier.as_ref()
    }

    fn set_earlier(&mut self, earlier: Earlier) {
        self.earlier = Some(earlier);
    }

    fn state_type(&self) -> TypeId {
        TypeId::of::<W::State>()
    }

    fn run_client(&self, thread: Rc<dyn ClientThread>, group: usize, random: &mut Random) {
        // Requests may fail at any time, and the simulator has checked each error.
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
        state.downcast_ref().map_or(Ok(()), |state| self.workload.check(state))
    }

    fn check_end(&self, state: &dyn Any) -> Result<(), String> {
        state.downcast_ref().map_or(Ok(()), |state| self.workload.check_end(state))
    }

    fn for_another_group(&self, number: usize) -> Option<Typed> {
        self.workload.for_another_group(number)
    }

    fn command_text(&self, command: &Bytes) -> String {
        text::<<W::State as State>::Command>(command)
    }

    fn reply_digest(&self, reply: &Bytes) -> Option<state::Digest> {
        state::Digest::of(&decoded::<<W::State as State>::Reply>(reply)).ok()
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

    fn answer_digest(&self, answer: &Bytes) -> Option<state::Digest> {
        state::Digest::of(&decoded::<<W::State as State>::Answer>(answer)).ok()
    }
}

/// Returns the value as JSON, because replicated types do not have to implement `Debug`. If JSON cannot
/// express it, returns its length.
fn text<T: Serialize + DeserializeOwned>(bytes: &Bytes) -> String {
    let json = state::decode::<T>(bytes).ok().and_then(|value| serde_json::to_string(&value).ok());
    json.map_or_else(|| format!("{} bytes", bytes.len()), |json| json.chars().take(TEXT_MAX).collect())
}

pub(super) fn encoded<T: Serialize + DeserializeOwned>(value: &T) -> Bytes {
    let encoded = state::encode(value);
    encoded
        .unwrap_or_else(|error| fail(&format!("a command, a reply or the state cannot be encoded: {error}")))
}

pub(super) fn decoded<T: DeserializeOwned>(bytes: &Bytes) -> T {
    let decoded = state::decode(bytes);
    decoded.unwrap_or_else(|error| {
        fail(&format!("a command, a reply or the state does not come back from its bytes: {error}"))
    })
}
