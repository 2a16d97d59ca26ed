//! Starts remote clients: the plan's long-running clients, and one-shot clients that connect for a single
//! task.

use std::{sync::Arc, time::Duration};

use quorate::client::CallError;

use super::{
    caller::{Caller, ClientId},
    probes::{Probe, ProbeKind, Probes},
};
use crate::{
    commands::View,
    context::{Abort, Context, Step, group_name, local, names::ip},
    disk::Unsynced,
    history::TimeSample,
    os::{Machine, Process, Task},
    plan::ClientProgram,
    servers::{
        api,
        handle::{Handle, remote_group},
        hosts::Host,
        network::{CLIENTS, CLIENTS_BEHIND_PROXY},
    },
};

/// The long-running clients of a simulation.
pub struct Roster {
    /// The program of each client that answers probes, by its number.
    pub programs: Vec<ClientProgram>,
    /// Starts the remote clients, on the machine that connects directly or on the one behind the proxy.
    pub spawn: fn(&Context, inside: &Machine, outside: &Machine),
}

/// The machines of the remote clients.
pub struct Clients {
    context: Context,
    pub roster: Roster,
    /// The machine of the clients that connect directly.
    inside: Machine,
    /// The machine of the clients behind the proxy.
    pub outside: Machine,
    /// The operators' machine, which never fails.
    operators: Machine,
    /// The sequence number of the latest probe.
    probes: u64,
}

/// A client process that runs a single task, with no request timeout.
pub struct OneShot {
    pub process: Process,
    pub task: Task<Result<TimeSample, CallError>>,
    pub group: usize,
}

impl OneShot {
    pub fn is_finished(&self) -> bool {
        self.task.is_finished()
    }

    /// Returns whether the task succeeded, and kills the process. The task must have finished.
    pub fn has_succeeded(self) -> bool {
        let result = self.task.join();
        self.process.kill();
        matches!(result, Some(Ok(_)))
    }

    pub fn kill(self) {
        self.process.kill();
    }
}

impl Clients {
    pub(crate) fn new(context: &Context, operators: Machine, roster: Roster) -> Self {
        let inside = context.os.add_machine("clients", ip(1, CLIENTS));
        let outside = context.os.add_machine("outside", ip(1, CLIENTS_BEHIND_PROXY));
        Self { context: context.clone(), roster, inside, outside, operators, probes: 0 }
    }

    /// Starts a one-shot client on the operators' machine, configured with `addresses`.
    pub fn start_one_shot(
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
            let handle = remote_group(&client, group_name(group));
            let caller = one_shot_caller(context, None, group, incarnation, handle);
            run_timed(&Caller { client: Some(client), given: addresses.len(), ..caller }, run)
        });
        OneShot { process, task, group }
    }

    /// Starts a one-shot client of the main group in the process of the server on host `at`.
    pub fn start_on_server(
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
    pub(crate) fn begin_probe(&mut self, kind: ProbeKind, groups: Vec<usize>) {
        self.context.note(format!("the clients probe the groups {groups:?}: {kind:?}"));
        self.probes += 1;
        let probes = local::<Probes>();
        probes.borrow_mut().current = Some(Probe { number: self.probes, kind, groups });
        probes.borrow_mut().results.clear();
    }

    /// Starts the remote clients. If they are already running, powers off their machines first.
    pub fn start(&self) {
        let Self { inside, outside, .. } = self;
        for machine in [inside, outside].into_iter().filter(|machine| machine.is_on()) {
            machine.power_off(Unsynced::Lost);
        }
        (self.roster.spawn)(&self.context, inside, outside);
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
