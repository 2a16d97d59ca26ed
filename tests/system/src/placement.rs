//! Distributes the registers: some are in the servers' own state, and the others in that of the groups.

use std::{iter, time::Duration};

use quorate::{Client, Group, typed::CallError};

use crate::registers::{Command, Registers};

/// Returns the name of a group. Groups are counted from 1, because place 0 is the servers' own state.
pub(crate) fn name_of(group: u64) -> String {
    format!("registers {group}")
}

/// Clients for all places. Neighbouring registers are in different places.
pub(crate) struct Placement(Vec<Group<Registers>>);

impl Placement {
    /// Creates clients for a cluster of these servers, with this number of groups.
    pub(crate) fn of(servers: &[String], groups: u64, timeout: Duration) -> Self {
        let first = Client::<Registers>::builder(servers).timeout(timeout).connect();
        let others: Vec<_> = (1..=groups).map(|group| first.group(name_of(group))).collect();
        Self(iter::once(Group::clone(&first)).chain(others).collect())
    }

    fn index(&self, register: u64) -> usize {
        usize::try_from(register).unwrap_or_default() % self.0.len()
    }

    /// Returns the client for the place of this register.
    pub(crate) fn client(&self, register: u64) -> &Group<Registers> {
        &self.0[self.index(register)]
    }

    /// Reads all registers.
    pub(crate) fn read(&self) -> Result<impl Fn(u64) -> u64 + use<>, CallError> {
        let states =
            self.0.iter().map(|client| client.read(Registers::clone)).collect::<Result<Vec<_>, _>>()?;
        Ok(move |register| {
            let place = usize::try_from(register).unwrap_or_default() % states.len();
            states[place].value(register)
        })
    }

    /// Reads one register.
    pub(crate) fn query(&self, register: u64) -> Result<u64, CallError> {
        self.client(register).query(Command::Read { register })
    }
}
