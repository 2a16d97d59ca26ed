//! Cluster administration: status, health, servers, groups and backups. The `quorate` CLI is built on this
//! module.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use quorate::admin::Admin;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // Or `server.admin()`, or `client.admin()`.
//! let admin = Admin::builder(["10.0.0.1:7000"]).secret_file("admin.secret")?.build();
//!
//! let status = admin.status()?;
//! for server in status.servers.values() {
//!     println!("{} is a {}", server.id, server.main.role);
//! }
//! println!("{}", status.health); // The cluster can tolerate 1 more failure
//!
//! let minutes = Duration::from_secs(600);
//! admin.replace("10.0.0.3:7000", "10.0.0.4:7000").wait(minutes)?;
//! admin.with_timeout(minutes).wait_until(|status| status.health.problems.is_empty())?;
//!
//! let orders = admin.group("orders");
//! if orders.verify()?.differs() {
//!     orders.replica("n2").rebuild_from("n1").wait(minutes)?;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A **server** is identified by its address or its ID, either as a [`NodeId`] or as a string
//! such as `n3`. A **group** is identified by its name. The main group's name is [`MAIN_GROUP`].

mod compaction;
mod comparison;
mod health;
mod operation;
mod requests;
mod status;

use std::{
    collections::BTreeMap,
    fmt::{self, Display},
    io::Write,
    path::Path,
    sync::Arc,
    time::Duration,
};

use self::requests::Link;
pub use self::{
    compaction::Compaction,
    health::Health,
    operation::{AdminError, Operation},
    status::ClusterStatus,
};
pub(crate) use self::{
    health::{Unhealthy, VoterHealth},
    operation::{BlockedOn, rejected, spawn as spawn_operation},
    requests::LocalServer,
};
use crate::{
    backup::Output,
    client::{Client, ClientBuilder},
    connection::ConnectionPool,
    consensus::LogIndex,
    consensus::NodeId,
    env::{self, Instant, sync::Mutex, thread},
    group::GroupId,
    metadata::ServerId,
    protocol::{AdminCommand, GROUPS_MAX, rpc},
    state::State,
    task::{block_on, join_all},
};
pub use crate::{
    group::MAIN_NAME as MAIN_GROUP,
    node::{Condition, ConditionKind, Failure, FailureCause, MemberStatus, Method, ReplicaRole, Severity},
    protocol::RejectionCause,
    status::{Comparison, Event, GroupStatus, Quorum, ReplicaStatus, ServerStatus},
};

/// The default timeout for server responses.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The polling interval of [`Admin::wait_until`].
const WAIT_INTERVAL: Duration = Duration::from_millis(200);

const NOT_ACCEPTED: &str = "no server has accepted it yet, so it may not have started";

/// The number of groups that are verified concurrently.
const CONCURRENT_GROUPS: usize = 8;

/// A handle for administering a cluster; see the [module documentation](self). Obtain one from
/// [`Server::admin`](crate::Server::admin), [`Client::admin`] or [`Admin::builder`]. Unless it comes from a
/// server, its secret or certificate must grant the admin [role](crate::tcp::Role).
///
/// Each [`Operation`] runs on a server. Once accepted, it continues even if the calling process exits.
/// Operations are safe to retry. However, a retry of a completed removal is rejected if the cluster no longer
/// knows the server's address or the group's name.
///
/// Clones share connections. Like a client, an admin is pinned to its cluster (`docs/guide/clients.md`).
#[derive(Clone)]
pub struct Admin {
    pool: Arc<ConnectionPool>,
    link: Link,
    /// The addresses from the latest status, needed because the seed servers may have been replaced.
    reported: Arc<Mutex<Vec<String>>>,
    timeout: Duration,
}

/// A handle for administering one group. Returned by [`Admin::group`].
#[derive(Clone, Debug)]
pub struct GroupAdmin {
    admin: Admin,
    name: String,
}

/// A handle for administering a group's replica on one server. Returned by [`GroupAdmin::replica`].
#[derive(Clone, Debug)]
pub struct ReplicaAdmin {
    group: GroupAdmin,
    server: String,
}

impl ClientBuilder<Admin> {
    /// Builds the [`Admin`], which connects lazily on first use.
    #[must_use]
    pub fn build(self) -> Admin {
        let timeout = self.timeout;
        Admin::remote(&self.into_admin_pool(), timeout)
    }
}

impl<S: State> Client<S> {
    /// Returns an [`Admin`] that uses this client's connections and timeout.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin::remote(self.pool(), self.timeout)
    }
}

impl Admin {
    /// Returns a builder for the cluster that includes the servers at `addresses`. At least one of them must
    /// be running; the admin discovers the rest from it.
    pub fn builder<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> ClientBuilder<Self> {
        ClientBuilder::new(addresses, TIMEOUT)
    }

    /// Returns an admin that waits up to `timeout` for a server to respond, or for a leader to be available
    /// to start an operation.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns the cluster ID; see [`Client::cluster_id`].
    #[must_use]
    pub fn cluster_id(&self) -> Option<u64> {
        self.pool.pin().id()
    }

    /// Collects the status of every server and computes the cluster's [health](ClusterStatus::health). Blocks
    /// for the full timeout if a server hangs.
    ///
    /// # Errors
    /// [`AdminError`] if no server responds.
    pub fn status(&self) -> Result<ClusterStatus, AdminError> {
        block_on(self.collect_status())
    }

    /// Waits until the [status](Self::status) satisfies a predicate, and returns that status. Polls up to
    /// five times per second, even if the servers do not respond at first. A hung server delays each poll,
    /// and thus the return, by up to five seconds.
    ///
    /// # Errors
    /// [`AdminError::TimedOut`] after the timeout, or the error from `status` if the last poll failed.
    pub fn wait_until(
        &self,
        mut is_met: impl FnMut(&ClusterStatus) -> bool,
    ) -> Result<ClusterStatus, AdminError> {
        let begin = Instant::now();
        // A hung server must not consume the entire timeout in a single poll.
        let checker = self.with_timeout(self.timeout.min(TIMEOUT));
        loop {
            match checker.status() {
                Ok(status) if is_met(&status) => return Ok(status),
                Err(error @ AdminError::Rejected { .. }) => return Err(error),
                last if begin.elapsed() >= self.timeout => {
                    return Err(AdminError::TimedOut(last?.health.problems));
                }
                _ => thread::sleep(WAIT_INTERVAL),
            }
        }
    }

    /// Returns the cluster's named groups in creation order, each as reported by its leader. An application
    /// can use this to find busy servers and [move](ReplicaAdmin::move_to) groups off them.
    ///
    /// The list comes from the most up-to-date server that responds, so it needs no quorum. Without one, it may be
    /// outdated.
    ///
    /// # Errors
    /// [`AdminError`] if no server can handle the request.
    pub fn groups(&self) -> Result<Vec<GroupStatus>, AdminError> {
        self.groups_in(&self.status()?)
    }

    pub(crate) fn groups_in(&self, status: &ClusterStatus) -> Result<Vec<GroupStatus>, AdminError> {
        let source = self.server_with_latest_metadata(status);
        let mut groups = BTreeMap::<GroupId, GroupStatus>::new();
        loop {
            let request = rpc::ListGroups(groups.keys().next_back().copied().unwrap_or(GroupId::MAIN));
            let pages = block_on(self.ask_all(status.answering(), request.clone()));
            let page = match source.and_then(|source| pages.get(&source)) {
                Some(Ok(page)) => page.clone(),
                Some(Err(_)) | None => self.ask_any(&request)?,
            };
            let is_last = page.len() < GROUPS_MAX;
            groups.extend(page.into_iter().map(|group| (group.id, group)));
            for (server, page) in pages {
                for reported in page.into_iter().flatten() {
                    // A server that has just restarted may not run its replica yet.
                    if let Some(group) = groups.get_mut(&reported.id)
                        && (reported.leader == Some(server) || group.applied.is_none())
                    {
                        group.leader = reported.leader;
                        group.applied = reported.applied;
                    }
                }
            }
            if is_last {
                return Ok(groups.into_values().collect());
            }
        }
    }

    /// Returns the responding server that has applied the most metadata. One that has just restarted may lack some.
    fn server_with_latest_metadata(&self, status: &ClusterStatus) -> Option<NodeId> {
        let replicas = block_on(self.ask_all(status.answering(), rpc::GetReplicaStatus(GroupId::METADATA)));
        let latest = replicas.into_values().flatten().max_by_key(|replica| replica.applied);
        latest.map(|replica| replica.server)
    }

    /// Returns a handle for the group called `name`, such as [`MAIN_GROUP`]. The name is resolved on each
    /// method call.
    pub fn group(&self, name: impl Into<String>) -> GroupAdmin {
        GroupAdmin { admin: self.clone(), name: name.into() }
    }

    /// Promotes a [read replica](crate::ServerBuilder::learner) to a voter.
    ///
    /// Each group promotes the server's replica once it has caught up. The operation is rejected if the
    /// server is not [healthy](crate::admin::Health). [`demote`](Self::demote) cancels it.
    ///
    /// The server's copy of a group that needs no further voter is deleted once that group has committed its
    /// removal, so a group without a leader keeps the copy. The operation is rejected while the server's copy of
    /// a single-replica group is [known to differ](ServerStatus::divergences) from the voter's.
    ///
    /// The operation completes when the server is a voter in the metadata group, the main group, and every
    /// group that is assigned a replica on it. The application on that server must therefore start those
    /// groups. For a server that [joins](crate::ServerBuilder::join) as a voter, the operation only waits
    /// until the server is a voter in all these groups.
    pub fn promote(&self, server: impl Display) -> Operation {
        self.begin([&server], |_, [server]| Ok(AdminCommand::Promote(server)))
    }

    /// Demotes a voter to a [read replica](crate::ServerBuilder::learner), even if it is the leader. Once the
    /// operation completes, the server is not a voter in any group.
    ///
    /// The operation is rejected for the last voter, and whenever [`remove`](Self::remove) would be rejected.
    pub fn demote(&self, server: impl Display) -> Operation {
        self.begin([&server], |_, [server]| Ok(AdminCommand::Demote(server)))
    }

    /// Removes a server from the cluster. Once the operation completes, you can shut the server down.
    ///
    /// The operation is rejected if it would leave the cluster or any group without a
    /// [healthy](crate::admin::Health) majority, or if one of the server's replicas could move only to an
    /// unhealthy server. The majority check is skipped if the server to be removed is unresponsive.
    ///
    /// The server's replicas first move to other servers, where each becomes a voter once it has applied the
    /// log. While the operation waits for that, the departing server does not vote in the metadata group.
    pub fn remove(&self, server: impl Display) -> Operation {
        self.begin([&server], |_, [server]| Ok(AdminCommand::RemoveServer(server)))
    }

    /// Replaces server `old` with `new`, and removes `old`. Start the new server with
    /// [`join`](crate::ServerBuilder::join) and [`learner`](crate::ServerBuilder::learner) first. If `old` is
    /// a voter, the new server is promoted, so it must be healthy.
    ///
    /// The old server is not removed until the new one has received all its replicas, excluding
    /// [failed](crate::node::Failure) groups. If the join is canceled before then, the operation fails and
    /// the old server remains a member.
    pub fn replace(&self, old: impl Display, new: impl Display) -> Operation {
        self.begin([&old, &new], |_, [old, new]| Ok(AdminCommand::ReplaceServer { old, new }))
    }

    /// Transfers leadership of named groups until all servers lead about the same number. A group's eligible
    /// leaders are its healthy replicas with the highest [priority](crate::ServerBuilder::leader_priority).
    ///
    /// When a server fails, the others take over leadership of its groups and keep it after the server
    /// recovers. Call this to rebalance.
    pub fn balance_leaders(&self) -> Operation {
        self.begin([], |_, []| Ok(AdminCommand::BalanceLeaders))
    }

    /// [Compares](GroupAdmin::verify) the replicas of every group now. The main group comes first.
    ///
    /// # Errors
    /// [`AdminError`] if no server can handle the request.
    pub fn verify(&self) -> Result<Vec<Comparison>, AdminError> {
        let status = self.status()?;
        let named = self.groups_in(&status)?.into_iter().map(|group| (group.id, group.name));
        let groups: Vec<_> = [(GroupId::MAIN, MAIN_GROUP.to_owned())].into_iter().chain(named).collect();
        let verify = async |(group, name): &(GroupId, String)| {
            (*group, self.verify_group(*group, name, &status).await)
        };
        let done = groups
            .chunks(CONCURRENT_GROUPS)
            .flat_map(|groups| block_on(join_all(groups.iter().map(&verify))));
        Ok(done.collect::<BTreeMap<_, _>>().into_values().collect())
    }

    /// Writes the state of the whole cluster to a local file, from which you can [start a new
    /// cluster](crate::recovery::Backup). The cluster stays available during the backup. Unlike other
    /// operations, a backup stops if the calling process exits.
    ///
    /// The backup captures all groups at a single point in time after this call. To achieve this, commands
    /// are paused briefly, or until an on-disk state machine finishes syncing. The backup is taken by the
    /// in-process server if there is one, and otherwise preferably by a follower. If that server fails, the
    /// backup restarts.
    ///
    /// The pause is needed only if there are named groups. It also holds up timers, and usually takes a few
    /// round trips, and at most 4 seconds per attempt. The server clones its state machines, as for a snapshot.
    ///
    /// The file is renamed into place only once it is complete and durable. Symlinks are followed, and pipes
    /// and devices are written to directly. A descriptor path such as `/dev/fd/3` is rejected if it refers to
    /// a regular file that is not empty.
    ///
    /// A group is omitted if its state machine has failed or cannot be encoded, or if it has had no leader for
    /// a minute. The rest are still saved, and the operation fails with the names of the missing groups. Such a
    /// backup does not overwrite an existing file, but gets the suffix `.incomplete`.
    pub fn backup(&self, path: impl AsRef<Path>) -> Operation {
        let admin = self.clone();
        let path = env::fs::absolute(path);
        spawn_operation(NOT_ACCEPTED, move |blocked_on| {
            admin.save_backup(|| Output::create(&path), blocked_on)
        })
    }

    /// Like [`backup`](Self::backup), but writes to a stream, such as stdout. The operation fails if the
    /// source server fails after the first byte is written. The partial output has no manifest and cannot be
    /// restored.
    pub fn backup_to(&self, output: impl Write + Send + 'static) -> Operation {
        let admin = self.clone();
        spawn_operation(NOT_ACCEPTED, move |blocked_on| {
            admin.save_backup(|| Ok(Output::of_stream(Box::new(output))), blocked_on)
        })
    }

    /// Starts an operation on a thread that first resolves `servers` to IDs.
    fn begin<const N: usize>(
        &self,
        servers: [&dyn Display; N],
        command: impl FnOnce(&Self, [ServerId; N]) -> Result<AdminCommand, AdminError> + Send + 'static,
    ) -> Operation {
        let admin = self.clone();
        let servers = servers.map(ToString::to_string);
        spawn_operation(NOT_ACCEPTED, move |blocked_on| {
            let mut ids = [ServerId::default(); N];
            for (id, server) in ids.iter_mut().zip(&servers) {
                *id = admin.find_server(server)?;
            }
            admin.execute(command(&admin, ids)?, blocked_on)
        })
    }
}

impl GroupAdmin {
    /// Returns the status of the group's leader, or of the most up-to-date replica if there is no leader.
    ///
    /// # Errors
    /// [`AdminError`] if the group does not exist or none of its replicas responds.
    pub fn status(&self) -> Result<ReplicaStatus, AdminError> {
        let group = self.admin.find_group(&self.name, false)?;
        let status = self.admin.status()?;
        let replicas = block_on(self.admin.replicas(status.answering(), group));
        let best = replicas.into_values().flatten().max_by_key(ReplicaStatus::rank);
        best.ok_or_else(|| {
            AdminError::Unreachable("none of the reachable servers runs a replica of the group".to_owned())
        })
    }

    /// Compares the states of the group's replicas now and waits for the result. Servers also do this
    /// periodically (`docs/guide/state_machines.md`).
    ///
    /// Verification appends a log entry and takes as long as the servers need to hash their states. If it
    /// finds a divergence, the servers start [reporting](ServerStatus::divergences) it shortly afterward,
    /// until it is resolved.
    ///
    /// # Errors
    /// [`AdminError`] if the group does not exist or no server can handle the request. A server that is down
    /// is reported as [unchecked](Comparison::unchecked).
    pub fn verify(&self) -> Result<Comparison, AdminError> {
        let group = self.admin.find_group(&self.name, false)?;
        let status = self.admin.status()?;
        Ok(block_on(self.admin.verify_group(group, &self.name, &status)))
    }

    /// Transfers the group's leadership to its replica on `server`. The operation is rejected if that replica
    /// is not [healthy](crate::admin::Health). If another voter has a higher
    /// [priority](crate::ServerBuilder::leader_priority), leadership will move back to that voter, and a
    /// warning is added to the [events](ServerStatus::events).
    pub fn transfer(&self, server: impl Display) -> Operation {
        self.begin([&server], |group, [to]| AdminCommand::TransferLeader { group, to })
    }

    /// Removes a named group from all servers **and deletes its state**. A server that is down deletes its
    /// replica when it restarts.
    ///
    /// When the operation completes, every server that responds within two seconds has stopped its replica,
    /// and calls fail with [`CallError::GroupRemoved`](crate::client::CallError::GroupRemoved).
    pub fn remove(&self) -> Operation {
        self.begin([], |group, []| AdminCommand::RemoveGroup(group))
    }

    /// Skips the command at log index `index`, on which all replicas have [failed](crate::node::Failure). The
    /// decision is permanent: the command is never applied, even after the application is fixed. Each server
    /// restarts its replica, which then replays the log without the command. Servers other than the one that
    /// handled the request may finish this slightly after the operation completes.
    ///
    /// Every replica must first confirm that it failed at exactly this index, or that its log ends before it.
    /// The operation is rejected if the index is wrong, or if a replica has applied the command or does not
    /// respond, so [remove](Admin::remove) any permanently lost server first. Only commands can be skipped: a
    /// failure in `advance_time` or `begin_version` requires fixing the application.
    ///
    /// A caller that waits on the command again gets [`CallError::Skipped`](crate::client::CallError::Skipped),
    /// or an unknown outcome if its handle has sent another command since.
    pub fn skip(&self, index: LogIndex) -> Operation {
        self.begin([], move |group, []| AdminCommand::Skip { group, index: index.0 })
    }

    /// Returns a handle for the group's replica on `server`.
    pub fn replica(&self, server: impl Display) -> ReplicaAdmin {
        ReplicaAdmin { group: self.clone(), server: server.to_string() }
    }

    fn begin<const N: usize>(
        &self,
        servers: [&dyn Display; N],
        command: impl FnOnce(GroupId, [ServerId; N]) -> AdminCommand + Send + 'static,
    ) -> Operation {
        let name = self.name.clone();
        self.admin.begin(servers, move |admin, servers| Ok(command(admin.find_group(&name, true)?, servers)))
    }
}

impl ReplicaAdmin {
    /// Moves this replica of a named group to `server`. The main group has a replica on every server.
    ///
    /// The group stays available during the move. Once the operation completes, the new server has a full
    /// copy and the group no longer needs the old one. To cancel a move in progress, move the replica back.
    pub fn move_to(&self, server: impl Display) -> Operation {
        self.group.begin([&self.server, &server], |group, [old, new]| AdminCommand::MoveReplica {
            group,
            old,
            new,
        })
    }

    /// Replaces this replica's state with a copy from the replica on `server`. The guide
    /// (`docs/guide/state_machines.md`) explains how to choose the source.
    ///
    /// **This replica's old state is lost.** Once the operation completes, the new state is durable. The
    /// replica is stopped during the rebuild, so the operation is rejected if a group with three or more
    /// voters would lose its majority, or if the replica is the only voter. As an exception, a group that was
    /// created with one replica can be rebuilt while it is idle. If the copy fails, the replica restarts from
    /// its own data.
    pub fn rebuild_from(&self, server: impl Display) -> Operation {
        self.group.begin([&self.server, &server], |group, [server, from]| AdminCommand::Rebuild {
            group,
            server,
            from,
        })
    }
}

impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admin").field("cluster", &self.cluster_id()).finish_non_exhaustive()
    }
}
