//! Tests expiring keys and stale reads in simulated clusters.

use std::{cell::Cell, rc::Rc, time::Duration};

use quorate::{Consistency, Replicated};
use quorate_examples::kv_store::{Command, Reply, Store};
use quorate_simulator::{
    Random, Simulation,
    typed::{Done, Step, Typed, TypedWorkload, typed},
};
use serde::{Deserialize, Serialize};

fn short(simulation: Simulation) -> Simulation {
    simulation.nodes(3).fault_phase(Duration::from_secs(3)).clients(3)
}

/// Each client sets its own key again and again. Most of the values expire.
struct Keys<S> {
    state: S,
    clients: [Key; 3],
    expired: Rc<Cell<u64>>,
}

#[derive(Default)]
struct Key {
    /// After a call without an answer, the value of a key is unknown. The client then continues with a new key.
    number: u64,
    puts: u64,
    /// The last value, and whether it expires.
    value: Option<(String, bool)>,
}

impl<S: Replicated<Command = Command, Reply = Reply>> TypedWorkload for Keys<S> {
    type State = S;

    fn state(&self) -> S {
        self.state.clone()
    }

    fn next(&mut self, client: usize, _now: Duration, random: &mut Random) -> Step<Command> {
        let own = &mut self.clients[client];
        let key = format!("{client}/{}", own.number);
        // The first client reads a value until it has expired.
        let waits = client == 0 && matches!(own.value, Some((_, true)));
        if waits || own.value.is_some() && random.per_mille(700) {
            return Step::Query(Command::Get { key }, Consistency::Linearizable);
        }
        own.puts += 1;
        let expires = random.per_mille(700).then_some(1);
        Step::Call(Command::Put { key, value: own.puts.to_string(), expires })
    }

    fn on_restore(&mut self, _taken: Duration) {
        self.clients.iter_mut().for_each(|own| (own.number, own.value) = (own.number + 1, None));
    }

    fn on_done(&mut self, done: Done<S>) {
        let own = &mut self.clients[done.client];
        match (done.command, done.result) {
            (Command::Put { value, expires, .. }, Ok(_)) => {
                own.value = Some((value, expires.is_some()));
            }
            (Command::Get { key }, Ok(reply)) => {
                let Some((value, expires)) = &own.value else { return };
                if reply == Reply::Value(None) && *expires {
                    self.expired.set(self.expired.get() + 1);
                    own.value = None;
                } else {
                    let expected = Reply::Value(Some(value.clone()));
                    assert_eq!(reply, expected, "{key} was set, and is not there, or has an earlier value");
                }
            }
            (Command::Put { .. }, Err(_)) => (own.number, own.value) = (own.number + 1, None),
            _ => {}
        }
    }
}

fn keys<S: Replicated<Command = Command, Reply = Reply> + Default>(expired: &Rc<Cell<u64>>) -> Typed {
    typed(Keys { state: S::default(), clients: Default::default(), expired: Rc::clone(expired) })
}

#[test]
fn keys_expire_and_no_deadline_deletes_a_later_value() {
    let expired = Rc::default();
    Simulation::check(1..=3, short, || keys::<Store>(&expired));
    Simulation::check(
        4..=4,
        |simulation| short(simulation).restores().extreme_arguments(),
        || keys::<Store>(&expired),
    );
    let expired = expired.get();
    assert!(expired > 2, "only {expired} reads of keys that had expired");
}

/// The usual mistake: the store has a list of times at which it deletes keys, even if a key was set again since then.
#[derive(Clone, Default, Serialize, Deserialize)]
struct DeletesLaterValues {
    store: Store,
    now: Duration,
    deadlines: Vec<(Duration, String)>,
}

impl Replicated for DeletesLaterValues {
    type Command = Command;
    type Reply = Reply;

    fn apply(&mut self, mut command: Command) -> Reply {
        if let Command::Put { key, expires, .. } = &mut command
            && let Some(seconds) = expires.take()
        {
            self.deadlines.push((self.now + Duration::from_secs(seconds), key.clone()));
        }
        self.store.apply(command)
    }

    fn advance_time(&mut self, passed: Duration) {
        self.now += passed;
        for (_, key) in self.deadlines.extract_if(.., |(time, _)| *time <= self.now) {
            self.store.apply(Command::Delete { key });
        }
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.deadlines.iter().map(|(time, _)| time.saturating_sub(self.now)).min()
    }

    fn query(&self, command: &Command) -> Option<Reply> {
        self.store.query(command)
    }
}

#[test]
fn a_deadline_that_deletes_a_later_value_is_found_out() {
    let workload = || keys::<DeletesLaterValues>(&Rc::default());
    let (seed, violation) = Simulation::first_violation(1..=200, short, workload).unwrap();
    println!("seed {seed}: {violation}");
    assert!(violation.message.contains("was set, and is not there"), "{violation}");
}

/// The first client increments a counter with compare-and-set, and the others read it. A read must see every increment
/// that was acknowledged before the read began.
struct Counting {
    reads: Consistency,
    count: u64,
    /// The time at which each increment was acknowledged.
    answered: Vec<(Duration, u64)>,
}

impl TypedWorkload for Counting {
    type State = Store;

    fn state(&self) -> Store {
        Store::default()
    }

    fn next(&mut self, client: usize, _now: Duration, _random: &mut Random) -> Step<Command> {
        let key = "count".to_owned();
        if client > 0 {
            return Step::Query(Command::Get { key }, self.reads);
        }
        let old = (self.count > 0).then(|| self.count.to_string());
        Step::Call(Command::Swap { key, value: (self.count + 1).to_string(), old })
    }

    /// The counter must keep the increments from before the backup.
    fn on_restore(&mut self, taken: Duration) {
        self.answered.retain(|(answered, _)| *answered < taken);
    }

    fn on_done(&mut self, done: Done<Store>) {
        match done.result {
            Ok(Reply::Done) => self.count += 1,
            // An earlier call had no answer, and has taken effect.
            Ok(Reply::NotSwapped(count)) => self.count = number(count),
            Ok(Reply::Value(count)) => {
                let before = self.answered.iter().rfind(|(answered, _)| *answered <= done.began);
                let (count, least) = (number(count), before.map_or(0, |(_, count)| *count));
                assert!(count >= least, "a read says {count}, and {least} had been answered before");
                return;
            }
            _ => return,
        }
        self.answered.push((done.ended, self.count));
    }
}

fn number(value: Option<String>) -> u64 {
    value.map_or(0, |value| value.parse().unwrap())
}

fn count_with(reads: Consistency) -> Typed {
    typed(Counting { reads, count: 0, answered: Vec::new() })
}

#[test]
fn linearizable_reads_are_never_out_of_date_and_local_ones_are() {
    Simulation::check(
        1..=3,
        |simulation| short(simulation).restores(),
        || count_with(Consistency::Linearizable),
    );
    let workload = || count_with(Consistency::Local);
    let (seed, violation) = Simulation::first_violation(1..=200, short, workload).unwrap();
    println!("seed {seed}: {violation}");
    assert!(violation.message.contains("had been answered before"), "{violation}");
}
