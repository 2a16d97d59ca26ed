//! Starts remote clients: the plan's long-running clients, and one-shot clients that connect for a single
//! task.

use std::{sync::Arc, time::Duration};

use quorate::client::CallError;

use super::{caller::Caller, programs, spawn_remote};
use crate::{
    Random,
    disk::Unsynced,
    os::{Machine, Process, Task},
    plan::ClientRoute,
    servers::{
        Abort, Step,
        api::{self, Handle},
        history::TimeSample,
        hosts::{Host, ip},
        ledger::View,
        network::{CLIENTS, CLIENTS_BEHIND_PROXY, PROXY, run_proxy},
        shared::{ClientId, Context, Probe, ProbeKind, group_name},
    },
};

/// The machines of the remote clients.
pub(in crate::servers) struct Clients {
    context: Context,
    /// One machine for directly connected clients and one for clients behind the proxy.
    machines: [Machine; 2],
    /// The operators' machine, which never fails.
    operators: Machine,
    /// The sequence number of the latest probe.
    probes: u64,
}

/// A client process that runs a single task, with no request timeout.
pub(in crate::servers) struct OneShot {
    pub(in crate::servers) process: Process,
    pub(in crate::servers) task: Task<Result<TimeSample, CallError>>,
    pub(in crate::servers) group: usize,
}

impl OneShot {
    pub(in crate::servers) fn is_finished(&self) -> bool {
        self.task.is_finished()
    }

    /// Returns whether the task succeeded, and kills the process. The task must have finished.
    pub(in crate::servers) fn has_succeeded(self) -> bool {
        let result = self.task.join();
        self.process.kill();
        matches!(result, Some(Ok(_)))
    }

    pub(in crate::servers) fn kill(self) {
        self.process.kill();
    }
}

impl Clients {
    pub(in crate::servers) fn new(context: &Context, hosts: &[Host], operators: Machine) -> Self {
        let os = &context.os;
        let mut random = Random::new(context.plan.seed, "proxy");
        let machines = [("clients", CLIENTS), ("outside", CLIENTS_BEHIND_PROXY)]
            .map(|(name, number)| os.add_machine(name, ip(1, number)));
        if programs(&context.plan).any(|(_, program)| program.route == ClientRoute::Proxy) {
            let proxy = os.add_machine("proxy", ip(1, PROXY)).start_process("proxy");
            let refuses = random.per_mille(500);
            for (at, host) in hosts.iter().enumerate() {
                let outside = machines[1].host();
                let server = host.machine.host();
                let context = context.clone();
                if refuses {
                    os.set_refusing(outside, server, true);
                } else {
                    os.block(outside, server);
                }
                proxy.spawn("listener", move || run_proxy(&context, at));
            }
        }
        Self { context: context.clone(), machines, operators, probes: 0 }
    }

    /// Starts a one-shot client on the operators' machine, configured with `addresses`.
    pub(in crate::servers) fn start_one_shot(
        &self,
        group: usize,
        addresses: Vec<String>,
        run: impl FnOnce(&Caller) -> Result<View, CallError> + Send + 'static,
    ) -> OneShot {
        let context = self.context.clone();
        let process = self.operators.start_process("one-shot client");
        let (cluster, incarnation) = {
            let shared = context.lock();
            (shared.cluster, shared.groups[group].incarnation)
        };
        let task = process.spawn("client", move || {
            let client = api::connect(&context.plan, &addresses, cluster, Duration::MAX);
            let handle = api::remote_group(&client, group_name(group));
            let caller = one_shot_caller(context, None, group, incarnation, handle);
            run_timed(&Caller { client: Some(client), given: addresses.len(), ..caller }, run)
        });
        OneShot { process, task, group }
    }

    /// Starts a one-shot client of the main group in the process of the server on host `at`.
    pub(in crate::servers) fn start_on_server(
        &self,
        hosts: &[Host],
        at: usize,
        run: impl FnOnce(&Caller) -> Result<View, CallError> + Send + 'static,
    ) -> Step<Task<Result<TimeSample, CallError>>> {
        let running = hosts[at].running.as_ref().ok_or(Abort::Skipped("the server is not running"))?;
        let program = running.output.lock().program.clone();
        let context = self.context.clone();
        Ok(running.process.spawn("client", move || {
            let group = program.upgrade().and_then(|program| program.group(0));
            let (incarnation, handle) = group.ok_or(CallError::NoLocalReplica)?;
            run_timed(&one_shot_caller(context, Some(at), 0, incarnation, handle), run)
        }))
    }

    /// Tells all clients to send requests to these groups.
    pub(in crate::servers) fn begin_probe(&mut self, kind: ProbeKind, groups: Vec<usize>) {
        self.context.note(format!("the clients probe the groups {groups:?}: {kind:?}"));
        self.probes += 1;
        {
            let mut shared = self.context.lock();
            shared.probe = Some(Probe { number: self.probes, kind, groups });
            shared.probe_results.clear();
        }
    }

    /// Starts the remote clients. If they are already running, powers off their machines first.
    pub(in crate::servers) fn start(&self) {
        let [inside, outside] = &self.machines;
        for machine in [inside, outside].into_iter().filter(|machine| machine.is_on()) {
            machine.power_off(Unsynced::Lost);
        }
        spawn_remote(&self.context, inside, outside);
    }
}

/// Returns a caller without a request timeout or a remote client.
fn one_shot_caller(
    context: Context,
    host: Option<usize>,
    group: usize,
    incarnation: u64,
    handle: Arc<dyn Handle>,
) -> Caller {
    // Lower client numbers are reserved for the plan's clients and the workload clients.
    let id = ClientId { number: (context.plan.groups.len() + 2) * context.plan.clients.count, host };
    Caller {
        context,
        id,
        group,
        incarnation,
        handle,
        client: None,
        given: 0,
        seen: Arc::default(),
        may_have_reply: Arc::default(),
        first_command: Arc::default(),
        is_ordered: false,
        timeout: Duration::MAX,
    }
}

fn run_timed(
    caller: &Caller,
    run: impl FnOnce(&Caller) -> Result<View, CallError>,
) -> Result<TimeSample, CallError> {
    let sent = caller.context.now();
    run(caller).map(|view| TimeSample { time: view.time, sent, answered: caller.context.now() })
}
