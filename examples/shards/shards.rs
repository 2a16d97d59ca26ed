//! The `kv_server` key-value store, sharded across many groups on the same servers.
//!
//! The hard part is moving keys to another group while clients use them. One common bug lets a client write
//! to the old group after the keys were copied, which loses the write. Another leaves the keys without an
//! owner if the process moving them crashes halfway. Here, a group rejects requests for keys that have moved,
//! and any client that needs such a key completes the move. Requests for other keys are not affected.
//!
//! A move must not continue with a new client after a restore, because the restored cluster may have lost its
//! earlier steps.

use std::{collections::BTreeMap, thread, time::Duration};

use quorate::{Replicated, client::CallError};
use quorate_examples::kv_store::{Answer, Command, Query, Reply, Store};
use serde::{Deserialize, Serialize};

/// Number of hash slots. A slot moves in a single command, so its data must be smaller than
/// `max_entry_bytes`. Choose generously, because the number cannot change later.
pub(crate) const SLOTS: usize = 60;

/// A group's view of a slot. Group 0 initially owns all slots, and later tracks where they moved.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Slot {
    /// The sequence number of the slot's latest move, and whether that move is complete. Newer steps compare
    /// greater.
    pub(crate) step: (u64, bool),
    /// The group that owns the slot, or the destination if the slot is moving.
    pub(crate) group: usize,
    /// The slot's keys and values. During a move they stay in the old group, inaccessible to clients.
    pub(crate) data: Option<Store>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Executes a command if the group owns the slot.
    Use(usize, Command),
    /// Records a step of a move, and replies with the latest step known to the group. Stale steps are
    /// ignored, so retries are safe.
    Update(usize, Slot),
}

/// A query for the store in one slot.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SlotQuery {
    pub(crate) slot: usize,
    pub(crate) query: Query,
}

/// A group's state machine: its slots, keyed by slot number.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Slots(pub(crate) BTreeMap<usize, Slot>);

impl Replicated for Slots {
    type Command = Request;
    type Reply = (Option<Reply>, Slot);
    type Query = SlotQuery;
    /// `None` if the group does not own the slot.
    type Answer = Option<Answer>;

    fn apply(&mut self, request: Request) -> (Option<Reply>, Slot) {
        match request {
            Request::Use(n, command) => {
                let data = self.0.get_mut(&n).filter(|slot| slot.step.1).and_then(|slot| slot.data.as_mut());
                (data.map(|data| data.apply(command)), Slot::default())
            }
            Request::Update(n, new) => {
                let slot = self.0.entry(n).or_default();
                if new.step > slot.step {
                    let data = if new.step.1 { new.data } else { slot.data.take() };
                    *slot = Slot { data, ..new };
                }
                (None, Slot { data: if slot.step.1 { None } else { slot.data.clone() }, ..*slot })
            }
        }
    }

    fn query(&self, SlotQuery { slot, query }: SlotQuery) -> Option<Answer> {
        let slot = self.0.get(&slot).filter(|slot| slot.step.1)?;
        Some(slot.data.as_ref()?.query(query))
    }
}

/// Routes each request to the group that owns its key.
pub(crate) struct Router<A, R> {
    /// Sends a request to the given group.
    pub(crate) ask: A,
    /// Sends a query to the given group.
    pub(crate) read: R,
    /// How long a client waits for a move to finish before completing the move itself.
    pub(crate) backoff: Duration,
    /// The last known owner of each slot.
    pub(crate) groups: [usize; SLOTS],
}

impl<A, R> Router<A, R>
where
    A: Fn(usize, Request) -> Result<(Option<Reply>, Slot), CallError>,
    R: Fn(usize, SlotQuery) -> Result<Option<Answer>, CallError>,
{
    /// Executes a command on the group that owns `key`.
    pub(crate) fn call(&mut self, key: &str, command: &Command) -> Result<Reply, CallError> {
        let slot = slot_of(key);
        loop {
            if let (Some(reply), _) = (self.ask)(self.groups[slot], Request::Use(slot, command.clone()))? {
                return Ok(reply);
            }
            thread::sleep(self.backoff);
            self.groups[slot] = self.find(slot)?.group;
        }
    }

    /// Runs a query on the group that owns `key`.
    pub(crate) fn query(&mut self, key: &str, query: &Query) -> Result<Answer, CallError> {
        let slot = slot_of(key);
        loop {
            if let Some(answer) = (self.read)(self.groups[slot], SlotQuery { slot, query: query.clone() })? {
                return Ok(answer);
            }
            thread::sleep(self.backoff);
            self.groups[slot] = self.find(slot)?.group;
        }
    }

    /// Moves a slot to another group. If several clients move it concurrently, only one move succeeds.
    pub(crate) fn move_to(&self, slot: usize, group: usize) -> Result<Slot, CallError> {
        let Slot { step: (last, _), group: old, .. } = self.find(slot)?;
        (self.ask)(
            old,
            Request::Update(slot, Slot { step: (last.saturating_add(1), false), group, data: None }),
        )?;
        self.find(slot)
    }

    /// Finds the group that owns a slot, completing any move in progress.
    fn find(&self, slot: usize) -> Result<Slot, CallError> {
        let mut group = 0;
        loop {
            // `Slot::default()` is older than every step, so this update acts as a read.
            let (_, known) = (self.ask)(group, Request::Update(slot, Slot::default()))?;
            if !known.step.1 {
                let ended = |data| Request::Update(slot, Slot { step: (known.step.0, true), data, ..known });
                // A slot without data was never used.
                (self.ask)(known.group, ended(Some(known.data.unwrap_or_default())))?;
                (self.ask)(group, ended(None))?;
                (self.ask)(0, ended(None))?;
            } else if known.group == group {
                return Ok(known);
            }
            group = known.group;
        }
    }
}

fn slot_of(key: &str) -> usize {
    key.bytes().fold(0, |hash: usize, byte| hash.wrapping_mul(31) ^ usize::from(byte)) % SLOTS
}
