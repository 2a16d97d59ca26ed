//! The timeouts on the path of a request that depend on each other. The assertions state how.
//!
//! Liveness is measured in missed pongs rather than elapsed time, so that a process that was paused does not
//! conclude that its peer has failed.

use std::time::Duration;

/// The interval at which a server sends pongs while a response is pending, and at which the client checks for
/// them.
pub(crate) const PONG_INTERVAL: Duration = Duration::from_millis(250);

/// The number of pongs that a server omits if a client has only watches pending. There may be thousands of
/// such clients, and they expect slow responses.
pub(crate) const QUIET_PONGS: u32 = 4;

/// After this many missed pongs, not counting [`QUIET_PONGS`], a client switches to a better server if there
/// is one.
pub(crate) const SUSPECT_PONGS: u32 = 3;

/// After this many missed pongs, a client closes the connection.
pub(crate) const DEAD_PONGS: u32 = 12;

/// The default call timeout: long enough for a leader election, and for a busy server to apply a command.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A live server is considered stalled if it serves no request for this long. It then rejects reads that have
/// not started, and clients send their reads to another server. Clients wait out shorter overloads, so that a
/// read replica's load does not shift to a voter.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// A read that needs a leader is rejected after this short timeout if the replica knows no leader. Reads thus
/// fail over from a partitioned leader as soon as it steps down. The other replicas elect its successor at
/// about the same time.
pub(crate) const NO_LEADER_TIMEOUT: Duration = Duration::from_millis(200);

/// A read that started behind others from the same connection is rejected as busy if the state machine does
/// not reach it within this time. Otherwise a full window of slow reads could make all other connections'
/// reads time out.
pub(crate) const BACKLOG_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a watch waits for a change. The client then reissues it, so that a leader confirms that the
/// server is not partitioned.
pub(crate) const WATCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Like [`WATCH_TIMEOUT`], for a watch on a replica in the caller's process.
pub(crate) const LOCAL_WATCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum time that a server delays its response to a client that awaits a leader.
pub(crate) const AWAIT_LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// An older failure is not reported as the cause of a read's timeout. The attempt after that failure must be stuck,
/// so the stuck attempt is the real cause.
pub(crate) const LAST_FAILURE_LIFETIME: Duration = Duration::from_secs(6);

/// A client that cannot reach the leader reroutes commands through another follower after this long without a
/// response.
pub(crate) const REROUTE_AFTER: Duration = Duration::from_secs(1);

/// How long a command is retried after it is first rejected because of a full disk. This gives the leader
/// time to transfer leadership to a voter with free space.
pub(crate) const STORAGE_FULL_GRACE: Duration = Duration::from_secs(2);

/// Maximum backoff before a retry redials a failing address.
pub(crate) const REDIAL_BACKOFF_MAX: Duration = Duration::from_secs(2);

/// A download fails if nothing is received for this long. A server that is still preparing the data sends
/// pongs.
pub(crate) const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// A client closes an unused connection after receiving nothing for this long.
pub(crate) const CLIENT_IDLE_TIMEOUT: Duration = Duration::from_secs(25);

/// A server closes a connection that has been idle for this long. The client reconnects for its next request.
pub(crate) const SERVER_IDLE_TIMEOUT: Duration = Duration::from_secs(600);

const _: () = {
    assert!(
        QUIET_PONGS + SUSPECT_PONGS < DEAD_PONGS,
        "a client must switch servers before it gives up on one"
    );
    assert!(
        DEAD_PONGS as u128 * PONG_INTERVAL.as_millis() < CALL_TIMEOUT.as_millis(),
        "a call to a dead server must have time left for a retry"
    );
    assert!(
        2 * STALL_TIMEOUT.as_millis() < CALL_TIMEOUT.as_millis(),
        "a read must have time left for a retry after two stalled servers"
    );
    assert!(
        NO_LEADER_TIMEOUT.as_millis() < STALL_TIMEOUT.as_millis()
            && BACKLOG_TIMEOUT.as_millis() < STALL_TIMEOUT.as_millis()
            && WATCH_TIMEOUT.as_millis() < STALL_TIMEOUT.as_millis()
            && AWAIT_LEADER_TIMEOUT.as_millis() < STALL_TIMEOUT.as_millis(),
        "a healthy server must respond before it counts as stalled"
    );
    assert!(
        STALL_TIMEOUT.as_millis() < LAST_FAILURE_LIFETIME.as_millis()
            && LOCAL_WATCH_TIMEOUT.as_millis() < LAST_FAILURE_LIFETIME.as_millis(),
        "an attempt that waits for a change or for a slow server must not count as stuck"
    );
    assert!(
        REROUTE_AFTER.as_millis() < CALL_TIMEOUT.as_millis()
            && STORAGE_FULL_GRACE.as_millis() < CALL_TIMEOUT.as_millis()
            && REDIAL_BACKOFF_MAX.as_millis() < CALL_TIMEOUT.as_millis(),
        "a call must outlast a reroute, a full disk's grace period, or a reconnect backoff"
    );
    assert!(
        DEAD_PONGS as u128 * PONG_INTERVAL.as_millis() < DOWNLOAD_TIMEOUT.as_millis(),
        "a download must tolerate as many missed pongs as a connection"
    );
    assert!(
        CLIENT_IDLE_TIMEOUT.as_millis() < SERVER_IDLE_TIMEOUT.as_millis(),
        "the client must close an idle connection first, or its next request could race with the close"
    );
};
