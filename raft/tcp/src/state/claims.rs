//! Tracks authenticated nodes of another cluster that dial this server because they regard it as a member of
//! their cluster.

use std::time::Duration;

use crate::env::{Instant, sync::Mutex};

/// A series of dials expires after this long without a new one. Nodes redial at least every 2 s.
const EXPIRY: Duration = Duration::from_secs(6);

/// How long a series of dials must last to count as persistent. A shorter series can be harmless: the other
/// cluster may be about to learn that its member has moved to another address.
const PERSISTENT_AFTER: Duration = Duration::from_secs(2);

/// The latest series of dials.
#[derive(Default)]
pub(crate) struct Claims(Mutex<Option<Series>>);

#[derive(Clone, Copy)]
struct Series {
    /// The cluster of the latest caller.
    cluster: u64,
    first: Instant,
    last: Instant,
}

impl Claims {
    pub(crate) fn record(&self, cluster: u64) {
        let now = Instant::now();
        let mut latest = self.0.lock();
        let first = match *latest {
            Some(series) if now - series.last < EXPIRY => series.first,
            Some(_) | None => now,
        };
        *latest = Some(Series { cluster, first, last: now });
    }

    /// Returns the cluster that dialed most recently, however long ago.
    pub(crate) fn latest(&self) -> Option<u64> {
        self.0.lock().map(|series| series.cluster)
    }

    /// Returns the cluster, if any, that has been dialing for a while and is still doing so.
    pub(crate) fn persistent(&self) -> Option<u64> {
        let series = (*self.0.lock())?;
        let is_persistent = series.last - series.first >= PERSISTENT_AFTER && series.last.elapsed() < EXPIRY;
        if is_persistent { Some(series.cluster) } else { None }
    }
}
