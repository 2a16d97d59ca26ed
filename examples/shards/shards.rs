//! A sharded state: the key-value store of `kv_server`, split into many groups on the same servers.
//!
//! The difficult part is to move keys to another group while clients use them. A common mistake is that a
//! client can still write to the old group after the keys were copied, so the write is lost. Another one is
//! that the program that moves the keys crashes halfway, and no group has them. Here, a group refuses
//! requests for keys that have moved, and a client that needs such a key finishes the move. Clients of other
//! keys are not affected.
//!
//! A move must not continue in a restored cluster, which may lack its earlier steps. So connect with
//! `follow_restores(false)`.

use std::{collections::BTreeMap, thread, time::Duration};

use quorate::{Replicated, client::CallError};
use quorate_examples::kv_store::{Answer, Command, Query, Reply, Store};
use serde::{Deserialize, Serialize};

/// Keys belong to slots. A slot moves in one command, so it must be smaller than `max_entry_bytes`. Choose
/// enough slots: their number cannot change.
pub(crate) const SLOTS: usize = 60;

/// What a group knows about a slot. At first, group 0 has all slots. Later, it learns where they have moved.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Slot {
    /// The number of the slot's last move, and whether that move is complete. Of two steps, the greater one
    /// is newer.
    pub(crate) step: (u64, bool),
    /// The group that has the slot, or to which it is moving.
    pub(crate) group: usize,
    /// The keys and their values. During a move, they stay in the old group, but clients cannot use them.
    pub(crate) data: Option<Store>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Executes a command, if the group has the slot.
    Use(usize, Command),
    /// Tells the group about a step of a move. The reply contains the latest step that the group knows. Old
    /// steps have no effect, so every step can be repeated.
    Update(usize, Slot),
}

/// A query for the store in one slot.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SlotQuery {
    pub(crate) slot: usize,
    pub(crate) query: Query,
}

/// The state of a group: slots by their numbers.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Slots(pub(crate) BTreeMap<usize, Slot>);

impl Replicated for Slots {
    type Command = Request;
    type Reply = (Option<Reply>, Slot);
    type Query = SlotQuery;
    /// `None` if the group does not have the slot.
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

/// Finds the group that has a key.
pub(crate) struct Router<A, R> {
    /// Sends a request to the group with this number.
    pub(crate) ask: A,
    /// Sends a query to the group with this number.
    pub(crate) read: R,
    /// How long a client waits for the end of a move before it finishes the move itself.
    pub(crate) patience: Duration,
    /// The group in which each slot was found last.
    pub(crate) groups: [usize; SLOTS],
}

impl<A, R> Router<A, R>
where
    A: Fn(usize, Request) -> Result<(Option<Reply>, Slot), CallError>,
    R: Fn(usize, SlotQuery) -> Result<Option<Answer>, CallError>,
{
    /// Executes a command for this key.
    pub(crate) fn call(&mut self, key: &str, command: &Command) -> Result<Reply, CallError> {
        let slot = slot_of(key);
        loop {
            if let (Some(reply), _) = (self.ask)(self.groups[slot], Request::Use(slot, command.clone()))? {
                return Ok(reply);
            }
            thread::sleep(self.patience);
            self.groups[slot] = self.find(slot)?.group;
        }
    }

    /// Answers a query for this key.
    pub(crate) fn query(&mut self, key: &str, query: &Query) -> Result<Answer, CallError> {
        let slot = slot_of(key);
        loop {
            if let Some(answer) = (self.read)(self.groups[slot], SlotQuery { slot, query: query.clone() })? {
                return Ok(answer);
            }
            thread::sleep(self.patience);
            self.groups[slot] = self.find(slot)?.group;
        }
    }

    /// Moves a slot to another group. If others move it at the same time, only one move succeeds.
    pub(crate) fn move_to(&self, slot: usize, group: usize) -> Result<Slot, CallError> {
        let Slot { step: (last, _), group: old, .. } = self.find(slot)?;
        (self.ask)(
            old,
            Request::Update(slot, Slot { step: (last.saturating_add(1), false), group, data: None }),
        )?;
        self.find(slot)
    }

    /// Finds the group that has a slot. If the slot is moving, this finishes the move.
    fn find(&self, slot: usize) -> Result<Slot, CallError> {
        let mut group = 0;
        loop {
            // The default is older than every step, so this only reads what the group knows.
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
