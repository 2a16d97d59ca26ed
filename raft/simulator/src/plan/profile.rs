//! Profiles, which select the kind of plan to generate.

use std::{fmt, str::FromStr};

use super::{Plan, drawing};

/// The kind of plan to generate from a seed. In most profiles, the seed also randomizes the settings and
/// enables a random subset of the network, process, disk and clock faults.
///
/// Each variant describes what your workload gets. The library's own tests also run the parts that a workload does not
/// support.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum Profile {
    /// Frequent network, process, disk and clock faults, plus leadership transfers, on three servers.
    Mixed,
    /// Crashes and data loss in a young cluster. The library's tests also disturb the bootstrap itself.
    Bootstrap,
    /// Servers join, leave, replace each other, and change addresses.
    Membership,
    /// Remote clients follow the leader over unreliable connections.
    Clients,
    /// Backups, membership changes and lost directories. The library's tests also lose many disks at once, and recover a
    /// new cluster from the others.
    Disasters,
    /// Replicas of groups move while servers come and go. The library's tests also create and remove groups.
    Sharded,
    /// Replicas are rebuilt, and with [`Faults::all`](super::Faults::all) they diverge first. The library's tests also
    /// make the state machine panic.
    Bugs,
    /// Bits flip and pages are lost on all servers, which repair each other.
    Corruption,
    /// Frequent faults, role changes and crash loops. The library's tests run them on bare nodes, with a transport that
    /// drops, duplicates and reorders messages.
    Nodes,
    /// Slow links and graceful restarts, with no other faults. Uses the default settings, with all byte limits scaled down
    /// by a common factor. The library's tests add large commands and one slow server.
    Heavy,
}

/// The error returned when parsing an unknown profile name.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown profile {name:?}; expected one of {}", names())]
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
        Self::Corruption,
        Self::Nodes,
        Self::Heavy,
    ];

    /// Returns the profile's command-line name.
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
            Self::Corruption => "corruption",
            Self::Nodes => "nodes",
            Self::Heavy => "heavy",
        }
    }

    /// Generates the plan for this seed. If `voters` is `None`, the profile and the seed determine the voter
    /// count (1 to 5).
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
