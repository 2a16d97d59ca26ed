//! The reconciler, a thread that makes a server match the cluster's metadata.
//!
//! Each of its duties is a loop:
//!
//! - On every server, it starts and deletes [replicas](replicas), and keeps the server's [registration](registration) up to
//!   date. It [searches](discovery) for servers that it cannot reach.
//! - It helps the replicas whose states have [failed](replicas).
//! - For each group that this server leads, it changes the [membership](membership), and begins new
//!   [versions](super::upgrade).
//! - It has the replicas of one group after the other [compared](super::verification), if they have changed.
//! - On the leader of the metadata, it completes the [joins](joins) of learners, and cancels those of servers that
//!   do not answer.
//!
//! The thread polls all loops together, so one that waits for another server delays no other. Only this
//! server's disk blocks it. The start or stop of a replica runs code of the user, so other threads do that.

pub(super) mod discovery;

mod catch_up;
mod joins;
mod membership;
mod plan;
mod registration;
mod replicas;

use std::{
    collections::BTreeMap,
    future::poll_fn,
    io,
    pin::{Pin, pin},
    sync::Arc,
    task::Poll,
    time::Duration,
};

use slog::o;

use self::membership::{MembershipTask, is_metadata_converging};
pub(super) use self::{catch_up::CatchUp, membership::desired_members};
use super::ClusterAgent;
use crate::{
    data_dir::{DataDir, Stage},
    env::{Instant, thread},
    group::GroupId,
    health::{Conditions, Kind, raise},
    node::{StopReason, Ticket, internals::Completion},
    task::{BoxFuture, block_on_timeout, join_all, until},
    util::{
        backoff::Backoff,
        blocking_pool::BlockingPool,
        latch::{Latch, LatchGuard},
    },
};

/// The interval at which the reconciler checks whether there is work to do.
const INTERVAL: Duration = Duration::from_millis(100);

/// The maximum number of named groups whose members are changed at the same time. Each change may have to send the whole
/// state of a group.
const CHANGES_MAX: usize = 16;

/// The shortest and the longest pause before a change of members that has failed is repeated.
const CHANGE_PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

/// The shortest and the longest pause before the other servers are asked again which versions they support.
const UPGRADE_PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

impl ClusterAgent {
    /// Starts the reconciler of the server at `address`. It owns the server's directory until it ends. `seeds` are
    /// the addresses of servers that the program has given.
    ///
    /// The thread ends when the returned completion is dropped, and the latch tells when it has.
    pub(crate) fn start_reconciler(
        self: &Arc<Self>,
        directory: DataDir,
        address: String,
        seeds: Vec<String>,
        join_timeout: Duration,
    ) -> io::Result<(Completion<()>, Latch)> {
        let ((stop, stopped), (alive, ended)) = (Completion::ticket(), LatchGuard::new());
        let logger = self.context.logger.new(o!("node" => self.context.server.to_string()));
        let conditions = self.context.conditions.with_logger(logger);
        let pool = BlockingPool::elastic("quorate-replicas".to_owned(), 1);
        let reconciler =
            Reconciler { cluster: Arc::clone(self), address, conditions, pool, alive: Arc::new(alive) };
        let run = move || reconciler.run(directory, &seeds, join_timeout, stopped);
        thread::spawn("quorate-reconciler", run).map(|_| (stop, ended))
    }
}

struct Reconciler {
    cluster: Arc<ClusterAgent>,
    /// The address of this server.
    address: String,
    conditions: Conditions,
    /// The threads that start and stop replicas.
    pool: Arc<BlockingPool>,
    /// Each of their tasks has a reference too. It is dropped last.
    alive: Arc<LatchGuard>,
}

/// Waits until `check` returns `Some`. This needs no waker, because the thread polls all loops in each [`INTERVAL`].
async fn when<T>(mut check: impl FnMut() -> Option<T>) -> T {
    poll_fn(|_| check().map_or(Poll::Pending, Poll::Ready)).await
}

/// Waits for `length`, and up to one [`INTERVAL`] longer.
async fn pause(length: Duration) {
    let end = Instant::now() + length;
    when(|| (Instant::now() >= end).then_some(())).await;
}

/// Waits for the next [`INTERVAL`].
async fn tick() {
    pause(INTERVAL / 2).await;
}

impl Reconciler {
    /// Runs until the server is stopped or removed.
    fn run(&self, mut directory: DataDir, seeds: &[String], join_timeout: Duration, stopped: Ticket<()>) {
        let duties: [Pin<Box<dyn Future<Output = ()>>>; _] = [
            Box::pin(self.follow_metadata()),
            Box::pin(self.register_address(directory.identity().dir_id)),
            Box::pin(self.log_readiness()),
            Box::pin(self.reconcile_replicas()),
            Box::pin(self.restart_unblocked()),
            Box::pin(self.unblock_halted()),
            Box::pin(self.watch_joins(join_timeout)),
            Box::pin(self.change_members()),
            Box::pin(self.upgrade()),
            Box::pin(self.compare()),
        ];
        let until_removed = async {
            until(self.find_servers(seeds), self.update_directory(&mut directory)).await;
            self.store_stage(&mut directory, Stage::Removed);
            self.cluster.fail(&StopReason::Removed);
        };
        let mut all = pin!(until(async { drop(stopped.await) }, until(until_removed, join_all(duties))));
        while block_on_timeout(&mut all, INTERVAL).is_none() {}
    }

    fn has_leader(&self) -> bool {
        self.cluster.metadata_replica.node.status().core.leader.is_some()
    }

    /// Changes the members of the groups that this server leads, and that do not have the desired ones.
    async fn change_members(&self) {
        let mut changes = BTreeMap::<GroupId, BoxFuture<Result<(), String>>>::new();
        // When to repeat the changes that have failed.
        let mut retries = BTreeMap::<GroupId, (Instant, Backoff)>::new();
        loop {
            let mut converging = self.converging_groups();
            retries.retain(|group, _| converging.binary_search(group).is_ok());
            if retries.is_empty() {
                self.conditions.clear(Kind::MembershipDelayed);
            }
            // Groups that fail again and again must not take the places of the others.
            converging.sort_by_key(|group| (*group > GroupId::MAIN, retries.get(group).map(|(due, _)| *due)));
            for group in converging {
                if group > GroupId::MAIN && changes.len() >= CHANGES_MAX {
                    break;
                }
                let is_due = !changes.contains_key(&group)
                    && retries.get(&group).is_none_or(|(due, _)| *due <= Instant::now());
                if let Some(replica) = self.cluster.replica(group).filter(|replica| is_due && replica.leads())
                {
                    changes.insert(
                        group,
                        Box::pin(MembershipTask::new(Arc::clone(&self.cluster), replica).run()),
                    );
                }
            }
            let mut ended = Vec::new();
            let poll_changes = poll_fn(|context| {
                changes.retain(|group, change| {
                    change.as_mut().poll(context).map(|end| ended.push((*group, end))).is_pending()
                });
                Poll::Pending
            });
            until(poll_changes, tick()).await;
            for (group, end) in ended {
                let Err(reason) = end else {
                    retries.remove(&group);
                    continue;
                };
                let new = || (Instant::now(), Backoff::new(CHANGE_PAUSE.0, CHANGE_PAUSE.1, group.0.into()));
                let (due, pauses) = retries.entry(group).or_insert_with(new);
                *due = Instant::now() + pauses.next();
                let group = self.cluster.describe(group);
                raise!(
                    self.conditions,
                    Kind::MembershipDelayed,
                    "cannot change the members of {group} now, and will try again: {reason}"
                );
            }
        }
    }

    /// Returns the groups that do not have their desired members, in the order of their ids.
    fn converging_groups(&self) -> Vec<GroupId> {
        let membership = self.cluster.metadata_replica.node.status().core.membership;
        let metadata = self.cluster.context.metadata.read();
        let own = is_metadata_converging(&metadata, &membership).then_some(GroupId::METADATA);
        own.into_iter().chain(metadata.groups.converging().map(|(group, _)| group)).collect()
    }

    async fn upgrade(&self) {
        let mut pauses = Backoff::new(UPGRADE_PAUSE.0, UPGRADE_PAUSE.1, self.cluster.context.seed);
        loop {
            while self.cluster.outdated_groups().is_empty() {
                self.conditions.clear(Kind::UpgradeDelayed);
                tick().await;
            }
            let blocked = self
                .cluster
                .upgrade()
                .await
                .map(|reason| format!("a new version of the state cannot begin yet: {reason}"));
            if blocked.is_none() {
                pauses.reset();
            }
            self.conditions.set(Kind::UpgradeDelayed, blocked);
            pause(pauses.next()).await;
        }
    }

    async fn compare(&self) {
        loop {
            tick().await;
            self.cluster.compare_due().await;
        }
    }
}
