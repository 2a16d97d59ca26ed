//! A test of disaster recovery: a majority of the servers loses its disks while clients write, and a new cluster
//! continues with a backup or with the remaining data.
//!
//! Each round has these steps:
//!
//! 1. Clients write and read registers. Meanwhile, a backup is taken.
//! 2. They continue, and then a majority of the servers is killed and loses all its data.
//! 3. A new cluster is started, with the backup or with the data of the survivors ([`quorate::recovery`]). Further
//!    servers join it.
//! 4. After a restore, everything must be there that was acknowledged before the backup began, and nothing that was
//!    begun after the backup had ended. After a recovery, everything must be there that a survivor had applied. In both
//!    cases, everything from earlier rounds must be there.

use std::{
    collections::BTreeMap,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use linearizability::{Operation, check};
use quorate::recovery::{Backup, RecoveryError, RecoveryPlan};
use rand::{Rng as _, SeedableRng as _, seq::SliceRandom as _};
use rand_pcg::Pcg64;

use crate::{
    client::Worker,
    history::{Action, Record, Register, follows},
    run::{Error, TIMEOUT, Test},
};

/// How long a client waits for an answer. Most of the requests that are open when the servers are destroyed are never
/// answered.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);

/// How a new cluster is started.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RecoveryMethod {
    Restore,
    Recover,
}

/// The state of the old cluster at its end.
struct End {
    records: Record,
    /// When the backup was begun, and when it had ended.
    backup: (Duration, Duration),
    /// The values of all registers that each survivor has applied.
    survivors: BTreeMap<u64, BTreeMap<u64, u64>>,
}

/// The values of all registers from earlier rounds.
#[derive(Default)]
pub(crate) struct DisasterRounds(BTreeMap<u64, u64>);

impl DisasterRounds {
    pub(crate) fn round(&mut self, test: &mut Test<'_>) -> Result<(), Error> {
        let (round, rounds) = (test.report.rounds, test.options.rounds);
        let mut random =
            Pcg64::seed_from_u64(test.seed.wrapping_mul(1_000_003).wrapping_add(u64::from(round)));
        let mut members = test.servers.members().to_vec();
        members.shuffle(&mut random);
        let (lost, survivors) = members.split_at(members.len() / 2 + 1);
        let way = if survivors.is_empty() || random.random() {
            RecoveryMethod::Restore
        } else {
            RecoveryMethod::Recover
        };
        let file = test.directory.path().join("cluster.backup");

        let registers = test.registers(test.options.groups);
        let end = destroy(test, &registers, lost, survivors, &file, &mut random);
        if !test.report.violations.is_empty() {
            return Ok(());
        }
        let next = test.joiner;
        let begun = match way {
            RecoveryMethod::Restore => restore(test, &file, next).map_err(|error| error.to_string()),
            RecoveryMethod::Recover => recover(test, survivors, next).map_err(|error| error.to_string()),
        };
        (test.say)(&format!("round {round} of {rounds}: lose {lost:?} of {members:?}, {way:?}"));
        if let Err(error) = begun {
            test.report.violations.push(format!("no new cluster can begin ({way:?}): {error}"));
            return Ok(());
        }
        test.joiner += test.options.nodes;
        test.servers.reset((next..test.joiner).collect())?;
        test.settle();
        if test.report.violations.is_empty() {
            match test.read() {
                Ok(read) => test.report.violations.extend(self.check(way, &registers, &end, read)),
                Err(error) => test.report.violations.push(error),
            }
        }
        Ok(())
    }

    /// Compares the data of the new cluster, which `read` returns, with what it must have. Returns the violations.
    fn check(
        &mut self,
        way: RecoveryMethod,
        registers: &[u64],
        end: &End,
        read: impl Fn(u64) -> u64,
    ) -> Vec<String> {
        let mut violations = Vec::new();
        for (register, value) in &self.0 {
            let found = read(*register);
            if found != *value {
                violations.push(format!("register {register} held {value} for long, and holds {found} now"));
            }
        }
        for register in registers {
            let operations =
                end.records.iter().filter(|(of, _)| of == register).map(|(_, operation)| operation);
            let operations: Vec<_> = operations.cloned().collect();
            let found = read(*register);
            let checked = check::<Register>(&operations, &0).map_err(|error| format!("it was {error}"));
            let checked = checked.and_then(|()| match way {
                RecoveryMethod::Restore => was_in_backup(found, &operations, end.backup),
                RecoveryMethod::Recover => {
                    let held =
                        |applied: &BTreeMap<u64, u64>| applied.get(register).copied().unwrap_or_default();
                    follows(found, end.survivors.values().map(held), &operations)
                }
            });
            violations.extend(checked.err().map(|error| format!("{way:?}: register {register}: {error}")));
            self.0.insert(*register, found);
        }
        violations
    }
}

/// Lets clients write, takes a backup, and destroys a majority of the servers. At the end, no server is running.
fn destroy(
    test: &mut Test<'_>,
    registers: &[u64],
    lost: &[u64],
    survivors: &[u64],
    file: &Path,
    random: &mut Pcg64,
) -> End {
    let (addresses, options) = (test.servers.member_addresses(), test.options);
    let seed = test.seed.wrapping_add(u64::from(test.report.rounds));
    // Written values contain the client's number, so each round has new numbers.
    let first = u64::from(test.report.rounds) * options.clients;
    let worker = |number| Worker::new(number, &addresses, options.groups, seed, CLIENT_TIMEOUT);
    let mut workers: Vec<_> = (first..first + options.clients).map(worker).collect();
    let start = Instant::now();
    let mut pause = |range| thread::sleep(Duration::from_millis(random.random_range(range)));
    let ((backup, applied), records) = test.while_clients_work(&mut workers, registers, start, |test| {
        pause(100..500);
        let asked = lost[0];
        let begin = start.elapsed();
        let answer = test.servers.ask(asked, &format!("backup {}", file.display()), TIMEOUT);
        let backup = (begin, start.elapsed());
        if answer.as_deref() != Some("done") {
            test.report.violations.push(format!("n{asked} has taken no backup: {answer:?}"));
        }
        pause(0..300);
        test.kill(lost);
        (backup, survivors.iter().map(|id| (*id, applied_by(test, *id))).collect())
    });
    test.kill(survivors);
    test.report.kills += test.servers.members().len();
    test.report.acknowledged += workers.iter().map(Worker::acknowledged).sum::<u64>();
    End { records, backup, survivors: applied }
}

/// Returns the values of all registers on server `id`.
fn applied_by(test: &mut Test<'_>, id: u64) -> BTreeMap<u64, u64> {
    let mut applied = BTreeMap::new();
    for group in 0..=test.options.groups {
        let values = test.servers.ask(id, &format!("values {group}"), TIMEOUT).unwrap_or_default();
        let pair = |pair: &str| {
            let (register, value) = pair.split_once('=')?;
            Some((register.parse::<u64>().ok()?, value.parse::<u64>().ok()?))
        };
        applied.extend(values.split_terminator(' ').filter_map(pair));
    }
    applied
}

fn restore(test: &mut Test<'_>, file: &Path, next: u64) -> Result<(), RecoveryError> {
    test.report.restores += 1;
    Backup::open(file)?.restore(test.servers.data(next), |_| {}).map(drop)
}

fn recover(test: &mut Test<'_>, survivors: &[u64], next: u64) -> Result<(), RecoveryError> {
    test.report.recoveries += 1;
    let directories = survivors.iter().map(|id| test.servers.data(*id));
    RecoveryPlan::of(directories)?.execute(test.servers.data(next), |_, _| {})
}

/// Checks whether a register can have the value `found` after a restore. Writes that were acknowledged before the
/// backup began must be in it, and writes that began after it had ended must not.
fn was_in_backup(
    found: u64,
    operations: &[Operation<Action>],
    backup: (Duration, Duration),
) -> Result<(), String> {
    let (begin, end) = backup;
    let number = |operation: &Operation<Action>| match operation.action {
        Action::Swap { value, .. } | Action::Read(value) => value,
    };
    let is_later = |operation: &&Operation<Action>| {
        matches!(operation.action, Action::Swap { value, .. } if value == found) && operation.call > end
    };
    if operations.iter().any(|operation| is_later(&operation)) {
        return Err(format!("it holds {found}, which was written after the backup"));
    }
    let known = operations.iter().filter(|operation| operation.answer.is_some_and(|answer| answer < begin));
    follows(found, known.map(number), operations)
}
