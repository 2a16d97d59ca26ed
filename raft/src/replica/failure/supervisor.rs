//! Halts a replica when the user's state fails, and has it reloaded when the log has decided what to do.

use std::{
    fmt::Write as _,
    io::Write as _,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
};

use bytes::Bytes;
use slog::{error, info, warn};

use super::Failures;
use crate::{
    consensus::{Entry, LogIndex, Snapshot, Storage, StorageError},
    env::sync::Mutex,
    group::GroupId,
    metadata::{Call, Method, Skip, Suspended, SystemCommand, SystemReply},
    protocol::Reply,
    replica::{
        MetadataCache,
        machine::{ReplicaMachine, System},
    },
    runtime::{Failure, Supervisor, apply_and_commit, panic_message},
    sessions::{SessionCommand, SessionResponse, Sessions},
    state_machine::{ApplyError, StateError},
    storage::DiskReader,
    typed::{self, State},
};

/// A command and a message are cut off after this many bytes in a [`Failure`].
const TEXT_BYTES: usize = 1_000;

type Machine<S> = Sessions<ReplicaMachine<S>>;

/// The supervisor of a replica whose state is an `S`.
pub(in crate::replica) struct ReplicaSupervisor<S> {
    /// The state, and the epoch of the fencing tokens, with which the replica began.
    initial: (Arc<Mutex<S>>, u64),
    log: DiskReader,
    halt: Halt,
}

/// The part of the supervisor that does not depend on the user's type.
struct Halt {
    failures: Arc<Failures>,
    group: GroupId,
    /// The last failure. It stays here during a reload, until that has succeeded.
    failure: Option<Arc<Failure>>,
    /// The last entry that the state has applied.
    applied: u64,
    is_halted: bool,
    wants_reload: bool,
    is_reloading: bool,
    /// The suspended methods, as the rest of the server knows them.
    suspended: Suspended,
}

impl<S: State> ReplicaSupervisor<S> {
    /// Returns the supervisor for a replica that starts with `system` and this log.
    pub(in crate::replica) fn new(
        failures: &Arc<Failures>,
        system: &mut System,
        initial: Arc<Mutex<S>>,
        log: DiskReader,
    ) -> Self {
        let group = system.group;
        if let Some(LogIndex(last)) = log.last_index().ok().filter(|last| *last > LogIndex::ZERO) {
            system.calls.track_aborts(failures.applying.track(group, last));
        }
        let halt = Halt {
            failures: Arc::clone(failures),
            group,
            failure: None,
            applied: 0,
            is_halted: false,
            wants_reload: false,
            is_reloading: false,
            suspended: Suspended::default(),
        };
        Self { initial: (initial, system.state.epoch), log, halt }
    }
}

impl<S: State> Supervisor<Machine<S>> for ReplicaSupervisor<S> {
    fn apply(
        &mut self,
        machine: &mut Machine<S>,
        entry: &Entry,
    ) -> Result<Option<SessionResponse<Reply>>, ApplyError> {
        let (index, command) = (entry.id.index, entry.data());
        if let Some(reply) = self.halt.intercept(system(machine), index.0, command)? {
            return Ok(Some(SessionResponse::Applied(Reply::System(reply))));
        }
        if self.halt.is_halted {
            return Ok(None);
        }
        system(machine).calls.begin_entry(index.0);
        let failed = match catch_unwind(AssertUnwindSafe(|| apply_and_commit(machine, entry))) {
            Ok(Ok(response)) => return Ok(Some(response)),
            Ok(Err(error)) => Ok(error),
            Err(payload) => Err(payload),
        };
        let Some(call) = system(machine).calls.failed() else {
            // The next start must not blame the last call for the end of this process.
            system(machine).calls.end_batch(index.0);
            // The library itself has failed, or the program is too old. No operator can decide what it should have done.
            return Err(failed.unwrap_or_else(|payload| resume_unwind(payload)));
        };
        let (cause, message) = system(machine).calls.refusal(call).unwrap_or_else(|| match &failed {
            Ok(ApplyError::UnknownCommand(error)) => (Failure::UNKNOWN_COMMAND, error.reason().to_string()),
            Ok(ApplyError::State(error)) => (Failure::ERROR, error.reason().to_string()),
            Err(payload) => (Failure::PANIC, panic_message(&**payload).to_owned()),
        });
        let shown = (call.method == Method::Apply).then(|| show::<S>(command));
        self.halt.begin(system(machine), call, (cause, message), shown);
        // An operator may wait for a change of the metadata, for which time had to pass first.
        let reply = self.halt.intercept(system(machine), index.0, command)?;
        Ok(reply.map(|reply| SessionResponse::Applied(Reply::System(reply))))
    }

    fn failure(&self) -> Option<&Arc<Failure>> {
        self.halt.failure.as_ref().filter(|_| self.halt.is_halted)
    }

    fn on_entries(&mut self, machine: &mut Machine<S>, last: LogIndex) -> bool {
        self.halt.on_entries(system(machine), last.0);
        if self.halt.is_halted {
            // Their reads are refused now.
            machine.state_machine_mut().wake_watchers();
        }
        self.halt.wants_reload
    }

    fn on_loaded(&mut self, machine: &mut Machine<S>, last: LogIndex) {
        self.halt.check_state(system(machine), last.0);
    }

    fn stored(&self) -> Result<(Box<dyn Storage>, Option<Snapshot>), StorageError> {
        Ok((Box::new(self.log.clone()), self.log.current_snapshot()?))
    }

    fn has_damage(&self) -> bool {
        self.log.is_damaged()
    }

    fn begin_reload(&mut self, machine: &mut Machine<S>) -> Result<(), StateError> {
        self.halt.is_reloading = true;
        // The rest of the server must never see older metadata. It would delete replicas that have moved here since then.
        if let Some(metadata) = &mut system(machine).metadata {
            *metadata = Arc::new(MetadataCache::new(&self.halt.failures.admission, None));
        }
        let (initial, epoch) = (self.initial.0.lock().clone(), self.initial.1);
        machine.reset().reset(initial, epoch)
    }

    fn end_reload(&mut self, machine: &mut Machine<S>, last: Option<LogIndex>) {
        let (halt, system) = (&mut self.halt, system(machine));
        halt.is_reloading = false;
        if let Some(metadata) = &mut system.metadata {
            *metadata = Arc::clone(&halt.failures.metadata);
            // The commits of the reload have stored the other copy, so the next one stores this one as a whole.
            *metadata.uncommitted.lock() = None;
        }
        halt.wants_reload = last.is_none();
        match last {
            Some(last) if !halt.is_halted => halt.check_state(system, last.0),
            _ => halt.set_halted(system, true),
        }
        system.calls.end_batch(last.unwrap_or_default().0);
    }
}

fn system<S: State>(machine: &mut Machine<S>) -> &mut System {
    &mut machine.state_machine_mut().system
}

impl Halt {
    /// Handles the commands of the library that do not wait for the user's state. Returns the reply if the command must not be
    /// passed to the state machine.
    fn intercept(
        &mut self,
        system: &mut System,
        index: u64,
        command: &Bytes,
    ) -> Result<Option<SystemReply>, ApplyError> {
        // The replica has seen the entries of a reload before.
        let Some(command) = SessionCommand::plain_payload(command).filter(|_| !self.is_reloading) else {
            return Ok(None);
        };
        Ok(match SystemCommand::decode(command)? {
            Some(SystemCommand::Skip(skip)) => {
                self.on_decision(system, skip, index);
                self.is_halted.then_some(SystemReply::Done)
            }
            Some(command) if self.is_halted && command.changes_metadata() => {
                system.metadata.as_ref().map(|metadata| metadata.apply(command))
            }
            _ => None,
        })
    }

    /// Handles a decision that is the entry at `index`.
    fn on_decision(&mut self, system: &mut System, Skip { call, at }: Skip, index: u64) {
        if at != index || call.index >= index || system.state.skipped.contains(&call) {
            return;
        }
        if !self.failures.skips.of(self.group).decided.contains(&call) {
            let group = self.describe();
            warn!(self.failures.logger, "skipping {call} of the log of {group}, as an operator has decided");
        }
        self.failures.applying.on_skipped(self.group, call.index);
        self.failures.skips.learn(self.group, index, [call]);
        system.calls.set_skips(self.failures.skips.of(self.group));
        if !self.is_halted {
            self.record(call, diverged(call), None);
            self.set_halted(system, true);
        }
        // A replica that has failed at an earlier entry would only fail there again.
        self.wants_reload |= self.failure.as_ref().is_some_and(|failure| failure.index >= call.index);
    }

    fn on_entries(&mut self, system: &mut System, last: u64) {
        system.calls.end_batch(last);
        if self.is_halted || system.calls.has_promise() {
            self.failures.skips.learn(self.group, last, []);
            system.calls.set_skips(self.failures.skips.of(self.group));
            let awaits = self.failure.as_ref().is_some_and(|failure| failure.cause == Failure::PROMISE);
            self.wants_reload |= awaits && !system.calls.has_promise();
        }
        if !self.is_halted {
            self.applied = last;
            self.publish_suspended(system);
        }
    }

    /// Checks a state that is complete, and contains the log up to `last`. It is used unless it contains a call that the group
    /// has skipped.
    fn check_state(&mut self, system: &mut System, last: u64) {
        self.failures.skips.learn(self.group, last, system.state.skipped.iter().copied());
        system.calls.set_skips(self.failures.skips.of(self.group));
        self.wants_reload = false;
        if let Some(call) = system.calls.made_although_skipped(&system.state, last) {
            return self.begin(system, call, diverged(call), None);
        }
        self.set_halted(system, false);
        if !self.is_reloading {
            self.applied = last;
            self.publish_suspended(system);
            if self.failure.take().is_some() {
                self.failures.set_halted(self.group, None);
                let group = self.describe();
                info!(self.failures.logger, # "resolved", "this replica of {group} applies commands again");
            }
        }
    }

    /// Halts the replica because of a failure.
    fn begin(&mut self, system: &mut System, call: Call, why: (&str, String), command: Option<String>) {
        let failure = self.record(call, why, command);
        error!(self.failures.logger, "cannot apply the log: {failure}"; "command" => &failure.command);
        self.set_halted(system, true);
    }

    fn record(&mut self, call: Call, why: (&str, String), command: Option<String>) -> Arc<Failure> {
        let (group, method) = (self.name(), call.method.name().to_owned());
        let (cause, message) = (why.0.to_owned(), shorten(why.1));
        let failure = Arc::new(Failure { group, index: call.index, method, cause, message, command });
        self.applied = call.index.saturating_sub(1);
        self.failures.set_halted(self.group, Some(call.index));
        Arc::clone(self.failure.insert(failure))
    }

    fn set_halted(&mut self, system: &mut System, is_halted: bool) {
        (self.is_halted, system.calls.is_halted) = (is_halted, is_halted);
    }

    fn publish_suspended(&mut self, system: &System) {
        if std::mem::replace(&mut self.suspended, system.state.suspended) != self.suspended {
            self.failures.set_suspended(self.group, self.suspended);
        }
    }

    /// Returns the name of the group, which is empty for the main group.
    fn name(&self) -> String {
        match self.failures.metadata.read().groups.group(self.group) {
            Some(placement) => placement.name.clone(),
            None if self.group == GroupId::MAIN => String::new(),
            None => self.group.to_string(),
        }
    }

    fn describe(&self) -> String {
        if self.group == GroupId::MAIN {
            "the main group".to_owned()
        } else {
            format!("the group {}", self.name())
        }
    }
}

impl Drop for Halt {
    fn drop(&mut self) {
        self.failures.applying.on_stopped(self.group, self.applied);
        self.failures.set_halted(self.group, None);
        self.failures.set_suspended(self.group, Suspended::default());
    }
}

fn diverged(call: Call) -> (&'static str, String) {
    (Failure::DIVERGED, format!("its state contains {call}, which the group has skipped"))
}

/// Returns the user's command in `entry` as JSON, or else in hexadecimal.
fn show<S: State>(entry: &Bytes) -> String {
    let command = SessionCommand::decode(entry).ok().and_then(|command| command.payload().cloned());
    let command = command.unwrap_or_default();
    let json = || {
        let decoded: S::Command = typed::decode_command(&command).ok()?;
        // A few more bytes than are shown, so that the text is marked as cut off.
        let mut buffer = [0; TEXT_BYTES + 4];
        let mut rest = &mut buffer[..];
        let is_shown = serde_json::to_writer(&mut rest, &decoded).is_ok() || rest.write_all(b" ").is_err();
        let length = TEXT_BYTES + 4 - rest.len();
        is_shown.then(|| String::from_utf8_lossy(&buffer[..length]).into_owned())
    };
    let hexadecimal = || {
        command.iter().take(TEXT_BYTES).fold("0x".to_owned(), |mut text, byte| {
            let _written = write!(text, "{byte:02x}");
            text
        })
    };
    // The serde implementation of the command is code of the user too.
    shorten(catch_unwind(AssertUnwindSafe(json)).ok().flatten().unwrap_or_else(hexadecimal))
}

fn shorten(mut text: String) -> String {
    if text.len() > TEXT_BYTES {
        text.truncate((0..=TEXT_BYTES).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0));
        text.push('…');
    }
    text
}
