//! Wraps the library's public API and hides the state machine type from the rest of the simulation.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate::{
    Client, GroupId, LocalGroup, NodeId, Server, ServerBuilder,
    admin::{Admin, AdminError, GroupStatus, ServerStatus},
    client::{ClientBuilder, SessionUsage},
    node::{NodeStatus, StopReason},
    server::ServerError,
    state::{OnDisk, State},
    tcp::Role,
};
use slog::Logger;

use super::{
    config,
    handle::{AnyLedger, Handle, RemoteClient, local_handle},
};
use crate::{
    commands::LATEST,
    context::{Context, group_name},
    ledger::{Argument, Ledger, on_disk::UserDatabase},
    plan::Plan,
};

/// The data directory of every server.
pub const DIRECTORY: &str = "/data";

/// How long a starting server waits for its peers. After a timeout, the simulated operator decides how to
/// proceed.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// The options with which an operator starts a server.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    pub address: String,
    pub bootstrap: Bootstrap,
    pub takes_over: bool,
    /// Whether the server should be a read replica.
    pub is_learner: bool,
    /// Whether the application supports the latest state machine version.
    pub is_latest: bool,
    /// Whether the application passes a [different initial state](Argument::Later) to existing groups.
    pub has_later_state: bool,
}

/// How a server with an empty directory finds its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Bootstrap {
    Create(Vec<String>),
    Join(Vec<String>),
}

/// One server's view of where a named group's replicas are.
#[derive(Clone, Debug)]
pub struct Placement {
    pub(crate) name: String,
    pub(crate) id: GroupId,
    /// The addresses of the group's voters.
    pub servers: Vec<String>,
    pub(crate) learners: Vec<String>,
    /// The servers with a replica of any kind.
    pub(crate) replicas: Vec<NodeId>,
    pub(crate) leader: Option<NodeId>,
    pub(crate) is_moving: bool,
}

/// An administrative operation. Servers are given by their addresses.
#[derive(Clone, Debug)]
pub(crate) enum AdminRequest {
    Promote(String),
    Demote(String),
    Remove(String),
    Replace {
        old: String,
        new: String,
    },
    Transfer {
        group: String,
        to: String,
    },
    RemoveGroup(String),
    MoveReplica {
        group: String,
        old: String,
        new: String,
    },
    BalanceLeaders,
    /// Fetches the status of every group and of the cluster. Fails unless exactly `servers` servers respond.
    Inspect {
        servers: usize,
    },
    Backup(String),
}

/// A running server.
pub trait AnyServer: Send + Sync {
    fn main_group(&self) -> Arc<dyn Handle>;
    fn start_group(&self, group: usize, on: &[String]) -> Result<Arc<dyn Handle>, ServerError>;
    fn cluster_id(&self) -> u64;
    fn session_usage(&self) -> Option<SessionUsage>;
    fn addresses(&self) -> Vec<(NodeId, String)>;
    fn groups(&self) -> Vec<Placement>;
    fn server_status(&self) -> ServerStatus;
    fn status(&self) -> NodeStatus;
    fn render_metrics(&self) -> String;
    fn stop(&self) -> Result<(), StopReason>;

    fn admin(&self) -> Admin;
}

/// Starts a server of an in-memory ledger in the current process. `place` is its host index and data directory.
pub fn start_in_memory(
    context: &Context,
    place: (usize, &str),
    options: &ServerOptions,
    logger: Logger,
) -> Result<Box<dyn AnyServer>, ServerError> {
    if options.is_latest {
        start(context, place, options, logger, ledger::<LATEST>)
    } else {
        start(context, place, options, logger, ledger::<1>)
    }
}

/// Like [`start_in_memory`], but the ledger is stored in the user's database.
pub(crate) fn start_on_disk(
    context: &Context,
    place: (usize, &str),
    options: &ServerOptions,
    logger: Logger,
) -> Result<Box<dyn AnyServer>, ServerError> {
    if options.is_latest {
        start(context, place, options, logger, user_database::<LATEST>)
    } else {
        start(context, place, options, logger, user_database::<1>)
    }
}

/// A constructor for the initial state that the application passes to a group's `start`.
type NewState<S> = fn(&Context, usize, Argument) -> S;

fn ledger<const VERSION: u32>(_: &Context, group: usize, argument: Argument) -> Ledger<VERSION> {
    Ledger::new(group, argument)
}

fn user_database<const VERSION: u32>(
    _: &Context,
    group: usize,
    _: Argument,
) -> OnDisk<UserDatabase<VERSION>> {
    OnDisk::new(move |directory| UserDatabase::open(group, directory))
}

/// Starts a server of any kind of ledger in the current process.
pub fn start<S: AnyLedger>(
    context: &Context,
    place: (usize, &str),
    options: &ServerOptions,
    logger: Logger,
    state: NewState<S>,
) -> Result<Box<dyn AnyServer>, ServerError> {
    let builder =
        config::builder(context, place).listen(&options.address).logger(logger).timeout(START_TIMEOUT);
    let builder = match &options.bootstrap {
        Bootstrap::Create(initial_members) => builder.cluster(initial_members),
        // Without any address, a server with an empty directory would create a cluster.
        Bootstrap::Join(members) if members.is_empty() => builder.join(&options.address),
        Bootstrap::Join(members) => members.iter().fold(builder, ServerBuilder::join),
    };
    let is_learner = options.is_learner && matches!(options.bootstrap, Bootstrap::Join(_));
    let builder = if is_learner { builder.learner() } else { builder };
    let builder = if options.takes_over { builder.take_over() } else { builder };
    let has_later_state = options.has_later_state;
    let argument = if has_later_state { Argument::Later(GroupId::MAIN) } else { Argument::Original };
    let server = builder.start(state(context, 0, argument))?.with_timeout(context.plan.clients.timeout);
    Ok(Box::new(TypedServer { server, state, has_later_state, context: context.clone() }))
}

/// Runs an unrelated single-server cluster, with timeouts disabled, until its process is killed.
pub(super) fn run_foreign_server(context: &Context, directory: &str, address: &str) {
    let builder = || {
        let builder = config::builder(context, (0, directory)).logger(quorate::logging::discard());
        builder.timeout(Duration::MAX).configure(|config| config.tcp.timeout = Duration::MAX)
    };
    // Create the cluster offline: a new server refuses to create one at an address that another cluster
    // dials.
    drop(builder().start(Ledger::<LATEST>::foreign()));
    if let Ok(server) = builder().listen(address).start(Ledger::<LATEST>::foreign()) {
        let names = (1..=context.plan.groups.len()).filter_map(group_name);
        let _groups: Vec<_> =
            names.map(|name| server.group(name).start(Ledger::<LATEST>::foreign())).collect();
        server.wait();
    }
}

fn with_role<T>(builder: ClientBuilder<T>, plan: &Plan, role: Role) -> ClientBuilder<T> {
    match config::secret(plan, role) {
        Some(secret) => builder.secret(secret),
        None => builder,
    }
}

pub(crate) fn admin(plan: &Plan, addresses: &[String], cluster: u64) -> Admin {
    with_role(Admin::builder(addresses), plan, Role::Admin).cluster_id(cluster).build()
}

pub fn connect(plan: &Plan, addresses: &[String], cluster: Option<u64>, timeout: Duration) -> RemoteClient {
    let builder = with_role(Client::builder(addresses), plan, Role::Client).timeout(timeout);
    match cluster {
        Some(cluster) => builder.cluster_id(cluster).build(),
        None => builder.build(),
    }
}

/// Executes an admin operation and waits for it without a timeout.
pub(crate) fn administer(admin: &Admin, request: &AdminRequest) -> Result<(), AdminError> {
    let mut operation = match request {
        AdminRequest::Promote(address) => admin.promote(address),
        AdminRequest::Demote(address) => admin.demote(address),
        AdminRequest::Remove(address) => admin.remove(address),
        AdminRequest::Replace { old, new } => admin.replace(old, new),
        AdminRequest::Transfer { group, to } => admin.group(group).transfer(to),
        AdminRequest::RemoveGroup(name) => admin.group(name).remove(),
        AdminRequest::MoveReplica { group, old, new } => admin.group(group).replica(old).move_to(new),
        AdminRequest::BalanceLeaders => admin.balance_leaders(),
        AdminRequest::Inspect { servers } => {
            for group in &admin.groups()? {
                admin.group(&group.name).status()?;
            }
            return have_answered(admin.status()?.servers.len(), *servers);
        }
        AdminRequest::Backup(path) => admin.backup(path),
    };
    operation.wait(Duration::MAX)
}

fn have_answered(answered: usize, servers: usize) -> Result<(), AdminError> {
    if answered == servers {
        return Ok(());
    }
    Err(AdminError::Rejected {
        cause: quorate::admin::RejectionCause::Unhealthy,
        message: format!("only {answered} of {servers} servers responded"),
    })
}

struct TypedServer<S: State> {
    server: Server<S>,
    state: NewState<S>,
    has_later_state: bool,
    context: Context,
}

impl<S: AnyLedger> AnyServer for TypedServer<S> {
    fn main_group(&self) -> Arc<dyn Handle> {
        local_handle(LocalGroup::clone(&self.server))
    }

    fn start_group(&self, group: usize, on: &[String]) -> Result<Arc<dyn Handle>, ServerError> {
        let plan = &self.context.plan;
        let name = group_name(group).unwrap_or_default();
        let argument = match self.server.groups().into_iter().find(|existing| existing.name == name) {
            Some(existing) if self.has_later_state => Argument::Later(existing.id),
            _ => Argument::Original,
        };
        let state = (self.state)(&self.context, group, argument);
        let builder = self.server.group(name).on(on).timeout(Duration::from_secs(5)).configure(|config| {
            if plan.load.is_some() {
                // Keep the default ratio between the compaction thresholds of named groups and the main
                // group.
                config.node.compact_after_bytes = plan.nodes.compact_after_bytes / 8;
            }
        });
        Ok(local_handle(builder.start(state)?.with_timeout(plan.clients.timeout)))
    }

    fn session_usage(&self) -> Option<SessionUsage> {
        self.server.session_usage()
    }

    fn cluster_id(&self) -> u64 {
        self.server.cluster_id()
    }

    fn addresses(&self) -> Vec<(NodeId, String)> {
        let addresses = self.server.addresses().into_iter();
        addresses.map(|(node, address)| (node, address.unwrap_or_default())).collect()
    }

    fn groups(&self) -> Vec<Placement> {
        let addresses: BTreeMap<_, _> = self.addresses().into_iter().collect();
        let placement = |group: GroupStatus| {
            let [servers, learners] = [&group.servers, &group.learners]
                .map(|ids| ids.iter().filter_map(|id| addresses.get(id)).cloned().collect());
            let replicas = [group.servers, group.learners].concat();
            Placement {
                name: group.name,
                id: group.id,
                servers,
                learners,
                replicas,
                leader: group.leader,
                is_moving: group.is_moving,
            }
        };
        self.server.groups().into_iter().map(placement).collect()
    }

    fn status(&self) -> NodeStatus {
        #[expect(clippy::expect_used, reason = "the library promises it")]
        let mut status = self.server.status().expect("a server has a replica of the main group");
        // Report the server's stop reason: a restarting replica counts as stopped while its server still
        // runs.
        let has_replica_stopped = status.stopped.is_some();
        status.stopped = self.server.stop_reason();
        if has_replica_stopped {
            status.core.leader = None;
        }
        status
    }

    fn server_status(&self) -> ServerStatus {
        self.server.server_status()
    }

    fn render_metrics(&self) -> String {
        quorate::internals::unobserved_metrics(&self.server).render()
    }

    fn stop(&self) -> Result<(), StopReason> {
        self.server.stop()
    }

    fn admin(&self) -> Admin {
        // The first call to `metrics` makes the server start polling the status of the other servers.
        drop(self.server.metrics().render());
        self.server.admin().with_timeout(START_TIMEOUT)
    }
}
