//! Decides which actions a profile contains, and how often.

use std::time::Duration;

use crate::{counts::Count, plan::Profile};

/// A kind of action.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Isolate,
    OneWay,
    Partition,
    Cut,
    Firewall,
    Swizzle,
    DegradeNetwork,
    StrayMessage,
    HoldBack,
    Crash,
    Kill,
    CrashAll,
    Pause,
    Wipe,
    Restore,
    CopyDisk,
    SwapDisks,
    SlowDisk,
    StallDisk,
    FillDisk,
    NoDescriptors,
    FailSync,
    FlipBit,
    ClockRate,
    ClockJump,
    ClockStop,
    Transfer,
    Campaign,
    AddVoter,
    AddLearner,
    Remove,
    Replace,
    ChangeJointly,
    FailAfterChange,
    Upgrade,
    SlowMachine,
}

/// The actions of a profile.
pub(super) struct ActionMix {
    /// The minimum and maximum length of the fault phase.
    pub(super) fault_phase: (Duration, Duration),
    /// The minimum and maximum number of actions.
    pub(super) actions: (u64, u64),
    /// The kinds of actions, with their relative frequencies.
    pub(super) kinds: Vec<(Kind, u64)>,
}

/// Several kinds with their relative frequencies, and the weight of all of them together.
type Family = (&'static [(Kind, u64)], u64);

const NETWORK: &[(Kind, u64)] = &[
    (Kind::Isolate, 4),
    (Kind::OneWay, 3),
    (Kind::Partition, 4),
    (Kind::Cut, 3),
    (Kind::Firewall, 4),
    (Kind::Swizzle, 2),
    (Kind::DegradeNetwork, 3),
];
/// Messages that nobody expects.
const NON_MEMBERS: &[(Kind, u64)] = &[(Kind::StrayMessage, 4), (Kind::HoldBack, 1)];
const PROCESSES: &[(Kind, u64)] =
    &[(Kind::Crash, 4), (Kind::Kill, 3), (Kind::CrashAll, 1), (Kind::Pause, 3), (Kind::SlowMachine, 2)];
const DISKS: &[(Kind, u64)] = &[
    (Kind::SlowDisk, 2),
    (Kind::StallDisk, 2),
    (Kind::FillDisk, 2),
    (Kind::NoDescriptors, 2),
    (Kind::FailSync, 2),
];
const LOST_DISKS: &[(Kind, u64)] =
    &[(Kind::Wipe, 3), (Kind::FlipBit, 3), (Kind::Restore, 5), (Kind::CopyDisk, 3), (Kind::SwapDisks, 5)];
/// Faults of clocks that leases must tolerate.
const LEASE_CLOCKS: &[(Kind, u64)] = &[(Kind::ClockRate, 3), (Kind::ClockJump, 2)];
const CLOCKS: &[(Kind, u64)] = &[(Kind::ClockRate, 3), (Kind::ClockJump, 2), (Kind::ClockStop, 1)];
const LEADERSHIP: &[(Kind, u64)] = &[(Kind::Transfer, 3), (Kind::Campaign, 1)];
const MEMBERS: &[(Kind, u64)] = &[
    (Kind::AddVoter, 4),
    (Kind::AddLearner, 3),
    (Kind::Remove, 4),
    (Kind::Replace, 3),
    (Kind::ChangeJointly, 3),
    (Kind::FailAfterChange, 4),
];

const LEASES: &[Family] = &[
    (LEASE_CLOCKS, 3),
    (NETWORK, 2),
    (PROCESSES, 1),
    (&[(Kind::Pause, 4), (Kind::Isolate, 6)], 2),
    (LEADERSHIP, 2),
];
const SNAPSHOTS: &[Family] = &[
    (&[(Kind::Isolate, 3), (Kind::Partition, 2), (Kind::Crash, 2), (Kind::Kill, 1)], 4),
    (DISKS, 1),
    (MEMBERS, 1),
];
const SESSIONS: &[Family] = &[
    (&[(Kind::Kill, 4), (Kind::Isolate, 3), (Kind::Crash, 2), (Kind::Pause, 2)], 3),
    (NETWORK, 1),
    (LEADERSHIP, 1),
];
const EVERYTHING: &[Family] = &[
    (NETWORK, 4),
    (NON_MEMBERS, 2),
    (PROCESSES, 4),
    (DISKS, 4),
    (LOST_DISKS, 2),
    (CLOCKS, 2),
    (LEADERSHIP, 3),
    (MEMBERS, 2),
    (&[(Kind::Upgrade, 2)], 2),
];

impl ActionMix {
    pub(super) fn of(profile: Profile) -> Self {
        let seconds = |from, to| (Duration::from_secs(from), Duration::from_secs(to));
        let (fault_phase, actions, families): (_, _, &[Family]) = match profile {
            Profile::Baseline => (seconds(10, 30), (0, 4), &[(&[(Kind::Crash, 1), (Kind::Kill, 1)], 1)]),
            Profile::Mixed => {
                (seconds(20, 60), (10, 50), &[(NETWORK, 3), (PROCESSES, 3), (DISKS, 2), (LEADERSHIP, 2)])
            }
            Profile::Network => (
                seconds(20, 60),
                (10, 60),
                &[(NETWORK, 4), (NON_MEMBERS, 1), (PROCESSES, 1), (LEADERSHIP, 1)],
            ),
            Profile::Disk => (seconds(20, 60), (10, 40), &[(DISKS, 4), (LOST_DISKS, 3), (PROCESSES, 2)]),
            Profile::Clocks => {
                (seconds(20, 60), (10, 40), &[(CLOCKS, 4), (NETWORK, 1), (PROCESSES, 1), (LEADERSHIP, 1)])
            }
            Profile::Leases => (seconds(20, 60), (15, 60), LEASES),
            Profile::Membership => (
                seconds(30, 60),
                (10, 40),
                &[(MEMBERS, 4), (NON_MEMBERS, 1), (NETWORK, 1), (PROCESSES, 1), (LEADERSHIP, 1)],
            ),
            Profile::Snapshots => (seconds(20, 60), (10, 40), SNAPSHOTS),
            Profile::Sessions => (seconds(20, 60), (15, 60), SESSIONS),
            Profile::Upgrades => (
                seconds(20, 60),
                (5, 25),
                &[(&[(Kind::Upgrade, 6)], 2), (NETWORK, 1), (PROCESSES, 1), (LEADERSHIP, 1)],
            ),
            Profile::Groups => {
                (seconds(15, 45), (5, 40), &[(NETWORK, 3), (PROCESSES, 4), (DISKS, 2), (LEADERSHIP, 2)])
            }
            Profile::Everything => (seconds(30, 90), (20, 70), EVERYTHING),
            // The actions for whole servers are drawn in `servers.rs`.
            Profile::Bootstrap
            | Profile::Servers
            | Profile::Clients
            | Profile::Disasters
            | Profile::Sharded
            | Profile::Bugs
            | Profile::Damage => (seconds(1, 1), (0, 0), &[]),
        };
        let weighed = families
            .iter()
            .flat_map(|(kinds, weight)| kinds.iter().map(move |(kind, own)| (*kind, own * weight)));
        Self { fault_phase, actions, kinds: weighed.collect() }
    }

    /// Returns the events that must happen: the actions that the profile contains, and their intended effects.
    pub(super) fn expected(&self, profile: Profile) -> Vec<Count> {
        // A disk may only be lost while nothing else is going on. In the profile with all kinds of actions, that is too
        // rare to rely on.
        let is_certain =
            |kind: &Kind| profile != Profile::Everything || !LOST_DISKS.iter().any(|(lost, _)| lost == kind);
        let drawn = self.kinds.iter().map(|(kind, _)| *kind).filter(is_certain).map(Kind::count);
        let mut all: Vec<_> =
            drawn.chain(effects(profile).iter().copied()).chain([Count::ProgressExpected]).collect();
        all.sort_unstable();
        all.dedup();
        all
    }
}

/// Returns the intended effects of a profile's actions and settings.
const fn effects(profile: Profile) -> &'static [Count] {
    use Count::{
        CommandsRefused, CommandsUnknown, ConfChanges, FaultLogRefused, FaultTornWrite, Groups,
        GroupsCreated, GroupsRemoved, GuardedWritesRefused, Guards, JointConfigurations, Leaders,
        MessagesCorrupted, MessagesCut, MessagesDoubled, MessagesLost, MessagesOvertaken, NodesQuiesced,
        NodesReplaced, ReadsLease, SnapshotsInstalled, SnapshotsMade,
    };
    match profile {
        Profile::Baseline => &[Leaders, Guards],
        Profile::Bootstrap
        | Profile::Servers
        | Profile::Clients
        | Profile::Disasters
        | Profile::Sharded
        | Profile::Bugs
        | Profile::Damage => &[],
        Profile::Clocks => &[Leaders, GuardedWritesRefused],
        Profile::Mixed => &[MessagesLost, MessagesCut, CommandsUnknown, CommandsRefused, SnapshotsMade],
        Profile::Network => {
            &[MessagesLost, MessagesDoubled, MessagesOvertaken, MessagesCorrupted, MessagesCut]
        }
        Profile::Disk => &[FaultTornWrite, FaultLogRefused, NodesReplaced],
        Profile::Leases => &[ReadsLease, Guards],
        Profile::Membership => &[ConfChanges, JointConfigurations, NodesReplaced],
        Profile::Snapshots => &[SnapshotsMade, SnapshotsInstalled],
        Profile::Sessions => &[CommandsUnknown, CommandsRefused],
        Profile::Upgrades => &[Leaders],
        Profile::Groups => &[ConfChanges, Groups, GroupsCreated, GroupsRemoved, NodesQuiesced, SnapshotsMade],
        Profile::Everything => &[
            MessagesLost,
            MessagesDoubled,
            MessagesOvertaken,
            MessagesCorrupted,
            MessagesCut,
            CommandsUnknown,
            CommandsRefused,
            FaultTornWrite,
            SnapshotsMade,
            SnapshotsInstalled,
            ConfChanges,
            JointConfigurations,
            NodesReplaced,
        ],
    }
}

impl Kind {
    /// Returns the event that is counted when an action of this kind happens.
    const fn count(self) -> Count {
        match self {
            Self::Isolate => Count::FaultIsolation,
            Self::OneWay | Self::Cut => Count::FaultOneWay,
            Self::Firewall => Count::FaultFirewall,
            Self::Partition => Count::FaultPartition,
            Self::Swizzle => Count::FaultSwizzle,
            Self::DegradeNetwork => Count::FaultDegradedNetwork,
            Self::StrayMessage => Count::FaultStrayMessage,
            Self::HoldBack => Count::FaultHoldBack,
            Self::Crash => Count::FaultCrash,
            Self::Kill => Count::FaultKill,
            Self::CrashAll => Count::FaultCrashAll,
            Self::Pause => Count::FaultPause,
            Self::Wipe => Count::FaultWipe,
            Self::Restore => Count::FaultRestore,
            Self::CopyDisk => Count::FaultCopiedDisk,
            Self::SwapDisks => Count::FaultSwappedDisks,
            Self::SlowDisk => Count::FaultSlowDisk,
            Self::StallDisk => Count::FaultStallDisk,
            Self::FillDisk => Count::FaultFullDisk,
            Self::NoDescriptors => Count::FaultNoDescriptors,
            Self::SlowMachine => Count::FaultSlowMachine,
            Self::FailSync => Count::FaultSync,
            Self::FlipBit => Count::FaultBitFlip,
            Self::ClockRate => Count::FaultClockRate,
            Self::ClockJump => Count::FaultClockJump,
            Self::ClockStop => Count::FaultClockStop,
            Self::Transfer => Count::Transfers,
            Self::FailAfterChange => Count::FaultAfterChange,
            Self::Upgrade => Count::Upgrades,
            Self::Replace => Count::NodesReplaced,
            Self::ChangeJointly => Count::JointConfigurations,
            Self::AddVoter | Self::AddLearner | Self::Remove => Count::ConfChanges,
            Self::Campaign => Count::Elections,
        }
    }
}
