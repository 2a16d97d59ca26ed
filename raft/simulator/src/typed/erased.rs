//! Wraps workloads of all types in a single type, so that the simulator is not compiled again for each of them.

use std::{any::Any, time::Duration};

use bytes::Bytes;
use quorate::{
    NodeId, Replicated,
    typed::{self, CallError},
};
use serde::{Serialize, de::DeserializeOwned};

use super::{Done, Step, TypedWorkload, extreme};
use crate::{AnyWorkload, Leadership, Random, Report, plan::Plan, servers, simulation::fail};

/// The maximum number of characters of a command or a reply in a trace.
const TEXT_MAX: usize = 200;

/// Prepares a [`TypedWorkload`] for a simulation.
pub fn typed<W: TypedWorkload>(workload: W) -> Typed {
    Typed(Box::new(Erased(workload)))
}

/// A [`TypedWorkload`] that can be simulated. [`typed()`] creates it.
pub struct Typed(Box<dyn AnyTypedWorkload>);

impl AnyWorkload for Typed {
    fn execute(self, plan: Plan, keeps_records: bool) -> Report {
        let named = (1..=plan.groups.len()).map_while(|group| Some(self.0.for_another_group(group)?.0));
        let mut workloads: Vec<_> = named.collect();
        workloads.insert(0, self.0);
        servers::run(plan, workloads, keeps_records)
    }
}

/// A step that has ended, with the encoded command and reply.
pub(crate) struct Ended {
    pub(crate) client: usize,
    pub(crate) began: Duration,
    pub(crate) ended: Duration,
    pub(crate) command: Bytes,
    pub(crate) result: Result<Bytes, CallError>,
}

/// A [`Replicated`] state of any type, with encoded commands and replies.
pub(crate) trait AnyState: Send {
    fn boxed_clone(&self) -> Box<dyn AnyState>;
    fn apply(&mut self, command: &Bytes) -> Bytes;
    fn query(&self, command: &Bytes) -> Option<Bytes>;
    fn advance_time(&mut self, passed: Duration);
    fn next_deadline(&self) -> Option<Duration>;
    fn begin_version(&mut self, version: u32);
    fn begin_epoch(&mut self, epoch: u64);
    fn encode(&self) -> Bytes;
    fn restore(&mut self, snapshot: &Bytes);
    fn as_any(&self) -> &dyn Any;
}

/// A [`TypedWorkload`] of any type.
pub(crate) trait AnyTypedWorkload {
    fn version(&self) -> u32;
    fn introduced_in(&self, command: &Bytes) -> u32;
    fn state(&self) -> Box<dyn AnyState>;
    fn next(&mut self, client: usize, now: Duration, random: &mut Random) -> Step<Bytes>;
    fn on_done(&mut self, ended: Ended);
    fn on_leadership(&mut self, node: NodeId, now: Duration, leadership: Leadership, random: &mut Random);
    fn on_restore(&mut self, taken: Duration);
    fn extreme_variant(&self, command: &Bytes, random: &mut Random) -> Option<Bytes>;
    fn check(&self, state: &dyn Any) -> Result<(), String>;
    fn check_end(&mut self, state: &dyn Any) -> Result<(), String>;
    fn for_another_group(&self, number: usize) -> Option<Typed>;
    fn command_text(&self, command: &Bytes) -> String;
    fn reply_text(&self, reply: &Bytes) -> String;
}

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

    fn begin_version(&mut self, version: u32) {
        self.0.begin_version(version);
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.0.begin_epoch(epoch);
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

struct Erased<W>(W);

impl<W: TypedWorkload> AnyTypedWorkload for Erased<W> {
    fn version(&self) -> u32 {
        W::State::VERSION
    }

    fn introduced_in(&self, command: &Bytes) -> u32 {
        W::State::introduced_in(&decoded(command))
    }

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

    fn on_restore(&mut self, taken: Duration) {
        self.0.on_restore(taken);
    }

    fn extreme_variant(&self, command: &Bytes, random: &mut Random) -> Option<Bytes> {
        let command: <W::State as Replicated>::Command = decoded(command);
        typed::encode(&extreme::variant(&command, random)?).ok()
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

    fn command_text(&self, command: &Bytes) -> String {
        text::<<W::State as Replicated>::Command>(command)
    }

    fn reply_text(&self, reply: &Bytes) -> String {
        text::<<W::State as Replicated>::Reply>(reply)
    }
}

/// Returns the value as JSON, because replicated types do not have to implement `Debug`. If JSON cannot express it,
/// returns its length.
fn text<T: Serialize + DeserializeOwned>(bytes: &Bytes) -> String {
    let json = typed::decode::<T>(bytes).ok().and_then(|value| serde_json::to_string(&value).ok());
    json.map_or_else(|| format!("{} bytes", bytes.len()), |json| json.chars().take(TEXT_MAX).collect())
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
