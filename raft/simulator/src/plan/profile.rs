//! The kinds of plans that can be drawn from a seed.

use std::{fmt, str::FromStr};

use super::{Plan, drawing};
use crate::counts::Count;

/// The kind of plan that is drawn from a seed. In most profiles, the seed also draws the settings, and turns
/// on a random subset of the faults of networks, processes, disks and clocks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum Profile {
    /// Many faults of networks, processes, disks and clocks, and transfers of leadership, on three servers.
    Mixed,
    /// Servers create a cluster while they crash, lose their data, and are given lists that differ.
    Bootstrap,
    /// Servers join, leave, replace each other, and get other addresses.
    Membership,
    /// Clients in other processes follow the leader over connections that break.
    Clients,
    /// Any number of disks is lost at once, and a new cluster continues with the rest.
    Disasters,
    /// Groups are created, removed and moved while servers come and go.
    Sharded,
    /// The state machine has bugs, which are noticed and repaired.
    Bugs,
    /// Bits flip and pages are lost on all servers, which repair each other.
    Damage,
    /// Bare nodes, with a transport that loses, repeats and reorders messages.
    Nodes,
    /// Large commands and states, slow links, one slow server and orderly restarts. It has no other faults,
    /// and the default settings, with all limits in bytes divided by one number.
    Heavy,
}

/// The error for a name that no profile has.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("there is no profile {name:?}: take one of {}", names())]
pub struct UnknownProfile {
    name: String,
}

quorate::internals::debug_with_message!(UnknownProfile);

fn names() -> String {
    Profile::ALL.iter().map(|profile| profile.name()).collect::<Vec<_>>().join(", ")
}

impl Profile {
    /// All profiles.
    pub const ALL: &[Self] = &[
        Self::Mixed,
        Self::Bootstrap,
        Self::Membership,
        Self::Clients,
        Self::Disasters,
        Self::Sharded,
        Self::Bugs,
        Self::Damage,
        Self::Nodes,
        Self::Heavy,
    ];

    /// Returns its name, as on a command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Mixed => "mixed",
            Self::Bootstrap => "bootstrap",
            Self::Membership => "membership",
            Self::Clients => "clients",
            Self::Disasters => "disasters",
            Self::Sharded => "sharded",
            Self::Bugs => "bugs",
            Self::Damage => "damage",
            Self::Nodes => "nodes",
            Self::Heavy => "heavy",
        }
    }

    /// Returns the events that must have happened at least once over enough seeds. A profile that exercises
    /// nothing proves nothing.
    #[must_use]
    pub fn expected(self) -> Vec<Count> {
        drawing::expected(self)
    }

    /// Returns the plan for this seed. If the number of voters is not given, the seed decides it too: from 1
    /// to 5.
    #[must_use]
    pub fn draw(self, seed: u64, voters: Option<u64>) -> Plan {
        drawing::draw(self, seed, voters)
    }
}

impl FromStr for Profile {
    type Err = UnknownProfile;

    fn from_str(name: &str) -> Result<Self, UnknownProfile> {
        let found = Self::ALL.iter().find(|profile| profile.name() == name);
        found.copied().ok_or_else(|| UnknownProfile { name: name.to_owned() })
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
