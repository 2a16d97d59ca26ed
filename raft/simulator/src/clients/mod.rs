//! Simulated clients, which run in their own processes or inside server processes.

mod caller;
mod errors;
mod hostile;
mod one_shot;
mod order;
mod user_request;
mod waiting;
pub(super) mod watch_loop;
mod workload;

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use quorate::{Consistency, client::CallError};

use self::{caller::Step, user_request::Pipelines};
use super::{
    api::{self, RemoteClient, Request},
    ledger::{Query, View},
    network::proxy_address,
    program::Program,
    shared::{ClientId, Context, Probe, ProbeKind, Shared, group_name, name_of},
};
use crate::{
    Random,
    os::{self, Machine},
    plan::{ClientBehavior, ClientProgram, ClientRoute, Plan},
};

pub(super) use self::{
    caller::{Caller, Outstanding},
    one_shot::{Clients, OneShot},
    workload::{finish_tasks, spawn_leader_worker},
};

/// The steps of a [`ProbeKind::Requests`] probe. Most random steps are also drawn from this list.
const STEPS: [Step; 8] = [
    Step::Query(Consistency::Local),
    Step::Query(Consistency::Sequential),
    Step::Query(Consistency::Linearizable),
    Step::Query(Consistency::Lease),
    Step::Call,
    Step::Read,
    Step::WaitUntil,
    Step::Watch,
];

/// The interval at which a waiting client checks for a new probe.
const POLL: Duration = Duration::from_millis(100);

/// The read timeout of a [polling](ClientBehavior::Polling) client, and the interval between its reads.
const HEALTH_CHECK: Duration = Duration::from_millis(100);

/// The number of commands in a burst. It exceeds a client's in-flight limit.
pub(super) const BURST: usize = 1_100;

/// Returns the client number and program of each client in a plan.
pub(super) fn programs(plan: &Plan) -> impl Iterator<Item = (usize, ClientProgram)> {
    let groups = if super::workload::exists() { 1 + plan.groups.len() } else { 1 };
    (0..groups * plan.clients.count)
        .map(|number| (number, plan.client_programs.get(number).copied().unwrap_or_default()))
}

/// Starts the remote clients. Those that need the proxy run on the machine `outside`.
pub(super) fn spawn_remote(context: &Context, inside: &Machine, outside: &Machine) {
    if context.plan.watch_loop {
        let client = Client::auxiliary(context, None, None);
        inside.start_process("watch loop").spawn("client", move || watch_loop::run(client));
    }
    if context.plan.secrets {
        let context = context.clone();
        inside.start_process("hostile client").spawn("client", move || hostile::run(&context));
    }
    for (number, program) in
        programs(&context.plan).filter(|(_, program)| program.route != ClientRoute::Local)
    {
        let machine = if program.route == ClientRoute::Proxy { outside } else { inside };
        let client = Client::new(context, ClientId { number, host: None }, program, None);
        machine.start_process(&format!("client {number}")).spawn("client", move || client.run());
    }
}

/// Starts the local clients in the process of a server.
pub(super) fn spawn_local(context: &Context, host: usize, server: &Arc<Program>) {
    for (number, program) in
        programs(&context.plan).filter(|(_, program)| program.route == ClientRoute::Local)
    {
        let client =
            Client::new(context, ClientId { number, host: Some(host) }, program, Some(Arc::clone(server)));
        os::spawn("client", move || client.run());
    }
}

/// Periodically sends a local read with a short timeout through the client's most recently used handle.
fn check_health(context: &Context, latest: &Mutex<Option<Caller>>) {
    loop {
        os::sleep(HEALTH_CHECK);
        let is_idle = {
            let shared = context.lock();
            shared.is_idle && shared.probe.as_ref().is_none_or(|probe| probe.kind != ProbeKind::Requests)
        };
        let caller = latest.lock().clone();
        if let Some(caller) = caller
            && !is_idle
        {
            let caller = Caller { timeout: HEALTH_CHECK, ..caller };
            if caller.send(Request::Query(Consistency::Local, Query::Get)).is_ok() {
                os::sleep(HEALTH_CHECK);
            }
        }
    }
}

struct Client {
    context: Context,
    id: ClientId,
    program: ClientProgram,
    /// The group whose user workload this client runs, if any.
    own_group: Option<usize>,
    random: Random,
    /// The server in whose process a local client runs.
    server: Option<Arc<Program>>,
    connection: Option<Connection>,
    callers: BTreeMap<usize, Caller>,
    /// The most recently used caller.
    latest: Arc<Mutex<Option<Caller>>>,
    /// Calls whose replies the client never collects.
    uncollected: Vec<Box<dyn Any + Send>>,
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
    fn new(context: &Context, id: ClientId, program: ClientProgram, server: Option<Arc<Program>>) -> Self {
        let random = Random::new(context.plan.seed, &format!("{id:?} at {:?}", context.now()));

        Self {
            context: context.clone(),
            id,
            program,
            own_group: workload::group_of(&context.plan, id.number),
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
    fn auxiliary(context: &Context, host: Option<usize>, server: Option<Arc<Program>>) -> Self {
        // Lower client numbers are reserved for the plan's clients and one-shot clients.
        let first_number = (context.plan.groups.len() + 2) * context.plan.clients.count + 1;
        let id = ClientId { number: first_number + host.unwrap_or(0), host };
        Self {
            own_group: None,
            answers_probes: false,
            ..Self::new(context, id, ClientProgram::default(), server)
        }
    }

    fn run(mut self) {
        if self.program.behavior == ClientBehavior::Polling && self.server.is_none() {
            let context = self.context.clone();
            let latest = Arc::clone(&self.latest);
            os::spawn("health check", move || check_health(&context, &latest));
        }
        if let Some(group) = self.own_group {
            return workload::run_tasks(self, group);
        }
        let requests_max = self.context.plan.clients.requests;
        loop {
            self.wait_for_turn(|shared| shared.requests < requests_max);
            self.take_step();
            self.pause();
        }
    }

    /// Waits until the next request is due and both the main thread and `may_send` allow it. Runs any new
    /// probe while waiting.
    fn wait_for_turn(&mut self, may_send: impl Fn(&Shared) -> bool) {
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
    fn is_suspended(&self) -> bool {
        let shared = self.context.lock();
        shared.is_idle || shared.probe.is_some()
    }

    /// Runs the current probe unless this client has already started it. Returns whether the probe was run.
    fn answer_probe(&mut self) -> bool {
        let Some(probe) = self.context.lock().probe.clone() else { return false };
        if !self.answers_probes || probe.number == self.last_probe {
            return false;
        }
        self.last_probe = probe.number;
        self.run_probe(&probe);
        true
    }

    /// Schedules the next request after a random pause, unless a pause is already in progress.
    fn pause(&mut self) {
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

    fn draw_step(&mut self) -> Step {
        match self.random.below(20) {
            0 => Step::CallV2,
            1..=3 => Step::Call,
            4..=6 => Step::ReadOwnWrite,
            kind @ 7..=8 => Step::Pipeline { is_ordered: kind == 8, seed: self.random.number() },
            _ => STEPS[self.random.index(STEPS.len())],
        }
    }

    fn take_step(&mut self) {
        if self.program.behavior == ClientBehavior::Brief {
            self.disconnect();
        }
        let group = self.random.index(self.context.plan.groups.len() + 1);
        let step = self.draw_step();
        let Some(mut caller) = self.caller(group) else { return };
        match self.program.behavior {
            ClientBehavior::Shared => {
                let mut spawn = || {
                    let caller = caller.clone();
                    let step = self.draw_step();
                    os::spawn("client", move || drop(caller.execute(step)))
                };
                for thread in [spawn(), spawn(), spawn()] {
                    thread.join();
                }
            }
            ClientBehavior::Forgetful if self.random.per_mille(500) => {
                let count = if self.random.per_mille(5) { BURST } else { 1 + self.random.index(4) };
                self.context.lock().abandoned_commands += u32::try_from(count).unwrap_or_default();
                let calls: Vec<_> = (0..count).map(|_| caller.call_async()).collect();
                if self.random.per_mille(700) {
                    self.uncollected.extend(calls);
                }
            }
            behavior => {
                if behavior == ClientBehavior::Impatient && self.random.per_mille(700) {
                    caller.timeout = Duration::from_millis(1 << self.random.below(9));
                }
                drop(caller.execute(step));
            }
        }
    }

    /// Retries each probe request until it succeeds or the main thread ends the probe.
    fn run_probe(&mut self, probe: &Probe) {
        type Check = Box<dyn Fn(&Caller) -> Result<View, CallError>>;
        let of_step = |step: Step| {
            (format!("{step:?}"), Box::new(move |caller: &Caller| caller.execute(step)) as Check)
        };
        let checks: Vec<(String, Check)> = match probe.kind {
            ProbeKind::Connect(host) => {
                if self.program.route == ClientRoute::OneAddress {
                    self.connect(Some(host));
                }
                vec![of_step(Step::Call)]
            }
            ProbeKind::AddressesAnnounced => Vec::new(),
            ProbeKind::Call => vec![of_step(Step::Call)],
            ProbeKind::Requests => STEPS.map(of_step).into(),
            ProbeKind::Lease | ProbeKind::Notification if self.id.number > 0 => Vec::new(),
            ProbeKind::Lease => vec![("a lease".to_owned(), Box::new(Caller::check_lease))],
            ProbeKind::Notification => vec![("a watch".to_owned(), Box::new(Caller::check_notification))],
        };
        let own = self.own_group;
        for group in probe.groups.iter().filter(|group| own.is_none_or(|own| own == **group)) {
            for (name, check) in &checks {
                let mut waits_for = format!("{name} in {}", name_of(*group));
                while self.publish(probe, Some(waits_for)) {
                    let error = match self.caller(*group).map(|caller| check(&caller)) {
                        Some(Ok(view)) if !view.is_foreign => break,
                        Some(Err(error)) => error.to_string(),
                        _ => "no handle for the group".to_owned(),
                    };
                    waits_for = format!("{name} in {} ({error})", name_of(*group));
                    os::sleep(POLL);
                }
            }
        }
        self.learn_addresses(probe.kind == ProbeKind::AddressesAnnounced);
        self.publish(probe, None);
    }

    /// Tells the main thread what the client is waiting for. Returns false if the probe is over.
    fn publish(&self, probe: &Probe, waits_for: Option<String>) -> bool {
        let mut shared = self.context.lock();
        let is_current = shared.probe.as_ref().is_some_and(|current| current.number == probe.number);
        if is_current {
            shared.probe_results.insert(self.id, waits_for);
        }
        is_current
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
    fn caller(&mut self, group: usize) -> Option<Caller> {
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
                None => api::remote_group(client.as_ref()?, group_name(group)),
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
        let shared = self.context.lock();
        let servers = shared.addresses.clone().into_iter();
        if self.program.route != ClientRoute::Proxy {
            return servers.collect();
        }
        servers
            .filter(|(host, _)| shared.blocked != Some(*host))
            .map(|(host, _)| (host, proxy_address(host)))
            .collect()
    }

    fn disconnect(&mut self) {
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
