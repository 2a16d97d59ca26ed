//! Computes the digests of the replicas on a server, and decides when their groups are due for a comparison.
//!
//! The thread of a state machine only takes a view of the state, as it does for a snapshot. Another thread hashes it.

use std::{
    collections::{BTreeMap, BTreeSet},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use super::{Replica, machine::ReplicaQuery, state_type::StateType};
use crate::{
    consensus::LogIndex,
    env::{self, Instant, sync::Mutex},
    group::GroupId,
    protocol::{DigestResponse, ReplicaDigest},
    runtime::Consistency,
    storage::checksum,
    typed::UserState,
    util::blocking_pool::BlockingPool,
};

/// The maximum number of comparisons in which a server takes part at the same time. Each may hold a copy of a state.
const COMPARISONS_MAX: usize = 32;

/// The number of threads that compute digests. With two, one large state does not delay all others.
const THREADS: usize = 2;

/// A comparison is forgotten if its comparer has not asked for this time.
const COMPARISON_LIFETIME: Duration = Duration::from_secs(15);

/// After a digest, the server begins no comparison for this many times as long as the digest has taken. So large states
/// are hashed rarely, and each server that begins comparisons costs a replica at most 0.5 % of one processor.
const PAUSE_FACTOR: u32 = 200;

/// A comparison that has found a difference, or has left this server out, is repeated after this many intervals.
const REPEAT_INTERVALS: u32 = 5;

const NO_DIGEST: &str = "its state supplies no digest";

/// The digests of all replicas on a server.
pub(crate) struct Digests {
    /// See [`ServerConfig::verify_interval`](crate::server::ServerConfig::verify_interval).
    interval: Option<Duration>,
    executable: u64,
    started: Instant,
    threads: Arc<BlockingPool>,
    state: Mutex<State>,
}

/// Times are milliseconds since the start, because there may be tens of thousands of groups.
#[derive(Default)]
struct State {
    /// The comparisons in progress by their ids, each with the time of the comparer's last request.
    comparisons: BTreeMap<(GroupId, u64), (Progress, Instant)>,
    /// The groups whose states have changed since their last digests, with the times at which they are due.
    due: BTreeMap<GroupId, u64>,
    /// The server begins no comparison before this time.
    pause_end: u64,
    without_digest: BTreeSet<GroupId>,
}

enum Progress {
    Expected,
    Computing,
    Done(Result<ReplicaDigest, String>),
}

impl Replica {
    /// Begins the digest of the current state for the comparison `id`. This needs no leader, and does not wake the group.
    pub(crate) fn begin_digest(&self, digests: &Arc<Digests>, id: u64) {
        let (digests, group, node, state_type) =
            (Arc::clone(digests), self.group, self.node.clone(), self.state_type);
        // The index that a node has reached never goes back. It is that of its state once that has caught up with it.
        let consistency = Consistency::AtLeast(node.last_applied());
        let begin = move |state: &dyn UserState, _: &_| {
            digests.begin((group, id), node.last_applied(), state, state_type);
        };
        drop(self.node.query_state(ReplicaQuery(Box::new(begin)), consistency));
    }
}

impl Digests {
    pub(crate) fn new(interval: Option<Duration>) -> Arc<Self> {
        let threads = BlockingPool::new("quorate-digest".to_owned(), THREADS);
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
        u64::try_from(self.started.elapsed().saturating_add(delay).as_millis()).unwrap_or(u64::MAX)
    }

    /// Records that the state of a replica has changed, or was just loaded.
    pub(super) fn on_changed(&self, group: GroupId) {
        if let Some(interval) = self.interval.filter(|_| group != GroupId::METADATA) {
            self.state.lock().due.entry(group).or_insert_with(|| self.after(interval));
        }
    }

    /// Has a group compared again after a while, even if it does not change.
    pub(crate) fn repeat_later(&self, group: GroupId) {
        if let Some(interval) = self.interval {
            self.state
                .lock()
                .due
                .entry(group)
                .or_insert(self.after(interval.saturating_mul(REPEAT_INTERVALS)));
        }
    }

    /// Takes the group that has been due for longest. A group that this server does not lead waits for one more
    /// interval, because its leader usually compares it first.
    pub(crate) fn take_due(&self, leads: impl Fn(GroupId) -> bool) -> Option<GroupId> {
        let (interval, now) = (self.interval?, self.after(Duration::ZERO));
        let mut due: Vec<_> = {
            let mut state = self.state.lock();
            state.forget_abandoned();
            let is_busy =
                state.comparisons.values().any(|(progress, _)| matches!(progress, Progress::Computing));
            if is_busy || now < state.pause_end {
                return None;
            }
            let State { due, without_digest, .. } = &mut *state;
            due.retain(|group, _| !without_digest.contains(group));
            due.iter().filter(|(_, due)| **due <= now).map(|(group, due)| (*due, *group)).collect()
        };
        due.sort_unstable();
        let is_overdue = |due: u64| Duration::from_millis(now - due) >= interval;
        let (_, group) = due.into_iter().take(64).find(|(due, group)| is_overdue(*due) || leads(*group))?;
        self.state.lock().due.remove(&group);
        Some(group)
    }

    /// Forgets a group that no longer has a replica on this server.
    pub(crate) fn forget(&self, group: GroupId) {
        let mut state = self.state.lock();
        state.due.remove(&group);
        state.without_digest.remove(&group);
    }

    /// Returns the number of replicas that have turned out to supply no digest.
    pub(crate) fn without_digest(&self) -> u64 {
        self.state.lock().without_digest.len() as u64
    }

    /// Takes part in a comparison, unless there are too many.
    pub(crate) fn expect(&self, group: GroupId, id: u64) -> Result<(), &'static str> {
        let mut state = self.state.lock();
        state.forget_abandoned();
        if state.comparisons.len() >= COMPARISONS_MAX {
            return Err("it is busy with other comparisons");
        }
        state.comparisons.entry((group, id)).or_insert((Progress::Expected, Instant::now()));
        Ok(())
    }

    /// Returns how far the digest for a comparison is.
    pub(crate) fn progress(&self, group: GroupId, id: u64, is_active_leader: bool) -> DigestResponse {
        let mut state = self.state.lock();
        let Some((progress, asked)) = state.comparisons.get_mut(&(group, id)) else {
            return DigestResponse::Unavailable("it was restarted during the comparison".to_owned());
        };
        *asked = Instant::now();
        match progress {
            Progress::Expected => DigestResponse::Ready { is_active_leader },
            Progress::Computing => DigestResponse::Computing,
            Progress::Done(done) => {
                done.clone().map_or_else(DigestResponse::Unavailable, DigestResponse::Computed)
            }
        }
    }

    /// Ends a comparison. A digest that is still being computed counts against the limit until it is done.
    pub(crate) fn end(&self, group: GroupId, id: u64) {
        let comparisons = &mut self.state.lock().comparisons;
        comparisons
            .retain(|key, (progress, _)| *key != (group, id) || matches!(progress, Progress::Computing));
    }

    pub(super) fn is_expected(&self, group: GroupId, id: u64) -> bool {
        matches!(self.state.lock().comparisons.get(&(group, id)), Some((Progress::Expected, _)))
    }

    /// Begins the digest for a comparison, if it is expected. `state` contains the log up to `index`.
    pub(super) fn begin(
        self: &Arc<Self>,
        (group, id): (GroupId, u64),
        index: LogIndex,
        state: &dyn UserState,
        state_type: StateType,
    ) {
        if !self.is_expected(group, id) {
            return;
        }
        let begin = Instant::now();
        let (view, viewing, digests) = (state.view(), begin.elapsed(), Arc::clone(self));
        {
            let mut state = self.state.lock();
            state.due.remove(&group);
            state.comparisons.insert((group, id), (Progress::Computing, begin));
        }
        let compute = move || {
            let begin = Instant::now();
            let digest = catch_unwind(AssertUnwindSafe(|| (state_type.digest)(&*view?)));
            let digest = match digest.unwrap_or_else(|_| Err("it has panicked".into())) {
                Ok(Some(digest)) => Ok(ReplicaDigest {
                    index: index.0,
                    value: digest.value(),
                    program: digests.executable ^ u64::from(checksum(0, state_type.name.as_bytes())),
                    version: state_type.version,
                    layout: digest.layout(),
                    equal_at: 0,
                }),
                Ok(None) => Err(NO_DIGEST.to_owned()),
                Err(error) => Err(format!("its digest has failed ({error})")),
            };
            digests.finish((group, id), digest, viewing + begin.elapsed());
        };
        if let Err(error) = self.threads.run(Box::new(compute)) {
            self.finish((group, id), Err(format!("it cannot start a thread ({error})")), viewing);
        }
    }

    fn finish(&self, (group, id): (GroupId, u64), digest: Result<ReplicaDigest, String>, took: Duration) {
        let mut state = self.state.lock();
        state.pause_end = state.pause_end.max(self.after(took.saturating_mul(PAUSE_FACTOR)));
        if digest.as_ref().is_err_and(|reason| reason == NO_DIGEST) {
            state.without_digest.insert(group);
        } else {
            state.without_digest.remove(&group);
        }
        state.comparisons.insert((group, id), (Progress::Done(digest), Instant::now()));
    }
}

impl State {
    fn forget_abandoned(&mut self) {
        self.comparisons.retain(|_, (progress, asked)| {
            matches!(progress, Progress::Computing) || asked.elapsed() < COMPARISON_LIFETIME
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    #[test]
    fn a_group_is_due_once_after_it_has_changed() {
        let digests = Digests::new(Some(Duration::ZERO));
        assert_eq!(digests.take_due(|_| true), None);
        digests.on_changed(GROUP);
        assert_eq!([0; 2].map(|_| digests.take_due(|_| true)), [Some(GROUP), None]);
    }

    #[test]
    fn a_digest_that_takes_long_delays_the_next_comparison() {
        let digests = Digests::new(Some(Duration::ZERO));
        digests.finish((GROUP, 1), Ok(ReplicaDigest::default()), Duration::from_secs(3));
        digests.on_changed(GROUP);
        assert_eq!(digests.take_due(|_| true), None);
        assert!(digests.state.lock().pause_end >= 600_000);
    }

    #[test]
    fn a_command_that_nobody_expects_takes_no_view() {
        #[derive(serde::Serialize, serde::Deserialize)]
        struct Large;
        impl Clone for Large {
            fn clone(&self) -> Self {
                panic!("a large state is cloned")
            }
        }
        impl crate::Replicated for Large {
            type Command = ();
            type Reply = ();
            fn apply(&mut self, (): ()) {}
        }
        let digests = Digests::new(None);
        digests.expect(GROUP, 1).unwrap();
        digests.begin((GROUP, 2), LogIndex(5), &crate::typed::Typed::new(Large), StateType::of::<Large>());
        assert!(digests.is_expected(GROUP, 1));
    }
}
