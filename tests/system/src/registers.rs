//! The replicated state machine: a set of numbered integer registers.

use std::{collections::BTreeMap, fmt};

use quorate::Replicated;
use serde::{Deserialize, Serialize};

/// All registers. Those that were never written are 0.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Registers {
    values: BTreeMap<u64, u64>,
    digest: Digest,
}

/// Identifies all commands that a server has applied, in their order. If the digests of two servers are equal, so are
/// their states.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Digest {
    /// The number of applied commands.
    pub commands: u64,
    /// A hash of the applied commands.
    pub hash: u64,
}

/// The commands of clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Writes a register. The reply is the old number.
    Swap {
        /// The register.
        register: u64,
        /// The new number.
        value: u64,
    },
}

/// The queries of clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Query {
    /// Reads a register.
    Read {
        /// The register.
        register: u64,
    },
}

impl Registers {
    /// Returns the number in a register.
    #[must_use]
    pub fn value(&self, register: u64) -> u64 {
        self.values.get(&register).copied().unwrap_or_default()
    }

    /// Returns the digest of the commands that were applied.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.digest
    }
}

impl fmt::Display for Registers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.values.iter().try_for_each(|(register, value)| write!(f, "{register}={value} "))
    }
}

impl Replicated for Registers {
    type Command = Command;
    type Reply = u64;
    type Query = Query;
    type Answer = u64;

    fn apply(&mut self, command: Command) -> u64 {
        let Command::Swap { register, value } = command;
        self.digest.add(register, value);
        self.values.insert(register, value).unwrap_or_default()
    }

    fn query(&self, query: Query) -> u64 {
        let Query::Read { register } = query;
        self.value(register)
    }
}

impl Digest {
    fn add(&mut self, register: u64, value: u64) {
        self.commands += 1;
        // This is FNV-1a, for whole words.
        for word in [register, value] {
            self.hash = (self.hash ^ word).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(29);
        }
    }

    /// Parses the output of [`Display`](fmt::Display).
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (commands, hash) = text.split_once(' ')?;
        Some(Self { commands: commands.parse().ok()?, hash: hash.parse().ok()? })
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.commands, self.hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_depends_on_command_order() {
        let [one, other] = [[1, 2], [2, 1]].map(|order| {
            let mut registers = Registers::default();
            for register in order {
                registers.apply(Command::Swap { register, value: 7 });
            }
            registers.digest()
        });
        assert_eq!(one.commands, other.commands);
        assert_ne!(one, other);
        assert_eq!(Digest::parse(&one.to_string()), Some(one));
    }
}
