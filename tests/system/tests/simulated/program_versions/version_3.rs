//! Version 3 adds a command and a state field.

use quorate::Replicated;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Points {
    V1 { balance: u64 },
    V2 { balance: u64 },
    V3 { balance: u64, redeemed: u64 },
}

#[derive(Serialize, Deserialize)]
pub enum Command {
    Buy { cents: u64 },
    Redeem { points: u64 },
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
    const VERSION: u32 = 3;

    fn introduced_in(command: &Command) -> u32 {
        match command {
            Command::Buy { .. } => 1,
            Command::Redeem { .. } => 3,
        }
    }

    /// Called once for each version, so one step is enough.
    fn begin_version(&mut self, _version: u32) {
        *self = match *self {
            Self::V1 { balance } => Self::V2 { balance },
            Self::V2 { balance } | Self::V3 { balance, .. } => Self::V3 { balance, redeemed: 0 },
        };
    }

    fn apply(&mut self, command: Command) -> u64 {
        match (&mut *self, command) {
            (Self::V1 { balance }, Command::Buy { cents }) => *balance += cents / 100,
            (Self::V2 { balance } | Self::V3 { balance, .. }, Command::Buy { cents }) => {
                *balance += cents.div_ceil(100);
            }
            (Self::V3 { balance, redeemed }, Command::Redeem { points }) if points <= *balance => {
                *balance -= points;
                *redeemed += points;
            }
            // The customer does not have so many points. Before version 3, the command does not come.
            (_, Command::Redeem { .. }) => {}
        }
        let (Self::V1 { balance } | Self::V2 { balance } | Self::V3 { balance, .. }) = self;
        *balance
    }

    fn query(&self, (): ()) {}
}
