//! The intervals and timeouts that controllers share. The assertions state how they depend on each other.

use std::time::Duration;

/// Interval for checks and retries that need network or disk I/O.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A server counts as down if it does not respond within this time.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum time for which a backup pauses commands.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(4);

/// How long an operation waits for an unhealthy server that may just be starting up.
pub(crate) const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// How long to wait for a peer's response, or for the outcome of a proposed command.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A rebuild fails if its source does not catch up with the diverged replica within this time.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a backup or repair waits for a replica to provide a copy of its state.
pub(crate) const COPY_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for admin operations. It is generous because a new replica may have to receive a large state.
pub(crate) const OPERATION_TIMEOUT: Duration = Duration::from_secs(30 * 60);

const _: () = {
    assert!(
        CHECK_INTERVAL.as_millis() + PROBE_TIMEOUT.as_millis() < GRACE_PERIOD.as_millis(),
        "a server that fails one probe must get another within the grace period"
    );
    assert!(
        2 * PAUSE_MAX.as_millis() < crate::protocol::CALL_TIMEOUT.as_millis(),
        "a call that a backup pauses must have most of its time left"
    );
    assert!(
        CATCH_UP_TIMEOUT.as_millis() + COPY_TIMEOUT.as_millis() < OPERATION_TIMEOUT.as_millis(),
        "a step must report its own timeout before the whole operation times out"
    );
};
