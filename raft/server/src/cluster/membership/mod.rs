//! Makes the replicas, the Raft memberships and the leaders match the [metadata](crate::metadata).
//!
//! An operation or a join only commits the desired members. From there, every server acts on its own, so that a change
//! survives the server that began it:
//!
//! 1. [`placement`] starts the replicas that are now placed on this server.
//! 2. For each group that this server leads, the [`MembershipController`] in this file runs a [`task`]. The task asks
//!    [`plan`] for one safe step at a time, promotes a learner once it has caught up ([`catch_up`]), and records the
//!    result in the metadata.
//! 3. On the metadata leader, [`joins`] completes a read replica's join, and cancels a silent server's.
//! 4. [`placement`] deletes the replicas that have left, and [`lifecycle`] stops a server that was removed.
//!
//! Independently, [`leader_priority`] transfers leadership to the servers that the application prefers.

mod catch_up;
mod joins;
mod leader_priority;
mod lifecycle;
mod placement;
mod plan;
mod task;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use self::task::{MembershipTask, is_metadata_converging};
pub(crate) use self::{
    catch_up::CatchUp, leader_priority::PriorityController, lifecycle::Lifecycle,
    placement::PlacementController,
};
use crate::{
    env::Instant,
    group::GroupId,
    health::{Conditions, Kind, raise},
    replica::{GroupConfig, Replicas},
    services::{MetadataStore, Peers, Services, Ticker},
    task::TaskSet,
    util::backoff::{Backoff, BackoffRange},
};

/// Maximum number of concurrent membership changes in named groups. Each may have to transfer a group's
/// entire state.
const CHANGES_MAX: usize = 16;

/// Backoff before retrying a failed membership change.
const BACKOFF: BackoffRange = BackoffRange { min: Duration::from_millis(100), max: Duration::from_secs(1) };

/// Runs membership changes, and completes or cancels server joins.
pub(crate) struct MembershipController {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    config: Arc<GroupConfig>,
    peers: Arc<Peers>,
    conditions: Conditions,
}

impl MembershipController {
    pub(crate) fn new(services: &Services) -> Self {
        let Services { metadata, replicas, config, peers, conditions, .. } = services.clone();
        Self { metadata, replicas, config, peers, conditions }
    }

    /// Runs membership changes for the groups that this server leads, until they have their desired members.
    pub(crate) async fn run(&self, ticker: &Ticker) {
        let mut changes = TaskSet::new();
        // Retry schedule for failed changes.
        let mut retries = BTreeMap::<GroupId, (Instant, Backoff)>::new();
        loop {
            let mut converging = self.converging_groups();
            retries.retain(|group, _| converging.binary_search(group).is_ok());
            if retries.is_empty() {
                self.conditions.clear(Kind::MembershipDelayed);
            }
            // Groups that keep failing must not starve the others.
            converging.sort_by_key(|group| (group.is_named(), retries.get(group).map(|(due, _)| *due)));
            for group in converging {
                if group.is_named() && changes.len() >= CHANGES_MAX {
                    break;
                }
                let is_due = !changes.contains(group)
                    && retries.get(&group).is_none_or(|(due, _)| *due <= Instant::now());
                if let Some(replica) = self.replicas.get(group).filter(|replica| is_due && replica.leads()) {
                    let task = MembershipTask::new(&self.metadata, &self.peers, &self.config, replica);
                    changes.spawn(group, Box::pin(task.run()));
                }
            }
            for (group, end) in ticker.tick_with(&mut changes).await {
                let Err(reason) = end else {
                    retries.remove(&group);
                    continue;
                };
                let new = || (Instant::now(), BACKOFF.start());
                let (due, backoff) = retries.entry(group).or_insert_with(new);
                *due = Instant::now() + backoff.next();
                let group = self.metadata.describe(group);
                raise!(
                    self.conditions,
                    Kind::MembershipDelayed,
                    "cannot change the membership of {group} (will retry): {reason}"
                );
            }
        }
    }

    /// Returns the groups that do not have their desired members, sorted by ID.
    fn converging_groups(&self) -> Vec<GroupId> {
        let membership = self.metadata.status().core.membership;
        let metadata = self.metadata.snapshot();
        let own = is_metadata_converging(&metadata, &membership).then_some(GroupId::METADATA);
        own.into_iter().chain(metadata.groups.converging().map(|(group, _)| group)).collect()
    }
}
