//! Computes the digests of the replicas on a server, and decides when their groups are due for a
//! [comparison](crate::cluster::divergence).
//!
//! The state machine thread only takes a view of the state, as it does for a snapshot. Another thread hashes
//! it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use super::state_type::StateType;
use crate::{
    consensus::LogIndex,
    env::{self, Instant, sync::Mutex},
    group::GroupId,
    log::internals::checksum,
    state::UserState,
    status::{ReplicaDigest, StateHash},
    util::{blocking_pool::BlockingPool, millis, text::quote},
};

/// Maximum number of concurrent digest computations per server. Each may hold a copy of the state.
const COMPUTING_PER_SERVER_MAX: usize = 32;

/// Maximum number of concurrent digest computations per replica. A replica that is catching up may apply many
/// `Digest` entries at once.
const COMPUTING_PER_REPLICA_MAX: usize = 2;

/// Number of recent digests that a replica retains for lagging peers.
const KEPT: usize = 4;

/// Base number of digest threads. The pool grows if digests are slow.
const THREADS: usize = 2;

/// After computing a digest, the server waits this multiple of the computation time (up to [`PAUSE_MAX`])
/// before starting another comparison. Large states are thus hashed rarely. Unless that cap is reached, the
/// comparisons that one server starts cost each replica at most 0.5% of one CPU.
const PAUSE_FACTOR: u32 = 200;

/// Caps the pause between comparisons, so that one hung digest does not suspend them for days.
const PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// A comparison that found a divergence or did not cover this server is retried after this many intervals.
const REPEAT_INTERVALS: u32 = 5;

const NO_DIGEST: &str = "its state machine supplies no digest";

/// The digests of all replicas on a server.
pub(crate) struct Digests {
    /// See [`ServerConfig::verify_interval`](crate::server::ServerConfig::verify_interval).
    interval: Option<Duration>,
    executable: u64,
    started: Instant,
    threads: Arc<BlockingPool>,
    state: Mutex<State>,
}

/// Digest and scheduling state for all groups. Times are stored compactly as milliseconds since startup,
/// because there may be tens of thousands of groups.
#[derive(Default)]
struct State {
    /// Each replica's recent digests, oldest first.
    digests: BTreeMap<GroupId, Vec<ReplicaDigest>>,
    /// The group and start time of each digest computation in progress.
    computing: Vec<(GroupId, u64)>,
    /// The groups with a digest that this server has not compared yet.
    uncompared: VecDeque<GroupId>,
    /// Groups whose state changed since their last digest, and when their next comparison is due.
    due: BTreeMap<GroupId, u64>,
    /// The earliest time at which the server may start another comparison.
    pause_end: u64,
    without_digest: BTreeSet<GroupId>,
}

impl Digests {
    pub(crate) fn new(interval: Option<Duration>) -> Arc<Self> {
        let threads = BlockingPool::elastic("quorate-digest".to_owned(), THREADS);
        Arc::new(Self {
            interval,
            executable: env::executable_id(),
            started: Instant::now(),
            threads,
            state: Mutex::default(),
        })
    }

    /// Returns the time at which `delay` will have passed.
    fn after(&self, delay: Duration) -> u64 {
        millis(self.started.elapsed().saturating_add(delay))
    }

    /// Records that the state of a replica has changed.
    fn on_changed(&self, group: GroupId) {
        self.schedule(group, 1);
    }

    /// Schedules another comparison for a group, even if its state does not change.
    pub(crate) fn retry_later(&self, group: GroupId) {
        self.schedule(group, REPEAT_INTERVALS);
    }

    /// Schedules a comparison after this many intervals, unless one is already scheduled.
    fn schedule(&self, group: GroupId, intervals: u32) {
        if let Some(interval) = self.interval
            && group != GroupId::METADATA
        {
            let due = || self.after(interval.saturating_mul(intervals));
            self.state.lock().due.entry(group).or_insert_with(due);
        }
    }

    /// Takes the most overdue group. Groups that this server does not lead wait one extra interval, because
    /// their leader usually starts the comparison first.
    pub(crate) fn take_due(&self, leads: impl Fn(GroupId) -> bool) -> Option<GroupId> {
        let interval = self.interval?;
        let now = self.after(Duration::ZERO);
        let is_overdue = |time: u64| now >= time.saturating_add(millis(interval));
        let mut due: Vec<_> = {
            let State { due, without_digest, computing, pause_end, .. } = &mut *self.state.lock();
            // A digest computation may hang, so let it delay other groups for at most one interval.
            if computing.iter().any(|(_, begun)| !is_overdue(*begun)) || now < *pause_end {
                return None;
            }
            due.retain(|group, _| !without_digest.contains(group));
            let is_free = |group| computing.iter().all(|(other, _)| other != group);
            due.iter()
                .filter(|(group, due)| **due <= now && is_free(*group))
                .map(|(group, due)| (*due, *group))
                .collect()
        };
        due.sort_unstable();

        let (_, group) = due.into_iter().take(64).find(|(due, group)| is_overdue(*due) || leads(*group))?;
        self.state.lock().due.remove(&group);
        Some(group)
    }

    /// Takes up to 64 groups with digests that this server has not compared yet.
    pub(crate) fn take_uncompared(&self) -> Vec<GroupId> {
        let uncompared = &mut self.state.lock().uncompared;
        uncompared.drain(..uncompared.len().min(64)).collect()
    }

    pub(crate) fn of(&self, group: GroupId) -> Vec<ReplicaDigest> {
        self.state.lock().digests.get(&group).cloned().unwrap_or_default()
    }

    /// Discards the digests of a state that is no longer on this server.
    pub(crate) fn forget(&self, group: GroupId) {
        let mut state = self.state.lock();
        state.digests.remove(&group);
        state.due.remove(&group);
        state.without_digest.remove(&group);
    }

    /// Returns the number of replicas known to supply no digest.
    pub(crate) fn without_digest(&self) -> u64 {
        self.state.lock().without_digest.len() as u64
    }

    /// Starts computing the digest for the `Digest` entry at `index`, which `user` has just applied.
    fn begin(
        self: &Arc<Self>,
        group: GroupId,
        index: LogIndex,
        user: &dyn UserState,
        state_type: &'static StateType,
    ) {
        let mut state = self.state.lock();
        let own = state.computing.iter().filter(|(other, _)| *other == group).count();
        let is_busy = state.computing.len() >= COMPUTING_PER_SERVER_MAX || own >= COMPUTING_PER_REPLICA_MAX;
        let digests = state.digests.entry(group).or_default();
        digests.drain(..digests.len().saturating_sub(KEPT - 1));
        digests.reserve_exact(1);
        digests.push(ReplicaDigest {
            index: index.0,
            result: is_busy.then(|| Err("it is busy with other digests".to_owned())),
        });
        if is_busy {
            drop(state);
            return self.on_changed(group);
        }
        state.due.remove(&group);
        state.computing.push((group, self.after(Duration::ZERO)));
        drop(state);

        let begin = Instant::now();
        let view = catch_unwind(AssertUnwindSafe(|| user.view()))
            .unwrap_or_else(|_| Err("the state machine panicked".into()));
        let viewing = begin.elapsed();
        let digests = Arc::clone(self);
        let compute = move || {
            let begin = Instant::now();
            let digest = catch_unwind(AssertUnwindSafe(|| (state_type.digest)(&*view?)));
            let result = match digest.unwrap_or_else(|_| Err("the state machine panicked".into())) {
                Ok(digest) => Ok(digest.map(|digest| StateHash {
                    value: digest.value(),
                    program: digests.executable ^ u64::from(checksum(0, (state_type.name)().as_bytes())),
                    version: state_type.version,
                    layout: digest.layout(),
                })),
                Err(error) => Err(format!("its digest computation failed ({})", quote(error))),
            };
            digests.finish(group, index, result, viewing + begin.elapsed());
        };
        if let Err(error) = self.threads.run(Box::new(compute)) {
            self.finish(group, index, Err(format!("it cannot spawn a thread ({error})")), viewing);
        }
    }

    /// Records a state's hash, which is `None` if the state machine supplies no digest.
    fn finish(
        &self,
        group: GroupId,
        index: LogIndex,
        result: Result<Option<StateHash>, String>,
        took: Duration,
    ) {
        let State { digests, computing, uncompared, pause_end, without_digest, .. } = &mut *self.state.lock();
        *pause_end = self.after(took.saturating_mul(PAUSE_FACTOR).min(PAUSE_MAX)).max(*pause_end);
        if let Some(position) = computing.iter().position(|(other, _)| *other == group) {
            computing.remove(position);
        }
        // The state may have been replaced in the meantime.
        let Some(digest) =
            digests.get_mut(&group).and_then(|all| all.iter_mut().find(|it| it.index == index.0))
        else {
            return;
        };
        if matches!(result, Ok(None)) {
            without_digest.insert(group);
        } else {
            without_digest.remove(&group);
        }
        digest.result = Some(result.and_then(|hash| hash.ok_or_else(|| NO_DIGEST.to_owned())));
        if !uncompared.contains(&group) {
            uncompared.push_back(group);
        }
    }
}

/// One replica's link to [`Digests`], which its state machine updates as it applies entries.
pub(crate) struct DigestTracker {
    digests: Arc<Digests>,
    group: GroupId,
    /// Whether this batch may have changed the application's state since its last digest.
    pub(super) is_changed: bool,
    /// Whether the current entry asks for a digest.
    pub(super) is_due: bool,
}

impl DigestTracker {
    pub(super) fn new(digests: &Arc<Digests>, group: GroupId) -> Self {
        Self { digests: Arc::clone(digests), group, is_changed: false, is_due: false }
    }

    /// Records that the replica loaded a new state, which invalidates its earlier digests.
    pub(super) fn on_loaded(&self) {
        self.digests.forget(self.group);
        self.digests.on_changed(self.group);
    }

    /// Handles a `Digest` entry. One that is replayed after a restart gets no digest, because the peers have long
    /// since discarded theirs.
    pub(super) const fn on_entry(&mut self, is_replayed: bool) {
        self.is_due = !is_replayed;
        self.is_changed = is_replayed;
    }

    pub(super) fn begin_if_due(
        &mut self,
        index: LogIndex,
        user: &dyn UserState,
        state_type: &'static StateType,
    ) {
        if self.is_due {
            self.is_due = false;
            self.digests.begin(self.group, index, user, state_type);
        }
    }

    /// Schedules a comparison if the batch has changed the state.
    pub(super) fn end_batch(&mut self) {
        if self.is_changed {
            self.is_changed = false;
            self.digests.on_changed(self.group);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::erased::InMemory;

    const GROUP: GroupId = GroupId(7);

    #[test]
    fn changed_group_is_due_once() {
        let digests = Digests::new(Some(Duration::ZERO));
        assert_eq!(digests.take_due(|_| true), None);
        digests.on_changed(GROUP);
        assert_eq!([0; 2].map(|_| digests.take_due(|_| true)), [Some(GROUP), None]);
    }

    #[test]
    fn slow_digest_delays_next_comparison() {
        let digests = Digests::new(Some(Duration::ZERO));
        digests.finish(GROUP, LogIndex(1), Ok(Some(StateHash::default())), Duration::from_secs(3));
        digests.on_changed(GROUP);
        assert_eq!(digests.take_due(|_| true), None);
        assert!(digests.state.lock().pause_end >= 600_000);
        digests.finish(GROUP, LogIndex(2), Ok(Some(StateHash::default())), PAUSE_MAX);
        assert!(digests.state.lock().pause_end <= digests.after(PAUSE_MAX));
    }

    #[test]
    fn catching_up_replica_limits_views_and_stays_due() {
        let digests = Digests::new(Some(Duration::ZERO));
        digests.state.lock().computing = vec![(GROUP, 0); COMPUTING_PER_REPLICA_MAX];
        for index in 1..=9 {
            digests.begin(GROUP, LogIndex(index), &InMemory::new(()), StateType::of::<()>());
        }
        assert!(digests.of(GROUP).iter().all(|digest| matches!(digest.result, Some(Err(_)))));
        assert_eq!(digests.of(GROUP).len(), KEPT);
        assert_eq!(digests.state.lock().due.len(), 1);
    }
}
