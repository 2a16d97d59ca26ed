//! A state machine for tests that stores every command in order.

use std::{
    io::{self, Read},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;

use crate::{
    consensus::{LogIndex, SnapshotWriter},
    state_machine::{RestoreError, StateMachine, UnknownCommand},
};

/// A list of lines, one for each command. It does not know the command `newer`. The command `epoch 5` begins epoch 5.
/// Its snapshot consists of the lines, each with a line feed.
#[derive(Default)]
pub(super) struct Journal {
    pub(super) lines: Vec<String>,
    pub(super) batches: Arc<AtomicUsize>,
}

impl StateMachine for Journal {
    /// The number of lines, including the new one.
    type Response = usize;
    type Query = ();
    type Answer = Vec<String>;

    fn apply(&mut self, _index: LogIndex, command: &Bytes) -> usize {
        self.lines.push(String::from_utf8_lossy(command).into_owned());
        self.lines.len()
    }

    fn check(command: &Bytes) -> Result<(), UnknownCommand> {
        if &**command == b"newer" { Err(UnknownCommand::new("it is of a newer version")) } else { Ok(()) }
    }

    fn end_batch(&mut self) {
        self.batches.fetch_add(1, Ordering::Relaxed);
    }

    fn query(&self, (): ()) -> Vec<String> {
        self.lines.clone()
    }

    fn epoch(&self) -> u64 {
        let epochs = self.lines.iter().filter_map(|line| line.strip_prefix("epoch ")?.parse().ok());
        epochs.max().unwrap_or_default()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let lines = self.lines.clone();
        Box::new(move |output| lines.iter().try_for_each(|line| writeln!(output, "{line}")))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        self.lines = io::read_to_string(snapshot)?.lines().map(str::to_owned).collect();
        Ok(())
    }
}
