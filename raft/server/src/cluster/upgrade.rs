//! State machine upgrades: all servers switch to a new version at the same log entry.
//!
//! During a rolling upgrade, old and new builds of the application run side by side, and all must apply each
//! command identically. A new [state machine version](crate::Replicated::VERSION) is therefore activated by a
//! log entry, not by starting the new build. The leader proceeds in two steps:
//!
//! 1. The leader **asks** every server that has or will get a replica which version it supports. If any
//!    supports only the old version or does not respond, the leader retries later. Until then, every server
//!    can still be rolled back to the old build.
//! 2. The leader appends the **entry**, at which every replica calls
//!    [`begin_version`](crate::Replicated::begin_version).
//!
//! A server may still be running an older build at that point, for example if it was rolled back after
//! responding. It stops at the entry, or at a later snapshot, before applying anything from the new version.
//!
//! `replica/versions.rs` tracks the supported and active versions, and `replica/machine/group_state.rs` applies the
//! entry.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use crate::{
    consensus::NodeId,
    group::GroupId,
    health::{Conditions, Kind},
    metadata::{MemberChange, MetadataCommand, ServerId},
    metrics::Encoder,
    protocol::{VersionSupport, rpc},
    replica::{Replicas, Versions},
    services::{MetadataStore, PROBE_TIMEOUT, Peers, RESPONSE_TIMEOUT, Services, Ticker},
    sessions::SystemCommand,
    task::{sleep, timeout},
    util::backoff::BackoffRange,
};

/// Backoff between polls for the versions that the other servers support.
const BACKOFF: BackoffRange = BackoffRange { min: Duration::from_secs(1), max: Duration::from_secs(10) };

/// Activates new state machine versions in the groups that this server leads.
pub(crate) struct Upgrader {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    peers: Arc<Peers>,
    versions: Arc<Versions>,
    conditions: Conditions,
}

impl Upgrader {
    pub(crate) fn new(services: &Services) -> Self {
        let Services { metadata, replicas, peers, stores, conditions, .. } = services.clone();
        Self { metadata, replicas, peers, versions: stores.versions, conditions }
    }

    pub(crate) async fn run(&self, ticker: &Ticker) {
        let mut backoff = BACKOFF.start();
        loop {
            while self.outdated_groups().is_empty() {
                // If a group is still outdated, its new leader takes over.
                self.conditions.withdraw(Kind::UpgradeDelayed, |_| !self.versions.outdated().is_empty());
                self.conditions.clear(Kind::UpgradeDelayed);
                ticker.tick().await;
            }
            let blocked = self
                .upgrade()
                .await
                .map(|reason| format!("cannot activate the new state machine version yet: {reason}"));
            if blocked.is_none() {
                backoff.reset();
            }
            self.conditions.set(Kind::UpgradeDelayed, blocked);
            sleep(backoff.next()).await;
        }
    }

    /// Returns the groups led by this server for which the application supports a newer version than the
    /// active one. Excludes groups whose state machine has failed.
    fn outdated_groups(&self) -> Vec<GroupId> {
        let mut outdated = self.versions.outdated();
        outdated.retain(|group| {
            self.replicas.get(*group).is_some_and(|replica| replica.leads() && replica.failed_at().is_none())
        });
        outdated
    }

    /// Upgrades each outdated group to the latest version that all its servers support. Returns the reason if
    /// any group stays below the latest locally supported version.
    async fn upgrade(&self) -> Option<String> {
        // Sync the metadata first, because it determines which servers must be asked.
        if !self.metadata.sync().await {
            return Some("the metadata group has no leader".to_owned());
        }
        let versions = &self.versions;
        let groups = self.outdated_groups();
        let known = versions.support(&groups).into_iter().map(|support| support.known);
        let mut agreed: BTreeMap<GroupId, u32> = groups.iter().copied().zip(known).collect();
        let mut servers: BTreeMap<ServerId, Vec<GroupId>> = BTreeMap::new();
        for group in groups {
            // Include joining servers. They have already passed the version check for joining, which is not
            // repeated for the new version.
            let desired = self.metadata.snapshot().desired_members(group).unwrap_or_default();
            for node in desired.all() {
                servers.entry(ServerId::of(node)).or_default().push(group);
            }
        }
        let mut blocker = None;
        for (server, groups) in &servers {
            let Some(supported) = versions_on(&self.peers, *server, groups).await else {
                blocker = Some(format!("{server} is not responding"));
                agreed.retain(|group, _| !groups.contains(group));
                continue;
            };
            for (group, VersionSupport { known, .. }) in groups.iter().zip(supported) {
                if let Some(agreed) = agreed.get_mut(group).filter(|agreed| known < **agreed) {
                    blocker = Some(format!("the application on {server} supports only version {known}"));
                    *agreed = known;
                }
            }
        }
        agreed.retain(|group, version| *version > versions.active(*group));
        for (group, version) in agreed {
            // If this command is lost, the leader retries it.
            let command = SystemCommand::BeginVersion(version).encode_plain();
            drop(self.replicas.get(group).map(|replica| replica.submit(command)));
        }
        blocker
    }

    /// Keeps this server's supported versions and leader priority up to date in the metadata. A new group
    /// starts at the latest version that all its servers have reported.
    pub(crate) async fn report_program(&self, ticker: &Ticker) {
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
            ticker.tick().await;
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the group needs state machine version {needed}, but the application on {server} supports only up to \
     version {known}; upgrade it to a build that also starts this group"
)]
pub(super) struct UnsupportedVersion {
    server: ServerId,
    needed: u32,
    known: u32,
}

/// Checks whether `server` can host a replica of the group. Its application must support the state machine
/// version that `members` require.
///
/// An unresponsive server is not rejected, because it may only be down briefly.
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

/// Returns a server's version support for each of `groups`, or `None` if it does not respond.
async fn versions_on(peers: &Peers, server: ServerId, groups: &[GroupId]) -> Option<Vec<VersionSupport>> {
    let versions = peers.call(server, rpc::GetVersions(groups.to_vec()), PROBE_TIMEOUT).await.ok()?;
    (versions.len() == groups.len()).then_some(versions)
}

/// Reports the metrics that show the progress of an upgrade.
pub(super) fn collect_versions(versions: &Versions, replicas: &Replicas, out: &mut Encoder<'_>) {
    let help = "The main group's active state machine version";
    out.gauge("quorate_state_version", help, u64::from(versions.active(GroupId::MAIN)));
    let help = "The latest version of the main group's state machine that this server's build supports";
    out.gauge("quorate_state_version_supported", help, u64::from(versions.supported(GroupId::MAIN)));
    let mut outdated = versions.outdated();
    outdated.retain(|group| replicas.get(*group).is_some());
    let help = "Replicas on this server, including the main group's, whose active version is below the \
         supported one";
    out.gauge("quorate_groups_outdated", help, outdated.len() as u64);
}
