//! The retry loop of blocking operations.

use std::time::Duration;

use crate::{
    admin::AdminError,
    env::{Instant, thread},
    replica::Replica,
    util::backoff::BackoffRange,
};

/// Retries `attempt`, passing it the remaining time, until it returns a result, `replica` stops, or `limit`
/// elapses.
pub(crate) fn retry<T>(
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
