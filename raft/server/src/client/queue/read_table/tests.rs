//! Tests for the held reads that join a batch.

use super::*;
use crate::{client::queue::fifo::RequestKind, connection::Preference, replica::ReadOptions};

const FIFO: FifoId = FifoId(1);

/// The requests of one ordered handle, numbered from 1.
#[derive(Default)]
struct Handle {
    reads: ReadTable,
    fifos: FifoTable,
    last: u64,
}

impl Handle {
    fn of(kinds: &[RequestKind]) -> Self {
        let mut handle = Self::default();
        kinds.iter().for_each(|kind| handle.push(*kind, Consistency::Linearizable));
        handle.warm_up();
        handle
    }

    /// Lets the next request carry as many reads as after a long run of cheap ones.
    fn warm_up(&mut self) {
        (0..10).for_each(|_| self.fifos.end_read_ahead(FIFO, Duration::MAX / 2, true));
    }

    fn push(&mut self, kind: RequestKind, consistency: Consistency) {
        self.last += 1;
        self.fifos.push(FIFO, self.last, kind);
        let request = ReadRequest {
            read: Read::Query(Bytes::new()),
            variant: Some(0),
            closure: None,
            decode_change: None,
            subscriber: None,
            waits: kind == RequestKind::Watch,
            is_recheck: false,
            is_on_disk: false,
            options: ReadOptions { consistency, in_background: false },
            preference: Preference::Leader,
            fifo: Some(FIFO),
            min_index: None,
        };
        if kind != RequestKind::Command {
            drop(self.reads.push(self.last, Arc::new(request), Mode::Batched));
        }
    }

    fn send(&mut self) -> ReadBatch {
        self.reads.ended.drain(..).for_each(|ended| self.fifos.on_ended(&ended));
        while let Some(read) = self.fifos.release() {
            self.reads.release(&read);
        }
        self.reads.take_batch(&mut self.fifos).expect("a batch is due")
    }

    /// Answers all reads of `batch` but one. Returns the numbers of those that end.
    fn answer_except(&mut self, batch: &ReadBatch, failed: u64) -> Vec<u64> {
        let outcome = |number| match number {
            _ if number == failed => ReadOutcome::Failed(Failure::NotUnderstood, Mode::Batched),
            _ => ReadOutcome::Answered(Answer::Encoded(ReadResult::Value(Bytes::new()))),
        };
        let before = self.reads.ended.len();
        self.reads.on_outcomes(batch, numbers(batch).into_iter().map(outcome).collect(), &mut self.fifos);
        self.reads.resume();
        self.reads.ended[before..].iter().map(|ended| ended.number).collect()
    }
}

fn numbers(batch: &ReadBatch) -> Vec<u64> {
    batch.reads.iter().map(|(number, _)| *number).collect()
}

#[test]
fn only_consecutive_reads_with_equal_options_share_a_request() {
    use RequestKind::{Command, Read, Watch};
    for other in [Command, Watch] {
        assert_eq!(numbers(&Handle::of(&[Read, Read, other, Read]).send()), [1, 2]);
    }
    let mut handle = Handle::default();
    for consistency in [Consistency::Lease, Consistency::Linearizable, Consistency::Lease] {
        handle.push(Read, consistency);
    }
    handle.warm_up();
    assert_eq!(numbers(&handle.send()), [1]);
    assert_eq!(Handle::of(&[Read; 100]).send().reads.len(), BATCH_MAX);
}

/// The retry may see a newer state, which the later reads must see too.
#[test]
fn reads_behind_a_failed_one_are_sent_again() {
    for (failed, ended, again) in [(1, &[][..], 1), (2, &[1], 2)] {
        let mut handle = Handle::of(&[RequestKind::Read; 3]);
        let batch = handle.send();
        assert_eq!(handle.answer_except(&batch, failed), ended);
        assert_eq!(numbers(&handle.send())[0], again);
    }
}

#[test]
fn answers_behind_a_dropped_read_are_ignored() {
    let mut handle = Handle::of(&[RequestKind::Read; 3]);
    let first = handle.send();
    handle.reads.remove(1);
    let second = handle.send();
    assert_eq!(handle.answer_except(&first, 0), [0; 0]);
    assert_eq!(
        handle.answer_except(&second, 0),
        [2],
        "the handle may be dropping all its reads, so none joins"
    );
}

#[test]
fn answer_to_a_watch_does_not_vouch_for_the_read_behind_it() {
    let mut handle = Handle::of(&[RequestKind::Watch, RequestKind::Read, RequestKind::Read]);
    let batch = handle.send();
    assert_eq!(numbers(&batch), [1, 2, 3]);
    assert_eq!(handle.answer_except(&batch, 2), [1]);
}

#[test]
fn read_submitted_after_the_confirmation_began_needs_its_own() {
    let mut handle = Handle::of(&[RequestKind::Read; 2]);
    let batch = handle.send();
    handle.push(RequestKind::Read, Consistency::Linearizable);
    handle.answer_except(&batch, 2);
    handle.warm_up();
    let batch = handle.send();
    assert_eq!((numbers(&batch), batch.options.consistency), (vec![2], Consistency::Sequential));
}
