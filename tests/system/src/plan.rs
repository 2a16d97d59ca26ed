//! Chooses the faults of one round at random.

use std::{fmt, ops::Range, time::Duration};

use rand::{Rng, SeedableRng as _, seq::SliceRandom as _};
use rand_pcg::Pcg64;

/// The faults of one round, in order. All members are running at its beginning and at its end.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// The steps.
    pub steps: Vec<Step>,
}

/// One step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// How long to wait before it.
    pub after: Duration,
    /// The fault.
    pub action: Action,
}

/// A fault.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// These servers are killed.
    Kill(Vec<u64>),
    /// They are started.
    Start(Vec<u64>),
    /// They are paused.
    Pause(Vec<u64>),
    /// They continue.
    Resume(Vec<u64>),
    /// It is killed, loses all its data, and joins again in its own place.
    Empty(u64),
    /// A new server joins the cluster.
    Add(u64),
}

/// What an operator asks the cluster for after the steps, while clients are still writing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Removes this server.
    Remove(u64),
    /// Makes this server the leader.
    Transfer(u64),
}

impl Plan {
    /// Draws the plan for `round` with these members, and the operation of the operator. There should be `nodes`
    /// members. `joiner` is the id of the next new server.
    #[must_use]
    pub fn draw(
        seed: u64,
        round: u32,
        members: &[u64],
        nodes: u64,
        joiner: u64,
    ) -> (Self, Option<Operation>) {
        let mut draft = Draft {
            random: Pcg64::seed_from_u64(seed.wrapping_mul(1_000_003).wrapping_add(u64::from(round))),
            up: members.to_vec(),
            down: Vec::new(),
            plan: Self::default(),
        };
        let operation = draft.change_members(members, nodes, joiner);
        for _ in 0..draft.random.random_range(1..=2) {
            if draft.random.random_ratio(1, 4) { draft.pause_step() } else { draft.crashes() }
        }
        (draft.plan, operation)
    }

    /// Returns how many kills the plan has.
    #[must_use]
    pub fn kills(&self) -> usize {
        let kills = |step: &Step| match &step.action {
            Action::Kill(servers) => servers.len(),
            Action::Empty(_) => 1,
            Action::Start(_) | Action::Pause(_) | Action::Resume(_) | Action::Add(_) => 0,
        };
        self.steps.iter().map(kills).sum()
    }
}

/// A plan that is being drawn.
struct Draft {
    random: Pcg64,
    up: Vec<u64>,
    down: Vec<u64>,
    plan: Plan,
}

impl Draft {
    /// Draws a change of at most one server, because the data of the others must be sufficient to continue.
    fn change_members(&mut self, members: &[u64], nodes: u64, joiner: u64) -> Option<Operation> {
        let any = members[self.random.random_range(0..members.len())];
        if members.len() as u64 > nodes {
            return Some(Operation::Remove(any));
        }
        match self.random.random_range(0..8) {
            // Two out of three servers must still have all data.
            0 | 1 if members.len() >= 3 => self.step(0..300, Action::Empty(any)),
            2 | 3 => {
                self.step(0..300, Action::Add(joiner));
                self.up.push(joiner);
            }
            4 => return Some(Operation::Transfer(any)),
            _ => {}
        }
        None
    }

    /// Kills servers, and perhaps more of them immediately afterwards. Starts them again, perhaps kills some during
    /// their start, and starts all of them.
    fn crashes(&mut self) {
        self.kill(50..350);
        if self.random.random_bool(0.3) && !self.up.is_empty() {
            self.kill(0..50);
        }
        self.start(0..200);
        if self.random.random_bool(0.4) {
            // A process needs some milliseconds to open its log and to listen.
            self.kill(0..60);
            self.start(0..100);
        }
    }

    /// Pauses servers, for a longer or a shorter time than an election takes.
    fn pause_step(&mut self) {
        let paused = self.choose();
        self.step(50..350, Action::Pause(paused.clone()));
        self.step(50..800, Action::Resume(paused.clone()));
        self.up.extend(paused);
    }

    /// Chooses one of the running servers, a majority, or all of them.
    fn choose(&mut self) -> Vec<u64> {
        let count = match self.random.random_range(0..3) {
            0 => 1,
            1 => self.up.len() / 2 + 1,
            _ => self.up.len(),
        };
        self.up.shuffle(&mut self.random);
        self.up.split_off(self.up.len() - count)
    }

    fn kill(&mut self, after_ms: Range<u64>) {
        let killed = self.choose();
        self.down.extend_from_slice(&killed);
        self.step(after_ms, Action::Kill(killed));
    }

    /// Starts all servers that are down, in random order.
    fn start(&mut self, after_ms: Range<u64>) {
        self.down.shuffle(&mut self.random);
        let started = std::mem::take(&mut self.down);
        self.up.extend_from_slice(&started);
        self.step(after_ms, Action::Start(started));
    }

    fn step(&mut self, after_ms: Range<u64>, action: Action) {
        let after = Duration::from_millis(self.random.random_range(after_ms));
        self.plan.steps.push(Step { after, action });
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let steps: Vec<_> = self.steps.iter().map(Step::to_string).collect();
        f.write_str(&steps.join(", "))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, servers) = match &self.action {
            Action::Kill(servers) => ("kill", &servers[..]),
            Action::Start(servers) => ("start", &servers[..]),
            Action::Pause(servers) => ("pause", &servers[..]),
            Action::Resume(servers) => ("resume", &servers[..]),
            Action::Empty(server) => ("empty", std::slice::from_ref(server)),
            Action::Add(server) => ("add", std::slice::from_ref(server)),
        };
        write!(f, "+{} ms {verb}", self.after.as_millis())?;
        servers.iter().try_for_each(|id| write!(f, " n{id}"))
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Remove(id) => write!(f, "remove n{id}"),
            Self::Transfer(id) => write!(f, "let n{id} lead"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn draw(seed: u64, round: u32, nodes: u64) -> (Plan, Option<Operation>) {
        Plan::draw(seed, round, &(1..=nodes).collect::<Vec<_>>(), nodes, nodes + 1)
    }

    #[test]
    fn the_same_seed_draws_the_same_plan_and_another_another() {
        assert_eq!(draw(7, 3, 5), draw(7, 3, 5));
        assert_ne!(draw(7, 3, 5), draw(7, 4, 5));
        assert_ne!(draw(7, 3, 5), draw(8, 3, 5));
    }

    #[test]
    fn only_those_that_run_are_stopped_and_in_the_end_all_run() {
        for (seed, nodes) in (0..300).zip([1, 2, 3, 5].into_iter().cycle()) {
            let mut up: BTreeSet<u64> = (1..=nodes).collect();
            let mut count = nodes;
            for step in draw(seed, 1, nodes).0.steps {
                match step.action {
                    Action::Kill(servers) | Action::Pause(servers) => {
                        assert!(servers.iter().all(|id| up.remove(id)) && !servers.is_empty());
                    }
                    Action::Start(servers) | Action::Resume(servers) => {
                        assert!(servers.iter().all(|id| up.insert(*id)));
                    }
                    Action::Empty(server) => assert!(up.contains(&server) && nodes >= 3),
                    Action::Add(server) => {
                        assert!(up.insert(server));
                        count += 1;
                    }
                }
            }
            assert_eq!(up.len() as u64, count, "seed {seed}");
        }
    }

    #[test]
    fn the_plans_of_some_seeds_contain_everything_that_can_be_done() {
        let plans: Vec<_> = (0..100).map(|seed| draw(seed, 1, 3)).collect();
        let steps = plans.iter().map(|(plan, _)| plan.to_string()).collect::<String>();
        for verb in ["kill", "start", "pause", "resume", "empty", "add"] {
            assert!(steps.contains(verb), "{verb}");
        }
        assert!(plans.iter().any(|(_, operation)| matches!(operation, Some(Operation::Transfer(_)))));
        let sizes = plans.iter().flat_map(|(plan, _)| &plan.steps).filter_map(|step| match &step.action {
            Action::Kill(servers) => Some(servers.len()),
            Action::Start(_) | Action::Pause(_) | Action::Resume(_) | Action::Empty(_) | Action::Add(_) => {
                None
            }
        });
        assert!(sizes.collect::<BTreeSet<_>>().is_superset(&BTreeSet::from([1, 2, 3])));
        let (_, operation) = Plan::draw(1, 1, &[1, 2, 3, 4], 3, 5);
        assert!(matches!(operation, Some(Operation::Remove(_))), "one that was added replaces another one");
    }
}
