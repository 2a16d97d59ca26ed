//! Version 2 changes the behavior of an existing command.

use quorate::Replicated;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Points {
    V1 { balance: u64 },
    V2 { balance: u64 },
}

#[derive(Serialize, Deserialize)]
pub enum Command {
    Buy { cents: u64 },
}

impl Default for Points {
    fn default() -> Self {
        Self::V1 { balance: 0 }
    }
}

impl Replicated for Points {
    type Command = Command;
    type Reply = u64;
    type Query = ();
    type Answer = ();
    const VERSION: u32 = 2;

    fn begin_version(&mut self, _version: u32) {
        let (Self::V1 { balance } | Self::V2 { balance }) = *self;
        *self = Self::V2 { balance };
    }

    fn apply(&mut self, command: Command) -> u64 {
        let Command::Buy { cents } = command;
        let (balance, points) = match self {
            Self::V1 { balance } => (balance, cents / 100),
            Self::V2 { balance } => (balance, cents.div_ceil(100)),
        };
        *balance += points;
        *balance
    }

    fn query(&self, (): ()) {}
}
