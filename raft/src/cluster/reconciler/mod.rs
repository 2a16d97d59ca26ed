//! The reconciler, a thread that makes a server match the cluster's metadata.
//!
//! Ten times a second it checks what is due:
//!
//! - On every server, it starts and deletes [replicas](replicas), and keeps the server's [registration](registration) up to
//!   date. It [searches](discovery) for servers that it cannot reach.
//! - It helps the replicas whose states have [failed](failures).
//! - For each group that this server leads, it changes the [membership](membership), and begins new
//!   [versions](super::upgrade).
//! - It has the replicas of one group after the other [compared](super::verification), if they have changed.
//! - On the leader of the metadata, it completes the [joins](joins) of learners, and cancels those of servers that
//!   do not answer.
//!
//! **It never waits for another server.** Whatever needs a response or a commit is a task, and the thread polls all tasks
//! together. So one group or server that is stuck delays no other. Only this server's own disk can block the thread.

pub(super) mod discovery;
mod failures;
mod joins;
mod membership;
mod periodic;
mod plan;
mod registration;
mod replicas;

use std::{
    collections::BTreeMap,
    future::poll_fn,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use slog::o;

use self::{
    discovery::Discovery,
    failures::{help_halted, restart_released},
    joins::Joins,
    membership::{MembershipTask, are_metadata_unsettled},
    periodic::Periodic,
    registration::Registration,
    replicas::Replicas,
};
use super::Cluster;
use crate::{
    data_dir::DataDir,
    env::{Instant, thread},
    group::GroupId,
    health::{Conditions, Kind, raise},
    metadata::MemberState,
    runtime::{Completion, Ticket},
    task::{BoxFuture, block_on_timeout},
    util::backoff::Backoff,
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

/// The shortest and the longest pause before the other replicas of a halted one are asked again how far they have got.
const HALTED_PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// The thread of a reconciler.
pub(crate) struct ReconcilerThread {
    /// The thread ends when this is dropped.
    stop: Option<Completion<()>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl ReconcilerThread {
    /// Starts the reconciler of the server at `address`. It owns the server's directory until it ends. `seeds` are
    /// the addresses of servers that the program has given.
    pub(crate) fn start(
        cluster: &Arc<Cluster>,
        directory: DataDir,
        address: String,
        seeds: Vec<String>,
        join_timeout: Duration,
    ) -> io::Result<Self> {
        let (stop, stopped) = Completion::ticket();
        let logger = cluster.context.logger.new(o!("node" => cluster.context.server.to_string()));
        let reconciler = Reconciler {
            discovery: Discovery::new(cluster, address.clone(), seeds),
            registration: Registration::new(cluster, directory, address, logger.clone()),
            replicas: Replicas::new(cluster),
            halted: Periodic::new(HALTED_PAUSE, cluster.context.seed),
            joins: Joins::new(cluster, join_timeout, logger.clone()),
            changes: BTreeMap::new(),
            retries: BTreeMap::new(),
            upgrade: Periodic::new(UPGRADE_PAUSE, cluster.context.seed),
            comparison: None,
            cluster: Arc::clone(cluster),
            conditions: cluster.context.conditions.with_logger(logger),
        };
        let thread = thread::Builder::new().name("quorate-reconciler".to_owned());
        Ok(Self { stop: Some(stop), thread: Some(thread.spawn(move || reconciler.run(stopped))?) })
    }

    /// Tells the thread to end.
    pub(crate) fn begin_stop(&mut self) {
        self.stop = None;
    }

    /// Waits until the thread has ended. The rest of the server must stop even if it has panicked.
    pub(crate) fn join(&mut self) {
        self.begin_stop();
        let _panicked = self.thread.take().map(thread::JoinHandle::join);
    }
}

struct Reconciler {
    cluster: Arc<Cluster>,
    discovery: Discovery,
    registration: Registration,
    replicas: Replicas,
    /// Helps the replicas that are halted.
    halted: Periodic<()>,
    joins: Joins,
    /// The changes of members that are in progress.
    changes: BTreeMap<GroupId, BoxFuture<Result<(), String>>>,
    /// When to repeat the changes that have failed.
    retries: BTreeMap<GroupId, (Instant, Backoff)>,
    /// Returns what prevents a new version, if anything does.
    upgrade: Periodic<Option<String>>,
    /// The comparison of replicas that this server has begun.
    comparison: Option<BoxFuture<()>>,
    conditions: Conditions,
}

impl Reconciler {
    fn run(mut self, mut stopped: Ticket<()>) {
        loop {
            self.discovery.reconcile();
            let tasks = poll_fn(|context| {
                self.poll_tasks(context);
                Pin::new(&mut stopped).poll(context)
            });
            if block_on_timeout(tasks, INTERVAL).is_some()
                || !self.registration.reconcile(self.discovery.reached())
            {
                return;
            }
            self.replicas.reconcile();
            self.help_halted();
            self.joins.reconcile();
            self.begin_changes();
            self.check_leaving();
            self.begin_upgrade();
            self.begin_comparison();
        }
    }

    fn poll_tasks(&mut self, context: &mut Context<'_>) {
        self.discovery.poll(context);
        self.registration.poll(context);
        let _has_ended = self.halted.poll(context);
        self.joins.poll(context);
        self.comparison.take_if(|comparison| comparison.as_mut().poll(context).is_ready());
        let mut ended = Vec::new();
        self.changes.retain(|group, task| {
            task.as_mut().poll(context).map(|end| ended.push((*group, end))).is_pending()
        });
        ended.into_iter().for_each(|(group, end)| self.end_change(group, end));
        match self.upgrade.poll(context) {
            Poll::Ready(Some(obstacle)) => {
                raise!(
                    self.conditions,
                    Kind::UpgradeDelayed,
                    "a new version of the state cannot begin yet: {obstacle}"
                );
            }
            Poll::Ready(None) => {
                self.conditions.clear(Kind::UpgradeDelayed);
                self.upgrade.reset();
            }
            Poll::Pending => {}
        }
    }

    fn help_halted(&mut self) {
        restart_released(&self.cluster);
        if self.cluster.context.failures.halted().is_empty() {
            self.halted.reset();
        } else if self.halted.is_due() {
            self.halted.start(help_halted(Arc::clone(&self.cluster)));
        }
    }

    /// Begins to change the members of the groups that this server leads, and that do not have the desired ones.
    fn begin_changes(&mut self) {
        let membership = self.cluster.metadata_replica.node.status().core.membership;
        let mut unsettled: Vec<_> = {
            let metadata = self.cluster.context.metadata.read();
            let own = are_metadata_unsettled(&metadata, &membership).then_some(GroupId::METADATA);
            own.into_iter().chain(metadata.groups.unsettled().map(|(group, _)| group)).collect()
        };
        self.retries.retain(|group, _| unsettled.binary_search(group).is_ok());
        if self.retries.is_empty() {
            self.conditions.clear(Kind::MembershipDelayed);
        }
        // Groups that fail again and again must not take the places of the others.
        unsettled.sort_by_key(|group| (*group > GroupId::MAIN, self.retries.get(group).map(|(due, _)| *due)));
        let now = Instant::now();
        for group in unsettled {
            if group > GroupId::MAIN && self.changes.len() >= CHANGES_MAX {
                break;
            }
            let is_due = !self.changes.contains_key(&group)
                && self.retries.get(&group).is_none_or(|(due, _)| *due <= now);
            if let Some(replica) = self.cluster.replica(group).filter(|replica| is_due && replica.leads()) {
                self.changes
                    .insert(group, Box::pin(MembershipTask::new(Arc::clone(&self.cluster), replica).run()));
            }
        }
    }

    fn end_change(&mut self, group: GroupId, end: Result<(), String>) {
        let Err(reason) = end else {
            self.retries.remove(&group);
            return;
        };
        let new = || (Instant::now(), Backoff::new(CHANGE_PAUSE.0, CHANGE_PAUSE.1, group.0.into()));
        let (due, pauses) = self.retries.entry(group).or_insert_with(new);
        *due = Instant::now() + pauses.next();

        let group = self.cluster.describe(group);
        raise!(
            self.conditions,
            Kind::MembershipDelayed,
            "cannot change the members of {group} now, and will try again: {reason}"
        );
    }

    /// Warns if the groups take long to leave a server that is being removed.
    fn check_leaving(&self) {
        let needed = {
            let metadata = self.cluster.context.metadata.read();
            let mut leaving = metadata.members.in_state(MemberState::Leaving);
            leaving.find_map(|node| Some((node, metadata.groups.why_needed(node)?)))
        };
        match needed.filter(|_| self.cluster.metadata_replica.leads()) {
            Some((node, reason)) => {
                raise!(
                    self.conditions,
                    Kind::RemovalDelayed,
                    "the cluster cannot remove {node} yet: {reason}"
                );
            }
            None => drop(self.conditions.clear(Kind::RemovalDelayed)),
        }
    }

    fn begin_comparison(&mut self) {
        if self.comparison.is_none()
            && let Some(group) = self.cluster.take_due_group()
        {
            let cluster = Arc::clone(&self.cluster);
            self.comparison = Some(Box::pin(async move { cluster.compare(group).await }));
        }
    }

    fn begin_upgrade(&mut self) {
        if !self.upgrade.is_due() {
            return;
        }
        if self.cluster.outdated_groups().is_empty() {
            self.conditions.clear(Kind::UpgradeDelayed);
        } else {
            self.upgrade.start(Arc::clone(&self.cluster).upgrade());
        }
    }
}
