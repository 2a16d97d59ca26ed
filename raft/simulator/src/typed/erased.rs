//! Wraps workloads of all types in a single type, so that the simulator is not compiled again for each of them.

use std::{any::Any, cell::Cell, io::Read, time::Duration};

use bytes::Bytes;
use quorate::{
    LogIndex, NodeId, Replicated, RestoreError, SnapshotWriter, StateError, StateMachine,
    sessions::{SessionCommand, SessionResponse, Sessions},
    typed,
};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Done, Step, TypedWorkload,
    calls::{Caller, Ended, Sent},
};
use crate::{
    Call, Leadership, Payload, Random, Report, Request, Workload,
    plan::Plan,
    servers,
    simulation::{self, fail},
};

/// Converts a [`TypedWorkload`] into a [`Workload`].
pub fn typed<W: TypedWorkload>(workload: W) -> Typed {
    Typed { users: Box::new(Users(workload)), callers: Vec::new(), further_groups: Cell::new(0) }
}

/// A [`TypedWorkload`] that can be simulated. [`typed()`] creates it.
pub struct Typed {
    users: Box<dyn AnyUsers>,
    callers: Vec<Caller>,
    /// The number of further groups for which it has created a workload.
    further_groups: Cell<usize>,
}

/// A state of any type, with encoded commands and replies.
pub struct AnyMachine(Box<dyn AnyState>);

pub(crate) trait AnyState: Send {
    fn boxed_clone(&self) -> Box<dyn AnyState>;
    fn apply(&mut self, command: &Bytes) -> Bytes;
    fn query(&self, command: &Bytes) -> Option<Bytes>;
    fn advance_time(&mut self, passed: Duration);
    fn next_deadline(&self) -> Option<Duration>;
    fn snapshot(&self) -> SnapshotWriter;
    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError>;
    fn as_any(&self) -> &dyn Any;
}

pub(crate) trait AnyUsers {
    fn state(&self) -> Box<dyn AnyState>;
    fn next(&mut self, client: usize, now: Duration, random: &mut Random) -> Step<Bytes>;
    fn on_done(&mut self, ended: Ended);
    fn on_leadership(&mut self, node: NodeId, now: Duration, leadership: Leadership, random: &mut Random);
    fn check(&self, state: &dyn Any) -> Result<(), String>;
    fn check_end(&mut self, state: &dyn Any) -> Result<(), String>;
    fn for_another_group(&self, number: usize) -> Option<Typed>;
    fn command_text(&self, command: &Bytes) -> Option<String>;
    fn reply_text(&self, reply: &Bytes) -> Option<String>;
}

struct Users<W>(W);

struct State<R>(R);

impl<R: Replicated> AnyState for State<R> {
    fn boxed_clone(&self) -> Box<dyn AnyState> {
        Box::new(Self(self.0.clone()))
    }

    fn apply(&mut self, command: &Bytes) -> Bytes {
        encoded(&self.0.apply(decoded(command)))
    }

    fn query(&self, command: &Bytes) -> Option<Bytes> {
        self.0.query(&decoded(command)).map(|reply| encoded(&reply))
    }

    fn advance_time(&mut self, passed: Duration) {
        self.0.advance_time(passed);
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.0.next_deadline()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let state = encoded(&self.0);
        Box::new(move |output| output.write_all(&state))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        self.0 = typed::decode(&bytes).map_err(RestoreError::new)?;
        Ok(())
    }

    fn as_any(&self) -> &dyn Any {
        &self.0
    }
}

impl<W: TypedWorkload> AnyUsers for Users<W> {
    fn state(&self) -> Box<dyn AnyState> {
        Box::new(State(self.0.state()))
    }

    fn next(&mut self, client: usize, now: Duration, random: &mut Random) -> Step<Bytes> {
        match self.0.next(client, now, random) {
            Step::Call(command) => Step::Call(encoded(&command)),
            Step::Query(command, consistency) => Step::Query(encoded(&command), consistency),
            Step::Pause => Step::Pause,
        }
    }

    fn on_done(&mut self, ended: Ended) {
        let Ended { client, began, ended, command, result } = ended;
        let (command, result) = (decoded(&command), result.map(|reply| decoded(&reply)));
        self.0.on_done(Done { client, began, ended, command, result });
    }

    fn on_leadership(&mut self, node: NodeId, now: Duration, leadership: Leadership, random: &mut Random) {
        self.0.on_leadership(node, now, leadership, random);
    }

    fn check(&self, state: &dyn Any) -> Result<(), String> {
        state.downcast_ref().map_or(Ok(()), |state| self.0.check(state))
    }

    fn check_end(&mut self, state: &dyn Any) -> Result<(), String> {
        state.downcast_ref().map_or(Ok(()), |state| self.0.check_end(state))
    }

    fn for_another_group(&self, number: usize) -> Option<Typed> {
        self.0.for_another_group(number)
    }

    fn command_text(&self, command: &Bytes) -> Option<String> {
        text::<<W::State as Replicated>::Command>(command)
    }

    fn reply_text(&self, reply: &Bytes) -> Option<String> {
        text::<<W::State as Replicated>::Reply>(reply)
    }
}

/// Returns the value as JSON, because replicated types do not have to implement `Debug`. `None` if JSON cannot express
/// it.
fn text<T: Serialize + DeserializeOwned>(bytes: &Bytes) -> Option<String> {
    serde_json::to_string(&typed::decode::<T>(bytes).ok()?).ok()
}

fn encoded<T: Serialize + DeserializeOwned>(value: &T) -> Bytes {
    let encoded = typed::encode(value);
    encoded
        .unwrap_or_else(|error| fail(&format!("a command, a reply or the state cannot be encoded: {error}")))
}

fn decoded<T: DeserializeOwned>(bytes: &Bytes) -> T {
    let decoded = typed::decode(bytes);
    decoded.unwrap_or_else(|error| {
        fail(&format!("a command, a reply or the state does not come back from its bytes: {error}"))
    })
}

impl StateMachine for AnyMachine {
    type Response = Bytes;
    /// An encoded read-only command.
    type Query = Bytes;
    /// `None` if the command would change the state.
    type Answer = Option<Bytes>;

    fn apply(&mut self, _index: LogIndex, command: &Bytes) -> Bytes {
        self.0.apply(command)
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), StateError> {
        self.0.advance_time(passed);
        Ok(())
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.0.next_deadline()
    }

    fn query(&self, command: Bytes) -> Option<Bytes> {
        self.0.query(&command)
    }

    fn snapshot(&self) -> SnapshotWriter {
        self.0.snapshot()
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        self.0.restore(snapshot)
    }
}

impl Typed {
    fn caller(&mut self, client: usize) -> &mut Caller {
        while self.callers.len() <= client {
            self.callers.push(Caller::new(self.callers.len()));
        }
        &mut self.callers[client]
    }
}

impl Workload for Typed {
    type Machine = Sessions<AnyMachine>;

    fn machine(&self) -> Sessions<AnyMachine> {
        Sessions::new(AnyMachine(self.users.state()))
    }

    fn for_another_group(&self) -> Option<Self> {
        self.further_groups.update(|number| number + 1);
        self.users.for_another_group(self.further_groups.get())
    }

    fn next(&mut self, client: usize, now: Duration, random: &mut Random) -> Request<Self::Machine> {
        if self.caller(client).is_free() {
            let step = self.users.next(client, now, random);
            self.caller(client).begin(step, now, random);
        }
        match self.caller(client).say() {
            Some(Sent::Command(command)) => Request::Command(command),
            Some(Sent::Query(command, consistency)) => Request::Query(command, consistency),
            None => Request::Pause,
        }
    }

    fn on_command(&mut self, call: Call<SessionResponse<Bytes>>) {
        if let Some(ended) = self.caller(call.client).hear(call) {
            self.users.on_done(ended);
        }
    }

    fn on_query(&mut self, call: Call<Option<Bytes>>) {
        if let Some(ended) = self.caller(call.client).hear_answer(call) {
            self.users.on_done(ended);
        }
    }

    fn on_leadership(&mut self, node: NodeId, now: Duration, leadership: Leadership, random: &mut Random) {
        self.users.on_leadership(node, now, leadership, random);
    }

    fn check(&self, machine: &Self::Machine) -> Result<(), String> {
        self.users.check(machine.state_machine().0.as_any())
    }

    fn check_end(&mut self, machine: &Self::Machine) -> Result<(), String> {
        self.users.check_end(machine.state_machine().0.as_any())
    }

    fn describe(&self, said: Payload<'_, Self::Machine>) -> Option<String> {
        match said {
            Payload::Command(command) => {
                if let SessionCommand::Once { command, .. } = SessionCommand::decode(command).ok()? {
                    self.users.command_text(&command)
                } else {
                    Some("nothing, so that time passes".to_owned())
                }
            }
            Payload::Response(SessionResponse::Applied(reply)) => self.users.reply_text(reply),
            Payload::Query(command) => self.users.command_text(command),
            Payload::Answer(Some(reply)) => self.users.reply_text(reply),
            Payload::Response(_) | Payload::Answer(None) => None,
        }
    }

    /// Passes the workload to whole servers, and otherwise repeats the default implementation. Without that, each crate that simulates a replicated type would compile the
    /// simulator again, and without the optimizations of this crate.
    fn execute(self, plan: Plan, keeps_records: bool) -> Report {
        if !plan.servers {
            return simulation::execute(plan, self, keeps_records);
        }
        let others = (1..=plan.groups.len()).map(|group| Some(self.users.for_another_group(group)?.users));
        let mut workloads: Vec<_> = others.collect();
        workloads.insert(0, Some(self.users));
        servers::run(plan, workloads, keeps_records)
    }
}
