//! The administration of a cluster by programs that do not run one of its servers.

mod backup;
mod comparer;
mod health;
mod remote;
mod reports;
mod verify;

use std::{fmt, io::Write, path::Path, sync::Arc, time::Duration};

pub(super) use self::remote::RemoteAdmin;
pub(crate) use self::{
    comparer::{Comparer, Contact},
    health::{Impairment, Reports},
    reports::report_in,
};
pub use self::{health::Health, reports::ServerStatus};
use super::{
    builder::ConnectionBuilder,
    connection::Target,
    operation::{Operation, OperationError, Operations, spawn},
};
use crate::{
    backup::{BackupError, Output, Progress},
    protocol::{Comparison, GroupOverview, ReplicaReport},
};

/// The default timeout for the responses of servers.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Administers a cluster from a program that does not run a server: reports the status of the servers, and promotes,
/// removes and replaces them. The command `quorate` is built on it.
///
/// Its secret or certificate must have the [role](crate::guide::security#roles) of an admin.
///
/// It needs the address of one server that is running, and learns the others from it. Clones share their connections.
/// Like a [`Client`](super::Client), it [stays with its cluster](crate::guide::clients#a-client-knows-its-cluster).
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
///
/// use quorate::client::Admin;
///
/// let admin = Admin::builder(["10.0.0.1:7000"]).secret_file("admin.secret")?.connect();
/// for server in admin.reports()? {
///     println!("{}: {:?}", server.address, server.report.map(|report| report.role));
/// }
/// admin.replace("10.0.0.3:7000", "10.0.0.4:7000").wait(Duration::from_secs(600))?;
/// # Ok(())
/// # }
/// ```
///
/// Each [operation](Operation) does the same as the method of [`Server`](crate::Server) or [`Group`](crate::Group) with its name. A
/// server executes it, and continues even if this program ends. It is safe to repeat it.
#[derive(Clone)]
pub struct Admin {
    remote: Arc<RemoteAdmin>,
    operations: Operations,
}

impl ConnectionBuilder<Admin> {
    /// Returns the [`Admin`]. It opens a connection only when it is used for the first time.
    #[must_use]
    pub fn connect(self) -> Admin {
        let (timeout, pool) = (self.timeout, self.into_pool());
        let remote = Arc::new(RemoteAdmin::new(&pool, timeout));
        Admin { operations: Operations(Arc::clone(&remote) as _), remote }
    }
}

impl Admin {
    /// Returns a builder for the cluster to which the servers at `addresses` belong. At least one of them must be
    /// running.
    pub fn builder<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> ConnectionBuilder<Self> {
        ConnectionBuilder::new(addresses, TIMEOUT)
    }

    /// Returns the id of the cluster: see [`Client::cluster_id`](super::Client::cluster_id).
    #[must_use]
    pub fn cluster_id(&self) -> Option<u64> {
        self.remote.pool.pin().id()
    }

    /// Asks all servers of the cluster for their reports. The result is sorted by node ids. Servers with an unknown id
    /// come last.
    ///
    /// # Errors
    /// [`OperationError::Unreachable`] if no server has answered.
    pub fn reports(&self) -> Result<Vec<ServerStatus>, OperationError> {
        self.remote.reports()
    }

    /// Asks all servers for their reports, and returns how many more failures the cluster can take, and what is wrong.
    ///
    /// # Errors
    /// [`OperationError::Unreachable`] if no server has answered.
    pub fn health(&self) -> Result<Health, OperationError> {
        Ok(Health::of(&self.reports()?))
    }

    /// Returns the named groups of the cluster in the order in which they were created.
    ///
    /// # Errors
    /// [`OperationError`] if no server could answer.
    pub fn groups(&self) -> Result<Vec<GroupOverview>, OperationError> {
        self.remote.groups()
    }

    /// Returns the status of the group with this name, as its leader reports it. If the group has no leader, the report
    /// comes from the replica that knows most.
    ///
    /// # Errors
    /// [`OperationError`] if there is no such group, or no server could answer.
    pub fn group(&self, name: &str) -> Result<ReplicaReport, OperationError> {
        self.remote.group(name)
    }

    /// Makes a read replica a voter: see [`Server::promote`](crate::Server::promote).
    pub fn promote(&self, server: impl Into<String>) -> Operation {
        self.operations.promote(server.into())
    }

    /// Makes a voter a read replica: see [`Server::demote`](crate::Server::demote).
    pub fn demote(&self, server: impl Into<String>) -> Operation {
        self.operations.demote(server.into())
    }

    /// Removes a server from the cluster: see [`Server::remove`](crate::Server::remove).
    pub fn remove(&self, server: impl Into<String>) -> Operation {
        self.operations.remove(server.into())
    }

    /// Lets the server `new` take the place of `old`: see [`Server::replace`](crate::Server::replace).
    pub fn replace(&self, old: impl Into<String>, new: impl Into<String>) -> Operation {
        self.operations.replace(old.into(), new.into())
    }

    /// Transfers the leadership of the main group to another server. `server` is its address or its id (`n3`).
    pub fn transfer(&self, server: impl Into<String>) -> Operation {
        self.operations.transfer(Target::main(), server.into())
    }

    /// Transfers the leadership of the group with this name to another server.
    pub fn transfer_group(&self, group: impl Into<String>, server: impl Into<String>) -> Operation {
        self.operations.transfer(Target::new(group, None), server.into())
    }

    /// Moves a group's replica from the server `old` to the server `new`: see [`Group::move_replica`](crate::Group::move_replica).
    pub fn move_replica(
        &self,
        group: impl Into<String>,
        old: impl Into<String>,
        new: impl Into<String>,
    ) -> Operation {
        self.operations.move_replica(Target::new(group, None), old.into(), new.into())
    }

    /// Removes a group from all servers, **and deletes its state**: see
    /// [`Server::remove_group`](crate::Server::remove_group).
    pub fn remove_group(&self, name: impl Into<String>) -> Operation {
        self.operations.remove_group(name.into())
    }

    /// Skips the command at `index` of the log, at which all replicas of a group have [failed](crate::guide::failures).
    /// `group` is the name of the group, or `None` for the main group. The decision is permanent: the command never takes effect,
    /// even with a corrected program. Each server restarts its replica, which then applies the log without the command.
    ///
    /// Every replica must first confirm that it has not applied the command. The operation is refused if one has, or does not answer.
    /// [Remove](Self::remove) a server first that is lost for good. Only commands can be skipped: a failure of `advance_time` or
    /// `begin_version` needs a corrected program.
    pub fn skip(&self, group: Option<&str>, index: u64) -> Operation {
        self.operations.skip(target(group), index)
    }

    /// Transfers the leadership of groups until all servers lead about the same number: see
    /// [`Server::balance_leaders`](crate::Server::balance_leaders).
    pub fn balance_leaders(&self) -> Operation {
        self.operations.balance_leaders()
    }

    /// Compares the states of the replicas of every group now, and waits for the results. The main group comes first.
    /// Servers also do this [by themselves](crate::guide::determinism), from time to time.
    ///
    /// This takes as long as the servers need to hash their states. It wakes no group that is quiesced. The servers
    /// [report](crate::server::ServerReport::differences) the differences that were found, until they have ended.
    ///
    /// # Errors
    /// [`OperationError`] if no server could answer. A server that is down is [unchecked](Comparison::unchecked).
    pub fn verify(&self) -> Result<Vec<Comparison>, OperationError> {
        self.remote.verify_all()
    }

    /// Like [`verify`](Self::verify), but only for the group with this name.
    ///
    /// # Errors
    /// [`OperationError`] if there is no such group, or no server could answer.
    pub fn verify_group(&self, name: &str) -> Result<Comparison, OperationError> {
        self.remote.verify_group(name)
    }

    /// Replaces the state of the main group's replica on `server` with that of the replica on the server `from`. With
    /// the name of a `group`, rebuilds a replica of that group instead. Servers are given by their addresses or their ids
    /// (`n3`).
    ///
    /// **The old state of the replica is lost.** When the operation has finished, the new one is durable. Meanwhile the
    /// replica is stopped, so the operation is refused if a group with three or more voters would lack its majority. If
    /// the copy fails, the replica continues with its old state. [The guide](crate::guide::determinism) says how to
    /// choose `from`.
    pub fn rebuild(
        &self,
        group: Option<&str>,
        server: impl Into<String>,
        from: impl Into<String>,
    ) -> Operation {
        self.operations.rebuild(target(group), server.into(), from.into())
    }

    /// Writes the state of the whole cluster into a file on this machine, like [`Server::backup`](crate::Server::backup)
    /// on the machine of a server. `progress` is called for each part that has arrived.
    ///
    /// The backup comes from a follower if one can be reached. If that server fails meanwhile, the backup starts again
    /// from another one.
    pub fn backup(
        &self,
        path: impl AsRef<Path>,
        progress: impl FnMut(Progress) + Send + 'static,
    ) -> Operation {
        let path = crate::env::fs::absolute(path);
        self.download(move || Output::create(&path), progress)
    }

    /// Like [`backup`](Self::backup), but writes to a stream, such as the standard output. The operation fails if the server fails
    /// after the first byte. What was written then lacks its manifest, so it cannot be restored.
    pub fn backup_to(
        &self,
        output: impl Write + Send + 'static,
        progress: impl FnMut(Progress) + Send + 'static,
    ) -> Operation {
        self.download(|| Ok(Output::of_stream(Box::new(output))), progress)
    }

    fn download(
        &self,
        open: impl FnOnce() -> Result<Output, BackupError> + Send + 'static,
        progress: impl FnMut(Progress) + Send + 'static,
    ) -> Operation {
        let remote = Arc::clone(&self.remote);
        spawn(move |obstacle| {
            obstacle.set("the backup is being downloaded");
            remote.save_backup(open, progress)
        })
    }
}

/// Returns the group with this name, or else the main group.
fn target(group: Option<&str>) -> Arc<Target> {
    group.map_or_else(Target::main, |name| Target::new(name, None))
}

impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admin").field("addresses", &self.remote.pool.seeds()).finish_non_exhaustive()
    }
}
