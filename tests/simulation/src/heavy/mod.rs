//! Simulates servers with large data, slow links and one slow component. No failures are injected, so the
//! servers must stay within tight [bounds].

mod bounds;

use std::{error::Error, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate::GroupId;
use quorate_simulator::{
    Count, Random, Violation,
    commands::{Blob, Command},
    context::{
        Abort, Context, Step, execute_counted, group_name, local,
        names::{self, ip},
        require,
    },
    history::check_rules,
    ledger::load::Delays,
    os::{self, Link, Machine, Process, Task},
    plan::{Action, ClientRoute, Fault, Load, SlowPart, Target},
    servers::{
        api::{self, Bootstrap, DIRECTORY, ServerOptions},
        handle::{Handle, Request, remote_group},
        network::CLIENTS,
        observer::Observer,
    },
};

use self::bounds::Bounds;
use crate::application::start_server;

/// The interval at which servers publish their status and the bounds are checked.
const INTERVAL: Duration = Duration::from_millis(100);

/// The socket buffer size, which matches what Linux gives a busy connection.
const SOCKET_BYTES: usize = 4 << 20;

/// A machine, and the status that its server last published.
struct Host {
    machine: Machine,
    process: Option<Process>,
    start_at: Duration,
    /// If set, the server must stop and then stay down for this long.
    downtime: Option<Duration>,
    has_stopped: bool,
    is_ready: bool,
    /// When the server last became healthy, meaning that none of its groups has a critical condition.
    healthy_since: Option<Duration>,
}

/// State shared by all threads. `hosts` is never locked while a thread blocks.
#[derive(Clone)]
struct Cluster {
    context: Context,
    load: Load,
    hosts: Arc<Mutex<Vec<Host>>>,
}

/// Executes the plan.
pub(crate) fn run(context: &Context, load: Load) -> Step {
    let plan = &context.plan;
    let cluster = Cluster::new(context, load);
    let mut bounds = Bounds::new(&cluster);
    cluster.await_health(&mut bounds, &[])?;
    let begin = context.now();
    let clients = cluster.start_clients(begin + plan.fault_phase);
    for (number, planned) in plan.actions.iter().enumerate() {
        while context.now() < begin + planned.at {
            cluster.tick(&mut bounds)?;
        }
        execute_counted(context, number, planned, || cluster.restart(&planned.action, number))?;
    }
    cluster.await_health(&mut bounds, &clients)
}

impl Cluster {
    fn new(context: &Context, load: Load) -> Self {
        let plan = &context.plan;
        let count = usize::try_from(plan.voters).unwrap_or_default();
        let link = Link {
            min_latency: plan.network.delay_min,
            max_latency: plan.network.delay_max,
            bytes_per_second: plan.network.bandwidth.unwrap_or(Link::default().bytes_per_second),
            buffer_bytes: SOCKET_BYTES,
            ..Link::default()
        };
        let mut hosts = Vec::new();
        for number in 1..=count {
            for other in 1..=count {
                context.os.set_link(ip(0, number), ip(0, other), link);
            }
            let machine = context.os.add_machine(&format!("m{number}"), ip(0, number));
            machine.set_cpus(plan.processors);
            machine.set_sync_time(plan.disks.sync_min, plan.disks.sync_max);
            hosts.push(Host {
                machine,
                process: None,
                start_at: Duration::ZERO,
                downtime: None,
                has_stopped: false,
                is_ready: false,
                healthy_since: None,
            });
        }
        let slow = &hosts[count - 1].machine;
        match load.slow_part {
            SlowPart::Read => slow.set_read_time(load.slow_time),
            SlowPart::Sync => slow.set_sync_time(load.slow_time / 2, load.slow_time),
            SlowPart::Stall => {
                let host = slow.host();
                os::spawn("stall", move || {
                    for time in [load.slow_time, Duration::from_millis(5)] {
                        os::sleep(Duration::from_secs(5));
                        local::<Delays>().borrow_mut().apply.insert(host, time);
                    }
                });
            }
            SlowPart::Apply => {
                local::<Delays>().borrow_mut().apply.insert(slow.host(), load.slow_time);
            }
            SlowPart::Restore => {
                local::<Delays>().borrow_mut().restore.insert(slow.host(), load.slow_time);
            }
        }
        Self { context: context.clone(), load, hosts: Arc::new(Mutex::new(hosts)) }
    }

    fn addresses(&self) -> Vec<String> {
        self.hosts.lock().iter().map(|host| format!("{}:7000", host.machine.host())).collect()
    }

    /// Runs until `clients` have received all their replies and all servers have caught up.
    fn await_health(&self, bounds: &mut Bounds, clients: &[Task<()>]) -> Step {
        let plan = &self.context.plan;
        let deadline = self.context.now() + plan.fault_phase + plan.liveness_phase;
        loop {
            self.tick(bounds)?;
            let unhealthy = self.hosts.lock().iter().position(|host| host.healthy_since.is_none());
            let problem = match unhealthy {
                Some(at) => format!("{} has not caught up", names::server(at)),
                None if clients.iter().all(Task::is_finished) => return Ok(()),
                None => "a client is making no progress".to_owned(),
            };
            if self.context.now() > deadline {
                return Err(self.context.violate(0, Violation::RECOVERY, problem));
            }
        }
    }

    /// Starts the servers that are due, lets some time pass, and checks the bounds.
    fn tick(&self, bounds: &mut Bounds) -> Step {
        let context = &self.context;
        for (at, host) in self.hosts.lock().iter_mut().enumerate() {
            if host.has_stopped {
                host.has_stopped = false;
                if let Some(process) = host.process.take() {
                    process.kill();
                    context.on_exit(at);
                    host.start_at = context.now() + host.downtime.take().unwrap_or_default();
                }
            }
            if host.process.is_none() && context.now() >= host.start_at {
                let process = host.machine.start_process(&format!("server on {}", names::server(at)));
                Observer::attach(context, &process, at);
                let cluster = self.clone();
                process.spawn("main", move || {
                    if let Err(error) = cluster.serve(at)
                        && Process::current().is_alive()
                    {
                        let message = format!("{}: {error}", names::server(at));
                        cluster.context.violate(0, "no unexpected server exits", message);
                    }
                });
                host.process = Some(process);
            }
        }
        os::sleep(INTERVAL);
        context.report(0, bounds.check());
        if context.lock().violation.is_some() { Err(Abort::Violated) } else { Ok(()) }
    }

    fn restart(&self, action: &Action, number: usize) -> Step {
        let Action::Fault { target, fault: Fault::Stop, lasts } = *action else {
            return Err(Abort::Skipped("only orderly restarts happen under a heavy load"));
        };
        let mut hosts = self.hosts.lock();
        let is_complete = hosts.iter().all(|host| host.process.is_some() && host.downtime.is_none());
        require(is_complete, "another server is down")?;
        let (leader, _) = self.context.lock().checker.leader(GroupId::MAIN).unwrap_or_default();
        let position = match target {
            Target::Machine(machine) => usize::try_from(machine.saturating_sub(1)).unwrap_or_default(),
            Target::Leader => leader,
            Target::Follower => leader + 1 + number % 2,
        };
        let at = position % hosts.len();
        hosts[at].downtime = Some(lasts);
        Ok(())
    }

    /// Runs the server on a machine until it must stop.
    fn serve(&self, at: usize) -> Result<(), Box<dyn Error>> {
        let context = &self.context;
        let options = ServerOptions {
            address: self.addresses().swap_remove(at),
            bootstrap: Bootstrap::Create(self.addresses()),
            takes_over: false,
            is_learner: false,
            is_latest: true,
            has_later_state: false,
        };
        let server: Arc<_> = start_server(context, (at, DIRECTORY), &options)?.into();
        let mut starts = Vec::new();
        for group in 1..=context.plan.groups.len() {
            let server: Arc<dyn api::AnyServer> = Arc::clone(&server);
            let context = context.clone();
            starts.push(os::spawn("start", move || {
                loop {
                    if let Ok(id) = server.start_group(group, &[]).map(|handle| handle.id()) {
                        context.lock().groups[group].id = id;
                        return;
                    }
                    os::sleep(INTERVAL);
                }
            }));
        }
        if at == 0 && context.plan.client_programs.iter().any(|it| it.route == ClientRoute::Local) {
            let cluster = self.clone();
            let handle = server.main_group();
            os::spawn("client", move || cluster.send_commands(0, &*handle, cluster.context.plan.fault_phase));
        }
        loop {
            let status = server.server_status();
            let has_started = starts.iter().all(Task::is_finished);
            let is_healthy = has_started && bounds::is_healthy(&status);
            let mut hosts = self.hosts.lock();
            let host = &mut hosts[at];
            let must_stop = has_started && host.downtime.is_some();
            host.is_ready = !must_stop && status.readiness_failures().next().is_none();
            if !is_healthy || must_stop {
                host.healthy_since = None;
            } else if host.healthy_since.is_none() {
                host.healthy_since = Some(context.now());
            }
            drop(hosts);
            if must_stop {
                break;
            }
            os::sleep(INTERVAL);
        }
        let stopped = server.stop();
        self.hosts.lock()[at].has_stopped = true;
        // `stop` does not wait indefinitely for a blocked state machine.
        let may_hang = matches!(self.load.slow_part, SlowPart::Restore | SlowPart::Stall);
        if may_hang && matches!(stopped, Err(quorate::node::StopReason::Hung(_))) {
            Ok(())
        } else {
            Ok(stopped?)
        }
    }

    fn start_clients(&self, end: Duration) -> Vec<Task<()>> {
        let process = self.context.os.add_machine("clients", ip(1, CLIENTS)).start_process("clients");
        let start = |number: usize| {
            let cluster = self.clone();
            process.spawn("client", move || {
                let plan = &cluster.context.plan;
                let group = number % (plan.groups.len() + 1);
                let client = api::connect(plan, &cluster.addresses(), None, plan.clients.timeout);
                cluster.send_commands(group, &*remote_group(&client, group_name(group)), end);
            })
        };
        (0..self.context.plan.clients.count).map(start).collect()
    }

    /// Sends commands sequentially until `end`, and checks the replies.
    fn send_commands(&self, group: usize, handle: &dyn Handle, end: Duration) {
        let context = &self.context;
        let plan = &context.plan;
        while context.now() < end && context.lock().requests < plan.clients.requests {
            let number = context.next_number();
            let mut random = Random::new(plan.seed ^ number, "command");
            let shift = if random.per_mille(200) { random.below(12) } else { 0 };
            let value = Blob::new(self.load.command_bytes >> shift);
            let command = match number.checked_rem(self.load.keys) {
                Some(key) => Command::Put(number, key, value),
                None => Command::Padded(number, value),
            };
            let least = context.lock().groups[group].history.latest + 1;
            let leader = bounds::fast_leader(self, group);
            let begin = context.now();
            // The call fails only if this client's own server stops.
            let Ok(view) = handle.send(Request::Call(command), Duration::MAX) else { return };
            if !Process::current().is_alive() {
                return;
            }
            let took = context.now() - begin;
            context.count(Count::Commands);
            let checked = context.lock().groups[group].history.on_linearizable(&view, least);
            context.report(group, check_rules(&view).and(checked));
            if leader.is_some() && leader == bounds::fast_leader(self, group) {
                context.count(Count::CommandsTimed);
                context.report(group, bounds::check_latency(self, took));
            }
            os::sleep(random.duration(Duration::ZERO, 2 * plan.clients.pause).saturating_sub(took));
        }
    }
}
