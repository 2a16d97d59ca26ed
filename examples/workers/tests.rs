//! Tests simulated servers that each run a supervision tree. Workers fail, or are suspended mid-step until
//! another server becomes the leader.

mod supervising;

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use quorate::{FencingToken, NodeId, Replicated};
use quorate_simulator::{
    Faults, Leadership, Random, Simulation,
    plan::{Action, AdminOp, Planned, Target, Via},
    typed::{SimulatedClient, TaskResult, Typed, TypedWorkload, typed},
};
use serde::{Deserialize, Serialize};

use super::{
    supervisor::{Supervisor, Worker},
    workers::{Command, Number, Tasks, Turn},
};

const TASKS: [&str; 2] = ["letters", "invoices"];
const SERVERS: usize = 3;
/// Maximum time that a worker thread is suspended before sending its command.
const SUSPENDED: Duration = Duration::from_secs(1);
/// How long a suspended worker thread stays suspended after its server loses leadership.
const SUSPENDED_LONG: Duration = Duration::from_secs(2);

/// A worker's queued calls. They outlive the worker, because a suspended thread may still send them.
#[derive(Default)]
struct Mailbox {
    /// The calls to send, and when to send them.
    calls: VecDeque<(Duration, Call)>,
    /// The reply for the latest worker.
    reply: Option<Result<Turn, String>>,
    workers: usize,
}

struct Call {
    command: Command,
    /// The caller's turn. `worker` is its generation among the workers that used this mailbox.
    turn: Option<Turn>,
    worker: usize,
}

/// A worker that delegates its calls to a simulated client, because `on_leadership` must not block.
struct Simulated {
    task: &'static str,
    token: FencingToken,
    mailbox: Rc<RefCell<Mailbox>>,
    random: Random,
    turn: Option<Turn>,
    is_waiting: bool,
}

impl Worker for Simulated {
    fn start(&mut self) {
        let mut mailbox = self.mailbox.borrow_mut();
        mailbox.workers += 1;
        mailbox.reply = None;
        (self.turn, self.is_waiting) = (None, false);
    }

    fn step(&mut self, now: Duration) -> Result<Duration, String> {
        let mut mailbox = self.mailbox.borrow_mut();
        if self.is_waiting {
            let Some(reply) = mailbox.reply.take() else { return Ok(now) };
            (self.turn, self.is_waiting) = (Some(reply?), false);
        }
        if self.random.per_mille(100) {
            return Err("printer jammed".to_owned());
        }
        let task = self.task.to_owned();
        let command = match self.turn {
            None => Command::Start { task, token: self.token },
            Some(Turn { number, .. }) => Command::Finish { task, number },
        };
        // `Start` commands are rare, so delay them with a higher probability.
        let per_mille = if self.turn.is_none() { 900 } else { 600 };
        let longest = if self.random.per_mille(per_mille) { SUSPENDED } else { Duration::ZERO };
        let call = Call { command, turn: self.turn, worker: mailbox.workers };
        mailbox.calls.push_back((now + self.random.duration(Duration::ZERO, longest), call));
        self.is_waiting = true;
        Ok(now)
    }
}

/// A workload in which each leader runs a supervision tree, and each worker is a cluster client.
struct WorkerPool<S> {
    state: S,
    trees: RefCell<[Option<(NodeId, Supervisor)>; SERVERS]>,
    mailboxes: [[Rc<RefCell<Mailbox>>; TASKS.len()]; SERVERS],
    /// The token of the leader that started each worker, keyed by task and worker number.
    started: RefCell<BTreeMap<(String, Number), FencingToken>>,
    /// Number of calls rejected because their worker had been replaced.
    rejected: Arc<AtomicU64>,
}

impl<S: Default> WorkerPool<S> {
    fn new(rejected: &Arc<AtomicU64>) -> Self {
        let (state, trees, mailboxes, started) = Default::default();
        Self { state, trees, mailboxes, started, rejected: Arc::clone(rejected) }
    }
}

impl<S> WorkerPool<S> {
    /// Validates the `Turn` that the cluster returned for a call.
    fn check_turn(&self, call: &Call, turn: Turn) {
        match &call.command {
            Command::Start { task, token } => {
                // Replies may arrive in any order, so compare with the workers before and after this one.
                let mut started = self.started.borrow_mut();
                let (first, own, last) =
                    ((task.clone(), (0, 0)), (task.clone(), turn.number), (task.clone(), (u64::MAX, 0)));
                if let Some((_, earlier)) = started.range(&first..&own).next_back() {
                    assert!(earlier <= token, "{token} starts {task} after {earlier}");
                }
                if let Some((_, later)) = started.range(&own..&last).next() {
                    assert!(token <= later, "{later} starts {task} after {token}");
                }
                assert_eq!(started.insert(own, *token), None, "two workers have the same number");
            }
            Command::Finish { task, .. } => {
                let before = call.turn.map(|turn| turn.done + 1);
                assert_eq!(Some(turn.done), before, "two workers printed the same page of the {task}");
            }
        }
    }
}

impl<S: Replicated<Command = Command, Reply = Option<Turn>>> TypedWorkload for WorkerPool<S> {
    type State = S;

    fn state(&self) -> S {
        self.state.clone()
    }

    fn on_leadership(&self, node: NodeId, now: Duration, leadership: Leadership, random: &mut Random) {
        let place = usize::try_from(node.0).unwrap() % SERVERS;
        let mut trees = self.trees.borrow_mut();
        match leadership {
            Leadership::Started(token) => {
                let worker = |(mailbox, task): (&Rc<RefCell<Mailbox>>, &&'static str)| {
                    let (mailbox, random) = (Rc::clone(mailbox), Random::new(random.number(), task));
                    Box::new(Simulated { task, token, mailbox, random, turn: None, is_waiting: false }) as _
                };
                let workers = self.mailboxes[place].iter().zip(&TASKS).map(worker).collect();
                let mut tree = Supervisor::one_by_one(workers);
                tree.start();
                trees[place] = Some((node, tree));
            }
            Leadership::Held(_) => {
                let tree = trees[place].as_mut().filter(|(owner, _)| *owner == node);
                // If the root supervisor gives up, simulate an application restart.
                if let Some((_, tree)) = tree
                    && tree.step(now).is_err()
                {
                    tree.start();
                }
            }
            Leadership::Ended(_) => {
                trees[place].take_if(|(owner, _)| *owner == node);
                for mailbox in &self.mailboxes[place] {
                    mailbox.borrow_mut().calls.iter_mut().for_each(|(due, _)| *due = now + SUSPENDED_LONG);
                }
            }
        }
    }

    fn run_client(&self, client: &SimulatedClient<S>, _random: &mut Random) -> TaskResult {
        let mailbox = &self.mailboxes[client.number() / TASKS.len()][client.number() % TASKS.len()];
        if mailbox.borrow().calls.front().is_none_or(|(due, _)| *due > client.now()) {
            return Ok(());
        }
        let Some((_, call)) = mailbox.borrow_mut().calls.pop_front() else { return Ok(()) };
        let reply = match client.call(&call.command) {
            Ok(Some(turn)) => {
                self.check_turn(&call, turn);
                Ok(turn)
            }
            Ok(None) => {
                self.rejected.fetch_add(1, Ordering::Relaxed);
                Err("another worker has taken over".to_owned())
            }
            Err(error) => Err(error.to_string()),
        };
        let mut mailbox = mailbox.borrow_mut();
        if call.worker == mailbox.workers {
            mailbox.reply = Some(reply);
        }
        Ok(())
    }

    /// Discards all workers, which stopped along with the old cluster's servers.
    fn on_restore(&self, _taken: Duration) {
        self.trees.take();
        for mailbox in self.mailboxes.iter().flatten() {
            mailbox.take();
        }
    }
}

/// Adds two leadership transfers to the generated fault plan, because short plans often have no leader
/// change.
fn short(simulation: Simulation) -> Simulation {
    // Fencing must also work if a clock error lets two servers hold a guard.
    let simulation = simulation.faults(Faults::all()).nodes(SERVERS as u64);
    let simulation = simulation.fault_phase(Duration::from_secs(8)).clients(SERVERS * TASKS.len());
    let mut plan = simulation.to_plan();
    let transfer =
        Action::Admin { op: AdminOp::Transfer(Target::Follower), via: Via::Admin, interrupt: Duration::ZERO };
    plan.actions.extend([2, 5].map(|second| Planned::new(Duration::from_secs(second), transfer.clone())));
    plan.actions.sort_by_key(|planned| planned.at);
    simulation.plan(plan)
}

#[test]
fn no_two_workers_do_the_same_task() {
    let rejected = Arc::default();
    let checked = Simulation::check(
        1..=4,
        |simulation| short(simulation.restores().extreme_arguments()),
        || typed(WorkerPool::<Tasks>::new(&rejected)),
    );
    let rejected = rejected.load(Ordering::Relaxed);
    println!("{checked}; {rejected} calls from replaced workers");
    assert!(rejected > 0, "only {rejected} calls from replaced workers");
}

/// A buggy state machine that accepts steps from replaced workers.
#[derive(Clone, Default, Serialize, Deserialize)]
struct IgnoresNumbers(Tasks, BTreeMap<String, Number>);

impl Replicated for IgnoresNumbers {
    type Command = Command;
    type Reply = Option<Turn>;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, mut command: Command) -> Option<Turn> {
        let Self(tasks, latest) = self;
        if let Command::Finish { task, number } = &mut command {
            *number = latest.get(task).copied()?;
        }
        let turn = tasks.apply(command.clone())?;
        if let Command::Start { task, .. } = command {
            latest.insert(task, turn.number);
        }
        Some(turn)
    }

    fn query(&self, (): ()) {}
}

/// A buggy state machine that lets a stale leader start a worker.
#[derive(Clone, Default, Serialize, Deserialize)]
struct IgnoresTokens(Tasks, Option<FencingToken>);

impl Replicated for IgnoresTokens {
    type Command = Command;
    type Reply = Option<Turn>;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, mut command: Command) -> Option<Turn> {
        if let Command::Start { token, .. } = &mut command {
            *token = self.1.map_or(*token, |greatest| greatest.max(*token));
            self.1 = Some(*token);
        }
        self.0.apply(command)
    }

    fn query(&self, (): ()) {}
}

fn find(workload: impl Fn() -> Typed + Sync, message: &str) {
    let (seed, violation) = Simulation::first_violation(1..=1_000, short, workload).unwrap();
    println!("seed {seed}: {violation}");
    assert!(violation.message.contains(message), "{violation}");
}

#[test]
fn replaced_worker_bug_is_found() {
    find(|| typed(WorkerPool::<IgnoresNumbers>::new(&Arc::default())), "two workers printed the same page");
}

#[test]
fn ignored_fencing_token_bug_is_found() {
    find(|| typed(WorkerPool::<IgnoresTokens>::new(&Arc::default())), "starts");
}
