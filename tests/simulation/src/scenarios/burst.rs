//! One client keeps a deep pipeline of commands in flight on the main group.
//!
//! Without a fault, the log entries that are rejected as out of order must stay within [a bound](waste_max), and a
//! backup must succeed. With a fault, the client gives up on its commands and then reads, and the
//! [history](quorate_simulator::history) checks that none takes effect after the read.

use std::{
    collections::VecDeque,
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use quorate::{CallError, Consistency, GroupId, admin::AdminError, internals::sessions::SessionOptions};
use quorate_simulator::{
    Count,
    checks::leaders::await_preferred_leaders,
    clients::{
        caller::{Caller, Outstanding},
        probes::ProbeKind,
    },
    cluster::{
        ServerCluster,
        progress::{PROGRESS, backlog_time},
    },
    commands::{Command, Query, View},
    context::Step,
    os,
    plan::{Burst, Fault, NetworkConditions, Plan, Target},
    scenarios::faults::inject,
    servers::{handle::Request, hosts::RESTART_AFTER, injector::UNTIL_ENDED},
};

const COST: &str = "bounded cost of commands";

/// The number of good commands between two unsupported ones.
const SPACING: usize = 64;

/// Short enough for a burst to end soon, even if each command needs its own round trip.
const LATENCY: Duration = Duration::from_millis(2);

/// Long enough for a small byte limit to keep commands waiting for seconds, and thus through a backup's pause.
const BACKUP_LATENCY: Duration = Duration::from_millis(120);

/// The bytes that must reach a follower in one such round trip, for a batch of commands to commit within the pause.
const BACKUP_WINDOW_BYTES_MIN: usize = 4_000;

/// Long enough for the client to give up on the leader, and to read from its successor.
const FAULT_TIME: Duration = Duration::from_secs(8);

/// How long the client waits for all commands together during a fault. It must give up before a failover.
const FAULT_TIMEOUT: Duration = Duration::from_millis(200);

/// How long the client waits for an unsupported command.
const UNSUPPORTED_TIMEOUT: Duration = Duration::from_secs(2);

/// Signals between the client and the main thread.
#[derive(Default)]
struct Signals {
    has_session: OnceLock<()>,
    may_send: OnceLock<()>,
    /// Set once the backup, if any, has ended.
    may_end: OnceLock<()>,
    /// The number of supported commands that the client has sent.
    sent: OnceLock<usize>,
}

pub(super) fn burst(cluster: &mut ServerCluster, burst: Burst) -> Step {
    prepare(cluster, burst.upgrades)?;
    let signals = Arc::new(Signals::default());
    let own = Arc::clone(&signals);
    let run = move |caller: &Caller| run_client(caller, burst, &own);
    let mut remote = None;
    let task = if let Some(target) = burst.server {
        let at = cluster.hosts.resolve(0, target)?;
        cluster.clients.start_on_server(&cluster.hosts, at, run)?
    } else {
        let client = cluster.clients.start_one_shot(0, cluster.hosts.contact_addresses(), run);
        remote = Some(client.process);
        client.task
    };
    let has_begun = || signals.has_session.get().is_some() || task.is_finished();
    cluster.expect(|_| (!has_begun()).then(|| "a bursting client has no session".to_owned()))?;

    let latency = if burst.backs_up { backup_latency(&cluster.context.plan) } else { LATENCY };
    set_latency(cluster, latency);
    let leader = cluster.context.lock().checker.leader(GroupId::MAIN);
    let wasted_before = cluster.context.lock().counts.of(Count::EntriesOutOfOrder);
    if let Some(fault) = burst.fault {
        inject(cluster, 0, Target::Leader, fault, FAULT_TIME)?;
    }
    signals.may_send.get_or_init(|| ());
    let backup = if burst.backs_up { back_up(cluster)? } else { Ok(()) };
    signals.may_end.get_or_init(|| ());
    cluster.expect(|_| (!task.is_finished()).then(|| format!("a burst of {burst} has not completed")))?;
    if let Some(Err(error)) = task.join() {
        return Err(cluster.context.violate(0, PROGRESS, format!("a burst of {burst} failed: {error}")));
    }
    if let Some(process) = remote {
        process.kill();
    }
    cluster.hosts.end_faults();
    let has_same_leader = cluster.context.lock().checker.leader(GroupId::MAIN) == leader;
    if burst.fault.is_none() && has_same_leader {
        let count = signals.sent.get().copied().unwrap_or_default();
        check_cost(cluster, Burst { count, ..burst }, wasted_before, backup)?;
    }
    Ok(())
}

fn set_latency(cluster: &mut ServerCluster, latency: Duration) {
    let network =
        NetworkConditions { delay_min: latency / 2, delay_max: latency, ..NetworkConditions::fair() };
    cluster.hosts.add_fault(0, Fault::DegradeNetwork(network), UNTIL_ENDED);
}

/// Returns a network delay that causes no election, and lets the commands in flight commit within the pause.
fn backup_latency(plan: &Plan) -> Duration {
    let nodes = &plan.nodes;
    let window = nodes.max_inflight_bytes.min(nodes.max_inflight_messages * nodes.max_message_bytes);
    if window < BACKUP_WINDOW_BYTES_MIN {
        return LATENCY;
    }
    (nodes.tick * nodes.election_ticks / 4).clamp(LATENCY, BACKUP_LATENCY)
}

/// Takes a backup, and then lets the rest of the burst run at the usual speed.
fn back_up(cluster: &mut ServerCluster) -> Step<Result<(), AdminError>> {
    let task = cluster
        .operators
        .start_admin(&cluster.hosts, |admin| admin.backup_to(io::sink()).wait(Duration::MAX));
    let result = cluster.await_admin(task, "a backup beside a burst")?;
    cluster.hosts.end_faults();
    set_latency(cluster, LATENCY);
    Ok(result)
}

/// Removes every other cause of rejected commands: faults, other clients and leadership transfers.
fn prepare(cluster: &mut ServerCluster, upgrades: bool) -> Step {
    cluster.heal()?;
    if upgrades {
        for at in cluster.hosts.wanted().into_iter().skip(1) {
            if !cluster.hosts[at].options.is_latest {
                cluster.hosts.install(at, true, RESTART_AFTER);
            }
        }
        cluster.expect(ServerCluster::why_unsettled)?;
    }
    cluster.run_for(backlog_time(&cluster.hosts))?;
    cluster.probe(ProbeKind::Call, cluster.context.wanted_groups())?;
    await_preferred_leaders(cluster)?;
    cluster.run_for(Duration::from_secs(1))
}

fn check_cost(
    cluster: &ServerCluster,
    burst: Burst,
    wasted_before: u64,
    backup: Result<(), AdminError>,
) -> Step {
    let context = &cluster.context;
    if let Err(error) = backup {
        return Err(context.violate(0, COST, format!("the backup failed ({error}), for {burst}")));
    }
    let wasted = context.lock().counts.of(Count::EntriesOutOfOrder) - wasted_before;
    let max = waste_max(&context.plan, burst);
    if wasted > max as u64 {
        let message = format!("{wasted} entries were out of order, expected at most {max}, for {burst}");
        return Err(context.violate(0, COST, message));
    }
    context.count(Count::Bursts);
    if burst.backs_up {
        context.count(Count::BackupsBesideBursts);
    }
    Ok(())
}

/// Returns the bound that `tests/README.md` states and derives.
fn waste_max(plan: &Plan, burst: Burst) -> usize {
    let window = usize::try_from(SessionOptions::default().window).unwrap_or(usize::MAX);
    let commands = burst.count + burst.unsupported;
    // The client does not wait for a dropped call or a blocking one, so they can exceed the depth.
    let in_flight = (burst.depth + 1 + burst.unsupported).min(commands).min(window);
    // A node may still count a command as pending when the client sends the one that replaces it.
    let may_be_busy = 2 * in_flight >= plan.nodes.max_pending_requests;
    if may_be_busy { 2 * in_flight + commands / 2 } else { 0 }
}

fn run_client(caller: &Caller, burst: Burst, signals: &Signals) -> Result<View, CallError> {
    // After the first command, the client knows the leader.
    caller.append()?;
    let mut view = caller.append()?;
    signals.has_session.get_or_init(|| ());
    while signals.may_send.get().is_none() {
        os::sleep(Duration::from_millis(5));
    }
    let mut handles: Vec<_> = (0..burst.ordered_handles).map(|_| caller.ordered()).collect();
    handles.push(caller.clone());
    send_commands(&handles, burst, signals)?;
    for handle in &handles[..burst.ordered_handles] {
        view = handle.send(Request::Query(Consistency::Linearizable, Query::Get))?;
    }
    if burst.fault.is_some() {
        // Keep the session open until the old leader has had time to forward what it received.
        os::sleep(FAULT_TIME + Duration::from_secs(2));
    }
    Ok(view)
}

/// Sends the commands through the handles in turn. Without a fault, the supported ones must not be rejected.
fn send_commands(handles: &[Caller], burst: Burst, signals: &Signals) -> Result<(), CallError> {
    let timeout = match burst.fault {
        Some(_) => FAULT_TIMEOUT / u32::try_from(burst.count.max(1)).unwrap_or(u32::MAX),
        None => Duration::MAX,
    };
    let wait = |call: Option<(Caller, Outstanding)>| {
        let Some((handle, request)) = call else { return Ok(()) };
        match handle.wait(request) {
            // An outcome may be unknown if small session limits evict the session.
            Err(error) if handle.timeout == Duration::MAX && !error.may_have_taken_effect() => Err(error),
            _ => Ok(()),
        }
    };
    let mut calls = VecDeque::new();
    let mut threads = Vec::new();
    for (position, handle) in handles.iter().cycle().enumerate() {
        if position >= burst.count && signals.may_end.get().is_some() {
            signals.sent.get_or_init(|| position);
            break;
        }
        // The unsupported commands come early, so that many others follow them.
        if position % SPACING == SPACING / 2 && position / SPACING < burst.unsupported {
            let handle = handle.with_timeout(timeout.min(UNSUPPORTED_TIMEOUT));
            let command = Command::AppendV2(handle.next_number());
            if burst.is_blocking {
                threads.push(os::spawn("client", move || drop(handle.call_unchecked(command))));
                os::sleep(Duration::from_micros(100));
            } else if let Ok(request) = handle.begin(Request::Call(command)) {
                calls.push_back(Some((handle, request)));
            }
        }
        let request = handle.begin(Request::Call(Command::Append(handle.next_number())))?;
        if burst.drops_calls && position % 2 == 0 {
            drop(request);
            calls.push_back(None);
        } else {
            calls.push_back(Some((handle.with_timeout(timeout), request)));
        }
        while calls.len() >= burst.depth.max(1) {
            wait(calls.pop_front().flatten())?;
        }
    }
    calls.into_iter().try_for_each(wait)?;
    for thread in threads {
        thread.join();
    }
    Ok(())
}
