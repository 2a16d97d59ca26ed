//! Runs the client code of a user's workload.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use quorate::LeadershipChange;

use super::{
    Client, POLL,
    caller::ClientId,
    thread::{Thread, may_go_on},
};
use crate::{
    Random,
    context::{Context, local},
    os::{self, Machine},
    plan::{ClientProgram, Plan, Task},
    servers::program::Program,
    typed::ClientThread as _,
    workload,
};

/// The probability, in thousandths, that a task runs the previous release's client code, if there is any.
const EARLIER_TASKS: u32 = 500;

/// The tasks of all clients.
#[derive(Default)]
pub(crate) struct Tasks {
    /// Whether clients may start new tasks.
    pub(crate) may_begin: bool,
    /// The clients that are currently running a task.
    running: BTreeSet<ClientId>,
    /// When a client was first ready for a task. The start times of tasks are relative to this.
    since: Option<Duration>,
    /// How many tasks each client has started, including those before a restart.
    counts: BTreeMap<usize, usize>,
}

/// Returns the number of clients. They are numbered group by group, starting with the main group.
pub(crate) const fn client_count(plan: &Plan) -> usize {
    (1 + plan.groups.len()) * plan.clients.count
}

/// Starts a process for each client on `machine`.
pub(crate) fn spawn_clients(context: &Context, machine: &Machine) {
    for number in 0..client_count(&context.plan) {
        let group = number / context.plan.clients.count;
        let mut client =
            Client::new(context, ClientId { number, host: None }, ClientProgram::default(), None);
        client.own_group = Some(group);
        machine.start_process(&format!("client {number}")).spawn("client", move || run_tasks(client, group));
    }
}

/// Returns whether no task is running, or none may send another command.
pub(crate) fn are_finished(context: &Context) -> bool {
    local::<Tasks>().borrow().running.is_empty() || !may_go_on(&context.plan, &context.lock())
}

/// Runs the tasks of a group's workload sequentially.
fn run_tasks(client: Client, group: usize) {
    let Some(workload) = workload::get(group) else { return };
    let id = client.id;
    let thread = Rc::new(Thread::new(client));
    loop {
        local::<Tasks>().borrow_mut().running.remove(&id);
        let task = thread.client().wait_for_task();
        thread.client().start_task(task, group);
        local::<Tasks>().borrow_mut().running.insert(id);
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
pub(crate) fn spawn_leader_worker(context: &Context, host: usize, group: usize, server: Arc<Program>) {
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

impl Client {
    /// Waits until the client's next task is due. Never returns if the plan has no more tasks for it.
    fn wait_for_task(&mut self) -> Task {
        let requests_max = self.context.plan.clients.requests;
        loop {
            self.wait_for_turn(|shared| {
                shared.cluster.is_some()
                    && local::<Tasks>().borrow().may_begin
                    && shared.requests < requests_max
            });
            let now = self.context.now();
            let since = *local::<Tasks>().borrow_mut().since.get_or_insert(now);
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
        let started = local::<Tasks>().borrow().counts.get(&client).copied().unwrap_or(0);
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
        *local::<Tasks>().borrow_mut().counts.entry(task.client).or_default() += 1;
        let mut shared = self.context.lock();
        if shared.violation.is_none() {
            shared.trace.activity.tasks.push(task);
        }
    }
}
