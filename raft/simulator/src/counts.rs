//! Counts what a simulation has exercised. A test that exercises nothing proves nothing.

use std::{collections::BTreeMap, fmt, ops::AddAssign};

use crate::plan::Action;

macro_rules! counts {
    ($($(#[$doc:meta])* $name:ident = $text:literal,)*) => {
        /// The events that are counted.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[non_exhaustive]
        pub enum Count {
            $(#[doc = concat!("How often: ", $text, ".")] $name,)*
        }

        impl Count {
            /// All of them, in the order in which they are printed.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns a description.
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
    GroupsCreated = "groups that began later",
    GroupsRemoved = "groups removed",
    Guards = "guards of leadership held",
    Commits = "entries committed",
    SnapshotsInstalled = "snapshots installed",
    ConfChanges = "membership changes",
    JointConfigurations = "joint configurations",
    Transfers = "leadership transfers done",
    Commands = "commands applied for clients",
    CommandsTimed = "commands timed beside a slow follower",
    CommandsUnknown = "commands whose outcome is unknown",
    CommandsRejected = "commands refused",
    RequestsForbidden = "requests of a hostile client refused",
    ReadsLinearizable = "linearizable reads",
    ReadsLease = "lease reads",
    ReadsLocal = "local reads",
    ReadsRejected = "reads refused",
    EntriesSent = "entries sent to followers",
    EntriesSentAgain = "entries sent to a follower again",
    MessagesLost = "messages lost",
    MessagesDoubled = "messages doubled",
    MessagesOvertaken = "messages overtaken",
    ClustersCreated = "clusters created by servers",
    BitsFlipped = "bits flipped in the files of servers",
    PagesZeroed = "pages overwritten with zeros",
    PagesMisplaced = "pages overwritten with other pages",
    PagesUnreadable = "pages that cannot be read",
    EntriesCorrupt = "entries that damage has made unreadable",
    SnapshotsCorrupt = "snapshots that damage has made unreadable",
    LogsEvacuated = "running logs that have survived the loss of both copies of a record",
    RestartsAfterRepairs = "servers restarted after a repair",
    CorruptionUndone = "damage taken back, because later faults had made it too much",
    AllCopiesReplaced = "entries without an intact copy that running servers replaced",
    WaitsForCopy = "groups that waited for the only intact copy of an entry",
    AdviceTaken = "servers started again as their error advised",
    ServersJoined = "servers that joined a cluster",
    WaitsForLostVoter = "runs ended, because a torn write needed a voter that had lost its data",
    FailuresTolerated = "servers killed because the status allowed it",
    ForeignServers = "servers of another cluster at a known address",
    ReplicasMoved = "replicas moved",
    BackupsRestored = "backups restored",
    ServersReplaced = "servers that took the place of one whose data were lost",
    ServersRemoved = "servers removed",
    AddressesRotated = "rotations of addresses among servers",
    ReadReplicasJoined = "read replicas joined",
    Promotions = "read replicas promoted",
    Demotions = "voters demoted",
    Disasters = "disasters after which the survivors went on",
    OldServersReturned = "servers that came back with the data of an earlier cluster",
    OperationsRepeated = "operations repeated on another server",
    ConnectionsBroken = "connections of clients broken",
    GreedyClients = "greedy clients that caused evictions of sessions",
    Pipelines = "programs whose many outstanding requests ended in time",
    Comparisons = "groups whose digests were compared",
    DifferencesFound = "commands that were not deterministic, and were found",
    Rebuilds = "wrong replicas rebuilt",
    Skips = "failed commands skipped",
    SkipsRejected = "skips refused because a server had applied the command",
    TimersCorrected = "failed timers corrected by a new program",
    ChangesTold = "changes told to clients that waited for them",
}

/// How often each [`Count`] has happened, and how often each kind of action was executed or skipped.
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
    pub(crate) fn add(&mut self, what: Count, times: u64) {
        *self.events.entry(what).or_default() += times;
    }

    /// Returns how often it has happened.
    #[must_use]
    pub fn of(&self, what: Count) -> u64 {
        self.events.get(&what).copied().unwrap_or_default()
    }

    /// Counts an action, with the reason if it was skipped.
    pub(crate) fn count_action(&mut self, action: &Action, skipped: Option<&'static str>) {
        *self.actions.entry((action.kind(), skipped)).or_default() += 1;
    }

    /// Returns each [kind](Action::kind) of action with a reason for skipping it, and how often that has
    /// happened. Actions that were executed have no reason.
    pub fn actions(&self) -> impl Iterator<Item = (&str, Option<&'static str>, u64)> {
        self.actions.iter().map(|((kind, skipped), times)| (kind.as_str(), *skipped, *times))
    }

    /// Returns how many actions were executed whose [kind](Action::kind) begins with this text, such as
    /// `Fault Crash`.
    #[must_use]
    pub fn executed(&self, kind: &str) -> u64 {
        self.actions()
            .filter(|(own, skipped, _)| own.starts_with(kind) && skipped.is_none())
            .map(|it| it.2)
            .sum()
    }

    /// Returns how many actions were executed, besides the operations of admins.
    #[must_use]
    pub fn faults(&self) -> u64 {
        self.executed("") - self.executed("Admin")
    }
}

impl AddAssign<&Counts> for Counts {
    fn add_assign(&mut self, other: &Counts) {
        other.events.iter().for_each(|(what, times)| self.add(*what, *times));
        other.actions.iter().for_each(|(key, times)| *self.actions.entry(key.clone()).or_default() += times);
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.events.iter().try_for_each(|(what, times)| writeln!(f, "{times:>12}  {}", what.name()))?;
        self.actions().try_for_each(|(kind, skipped, times)| match skipped {
            Some(reason) => writeln!(f, "{times:>12}  {kind}, skipped because {reason}"),
            None => writeln!(f, "{times:>12}  {kind}"),
        })
    }
}
