//! Runs the client code of a user's workload.
//!
//! The user's code controls its thread, so probes from the main thread are handled whenever that code sends a
//! request or sleeps.

use std::{any::TypeId, cell::RefCell, rc::Rc, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate::{Consistency, LeadershipChange, client::CallError};

use super::{Caller, Client, POLL, waiting::wait_while};
use crate::{
    os,
    plan::{Plan, Task},
    random::Random,
    servers::{
        Step,
        api::Request,
        cluster::ServerCluster,
        ledger::{Command, Query, View},
        names,
        program::Program,
        shared::{Context, Shared, name_of},
        workload::{self, programs},
    },
    simulation::fail,
    typed::{ClientThread, Release, UserRequest},
    violation::BrokenGuarantee,
};

/// The probability, in thousandths, that a call gets a very short timeout.
const IMPATIENT: u32 = 150;

/// The probability, in thousandths, that a task runs the previous release's client code, if there is any.
const EARLIER_TASKS: u32 = 500;

/// How long running tasks may continue after the faults have ended.
const LAST_TASKS_TIME: Duration = Duration::from_secs(10);

/// How many commands running tasks may send beyond the plan's request limit.
const LAST_TASKS_COMMANDS: u64 = 200;

/// Returns the group for which client `number` runs the workload, or `None` if there is no workload. Clients
/// are numbered group by group, starting with the main group.
pub(super) fn group_of(plan: &Plan, number: usize) -> Option<usize> {
    if !workload::exists() {
        return None;
    }
    // Shrinking may remove all clients of the plan, but auxiliary clients remain.
    number.checked_div(plan.clients.count)
}

/// Describes a request for the trace, with its reply if there is one.
pub(super) fn describe(group: usize, request: &Request, reply: Option<&View>) -> String {
    match (describe_own(group, request), reply) {
        (Some(text), Some(view)) => format!("{text} -> {}", describe_reply(group, request, view)),
        (Some(text), None) => text,
        (None, Some(view)) => format!("{request:?} -> position {}", view.position),
        (None, None) => format!("{request:?}"),
    }
}

/// Describes a request from the user's code. Returns `None` for any other request.
fn describe_own(group: usize, request: &Request) -> Option<String> {
    let workload = workload::get(group)?;
    let (verb, consistency, query) = match request {
        Request::Call(Command::User(.., command)) => {
            return Some(format!("calls {}", workload.command_text(command)));
        }
        Request::Query(consistency, query) => ("queries", consistency, query),
        Request::WatchQuery(consistency, query) => ("watches", consistency, query),
        _ => return None,
    };
    let query = workload.query_text(query.user_query()?);
    match consistency {
        Consistency::Linearizable => Some(format!("{verb} {query}")),
        _ => Some(format!("{verb} {query} ({consistency:?})")),
    }
}

fn describe_reply(group: usize, request: &Request, view: &View) -> String {
    let (Some(workload), Some(reply)) = (workload::get(group), &view.user_reply) else {
        return String::new();
    };
    match request {
        Request::Call(_) => workload.reply_text(reply),
        _ => workload.answer_text(reply),
    }
}

/// Returns the name of an error. The full message would not fit on one line of the workload history
/// (`Story`).
fn describe_error(error: &CallError) -> String {
    let text = format!("{error:?}");
    let name = text.split(':').next().unwrap_or_default();
    let effect = if error.may_have_taken_effect() { ", but it may take effect" } else { "" };
    format!("the error `{name}`{effect}")
}

/// Runs the tasks of a group's workload sequentially.
pub(super) fn run_tasks(client: Client, group: usize) {
    let Some(workload) = workload::get(group) else { return };
    let context = client.context.clone();
    let id = client.id;
    let thread =
        Rc::new(Thread { context: context.clone(), number: id.number, client: RefCell::new(client) });
    loop {
        context.lock().running_tasks.remove(&id);
        let task = thread.client.borrow_mut().wait_for_task();
        thread.client.borrow_mut().start_task(task, group);
        context.lock().running_tasks.insert(id);
        let is_earlier = Random::new(task.seed, "release").per_mille(EARLIER_TASKS);
        let program = match workload.earlier() {
            Some(earlier) if is_earlier => earlier,
            _ => Rc::clone(&workload),
        };
        program.run_client(Rc::clone(&thread) as _, group, &mut Random::new(task.seed, "requests"));
        thread.client.borrow_mut().pause();
    }
}

/// Starts the thread that runs the leader-only code of a group's workload, in the process of a server.
pub(in crate::servers) fn spawn_leader_worker(
    context: &Context,
    host: usize,
    group: usize,
    server: Arc<Program>,
) {
    let mut client = Client::auxiliary(context, Some(host), Some(server));
    client.own_group = Some(group);
    os::spawn("leader worker", move || run_leader_worker(client, group));
}

fn run_leader_worker(mut client: Client, group: usize) {
    let Some(workload) = workload::get(group) else { return };
    let Some(changes) = client.wait_for_caller(group).handle.leadership() else { return };
    let context = client.context.clone();
    let thread =
        Rc::new(Thread { context: context.clone(), number: client.id.number, client: RefCell::new(client) });
    for change in changes {
        let LeadershipChange::Started(guard) = change else { continue };
        let mut random =
            Random::new(context.plan.seed, &format!("worker of {group} in {}", guard.token().term));
        while guard.is_held() {
            if workload.run_leader(Rc::clone(&thread) as _, group, &guard, &mut random).is_ok() {
                break;
            }
            thread.sleep(POLL);
        }
    }
}

/// Waits for running tasks to finish and prevents new ones. A task may run forever, so a timeout is not a
/// violation.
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
    /// The client state, which only this thread borrows.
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
        // Some time must pass, or a loop that waits for another client would run forever.
        client.next_step = self.now().saturating_add(time.max(Duration::from_micros(100)));
        client.wait_for_turn(|shared| may_go_on(&self.context.plan, shared));
    }

    fn send(
        &self,
        group: usize,
        release: Release,
        request: UserRequest,
        timeout: Option<Duration>,
    ) -> Result<Bytes, CallError> {
        let mut client = self.client.borrow_mut();
        client.wait_for_turn(|shared| may_go_on(&self.context.plan, shared));
        let result = programs::check_request(group, release, &request)
            .map_err(|broken| report_mismatch(&self.context, group, broken))
            .and_then(|()| client.send_own(group, release, request.clone(), timeout));
        client.pause();
        let response = result?.user_reply.unwrap_or_default();
        programs::check_response(group, release, &request, &response)
            .map_err(|broken| report_mismatch(&self.context, group, broken))?;
        Ok(response)
    }

    fn release_of(&self, group: usize, state: TypeId) -> Option<Release> {
        programs::release_of(group, state)
    }
}

impl Client {
    /// Waits until the client's next task is due. Never returns if the plan has no more tasks for it.
    fn wait_for_task(&mut self) -> Task {
        let requests_max = self.context.plan.clients.requests;
        loop {
            self.wait_for_turn(|shared| {
                shared.cluster.is_some() && shared.may_begin_tasks && shared.requests < requests_max
            });
            let now = self.context.now();
            let since = *self.context.lock().tasks_since.get_or_insert(now);
            let elapsed = now.saturating_sub(since);
            match self.next_task(elapsed) {
                Some(task) if task.at <= elapsed => return task,
                Some(task) => self.next_step = since.saturating_add(task.at),
                None => self.next_step = Duration::MAX,
            }
        }
    }

    /// Returns the client's next task in the plan's list. If the plan has no task list, generates a random
    /// task that is due immediately.
    fn next_task(&self, elapsed: Duration) -> Option<Task> {
        let plan = &self.context.plan;
        let client = self.id.number;
        let started = self.context.lock().task_counts.get(&client).copied().unwrap_or(0);
        if let Some(tasks) = &plan.clients.tasks {
            return tasks.iter().filter(|task| task.client == client).nth(started).copied();
        }
        // Plans are stored with whole microseconds.
        let at = Duration::new(elapsed.as_secs(), elapsed.subsec_micros() * 1000);
        let seed = Random::new(plan.seed, &format!("task {started} of client {client}")).number();
        Some(Task { client, at, seed })
    }

    /// Records a task, and makes its timeouts and pauses independent of earlier tasks.
    fn start_task(&mut self, task: Task, group: usize) {
        // Connect before reseeding. Otherwise connecting would consume random numbers from whichever task
        // happens to run first.
        self.caller(group);
        self.random = Random::new(task.seed, "timing");
        let mut shared = self.context.lock();
        *shared.task_counts.entry(task.client).or_default() += 1;
        if shared.violation.is_none() {
            shared.trace.activity.tasks.push(task);
        }
    }

    /// Increments the request count that shrinking uses. For a command, also draws the seed from which
    /// extreme argument values are generated.
    fn record_request(&mut self, request: &UserRequest) {
        let mut shared = self.context.lock();
        if let UserRequest::Call(command) = request {
            shared.argument_seeds.insert(command.clone(), self.random.number());
        }
        if shared.violation.is_none() {
            shared.trace.activity.requests += 1;
        }
    }

    /// Sends a request from the user's code and records it in the workload history (`Story`).
    fn send_own(
        &mut self,
        group: usize,
        release: Release,
        request: UserRequest,
        timeout: Option<Duration>,
    ) -> Result<View, CallError> {
        let mut caller = self.wait_for_caller(group);
        self.record_request(&request);
        caller.timeout = timeout.unwrap_or(caller.timeout);
        let is_impatient = timeout.is_none() && self.random.per_mille(IMPATIENT);
        if is_impatient {
            caller.timeout = Duration::from_millis(1 << self.random.below(9));
        }
        let context = self.context.clone();
        let request = ledger_request(&caller, release, request)?;
        let sender = match self.id.host {
            Some(host) => format!("the worker on {}", names::server(host)),
            None if release == Release::Earlier => format!("client {} (previous release)", self.id.number),
            None => format!("client {}", self.id.number),
        };
        let told = context.tell(|story, now| {
            let mut text = describe_own(group, &request).unwrap_or_default();
            if !context.plan.groups.is_empty() {
                text = format!("{text} in {}", name_of(group));
            }
            story.add_request(now, format!("{sender} {text}"))
        });
        let result = self.execute(&caller, &request);
        if let Some(event) = told {
            let text = match &result {
                Ok(view) => describe_reply(group, &request, view),
                Err(error) if is_impatient => {
                    format!("{} (its timeout was {:?})", describe_error(error), caller.timeout)
                }
                Err(error) => describe_error(error),
            };
            context.tell(|story, now| story.add_reply(event, now, text));
        }
        result
    }

    /// Returns a group's handle. A local client first waits until its server has started the group.
    fn wait_for_caller(&mut self, group: usize) -> Caller {
        loop {
            match self.caller(group) {
                Some(caller) => return caller,
                None if self.server.is_some() => os::sleep(POLL),
                None => fail("the group of a workload was removed"),
            }
        }
    }

    /// Sends a request and waits for its result. A long wait must not delay probes.
    fn execute(&mut self, caller: &Caller, request: &Request) -> Result<View, CallError> {
        let is_watch = matches!(request, Request::WatchQuery(..));
        if !is_watch && caller.timeout <= self.context.plan.clients.timeout {
            return caller.send(request.clone());
        }
        loop {
            let mut outstanding = caller.begin(request.clone())?;
            let result = wait_while(&mut outstanding.pending, caller.timeout, || {
                if is_watch {
                    return !self.is_suspended();
                }
                self.answer_probe();
                true
            });
            if let Some(result) = result {
                caller.end(&outstanding, &result);
                return result;
            }
            // A watch would keep an idle group from quiescing, so it is cancelled and restarted later.
            drop(outstanding);
            self.wait_for_turn(|_| true);
        }
    }
}

/// Reports that the releases are incompatible. Returns an error to pass to the user's code, which keeps
/// running until the simulation stops.
fn report_mismatch(context: &Context, group: usize, broken: BrokenGuarantee) -> CallError {
    context.report(group, Err(broken));
    CallError::TypeMismatch
}

/// Wraps a request from the user's code in a ledger request.
fn ledger_request(caller: &Caller, release: Release, request: UserRequest) -> Result<Request, CallError> {
    let group = caller.group;
    match request {
        UserRequest::Call(command) => match programs::needed_version(group, &command) {
            Ok(version) => Ok(Request::Call(Command::User(caller.next_number(), version, command))),
            Err(broken) => Err(report_mismatch(&caller.context, group, broken)),
        },
        UserRequest::Query { query, consistency } => {
            let version = programs::query_version(group, &query);
            Ok(Request::Query(consistency, Query::GetUser(version, query)))
        }
        UserRequest::Watch { query, seen, consistency } => {
            let version = programs::query_version(group, &query);
            Ok(Request::WatchQuery(consistency, Query::WatchUser { version, query, seen, group, release }))
        }
    }
}
