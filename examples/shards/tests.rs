//! Tests the sharded store in simulated clusters. Client programs access keys and move slots, using possibly
//! stale routing tables, and may crash between any two steps.
//!
//! The programs use the example's own `Router`.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use linearizability::{Model, Operation, by_key, check};
use quorate::{Replicated, client::CallError};
use quorate_examples::kv_store::{Answer, Command, Query, Reply, Store};
use quorate_simulator::{
    Random, Simulation,
    typed::{SimulatedClient, TaskResult, Typed, TypedWorkload, typed},
};
use serde::{Deserialize, Serialize};

use crate::shards::{Request, Router, SLOTS, Slot, SlotQuery, Slots};

/// Number of groups besides the main group.
const SHARDS: usize = 2;
const KEYS: [&str; 2] = ["a", "b"];
/// Client crashes per 1,000 calls. In half of them, the call is still sent.
const CRASHES: u32 = 40;
/// Upper bound on the calls that one program needs, even if many others move its slot.
const CALLS_MAX: usize = 200;

type SlotReply = (Option<Reply>, Slot);

/// A write, or a read with its result.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Action {
    Put(&'static str, String),
    Get(&'static str, Option<String>),
}

impl Action {
    fn key(&self) -> &'static str {
        match self {
            Self::Put(key, _) | Self::Get(key, _) => key,
        }
    }
}

/// The linearizability model of a single key.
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

/// Observations shared by all client programs in a simulation.
#[derive(Default)]
struct Seen {
    /// The number of programs that were started.
    started: usize,
    /// Routing tables left by finished programs. Each new program starts with one of them.
    maps: Vec<[usize; SLOTS]>,
    /// Operation history, keyed by program number. A write is pending until it is acknowledged.
    history: BTreeMap<usize, Operation<Action>>,
}

/// The workload. Each client runs a series of short-lived programs that use all groups.
#[derive(Clone)]
struct Programs {
    seen: Rc<RefCell<Seen>>,
    bug: Option<Bug>,
    /// Number of requests rejected because the group did not own the key.
    rejections: Arc<AtomicU64>,
}

impl Programs {
    /// Sends a request, or randomly simulates a client crash before or after sending it.
    fn ask(
        &self,
        group: &SimulatedClient<Planted>,
        request: &Request,
        random: &mut Random,
    ) -> Result<SlotReply, CallError> {
        if random.per_mille(CRASHES) {
            if random.per_mille(500) {
                group.call(request)?;
            }
            return Err(CallError::TimedOut);
        }
        let answer = group.call(request)?;
        if let (Request::Use(..), (None, _)) = (request, &answer) {
            self.rejections.fetch_add(1, Ordering::Relaxed);
        }
        Ok(answer)
    }

    /// Reads or writes a key and records the operation in the history.
    fn use_key(
        &self,
        client: &SimulatedClient<Planted>,
        number: usize,
        action: Action,
        execute: impl FnOnce(Action) -> Result<Action, CallError>,
    ) -> Result<(), CallError> {
        let began = client.now();
        if !Register::is_read(&action) {
            self.seen.borrow_mut().history.insert(number, Operation::pending(number, began, action.clone()));
        }
        let action = execute(action)?;
        self.seen
            .borrow_mut()
            .history
            .insert(number, Operation::answered(number, began, client.now(), action));
        Ok(())
    }
}

impl TypedWorkload for Programs {
    type State = Planted;

    fn state(&self) -> Planted {
        Planted { slots: Slots::default(), bug: self.bug, old: BTreeMap::new() }
    }

    fn for_another_group(&self, _group: usize) -> Option<Typed> {
        Some(typed(self.clone()))
    }

    fn run_client(&self, client: &SimulatedClient<Planted>, random: &mut Random) -> TaskResult {
        self.seen.borrow_mut().started += 1;
        let number = self.seen.borrow().started;
        let groups = random.pick(&self.seen.borrow().maps).copied().unwrap_or([0; SLOTS]);
        let (calls, crashes) = (Cell::new(0), RefCell::new(Random::new(random.number(), "crashes")));
        let ask = |group, request| {
            assert!(calls.replace(calls.get() + 1) < CALLS_MAX, "client is not making progress");
            self.ask(&client.group(group), &request, &mut crashes.borrow_mut())
        };
        let read = |group, query| {
            let answer = client.group::<Planted>(group).query(query)?;
            if answer.is_none() {
                self.rejections.fetch_add(1, Ordering::Relaxed);
            }
            Ok(answer)
        };
        // Use a zero backoff, because the router sleeps in real time rather than simulated time.
        let mut router = Router { ask, read, backoff: Duration::ZERO, groups };
        let key = KEYS[random.index(KEYS.len())];
        let result = match random.below(5) {
            0 => router.move_to(usize::from(key.as_bytes()[0]) % SLOTS, random.index(SHARDS + 1)).map(drop),
            kind => {
                let action =
                    if kind <= 2 { Action::Put(key, number.to_string()) } else { Action::Get(key, None) };
                self.use_key(client, number, action, |action| match &action {
                    Action::Put(_, value) => {
                        router.call(
                            key,
                            &Command::Put { key: key.into(), value: value.clone(), expires: None },
                        )?;
                        Ok(action)
                    }
                    Action::Get(..) => match router.query(key, &Query::Get { key: key.into() })? {
                        Answer::Value(seen) => Ok(Action::Get(key, seen)),
                        Answer::Entries(_) => panic!("`Get` returned a list"),
                    },
                })
            }
        };
        self.seen.borrow_mut().maps.push(router.groups);
        Ok(result?)
    }

    /// Writes that had not completed when the backup was taken may be lost.
    fn on_restore(&self, taken: Duration) {
        self.seen.borrow_mut().history.retain(|_, operation| {
            operation.answer = operation.answer.filter(|answered| *answered < taken);
            operation.answer.is_some() || !Register::is_read(&operation.action)
        });
    }

    fn check_end(&self, _state: &Planted) -> Result<(), String> {
        for (key, history) in by_key(self.seen.borrow().history.values().cloned(), Action::key) {
            check::<Register>(&history, &None).map_err(|error| format!("key {key}: {error}"))?;
        }
        Ok(())
    }
}

/// A common sharding bug to inject.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Bug {
    /// A group keeps serving reads for a slot that has moved.
    StaleReads,
    /// A stale move step is applied if it arrives late.
    LateSteps,
}

/// The example's state machine, optionally with an injected bug.
#[derive(Clone, Serialize, Deserialize)]
struct Planted {
    slots: Slots,
    bug: Option<Bug>,
    /// The data of slots that have moved.
    old: BTreeMap<usize, Store>,
}

impl Replicated for Planted {
    type Command = Request;
    type Reply = SlotReply;
    type Query = SlotQuery;
    type Answer = Option<Answer>;

    fn apply(&mut self, request: Request) -> SlotReply {
        if let Request::Update(slot, Slot { step: (_, true), .. }) = &request
            && self.bug == Some(Bug::LateSteps)
        {
            self.slots.0.remove(slot);
        }
        let reply = self.slots.apply(request.clone());
        if let Request::Update(slot, _) = request
            && let (_, Slot { step: (_, false), data: Some(data), .. }) = &reply
        {
            self.old.insert(slot, data.clone());
        }
        reply
    }

    fn query(&self, request: SlotQuery) -> Option<Answer> {
        let answer = self.slots.query(request.clone());
        if answer.is_none() && self.bug == Some(Bug::StaleReads) {
            return Some(self.old.get(&request.slot)?.query(request.query));
        }
        answer
    }
}

fn short(simulation: Simulation) -> Simulation {
    simulation.nodes(3).groups(SHARDS).fault_phase(Duration::from_secs(3)).clients(3)
}

/// Returns a workload that uses all shards. `rejections` counts requests sent to the wrong group.
fn programs(bug: Option<Bug>, rejections: &Arc<AtomicU64>) -> Typed {
    typed(Programs { seen: Rc::default(), bug, rejections: Arc::clone(rejections) })
}

#[test]
fn no_write_is_lost_while_slots_move() {
    let rejections = Arc::default();
    let checked = Simulation::check(
        1..=4,
        |simulation| short(simulation).restores().extreme_arguments(),
        || programs(None, &rejections),
    );
    let rejections = rejections.load(Ordering::Relaxed);
    println!("{checked}; {rejections} requests were sent to the wrong group");
    // Make sure that the simulations exercised enough faults and requests.
    assert!(checked.counts.faults() > 3 && rejections > 30, "{checked}, {rejections} rejections");
}

#[test]
fn injected_bugs_are_found() {
    for bug in [Bug::LateSteps, Bug::StaleReads] {
        let workload = || programs(Some(bug), &Arc::default());
        let found = Simulation::first_violation(1..=200, short, workload);
        let (seed, violation) = found.expect("the bug should be detected");
        assert!(violation.message.contains("not linearizable"), "{bug:?}: seed {seed}: {violation}");
    }
}
