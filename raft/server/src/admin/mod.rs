//! The administration of a cluster: its status and its health, its servers, its groups, and backups. The
//! command `quorate` is built on this module.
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
//! println!("{}", status.health); // The cluster can take 1 more failure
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
//! A **server** is named by its address or by its id, as a [`NodeId`](crate::NodeId) or as a text such as
//! `n3`. A **group** is named by its name. That of the main group is [`MAIN_GROUP`].

#![expect(clippy::wildcard_enum_match_arm, reason = "all unexpected responses are treated alike")]

mod comparison;
mod health;
mod operation;
mod requests;
pub(crate) mod rpc;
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
    comparison::Comparison,
    health::Health,
    operation::{AdminError, Operation},
    status::{ClusterStatus, Event, GroupStatus, Quorum, ReplicaStatus, ServerStatus},
};
pub(crate) use self::{
    health::{Unhealthy, VoterHealth},
    operation::{BlockedOn, rejected, spawn as spawn_operation},
    requests::LocalServer,
};
pub use crate::protocol::RejectionCause;
use crate::{
    backup::Output,
    client::{Client, ClientBuilder, ConnectionPool},
    consensus::LogIndex,
    env::{self, Instant, sync::Mutex, thread},
    group::GroupId,
    metadata::ServerId,
    protocol::AdminCommand,
    state::State,
    task::{block_on, join_all},
};
pub use crate::{
    group::MAIN_NAME as MAIN_GROUP,
    node::{Condition, ConditionKind, Failure, FailureCause, MemberStatus, Method, ReplicaRole, Severity},
};

/// The default timeout for the responses of servers.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between two checks of [`Admin::wait_until`].
const WAIT_INTERVAL: Duration = Duration::from_millis(200);

const NOT_ACCEPTED: &str = "no server has accepted it yet, so it may not have begun";

/// The number of groups that are compared at the same time.
const CONCURRENT_GROUPS: usize = 8;

/// Administers a cluster: see [the module](self). [`Server::admin`](crate::Server::admin), [`Client::admin`]
/// and [`Admin::builder`] return one. Without a server, its secret or certificate must have the
/// [role](crate::tcp::Role) of an admin.
///
/// A server executes each [`Operation`]. Once it has accepted it, it continues even if this program ends. It
/// is safe to repeat an operation. After a removal has finished, repeating it is refused if the address or
/// the name is no longer known.
///
/// Clones share their connections. Like a client, an admin stays with its cluster (`docs/guide/clients.md`).
#[derive(Clone)]
pub struct Admin {
    pool: Arc<ConnectionPool>,
    link: Link,
    /// The addresses in the last status. The servers that the user has given may have been replaced.
    reported: Arc<Mutex<Vec<String>>>,
    timeout: Duration,
}

/// Administers one group. [`Admin::group`] returns it.
#[derive(Clone, Debug)]
pub struct GroupAdmin {
    admin: Admin,
    name: String,
}

/// Administers the replica of a group on one server. [`GroupAdmin::replica`] returns it.
#[derive(Clone, Debug)]
pub struct ReplicaAdmin {
    group: GroupAdmin,
    server: String,
}

impl ClientBuilder<Admin> {
    /// Returns the [`Admin`]. It opens a connection only when it is used for the first time.
    #[must_use]
    pub fn build(self) -> Admin {
        let timeout = self.timeout;
        Admin::remote(&self.into_pool(), timeout)
    }
}

impl<S: State> Client<S> {
    /// Returns an [`Admin`] with the connections and the timeout of this client.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin::remote(self.pool(), self.timeout)
    }
}

impl Admin {
    /// Returns a builder for the cluster to which the servers at `addresses` belong. At least one of them
    /// must be running. The admin learns the others from it.
    pub fn builder<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> ClientBuilder<Self> {
        ClientBuilder::new(addresses, TIMEOUT)
    }

    /// Returns an admin that waits for `timeout` until a server answers, or until one knows a leader that can
    /// begin an operation.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns the id of the cluster: see [`Client::cluster_id`].
    #[must_use]
    pub fn cluster_id(&self) -> Option<u64> {
        self.pool.pin().id()
    }

    /// Asks all servers for their statuses, and judges the [health](ClusterStatus::health) of the cluster. If
    /// a server hangs, this takes the whole timeout.
    ///
    /// # Errors
    /// [`AdminError`] if no server has answered.
    pub fn status(&self) -> Result<ClusterStatus, AdminError> {
        block_on(self.collect_status())
    }

    /// Waits until the [status](Self::status) meets a condition, and returns that status. The condition is
    /// checked up to five times a second, also if the servers do not answer at first. A server that hangs
    /// delays each check, and the end, by up to five seconds.
    ///
    /// # Errors
    /// [`AdminError::TimedOut`] after the timeout, or the error of `status` if the last check has got none.
    pub fn wait_until(
        &self,
        mut is_met: impl FnMut(&ClusterStatus) -> bool,
    ) -> Result<ClusterStatus, AdminError> {
        let begin = Instant::now();
        // A server that hangs must not use up the time for all checks.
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

    /// Returns the named groups of the cluster in the order in which they were created, each as its leader
    /// knows it. With these, a program can find busy servers, and [move](ReplicaAdmin::move_to) groups to
    /// others.
    ///
    /// # Errors
    /// [`AdminError`] if no server could answer.
    pub fn groups(&self) -> Result<Vec<GroupStatus>, AdminError> {
        self.groups_in(&self.status()?)
    }

    pub(crate) fn groups_in(&self, status: &ClusterStatus) -> Result<Vec<GroupStatus>, AdminError> {
        let mut groups = BTreeMap::<GroupId, GroupStatus>::new();
        loop {
            let request = rpc::ListGroups(groups.keys().next_back().copied().unwrap_or(GroupId::MAIN));
            let page = self.ask_any(request.clone())?;
            if page.is_empty() {
                return Ok(groups.into_values().collect());
            }
            groups.extend(page.into_iter().map(|group| (group.id, group)));
            for (server, page) in block_on(self.ask_all(status.answering(), request)) {
                for led in page.into_iter().flatten().filter(|group| group.leader == Some(server)) {
                    groups
                        .entry(led.id)
                        .and_modify(|group| (group.leader, group.applied) = (led.leader, led.applied));
                }
            }
        }
    }

    /// Returns the handle for the group with this name, such as [`MAIN_GROUP`]. Each of its methods looks the
    /// name up.
    pub fn group(&self, name: impl Into<String>) -> GroupAdmin {
        GroupAdmin { admin: self.clone(), name: name.into() }
    }

    /// Makes a [read replica](crate::ServerBuilder::learner) a voter.
    ///
    /// Each group gives the server its vote when that replica has caught up. The operation is refused if the
    /// server is not [healthy](crate::admin::Health). [`demote`](Self::demote) cancels it.
    ///
    /// The operation has finished when the server votes on the metadata, in the main group, and in every
    /// group that gets a replica there. So its program must start those groups. For a server that
    /// [joins](crate::ServerBuilder::join) as a voter, the operation only waits for that.
    pub fn promote(&self, server: impl Display) -> Operation {
        self.begin([&server], |_, [server]| Ok(AdminCommand::Promote(server)))
    }

    /// Makes a voter a [read replica](crate::ServerBuilder::learner), even if it is the leader. When the
    /// operation has finished, the server has no vote in any group.
    ///
    /// The operation is refused for the last voter, and whenever [`remove`](Self::remove) would be.
    pub fn demote(&self, server: impl Display) -> Operation {
        self.begin([&server], |_, [server]| Ok(AdminCommand::Demote(server)))
    }

    /// Removes a server from the cluster. When the operation has finished, you can switch the server off.
    ///
    /// The operation is refused if the cluster or one of its groups would not have a
    /// [healthy](crate::admin::Health) majority without this server, or if one of its replicas could move
    /// only to a server that is not healthy.
    pub fn remove(&self, server: impl Display) -> Operation {
        self.begin([&server], |_, [server]| Ok(AdminCommand::RemoveServer(server)))
    }

    /// Lets the server `new` take the place of `old`, and removes `old`. Start the new server with
    /// [`join`](crate::ServerBuilder::join) and [`learner`](crate::ServerBuilder::learner) first. If `old` is
    /// a voter, the new server is promoted, so it must be healthy.
    ///
    /// The old server stays until the new one has received all its replicas, except those of groups that have
    /// [failed](crate::node::Failure). If the join is cancelled before that, the operation fails, and the old
    /// server remains a member.
    pub fn replace(&self, old: impl Display, new: impl Display) -> Operation {
        self.begin([&old, &new], |_, [old, new]| Ok(AdminCommand::ReplaceServer { old, new }))
    }

    /// Transfers the leadership of named groups until all servers lead about the same number. Only a server
    /// with a replica of a group can lead it, and of the healthy ones only those with the highest
    /// [priority](crate::ServerBuilder::leader_priority).
    ///
    /// When a server fails, the others take over the leadership of its groups, and keep it when the server is
    /// back. Call this to distribute it evenly again.
    pub fn balance_leaders(&self) -> Operation {
        self.begin([], |_, []| Ok(AdminCommand::BalanceLeaders))
    }

    /// [Compares](GroupAdmin::verify) the replicas of every group now. The main group comes first.
    ///
    /// # Errors
    /// [`AdminError`] if no server could answer.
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

    /// Writes the state of the whole cluster into a file on this machine, from which you can [start a new
    /// cluster](crate::recovery::Backup). The cluster continues to work meanwhile. Unlike the other
    /// operations, this one ends with this program.
    ///
    /// The backup shows all groups as they were at one instant after this call. For that, commands wait for a
    /// moment, or until a state on disk has finished its sync. It comes from the server in this process, or
    /// else from a follower if one can be reached. If that fails meanwhile, the backup starts again.
    ///
    /// The file gets its final name only when all of it is durable. Links are followed, and a pipe or a
    /// device is written to. If some groups cannot be saved, the others are, and the operation fails with
    /// their names: see the guide (`docs/guide/recovery.md`).
    pub fn backup(&self, path: impl AsRef<Path>) -> Operation {
        let admin = self.clone();
        let path = env::fs::absolute(path);
        spawn_operation(NOT_ACCEPTED, move |blocked_on| {
            admin.save_backup(|| Output::create(&path), blocked_on)
        })
    }

    /// Like [`backup`](Self::backup), but writes to a stream, such as the standard output. The operation
    /// fails if the server fails after the first byte. What was written then lacks its manifest, so it cannot
    /// be restored.
    pub fn backup_to(&self, output: impl Write + Send + 'static) -> Operation {
        let admin = self.clone();
        spawn_operation(NOT_ACCEPTED, move |blocked_on| {
            admin.save_backup(|| Ok(Output::of_stream(Box::new(output))), blocked_on)
        })
    }

    /// Begins an operation. Its thread first looks up the ids of these servers.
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
    /// Returns the status of the group's leader. If there is none, it is that of the replica that knows most.
    ///
    /// # Errors
    /// [`AdminError`] if there is no such group, or none of its replicas answers.
    pub fn status(&self) -> Result<ReplicaStatus, AdminError> {
        let group = self.admin.find_group(&self.name, false)?;
        let status = self.admin.status()?;
        let replicas = block_on(self.admin.replicas(status.answering(), group));
        let best = replicas.into_values().flatten().max_by_key(ReplicaStatus::rank);
        best.ok_or_else(|| {
            AdminError::Unreachable("none of the servers that answer runs a replica of the group".to_owned())
        })
    }

    /// Compares the states of the group's replicas now, and waits for the result. Servers also do this by
    /// themselves (`docs/guide/state_machines.md`), from time to time.
    ///
    /// This adds an entry to the log, and takes as long as the servers need to hash their states. A moment
    /// later, the servers [report](ServerStatus::differences) a difference too, until it has ended.
    ///
    /// # Errors
    /// [`AdminError`] if there is no such group, or no server could answer. A server that is down is
    /// [unchecked](Comparison::unchecked).
    pub fn verify(&self) -> Result<Comparison, AdminError> {
        let group = self.admin.find_group(&self.name, false)?;
        let status = self.admin.status()?;
        Ok(block_on(self.admin.verify_group(group, &self.name, &status)))
    }

    /// Transfers the group's leadership to its replica on `server`. The operation is refused if that replica
    /// is not [healthy](crate::admin::Health). If another voter has a higher
    /// [priority](crate::ServerBuilder::leader_priority), leadership will return to that, and a warning among the
    /// [events](ServerStatus::events) says so.
    pub fn transfer(&self, server: impl Display) -> Operation {
        self.begin([&server], |group, [to]| AdminCommand::TransferLeader { group, to })
    }

    /// Removes a named group from all servers, **and deletes its state**. A server that is down deletes its
    /// replica when it is running again.
    pub fn remove(&self) -> Operation {
        self.begin([], |group, []| AdminCommand::RemoveGroup(group))
    }

    /// Skips the command at `index` of the log, at which all replicas have [failed](crate::node::Failure).
    /// The decision is permanent: the command never takes effect, even with a corrected program. Each server
    /// restarts its replica, which then applies the log without the command. Other servers than the one that
    /// was asked may need a moment longer.
    ///
    /// Every replica must first confirm that it has not applied the command. The operation is refused if one
    /// has, or does not answer. [Remove](Admin::remove) a server first that is lost for good. Only commands
    /// can be skipped: a failure of `advance_time` or `begin_version` needs a corrected program.
    pub fn skip(&self, index: LogIndex) -> Operation {
        self.begin([], move |group, []| AdminCommand::Skip { group, index: index.0 })
    }

    /// Returns the handle for the group's replica on `server`.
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
    /// The group continues to work meanwhile. When the operation has finished, the new server has a complete
    /// copy, and the group no longer needs the old one. To cancel the move before that, move the replica
    /// back.
    pub fn move_to(&self, server: impl Display) -> Operation {
        self.group.begin([&self.server, &server], |group, [old, new]| AdminCommand::MoveReplica {
            group,
            old,
            new,
        })
    }

    /// Replaces the state of this replica with that of the replica on `server`. The guide
    /// (`docs/guide/state_machines.md`) says how to choose that.
    ///
    /// **The old state of this replica is lost.** When the operation has finished, the new one is durable.
    /// Meanwhile the replica is stopped, so the operation is refused if a group with three or more voters
    /// would lack its majority. If the copy fails, the replica starts from its own data, as after a restart.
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
