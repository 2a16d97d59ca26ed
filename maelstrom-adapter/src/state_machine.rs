//! The state machine that contains a replicated state.

use std::{
    cell::RefCell,
    io::{self, Read},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use bytes::Bytes;
use maelstrom::{Error, ErrorCode, Result};
use parking_lot::Mutex;
use quorate_node::typed::{decode, decode_command, encode};
use quorate_node::{
    Replicated, RestoreError, StateMachine, UnknownCommand,
    consensus::{LogIndex, WriteSnapshotFn},
};

/// A replicated state that survives panics of its commands.
///
/// If a command panics, it may leave the state partly changed. In this case, the state is restored from the copy that was
/// made for the latest snapshot, and the commands since then. So the command has no effect, which is the same on all nodes.
pub(crate) struct PanicSafe<S> {
    state: S,
    backup: RefCell<Backup<S>>,
}

struct Backup<S> {
    /// Is shared with the thread that writes a snapshot.
    state: Arc<Mutex<S>>,
    since: Vec<Bytes>,
}

impl<S: Clone> Backup<S> {
    fn of(state: &S) -> Self {
        Self { state: Arc::new(Mutex::new(state.clone())), since: Vec::new() }
    }
}

impl<S: Replicated> PanicSafe<S> {
    pub(crate) fn new(state: S) -> Self {
        Self { backup: RefCell::new(Backup::of(&state)), state }
    }

    /// Restores the state.
    fn recover(&mut self) {
        let backup = self.backup.get_mut();
        let mut state = backup.state.lock().clone();
        for command in backup.since.iter().filter_map(|command| decode_command(command).ok()) {
            state.apply(command);
        }
        // The next panic need not repeat these commands.
        *self = Self::new(state);
    }
}

impl<S: Replicated> StateMachine for PanicSafe<S> {
    /// An error if the command has panicked.
    type Response = Result<S::Reply>;
    /// A command that may be read-only.
    type Query = Bytes;
    /// `None` if the command is not read-only.
    type Answer = Result<Option<S::Reply>>;

    fn apply(&mut self, index: LogIndex, command: &Bytes) -> Self::Response {
        // A node calls `try_apply` directly, and not this method.
        self.try_apply(index, command)
            .unwrap_or_else(|unknown| Err(Error::new(ErrorCode::NotSupported, unknown.to_string())))
    }

    fn check(command: &Bytes) -> Result<(), UnknownCommand> {
        decode_command::<S::Command>(command).map(drop).map_err(UnknownCommand::new)
    }

    fn try_apply(&mut self, _index: LogIndex, command: &Bytes) -> Result<Self::Response, UnknownCommand> {
        let request = decode_command(command).map_err(UnknownCommand::new)?;
        let reply = unless_it_panics(|| self.state.apply(request));
        if reply.is_ok() {
            self.backup.get_mut().since.push(command.clone());
        } else {
            self.recover();
        }
        Ok(reply)
    }

    fn query(&self, command: Bytes) -> Self::Answer {
        let Ok(request) = decode_command(&command) else { return Ok(None) };
        unless_it_panics(|| self.state.query(&request))
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        let backup = Backup::of(&self.state);
        let state = Arc::clone(&backup.state);
        self.backup.replace(backup);
        Box::new(move |output| {
            let bytes = encode(&*state.lock()).map_err(io::Error::other)?;
            output.write_all(&bytes)
        })
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        *self = Self::new(decode(&bytes).map_err(RestoreError::new)?);
        Ok(())
    }
}

/// Calls a method of the state. If it panics, the panic message is on stderr.
pub(crate) fn unless_it_panics<T>(call: impl FnOnce() -> T) -> Result<T> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|_| {
        Error::new(ErrorCode::Crash, "the request made the node panic, and has no effect: see the node's log")
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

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

        fn apply(&mut self, request: Request) -> Result<Value> {
            match request {
                Request::Put { key, value } => drop(self.0.insert(key, value)),
                Request::Remove { keys } => keys.iter().for_each(|key| drop(self.0.remove(key).unwrap())),
            }
            Ok(json!({}))
        }
    }

    fn apply(machine: &mut PanicSafe<Map>, request: Value) -> Result<Value> {
        let request: Request = serde_json::from_value(request).unwrap();
        machine.apply(LogIndex(1), &encode(&request).unwrap()).flatten()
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
                let before = machine.state.clone();
                let remove = json!({ "type": "remove", "keys": [[number], "none"] });
                assert_eq!(apply(&mut machine, remove).unwrap_err().code(), ErrorCode::Crash);
                assert_eq!(machine.state, before);
            }
        }
        apply(&mut machine, json!({ "type": "remove", "keys": [[5]] })).unwrap();
        assert_eq!(machine.state.0.len(), 99);
    }

    #[test]
    fn commands_make_no_copy_of_the_state() {
        let mut machine = PanicSafe::new(Map::default());
        (0..5000).for_each(|number| drop(apply(&mut machine, put(number))));
        assert_eq!(*machine.backup.borrow().state.lock(), Map::default());
    }

    #[test]
    fn a_snapshot_brings_back_the_same_state_with_any_keys() {
        let mut machine = PanicSafe::new(Map::default());
        (0..3).for_each(|number| drop(apply(&mut machine, put(number))));
        let mut bytes = Vec::new();
        machine.snapshot()(&mut bytes).unwrap();
        let mut restored = PanicSafe::new(Map::default());
        restored.restore(&mut &*bytes).unwrap();
        assert_eq!(restored.state, machine.state);
        assert!(restored.restore(&mut &bytes[..bytes.len() - 1]).is_err(), "cut short");
        apply(&mut restored, json!({ "type": "remove", "keys": ["none"] })).unwrap_err();
        assert_eq!(restored.state, machine.state);
    }

    #[test]
    fn a_command_of_another_version_is_unknown_and_changes_nothing() {
        for command in [json!({ "type": "clear" }), json!({ "type": "remove", "keys": [], "all": true })] {
            let command = encode(&command).unwrap();
            assert!(PanicSafe::<Map>::check(&command).is_err());
            assert!(PanicSafe::new(Map::default()).try_apply(LogIndex(1), &command).is_err());
        }
    }
}
