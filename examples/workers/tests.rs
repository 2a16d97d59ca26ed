//! Tests simulated servers, each with a tree of workers. Workers fail, or are suspended in the middle of a
//! step until another server is the leader.

mod supervising;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    rc::Rc,
    time::Duration,
};

use quorate::{FencingToken, NodeId, Replicated, client::CallError};
use quorate_simulator::{
    Leadership, Random, Simulation,
    plan::{Action, AdminOp, Planned, Target, Via},
    typed::{Done, Step, Typed, TypedWorkload, typed},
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
    under_way: Option<Call>,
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

/// A worker with non-blocking calls, because a simulation runs in a single thread.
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
    trees: [Option<(NodeId, Supervisor)>; SERVERS],
    lines: [[Rc<RefCell<Line>>; TASKS.len()]; SERVERS],
    /// The leader that has started the worker with this number.
    started: BTreeMap<(String, Number), FencingToken>,
    /// The number of calls that were refused, because their worker had been replaced.
    refused: Rc<Cell<u64>>,
    finished: u64,
}

impl<S: Default> Office<S> {
    fn new(refused: &Rc<Cell<u64>>) -> Self {
        let (state, trees, lines) = Default::default();
        Self { state, trees, lines, started: BTreeMap::new(), refused: Rc::clone(refused), finished: 0 }
    }
}

impl<S: Replicated<Command = Command, Reply = Option<Turn>>> TypedWorkload for Office<S> {
    type State = S;

    fn state(&self) -> S {
        self.state.clone()
    }

    fn on_leadership(&mut self, node: NodeId, now: Duration, leadership: Leadership, random: &mut Random) {
        let place = usize::try_from(node.0).unwrap() % SERVERS;
        match leadership {
            Leadership::Started(token) => {
                let worker = |(line, task): (&Rc<RefCell<Line>>, &&'static str)| {
                    let (line, random) = (Rc::clone(line), Random::new(random.number(), task));
                    Box::new(Simulated { task, token, line, random, turn: None, is_waiting: false }) as _
                };
                let workers = self.lines[place].iter().zip(&TASKS).map(worker).collect();
                let mut tree = Supervisor::one_by_one(workers);
                tree.start();
                self.trees[place] = Some((node, tree));
            }
            Leadership::Held(_) => {
                let tree = self.trees[place].as_mut().filter(|(owner, _)| *owner == node);
                // If the tree gives up, the program begins again.
                if let Some((_, tree)) = tree
                    && tree.step(now).is_err()
                {
                    tree.start();
                }
            }
            Leadership::Ended(_) => {
                self.trees[place].take_if(|(owner, _)| *owner == node);
                for line in &self.lines[place] {
                    line.borrow_mut().calls.iter_mut().for_each(|(due, _)| *due = now + SUSPENDED_LONG);
                }
            }
        }
    }

    fn next(&mut self, client: usize, now: Duration, _random: &mut Random) -> Step<Command> {
        let mut line = self.lines[client / TASKS.len()][client % TASKS.len()].borrow_mut();
        if line.calls.front().is_none_or(|(due, _)| *due > now) {
            return Step::Pause;
        }
        line.under_way = line.calls.pop_front().map(|(_, call)| call);
        line.under_way.as_ref().map_or(Step::Pause, |call| Step::Call(call.command.clone()))
    }

    /// The workers have ended with their servers.
    fn on_restore(&mut self, _taken: Duration) {
        (self.trees, self.lines) = Default::default();
    }

    fn on_done(&mut self, done: Done<S>) {
        let mut line = self.lines[done.client / TASKS.len()][done.client % TASKS.len()].borrow_mut();
        let Some(call) = line.under_way.take() else { return };
        let reply = match (done.result, done.command) {
            (Ok(Some(turn)), Command::Start { task, token }) => {
                // Replies may arrive in any order, so compare with the workers before and after this one.
                let (first, own, last) =
                    ((task.clone(), (0, 0)), (task.clone(), turn.number), (task.clone(), (u64::MAX, 0)));
                if let Some((_, earlier)) = self.started.range(&first..&own).next_back() {
                    assert!(*earlier <= token, "{token} starts {task} after {earlier}");
                }
                if let Some((_, later)) = self.started.range(&own..&last).next() {
                    assert!(token <= *later, "{later} starts {task} after {token}");
                }
                assert_eq!(self.started.insert(own, token), None, "two workers have the same number");
                Ok(turn)
            }
            (Ok(Some(turn)), Command::Finish { task, .. }) => {
                let before = call.turn.map(|turn| turn.done + 1);
                assert_eq!(Some(turn.done), before, "two workers do the same page of the {task}");
                self.finished += 1;
                Ok(turn)
            }
            (Ok(None), _) => {
                self.refused.set(self.refused.get() + 1);
                Err("another worker has taken over".to_owned())
            }
            (Err(error), _) => Err(CallError::to_string(&error)),
        };
        if call.worker == line.workers {
            line.reply = Some(reply);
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
    let refused = Rc::default();
    let checked = Simulation::check(
        1..=4,
        |simulation| short(simulation.restores().extreme_arguments()),
        || typed(Office::<Tasks>::new(&refused)),
    );
    let refused = refused.get();
    println!("{checked}; {refused} calls of workers that had been replaced");
    assert!(refused > 0, "only {refused} calls of workers that had been replaced");
}

/// A state with a bug: it accepts the steps of replaced workers.
#[derive(Clone, Default, Serialize, Deserialize)]
struct IgnoresNumbers(Tasks, BTreeMap<String, Number>);

impl Replicated for IgnoresNumbers {
    type Command = Command;
    type Reply = Option<Turn>;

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
}

/// A state with a bug: it lets a worker start on an earlier leader.
#[derive(Clone, Default, Serialize, Deserialize)]
struct IgnoresTokens(Tasks, Option<FencingToken>);

impl Replicated for IgnoresTokens {
    type Command = Command;
    type Reply = Option<Turn>;

    fn apply(&mut self, mut command: Command) -> Option<Turn> {
        if let Command::Start { token, .. } = &mut command {
            *token = self.1.map_or(*token, |greatest| greatest.max(*token));
            self.1 = Some(*token);
        }
        self.0.apply(command)
    }
}

fn find(workload: impl Fn() -> Typed, message: &str) {
    let (seed, violation) = Simulation::first_violation(1..=1_000, short, workload).unwrap();
    println!("seed {seed}: {violation}");
    assert!(violation.message.contains(message), "{violation}");
}

#[test]
fn planted_bug_of_accepting_replaced_workers_is_found() {
    find(|| typed(Office::<IgnoresNumbers>::new(&Rc::default())), "two workers do the same page");
}

#[test]
fn planted_bug_of_ignoring_fencing_tokens_is_found() {
    find(|| typed(Office::<IgnoresTokens>::new(&Rc::default())), "starts");
}
