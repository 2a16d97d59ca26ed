//! Simulated clients, which run in their own processes or inside server processes.
//!
//! | file | |
//! |---|---|
//! | `tasks` | **runs the user's client code** and leader-only code |
//! | `thread`, `user_request`, `waiting`, `describe` | send that code's requests, wait for them, and describe them |
//! | `caller`, `errors` | send one request, and check its reply or error |
//! | `probes` | the requests with which the main thread checks for progress |
//! | `machines` | the clients' machines, and clients that connect for a single task |
//! | `hostile` | a client that sends forbidden requests |

pub mod caller;
mod describe;
mod errors;
pub mod hostile;
pub mod machines;
pub mod probes;
pub(crate) mod tasks;
mod thread;
mod user_request;
pub mod waiting;

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;

use self::{
    caller::{Caller, ClientId},
    probes::Probes,
    user_request::Pipelines,
};
use crate::{
    Random,
    context::{Context, Shared, group_name, local},
    os,
    plan::{ClientBehavior, ClientProgram, ClientRoute},
    servers::{
        api,
        handle::{RemoteClient, remote_group},
        network::proxy_address,
        program::Program,
    },
};

/// The interval at which a waiting client checks for a new probe.
pub const POLL: Duration = Duration::from_millis(100);

/// One simulated client. It keeps a connection and a handle for each group, and paces its requests.
pub struct Client {
    pub context: Context,
    id: ClientId,
    pub program: ClientProgram,
    /// The group whose user workload this client runs, if any.
    own_group: Option<usize>,
    pub random: Random,
    /// The server in whose process a local client runs.
    server: Option<Arc<Program>>,
    connection: Option<Connection>,
    callers: BTreeMap<usize, Caller>,
    /// The most recently used caller.
    pub latest: Arc<Mutex<Option<Caller>>>,
    /// Calls whose replies the client never collects.
    pub uncollected: Vec<Box<dyn Any + Send>>,
    pipelines: Pipelines,
    /// The earliest time of the next request.
    next_step: Duration,
    /// The sequence number of the last probe that the client started.
    last_probe: u64,
    answers_probes: bool,
}

/// One instance of a remote client.
struct Connection {
    client: RemoteClient,
    since: Duration,
    /// The addresses that the client was configured with.
    given: Vec<String>,
    /// Additional addresses that the client must have learned from the servers.
    learned: BTreeSet<String>,
}

impl Client {
    pub fn new(
        context: &Context,
        id: ClientId,
        program: ClientProgram,
        server: Option<Arc<Program>>,
    ) -> Self {
        let random = Random::new(context.plan.seed, &format!("{id:?} at {:?}", context.now()));

        Self {
            context: context.clone(),
            id,
            program,
            own_group: None,
            random,
            server,
            connection: None,
            callers: BTreeMap::new(),
            latest: Arc::default(),
            uncollected: Vec::new(),
            pipelines: Pipelines::default(),
            next_step: Duration::ZERO,
            last_probe: 0,
            answers_probes: true,
        }
    }

    /// Creates an extra client that is not part of the plan. Probes do not wait for it.
    pub fn auxiliary(context: &Context, host: Option<usize>, server: Option<Arc<Program>>) -> Self {
        // Lower client numbers are reserved for the plan's clients and one-shot clients.
        let first_number = (context.plan.groups.len() + 2) * context.plan.clients.count + 1;
        let id = ClientId { number: first_number + host.unwrap_or(0), host };
        Self { answers_probes: false, ..Self::new(context, id, ClientProgram::default(), server) }
    }

    /// Waits until the next request is due and both the main thread and `may_send` allow it. Runs any new
    /// probe while waiting.
    pub fn wait_for_turn(&mut self, may_send: impl Fn(&Shared) -> bool) {
        loop {
            if self.is_suspended() {
                self.pipelines.suspend_watches();
            }
            if self.answer_probe() {
                continue;
            }
            let rest = self.next_step.saturating_sub(self.context.now());
            if rest.is_zero() && !self.is_suspended() && may_send(&self.context.lock()) {
                return;
            }
            os::sleep(if rest.is_zero() { POLL } else { rest.min(POLL) });
        }
    }

    /// Returns whether the main thread currently allows only probe requests.
    pub fn is_suspended(&self) -> bool {
        self.context.lock().is_idle || local::<Probes>().borrow().current.is_some()
    }

    /// Schedules the next request after a random pause, unless a pause is already in progress.
    pub fn pause(&mut self) {
        let now = self.context.now();
        if self.next_step <= now {
            self.next_step = now + self.draw_pause().max(Duration::from_micros(1));
        }
    }

    fn draw_pause(&mut self) -> Duration {
        let pause = self.context.plan.clients.pause;
        match self.program.behavior {
            ClientBehavior::Idle => self.random.duration(Duration::from_secs(3), Duration::from_secs(40)),
            _ if self.own_group.is_some() && self.random.per_mille(800) => {
                self.random.duration(Duration::ZERO, pause / 10)
            }
            _ if self.server.is_some() => self.random.duration(Duration::ZERO, 3 * pause),
            _ => self.random.duration(Duration::ZERO, pause),
        }
    }

    /// After a probe, records that the client is expected to know all server addresses. This applies only if
    /// the servers have not changed since the client connected, or if they announced the change.
    fn learn_addresses(&mut self, were_announced: bool) {
        let shared = self.context.lock();
        if let Some(connection) = &mut self.connection
            && self.program.route != ClientRoute::Proxy
            && (were_announced || shared.settled_since.is_some_and(|since| since <= connection.since))
        {
            connection.learned.extend(shared.addresses.values().cloned());
        }
    }

    /// Returns a group's handle. A removed group's handle stays in use until a new group takes its name.
    pub fn caller(&mut self, group: usize) -> Option<Caller> {
        if self.server.is_none() && !self.can_find_cluster() {
            self.connect(None);
        }
        let (is_wanted, incarnation, latest_id) = {
            let shared = self.context.lock();
            let state = &shared.groups[group];
            (state.is_wanted, state.incarnation, state.id)
        };
        let is_lost = |caller: &Caller| match caller.handle.id().zip(latest_id) {
            // A partitioned server may have served a local read from a removed group.
            Some((id, latest)) => id < latest && caller.may_have_reply.get().is_some(),
            None => false,
        };
        let is_outdated = |caller: &Caller| caller.incarnation != incarnation || is_lost(caller);
        if is_wanted && self.callers.get(&group).is_none_or(is_outdated) {
            let client = self.connection.as_ref().map(|connection| connection.client.clone());
            let handle = match &self.server {
                Some(server) => server.group(group).filter(|(started, _)| *started == incarnation)?.1,
                None => remote_group(client.as_ref()?, group_name(group)),
            };

            let given = self.connection.as_ref().map_or(0, |connection| connection.given.len());
            let caller = Caller {
                context: self.context.clone(),
                id: self.id,
                group,
                incarnation,
                handle,
                client,
                given,
                seen: Arc::default(),
                may_have_reply: Arc::default(),
                first_command: Arc::default(),
                is_ordered: false,
                timeout: self.context.plan.clients.timeout,
            };
            self.callers.insert(group, caller);
        }
        let caller = self.callers.get(&group).cloned();
        let _earlier = std::mem::replace(&mut *self.latest.lock(), caller.clone());
        caller
    }

    /// Returns whether the remote client is guaranteed to find the cluster without being recreated.
    fn can_find_cluster(&mut self) -> bool {
        let Some(mut connection) = self.connection.take() else { return false };
        let cluster = connection.client.cluster_id();
        let servers = self.servers();
        let shared = self.context.lock();
        let is_ours = cluster.is_none() || cluster == shared.cluster;
        let addresses: Vec<_> = servers.into_iter().map(|(_, address)| address).collect();
        // The client may forget a removed server.
        connection.learned.retain(|address| addresses.contains(address));
        let knows_one = !connection.learned.is_empty()
            || addresses.iter().any(|address| connection.given.contains(address));
        self.connection = Some(connection);
        is_ours && knows_one
    }

    /// Returns the hosts that this client may be configured with, and their addresses. A client behind the
    /// proxy cannot discover other servers, so its list excludes any host whose state machine is blocked.
    fn servers(&self) -> Vec<(usize, String)> {
        let servers = self.context.lock().addresses.clone().into_iter();
        if self.program.route != ClientRoute::Proxy {
            return servers.collect();
        }
        let blocked = local::<Probes>().borrow().blocked_host;
        servers
            .filter(|(host, _)| blocked != Some(*host))
            .map(|(host, _)| (host, proxy_address(host)))
            .collect()
    }

    pub fn disconnect(&mut self) {
        self.uncollected.clear();
        self.callers.clear();
        let _earlier = self.latest.lock().take();
        self.connection = None;
    }

    /// Recreates the remote client. Its address list starts with host `first` if given, otherwise with a
    /// random host.
    fn connect(&mut self, first: Option<usize>) {
        self.disconnect();
        let mut servers = self.servers();
        let cluster = self.context.lock().cluster;
        let first = servers.iter().position(|(host, _)| Some(*host) == first);
        let first = first.unwrap_or_else(|| self.random.index(servers.len()));
        servers.rotate_left(first);
        let route = self.program.route;
        if route == ClientRoute::OneAddress || (route == ClientRoute::Proxy && self.random.per_mille(500)) {
            servers.truncate(1);
        }
        let addresses: Vec<_> = servers.into_iter().map(|(_, address)| address).collect();
        let pins_cluster = cluster.is_some() && (self.own_group.is_some() || self.random.per_mille(500));
        let cluster = if pins_cluster { cluster } else { None };
        let client = api::connect(&self.context.plan, &addresses, cluster, self.context.plan.clients.timeout);
        self.connection = Some(Connection {
            client,
            since: self.context.now(),
            given: addresses,
            learned: BTreeSet::new(),
        });
    }
}
