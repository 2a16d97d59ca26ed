//! Tests that no money is lost and every transfer is resolved, even if clients crash at any point. One test
//! explores all interleavings, and another runs simulated clusters.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    convert::Infallible,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use quorate::{Replicated, client::CallError};
use quorate_simulator::{
    Random, Simulation,
    typed::{SimulatedClient, TaskResult, Typed, TypedWorkload, typed},
};
use serde::{Deserialize, Serialize};

use super::{
    Bank, Command,
    transfer::{settle, transfer},
};

/// Group numbers.
const PAYER: usize = 0;
const PAYEE: usize = 1;

/// The initial balance of each account.
const BALANCE: u64 = 1_000_000;

/// Client crashes per 1,000 calls. A crash happens before the call is sent.
const CRASHES: u32 = 80;

/// A bug that the tests must find.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
enum Bug {
    /// The payer's group forgets the decision before the payee's group has finished.
    ForgetsEarly,
    /// An unknown transfer is presumed committed.
    AssumesCommitted,
    /// Clients continue their transfers in a restored cluster.
    OutlivesRestore,
}

/// One group's state machine, optionally with an injected bug.
#[derive(Clone, Serialize, Deserialize)]
struct Tested {
    bank: Bank,
    bug: Option<Bug>,
}

impl Replicated for Tested {
    type Command = Command;
    type Reply = Option<u64>;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, command: Command) -> Option<u64> {
        let decided = if let Command::Decide { number, .. } = command { Some(number) } else { None };
        let reply = self.bank.apply(command);
        match (self.bug, decided) {
            (Some(Bug::ForgetsEarly), Some(number)) => _ = self.bank.apply(Command::Forget { number }),
            (Some(Bug::AssumesCommitted), Some(number)) => return Some(number),
            _ => {}
        }
        reply
    }

    fn query(&self, (): ()) {}
}

/// Returns the initial states of the payer's group (Ada) and the payee's group (Bob).
fn banks(bug: Option<Bug>) -> [Tested; 2] {
    ["ada", "bob"].map(|name| {
        let accounts = [(name.to_owned(), BALANCE)].into();
        Tested { bank: Bank { accounts, ..Bank::default() }, bug }
    })
}

fn in_flight(side: usize, bank: &Bank) -> Vec<u64> {
    if side == PAYEE {
        return bank.incoming.keys().copied().collect();
    }
    bank.outgoing.keys().chain(&bank.committed).copied().collect()
}

/// Resolves all pending transfers, as `sweep` does. Returns the total that Ada paid.
fn end(banks: [Tested; 2]) -> Result<u64, String> {
    let banks = RefCell::new(banks);
    let numbers = || -> Vec<u64> {
        let banks = banks.borrow();
        [PAYER, PAYEE].into_iter().flat_map(|side| in_flight(side, &banks[side].bank)).collect()
    };
    for number in numbers() {
        let call = |side: usize, command| Ok::<_, Infallible>(banks.borrow_mut()[side].apply(command));
        let Ok(_) = settle(&call, number, false);
    }
    if !numbers().is_empty() {
        return Err(format!("transfers {:?} are never resolved", numbers()));
    }
    let banks = banks.into_inner();
    let (ada, bob) = (banks[PAYER].bank.accounts["ada"], banks[PAYEE].bank.accounts["bob"]);
    if ada + bob != 2 * BALANCE {
        return Err(format!("Ada paid {}, but Bob received {}", BALANCE - ada, bob - BALANCE));
    }
    Ok(BALANCE - ada)
}

/// A resumable client program. Its only state is the replies received so far, and it resumes by replaying
/// them from the start.
#[derive(Clone)]
struct Program {
    task: Task,
    replies: Vec<Option<u64>>,
}

#[derive(Clone, Copy)]
enum Task {
    /// Ada pays Bob this amount.
    Transfer(u32),
    /// Resolves another client's transfer.
    Settle(u64),
}

impl Program {
    fn new(task: Task) -> Self {
        Self { task, replies: Vec::new() }
    }

    /// Returns the result of the program, or the next command that it sends.
    fn resume(&self) -> Result<bool, (usize, Command)> {
        let replies = RefCell::new(self.replies.iter());
        let call = |side, command| replies.borrow_mut().next().copied().ok_or((side, command));
        self.task.run(&call)
    }
}

impl Task {
    fn run<E>(self, call: &dyn Fn(usize, Command) -> Result<Option<u64>, E>) -> Result<bool, E> {
        match self {
            Self::Transfer(amount) => transfer(call, "ada", "bob", amount),
            Self::Settle(number) => settle(call, number, false),
        }
    }

    /// Returns the maximum amount that the task can pay.
    fn amount(self) -> u64 {
        if let Self::Transfer(amount) = self { amount.into() } else { 0 }
    }
}

/// Explores every interleaving of the programs, crashing all of them at each point. Returns the number of
/// crash points checked.
fn explore(banks: &[Tested; 2], programs: &[Program]) -> Result<u64, String> {
    let paid = end(banks.clone())?;
    if let Ok(is_paid) = programs[0].resume()
        && is_paid != (paid > 0)
    {
        return Err(format!("transfer returned {is_paid}, but the amount paid is {paid}"));
    }
    let mut points = 1;
    for (number, program) in programs.iter().enumerate() {
        let Err((side, command)) = program.resume() else { continue };
        // Other clients cannot know about a transfer before it starts.
        if let Task::Settle(transfer) = program.task
            && program.replies.is_empty()
            && ![PAYER, PAYEE].into_iter().any(|side| in_flight(side, &banks[side].bank).contains(&transfer))
        {
            continue;
        }
        let (mut banks, mut programs) = (banks.clone(), programs.to_vec());
        programs[number].replies.push(banks[side].apply(command));
        points += explore(&banks, &programs)?;
    }
    Ok(points)
}

#[test]
fn transfer_survives_crashes_at_every_step_in_every_interleaving() {
    let programs = [Task::Transfer(30), Task::Settle(1), Task::Settle(1)].map(Program::new);
    let points = explore(&banks(None), &programs).unwrap();
    println!("{points} points");
    assert!(points > 1_000, "only {points} points");
    for bug in [Bug::ForgetsEarly, Bug::AssumesCommitted] {
        println!("{bug:?}: {}", explore(&banks(Some(bug)), &programs).unwrap_err());
    }
}

/// State shared by both groups' workloads.
#[derive(Default)]
struct Shared {
    /// The program that each client runs.
    programs: BTreeMap<usize, Program>,
    /// Each group's pending transfers, read from a possibly stale replica.
    in_flight: [Vec<u64>; 2],
    /// Confirmed payments, as (confirmation time, amount).
    paid: Vec<(Duration, u64)>,
    /// Total amount of payments whose outcome is unknown.
    in_doubt: u64,
    /// The final state of the payer's group.
    payer: Option<Tested>,
}

/// The workload for one group. Clients of the payer's group send commands to both groups.
#[derive(Clone)]
struct Clients {
    side: usize,
    bug: Option<Bug>,
    shared: Rc<RefCell<Shared>>,
    /// Number of committed transfers completed by another client.
    rescued: Arc<AtomicU64>,
}

impl Clients {
    /// Returns a new program for a client or, with `Bug::OutlivesRestore`, the one it was running before the
    /// restore.
    fn program_of(&self, client: usize, random: &mut Random) -> Program {
        let shared = &mut *self.shared.borrow_mut();
        if let Some(program) = shared.programs.get(&client).filter(|_| self.bug == Some(Bug::OutlivesRestore))
        {
            return program.clone();
        }
        let task = match random.pick(&shared.in_flight.concat()) {
            Some(number) if random.per_mille(300) => Task::Settle(*number),
            Some(_) | None => Task::Transfer(1 << random.below(6)),
        };
        shared.in_doubt += task.amount();
        shared.programs.insert(client, Program::new(task));
        Program::new(task)
    }
}

impl TypedWorkload for Clients {
    type State = Tested;

    fn state(&self) -> Tested {
        banks(self.bug)[self.side].clone()
    }

    fn run_client(&self, client: &SimulatedClient<Tested>, random: &mut Random) -> TaskResult {
        if self.side == PAYEE {
            return Ok(());
        }
        let Program { task, replies } = self.program_of(client.number(), random);
        let (known, random) = (RefCell::new(replies.into_iter()), RefCell::new(random));
        let result = task.run(&|side, command| {
            if let Some(reply) = known.borrow_mut().next() {
                return Ok(reply);
            }
            if random.borrow_mut().per_mille(CRASHES) {
                return Err(CallError::TimedOut);
            }
            let reply = client.group::<Tested>(side).call(command)?;
            let programs = &mut self.shared.borrow_mut().programs;
            programs.entry(client.number()).and_modify(|program| program.replies.push(reply));
            Ok(reply)
        });
        let mut shared = self.shared.borrow_mut();
        shared.programs.remove(&client.number());
        let is_paid = result?;
        shared.in_doubt -= task.amount();
        match task {
            Task::Transfer(amount) if is_paid => shared.paid.push((client.now(), amount.into())),
            Task::Settle(_) if is_paid => _ = self.rescued.fetch_add(1, Ordering::Relaxed),
            Task::Transfer(_) | Task::Settle(_) => {}
        }
        Ok(())
    }

    fn on_restore(&self, taken: Duration) {
        let shared = &mut *self.shared.borrow_mut();
        shared.in_doubt +=
            shared.paid.extract_if(.., |(known, _)| *known >= taken).map(|(_, amount)| amount).sum::<u64>();
        shared.in_flight = Default::default();
    }

    fn check(&self, state: &Tested) -> Result<(), String> {
        self.shared.borrow_mut().in_flight[self.side] = in_flight(self.side, &state.bank);
        Ok(())
    }

    fn check_end(&self, state: &Tested) -> Result<(), String> {
        let mut shared = self.shared.borrow_mut();
        if self.side == PAYER {
            shared.payer = Some(state.clone());
            return Ok(());
        }
        let payer = shared.payer.take().ok_or("the payer's group has no state")?;
        let paid = end([payer, state.clone()])?;
        let least: u64 = shared.paid.iter().map(|(_, amount)| amount).sum();
        let possible = least..=least + shared.in_doubt;
        if possible.contains(&paid) { Ok(()) } else { Err(format!("paid {paid}, expected {possible:?}")) }
    }

    fn for_another_group(&self, number: usize) -> Option<Typed> {
        (number == PAYEE).then(|| typed(Self { side: PAYEE, ..self.clone() }))
    }
}

/// Configures two groups on three servers, with clients that move money between them.
fn two_groups(simulation: Simulation) -> Simulation {
    simulation
        .nodes(3)
        .groups(1)
        .clients(3)
        .fault_phase(Duration::from_secs(3))
        .restores()
        .extreme_arguments()
}

#[test]
fn no_money_is_lost_between_two_groups() {
    let rescued = Arc::new(AtomicU64::new(0));
    let workload = || {
        let (shared, rescued) = (Rc::default(), Arc::clone(&rescued));
        typed(Clients { side: PAYER, bug: None, shared, rescued })
    };
    let checked = Simulation::check(1..=4, two_groups, workload);
    let rescued = rescued.load(Ordering::Relaxed);
    println!("{checked}; {rescued} committed transfers were completed by other clients");
    assert!(checked.counts.faults() > 3 && rescued > 0, "{checked}, {rescued}");
}

#[test]
fn injected_bugs_are_found() {
    for bug in [Bug::ForgetsEarly, Bug::AssumesCommitted, Bug::OutlivesRestore] {
        let workload =
            || typed(Clients { side: PAYER, bug: Some(bug), shared: Rc::default(), rescued: Arc::default() });
        let found = Simulation::first_violation(1..=200, two_groups, workload);
        let (seed, violation) = found.expect("the bug should be detected");
        println!("{bug:?}: seed {seed}: {violation}");
        assert_eq!(violation.guarantee, "the workload's end", "{violation}");
    }
}
