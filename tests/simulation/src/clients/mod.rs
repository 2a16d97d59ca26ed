//! Clients that send random requests to the ledger.
//!
//! | file | |
//! |---|---|
//! | `order` | pipelines requests, and checks their order |
//! | `watch_loop` | a client that keeps watching across failovers |
//! | `proxy` | a proxy that hides the servers from some clients |

mod order;
pub(crate) mod proxy;
mod watch_loop;

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate::{Consistency, client::CallError};
use quorate_simulator::{
    Random,
    clients::{
        Client,
        caller::{Caller, ClientId, Operation},
        hostile,
        machines::Roster,
        probes::{OPERATIONS, ProbeKind, Probes},
    },
    commands::{Query, View},
    context::{Context, local},
    os::{self, Machine},
    plan::{ClientBehavior, ClientProgram, ClientRoute, Plan},
    servers::{handle::Request, program::Program},
};

use self::order::check_pipeline;

/// The read timeout of a [polling](ClientBehavior::Polling) client, and the interval between its reads.
const HEALTH_CHECK: Duration = Duration::from_millis(100);

/// The number of commands in a burst. It exceeds a client's in-flight limit.
const BURST: usize = 1_100;

pub(crate) fn roster(plan: &Plan) -> Roster {
    Roster { programs: programs(plan).map(|(_, program)| program).collect(), spawn: spawn_remote }
}

/// Returns the number and program of each client in a plan.
fn programs(plan: &Plan) -> impl Iterator<Item = (usize, ClientProgram)> {
    (0..plan.clients.count)
        .map(|number| (number, plan.client_programs.get(number).copied().unwrap_or_default()))
}

/// Starts the remote clients. Those that need the proxy run on the machine `outside`.
fn spawn_remote(context: &Context, inside: &Machine, outside: &Machine) {
    if context.plan.watch_loop {
        let client = Client::auxiliary(context, None, None);
        inside.start_process("watch loop").spawn("client", move || watch_loop::run(client));
    }
    hostile::spawn(context, inside);
    for (number, program) in
        programs(&context.plan).filter(|(_, program)| program.route != ClientRoute::Local)
    {
        let machine = if program.route == ClientRoute::Proxy { outside } else { inside };
        let client = Client::new(context, ClientId { number, host: None }, program, None);
        machine.start_process(&format!("client {number}")).spawn("client", move || run(client));
    }
}

/// Starts the local clients in the process of a server.
pub(crate) fn spawn_local(server: &Arc<Program>) {
    let context = &server.context;
    for (number, program) in
        programs(&context.plan).filter(|(_, program)| program.route == ClientRoute::Local)
    {
        let id = ClientId { number, host: Some(server.host) };
        let client = Client::new(context, id, program, Some(Arc::clone(server)));
        os::spawn("client", move || run(client));
    }
}

fn run(mut client: Client) {
    if client.program.behavior == ClientBehavior::Polling && client.program.route != ClientRoute::Local {
        let context = client.context.clone();
        let latest = Arc::clone(&client.latest);
        os::spawn("health check", move || check_health(&context, &latest));
    }
    let requests_max = client.context.plan.clients.requests;
    loop {
        client.wait_for_turn(|shared| shared.requests < requests_max);
        take_step(&mut client);
        client.pause();
    }
}

/// Periodically sends a local read with a short timeout through the client's most recently used handle.
fn check_health(context: &Context, latest: &Mutex<Option<Caller>>) {
    loop {
        os::sleep(HEALTH_CHECK);
        let is_probed =
            local::<Probes>().borrow().current.as_ref().is_some_and(|it| it.kind == ProbeKind::Requests);
        let is_idle = context.lock().is_idle && !is_probed;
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

/// Performs one random step, in the way of the client's behavior.
fn take_step(client: &mut Client) {
    if client.program.behavior == ClientBehavior::Brief {
        client.disconnect();
    }
    let group = client.random.index(client.context.plan.groups.len() + 1);
    let step = draw_step(&mut client.random);
    let Some(mut caller) = client.caller(group) else { return };
    match client.program.behavior {
        ClientBehavior::Shared => {
            let mut spawn = || {
                let caller = caller.clone();
                let step = draw_step(&mut client.random);
                os::spawn("client", move || drop(step.execute(&caller)))
            };
            for thread in [spawn(), spawn(), spawn()] {
                thread.join();
            }
        }
        ClientBehavior::Forgetful if client.random.per_mille(500) => {
            let count = if client.random.per_mille(5) { BURST } else { 1 + client.random.index(4) };
            local::<Probes>().borrow_mut().abandoned_commands += u32::try_from(count).unwrap_or_default();
            let calls: Vec<_> = (0..count).map(|_| caller.call_async()).collect();
            if client.random.per_mille(700) {
                client.uncollected.extend(calls);
            }
        }
        behavior => {
            if behavior == ClientBehavior::Impatient && client.random.per_mille(700) {
                caller.timeout = Duration::from_millis(1 << client.random.below(9));
            }
            drop(step.execute(&caller));
        }
    }
}

#[derive(Clone, Copy)]
enum Step {
    Single(Operation),
    /// Sends several requests before waiting for any, and checks their [order].
    Pipeline {
        is_ordered: bool,
        seed: u64,
    },
}

impl Step {
    fn execute(self, caller: &Caller) -> Result<View, CallError> {
        match self {
            Self::Single(operation) => caller.execute(operation),
            Self::Pipeline { is_ordered, seed } => {
                // Like any operation, the pipeline itself counts toward the plan's request limit.
                caller.next_number();
                check_pipeline(caller, is_ordered, seed)
            }
        }
    }
}

fn draw_step(random: &mut Random) -> Step {
    match random.below(20) {
        0 => Step::Single(Operation::CallV2),
        1..=3 => Step::Single(Operation::Call),
        4..=6 => Step::Single(Operation::ReadOwnWrite),
        kind @ 7..=8 => Step::Pipeline { is_ordered: kind == 8, seed: random.number() },
        _ => Step::Single(OPERATIONS[random.index(OPERATIONS.len())]),
    }
}
