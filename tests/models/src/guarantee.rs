//! The guarantees that are checked.

/// A guarantee of Raft (Figure 3), or one for clients.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Guarantee {
    /// At most one leader is elected in a term (§5.2).
    ElectionSafety,
    /// If two logs have an entry with the same index and term, they are equal up to this entry (§5.3).
    LogMatching,
    /// An entry that is committed in a term is in the logs of the leaders of all later terms (§5.4).
    LeaderCompleteness,
    /// Two nodes never consider different entries at the same index committed (§5.4.3), neither before nor after a
    /// crash.
    StateMachineSafety,
    /// No node votes for two candidates in a term (§5.2).
    OneVoteATerm,
    /// Committed entries, which may have been acknowledged, are on a majority of the disks and stay there.
    NothingCommittedIsLost,
    /// Correct nodes never refuse each other's messages as invalid, and never panic.
    NoNodeFails,
}

impl Guarantee {
    /// All guarantees.
    pub(crate) const ALL: [Self; 7] = [
        Self::ElectionSafety,
        Self::LogMatching,
        Self::LeaderCompleteness,
        Self::StateMachineSafety,
        Self::OneVoteATerm,
        Self::NothingCommittedIsLost,
        Self::NoNodeFails,
    ];

    /// Returns its name.
    #[must_use]
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::ElectionSafety => "election safety",
            Self::LogMatching => "log matching",
            Self::LeaderCompleteness => "leader completeness",
            Self::StateMachineSafety => "state machine safety",
            Self::OneVoteATerm => "one vote per term",
            Self::NothingCommittedIsLost => "durability of committed entries",
            Self::NoNodeFails => "no node fails",
        }
    }
}
