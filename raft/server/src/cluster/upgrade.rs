//! Versions of a state: makes all servers switch to a new version at the same entry of the log.
//!
//! During a rolling update, old and new programs run at the same time, and all of them must apply each
//! command in the same way. So the servers do not switch to a new version of a
//! [state](crate::Replicated::VERSION) when its program is started, but at an entry of the log. The leader
//! writes that entry in two steps:
//!
//! 1. It **asks** all servers that have a replica, or will get one, which version their programs support. If
//!    one of them supports only the old version, or does not answer, the leader tries again later. Until
//!    then, it is possible to return to the old program on every server.
//! 2. It writes the **entry**, at which every replica calls
//!    [`begin_version`](crate::Replicated::begin_version).
//!
//! A server may still run an older program then, for example if it was rolled back after its answer. It stops
//! at the entry, or at a later snapshot, before it applies anything of the new version.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{
    MetadataStore, PROBE_TIMEOUT, Peers, RESPONSE_TIMEOUT, membership::desired_members, reconciler::tick,
};
use crate::{
    admin::rpc,
    consensus::NodeId,
    group::GroupId,
    health::{Conditions, Kind},
    metadata::{MemberChange, MetadataCommand, ServerId},
    protocol::VersionSupport,
    replica::{Replicas, Versions},
    sessions::SystemCommand,
    task::{sleep, timeout},
    util::backoff::BackoffRange,
};

/// The backoff before the other servers are asked again which versions they support.
const BACKOFF: BackoffRange = BackoffRange { min: Duration::from_secs(1), max: Duration::from_secs(10) };

/// Begins new versions in the groups that this server leads.
pub(crate) struct Upgrader {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    peers: Arc<Peers>,
    versions: Arc<Versions>,
    conditions: Conditions,
}

impl Upgrader {
    pub(crate) fn new(
        metadata: &Arc<MetadataStore>,
        replicas: &Arc<Replicas>,
        peers: &Arc<Peers>,
        conditions: &Conditions,
    ) -> Self {
        Self {
            metadata: Arc::clone(metadata),
            replicas: Arc::clone(replicas),
            peers: Arc::clone(peers),
            versions: replicas.versions(),
            conditions: conditions.clone(),
        }
    }

    pub(crate) async fn run(&self) {
        let mut backoff = BACKOFF.start();
        loop {
            while self.outdated_groups().is_empty() {
                self.conditions.clear(Kind::UpgradeDelayed);
                tick().await;
            }
            let blocked = self
                .upgrade()
                .await
                .map(|reason| format!("a new version of the state cannot begin yet: {reason}"));
            if blocked.is_none() {
                backoff.reset();
            }
            self.conditions.set(Kind::UpgradeDelayed, blocked);
            sleep(backoff.next()).await;
        }
    }

    /// Returns the groups that this server leads, and whose state its program supports in a later version
    /// than the active one. Leaves out those that cannot begin a version because of a failure.
    fn outdated_groups(&self) -> Vec<GroupId> {
        let mut outdated = self.versions.outdated();
        outdated.retain(|group| {
            self.replicas.get(*group).is_some_and(|replica| replica.leads() && replica.failed_at().is_none())
        });
        outdated
    }

    /// Switches the outdated groups to the latest versions that all their servers support. Returns the reason
    /// if that is not the latest version of this program for one of them.
    async fn upgrade(&self) -> Option<String> {
        // A server that was just started may not have applied the command yet that has switched to the
        // version.
        if !self.metadata.sync().await {
            return Some("the metadata have no leader".to_owned());
        }
        let versions = &self.versions;
        let groups = self.outdated_groups();
        let known = versions.support(&groups).into_iter().map(|support| support.known);
        let mut agreed: BTreeMap<GroupId, u32> = groups.iter().copied().zip(known).collect();
        let mut servers: BTreeMap<ServerId, Vec<GroupId>> = BTreeMap::new();
        for group in groups {
            // This includes servers that are joining, because they have already checked whether their
            // programs are new enough.
            let desired = desired_members(&self.metadata.snapshot(), group).unwrap_or_default();
            for node in desired.all() {
                servers.entry(ServerId::of(node)).or_default().push(group);
            }
        }
        let mut blocker = None;
        for (server, groups) in &servers {
            let Some(supported) = versions_on(&self.peers, *server, groups).await else {
                blocker = Some(format!("{server} does not answer"));
                agreed.retain(|group, _| !groups.contains(group));
                continue;
            };
            for (group, VersionSupport { known, .. }) in groups.iter().zip(supported) {
                if let Some(agreed) = agreed.get_mut(group).filter(|agreed| known < **agreed) {
                    blocker = Some(format!("the program on {server} supports only version {known}"));
                    *agreed = known;
                }
            }
        }
        agreed.retain(|group, version| *version > versions.active(*group));
        for (group, version) in agreed {
            // If this command is lost, the leader repeats it.
            let command = SystemCommand::BeginVersion(version).encode_plain();
            drop(self.replicas.get(group).map(|replica| replica.submit(command)));
        }
        blocker
    }

    /// Reports the versions and the priority of this program whenever the metadata have other ones. A new
    /// group begins with the latest version that all its servers have reported.
    pub(crate) async fn report_program(&self) {
        let priority = self.metadata.priority;
        let node = self.metadata.server;
        loop {
            let versions = self.versions.of_types();
            let is_new = self
                .metadata
                .snapshot()
                .members
                .get(node)
                .is_some_and(|own| own.versions != versions || own.priority != priority);
            if is_new && self.metadata.has_synced() && self.metadata.has_leader() {
                let command =
                    MetadataCommand::Members(MemberChange::ReportProgram { node, versions, priority });
                timeout(RESPONSE_TIMEOUT, self.metadata.propose(&[command])).await;
            }
            tick().await;
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the group needs version {needed} of its state, and the program on {server} supports it only up to \
     version {known}: start a later program there, which must start this group too"
)]
pub(super) struct UnsupportedVersion {
    server: ServerId,
    needed: u32,
    known: u32,
}

/// Checks whether a group can get a replica on `server`. The program there must support the version of the
/// state that the replicas of the `members` need.
///
/// A server that does not respond is not refused, because it may only be down for a moment.
pub(super) async fn check_version(
    peers: &Peers,
    group: GroupId,
    members: &[NodeId],
    server: ServerId,
) -> Result<(), UnsupportedVersion> {
    let mut needed = 1;
    for member in members {
        let support = versions_on(peers, ServerId::of(*member), &[group]).await;
        needed = needed.max(support.map_or(1, |support| support[0].needed));
    }
    match versions_on(peers, server, &[group]).await.map(|support| support[0].known) {
        Some(known) if known < needed => Err(UnsupportedVersion { server, needed, known }),
        _ => Ok(()),
    }
}

/// Returns the versions of each of these groups on a server, or `None` if it does not respond.
async fn versions_on(peers: &Peers, server: ServerId, groups: &[GroupId]) -> Option<Vec<VersionSupport>> {
    let versions = peers.call(server, rpc::GetVersions(groups.to_vec()), PROBE_TIMEOUT).await.ok()?;
    (versions.len() == groups.len()).then_some(versions)
}
