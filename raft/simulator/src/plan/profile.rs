//! The kinds of plans that can be drawn from a seed.

use std::{fmt, str::FromStr};

use super::{Plan, drawing};
use crate::counts::Count;

/// The kind of plan that is drawn from a seed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum Profile {
    /// Only a crash now and then. All other profiles are compared with this one.
    Baseline,
    /// The usual faults: of the network and of disks, crashes, pauses, and transfers of leadership. Three nodes, unless
    /// another number is given.
    Mixed,
    /// All faults of networks.
    Network,
    /// All faults of disks.
    Disk,
    /// Wrong clocks, without leases.
    Clocks,
    /// Lease reads, with clocks that differ as much as leases allow.
    Leases,
    /// Members are added, removed and replaced.
    Membership,
    /// Logs that are compacted early, and followers that need snapshots.
    Snapshots,
    /// Commands whose outcome the client does not learn.
    Sessions,
    /// Nodes of two versions, under load.
    Upgrades,
    /// Several Raft groups on the same machines.
    Groups,
    /// All of these faults together.
    Everything,
    /// Whole servers create a cluster, while they crash, lose their directories, and are given different lists of
    /// initial members.
    Bootstrap,
    /// Servers join and leave a cluster, replace each other, and get other addresses.
    Servers,
    /// Clients in other processes follow the leader over connections that break.
    Clients,
    /// Any number of disks is lost at once, and a new cluster continues with what is left.
    Disasters,
    /// Servers with named groups, which are created, removed and moved while servers come and go.
    Sharded,
    /// The state machine has bugs, which servers must notice and operators must be able to repair.
    Bugs,
    /// The disks of all servers damage their data, and the servers repair them from each other.
    Damage,
}

/// The error for a name that no profile has.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("there is no profile {name:?}: take one of {}", names())]
pub struct UnknownProfile {
    name: String,
}

quorate::internals::debug_as_display!(UnknownProfile);

fn names() -> String {
    Profile::ALL.iter().chain(Profile::SERVERS).map(|profile| profile.name()).collect::<Vec<_>>().join(", ")
}

impl Profile {
    /// The profiles for any workload, on bare nodes or on whole servers.
    pub const ALL: &[Self] = &[
        Self::Baseline,
        Self::Mixed,
        Self::Network,
        Self::Disk,
        Self::Clocks,
        Self::Leases,
        Self::Membership,
        Self::Snapshots,
        Self::Sessions,
        Self::Upgrades,
        Self::Groups,
        Self::Everything,
    ];

    /// The profiles for whole [`Server`](quorate::Server)s. They run the state of a [typed](crate::typed)
    /// workload, and ignore any other [`Workload`](crate::Workload).
    pub const SERVERS: &[Self] = &[
        Self::Bootstrap,
        Self::Servers,
        Self::Clients,
        Self::Disasters,
        Self::Sharded,
        Self::Bugs,
        Self::Damage,
    ];

    /// Returns its name, as on a command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Baseline => "baseline",
            Self::Mixed => "mixed",
            Self::Network => "network",
            Self::Disk => "disk",
            Self::Clocks => "clocks",
            Self::Leases => "leases",
            Self::Membership => "membership",
            Self::Snapshots => "snapshots",
            Self::Sessions => "sessions",
            Self::Upgrades => "upgrades",
            Self::Groups => "groups",
            Self::Everything => "everything",
            Self::Bootstrap => "bootstrap",
            Self::Servers => "servers",
            Self::Clients => "clients",
            Self::Disasters => "disasters",
            Self::Sharded => "sharded",
            Self::Bugs => "bugs",
            Self::Damage => "damage",
        }
    }

    /// Returns a description in one line.
    #[must_use]
    pub const fn description(self) -> &'static str {
        match self {
            Self::Baseline => "occasional crashes, and no other faults",
            Self::Mixed => "the usual faults: networks, disks, crashes, pauses, leadership transfers",
            Self::Network => "partitions, links cut in one direction, lost, late and damaged messages",
            Self::Disk => "disks that are slow, stall, fill up, fail to sync, damage data, or are lost",
            Self::Clocks => "clocks at wrong rates, clocks that jump and stop",
            Self::Leases => "lease reads, with clocks that differ as much as leases allow, and pauses",
            Self::Membership => "voters and learners are added, removed and replaced, one by one and jointly",
            Self::Snapshots => "logs that are compacted early, and followers that are cut off for long",
            Self::Sessions => "clients that give up early, unknown outcomes, leaders that fail",
            Self::Upgrades => "nodes are shut down one by one and come back with a later version",
            Self::Groups => "several groups on machines that crash, pause, and are cut off",
            Self::Everything => "all of these faults together",
            Self::Bootstrap => {
                "servers create a cluster while they crash, lose their data, and are given lists that differ"
            }
            Self::Servers => "servers join, leave, replace each other, and get other addresses",
            Self::Clients => "clients in other processes follow the leader over connections that break",
            Self::Disasters => {
                "any number of disks is lost at once, and a new cluster continues with the rest"
            }
            Self::Sharded => "groups are created, removed and moved while servers come and go",
            Self::Bugs => "the state machine has bugs, which are noticed and repaired",
            Self::Damage => "bits flip and pages are lost on all servers, which repair each other",
        }
    }

    /// Returns the events that must have happened at least once over enough seeds. A profile that exercises nothing
    /// proves nothing.
    #[must_use]
    pub fn expected(self) -> Vec<Count> {
        drawing::expected(self)
    }

    /// Returns the plan for this seed. If the number of voters is not given, the seed decides it too: from 1 to 7.
    #[must_use]
    pub fn draw(self, seed: u64, voters: Option<u64>) -> Plan {
        drawing::draw(self, seed, voters)
    }
}

impl FromStr for Profile {
    type Err = UnknownProfile;

    fn from_str(name: &str) -> Result<Self, UnknownProfile> {
        let found = Self::ALL.iter().chain(Self::SERVERS).find(|profile| profile.name() == name);
        found.copied().ok_or_else(|| UnknownProfile { name: name.to_owned() })
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
