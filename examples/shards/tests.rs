//! Tests the store in simulated clusters. Programs use keys and move slots, each with a possibly outdated map
//! of the slots, and crash between any two steps.
//!
//! They run the code of the example itself, with [`replay`].

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use linearizability::{Model, Operation, by_key, check};
use quorate::{Replicated, client::CallError};
use quorate_examples::{
    kv_store::{Command, Reply, Store},
    replay::replay,
};
use quorate_simulator::{
    Random, Simulation,
    typed::{Done, Step, Typed, TypedWorkload, typed},
};
use serde::{Deserialize, Serialize};

use crate::shards::{Request, Router, SLOTS, Slot, Slots};

/// The number of groups in addition to the first one.
const SHARDS: usize = 2;
const KEYS: [&str; 2] = ["a", "b"];
/// The number of programs that run at the same time.
const PROGRAMS: usize = 10;
/// How many of a thousand calls are the last one before the program crashes. Half of these calls are still
/// sent.
const CRASHES: u32 = 40;
/// No program needs more calls than this, even if many others move its slot.
const CALLS_MAX: usize = 200;

type Answer = (Option<Reply>, Slot);

/// The task of a program.
enum Task {
    Use(Action),
    /// Moves a slot to a group.
    Move(usize, usize),
}

/// A write, or a read with its result.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Action {
    Put(&'static str, String),
    Get(&'static str, Option<String>),
}

struct Program {
    task: Task,
    began: Duration,
    /// The groups in which the program first looks for each slot.
    groups: [usize; SLOTS],
    answers: Vec<Result<Answer, CallError>>,
    /// The next request and its group. `None` while the program waits for the answer.
    question: Option<(usize, Request)>,
}

impl Program {
    /// Runs the program up to its next question, or to its end. Returns the result at the end.
    fn go_on(&mut self) -> Option<Result<Option<Reply>, CallError>> {
        assert!(self.answers.len() < CALLS_MAX, "a program gets nowhere");
        let mut groups = self.groups;
        let end = replay(&self.answers, |ask| {
            let ask = |group, request| ask((group, request));
            let mut router = Router { ask, patience: Duration::ZERO, groups };
            let result = match &self.task {
                Task::Use(action) => router.call(action.key(), &action.command()).map(Some),
                Task::Move(slot, group) => router.move_to(*slot, *group).map(|_| None),
            };
            groups = router.groups;
            result
        });
        match end {
            Ok(result) => {
                self.groups = groups;
                Some(result)
            }
            Err(question) => {
                self.question = Some(question);
                None
            }
        }
    }
}

impl Action {
    fn key(&self) -> &'static str {
        match self {
            Self::Put(key, _) | Self::Get(key, _) => key,
        }
    }

    fn command(&self) -> Command {
        match self {
            Self::Put(key, value) => Command::Put { key: (*key).into(), value: value.clone(), expires: None },
            Self::Get(key, _) => Command::Get { key: (*key).into() },
        }
    }
}

/// One key.
struct Register;

impl Model for Register {
    type State = Option<String>;
    type Action = Action;

    fn step(state: &Option<String>, action: &Action) -> Option<Option<String>> {
        match action {
            Action::Put(_, value) => Some(Some(value.clone())),
            Action::Get(_, seen) => (seen == state).then(|| state.clone()),
        }
    }

    fn is_read(action: &Action) -> bool {
        matches!(action, Action::Get(..))
    }

    fn overwrites(action: &Action) -> bool {
        matches!(action, Action::Put(..))
    }
}

/// All programs of a simulation.
#[derive(Default)]
struct Programs {
    running: BTreeMap<usize, Program>,
    /// The number of programs that were started.
    started: usize,
    /// The maps of programs that have ended. New programs start with one of them.
    maps: Vec<[usize; SLOTS]>,
    history: Vec<Operation<Action>>,
}

impl Programs {
    fn start(&mut self, now: Duration, random: &mut Random) {
        self.started += 1;
        let key = KEYS[random.index(KEYS.len())];
        let task = match random.below(5) {
            0 => Task::Move(usize::from(key.as_bytes()[0]) % SLOTS, random.index(SHARDS + 1)),
            1 | 2 => Task::Use(Action::Put(key, self.started.to_string())),
            _ => Task::Use(Action::Get(key, None)),
        };
        let groups = random.pick(&self.maps).copied().unwrap_or([0; SLOTS]);
        let mut program = Program { task, began: now, groups, answers: Vec::new(), question: None };
        program.go_on();
        self.running.insert(self.started, program);
    }

    fn end_all(&mut self) {
        let running: Vec<_> = self.running.keys().copied().collect();
        running.into_iter().for_each(|number| self.end(number, Duration::ZERO, Err(CallError::TimedOut)));
    }

    /// A backup from the time `taken` is restored. It may lack the writes that had not ended then.
    fn restore(&mut self, taken: Duration) {
        self.end_all();
        for operation in &mut self.history {
            operation.answer = operation.answer.filter(|answered| *answered < taken);
        }
        self.history.retain(|operation| operation.answer.is_some() || !Register::is_read(&operation.action));
    }

    /// A program has ended, or crashed.
    fn end(&mut self, number: usize, now: Duration, result: Result<Option<Reply>, CallError>) {
        let Some(program) = self.running.remove(&number) else { return };
        self.maps.push(program.groups);
        let (began, Task::Use(action)) = (program.began, program.task) else { return };
        match (action, result) {
            (Action::Get(key, _), Ok(Some(Reply::Value(seen)))) => {
                self.history.push(Operation::answered(number, began, now, Action::Get(key, seen)));
            }
            (action @ Action::Put(..), Ok(_)) => {
                self.history.push(Operation::answered(number, began, now, action));
            }
            // It may still take effect.
            (action @ Action::Put(..), Err(_)) => {
                self.history.push(Operation::pending(number, began, action));
            }
            (Action::Get(..), _) => {}
        }
    }
}

/// The clients of one group. Each sends a question of a program to the group, and returns the answer to the
/// program.
struct Couriers {
    group: usize,
    programs: Rc<RefCell<Programs>>,
    /// The program for which each client works.
    running: BTreeMap<usize, usize>,
    bug: Option<Bug>,
    /// How often a group has refused a key that it does not have.
    refusals: Rc<Cell<usize>>,
}

impl TypedWorkload for Couriers {
    type State = Planted;

    fn state(&self) -> Planted {
        Planted { slots: Slots::default(), bug: self.bug, old: BTreeMap::new() }
    }

    fn for_another_group(&self, group: usize) -> Option<Typed> {
        let (programs, refusals) = (Rc::clone(&self.programs), Rc::clone(&self.refusals));
        Some(typed(Self { group, programs, running: BTreeMap::new(), bug: self.bug, refusals }))
    }

    fn next(&mut self, client: usize, now: Duration, random: &mut Random) -> Step<Request> {
        let mut programs = self.programs.borrow_mut();
        while programs.running.len() < PROGRAMS {
            programs.start(now, random);
        }
        let is_for_us = |(_, program): &(&usize, &mut Program)| {
            program.question.as_ref().is_some_and(|(group, _)| *group == self.group)
        };
        let Some((&number, program)) = programs.running.iter_mut().find(is_for_us) else {
            return Step::Pause;
        };
        let question = program.question.take();
        if random.per_mille(CRASHES) {
            programs.end(number, now, Err(CallError::TimedOut));
            if random.per_mille(500) {
                return Step::Pause;
            }
        }
        self.running.insert(client, number);
        question.map_or(Step::Pause, |(_, request)| Step::Call(request))
    }

    fn on_done(&mut self, done: Done<Planted>) {
        let mut programs = self.programs.borrow_mut();
        if let (Request::Use(..), Ok((None, _))) = (&done.command, &done.result) {
            self.refusals.update(|refusals| refusals + 1);
        }
        let Some(number) = self.running.remove(&done.client) else { return };
        let Some(program) = programs.running.get_mut(&number) else { return };
        program.answers.push(done.result);
        if let Some(result) = program.go_on() {
            programs.end(number, done.ended, result);
        }
    }

    fn on_restore(&mut self, taken: Duration) {
        self.running.clear();
        if self.group == 0 {
            self.programs.borrow_mut().restore(taken);
        }
    }

    fn check_end(&mut self, _state: &Planted) -> Result<(), String> {
        let mut programs = self.programs.borrow_mut();
        programs.end_all();
        for (key, history) in by_key(programs.history.iter().cloned(), Action::key) {
            check::<Register>(&history, &None).map_err(|error| format!("key {key}: {error}"))?;
        }
        Ok(())
    }
}

/// A common mistake.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Bug {
    /// A group still answers reads for a slot that has moved.
    OldReads,
    /// An old step of a move takes effect if it arrives late.
    LateSteps,
}

/// The state of the example, with or without a bug.
#[derive(Clone, Serialize, Deserialize)]
struct Planted {
    slots: Slots,
    bug: Option<Bug>,
    /// The data of slots that have moved.
    old: BTreeMap<usize, Store>,
}

impl Replicated for Planted {
    type Command = Request;
    type Reply = Answer;

    fn apply(&mut self, request: Request) -> Answer {
        if let Request::Update(slot, Slot { step: (_, true), .. }) = &request
            && self.bug == Some(Bug::LateSteps)
        {
            self.slots.0.remove(slot);
        }
        let answer = self.slots.apply(request.clone());
        match (request, &answer) {
            (Request::Update(slot, _), (_, Slot { step: (_, false), data: Some(data), .. })) => {
                self.old.insert(slot, data.clone());
            }
            (Request::Use(slot, command), (None, _)) if self.bug == Some(Bug::OldReads) => {
                let reply = self.old.get(&slot).and_then(|data| data.query(&command));
                return (reply, Slot::default());
            }
            _ => {}
        }
        answer
    }
}

fn short(simulation: Simulation) -> Simulation {
    simulation.nodes(3).groups(SHARDS).fault_phase(Duration::from_secs(3)).clients(4)
}

/// Programs that use all shards. `refusals` counts how often a program looked for a key in the wrong group.
fn programs(bug: Option<Bug>, refusals: &Rc<Cell<usize>>) -> Typed {
    let (programs, refusals) = (Rc::default(), Rc::clone(refusals));
    typed(Couriers { group: 0, programs, running: BTreeMap::new(), bug, refusals })
}

#[test]
fn no_write_is_lost_while_slots_move() {
    let refusals = Rc::default();
    let checked = Simulation::check(
        1..=4,
        |simulation| short(simulation).restores().extreme_arguments(),
        || programs(None, &refusals),
    );
    let refusals = refusals.get();
    println!("{checked}; {refusals} commands came to a group that did not have the key");
    // The simulations must have caused enough faults and requests.
    assert!(checked.counts.faults() > 3 && refusals > 30, "{checked}, {refusals} refusals");
}

#[test]
fn a_bug_in_moving_is_found() {
    for bug in [Bug::LateSteps, Bug::OldReads] {
        let workload = || programs(Some(bug), &Rc::default());
        let found = Simulation::first_violation(1..=200, short, workload);
        let (seed, violation) = found.expect("a bug was planted");
        assert!(violation.message.contains("not linearizable"), "{bug:?}: seed {seed}: {violation}");
    }
}
