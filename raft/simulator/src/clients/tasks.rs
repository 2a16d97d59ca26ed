//! Runs the client code of a user's workload.
//!
//! The user's code controls its thread, so probes from the main thread are handled whenever that code sends a
//! request or sleeps.

use std::{any::TypeId, rc::Rc, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate::{Consistency, LeadershipChange, Pending, client::CallError, internals::pending};

use super::{Client, POLL, user_request::UserPending};
use crate::{
    Random, os,
    plan::{Plan, Task},
    servers::{
        Step,
        api::Request,
        cluster::ServerCluster,
        ledger::{Command, View},
        program::Program,
        shared::{Context, Shared},
        workload::{self, programs},
    },
    simulation::fail,
    typed::{ClientThread, Release, UserHandle, UserRequest},
};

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
pub(super) fn describe_own(group: usize, request: &Request) -> Option<String> {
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

pub(super) fn describe_reply(group: usize, request: &Request, view: &View) -> String {
    let (Some(workload), Some(reply)) = (workload::get(group), &view.user_reply) else {
        return String::new();
    };
    match request {
        Request::Call(_) => workload.reply_text(reply),
        _ => workload.answer_text(reply),
    }
}

/// Runs the tasks of a group's workload sequentially.
pub(super) fn run_tasks(client: Client, group: usize) {
    let Some(workload) = workload::get(group) else { return };
    let context = client.context.clone();
    let id = client.id;
    let thread = Rc::new(Thread::new(client));
    loop {
        context.lock().running_tasks.remove(&id);
        let task = thread.client().wait_for_task();
        thread.client().start_task(task, group);
        context.lock().running_tasks.insert(id);
        let is_earlier = Random::new(task.seed, "release").per_mille(EARLIER_TASKS);
        let program = match workload.earlier() {
            Some(earlier) if is_earlier => earlier,
            _ => Rc::clone(&workload),
        };
        program.run_client(Rc::clone(&thread) as _, group, &mut Random::new(task.seed, "requests"));
        thread.client().pause();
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
    let thread = Rc::new(Thread::new(client));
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

/// The thread that runs the user's code.
#[derive(Clone)]
pub(super) struct Thread {
    context: Context,
    number: usize,
    /// The client state. Only this thread locks it, but a [`Pending`] must be `Send`.
    client: Arc<Mutex<Client>>,
}

impl Thread {
    fn new(client: Client) -> Self {
        Self {
            context: client.context.clone(),
            number: client.id.number,
            client: Arc::new(Mutex::new(client)),
        }
    }

    pub(super) fn client(&self) -> MutexGuard<'_, Client> {
        self.client
            .try_lock()
            .unwrap_or_else(|| fail("a client and its requests must stay on the client's thread"))
    }

    /// Waits until the user's code may send another request.
    fn take_turn(&self) -> MutexGuard<'_, Client> {
        let mut client = self.client();
        client.wait_for_turn(|shared| may_go_on(&self.context.plan, shared));
        client
    }
}

impl ClientThread for Thread {
    fn number(&self) -> usize {
        self.number
    }

    fn now(&self) -> Duration {
        self.context.now()
    }

    fn sleep(&self, time: Duration) {
        // Some time must pass, or a loop that waits for another client would run forever.
        self.client().next_step = self.now().saturating_add(time.max(Duration::from_micros(100)));
        drop(self.take_turn());
    }

    fn send(
        &self,
        handle: UserHandle,
        request: UserRequest,
        timeout: Option<Duration>,
    ) -> Result<Bytes, CallError> {
        let mut client = self.take_turn();
        let result = client.send_own(handle, request, timeout);
        client.pause();
        result
    }

    fn begin(&self, handle: UserHandle, request: UserRequest) -> Pending<Bytes> {
        let mut client = self.take_turn();
        match client.begin_own(handle, request) {
            Ok(sent) => pending(UserPending::new(self.clone(), &mut client, sent)),
            Err(error) => pending(error),
        }
    }

    fn new_order(&self) -> u64 {
        self.client().pipelines.new_order()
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
}
