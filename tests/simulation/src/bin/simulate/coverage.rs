//! The events that each profile must cause.

use quorate_simulator::{Count, plan::Profile};

/// Returns the profile's expected coverage: the events that must occur at least once, given enough seeds.
pub(crate) fn expected(profile: Profile) -> Vec<Count> {
    let own: &[Count] = match profile {
        Profile::Mixed => {
            &[Count::SnapshotsInstalled, Count::Transfers, Count::Guards, Count::FeedChanges, Count::FeedGaps]
        }
        Profile::Heavy => &[Count::SnapshotsInstalled, Count::CommandsTimed],
        Profile::Bootstrap => &[Count::AdviceTaken],
        Profile::Membership => &[
            Count::ServersJoined,
            Count::ServersRemoved,
            Count::ServersReplaced,
            Count::AddressesRotated,
            Count::ReadReplicasJoined,
            Count::Promotions,
            Count::Demotions,
            Count::OperationsRetried,
        ],
        Profile::Clients => &[
            Count::CommandsUnknown,
            Count::ConnectionsBroken,
            Count::ChangesDelivered,
            Count::RequestsForbidden,
            Count::ForeignServers,
            Count::GreedyClients,
            Count::Pipelines,
            Count::Bursts,
        ],
        Profile::Disasters => {
            &[Count::Disasters, Count::BackupsRestored, Count::BackupsTested, Count::OldServersReturned]
        }
        Profile::Sharded => {
            &[Count::GroupsCreated, Count::GroupsRemoved, Count::ReplicasMoved, Count::SoleVotersLost]
        }
        Profile::Bugs => &[Count::DifferencesFound, Count::Rebuilds, Count::Skips],
        Profile::Corruption => &[
            Count::BitsFlipped,
            Count::PagesZeroed,
            Count::PagesUnreadable,
            Count::EntriesCorrupt,
            Count::SnapshotsCorrupt,
            Count::AllCopiesReplaced,
            Count::WaitsForCopy,
            Count::DatabasesLost,
        ],
        Profile::Nodes => {
            &[Count::MessagesLost, Count::MessagesDuplicated, Count::MessagesReordered, Count::ConfChanges]
        }
        _ => &[],
    };
    [&[Count::Leaders, Count::Commits, Count::Commands], own].concat()
}
