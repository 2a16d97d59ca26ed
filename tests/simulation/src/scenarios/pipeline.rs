//! A client pipelines many requests before waiting for any of them. Delays count as violations here: once a
//! leader is available again, all requests must complete within the time their work requires, regardless of
//! how the client waits.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use quorate::{
    Consistency,
    client::CallError,
    internals::env::thread::{self, Thread},
};
use quorate_simulator::{
    Count,
    clients::{
        caller::{Caller, Outstanding},
        machines::OneShot,
    },
    cluster::{ServerCluster, progress::backlog_time},
    commands::{Command, Query, View},
    context::Step,
    ledger::load,
    os,
    plan::{Fault, HungRead, NetworkConditions, Pipeline, PipelineRequests, Plan, Target, Waiting},
    scenarios::faults::inject,
    servers::{config, handle::Request, injector::UNTIL_ENDED},
};

const PROMPT_END: &str = "prompt completion of outstanding requests";

/// The timeout after which a client abandons an unresponsive server. A server also rejects any read that it
/// has not started within this time.
const SILENCE: Duration = Duration::from_millis(3_500);

/// The client's maximum reconnect backoff plus one request backoff.
const PAUSE: Duration = Duration::from_millis(2_200);

/// The longest timeout, across all seeds, for a command that is waiting for the state machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The extra round trips allowed for the client to find the leader and for the admission window to grow.
const FIRST_ROUNDS: usize = 8;

/// The time for which each expensive query runs.
const COST: Duration = Duration::from_millis(5);

/// The duration of the fault injected into the leader.
const FAULT_TIME: Duration = Duration::from_millis(300);

/// Long enough for a server to evaluate a watch's query.
const WATCH_TIME: Duration = Duration::from_millis(500);

/// The number of queries that are pipelined together with a hung read.
const BESIDE_HUNG: usize = 100;

/// The current phase of the scenario, used to synchronize the client with the main thread.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Started,
    Connected,
    /// The client may send its requests.
    Sending,
    /// The faults have ended, and a leader has served another client.
    Served,
    /// All requests have completed, except for the hung read and the queries sent with it.
    Ended,
}

pub(crate) fn pipeline(cluster: &mut ServerCluster, group: usize, pipeline: Pipeline) -> Step {
    cluster.heal()?;
    let hung_read = if cluster.hosts.voters().len() >= 3 { pipeline.hung_read } else { None };
    let is_usable = hung_read.is_none() && cluster.context.wanted_groups().contains(&group);
    let group = if is_usable { group } else { 0 };
    if !pipeline.latency.is_zero() {
        let network = NetworkConditions {
            delay_min: pipeline.latency,
            delay_max: pipeline.latency,
            ..NetworkConditions::fair()
        };
        cluster.hosts.add_fault(0, Fault::DegradeNetwork(network), UNTIL_ENDED);
    }
    let phase = Arc::new(Mutex::new(Phase::Started));
    let own = Arc::clone(&phase);
    let pipeline = Pipeline { hung_read, ..pipeline };
    let run = move |caller: &Caller| run_program(caller, pipeline, &own);
    let program = cluster.clients.start_one_shot(group, cluster.hosts.contact_addresses(), run);
    let has_begun = || *phase.lock() == Phase::Connected || program.is_finished();
    cluster.expect(|_| (!has_begun()).then(|| "a pipelining client has not started".to_owned()))?;

    if hung_read.is_some() {
        cluster.expect(|_| (load::query_runs() == 0).then(|| "a slow query has not started".to_owned()))?;
    } else {
        *phase.lock() = Phase::Sending;
        os::sleep(Duration::from_millis(2));
        if let Some(fault) = pipeline.fault {
            inject(cluster, group, Target::Leader, fault, FAULT_TIME)?;
            cluster.run_for(FAULT_TIME)?;
        }
    }
    // This command shows that a leader is available. It also triggers the pipelined watches.
    cluster.run_one_shot(group, "a command sent during pipelining", Caller::append)?;
    *phase.lock() = Phase::Served;
    check_prompt_end(cluster, program, pipeline, &phase)?;
    let runs = load::query_runs();
    load::release_queries();
    cluster.hosts.end_faults();
    if runs > 1 {
        return Err(cluster.context.violate(
            0,
            "single execution of a slow query",
            format!("the query started {runs} times"),
        ));
    }
    cluster.hosts.disturb();
    Ok(())
}

/// Checks that the client's requests complete within the time limit. Requires an available leader.
fn check_prompt_end(
    cluster: &mut ServerCluster,
    program: OneShot,
    pipeline: Pipeline,
    phase: &Mutex<Phase>,
) -> Step {
    let limit = time_limit(&cluster.context.plan, pipeline) + backlog_time(&cluster.hosts);
    if !cluster.run_until(limit, |_| *phase.lock() == Phase::Ended || program.is_finished())? {
        let message =
            format!("{pipeline} did not complete within {limit:?} after a leader served another client");
        return Err(cluster.context.violate(program.group, PROMPT_END, message));
    }
    cluster.await_one_shot(program, "a pipelining client")?;
    cluster.context.count(Count::Pipelines);
    Ok(())
}

/// Returns the time limit for all pipelined requests. More requests raise the limit only by their execution
/// time and the delay caused by the servers' concurrency limits.
fn time_limit(plan: &Plan, pipeline: Pipeline) -> Duration {
    let requests = || (0..pipeline.count).map(|number| pipeline.requests.at(number));
    let commands = requests().filter(|kind| *kind == PipelineRequests::Commands).count();
    let expensive = requests().filter(|kind| *kind == PipelineRequests::ExpensiveQueries).count();
    // The log's limits may be so small that each command needs its own round trip.
    let rounds =
        FIRST_ROUNDS + commands + (pipeline.count - commands).div_ceil(config::reads_at_a_time(plan));
    // A round trip has up to six hops: client to server, server to leader, leader to followers, and back.
    let round = 6 * plan.network.delay_max.max(pipeline.latency) + 2 * plan.disks.sync_max;
    let times = |count: usize, time: Duration| time * u32::try_from(count).unwrap_or(u32::MAX);
    // A server stops reading from a connection that has exhausted its memory budget. If the state machine
    // hangs, commands hold their share of the budget until they time out.
    let in_budget = config::requests_in_budget(plan);
    let is_throttled = pipeline.hung_read.is_some() && pipeline.count > in_budget;
    let timeouts = if is_throttled { commands.div_ceil(in_budget) } else { 0 };
    SILENCE + PAUSE + times(rounds, round) + times(expensive, COST) + times(timeouts, REQUEST_TIMEOUT)
}

fn run_program(caller: &Caller, pipeline: Pipeline, phase: &Mutex<Phase>) -> Result<View, CallError> {
    let await_phase = |wanted, interval| {
        while *phase.lock() < wanted {
            os::sleep(interval);
        }
    };
    // After the first command, the client knows the leader.
    caller.append()?;
    let seen = caller.append()?;
    *phase.lock() = Phase::Connected;
    let mut exempt = Vec::new();
    if let Some(read) = pipeline.hung_read {
        exempt = send_hung_read(caller, read, &seen)?;
        await_phase(Phase::Served, Duration::from_millis(20));
    }
    await_phase(Phase::Sending, Duration::from_millis(1));
    let request = |number| match pipeline.requests.at(number) {
        PipelineRequests::Commands => Request::Call(Command::Append(caller.next_number())),
        PipelineRequests::ExpensiveQueries => {
            Request::Query(Consistency::Linearizable, Query::Costly(0, COST))
        }
        PipelineRequests::SequentialQueries => Request::Query(Consistency::Sequential, Query::Get),
        PipelineRequests::Watches => Request::Watch(seen.clone()),
        PipelineRequests::Queries | PipelineRequests::Mixed => {
            Request::Query(Consistency::Linearizable, Query::Get)
        }
    };
    let requests =
        (0..pipeline.count).map(|number| caller.begin(request(number))).collect::<Result<_, _>>()?;
    match pipeline.waiting {
        Waiting::InTurn => wait_in_turn(caller, requests),
        Waiting::Together => wait_together(caller, requests),
        Waiting::Threads => wait_in_threads(caller, requests),
        Waiting::Late => {
            await_phase(Phase::Served, Duration::from_millis(20));
            wait_in_turn(caller, requests);
        }
    }
    *phase.lock() = Phase::Ended;
    if !exempt.is_empty() {
        // Wait long enough to detect a client that wrongly retries the hung read on another server.
        os::sleep(SILENCE);
    }
    caller.append()
}

/// Sends a read that hangs, along with other queries. The queries in the same batch hang too.
fn send_hung_read(caller: &Caller, read: HungRead, seen: &View) -> Result<Vec<Outstanding>, CallError> {
    let mut requests = Vec::new();
    if read == HungRead::Watch {
        requests.push(caller.begin(Request::SlowWatch(seen.clone()))?);
        os::sleep(WATCH_TIME);
    }
    load::hold_queries();
    if read == HungRead::Watch {
        caller.append()?;
        os::sleep(WATCH_TIME);
    }
    // If no watch is left to hang, send a slow query instead. Another client's late command may have
    // completed the watch.
    let needs_query = load::query_runs() == 0
        && requests.iter_mut().all(|watch| watch.pending.wait(Duration::ZERO).is_ok());
    for number in 1..=BESIDE_HUNG {
        let query = if needs_query && number == BESIDE_HUNG * 3 / 4 { Query::SlowGet } else { Query::Get };
        requests.push(caller.begin(Request::Query(Consistency::Linearizable, query))?);
    }
    Ok(requests)
}

fn wait_in_turn(caller: &Caller, requests: Vec<Outstanding>) {
    for request in requests {
        // A command may fail if small session limits evict its session.
        let _result = caller.wait(request);
    }
}

fn wait_in_threads(caller: &Caller, mut requests: Vec<Outstanding>) {
    let share = requests.len().div_ceil(8);
    let mut threads = Vec::new();
    while !requests.is_empty() {
        let own = requests.split_off(requests.len().saturating_sub(share));
        let caller = caller.clone();
        threads.push(os::spawn("client", move || wait_in_turn(&caller, own)));
    }
    for thread in threads {
        thread.join();
    }
}

/// Polls all requests as futures until they have all completed.
fn wait_together(caller: &Caller, mut requests: Vec<Outstanding>) {
    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        requests.retain_mut(|request| {
            match Pin::new(&mut request.pending).poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(result) => {
                    caller.end(request, &result);
                    false
                }
                Poll::Pending => true,
            }
        });
        if requests.is_empty() {
            return;
        }
        thread::park_timeout(Duration::MAX);
        // Batch the wakeups, because polling every request after each result would slow down the simulation.
        os::sleep(Duration::from_millis(10));
    }
}
