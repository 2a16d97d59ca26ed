//! The usual rounds: servers are killed, paused and replaced while clients write.

use std::{
    thread,
    time::{Duration, Instant},
};

use crate::{
    client::Worker,
    history::Histories,
    plan::{Action, Operation, Plan},
    run::{Error, Test},
    server::GONE,
    servers::ServersError,
};

/// How long clients continue when all servers are running again.
const CALM: Duration = Duration::from_millis(500);

/// One in this many groups has a register that is used in a round. The others are quiesced.
const BUSY_PART: u64 = 2;

/// The clients, and what they have done in all rounds.
pub(crate) struct Rounds {
    workers: Vec<Worker>,
    histories: Histories,
}

impl Rounds {
    pub(crate) fn new(test: &Test<'_>) -> Self {
        let (addresses, options) = (test.servers.member_addresses(), test.options);
        // Servers are down for some seconds at most, so almost every call gets an answer.
        let timeout = test.timeout() / 2;
        let worker = |number| Worker::new(number, &addresses, options.groups, test.seed, timeout);
        Self { workers: (1..=options.clients).map(worker).collect(), histories: Histories::default() }
    }

    pub(crate) fn round(&mut self, test: &mut Test<'_>) -> Result<(), Error> {
        let (round, rounds) = (test.report.rounds, test.options.rounds);
        let (plan, operation) =
            Plan::draw(test.seed, round, test.servers.members(), test.options.nodes, test.joiner);
        let before = test.report.acknowledged;
        let registers = test.registers(test.options.groups / BUSY_PART);
        let start = self.histories.start();
        let (played, operations) = test
            .while_clients_work(&mut self.workers, &registers, start, |test| play(test, &plan, operation));
        self.histories.add(operations);
        played?;
        if test.report.violations.is_empty() {
            test.settle();
        }
        if test.report.violations.is_empty() {
            let call = self.histories.now();
            let checked = test.read().and_then(|read| self.histories.check(call, read));
            test.report.violations.extend(checked.err());
        }
        test.report.kills += plan.kills();
        test.report.acknowledged = self.workers.iter().map(Worker::acknowledged).sum();
        let acknowledged = test.report.acknowledged - before;
        let operation = operation.map(|operation| format!(", {operation}")).unwrap_or_default();
        (test.say)(&format!("round {round} of {rounds}: {plan}{operation}; acknowledged {acknowledged}"));
        Ok(())
    }
}

/// Executes the plan, and then the operation of the operator.
fn play(test: &mut Test<'_>, plan: &Plan, operation: Option<Operation>) -> Result<(), ServersError> {
    for step in &plan.steps {
        thread::sleep(step.after);
        execute(test, &step.action)?;
    }
    if let Some(operation) = operation {
        operate(test, operation);
    }
    thread::sleep(CALM);
    Ok(())
}

fn execute(test: &mut Test<'_>, action: &Action) -> Result<(), ServersError> {
    match action {
        Action::Kill(servers) => test.kill(servers),
        Action::Start(servers) => servers.iter().try_for_each(|id| test.servers.start(*id))?,
        Action::Pause(servers) => servers.iter().for_each(|id| test.servers.pause(*id)),
        Action::Resume(servers) => servers.iter().for_each(|id| test.servers.resume(*id)),
        Action::Empty(id) => {
            test.report.operations += 1;
            test.servers.empty(*id)?;
            test.servers.start(*id)?;
        }
        Action::Add(id) => {
            test.report.operations += 1;
            test.joiner += 1;
            test.servers.add(*id)?;
        }
    }
    Ok(())
}

/// Asks the servers, one after another, to execute an operation, until one succeeds.
fn operate(test: &mut Test<'_>, operation: Operation) {
    test.report.operations += 1;
    let (id, verb) = match operation {
        Operation::Remove(id) => (id, "remove"),
        Operation::Transfer(id) => (id, "transfer"),
    };
    let request = format!("{verb} {}", test.servers.address(id));
    let others: Vec<_> = test.servers.members().iter().copied().filter(|member| *member != id).collect();
    let (begin, timeout) = (Instant::now(), test.timeout());
    let mut last = String::new();
    // An attempt without a successful answer may still have removed the server. In that case, the next attempt does
    // not find it.
    let mut was_tried = false;
    for asked in others.iter().cycle() {
        if begin.elapsed() > timeout {
            test.report.violations.push(format!("{operation} was not done: {last}"));
            return;
        }
        last = test.servers.ask(*asked, &request, timeout).unwrap_or_else(|| "no answer".to_owned());
        if last == "done" || (last == GONE && was_tried) {
            break;
        }
        was_tried |= last != GONE;
        thread::sleep(Duration::from_millis(50));
    }
    if let Operation::Remove(id) = operation {
        test.servers.forget(id);
    }
}
