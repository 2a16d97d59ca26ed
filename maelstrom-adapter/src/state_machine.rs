//! Runs a [`Replicated`] state machine with panic recovery.

use std::{
    cell::RefCell,
    io::Read,
    panic::{AssertUnwindSafe, catch_unwind},
};

use bytes::Bytes;
use maelstrom::{Error, ErrorCode, Result};
use quorate_node::{
    BoxError, Extension, Options, StartError, StateMachine, UnknownCommand,
    consensus::{Entry, EntryId, WriteSnapshotFn},
    internals::{Report, Setup},
};
use quorate_typed::{Replicated, Typed, decode};
use slog::Logger;

/// A state machine wrapper that recovers from panicking commands.
///
/// A command that panics may leave the state partially modified. The state is then rebuilt from a copy made
/// at the latest snapshot, by replaying the commands since. The panicking command thus has no effect on any
/// node.
pub(crate) struct PanicSafe<S> {
    state: Typed<S>,
    backup: RefCell<Backup<Typed<S>>>,
}

struct Backup<S> {
    state: S,
    since: Vec<Entry>,
}

impl<S: Clone> Backup<S> {
    fn of(state: &S) -> Self {
        Self { state: state.clone(), since: Vec::new() }
    }
}

impl<S: Replicated> PanicSafe<S> {
    pub(crate) fn new(state: S) -> Self {
        let state = Typed::new(state);
        Self { backup: RefCell::new(Backup::of(&state)), state }
    }

    /// Restores the backup and replays the entries applied since.
    fn roll_back(&mut self) -> Result<(), BoxError> {
        let backup = self.backup.get_mut();
        self.state = backup.state.clone();
        for entry in &backup.since {
            if !self.state.intercept(entry)? {
                self.state.apply(entry.id, entry.data())?;
            }
        }
        // Refresh the backup so that the next rollback does not replay these commands again.
        *backup = Backup::of(&self.state);
        Ok(())
    }
}

impl<S: Replicated> StateMachine for PanicSafe<S> {
    /// The reply, or an error if the command panicked.
    type Reply = Result<S::Reply>;
    /// An encoded `S::Query`, because that type may not be `Send`.
    type Query = Bytes;
    /// The answer, or an error if the query panicked.
    type Answer = Result<S::Answer>;

    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<Self::Reply, BoxError> {
        match catch_panic(|| self.state.apply(id, command)) {
            Ok(reply) => {
                self.backup.get_mut().since.push(Entry::command(id, command.clone()));
                Ok(Ok(reply?))
            }
            Err(panic) => {
                self.roll_back()?;
                Ok(Err(panic))
            }
        }
    }

    fn check(command: &Bytes) -> Result<(), UnknownCommand> {
        Typed::<S>::check(command)
    }

    fn check_forwarded(command: &Bytes) -> Result<(), UnknownCommand> {
        Typed::<S>::check_forwarded(command)
    }

    fn query(&self, query: Bytes) -> Self::Answer {
        let query =
            decode(&query).map_err(|error| Error::new(ErrorCode::MalformedRequest, error.to_string()))?;
        catch_panic(|| self.state.state().query(query))
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        self.backup.replace(Backup::of(&self.state));
        self.state.snapshot()
    }

    fn restore(&mut self, last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        self.state.restore(last, snapshot)?;
        self.backup.replace(Backup::of(&self.state));
        Ok(())
    }

    fn may_block(&self) -> bool {
        self.state.may_block()
    }

    fn extension(&mut self) -> Option<&mut dyn Extension> {
        Some(self)
    }
}

/// Delegates to the inner state machine so that its log time advances.
impl<S: Replicated> Extension for PanicSafe<S> {
    fn setup(&mut self, options: &Options, logger: &Logger) -> Result<Setup, StartError> {
        let setup = self.state.setup(options, logger)?;
        // A rollback must not undo the setup.
        self.backup.replace(Backup::of(&self.state));
        Ok(setup)
    }

    fn intercept(&mut self, entry: &Entry) -> Result<bool, BoxError> {
        let is_applied = self.state.intercept(entry)?;
        if is_applied {
            self.backup.get_mut().since.push(entry.clone());
        }
        Ok(is_applied)
    }

    fn report(&self) -> Report {
        self.state.report()
    }
}

/// Calls into the state machine, and converts a panic into an error. The panic message goes to stderr.
fn catch_panic<T>(call: impl FnOnce() -> T) -> Result<T> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|_| {
        Error::new(ErrorCode::Crash, "request caused a panic and had no effect; see the node's log")
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use quorate_typed::encode;
    use serde::{Deserialize, Serialize};
    use serde_json::{Value, json};

    use super::*;

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type", rename_all = "snake_case")]
    enum Request {
        Put {
            key: Value,
            value: Value,
        },
        /// Removes keys in order, and panics at the first one that does not exist.
        Remove {
            keys: Vec<Value>,
        },
    }

    #[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
    struct Map(HashMap<Value, Value>);

    impl Replicated for Map {
        type Command = Request;
        type Reply = Result<Value>;
        type Query = ();
        type Answer = ();

        fn apply(&mut self, request: Request) -> Result<Value> {
            match request {
                Request::Put { key, value } => drop(self.0.insert(key, value)),
                Request::Remove { keys } => keys.iter().for_each(|key| drop(self.0.remove(key).unwrap())),
            }
            Ok(json!({}))
        }

        fn query(&self, (): ()) {}
    }

    fn apply(machine: &mut PanicSafe<Map>, request: Value) -> Result<Value> {
        let request: Request = serde_json::from_value(request).unwrap();
        machine.apply(EntryId::ZERO, &encode(&request).unwrap()).unwrap().flatten()
    }

    fn put(number: usize) -> Value {
        json!({ "type": "put", "key": [number], "value": { "1.5": 1.5, "null": null } })
    }

    #[test]
    fn panicking_command_has_no_effect() {
        let mut machine = PanicSafe::new(Map::default());
        for number in 0..100 {
            apply(&mut machine, put(number)).unwrap();
            if number % 30 == 0 {
                drop(machine.snapshot());
            }
            if number % 20 == 2 {
                let before = machine.state.state().clone();
                let remove = json!({ "type": "remove", "keys": [[number], "none"] });
                assert_eq!(apply(&mut machine, remove).unwrap_err().code(), ErrorCode::Crash);
                assert_eq!(machine.state.state(), &before);
            }
        }
        apply(&mut machine, json!({ "type": "remove", "keys": [[5]] })).unwrap();
        assert_eq!(machine.state.state().0.len(), 99);
    }

    #[test]
    fn apply_does_not_clone_state() {
        let mut machine = PanicSafe::new(Map::default());
        (0..5000).for_each(|number| drop(apply(&mut machine, put(number))));
        assert_eq!(*machine.backup.borrow().state.state(), Map::default());
    }

    #[test]
    fn snapshot_round_trips_non_string_keys() {
        let mut machine = PanicSafe::new(Map::default());
        (0..3).for_each(|number| drop(apply(&mut machine, put(number))));
        let mut bytes = Vec::new();
        machine.snapshot()(&mut bytes).unwrap();
        let mut restored = PanicSafe::new(Map::default());
        restored.restore(EntryId::ZERO, &mut &*bytes).unwrap();
        assert_eq!(restored.state.state(), machine.state.state());
        assert!(restored.restore(EntryId::ZERO, &mut &bytes[..bytes.len() - 1]).is_err(), "truncated");
        apply(&mut restored, json!({ "type": "remove", "keys": ["none"] })).unwrap_err();
        assert_eq!(restored.state.state(), machine.state.state());
    }

    #[test]
    fn command_from_other_version_is_rejected() {
        for command in [json!({ "type": "clear" }), json!({ "type": "remove", "keys": [], "all": true })] {
            let command = encode(&command).unwrap();
            assert!(PanicSafe::<Map>::check(&command).is_err());
            assert!(PanicSafe::new(Map::default()).apply(EntryId::ZERO, &command).is_err());
        }
    }
}
