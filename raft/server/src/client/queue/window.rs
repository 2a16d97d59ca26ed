//! Numbers the commands of a [session](super::session), and decides which of them may be sent.
//!
//! The servers apply a command only [after its predecessor](crate::sessions#order), and each command that they refuse
//! still costs a log entry. The window therefore never sends past a command that is not on its way. After a failed
//! attempt, it waits for the commands in flight, or for the backoff, and resends from there, as in the go-back-N protocol.

use std::{collections::VecDeque, ops::Range};

/// After an overload, the window allows one more command in flight each time this many have been applied.
const APPLIED_PER_INCREASE: usize = 4;

/// The state of a sequence number. Commands are identified by their number in the [queue](super).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Slot {
    Ready(u64),
    InFlight(u64),
    Applied,
    /// The command has left, and may not have been applied. The next one is applied only once it is the first.
    Gap,
}

pub(super) struct Window {
    size: usize,
    /// The sequence number of the first slot, which is ready or in flight. No number is assigned twice.
    first: u64,
    slots: VecDeque<Slot>,
    /// The next sequence number to send. All earlier ones are in flight or applied.
    next: u64,
    in_flight: usize,
    /// Whether an attempt has failed, and later commands are still in flight.
    is_draining: bool,
    /// The maximum number of commands in flight, multiplied by [`APPLIED_PER_INCREASE`].
    credit: usize,
}

impl Window {
    pub(super) fn new(size: u64) -> Self {
        Self {
            size: usize::try_from(size.max(1)).unwrap_or(usize::MAX),
            first: 1,
            slots: VecDeque::new(),
            next: 1,
            in_flight: 0,
            is_draining: false,
            credit: usize::MAX,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.slots.len() >= self.size
    }

    /// Returns the lowest sequence number that is still outstanding.
    pub(super) const fn first(&self) -> u64 {
        self.first
    }

    pub(super) const fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns the number of slots from the next one to send.
    pub(super) fn unsent(&self) -> usize {
        self.slots.len() - self.position(self.next)
    }

    /// Returns the command with this sequence number, if it is in flight.
    pub(super) fn in_flight_at(&self, sequence: u64) -> Option<u64> {
        if let Some(Slot::InFlight(number)) = self.slot(sequence) { Some(number) } else { None }
    }

    /// Returns the commands that are not in flight, in order.
    pub(super) fn ready(&self) -> Vec<u64> {
        self.slots.iter().filter_map(|slot| slot.ready()).collect()
    }

    pub(super) fn has_gap(&self) -> bool {
        self.slots.contains(&Slot::Gap)
    }

    /// Adds a command, and returns its sequence number.
    pub(super) fn push(&mut self, number: u64) -> u64 {
        self.slots.push_back(Slot::Ready(number));
        self.first + self.slots.len() as u64 - 1
    }

    /// Gives a command its earlier sequence number back. Returns `false` if the window has moved past it.
    pub(super) fn restore(&mut self, sequence: u64, number: u64) -> bool {
        if self.is_empty() && sequence + 1 == self.first {
            self.first = sequence;
            self.next = sequence;
            self.slots.push_back(Slot::Gap);
        }
        let is_free = self.slot(sequence) == Some(Slot::Gap);
        if is_free {
            self.set(sequence, Slot::Ready(number));
        }
        is_free
    }

    /// Removes all commands, none of which may be in flight.
    pub(super) fn clear(&mut self) {
        self.first += self.slots.len() as u64;
        self.next = self.first;
        self.slots.clear();
    }

    /// Returns the commands that may be sent now, in order.
    pub(super) fn sendable(&self) -> impl Iterator<Item = u64> {
        let limit = if self.is_draining { 0 } else { self.credit / APPLIED_PER_INCREASE };
        let unsent = self.slots.range(self.position(self.next)..);
        unsent.map_while(|slot| slot.ready()).take(limit.saturating_sub(self.in_flight))
    }

    /// Marks the first `count` [sendable](Self::sendable) commands as in flight, and returns their sequence numbers.
    pub(super) fn send(&mut self, count: usize) -> Range<u64> {
        let start = self.position(self.next);
        for slot in self.slots.range_mut(start..start + count) {
            *slot = slot.ready().map_or(*slot, Slot::InFlight);
        }
        self.in_flight += count;
        let sequences = self.next..self.next + count as u64;
        self.next = sequences.end;
        self.skip_applied();
        sequences
    }

    /// Makes a command ready to be sent again.
    pub(super) fn mark_for_resend(&mut self, sequence: u64) {
        if let Some(number) = self.in_flight_at(sequence) {
            self.set(sequence, Slot::Ready(number));
        }
    }

    pub(super) fn remove(&mut self, sequence: u64, was_applied: bool) {
        self.credit = self.credit.saturating_add(usize::from(was_applied));
        self.set(sequence, if was_applied { Slot::Applied } else { Slot::Gap });
        while let Some(Slot::Applied | Slot::Gap) = self.slots.front() {
            self.slots.pop_front();
            self.first += 1;
        }
        self.next = self.next.max(self.first);
        if self.is_empty() {
            self.credit = usize::MAX;
        }
    }

    /// Allows a retry up to the first command that is still in flight, which may be waiting for a lost leader.
    pub(super) const fn stop_draining(&mut self) {
        self.is_draining = false;
    }

    /// Handles a group that is busy with this many commands in flight, by allowing half as many.
    pub(super) fn on_overload(&mut self, in_flight: usize) {
        self.credit = self.credit.min(in_flight.div_ceil(2) * APPLIED_PER_INCREASE);
    }

    /// Changes a slot, and goes back to it if it was sent in vain.
    fn set(&mut self, sequence: u64, slot: Slot) {
        if self.in_flight_at(sequence).is_some() {
            self.in_flight -= 1;
        }
        let position = self.position(sequence);
        self.slots[position] = slot;
        if slot != Slot::Applied && sequence < self.next {
            self.next = sequence;
            self.is_draining = true;
        }
        self.is_draining &= self.in_flight > 0;
        self.skip_applied();
    }

    fn skip_applied(&mut self) {
        while self.slot(self.next) == Some(Slot::Applied) {
            self.next += 1;
        }
    }

    fn slot(&self, sequence: u64) -> Option<Slot> {
        if sequence < self.first { None } else { self.slots.get(self.position(sequence)).copied() }
    }

    fn position(&self, sequence: u64) -> usize {
        usize::try_from(sequence - self.first).unwrap_or(usize::MAX)
    }
}

impl Slot {
    const fn ready(self) -> Option<u64> {
        if let Self::Ready(number) = self { Some(number) } else { None }
    }
}
