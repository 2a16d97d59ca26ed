//! Tests simulated servers, each with a tree of workers. Workers fail, or are suspended in the middle of a
//! step until another server is the leader.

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
    Leadership, Random, Simulation,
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
/// A thread may be suspended before it sends its command, for up to this time.
const SUSPENDED: Duration = Duration::from_secs(1);
/// A thread that is suspended when its server stops leading stays so for this time.
const SUSPENDED_LONG: Duration = Duration::from_secs(2);

/// The calls of one worker. They are kept after the worker has ended, because a suspended thread may still
/// send them.
#[derive(Default)]
struct Line {
    /// The calls to send, and when to send them.
    calls: VecDeque<(Duration, Call)>,
    /// The reply for the latest worker.
    reply: Option<Result<Turn, String>>,
    workers: usize,
}

struct Call {
    command: Command,
    /// The turn of the calling worker, and its position among the workers of this line.
    turn: Option<Turn>,
    worker: usize,
}

/// A worker that leaves its calls to a client, because `on_leadership` cannot block.
struct Simulated {
    task: &'static str,
    token: FencingToken,
    line: Rc<RefCell<Line>>,
    random: Random,
    turn: Option<Turn>,
    is_waiting: bool,
}

impl Worker for Simulated {
    fn start(&mut self) {
        let mut line = self.line.borrow_mut();
        line.workers += 1;
        line.reply = None;
        (self.turn, self.is_waiting) = (None, false);
    }

    fn step(&mut self, now: Duration) -> Result<Duration, String> {
        let mut line = self.line.borrow_mut();
        if self.is_waiting {
            let Some(reply) = line.reply.take() else { return Ok(now) };
            (self.turn, self.is_waiting) = (Some(reply?), false);
        }
        if self.random.per_mille(100) {
            return Err("the printer has jammed".to_owned());
        }
        let task = self.task.to_owned();
        let command = match self.turn {
            None => Command::Start { task, token: self.token },
            Some(Turn { number, .. }) => Command::Finish { task, number },
        };
        // Workers start rarely, so their starts are suspended more often.
        let chances = if self.turn.is_none() { 900 } else { 600 };
        let longest = if self.random.per_mille(chances) { SUSPENDED } else { Duration::ZERO };
        let call = Call { command, turn: self.turn, worker: line.workers };
        line.calls.push_back((now + self.random.duration(Duration::ZERO, longest), call));
        self.is_waiting = true;
        Ok(now)
    }
}

/// Each leader has a tree of workers. Each worker is a client of the cluster.
struct Office<S> {
    state: S,
    trees: RefCell<[Option<(NodeId, Supervisor)>; SERVERS]>,
    lines: [[Rc<RefCell<Line>>; TASKS.len()]; SERVERS],
    /// The leader that has started the worker with this number.
    started: RefCell<BTreeMap<(String, Number), FencingToken>>,
    /// The number of calls that were refused, because their worker had been replaced.
    rejected: Arc<AtomicU64>,
}

impl<S: Default> Office<S> {
    fn new(rejected: &Arc<AtomicU64>) -> Self {
        let (state, trees, lines, started) = Default::default();
        Self { state, trees, lines, started, rejected: Arc::clone(rejected) }
    }
}

impl<S> Office<S> {
    /// Checks the turn that the cluster has given for a call.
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
                assert_eq!(Some(turn.done), before, "two workers do the same page of the {task}");
            }
        }
    }
}

impl<S: Replicated<Command = Command, Reply = Option<Turn>>> TypedWorkload for Office<S> {
    type State = S;

    fn state(&self) -> S {
        self.state.clone()
    }

    fn on_leadership(&self, node: NodeId, now: Duration, leadership: Leadership, random: &mut Random) {
        let place = usize::try_from(node.0).unwrap() % SERVERS;
        let mut trees = self.trees.borrow_mut();
        match leadership {
            Leadership::Started(token) => {
                let worker = |(line, task): (&Rc<RefCell<Line>>, &&'static str)| {
                    let (line, random) = (Rc::clone(line), Random::new(random.number(), task));
                    Box::new(Simulated { task, token, line, random, turn: None, is_waiting: false }) as _
                };
                let workers = self.lines[place].iter().zip(&TASKS).map(worker).collect();
                let mut tree = Supervisor::one_by_one(workers);
                tree.start();
                trees[place] = Some((node, tree));
            }
            Leadership::Held(_) => {
                let tree = trees[place].as_mut().filter(|(owner, _)| *owner == node);
                // If the tree gives up, the program begins again.
                if let Some((_, tree)) = tree
                    && tree.step(now).is_err()
                {
                    tree.start();
                }
            }
            Leadership::Ended(_) => {
                trees[place].take_if(|(owner, _)| *owner == node);
                for line in &self.lines[place] {
                    line.borrow_mut().calls.iter_mut().for_each(|(due, _)| *due = now + SUSPENDED_LONG);
                }
            }
        }
    }

    fn run_client(&self, client: &SimulatedClient<S>, _random: &mut Random) -> TaskResult {
        let line = &self.lines[client.number() / TASKS.len()][client.number() % TASKS.len()];
        if line.borrow().calls.front().is_none_or(|(due, _)| *due > client.now()) {
            return Ok(());
        }
        let Some((_, call)) = line.borrow_mut().calls.pop_front() else { return Ok(()) };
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
        let mut line = line.borrow_mut();
        if call.worker == line.workers {
            line.reply = Some(reply);
        }
        Ok(())
    }

    /// The workers have ended with their servers.
    fn on_restore(&self, _taken: Duration) {
        self.trees.take();
        for line in self.lines.iter().flatten() {
            line.take();
        }
    }
}

/// Adds two changes of the leader to the faults of the seed, because a short plan often has none.
fn short(simulation: Simulation) -> Simulation {
    let simulation = simulation.nodes(SERVERS as u64);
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
        || typed(Office::<Tasks>::new(&rejected)),
    );
    let rejected = rejected.load(Ordering::Relaxed);
    println!("{checked}; {rejected} calls of workers that had been replaced");
    assert!(rejected > 0, "only {rejected} calls of workers that had been replaced");
}

/// A state with a bug: it accepts the steps of replaced workers.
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

/// A state with a bug: it lets a worker start on an earlier leader.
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
fn planted_bug_of_accepting_replaced_workers_is_found() {
    find(|| typed(Office::<IgnoresNumbers>::new(&Arc::default())), "two workers do the same page");
}

#[test]
fn planted_bug_of_ignoring_fencing_tokens_is_found() {
    find(|| typed(Office::<IgnoresTokens>::new(&Arc::default())), "starts");
}
