//! Checks the session table against the model under random client behavior, message delivery and restarts.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use proptest::{
    collection::vec,
    prelude::*,
    test_runner::{RngAlgorithm, TestRng, TestRunner},
};

use super::{
    super::{Reply, SessionCommand, SessionId, SessionOptions, SessionResponse},
    Replica, bytes_of,
    model::{Eviction, LIMITS, Model, response_to},
};

/// A random event. Its fields select among the clients and commands that exist at that point.
#[derive(Clone, Debug)]
enum Step {
    Open {
        timeout_ms: u64,
        window: u64,
    },
    /// A client sends a command; it arrives when it is [delivered](Self::Deliver).
    Send {
        client: usize,
    },
    /// The network delivers a previously sent command, possibly as a duplicate.
    Deliver {
        which: usize,
    },
    /// A client receives a response, and no longer waits for it.
    Hear {
        client: usize,
    },

    Close {
        client: usize,
    },
    Plain,
    /// Time passes.
    Pass {
        ms: u64,
    },
    /// Another leader is elected.
    Elect,
    /// One of the two replicas restarts from its snapshot.
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let any = any::<usize>();
    prop_oneof![
        2 => (200u64..2_000, 1u64..6).prop_map(|(timeout_ms, window)| Step::Open { timeout_ms, window }),
        10 => any.prop_map(|client| Step::Send { client }),
        20 => any.prop_map(|which| Step::Deliver { which }),
        6 => any.prop_map(|client| Step::Hear { client }),
        1 => any.prop_map(|client| Step::Close { client }),
        1 => Just(Step::Plain),
        4 => (1u64..400).prop_map(|ms| Step::Pass { ms }),
        1 => Just(Step::Elect),
        2 => Just(Step::Restart),
    ]
}

/// A correct client. It gives each command a new number, and a retry keeps it.
struct Client {
    session: SessionId,
    next: u64,
    outstanding: BTreeSet<u64>,
}

#[derive(Default)]
struct World {
    steady: Replica,
    restarting: Replica,
    model: Model,
    clients: Vec<Client>,
    sent: Vec<SessionCommand>,
    /// Each command's original response.
    answers: BTreeMap<Bytes, Reply>,
    now_ms: u64,
    /// The time of the last entry.
    logged_ms: u64,
    /// The leader's term and the origin of its clock.
    term: (u64, u64),
}

impl World {
    fn run(&mut self, step: &Step) -> Result<(), TestCaseError> {
        match *step {
            Step::Open { timeout_ms, window } => {
                let timeout = Duration::from_millis(timeout_ms);
                let options = SessionOptions { timeout, window };
                // Every eighth request is a retry of the previous one.
                let number = self.clients.len() as u64 + 1;
                let open = SessionCommand::Open { nonce: number - number / 8, options };
                let SessionResponse::Opened(session) = self.commit(&open)? else { panic!("not opened") };
                self.clients.push(Client { session, next: 1, outstanding: BTreeSet::new() });
            }
            Step::Send { client } => {
                let Some(client) = choose(&mut self.clients, client) else { return Ok(()) };
                self.sent.push(client.command());
            }
            Step::Deliver { which } => {
                let Some(command) = choose(&mut self.sent, which).cloned() else { return Ok(()) };
                let response = self.commit(&command)?;
                self.check_answer(&command, &response)?;
            }
            Step::Hear { client } => {
                let Some(client) = choose(&mut self.clients, client) else { return Ok(()) };
                client.hear(&self.answers);
            }
            Step::Close { client } => {
                let Some(client) = choose(&mut self.clients, client) else { return Ok(()) };
                let command = SessionCommand::Close(client.session);
                drop(self.commit(&command)?);
            }
            Step::Plain => drop(self.commit(&SessionCommand::Plain("plain".into()))?),
            Step::Pass { ms } => self.now_ms += ms,
            Step::Elect => self.term = (self.term.0 + 1, self.logged_ms),
            Step::Restart => self.restarting.restart(),
        }
        Ok(())
    }

    /// Applies the next entry of the log. Both replicas and the model must give the same response.
    fn commit(&mut self, command: &SessionCommand) -> Result<SessionResponse, TestCaseError> {
        let (term, elapsed_ms) = (self.term.0, self.now_ms - self.term.1);
        self.logged_ms = self.now_ms;
        let response = self.steady.at(term, elapsed_ms).apply(command);
        prop_assert_eq!(&self.restarting.at(term, elapsed_ms).apply(command), &response, "after a restart");
        prop_assert_eq!(&self.model.response(command, self.now_ms), &response, "the model's response");
        Ok(response)
    }

    /// Checks that every duplicate of a command gets the original response.
    fn check_answer(
        &mut self,
        sent: &SessionCommand,
        response: &SessionResponse,
    ) -> Result<(), TestCaseError> {
        if let (SessionCommand::Apply { command, .. }, SessionResponse::Applied(answer)) = (sent, response) {
            let first = self.answers.entry(command.clone()).or_insert_with(|| answer.clone());
            prop_assert_eq!(&*first, answer, "{:?}", command);
        }
        Ok(())
    }

    /// Checks that no command of a session took effect twice, and that all commands with a response took
    /// effect.
    fn check_effects(&self) -> Result<(), TestCaseError> {
        let mut times = BTreeMap::<_, u64>::new();
        self.steady.applied.iter().for_each(|(_, command)| *times.entry(command.clone()).or_default() += 1);
        for (command, times) in times.iter().filter(|(command, _)| *command != "plain") {
            prop_assert_eq!(*times, 1, "{:?}", command);
            prop_assert!(self.answers.contains_key(command), "{:?} took effect without a response", command);
        }
        for command in self.answers.keys() {
            prop_assert!(times.contains_key(command), "{:?} got a response but did not take effect", command);
        }
        prop_assert_eq!(&self.restarting.applied, &self.steady.applied);
        let [restarting, steady] = [&self.restarting, &self.steady].map(|one| bytes_of(one.table.contents()));
        prop_assert_eq!(restarting, steady);
        Ok(())
    }
}

impl Client {
    /// Returns a new command, or sometimes a retry that acknowledges all responses received so far.
    fn command(&mut self) -> SessionCommand {
        let retry = self.outstanding.first().copied().filter(|first| (*first + self.next).is_multiple_of(3));
        let sequence = retry.unwrap_or(self.next);
        self.next = self.next.max(sequence + 1);
        self.outstanding.insert(sequence);
        SessionCommand::Apply {
            session: self.session,
            sequence,
            first_outstanding: self.outstanding.first().copied().unwrap(),
            is_ordered: self.session.index.0.is_multiple_of(2),
            command: self.name(sequence),
        }
    }

    fn hear(&mut self, answers: &BTreeMap<Bytes, Reply>) {
        let heard = self.outstanding.iter().find(|sequence| answers.contains_key(&self.name(**sequence)));
        if let Some(heard) = heard.copied() {
            self.outstanding.remove(&heard);
        }
    }

    fn name(&self, sequence: u64) -> Bytes {
        format!("{}/{sequence}", self.session.index).into()
    }
}

fn choose<T>(among: &mut [T], number: usize) -> Option<&mut T> {
    let count = among.len().max(1);
    among.get_mut(number % count)
}

#[test]
fn commands_apply_at_most_once_and_duplicates_get_the_first_response() {
    let tested = RefCell::new(Vec::new());
    let run = |steps: Vec<Step>| {
        let [steady, restarting] = [(); 2].map(|()| Replica::new(|count, _| response_to(count)));
        let mut world = World { steady, restarting, ..World::default() };
        (world.steady.table.limits, world.restarting.table.limits) = (LIMITS, LIMITS);
        steps.iter().try_for_each(|step| world.run(step))?;
        tested.borrow_mut().append(&mut world.model.tested);
        world.check_effects()
    };
    let config = ProptestConfig { cases: 1_000, source_file: Some(file!()), ..ProptestConfig::default() };
    TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha))
        .run(&vec(step(), 1..300), run)
        .unwrap();
    for eviction in [Eviction::TooManySessions, Eviction::TooManyRecords, Eviction::LargeResponse] {
        let count = tested.borrow().iter().filter(|tested| **tested == eviction).count();
        println!("{count} commands were retried after {eviction:?}");
        assert!(count > 0, "no command was retried after {eviction:?}");
    }
}
