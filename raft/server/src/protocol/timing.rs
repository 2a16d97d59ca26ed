//! The timeouts that clients and servers must agree on. The assertions state how they depend on each other.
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
            && WATCH_TIMEOUT.as_millis() < STALL_TIMEOUT.as_millis(),
        "a healthy server must respond before it counts as stalled"
    );
    assert!(
        CLIENT_IDLE_TIMEOUT.as_millis() < SERVER_IDLE_TIMEOUT.as_millis(),
        "the client must close an idle connection first, or its next request could race with the close"
    );
};
