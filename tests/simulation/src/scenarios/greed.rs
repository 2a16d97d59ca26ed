//! Tests session limits. A "greedy" client opens many sessions and leaves large uncollected replies on the
//! servers, while a "modest" client sends one request at a time. No other faults are active.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use quorate::client::CallError;
use quorate_simulator::{
    Count,
    clients::{caller::Caller, machines::OneShot},
    cluster::{ServerCluster, progress::backlog_time},
    commands::{Command, View},
    context::{Step, local},
    os,
    servers::{
        api,
        config::SessionLimits,
        handle::{Request, remote_group},
        hosts::Hosts,
    },
};

/// The number of sessions that the greedy client opens. Both this number and the total size of the client's
/// large replies exceed the [small session limits](SessionLimits).
const SESSIONS: usize = 40;
const LARGE_REPLIES: usize = 8;
const LARGE_REPLY_BYTES: usize = 20_000;

/// The size of the reply that the modest client loses. It is too large for servers to retain
/// unconditionally.
const MODEST_REPLY_BYTES: usize = 1_000;

/// Long enough for a command to be applied.
const APPLIED: Duration = Duration::from_millis(500);

/// How many extra sessions the leak check tolerates. Commands that other clients sent before they became idle
/// may arrive late and open sessions.
const LATE_SESSIONS: u64 = 4;

/// Drops the reply to one client's command, then has a second client open many sessions. The first client
/// must still get its reply, unless its session was evicted. The second client's sessions must be closed when
/// it exits.
pub(super) fn greedy_client(cluster: &mut ServerCluster) -> Step {
    cluster.heal()?;
    // Drain the other clients' commands, which could open sessions and distort the count.
    cluster.run_for(backlog_time(&cluster.hosts))?;
    let modest = lose_reply(cluster)?;
    let before = open_sessions(&cluster.hosts);
    let addresses = cluster.hosts.contact_addresses();
    cluster.run_one_shot(0, "a greedy client", move |caller| open_many_sessions(caller, &addresses))?;
    modest.process.resume();
    cluster.await_one_shot(modest, "a modest client competing with a greedy one")?;
    cluster.expect(|cluster| {
        let open = open_sessions(&cluster.hosts);
        (open > before + LATE_SESSIONS).then(|| format!("{open} sessions are open instead of {before}"))
    })?;
    if cluster.hosts.statuses().any(|status| status.sessions.is_some_and(|usage| usage.evictions > 0)) {
        cluster.context.count(Count::GreedyClients);
    }
    Ok(())
}

fn open_sessions(hosts: &Hosts) -> u64 {
    hosts.statuses().filter_map(|status| Some(status.sessions?.sessions)).max().unwrap_or_default()
}

/// Returns a paused client whose command was applied, and whose connections broke before the reply arrived.
fn lose_reply(cluster: &mut ServerCluster) -> Step<OneShot> {
    let servers: Vec<IpAddr> = cluster.hosts.iter().map(|host| host.machine.host()).collect();
    let own = cluster.operators.machine.host();
    let os = cluster.context.os.clone();
    let is_blocked = Arc::new(AtomicBool::new(false));
    let senders = servers.clone();
    let has_blocked = Arc::clone(&is_blocked);
    let modest = cluster.clients.start_one_shot(0, cluster.hosts.contact_addresses(), move |caller| {
        caller.append()?;
        // Block only the direction from the servers, so that the next command arrives but its reply does not.
        for server in &senders {
            caller.context.os.block(*server, own);
        }
        has_blocked.store(true, Ordering::Relaxed);
        let may_be_evicted = local::<SessionLimits>().borrow().small.is_some();
        match caller.send(Request::Call(Command::Fetch(caller.next_number(), MODEST_REPLY_BYTES))) {
            // An eviction makes the outcome unknown. The history check still detects a duplicate execution.
            Err(error) if may_be_evicted && error.may_have_taken_effect() => caller.append(),
            result => result,
        }
    });
    let has_begun = || is_blocked.load(Ordering::Relaxed) || modest.is_finished();
    cluster.expect(|_| (!has_begun()).then(|| "a modest client has no session".to_owned()))?;
    cluster.run_for(APPLIED)?;
    modest.process.pause();
    for server in servers {
        os.reset_connections(server, own);
        os.unblock(server, own);
    }
    Ok(modest)
}

fn open_many_sessions(caller: &Caller, addresses: &[String]) -> Result<View, CallError> {
    let connect = || remote_group(&api::connect(&caller.context.plan, addresses, None, Duration::MAX), None);
    let mut handles = Vec::new();
    for _ in 0..SESSIONS {
        let handle = connect();
        handle.send(Request::Call(Command::Append(caller.next_number())), Duration::MAX)?;
        handles.push(handle);
    }
    let handle = connect();
    let fetch = |_| handle.call_async(Command::Fetch(caller.next_number(), LARGE_REPLY_BYTES));
    let _uncollected: Vec<_> = (0..LARGE_REPLIES).map(fetch).collect();
    os::sleep(APPLIED);
    caller.append()
}
