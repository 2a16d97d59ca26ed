//! A trivial state machine, so that benchmarks measure only the library.

use std::io::Read;

use quorate_node::{
    BoxError, StateMachine,
    consensus::{Bytes, EntryId, WriteSnapshotFn},
};

/// Counts commands.
#[derive(Default)]
pub(crate) struct Counter(u64);

impl StateMachine for Counter {
    type Response = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _id: EntryId, _command: &Bytes) -> Result<u64, BoxError> {
        self.0 += 1;
        Ok(self.0)
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        let count = self.0;
        Box::new(move |output| output.write_all(&count.to_be_bytes()))
    }

    fn restore(&mut self, _last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        let mut count = [0; 8];
        snapshot.read_exact(&mut count)?;
        self.0 = u64::from_be_bytes(count);
        Ok(())
    }
}
