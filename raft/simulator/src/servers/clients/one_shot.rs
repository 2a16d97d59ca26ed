//! Programs that connect to the cluster for one task, and wait for it without a timeout.

use std::{sync::Arc, time::Duration};

use quorate::typed::CallError;

use super::caller::Caller;
use crate::{
    os::{Process, Task},
    servers::{
        ServerCluster, Step, api,
        history::TimeSample,
        ledger::View,
        liveness::PROGRESS,
        shared::{ClientId, group_name},
    },
};

/// Such a program while it runs.
pub(in crate::servers) struct OneShot {
    pub(in crate::servers) process: Process,
    task: Task<Result<TimeSample, CallError>>,
    group: usize,
}

impl OneShot {
    pub(in crate::servers) fn is_finished(&self) -> bool {
        self.task.is_finished()
    }

    /// Returns whether the program, which must have finished, has got its reply.
    pub(in crate::servers) fn has_succeeded(self) -> bool {
        let result = self.task.join();
        self.process.kill();
        matches!(result, Some(Ok(_)))
    }

    pub(in crate::servers) fn kill(self) {
        self.process.kill();
    }
}

impl ServerCluster {
    /// Starts a program on the operators' machine, with a client that has these addresses.
    pub(in crate::servers) fn start_one_shot(
        &self,
        group: usize,
        addresses: Vec<String>,
        run: impl FnOnce(&Caller) -> Result<View, CallError> + Send + 'static,
    ) -> OneShot {
        let (context, process) =
            (self.context.clone(), self.operators.machine.start_process("one-shot client"));
        let (cluster, incarnation) = {
            let shared = context.lock();
            (shared.cluster, shared.groups[group].incarnation)
        };
        // The lower numbers belong to the clients of the plan and of the workloads.
        let id =
            ClientId { number: (context.plan.groups.len() + 2) * context.plan.clients.count, host: None };
        let task = process.spawn("client", move || {
            let (timeout, given, sent) = (Duration::MAX, addresses.len(), context.now());
            let client = api::connect(&context.plan, &addresses, cluster, timeout);
            let (handle, client) = (api::remote_group(&client, group_name(group)), Some(client));
            let caller = Caller {
                context,
                id,
                group,
                incarnation,
                handle,
                client,
                given,
                seen: Arc::default(),
                has_reply: Arc::default(),
                timeout,
            };
            run(&caller).map(|view| TimeSample { time: view.time, sent, answered: caller.context.now() })
        });
        OneShot { process, task, group }
    }

    /// Waits for the end of such a program. It is a violation if it fails.
    pub(in crate::servers) fn await_one_shot(&mut self, program: OneShot, what: &str) -> Step<TimeSample> {
        let OneShot { process, task, group } = program;
        self.expect(|_| (!task.is_finished()).then(|| format!("{what} has not ended")))?;
        let result = task.join().unwrap_or(Err(CallError::TimedOut));
        process.kill();
        result.map_err(|error| self.violate(group, PROGRESS, format!("{what} has failed: {error}")))
    }

    /// Runs such a program with the addresses of all servers.
    pub(in crate::servers) fn run_one_shot(
        &mut self,
        group: usize,
        what: &str,
        run: impl FnOnce(&Caller) -> Result<View, CallError> + Send + 'static,
    ) -> Step<TimeSample> {
        let mut addresses = self.contact_addresses();
        // The leader comes first, so that no other server has to forward the request.
        let leader = self.leader_of(group).map(|at| self.hosts[at].address());
        addresses.sort_by_key(|address| Some(address) != leader.as_ref());
        let program = self.start_one_shot(group, addresses, run);
        self.await_one_shot(program, what)
    }
}
