//! A trivial state machine, so that benchmarks measure only the library.

use std::io::Read;

use quorate_node::{
    BoxError, StateMachine,
    consensus::{Bytes, EntryId, WriteSnapshotFn},
};

/// Counts commands.
pub(crate) struct Counter {
    count: u64,
    may_block: bool,
}

impl Counter {
    pub(crate) const fn new(may_block: bool) -> Self {
        Self { count: 0, may_block }
    }
}

impl StateMachine for Counter {
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _id: EntryId, _command: &Bytes) -> Result<u64, BoxError> {
        self.count += 1;
        Ok(self.count)
    }

    fn query(&self, (): ()) -> u64 {
        self.count
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        let count = self.count;
        Box::new(move |output| output.write_all(&count.to_be_bytes()))
    }

    fn restore(&mut self, _last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        let mut count = [0; 8];
        snapshot.read_exact(&mut count)?;
        self.count = u64::from_be_bytes(count);
        Ok(())
    }

    fn may_block(&self) -> bool {
        self.may_block
    }
}
