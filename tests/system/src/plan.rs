//! Generates a random fault schedule for one round.

use std::{fmt, mem, ops::Range, time::Duration};

use rand::{RngExt as _, SeedableRng as _, seq::SliceRandom as _};
use rand_pcg::Pcg64;

/// The faults of one round, in order. All servers are running at its beginning and at its end.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Plan {
    pub(crate) steps: Vec<Step>,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Step {
    /// The delay before this step.
    pub(crate) after: Duration,
    pub(crate) action: Action,
    pub(crate) servers: Vec<u64>,
}

/// What happens to the servers of a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    Kill,
    Start,
    Pause,
    Resume,
}

impl Plan {
    /// Draws the plan for the servers `1..=nodes`. Rounds are counted from 1.
    pub(crate) fn draw(seed: u64, round: u32, nodes: u64) -> Self {
        let mut draft = Draft {
            random: Pcg64::seed_from_u64(seed.wrapping_mul(1_000_003).wrapping_add(u64::from(round))),
            up: (1..=nodes).collect(),
            down: Vec::new(),
            steps: Vec::new(),
        };
        if round == 1 {
            draft.kill_all_twice();
        } else {
            for _ in 0..draft.random.random_range(1..=2) {
                // Windows cannot pause a process.
                if cfg!(unix) && draft.random.random_ratio(1, 4) { draft.pause() } else { draft.crashes() }
            }
        }
        Self { steps: draft.steps }
    }
}

/// A plan under construction.
struct Draft {
    random: Pcg64,
    up: Vec<u64>,
    down: Vec<u64>,
    steps: Vec<Step>,
}

impl Draft {
    /// Ensures that even the shortest run detects lost writes. Clients write between the two kills, so a
    /// server that restarts with its data from the first kill also loses writes.
    fn kill_all_twice(&mut self) {
        for _ in 0..2 {
            self.down = mem::take(&mut self.up);
            self.step(400..600, Action::Kill, self.down.clone());
            self.start(0..200);
        }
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
    fn pause(&mut self) {
        let paused = self.choose();
        self.step(50..350, Action::Pause, paused.clone());
        self.step(50..800, Action::Resume, paused.clone());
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
        self.step(after_ms, Action::Kill, killed);
    }

    /// Starts all servers that are down, in random order.
    fn start(&mut self, after_ms: Range<u64>) {
        self.down.shuffle(&mut self.random);
        let started = mem::take(&mut self.down);
        self.up.extend_from_slice(&started);
        self.step(after_ms, Action::Start, started);
    }

    fn step(&mut self, after_ms: Range<u64>, action: Action, servers: Vec<u64>) {
        let after = Duration::from_millis(self.random.random_range(after_ms));
        self.steps.push(Step { after, action, servers });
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
        let verb = match self.action {
            Action::Kill => "kill",
            Action::Start => "start",
            Action::Pause => "pause",
            Action::Resume => "resume",
        };
        write!(f, "+{} ms {verb}", self.after.as_millis())?;
        self.servers.iter().try_for_each(|id| write!(f, " n{id}"))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the number of servers in each step of the plan that has this action.
    fn sizes(plan: &Plan, action: Action) -> Vec<usize> {
        plan.steps.iter().filter(|step| step.action == action).map(|step| step.servers.len()).collect()
    }

    #[test]
    fn plan_is_determined_by_seed_and_round() {
        assert_eq!(Plan::draw(7, 3, 5), Plan::draw(7, 3, 5));
        assert_ne!(Plan::draw(7, 3, 5), Plan::draw(7, 4, 5));
        assert_ne!(Plan::draw(7, 3, 5), Plan::draw(8, 3, 5));
    }

    #[test]
    fn plan_stops_only_running_servers_and_ends_with_all_running() {
        for (seed, nodes) in (0..300).zip([1, 2, 3, 5].into_iter().cycle()) {
            for round in [1, 2] {
                let mut up: BTreeSet<u64> = (1..=nodes).collect();
                for Step { action, servers, .. } in Plan::draw(seed, round, nodes).steps {
                    assert!(!servers.is_empty(), "seed {seed}");
                    match action {
                        Action::Kill | Action::Pause => assert!(servers.iter().all(|id| up.remove(id))),
                        Action::Start | Action::Resume => assert!(servers.iter().all(|id| up.insert(*id))),
                    }
                }
                assert_eq!(up.len() as u64, nodes, "seed {seed}");
            }
        }
    }

    #[test]
    fn first_round_kills_all_servers_twice_with_any_seed() {
        for seed in 0..100 {
            assert_eq!(sizes(&Plan::draw(seed, 1, 3), Action::Kill), [3, 3], "seed {seed}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn later_rounds_kill_and_pause_one_server_a_majority_or_all() {
        for action in [Action::Kill, Action::Pause] {
            let found: BTreeSet<_> =
                (0..200).flat_map(|seed| sizes(&Plan::draw(seed, 2, 3), action)).collect();
            assert_eq!(found, BTreeSet::from([1, 2, 3]), "{action:?}");
        }
    }
}
