//! Wraps the library's public API and hides the state machine type from the rest of the simulation.

use std::{any::Any, collections::BTreeMap, sync::Arc, time::Duration};

use quorate::{
    Client, Consistency, Group, GroupId, LocalGroup, NodeId, Server, ServerBuilder,
    admin::{Admin, AdminError, GroupStatus, ServerStatus},
    client::{CallError, ClientBuilder, GroupLeadership, Pending, SessionUsage},
    node::{NodeStatus, StopReason},
    server::ServerError,
    state::{OnDisk, State},
    tcp::{Role, Secret},
};
use slog::Logger;

use super::{
    checks::feed::{Subscription, Summary},
    database::Database,
    ledger::{Argument, Command, Contents, LATEST, Ledger, Query, View},
    shared::{Context, group_name},
    workload::{self, on_disk::UserDatabase},
};
use crate::{Random, plan::Plan};

/// The data directory of every server.
pub(super) const DIRECTORY: &str = "/data";

/// How long a starting server waits for its peers. After a timeout, the simulated operator decides how to
/// proceed.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// The time after which the cluster aborts a join that makes no progress.
const JOIN_TIMEOUT: Duration = Duration::from_secs(40);

/// Intervals between replica digest comparisons. The seed picks one for all servers. The last is the default.
const VERIFY_INTERVALS: [Duration; 3] =
    [Duration::from_secs(1), Duration::from_secs(3), Duration::from_secs(10)];

/// Intervals between disk scrubs. The seed picks one. With the longer interval, a node often reads corrupt
/// data before the scrubber finds it.
const SCRUB_INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];

/// Returns the maximum number of client commands that a server has in flight per group.
pub(super) fn client_window(plan: &Plan) -> usize {
    [1, 8, 2_048][Random::new(plan.seed, "windows").index(3)]
}

/// Returns a host's leader priority. Priorities vary in a third of the plans, but never under heavy load.
pub(super) fn priority(plan: &Plan, host: usize) -> u32 {
    let mut random = Random::new(plan.seed, "leader priorities");
    if plan.load.is_some() || !random.per_mille(333) {
        return 0;
    }
    std::iter::repeat_with(|| [0, 0, 1, 2][random.index(4)]).nth(host).unwrap_or_default()
}

/// For half of the seeds, returns small limits on the session count and cached reply bytes. Always returns
/// `None` with a user workload, whose checks do not expect session evictions.
pub(super) fn session_limits(plan: &Plan) -> Option<(usize, u64)> {
    let has_small_limits = !workload::exists() && Random::new(plan.seed, "sessions").per_mille(500);
    if has_small_limits { Some((25, 128 << 10)) } else { None }
}

/// Memory budgets for a server's clients, in bytes. The seed picks one. The last is the default.
const CLIENT_BYTES: [usize; 3] = [4 << 10, 512 << 10, 256 << 20];

fn client_bytes(plan: &Plan) -> usize {
    CLIENT_BYTES[Random::new(plan.seed, "budgets").index(3)]
}

/// Returns a lower bound on the number of small requests that a server buffers per connection.
pub(super) fn requests_in_budget(plan: &Plan) -> usize {
    // Each request needs just over 2 KiB. A connection gets 16 KiB plus half of the budget.
    ((16 << 10) + client_bytes(plan) / 2) / (3 << 10)
}

/// Returns a lower bound on the number of small reads that a server runs concurrently per connection.
pub(super) fn reads_at_a_time(plan: &Plan) -> usize {
    // One connection gets four fifths of the read window, whose initial size is at most 64.
    let in_window = (plan.nodes.max_pending_requests / 4).min(64) * 4 / 5;
    requests_in_budget(plan).min(in_window).max(1)
}

pub(super) type RemoteClient = Client<Ledger<LATEST>>;

/// The options with which an operator starts a server.
#[derive(Clone, Debug)]
pub(super) struct ServerOptions {
    pub(super) address: String,
    pub(super) bootstrap: Bootstrap,
    pub(super) takes_over: bool,
    /// Whether the server should be a read replica.
    pub(super) is_learner: bool,
    /// Whether the application supports the latest state machine version.
    pub(super) is_latest: bool,
    /// Whether the application passes a [different initial state](Argument::Later) to existing groups.
    pub(super) has_later_state: bool,
}

/// How a server with an empty directory finds its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Bootstrap {
    Create(Vec<String>),
    Join(Vec<String>),
}

/// One server's view of where a named group's replicas are.
#[derive(Clone, Debug)]
pub(super) struct Placement {
    pub(super) name: String,
    pub(super) id: GroupId,
    /// The addresses of the group's voters.
    pub(super) servers: Vec<String>,
    pub(super) learners: Vec<String>,
    /// The servers with a replica of any kind.
    pub(super) replicas: Vec<NodeId>,
    pub(super) leader: Option<NodeId>,
    pub(super) is_moving: bool,
}

/// A request to a group.
#[derive(Clone, Debug)]
pub(super) enum Request {
    Call(Command),
    Query(Consistency, Query),
    /// Reads with a closure.
    Read,
    /// Waits until at least this many commands have been applied, using a closure as the condition.
    WaitUntil(u64),
    /// Waits until the state machine's view differs from the given one.
    Watch(View),
    /// Like `Watch`, but uses [`Query::SlowGet`].
    SlowWatch(View),
    /// Waits until the answer to the query is not the empty view.
    WatchQuery(Consistency, Query),
}

impl Request {
    /// Returns the number of the command that this request sends, if the ledger counts it.
    pub(super) const fn command_number(&self) -> Option<u64> {
        if let Self::Call(command) = self { command.number() } else { None }
    }
}

/// An administrative operation. Servers are given by their addresses.
#[derive(Clone, Debug)]
pub(super) enum AdminRequest {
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

/// A local or remote handle to a group.
pub(super) trait Handle: Send + Sync {
    /// Sends a request without waiting. Fails if the request is too new for this application version.
    fn begin(&self, request: Request) -> Result<Pending<View>, CallError>;

    fn send(&self, request: Request, timeout: Duration) -> Result<View, CallError> {
        self.begin(request)?.wait(timeout)
    }

    /// Blocks in [`Group::call`].
    fn call(&self, command: Command, timeout: Duration) -> Result<View, CallError>;

    /// Sends a command and returns its type-erased pending result.
    fn call_async(&self, command: Command) -> Box<dyn Any + Send>;

    /// See [`Group::ordered`].
    fn ordered(&self) -> Arc<dyn Handle>;

    fn id(&self) -> Option<GroupId>;

    /// Returns `None` for a remote handle.
    fn leadership(&self) -> Option<GroupLeadership>;

    /// Subscribes to the replica on this server, at whatever state it has.
    fn subscribe(&self) -> Result<Subscription, CallError>;

    /// Returns the status of the replica on this server, if there is one.
    fn status(&self) -> Option<NodeStatus>;

    /// Returns the state of the replica on this server. Only its [`View`] is copied, unless `is_complete` is
    /// true.
    fn local_state(&self, is_complete: bool) -> Result<Contents, CallError>;
}

/// A running server.
pub(super) trait AnyServer: Send + Sync {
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

/// A ledger of any version, in memory or on disk.
trait AnyLedger:
    State<
        Command: TryFrom<Command> + Into<Command> + Send,
        Reply = View,
        Query: TryFrom<Query>,
        Answer = View,
        View: AsRef<Contents>,
    > + Clone
{
}

impl<
    S: State<
            Command: TryFrom<Command> + Into<Command> + Send,
            Reply = View,
            Query: TryFrom<Query>,
            Answer = View,
            View: AsRef<Contents>,
        > + Clone,
> AnyLedger for S
{
}

/// Starts a server in the current process. `place` is its host index and data directory.
pub(super) fn start_server(
    context: &Context,
    place: (usize, &str),
    options: &ServerOptions,
    logger: Logger,
) -> Result<Box<dyn AnyServer>, ServerError> {
    match (context.is_on_disk(), options.is_latest) {
        (false, false) => start(context, place, options, logger, ledger::<1>),
        (false, true) => start(context, place, options, logger, ledger::<LATEST>),
        (true, false) if workload::exists() => start(context, place, options, logger, user_database::<1>),
        (true, true) if workload::exists() => start(context, place, options, logger, user_database::<LATEST>),
        (true, false) => start(context, place, options, logger, database::<1>),
        (true, true) => start(context, place, options, logger, database::<LATEST>),
    }
}

/// A constructor for the initial state that the application passes to a group's `start`.
type NewState<S> = fn(&Context, usize, Argument) -> S;

fn ledger<const VERSION: u32>(_: &Context, group: usize, argument: Argument) -> Ledger<VERSION> {
    Ledger::new(group, argument)
}

fn database<const VERSION: u32>(
    context: &Context,
    group: usize,
    argument: Argument,
) -> OnDisk<Database<VERSION>> {
    let context = context.clone();
    let incarnation = context.lock().groups[group].incarnation;
    OnDisk::new(move |directory| {
        // If the group was removed, `start` may recreate it, and all its voters must then seed their
        // databases with identical contents.
        let may_create = {
            let state = &context.lock().groups[group];
            group > 0 && (!state.is_wanted || state.incarnation != incarnation || !state.removed.is_empty())
        };
        let argument = if may_create { Argument::Original } else { argument };
        Database::open_or_seed(directory, Contents::initial(group, argument))
    })
}

fn user_database<const VERSION: u32>(
    _: &Context,
    group: usize,
    _: Argument,
) -> OnDisk<UserDatabase<VERSION>> {
    OnDisk::new(move |directory| UserDatabase::open(group, directory))
}

fn start<S: AnyLedger>(
    context: &Context,
    place: (usize, &str),
    options: &ServerOptions,
    logger: Logger,
    state: NewState<S>,
) -> Result<Box<dyn AnyServer>, ServerError> {
    let builder = builder(context, place).listen(&options.address).logger(logger).timeout(START_TIMEOUT);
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
        let builder = builder(context, (0, directory)).logger(quorate::logging::discard());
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

fn builder<S: State>(context: &Context, (host, directory): (usize, &str)) -> ServerBuilder<S> {
    let nodes = &context.plan.nodes;
    Server::builder(directory).leader_priority(priority(&context.plan, host)).insecure().configure(|config| {
        config.raft = nodes.config(NodeId(host as u64 + 1));
        config.node = nodes.options();
        config.tcp.secret = secret(&context.plan, Role::Server);
        config.disk.segment_bytes = nodes.segment_bytes;
        if context.plan.load.is_some() {
            // Keep the ratios that these limits have in the default configuration.
            config.tcp.max_queue_bytes = 2 * nodes.max_inflight_bytes;
            config.max_client_bytes = 4 * nodes.max_uncommitted_bytes;
            return;
        }
        quorate::internals::set_session_limits(config, session_limits(&context.plan));
        config.join_timeout = JOIN_TIMEOUT;
        config.verify_interval = Some(VERIFY_INTERVALS[Random::new(context.plan.seed, "digests").index(3)]);
        config.max_client_bytes = client_bytes(&context.plan);
        config.max_client_commands = client_window(&context.plan);
        config.scrub_interval = Some(SCRUB_INTERVALS[Random::new(context.plan.seed, "scrubber").index(2)]);
    })
}

/// Returns the secret of a role, if the plan uses secrets.
pub(super) fn secret(plan: &Plan, role: Role) -> Option<Secret> {
    if !plan.secrets {
        return None;
    }
    let secret = Secret::from_bytes("the secret of the simulated cluster").ok()?;
    secret.derive(role).ok()
}

fn with_role<T>(builder: ClientBuilder<T>, plan: &Plan, role: Role) -> ClientBuilder<T> {
    match secret(plan, role) {
        Some(secret) => builder.secret(secret),
        None => builder,
    }
}

pub(super) fn admin(plan: &Plan, addresses: &[String], cluster: u64) -> Admin {
    with_role(Admin::builder(addresses), plan, Role::Admin).cluster_id(cluster).build()
}

pub(super) fn connect(
    plan: &Plan,
    addresses: &[String],
    cluster: Option<u64>,
    timeout: Duration,
) -> RemoteClient {
    let builder = with_role(Client::builder(addresses), plan, Role::Client).timeout(timeout);
    match cluster {
        Some(cluster) => builder.cluster_id(cluster).build(),
        None => builder.build(),
    }
}

/// Returns a handle to the named group, or to the main group if `name` is `None`.
pub(super) fn remote_group(client: &RemoteClient, name: Option<String>) -> Arc<dyn Handle> {
    let group = name.map_or_else(|| Group::clone(client), |name| client.group(name));
    Arc::new(TypedHandle { group, local: None })
}

/// Executes an admin operation and waits for it without a timeout.
pub(super) fn administer(admin: &Admin, request: &AdminRequest) -> Result<(), AdminError> {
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

/// Converts a command or query. Fails if it is too new for this application version.
fn known<T>(request: impl TryInto<T>) -> Result<T, CallError> {
    request.try_into().map_err(|_| CallError::TypeMismatch)
}

fn view(ledger: &impl AsRef<Contents>) -> View {
    ledger.as_ref().view.clone()
}

struct TypedHandle<S> {
    group: Group<S>,
    /// `group` as a local handle, or `None` for a remote client.
    local: Option<LocalGroup<S>>,
}

fn local_handle<S: AnyLedger>(local: LocalGroup<S>) -> Arc<dyn Handle> {
    Arc::new(TypedHandle { group: Group::clone(&local), local: Some(local) })
}

impl<S: AnyLedger> Handle for TypedHandle<S> {
    fn begin(&self, request: Request) -> Result<Pending<View>, CallError> {
        let in_background = match &request {
            Request::Query(_, query) => *query == Query::BackgroundGet,
            Request::Read => true,
            Request::WaitUntil(position) | Request::Watch(View { position, .. }) => position % 2 == 0,
            Request::Call(_) | Request::SlowWatch(_) | Request::WatchQuery(..) => false,
        };
        let group = if in_background { self.group.with_background_reads() } else { self.group.clone() };
        let group = if matches!(request, Request::Read) { group.with_follower_reads() } else { group };
        Ok(match request {
            Request::Call(command) => group.call_async(known::<S::Command>(command)?),
            Request::Query(consistency, query) => {
                group.with_consistency(consistency).query_async(known::<S::Query>(query)?)
            }
            Request::Read => group.read_async(view),
            Request::WaitUntil(least) => {
                // A remote handle has no `wait_until`. The position is already committed, so a linearizable
                // read sees it.
                let Some(local) = &self.local else { return Ok(group.read_async(view)) };
                let local = if in_background { local.with_background_reads() } else { local.clone() };
                local.wait_until_async(move |state| Some(view(state)).filter(|view| view.position >= least))
            }
            Request::WatchQuery(consistency, query) => {
                group.with_consistency(consistency).watch_async(known::<S::Query>(query)?, &View::default())
            }
            Request::SlowWatch(seen) => group.watch_async(known::<S::Query>(Query::SlowGet)?, &seen),
            Request::Watch(seen) => group.watch_async(known::<S::Query>(Query::Get)?, &seen),
        })
    }

    fn call(&self, command: Command, timeout: Duration) -> Result<View, CallError> {
        self.group.with_timeout(timeout).call(known::<S::Command>(command)?)
    }

    fn call_async(&self, command: Command) -> Box<dyn Any + Send> {
        Box::new(known::<S::Command>(command).map(|command| self.group.call_async(command)))
    }

    fn ordered(&self) -> Arc<dyn Handle> {
        match &self.local {
            Some(local) => local_handle(local.ordered()),
            None => Arc::new(Self { group: self.group.ordered(), local: None }),
        }
    }

    fn id(&self) -> Option<GroupId> {
        self.group.group_id()
    }

    fn leadership(&self) -> Option<GroupLeadership> {
        self.local.as_ref().map(LocalGroup::leadership)
    }

    fn subscribe(&self) -> Result<Subscription, CallError> {
        let local =
            self.local.as_ref().ok_or(CallError::NoLocalReplica)?.with_consistency(Consistency::Local);
        let (start, feed) = local.subscribe(|state| Summary::of(state.as_ref()))?;
        Ok(Subscription::new(start, feed))
    }

    fn status(&self) -> Option<NodeStatus> {
        // A restarting replica reports a stale status.
        self.local.as_ref()?.status().filter(|status| !matches!(status.stopped, Some(StopReason::Requested)))
    }

    fn local_state(&self, is_complete: bool) -> Result<Contents, CallError> {
        self.group.with_consistency(Consistency::Local).read(move |state| {
            if is_complete { state.as_ref().clone() } else { Contents::of_view(view(state)) }
        })
    }
}
