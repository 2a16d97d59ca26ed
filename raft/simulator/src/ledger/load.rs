//! Makes the [ledger](super) slow, and counts its queries.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crate::{
    context::local,
    os::{self, Process},
};

/// A delay longer than the timeouts that clients and servers use to detect an unresponsive peer.
pub const SLOW: Duration = Duration::from_secs(4);

/// The time that the ledger needs on each machine, by its address.
#[derive(Default)]
pub struct Delays {
    /// The time to apply a command.
    pub apply: BTreeMap<IpAddr, Duration>,
    /// The time to decode a large state.
    pub restore: BTreeMap<IpAddr, Duration>,
}

/// Sleeps for this machine's current apply delay.
pub(super) fn delay_apply() {
    let delay = local::<Delays>().borrow().apply.get(&Process::current().machine().host()).copied();
    if let Some(delay) = delay
        && !delay.is_zero()
    {
        os::sleep(delay);
    }
}

/// Sleeps for this machine's restore delay.
pub(super) fn delay_restore() {
    let delay = local::<Delays>().borrow().restore.get(&Process::current().machine().host()).copied();
    if let Some(delay) = delay {
        os::sleep(delay);
    }
}

#[derive(Default)]
struct SlowQueries {
    are_held: bool,
    /// The number of slow queries that have started while they were held.
    runs: u32,
}

/// Makes slow queries block until [`release_queries`] is called.
pub fn hold_queries() {
    local().replace(SlowQueries { are_held: true, runs: 0 });
}

/// Returns the number of slow queries started since [`hold_queries`].
pub fn query_runs() -> u32 {
    local::<SlowQueries>().borrow().runs
}

pub fn release_queries() {
    local::<SlowQueries>().take();
}

/// Blocks the current thread until `release_queries` is called, if `hold_queries` is in effect.
pub(super) fn block_query() {
    let queries = local::<SlowQueries>();
    if queries.borrow().are_held {
        queries.borrow_mut().runs += 1;
    }
    while queries.borrow().are_held {
        os::sleep(Duration::from_millis(100));
    }
}

/// How often replicas have evaluated one watch of a [constant query](crate::commands::Query::Constant).
#[derive(Default)]
pub struct Evaluations {
    pub watch: Option<u64>,
    pub count: u32,
}

pub(super) fn count_evaluation(watch: u64) {
    let evaluations = local::<Evaluations>();
    if evaluations.borrow().watch == Some(watch) {
        evaluations.borrow_mut().count += 1;
    }
}

/// A lock that a database shares with its views.
#[derive(Clone, Default)]
pub struct DatabaseLock(Arc<AtomicBool>);

impl DatabaseLock {
    pub(crate) fn hold(&self, work: impl FnOnce()) {
        self.0.store(true, Ordering::Relaxed);
        work();
        self.0.store(false, Ordering::Relaxed);
    }

    /// Blocks the current thread while the lock is held.
    pub fn wait(&self) {
        while self.0.load(Ordering::Relaxed) {
            os::sleep(Duration::from_millis(100));
        }
    }
}
