//! The state machine that contains a replicated state.

use std::{
    cell::RefCell,
    io::Read,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use bytes::Bytes;
use maelstrom::{Error, ErrorCode, Result};
use parking_lot::Mutex;
use quorate_node::{
    BoxError, Options, Replicated, StartError, StateMachine, UnknownCommand,
    consensus::{Entry, EntryId, WriteSnapshotFn},
    extension::{Extension, Report, Setup},
    typed::{Typed, decode},
};

/// A replicated state that survives panics of its commands.
///
/// If a command panics, it may leave the state partly changed. In this case, the state is restored from the
/// copy that was made for the latest snapshot, and the commands since then. So the command has no effect,
/// which is the same on all nodes.
pub(crate) struct PanicSafe<S> {
    state: Typed<S>,
    backup: RefCell<Backup<Typed<S>>>,
}

struct Backup<S> {
    /// Is shared with the thread that writes a snapshot.
    state: Arc<Mutex<S>>,
    since: Vec<Entry>,
}

impl<S: Clone> Backup<S> {
    fn of(state: &S) -> Self {
        Self { state: Arc::new(Mutex::new(state.clone())), since: Vec::new() }
    }
}

impl<S: Replicated> PanicSafe<S> {
    pub(crate) fn new(state: S) -> Self {
        let state = Typed::new(state);
        Self { backup: RefCell::new(Backup::of(&state)), state }
    }

    /// Restores the state.
    fn roll_back(&mut self) -> Result<(), BoxError> {
        let backup = self.backup.get_mut();
        self.state = backup.state.lock().clone();
        for entry in &backup.since {
            if !self.state.intercept(entry)? {
                self.state.apply(entry.id, entry.data())?;
            }
        }
        // The next panic need not repeat these commands.
        *backup = Backup::of(&self.state);
        Ok(())
    }
}

impl<S: Replicated> StateMachine for PanicSafe<S> {
    /// An error if the command has panicked.
    type Response = Result<S::Reply>;
    /// An encoded `S::Query`, because that type may not be `Send`.
    type Query = Bytes;
    /// An error if the query has panicked.
    type Answer = Result<S::Answer>;

    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<Self::Response, BoxError> {
        match unless_it_panics(|| self.state.apply(id, command)) {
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

    fn query(&self, query: Bytes) -> Self::Answer {
        let query =
            decode(&query).map_err(|error| Error::new(ErrorCode::MalformedRequest, error.to_string()))?;
        unless_it_panics(|| self.state.state().query(query))
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        let backup = Backup::of(&self.state);
        let state = Arc::clone(&backup.state);
        self.backup.replace(backup);
        Box::new(move |output| state.lock().snapshot()(output))
    }

    fn restore(&mut self, last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        self.state.restore(last, snapshot)?;
        self.backup.replace(Backup::of(&self.state));
        Ok(())
    }

    fn extension(&mut self) -> Option<&mut dyn Extension> {
        Some(self)
    }
}

/// Lets time pass for the state.
impl<S: Replicated> Extension for PanicSafe<S> {
    fn setup(&self, options: &Options) -> Result<Setup, StartError> {
        self.state.setup(options)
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

/// Calls a method of the state. If it panics, the panic message is on stderr.
fn unless_it_panics<T>(call: impl FnOnce() -> T) -> Result<T> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|_| {
        Error::new(ErrorCode::Crash, "the request made the node panic, and has no effect: see the node's log")
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use quorate_node::typed::encode;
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
        /// Panics if one of the keys does not exist, after it has removed the others.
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
    fn a_command_that_panics_has_no_effect() {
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
    fn commands_make_no_copy_of_the_state() {
        let mut machine = PanicSafe::new(Map::default());
        (0..5000).for_each(|number| drop(apply(&mut machine, put(number))));
        assert_eq!(*machine.backup.borrow().state.lock().state(), Map::default());
    }

    #[test]
    fn a_snapshot_brings_back_the_same_state_with_any_keys() {
        let mut machine = PanicSafe::new(Map::default());
        (0..3).for_each(|number| drop(apply(&mut machine, put(number))));
        let mut bytes = Vec::new();
        machine.snapshot()(&mut bytes).unwrap();
        let mut restored = PanicSafe::new(Map::default());
        restored.restore(EntryId::ZERO, &mut &*bytes).unwrap();
        assert_eq!(restored.state.state(), machine.state.state());
        assert!(restored.restore(EntryId::ZERO, &mut &bytes[..bytes.len() - 1]).is_err(), "cut short");
        apply(&mut restored, json!({ "type": "remove", "keys": ["none"] })).unwrap_err();
        assert_eq!(restored.state.state(), machine.state.state());
    }

    #[test]
    fn a_command_of_another_version_is_unknown_and_changes_nothing() {
        for command in [json!({ "type": "clear" }), json!({ "type": "remove", "keys": [], "all": true })] {
            let command = encode(&command).unwrap();
            assert!(PanicSafe::<Map>::check(&command).is_err());
            assert!(PanicSafe::new(Map::default()).apply(EntryId::ZERO, &command).is_err());
        }
    }
}
