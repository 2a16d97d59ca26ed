//! Runs the client code of a user's workload.
//!
//! That code is in control of its thread. So the thread answers the probes of the main thread whenever the
//! code sends a request or sleeps.

use std::{any::TypeId, cell::RefCell, rc::Rc, time::Duration};

use bytes::Bytes;
use quorate::{Consistency, client::CallError};

use super::Client;
use crate::{
    plan::Plan,
    random::Random,
    servers::{
        Step,
        api::Request,
        cluster::ServerCluster,
        ledger::{Command, View},
        shared::{Context, Shared, name_of},
        workload,
    },
    simulation::fail,
    typed::ClientThread,
};

/// Of a thousand calls, this many are given up within a short time.
const IMPATIENT: u32 = 150;

/// The tasks in progress may go on for this long after the faults have ended, and send this many commands
/// beyond the limit of the plan.
const LAST_TASKS_TIME: Duration = Duration::from_secs(10);
const LAST_TASKS_COMMANDS: u64 = 200;

/// Returns the group whose workload has the client with this number. The clients of the main group come first,
/// and then those of each named one. Returns `None` without a workload.
pub(super) fn group_of(plan: &Plan, number: usize) -> Option<usize> {
    workload::exists().then(|| number / plan.clients.count)
}

/// Describes a request for the trace, with its reply if there is one.
pub(super) fn describe(group: usize, request: &Request, reply: Option<&View>) -> String {
    match (describe_own(group, request), reply) {
        (Some(text), Some(view)) => format!("{text} -> {}", describe_reply(group, view)),
        (Some(text), None) => text,
        (None, Some(view)) => format!("{request:?} -> position {}", view.position),
        (None, None) => format!("{request:?}"),
    }
}

/// Describes a request if it is one of the user's code.
fn describe_own(group: usize, request: &Request) -> Option<String> {
    let workload = workload::get(group)?;
    match request {
        Request::Call(Command::User(.., command)) => {
            Some(format!("calls {}", workload.command_text(command)))
        }
        Request::Query(Consistency::Linearizable, Command::GetUser(_, command)) => {
            Some(format!("queries {}", workload.command_text(command)))
        }
        Request::Query(consistency, Command::GetUser(_, command)) => {
            Some(format!("queries {} ({consistency:?})", workload.command_text(command)))
        }
        _ => None,
    }
}

fn describe_reply(group: usize, view: &View) -> String {
    let reply = workload::get(group).zip(view.user_reply.as_ref());
    reply.map(|(workload, reply)| workload.reply_text(reply)).unwrap_or_default()
}

/// Returns the name of an error. Its message would not fit into a line of the story.
fn describe_error(error: &CallError) -> String {
    let text = format!("{error:?}");
    let name = text.split(':').next().unwrap_or_default();
    let effect = if error.may_have_taken_effect() { ", but it may take effect" } else { "" };
    format!("the error `{name}`{effect}")
}

/// Runs one task of a group's workload after another.
pub(super) fn run_tasks(client: Client, group: usize) {
    let Some(workload) = workload::get(group) else { return };
    let context = client.context.clone();
    let id = client.id;
    let mut random = Random::new(context.plan.seed, &format!("tasks of {id:?} at {:?}", context.now()));
    let thread =
        Rc::new(Thread { context: context.clone(), number: id.number, client: RefCell::new(client) });
    let may_begin = |shared: &Shared| {
        shared.cluster.is_some() && shared.may_begin_tasks && shared.requests < context.plan.clients.requests
    };
    loop {
        context.lock().running_tasks.remove(&id);
        thread.client.borrow_mut().wait_for_turn(may_begin);
        context.lock().running_tasks.insert(id);
        workload.run_client(Rc::clone(&thread) as _, group, &mut random);
        thread.client.borrow_mut().pause();
    }
}

/// Lets the tasks in progress end, and no others begin. A task may be endless, so that is no violation.
pub(in crate::servers) fn finish_tasks(cluster: &mut ServerCluster) -> Step {
    cluster.context.lock().may_begin_tasks = false;
    cluster.run_until(LAST_TASKS_TIME, |ServerCluster { context, .. }| {
        let shared = context.lock();
        shared.running_tasks.is_empty() || !may_go_on(&context.plan, &shared)
    })?;
    Ok(())
}

fn may_go_on(plan: &Plan, shared: &Shared) -> bool {
    shared.requests < plan.clients.requests.saturating_add(LAST_TASKS_COMMANDS)
}

struct Thread {
    context: Context,
    number: usize,
    /// Only this thread borrows it.
    client: RefCell<Client>,
}

impl ClientThread for Thread {
    fn number(&self) -> usize {
        self.number
    }

    fn now(&self) -> Duration {
        self.context.now()
    }

    fn sleep(&self, time: Duration) {
        let mut client = self.client.borrow_mut();
        // Some time must pass, or a loop that waits for another client would run for ever.
        client.next_step = self.now().saturating_add(time.max(Duration::from_micros(100)));
        client.wait_for_turn(|shared| may_go_on(&self.context.plan, shared));
    }

    fn send(&self, group: usize, command: Bytes, query: Option<Consistency>) -> Result<Bytes, CallError> {
        let mut client = self.client.borrow_mut();
        client.wait_for_turn(|shared| may_go_on(&self.context.plan, shared));
        let result = client.send_own(group, command, query);
        client.pause();
        assert!(
            result != Err(CallError::NotReadOnly),
            "the state's `query` does not answer this: use `call`"
        );
        result.map(|view| view.user_reply.unwrap_or_default())
    }

    fn state_type(&self, group: usize) -> Option<TypeId> {
        Some(workload::get(group)?.state_type())
    }
}

impl Client {
    /// Sends a request of the user's code, and tells the story of it.
    fn send_own(
        &mut self,
        group: usize,
        command: Bytes,
        query: Option<Consistency>,
    ) -> Result<View, CallError> {
        let Some(mut caller) = self.caller(group) else { fail("the group of a workload was removed") };
        let is_impatient = self.random.per_mille(IMPATIENT);
        if is_impatient {
            caller.timeout = Duration::from_millis(1 << self.random.below(9));
        }
        let context = &self.context;
        let version =
            workload::programs::needed_version(group, &command, query.is_some()).map_err(|broken| {
                context.report(group, Err(broken));
                CallError::TypeMismatch
            })?;
        let request = match query {
            Some(consistency) => Request::Query(consistency, Command::GetUser(version, command)),
            None => Request::Call(Command::User(caller.next_number(), version, command)),
        };
        let told = context.tell(|story, now| {
            let mut text = describe_own(group, &request).unwrap_or_default();
            if !context.plan.groups.is_empty() {
                text = format!("{text} in {}", name_of(group));
            }
            story.add_request(now, format!("client {} {text}", self.id.number))
        });
        let result = caller.send(request);
        if let Some(request) = told {
            let text = match &result {
                Ok(view) => describe_reply(group, view),
                Err(error) if is_impatient => {
                    format!("{} (its timeout was {:?})", describe_error(error), caller.timeout)
                }
                Err(error) => describe_error(error),
            };
            context.tell(|story, now| story.add_reply(request, now, text));
        }
        result
    }
}
