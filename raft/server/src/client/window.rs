//! Numbers the commands of a [session](super::session), and decides which of them may be sent.
//!
//! The servers apply a command only [after its predecessor](crate::sessions#order), so the window never sends past
//! a command that is not on its way. After the servers report a missing predecessor, it goes back and resends from
//! there, as in the go-back-N protocol.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

/// The outstanding commands of a session. Each is ready, in flight or paused.
pub(super) struct Window<T> {
    size: u64,
    next_sequence: u64,
    /// The commands, keyed by sequence number. The window starts at the first one.
    slots: BTreeMap<u64, T>,
    ready: BTreeSet<u64>,
    paused: BTreeSet<u64>,
    in_flight: usize,
    /// The commands that are followed by a **gap**: a command that ended, but may not have been applied. The command
    /// after a gap is applied only once it is the first.
    before_gaps: BTreeSet<u64>,
    /// The first command to resend once nothing is in flight. Those in flight behind it will be refused too.
    resend_from: Option<u64>,
}

impl<T> Window<T> {
    pub(super) fn new(size: u64) -> Self {
        Self {
            size: size.max(1),
            next_sequence: 1,
            slots: BTreeMap::new(),
            ready: BTreeSet::new(),
            paused: BTreeSet::new(),
            in_flight: 0,
            before_gaps: BTreeSet::new(),
            resend_from: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn get(&self, sequence: u64) -> Option<&T> {
        self.slots.get(&sequence)
    }

    pub(super) fn get_mut(&mut self, sequence: u64) -> Option<&mut T> {
        self.slots.get_mut(&sequence)
    }

    pub(super) fn first(&self) -> Option<u64> {
        self.slots.keys().next().copied()
    }

    pub(super) fn is_last(&self, sequence: u64) -> bool {
        self.slots.keys().next_back() == Some(&sequence)
    }

    pub(super) fn first_paused(&self) -> Option<u64> {
        self.paused.first().copied()
    }

    pub(super) fn is_paused(&self, sequence: u64) -> bool {
        self.paused.contains(&sequence)
    }

    pub(super) fn is_ready(&self, sequence: u64) -> bool {
        self.ready.contains(&sequence)
    }

    pub(super) fn ready_count(&self) -> usize {
        self.ready.len()
    }

    pub(super) const fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns the first sequence number after the window.
    pub(super) fn end(&self) -> u64 {
        self.first().map_or(u64::MAX, |first| first.saturating_add(self.size))
    }

    pub(super) const fn assign_sequence(&mut self) -> u64 {
        self.next_sequence += 1;
        self.next_sequence - 1
    }

    /// Adds a ready command.
    pub(super) fn insert(&mut self, sequence: u64, command: T) {
        self.before_gaps.remove(&(sequence - 1));
        self.slots.insert(sequence, command);
        self.ready.insert(sequence);
    }

    /// Removes a command that is not in flight.
    pub(super) fn remove(&mut self, sequence: u64, was_applied: bool) -> Option<T> {
        let command = self.slots.remove(&sequence)?;
        if !was_applied {
            self.ready.remove(&sequence);
            self.paused.remove(&sequence);
        }
        if (self.before_gaps.remove(&sequence) || !was_applied)
            && let Some((previous, _)) = self.slots.range(..sequence).next_back()
        {
            self.before_gaps.insert(*previous);
        }
        Some(command)
    }

    /// Returns the commands before `sequence`, latest first.
    pub(super) fn before_mut(&mut self, sequence: u64) -> impl Iterator<Item = &mut T> {
        self.slots.range_mut(..sequence).rev().map(|(_, command)| command)
    }

    /// Returns the commands that may be sent now, in order.
    pub(super) fn sendable(&self, stops_at_gap: bool) -> impl Iterator<Item = &T> {
        let gap = self.before_gaps.first().filter(|_| stops_at_gap).map(|sequence| sequence + 1);
        let limits = [self.first_paused(), gap, self.resend_from];
        let end = limits.into_iter().flatten().fold(self.end(), u64::min);
        self.ready.range(..end).filter_map(|sequence| self.slots.get(sequence))
    }

    /// Marks the first `count` [sendable](Self::sendable) commands as in flight, and returns their sequence numbers.
    pub(super) fn send(&mut self, count: usize) -> Vec<u64> {
        self.in_flight += count;
        (0..count).filter_map(|_| self.ready.pop_first()).collect()
    }

    /// Takes the ready commands in the window, as if they had been sent and had failed.
    pub(super) fn take_ready(&mut self) -> BTreeSet<u64> {
        let later = self.ready.split_off(&self.end());
        mem::replace(&mut self.ready, later)
    }

    /// Records the end of an attempt of `count` commands, each of which must have been removed, paused or resent.
    pub(super) const fn on_attempt_ended(&mut self, count: usize) {
        self.in_flight -= count;
        if self.in_flight == 0 {
            self.resend_from = None;
        }
    }

    /// Makes a command ready again, to be sent once nothing is in flight.
    pub(super) fn resend(&mut self, sequence: u64) {
        self.ready.insert(sequence);
        if self.in_flight > 0 {
            self.resend_from = Some(self.resend_from.map_or(sequence, |first| first.min(sequence)));
        }
    }

    pub(super) fn pause(&mut self, sequence: u64) {
        self.paused.insert(sequence);
    }

    /// Makes the paused commands ready for which `may_retry` is true.
    pub(super) fn resume(&mut self, may_retry: impl Fn(&T) -> bool) {
        let (resumed, paused): (BTreeSet<_>, _) =
            self.paused.iter().partition(|sequence| self.slots.get(sequence).is_some_and(&may_retry));
        self.ready.extend(resumed);
        self.paused = paused;
    }
}
