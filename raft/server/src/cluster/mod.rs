//! What a server does as a member of its cluster, besides running replicas.
//!
//! Three **services** own what is shared: [`Replicas`](crate::replica::Replicas), [`MetadataStore`] and
//! [`Peers`]. The rest is done by **controllers**, each of which has private state, and holds only what it
//! uses. A service never calls a controller. `docs/ARCHITECTURE.md` lists them all.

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

use std::time::Duration;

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
    replica::Replica,
    util::backoff::BackoffRange,
};

/// The timeout for the response of another server, and for the decision of the cluster on a command.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A server counts as down if it does not respond within this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval of checks and retries that cost messages or disk accesses.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a backup or a repair waits until a replica can provide a copy of its state.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout of an operation. It is long, because a new replica may have to receive a large state.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// How long an operation waits for a server that is not healthy, but may only be starting.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Repeats `attempt` until it returns a result, `replica` stops, or `limit` is over. Passes the remaining
/// time to it.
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
