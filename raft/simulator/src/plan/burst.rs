//! A client that keeps a deep pipeline of commands in flight.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Fault, Target};

/// The parameters of an [`Action::Burst`](super::Action::Burst).
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Burst {
    /// The server whose own handle sends the commands, or `None` for a remote client.
    pub server: Option<Target>,
    /// The number of commands.
    pub count: usize,
    /// The number of outstanding commands at which the client waits for the oldest.
    pub depth: usize,
    /// The number of ordered handles that take turns with the plain one. Each ends with a read.
    pub ordered_handles: usize,
    /// Whether the client drops every second call without waiting for it.
    pub drops_calls: bool,
    /// The number of additional commands that need the latest release.
    pub unsupported: usize,
    /// Whether a separate thread blocks in `call` for each unsupported command.
    pub is_blocking: bool,
    /// Whether all servers but one are upgraded first. Only an upgraded server can send unsupported commands.
    pub upgrades: bool,
    /// Whether an operator takes a backup meanwhile. Until it has ended, the network is slower, and the client keeps
    /// sending.
    #[serde(default)]
    pub backs_up: bool,
    /// The fault to inject into the leader before the first command. The calls then time out.
    pub fault: Option<Fault>,
}

impl fmt::Display for Burst {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} commands, {} at a time", self.count, self.depth)?;
        if let Some(server) = self.server {
            write!(f, ", from {server}")?;
        }
        if self.drops_calls {
            f.write_str(", with dropped calls")?;
        }
        if self.unsupported > 0 {
            write!(f, ", with {} unsupported", self.unsupported)?;
        }
        if self.backs_up {
            f.write_str(", beside a backup")?;
        }
        if let Some(fault) = self.fault {
            write!(f, ", with {fault:?} on the leader")?;
        }
        Ok(())
    }
}
