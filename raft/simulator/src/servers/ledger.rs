//! The state that the simulated servers replicate, the answers that clients have received, and the checks of both.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use linearizability::{Limits, Model, Operation, Verdict, by_key, check_within};
use quorate::Replicated;
use serde::{Deserialize, Serialize};

use super::kept::Home;

/// How many configurations are searched before a history counts as too difficult to check.
const LIMITS: Limits = Limits { time: Duration::MAX, configurations: 1_000_000 };

/// Some registers, and the numbers of all commands that were ever applied.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Ledger {
    /// For each version after the first, how many commands were applied before it began.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    began: Vec<usize>,
    /// A digest of all commands. Each version calculates it differently.
    digest: u64,
    /// A violation of the rules for versions.
    out_of_turn: Option<String>,
    registers: BTreeMap<u8, u64>,
    applied: BTreeSet<u64>,
    /// The number of a command that was applied twice.
    #[serde(skip_serializing_if = "Option::is_none")]
    twice: Option<u64>,
    /// Where it is stored.
    #[serde(skip)]
    pub(super) home: Home,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Writes the number of the command to a register. The response is the old value.
    Put { number: u64, register: u8 },
    /// Returns the value of a register.
    Look { register: u8 },
    /// Does the same as `Put`. Only versions from 2 on know it.
    PutAnew { number: u64, register: u8 },
}

impl Replicated for Ledger {
    type Command = Command;
    type Reply = u64;

    const VERSION: u32 = 3;

    fn begin_version(&mut self, version: u32) {
        self.began.push(self.applied.len());
        if version != self.version() {
            self.out_of_turn = Some(format!("version {version} begins as number {}", self.version()));
        }
    }

    fn introduced_in(command: &Command) -> u32 {
        if let Command::PutAnew { .. } = command { 2 } else { 1 }
    }

    fn apply(&mut self, command: Command) -> u64 {
        if Self::introduced_in(&command) > self.version() {
            self.out_of_turn = Some(format!("{command:?} was applied in version {}", self.version()));
        }
        match command {
            Command::Put { number, register } | Command::PutAnew { number, register } => {
                self.digest = self.digest.wrapping_mul(31).wrapping_add(number * u64::from(self.version()));
                if !self.applied.insert(number) {
                    self.twice = Some(number);
                }
                self.registers.insert(register, number).unwrap_or_default()
            }
            Command::Look { register } => self.value(register),
        }
    }

    fn look(&self, command: &Command) -> Option<u64> {
        match command {
            Command::Put { .. } | Command::PutAnew { .. } => None,
            Command::Look { register } => Some(self.value(*register)),
        }
    }
}

impl Ledger {
    fn value(&self, register: u8) -> u64 {
        self.registers.get(&register).copied().unwrap_or_default()
    }

    /// Returns the version that is in force.
    pub(super) fn version(&self) -> u32 {
        1 + u32::try_from(self.began.len()).unwrap_or(u32::MAX)
    }

    /// Checks what must always be true.
    pub(super) fn check(&self) -> Result<(), String> {
        if let Some(what) = &self.out_of_turn {
            return Err(what.clone());
        }
        self.twice.map_or(Ok(()), |number| Err(format!("command {number} was applied twice")))
    }
}

/// The answers that clients have received.
#[derive(Default)]
pub(super) struct History {
    operations: Vec<Operation<Action>>,
    answered: BTreeSet<u64>,
    refused: BTreeSet<u64>,
    last_number: u64,
    /// The commands that clients are waiting for, each with its client, the time when it was sent, and its register.
    under_way: BTreeMap<u64, (usize, Duration, u8)>,
    /// The state with which the current cluster began, and when that was.
    beginning: (Ledger, Duration),
    /// How many operations there were in earlier clusters.
    earlier: u64,
    /// A wrong or late notice that a client has received about a change.
    mistold: Option<String>,
}

/// An operation on a register.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Action {
    register: u8,
    deed: Deed,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Deed {
    Read(u64),
    /// The old value of the register if the client was told, and the new value.
    Put(Option<u64>, u64),
}

/// The model of a register for the linearizability checker.
enum Register {}

impl Model for Register {
    type State = u64;
    type Action = Action;

    fn step(state: &u64, action: &Action) -> Option<u64> {
        match action.deed {
            Deed::Read(seen) => (seen == *state).then_some(*state),
            Deed::Put(before, new) => before.is_none_or(|before| before == *state).then_some(new),
        }
    }

    fn is_read(action: &Action) -> bool {
        matches!(action.deed, Deed::Read(_))
    }

    fn overwrites(action: &Action) -> bool {
        matches!(action.deed, Deed::Put(None, _))
    }
}

/// What a client has learned about a command in the end.
pub(super) enum End {
    /// It was applied. This was the old value of the register.
    Applied(u64),
    /// It certainly has no effect.
    Refused,
    /// It may have been applied, or may be applied later.
    Unknown,
}

impl History {
    /// Notes that a client sends a new command for a register. Returns the number of the command.
    pub(super) fn begin_put(&mut self, client: usize, began: Duration, register: u8) -> u64 {
        self.last_number += 1;
        self.under_way.insert(self.last_number, (client, began, register));
        self.last_number
    }

    /// Notes that more disks were lost than the cluster survives, and that another cluster continues with this state.
    /// First checks everything up to now.
    pub(super) fn survive(&mut self, ledger: &Ledger, now: Duration) -> Result<(), String> {
        for (number, (client, began, register)) in &self.under_way {
            let began = self.beginning.1.max(*began);
            let action = Action { register: *register, deed: Deed::Put(None, *number) };
            self.operations.push(Operation::pending(*client, began, action));
        }
        self.check_registers()?;
        ledger.check()?;
        self.earlier += self.operations.len() as u64;
        self.operations.clear();
        // Whatever was only on the lost disks is gone.
        self.answered.retain(|number| ledger.applied.contains(number));
        self.beginning = (ledger.clone(), now);
        Ok(())
    }

    /// Returns how many commands and reads had an effect.
    pub(super) fn len(&self) -> u64 {
        self.earlier + self.operations.len() as u64
    }

    pub(super) fn note_put(
        &mut self,
        client: usize,
        began: Duration,
        ended: Duration,
        (number, register): (u64, u8),
        end: &End,
    ) {
        self.under_way.remove(&number);
        let action = |before| Action { register, deed: Deed::Put(before, number) };
        let (ledger, beginning) = &self.beginning;
        if began < *beginning {
            // The command may have been applied in the earlier cluster, and may have been lost with it.
            if let End::Refused = end {
                self.refused.insert(number);
            } else if !ledger.applied.contains(&number) {
                self.operations.push(Operation::pending(client, *beginning, action(None)));
            }
            return;
        }
        match end {
            End::Applied(before) => {
                self.answered.insert(number);
                self.operations.push(Operation::answered(client, began, ended, action(Some(*before))));
            }
            End::Refused => {
                self.refused.insert(number);
            }
            End::Unknown => self.operations.push(Operation::pending(client, began, action(None))),
        }
    }

    pub(super) fn note_read(
        &mut self,
        client: usize,
        began: Duration,
        ended: Duration,
        register: u8,
        seen: u64,
    ) {
        if began < self.beginning.1 {
            return;
        }
        let action = Action { register, deed: Deed::Read(seen) };
        self.operations.push(Operation::answered(client, began, ended, action));
    }

    /// Notes that a client that waited for a change of a register has received its new value.
    pub(super) fn note_change(
        &mut self,
        client: usize,
        (began, ended): (Duration, Duration),
        register: u8,
        (before, now): (u64, u64),
    ) {
        if before == now {
            self.mistold = Some(format!(
                "client {client} was told of a change in register {register}, which still has {now}"
            ));
        }
        self.note_read(client, began, ended, register, now);
    }

    /// Notes that a client learned too late that a register had changed, although nothing had failed.
    pub(super) fn note_late(&mut self, register: u8, late: Duration) {
        self.mistold = Some(format!(
            "register {register} has changed, but a waiting client was not notified within {late:?}"
        ));
    }

    /// Checks what must be true in the end.
    pub(super) fn check(&self, ledger: &Ledger) -> Result<(), String> {
        if let Some(what) = &self.mistold {
            return Err(what.clone());
        }
        if let Some(lost) = self.answered.difference(&ledger.applied).next() {
            return Err(format!("command {lost} was answered, but is lost"));
        }
        if let Some(number) = self.refused.intersection(&ledger.applied).next() {
            return Err(format!(
                "command {number} was applied, although its client was told that it had no effect"
            ));
        }
        self.check_registers()
    }

    fn check_registers(&self) -> Result<(), String> {
        for (register, history) in by_key(self.operations.clone(), |action| action.register) {
            let first = self.beginning.0.value(register);
            if let Verdict::NotLinearizable(error) = check_within::<Register>(&history, &first, LIMITS) {
                return Err(format!("register {register} is not linearizable: {error}"));
            }
        }
        Ok(())
    }
}
