//! Coverage counters, which show what a simulation actually exercised.

use std::{collections::BTreeMap, fmt, ops::AddAssign};

use crate::plan::Action;

macro_rules! counts {
    ($($(#[$doc:meta])* $name:ident = $text:literal,)*) => {
        /// The events that are counted.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[non_exhaustive]
        pub enum Count {
            $(#[doc = concat!("Number of ", $text, ".")] $name,)*
        }

        impl Count {
            /// All counters, in display order.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the counter's display name.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }
        }
    };
}

counts! {
    Leaders = "leaders elected",
    GroupsCreated = "groups created after startup",
    GroupsRemoved = "groups removed",
    Guards = "leadership guards held",
    Commits = "entries committed",
    SnapshotsInstalled = "snapshots installed",
    ConfChanges = "membership changes",
    JointConfigurations = "joint configurations",
    Transfers = "leadership transfers completed",
    Commands = "client commands applied",
    CommandsTimed = "commands timed while a follower was slow",
    CommandsUnknown = "commands whose outcome is unknown",
    CommandsRejected = "commands rejected",
    RequestsForbidden = "hostile client requests rejected",
    ReadsLinearizable = "linearizable reads",
    ReadsLease = "lease reads",
    ReadsLocal = "local reads",
    ReadsRejected = "reads rejected",
    EntriesSent = "entries sent to followers",
    EntriesSentAgain = "entries retransmitted to followers",
    MessagesLost = "messages lost",
    MessagesDuplicated = "messages duplicated",
    MessagesReordered = "messages reordered",
    ClustersCreated = "clusters bootstrapped",
    BitsFlipped = "bits flipped in server files",
    PagesZeroed = "pages overwritten with zeros",
    PagesMisplaced = "pages overwritten with other pages",
    PagesUnreadable = "pages made unreadable",
    EntriesCorrupt = "entries made unreadable by corruption",
    SnapshotsCorrupt = "snapshots made unreadable by corruption",
    LogsEvacuated = "open logs that survived losing both copies of a record",
    RestartsAfterRepairs = "servers restarted after a repair",
    CorruptionUndone = "corruptions reverted because later faults made them unrecoverable",
    AllCopiesReplaced = "entries without an intact copy that running servers replaced",
    WaitsForCopy = "groups that waited for the only intact copy of an entry",
    AdviceTaken = "servers restarted as their error message advised",
    ServersJoined = "servers that joined a cluster",
    WaitsForLostVoter = "runs ended because a torn write needed a voter that lost its data",
    FailuresTolerated = "servers killed to verify the reported fault tolerance",
    ForeignServers = "servers from another cluster at a known address",
    ReplicasMoved = "replicas moved",
    SoleVotersLost = "groups that lost their only voter during a promotion",
    BackupsRestored = "backups restored",
    BackupsTested = "backups restored beside the running cluster",
    ServersReplaced = "servers replaced after data loss",
    ServersRemoved = "servers removed",
    AddressesRotated = "address rotations among servers",
    ReadReplicasJoined = "read replicas joined",
    Promotions = "read replicas promoted",
    Demotions = "voters demoted",
    Disasters = "disaster recoveries",
    OldServersReturned = "servers that returned with data from an earlier cluster",
    OperationsRetried = "operations retried on another server",
    ConnectionsBroken = "client connections broken",
    GreedyClients = "greedy clients that caused session evictions",
    Pipelines = "request pipelines completed in time",
    Bursts = "bursts of commands whose cost was checked",
    BackupsBesideBursts = "backups that succeeded beside a burst",
    EntriesOutOfOrder = "committed entries rejected as out of order",
    OrderedRequests = "requests checked on ordered handles",
    Comparisons = "groups whose digests were compared",
    DifferencesFound = "nondeterministic commands detected",
    Rebuilds = "diverged replicas rebuilt",
    Skips = "failed commands skipped",
    SkipsRejected = "skips rejected because a server had applied the command",
    TimersCorrected = "timer failures fixed by a new binary",
    DatabasesLost = "databases lost while their log was intact",
    DatabasesChecked = "databases of a workload whose contract was checked",
    DatabasesNotChecked = "databases of a workload that no digest or query could check",
    ChangesDelivered = "changes delivered to watching clients",
    FeedChanges = "changes checked in change feeds",
    FeedGaps = "gaps in change feeds",
}

/// How many times each [`Count`] event occurred, and how many times each action kind was executed or skipped.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    events: BTreeMap<Count, u64>,
    actions: BTreeMap<(String, Option<&'static str>), u64>,
}

impl Counts {
    /// Counts one event.
    pub(crate) fn count(&mut self, what: Count) {
        self.add(what, 1);
    }

    /// Counts `times` events.
    pub fn add(&mut self, what: Count, times: u64) {
        *self.events.entry(what).or_default() += times;
    }

    /// Returns how many times the event occurred.
    #[must_use]
    pub fn of(&self, what: Count) -> u64 {
        self.events.get(&what).copied().unwrap_or_default()
    }

    /// Counts an action, with the reason if it was skipped.
    pub(crate) fn count_action(&mut self, action: &Action, skipped: Option<&'static str>) {
        *self.actions.entry((action.kind(), skipped)).or_default() += 1;
    }

    /// Returns tuples of action [kind](Action::kind), skip reason and count. The reason is `None` for
    /// executed actions.
    pub fn actions(&self) -> impl Iterator<Item = (&str, Option<&'static str>, u64)> {
        self.actions.iter().map(|((kind, skipped), times)| (kind.as_str(), *skipped, *times))
    }

    /// Returns the number of executed actions whose [kind](Action::kind) starts with the given prefix, such
    /// as `Fault Crash`.
    #[must_use]
    pub fn executed(&self, kind: &str) -> u64 {
        let mut total = 0;
        for (action_kind, skipped, times) in self.actions() {
            if action_kind.starts_with(kind) && skipped.is_none() {
                total += times;
            }
        }
        total
    }

    /// Returns the number of executed actions, excluding admin operations.
    #[must_use]
    pub fn faults(&self) -> u64 {
        self.executed("") - self.executed("Admin")
    }
}

impl AddAssign<&Counts> for Counts {
    fn add_assign(&mut self, other: &Counts) {
        for (what, times) in &other.events {
            self.add(*what, *times);
        }
        for (key, times) in &other.actions {
            *self.actions.entry(key.clone()).or_default() += times;
        }
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (what, times) in &self.events {
            writeln!(f, "{times:>12}  {}", what.name())?;
        }
        for (kind, skipped, times) in self.actions() {
            match skipped {
                Some(reason) => writeln!(f, "{times:>12}  {kind}, skipped because {reason}")?,
                None => writeln!(f, "{times:>12}  {kind}")?,
            }
        }
        Ok(())
    }
}
