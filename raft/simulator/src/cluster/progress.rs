//! Checks that clients are served whenever a majority is reachable.

use std::time::Duration;

use quorate::client::CallError;

use super::ServerCluster;
use crate::{
    clients::{
        caller::{Caller, ClientId},
        machines::OneShot,
        probes::{ProbeKind, Probes},
    },
    commands::View,
    context::{Step, local, names},
    history::TimeSample,
    plan::ClientRoute,
    servers::hosts::Hosts,
};

/// The guarantee that clients are served while a majority of their group is reachable.
pub const PROGRESS: &str = "progress of clients";

/// The time limit for all clients to complete a probe, assuming no earlier commands are still in flight.
const PROBE_MAX: Duration = Duration::from_secs(60);

impl ServerCluster {
    /// Makes all clients probe `groups`. Reports a violation if a client is not served in time.
    pub fn probe(&mut self, kind: ProbeKind, groups: Vec<usize>) -> Step {
        self.operators.expectation = None;
        self.clients.begin_probe(kind, groups);
        let limit = PROBE_MAX + backlog_time(&self.hosts);
        self.run_until(limit, |cluster| unserved(cluster).is_none())?;
        let unserved = unserved(self);
        local::<Probes>().borrow_mut().current = None;
        match unserved {
            Some(text) => Err(self.context.violate(0, PROGRESS, format!("after {limit:?}, {text}"))),
            None => Ok(()),
        }
    }

    /// Waits for a one-shot client to finish. Reports a violation if it fails.
    pub fn await_one_shot(&mut self, program: OneShot, what: &str) -> Step<TimeSample> {
        let OneShot { process, task, group } = program;
        self.expect(|_| (!task.is_finished()).then(|| format!("{what} has not completed")))?;
        let result = task.join().unwrap_or(Err(CallError::TimedOut));
        process.kill();
        result.map_err(|error| self.context.violate(group, PROGRESS, format!("{what} failed: {error}")))
    }

    /// Runs a one-shot client that knows the addresses of all servers, and waits for it to succeed.
    pub fn run_one_shot(
        &mut self,
        group: usize,
        what: &str,
        run: impl FnOnce(&Caller) -> Result<View, CallError> + Send + 'static,
    ) -> Step<TimeSample> {
        let mut addresses = self.hosts.contact_addresses();
        // The leader comes first, so that no other server has to forward the request.
        let leader = self.hosts.leader_of(group).map(|at| self.hosts[at].address());
        addresses.sort_by_key(|address| Some(address) != leader.as_ref());
        let program = self.clients.start_one_shot(group, addresses, run);
        self.await_one_shot(program, what)
    }
}

/// Returns how long it may take to drain abandoned commands. With the smallest limits, a server executes one
/// command per connection at a time, in up to two round trips, and reads no further requests until its queue
/// is short.
pub fn backlog_time(hosts: &Hosts) -> Duration {
    4 * hosts.context.plan.network.delay_max * local::<Probes>().borrow().abandoned_commands
}

/// Describes a client that has not completed the probe, if there is one.
fn unserved(cluster: &ServerCluster) -> Option<String> {
    let probes = local::<Probes>();
    let probes = probes.borrow();
    let serves = |at: &usize| {
        let host = &cluster.hosts[*at];
        host.running.is_some()
            && host.is_established
            && probes.blocked_host != Some(*at)
            && !cluster.operators.is_removing(*at)
    };
    let hosts: Vec<_> = cluster.hosts.wanted().into_iter().filter(serves).map(Some).collect();
    cluster.clients.roster.programs.iter().enumerate().find_map(|(number, program)| {
        let hosts = if program.route == ClientRoute::Local { &hosts[..] } else { &[None] };
        hosts.iter().find_map(|host| {
            let result = probes.results.get(&ClientId { number, host: *host });
            let waits_for = match result {
                Some(Some(request)) => request.as_str(),
                // The client has finished the probe.
                Some(None) => return None,
                None => "an earlier request",
            };
            let place = host.map_or(String::new(), |at| format!(" on {}", names::server(at)));
            Some(format!("client {number}{place} ({program:?}) is still waiting for {waits_for}"))
        })
    })
}
