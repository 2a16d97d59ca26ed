//! Counts what a simulation has exercised. A test that exercises nothing proves nothing.

use std::{fmt, ops::AddAssign};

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
    Elections = "elections begun",
    Leaders = "leaders elected",
    Groups = "further groups on the same machines",
    GroupsCreated = "groups that began later",
    GroupsRemoved = "groups removed",
    NodesQuiesced = "nodes that quiesced",
    Guards = "guards of leadership held",
    GuardedWritesRefused = "late writes of earlier leaders refused",
    Commits = "entries committed",
    SnapshotsMade = "snapshots made",
    SnapshotsInstalled = "snapshots installed",
    SnapshotsTogether = "snapshots that hold up most nodes at once",
    ConfChanges = "membership changes",
    JointConfigurations = "joint configurations",
    Transfers = "leadership transfers done",
    TransfersFailed = "leadership transfers failed",
    Commands = "commands applied for clients",
    CommandsUnknown = "commands whose outcome is unknown",
    CommandsRefused = "commands refused",
    CommandsRepeated = "commands tried again",
    RequestsForbidden = "requests of a hostile client refused",
    ReadsLinearizable = "linearizable reads",
    ReadsLease = "lease reads",
    ReadsFollower = "reads on a follower",
    ReadsLocal = "local reads",
    ReadsRefused = "reads refused",
    EntriesSent = "entries sent to followers",
    EntriesSentAgain = "entries sent to a follower again",
    MessagesSent = "messages sent",
    MessagesLost = "messages lost",
    MessagesDoubled = "messages doubled",
    MessagesOvertaken = "messages overtaken",
    MessagesCorrupted = "messages corrupted",
    MessagesCut = "messages into a cut link",
    MessagesDropped = "messages dropped by busy nodes",
    MessagesHeldBack = "messages held back",
    FaultStrayMessage = "faults: messages from non-members",
    FaultHoldBack = "faults: messages held back",
    FaultPartition = "faults: partitions",
    FaultIsolation = "faults: isolations",
    FaultOneWay = "faults: one-way cuts",
    FaultFirewall = "faults: firewalls that reset connections",
    FaultSwizzle = "faults: swizzles",
    FaultDegradedNetwork = "faults: bad networks",
    FaultCrash = "faults: power failures",
    FaultKill = "faults: kills",
    FaultCrashAll = "faults: power failures of all",
    FaultTornWrite = "faults: crashes within a write",
    FaultPause = "faults: pauses",
    FaultWipe = "faults: disks lost",
    FaultRestore = "faults: disks restored from a copy",
    FaultCopiedDisk = "faults: disks copied to another node",
    FaultSwappedDisks = "faults: disks swapped",
    FaultAfterChange = "faults: nodes lost as they report a change",
    FaultSlowDisk = "faults: slow disks",
    FaultStallDisk = "faults: stalled disks",
    FaultFullDisk = "faults: full disks",
    StorageFull = "writes on disks without room",
    FaultNoDescriptors = "faults: no descriptors",
    FaultSlowMachine = "faults: slow state machines",
    FaultSync = "faults: failed syncs",
    FaultBitFlip = "faults: bits flipped",
    FaultLogRefused = "faults: damaged logs refused",
    FaultClockRate = "faults: clock rates",
    FaultClockJump = "faults: clock jumps",
    FaultClockStop = "faults: clocks stopped",
    Upgrades = "nodes upgraded",
    ProgressExpected = "looks at a cluster that had to make progress",
    DisksRepaired = "restored disks brought up to date",
    ForgottenPromises = "runs ended by a promise that a restored disk had forgotten",
    NodesReplaced = "nodes replaced",
    Restarts = "restarts",
    StatesRecovered = "restarts with a state that is durable by itself",
    ClustersCreated = "clusters created by servers",
    MemberListsIncomplete = "faults: incomplete lists of initial members",
    DirectoriesDeleted = "faults: directories deleted while their servers ran",
    DirectoriesEmptied = "faults: directories emptied",
    DirectoriesDamaged = "faults: directories damaged",
    BitsFlipped = "faults: bits flipped in the files of servers",
    PagesZeroed = "faults: pages overwritten with zeros",
    PagesMisplaced = "faults: pages overwritten with other pages",
    PagesUnreadable = "faults: pages that cannot be read",
    EntriesDamaged = "entries that damage has made unreadable",
    SnapshotsDamaged = "snapshots that damage has made unreadable",
    LogsEvacuated = "running logs that have survived the loss of both copies of a record",
    RestartsAfterRepairs = "servers restarted after a repair",
    DamageUndone = "damage taken back, because later faults had made it too much",
    AllCopiesReplaced = "entries without an intact copy that running servers replaced",
    WaitsForCopy = "groups that waited for the only intact copy of an entry",
    DirectoriesRestored = "faults: directories restored from a copy",
    AdviceTaken = "servers started again as their error advised",
    ServersJoined = "servers that joined a cluster",
    JoinsFailed = "faults: servers that vanished while they joined",
    HealthChecks = "faults: checks of what the status says",
    FailuresTolerated = "faults: servers killed because the status allowed it",
    Outages = "faults: outages of a minority that clients got through",
    ForeignServers = "faults: servers of another cluster at a known address",
    ReplicasMoved = "replicas moved",
    BackupsRestored = "backups restored",
    ServersReplaced = "servers that took the place of one whose data were lost",
    ServersRemoved = "servers removed",
    ServersMoved = "servers with another address",
    Renumberings = "changes of several addresses at once",
    AddressesRotated = "rotations of addresses among servers",
    ReadReplicasJoined = "read replicas joined",
    Promotions = "read replicas promoted",
    Demotions = "voters demoted",
    ReplacementsCancelled = "replacements of servers cancelled",
    Disasters = "disasters after which the survivors went on",
    OldServersReturned = "servers that came back with the data of an earlier cluster",
    ProgramsInstalled = "servers started with a program for another version of the state",
    OperationsRepeated = "operations repeated on another server",
    ConnectionsBroken = "connections of clients broken",
    Migrations = "clusters whose servers were all replaced while clients were idle",
    SlowQueries = "faults: queries that blocked a state machine or a thread for reads",
    Overloads = "faults: clients that overloaded a server",
    LogsBlocked = "faults: loggers that block for good",
    GreedyClients = "greedy clients that caused evictions of sessions",
    LargeCommands = "large commands on slow links",
    QuietPeriods = "periods without requests in which the log's time was checked",
    Comparisons = "groups whose digests were compared",
    DifferencesFound = "commands that were not deterministic, and were found",
    Rebuilds = "wrong replicas rebuilt",
    Skips = "failed commands skipped",
    SkipsWithOverride = "failed commands skipped without a server",
    SkipsRefused = "skips refused because a server had applied the command",
    GroupsResumed = "attempts to resume a skipped timer",
    ChangesTold = "changes told to clients that waited for them",
}

/// How often each [`Count`] has happened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Counts([u64; Count::ALL.len()]);

impl Default for Counts {
    fn default() -> Self {
        Self([0; Count::ALL.len()])
    }
}

impl Counts {
    /// Counts one event.
    pub(crate) fn count(&mut self, what: Count) {
        self.add(what, 1);
    }

    /// Counts `times` events.
    pub(crate) fn add(&mut self, what: Count, times: u64) {
        self.0[what as usize] += times;
    }

    /// Returns how often it has happened.
    #[must_use]
    pub fn of(&self, what: Count) -> u64 {
        self.0[what as usize]
    }

    /// Returns how many faults there were, of all kinds.
    #[must_use]
    pub fn faults(&self) -> u64 {
        Count::ALL.iter().filter(|what| what.name().starts_with("faults: ")).map(|what| self.of(*what)).sum()
    }
}

impl AddAssign<&Counts> for Counts {
    fn add_assign(&mut self, other: &Counts) {
        self.0.iter_mut().zip(&other.0).for_each(|(sum, count)| *sum += count);
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Count::ALL.iter().try_for_each(|what| writeln!(f, "{:>12}  {}", self.of(*what), what.name()))
    }
}
