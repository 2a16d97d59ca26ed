//! The requests with which the digests of a group's replicas are compared, and the result.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::group::describe_group;

/// A step of a comparison. The caller sends each step to all servers with a replica, and chooses a random id for all of
/// them. Each step is answered at once, and is safe to repeat.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum DigestRequest {
    /// Announces the comparison. Answered by [`DigestResponse::Ready`].
    Expect,
    /// Has the leader add the command to the log at which the replicas compute their digests.
    Propose,
    /// Has the replica compute the digest of its current state. This does not wake a quiesced group.
    ComputeNow,
    /// Asks for the digest.
    Fetch,
    /// Ends the comparison with this result.
    Record(Comparison),
}

/// How far a replica is with its digest.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum DigestResponse {
    /// The replica waits for the command, or for [`DigestRequest::ComputeNow`].
    Ready {
        is_active_leader: bool,
    },
    Computing,
    Computed(ReplicaDigest),
    /// The replica has no digest for this comparison, for this reason.
    Unavailable(String),
}

impl DigestResponse {
    /// Why a replica is left out of a comparison without a command. The comparison is then repeated with one.
    pub(crate) const OTHER_INDEX: &str = "it was at another entry than the others";
}

/// The digest of one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaDigest {
    /// The last entry that the state contained.
    pub(crate) index: u64,
    pub(crate) value: u64,
    /// Identifies the executable and the type of the state.
    pub(crate) program: u64,
    /// The latest version of the state that the program supports.
    pub(crate) version: u32,
    /// A hash of the names and types of the state's fields.
    pub(crate) layout: u64,
    /// The last index at which this replica was equal to all others that were compared, or 0.
    pub(crate) equal_at: u64,
}

/// The result of comparing the states of a group's replicas at one index of its log.
/// [`Admin::verify`](crate::client::Admin::verify) returns it. Servers are given by their node ids: 3 for `n3`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Comparison {
    /// The name of the group. It is empty for the main group.
    pub group: String,
    /// The last entry that the compared states contained.
    pub index: u64,
    /// The last index before this comparison at which the states are known to have been equal, or 0. If they differ, the
    /// cause is an entry after this one, up to [`index`](Self::index).
    pub equal_at: u64,
    /// The servers that were compared, with one list for each different state. The longest list comes first.
    pub states: Vec<Vec<u64>>,
    /// The servers whose replicas were not compared, each with the reason.
    pub unchecked: BTreeMap<u64, String>,
}

impl ReplicaDigest {
    /// Returns whether different values mean different states. Another program may show the same state in another way.
    pub(crate) fn is_comparable(&self, other: &Self) -> bool {
        self.version == other.version && (self.program == other.program || self.layout == other.layout)
    }
}

impl Comparison {
    /// Returns whether the replicas have different states.
    #[must_use]
    pub const fn differs(&self) -> bool {
        self.states.len() > 1
    }

    /// Returns the first entry that may have caused a difference.
    pub(crate) fn first_suspect(&self) -> u64 {
        self.equal_at.saturating_add(1).min(self.index)
    }

    /// Returns the servers by their states, such as `n1 n2 | n3`.
    pub(crate) fn servers(&self) -> String {
        let names =
            |servers: &Vec<u64>| servers.iter().map(|server| format!("n{server}")).collect::<Vec<_>>();
        self.states.iter().map(|servers| names(servers).join(" ")).collect::<Vec<_>>().join(" | ")
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, index, states, unchecked, .. } = self;
        let group = describe_group(group);
        let (servers, first) = (self.servers(), self.first_suspect());
        match states.len() {
            0 => write!(f, "the replicas of {group} are unchecked")?,
            1 => write!(f, "the replicas of {group} are equal at entry {index} ({servers})")?,
            _ => write!(
                f,
                "the replicas of {group} differ ({servers}) since an entry from {first} to {index}"
            )?,
        }
        unchecked
            .iter()
            .try_for_each(|(server, reason)| write!(f, "; n{server} is unchecked, because {reason}"))
    }
}
