//! A server's duties as a cluster member, apart from running replicas.
//!
//! Four [services](Services) own the shared resources. Everything else is done by **controllers**, each of which
//! holds only the services and [stores](crate::replica::Stores) that it uses. A service never calls a
//! controller. `docs/ARCHITECTURE.md` lists them all.

#![expect(clippy::wildcard_enum_match_arm, reason = "all unexpected responses are treated alike")]

mod backup;
mod discovery;
mod event_log;
mod leader_priority;
mod lifecycle;
mod membership;
mod metadata_store;
mod operations;
mod peers;
mod placement;
pub(crate) mod reconciler;
mod registration;
mod repair;
mod rivals;
mod skip;
mod startup;
mod status;
mod upgrade;
mod verification;
mod watchdog;
mod workers;

use std::{sync::Arc, time::Duration};

pub(crate) use self::{
    backup::Backups,
    discovery::{Discovery, discover, serve_announce},
    event_log::EventLog,
    leader_priority::PriorityController,
    lifecycle::Lifecycle,
    membership::MembershipController,
    metadata_store::MetadataStore,
    operations::Operations,
    peers::Peers,
    placement::PlacementController,
    registration::Registrar,
    repair::{Rebuilder, RemotePeers, RepairSource, Repairs},
    rivals::{Rival, RivalDetector, find_rival},
    skip::Skipper,
    startup::{Join, JoinService},
    status::Reporter,
    upgrade::Upgrader,
    verification::Verifier,
    watchdog::Watchdog,
    workers::Workers,
};
use crate::{
    admin::AdminError,
    env::{Instant, thread},
    replica::{GroupConfig, Replica, Replicas, Runtime},
    util::backoff::BackoffRange,
};

/// The services from which controllers are built.
pub(crate) struct Services {
    pub(crate) metadata: Arc<MetadataStore>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) runtime: Arc<Runtime>,
    pub(crate) peers: Arc<Peers>,
    /// The settings of the main group.
    pub(crate) config: Arc<GroupConfig>,
}

/// How long to wait for a peer's response, or for the outcome of a proposed command.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A server counts as down if it does not respond within this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval for checks and retries that need network or disk I/O.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a backup or repair waits for a replica to provide a copy of its state.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for admin operations. It is generous because a new replica may have to receive a large state.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// How long an operation waits for an unhealthy server that may just be starting up.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Retries `attempt`, passing it the remaining time, until it returns a result, `replica` stops, or `limit`
/// elapses.
fn retry<T>(
    replica: &Replica,
    limit: Duration,
    mut attempt: impl FnMut(Duration) -> Option<Result<T, AdminError>>,
) -> Result<T, AdminError> {
    let begin = Instant::now();
    let mut backoff = BackoffRange::OPERATION.start();
    loop {
        if let Some(end) = attempt(limit.saturating_sub(begin.elapsed())) {
            return end;
        }
        if begin.elapsed() >= limit || replica.node.stop_reason().is_some() {
            return Err(AdminError::Aborted);
        }
        thread::sleep(backoff.next());
    }
}
