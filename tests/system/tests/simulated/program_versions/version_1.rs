//! Version 1 of the application in the guide's upgrade example.

use quorate::Replicated;
use serde::{Deserialize, Serialize};

/// The points that a customer has collected: an enum with one variant for each version of the state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Points {
    V1 { balance: u64 },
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

    fn apply(&mut self, command: Command) -> u64 {
        let (Self::V1 { balance }, Command::Buy { cents }) = (self, command);
        *balance += cents / 100;
        *balance
    }

    fn query(&self, (): ()) {}
}
