//! Tests with slow jobs: writes, batches, snapshots and messages complete in a seeded random order.

use std::collections::VecDeque;

use rand::{RngExt as _, SeedableRng};
use rand_pcg::Pcg64Mcg;

use super::*;

/// A node whose jobs stay queued until the test executes them.
struct Slow {
    member: Member,
    writes: VecDeque<WriteJob>,
    applies: VecDeque<ApplyJob>,
    snapshot: Option<SnapshotTask>,
}

struct Schedule {
    random: Pcg64Mcg,
    nodes: Vec<Slow>,
    network: Vec<Envelope>,
    /// A node that is partitioned from all others.
    cut_off: Option<NodeId>,
    commands: Vec<(String, Ticket<usize>)>,
    /// Pending queries, each with the number of commands known to be applied when it was issued.
    queries: Vec<(usize, Ticket<Vec<String>>)>,
    outcomes: Vec<(String, Outcome<usize>)>,
}

impl Slow {
    /// Collects the node's messages and jobs, without executing the jobs.
    fn handle_ready(&mut self, network: &mut Vec<Envelope>) {
        self.member.driver.run(network);
        self.writes.extend(self.member.driver.take_write_jobs());
        self.applies.extend(self.member.driver.take_apply_jobs());
        self.snapshot = self.snapshot.take().or(self.member.driver.take_snapshot_task());
    }

    fn write(&mut self, count: usize, network: &mut Vec<Envelope>) {
        let jobs = self.writes.drain(..count.min(self.writes.len()));
        let report = self.member.writer.run(jobs).unwrap();
        self.member.driver.report_written(report);
        network.append(&mut self.member.driver.outbox);
    }

    fn apply(&mut self, count: usize) {
        let jobs = self.applies.drain(..count.min(self.applies.len()));
        let report = self.member.applier.run_all(jobs).unwrap();
        self.member.driver.report_applied(report);
    }

    fn make_snapshot(&mut self) {
        if let Some(task) = self.snapshot.take() {
            self.member.driver.make_snapshot(task);
        }
    }

    fn lines(&self) -> &[String] {
        &self.member.applier.state_machine().inner.lines
    }
}

impl Schedule {
    fn new(seed: u64) -> Self {
        let options = Options { compact_after_bytes: 300, ..with_request_timeout(30) };
        let voters = [1, 2, 3].map(NodeId);
        let slow = |id: NodeId| {
            let config = Config { max_log_bytes_in_memory: 0, max_applying_bytes: 100, ..Config::new(id) };
            let mut member =
                Member::with_seed(config, &MemStorage::with_voters(voters), &options, 3 * seed + id.0);
            // Behave as with a real disk.
            member.driver.writes.defers_commit_writes = true;
            Slow { member, writes: VecDeque::new(), applies: VecDeque::new(), snapshot: None }
        };
        Self {
            random: Pcg64Mcg::seed_from_u64(seed),
            nodes: voters.map(slow).into(),
            network: Vec::new(),
            cut_off: None,
            commands: Vec::new(),
            queries: Vec::new(),
            outcomes: Vec::new(),
        }
    }

    /// Performs one random step on a random node.
    fn step(&mut self) {
        if self.random.random_range(0..400) == 0 {
            self.cut_off =
                [None, Some(NodeId(self.random.random_range(1..=3)))][self.random.random_range(0..2)];
        }
        let (node, count) = (self.random.random_range(0..3), self.random.random_range(1..6));
        let chosen = self.random.random_range(0..100);
        let slow = &mut self.nodes[node];
        match chosen {
            0..40 => self.deliver(),
            40..60 => slow.handle_ready(&mut self.network),
            60..75 => slow.write(count, &mut self.network),
            75..84 => slow.apply(count),
            84..86 => slow.make_snapshot(),
            86..90 => slow.member.driver.tick(),
            90..97 => self.propose(node),
            _ => self.query(node),
        }
        self.hear();
    }

    fn deliver(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let position = self.random.random_range(0..self.network.len());
        let envelope = self.network.swap_remove(position);
        let fate = self.random.random_range(0..40);
        if fate == 0 || [envelope.from, envelope.to].map(Some).contains(&self.cut_off) {
            return;
        }
        if fate == 1 {
            self.network.push(envelope.clone());
        }
        let to = usize::try_from(envelope.to.0).unwrap() - 1;
        self.nodes[to].member.driver.receive(envelope);
    }

    fn propose(&mut self, node: usize) {
        let command = format!("command {}", self.commands.len() + self.outcomes.len());
        let ticket = self.nodes[node].member.driver.submit(&command);
        self.commands.push((command, ticket));
    }

    fn query(&mut self, node: usize) {
        let ticket = self.nodes[node].member.driver.query(Consistency::Linearizable);
        self.queries.push((self.applied().count(), ticket));
    }

    fn applied(&self) -> impl Iterator<Item = (&String, usize)> {
        self.outcomes.iter().filter_map(|(command, outcome)| match outcome {
            Outcome::Applied(line) => Some((command, *line)),
            Outcome::Rejected(_) | Outcome::Unknown(_) => None,
        })
    }

    /// Collects the outcomes of completed requests.
    fn hear(&mut self) {
        let outcomes = &mut self.outcomes;
        self.commands.retain_mut(|(command, ticket)| {
            let outcome = ticket.try_take();
            outcomes.extend(outcome.clone().map(|outcome| (command.clone(), outcome)));
            outcome.is_none()
        });
        self.queries.retain_mut(|(known, ticket)| match ticket.try_take() {
            Some(Outcome::Applied(lines)) => {
                assert!(lines.len() >= *known, "{} lines, but {known} commands were known", lines.len());
                false
            }
            Some(Outcome::Rejected(_)) => false,
            Some(Outcome::Unknown(reason)) => panic!("a query must not have an unknown outcome: {reason}"),
            None => true,
        });
    }

    /// Runs the cluster without message loss until all outcomes are decided.
    fn calm(&mut self) {
        for _ in 0..1_000 {
            for slow in &mut self.nodes {
                slow.handle_ready(&mut self.network);
                slow.write(usize::MAX, &mut self.network);
                slow.apply(usize::MAX);
                slow.make_snapshot();
            }
            for envelope in mem::take(&mut self.network) {
                let to = usize::try_from(envelope.to.0).unwrap() - 1;
                self.nodes[to].member.driver.receive(envelope);
            }
            self.nodes.iter_mut().for_each(|slow| slow.member.driver.tick());
            self.hear();
            let first = self.nodes[0].lines();
            let agree = self.nodes.iter().all(|slow| slow.lines() == first);
            if agree && self.commands.is_empty() && self.queries.is_empty() {
                return;
            }
        }
        panic!("{} commands are still pending", self.commands.len());
    }

    /// Checks that the outcomes reported to clients match the journals.
    fn check(&self) {
        let lines = self.nodes[0].lines();
        for (command, line) in self.applied() {
            assert_eq!(&lines[line - 1], command, "the response must belong to this command");
        }
        for (command, outcome) in &self.outcomes {
            let times = lines.iter().filter(|line| *line == command).count();
            match outcome {
                Outcome::Applied(_) => assert_eq!(times, 1, "{command}"),
                Outcome::Rejected(rejection) => assert_eq!(times, 0, "{command}: {rejection}"),
                Outcome::Unknown(_) => assert!(times <= 1, "{command}"),
            }
        }
    }
}

#[test]
fn outcomes_are_correct_under_random_pipeline_delays() {
    let (mut applied, mut made, mut restored, mut grouped) = (0, 0, 0, 0);
    for seed in 0..40 {
        let run = std::panic::catch_unwind(|| {
            let mut schedule = Schedule::new(seed);
            (0..5_000).for_each(|_| schedule.step());
            schedule.calm();
            schedule.check();
            schedule
        });
        let Ok(schedule) = run else { panic!("seed {seed}") };
        applied += schedule.applied().count();
        for slow in &schedule.nodes {
            let counters = slow.member.driver.status().counters;
            made += counters.snapshots_created;
            restored += counters.snapshots_restored;
            grouped += counters.readys_written - counters.syncs;
        }
    }
    // Check that enough has happened for the test to be useful.
    assert!(
        applied > 400 && made > 40 && restored > 4 && grouped > 400,
        "{applied} {made} {restored} {grouped}"
    );
}
