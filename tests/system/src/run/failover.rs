//! Rounds that measure a failover: the leader gets a signal while clients write, and comes back afterwards.

use std::{
    thread,
    time::{Duration, Instant},
};

use rand::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64;

use crate::{
    client::Worker,
    history::{Action, Histories, Record},
    options::Signal,
    placement::Placement,
    registers::Command,
    run::{Error, Test},
};

/// How long the clients work before the signal, at least, and after the failover.
const CALM: Duration = Duration::from_millis(200);

/// The clients, and what they have done in all rounds.
pub(crate) struct FailoverRounds {
    signal: Signal,
    workers: Vec<Worker>,
    histories: Histories,
    random: Pcg64,
}

impl FailoverRounds {
    pub(crate) fn new(test: &Test<'_>, signal: Signal) -> Self {
        let (addresses, options) = (test.servers.member_addresses(), test.options);
        let worker = |number| Worker::new(number, &addresses, options.groups, test.seed, test.timeout());
        let workers = (1..=options.clients).map(worker).collect();
        Self { signal, workers, histories: Histories::default(), random: Pcg64::seed_from_u64(test.seed) }
    }

    pub(crate) fn round(&mut self, test: &mut Test<'_>) -> Result<(), Error> {
        let (signal, start) = (self.signal, self.histories.start());
        // The signal must not always come at the same point between two ticks.
        let before = CALM.mul_f64(self.random.random_range(1.0..2.0));
        let registers = test.registers(0);
        let (failover, record) = test.while_clients_work(&mut self.workers, &registers, start, |test| {
            thread::sleep(before);
            let leader = find_leader(test)?;
            let begin = start.elapsed();
            fail_over(test, leader, signal)?;
            let end = start.elapsed();
            test.servers.resume(leader);
            test.servers.start(leader).map_err(|error| error.to_string())?;
            thread::sleep(CALM);
            Ok((leader, begin, end))
        });
        let checked = failover.and_then(|(leader, begin, end)| {
            let gap = longest_gap(&record, begin, end);
            test.report.gaps.push(gap);
            (test.say)(&format!(
                "round {}: n{leader} was the leader; no write for {gap:.1?}",
                test.report.rounds
            ));
            self.histories.add(record);
            test.settle();
            let call = self.histories.now();
            self.histories.check(call, test.read()?)
        });
        test.report.violations.extend(checked.err());
        let failed: u64 = self.workers.iter().map(Worker::failed).sum();
        test.report.violations.extend((failed > 0).then(|| format!("{failed} calls have failed")));
        test.report.acknowledged = self.workers.iter().map(Worker::acknowledged).sum();
        Ok(())
    }
}

/// Returns the server that leads the main group.
fn find_leader(test: &mut Test<'_>) -> Result<u64, String> {
    let (begin, timeout, members) = (Instant::now(), test.timeout(), test.servers.members().to_vec());
    let mut asked = members.into_iter().cycle().take_while(|_| begin.elapsed() < timeout);
    let leader = asked.find(|id| test.servers.ask(*id, "role", timeout).as_deref() == Some("leader"));
    leader.ok_or_else(|| "all servers run, and none of them leads".to_owned())
}

/// Sends the signal to the leader, and waits until every group has committed a command without it.
fn fail_over(test: &mut Test<'_>, leader: u64, signal: Signal) -> Result<(), String> {
    match signal {
        Signal::Kill => test.kill(&[leader]),
        Signal::Stop => test.servers.pause(leader),
        Signal::Term => {
            let status = test.servers.terminate(leader, test.timeout());
            if !status.is_some_and(|status| status.success()) {
                return Err(format!("n{leader} has not stopped cleanly after SIGTERM: {status:?}"));
            }
        }
    }
    // These commands must not be part of the load during the failover.
    thread::sleep(CALM);
    let mut others = test.servers.member_addresses();
    others.retain(|address| address != test.servers.address(leader));
    let placement = Placement::of(&others, test.options.groups, test.timeout());
    for register in 0..=test.options.groups {
        let called = placement.client(register).call(Command::Read { register });
        called.map_err(|error| format!("group {register} does not continue without n{leader}: {error}"))?;
    }
    thread::sleep(CALM);
    Ok(())
}

/// Returns the longest time between two acknowledged writes that overlaps with the time from `begin` to `end`.
fn longest_gap(record: &Record, begin: Duration, end: Duration) -> Duration {
    let writes = record.iter().filter(|(_, operation)| matches!(operation.action, Action::Swap { .. }));
    let mut times: Vec<_> = writes.filter_map(|(_, operation)| operation.answer).chain([end]).collect();
    times.push(times.iter().copied().filter(|time| *time <= begin).max().unwrap_or(begin));
    times.sort();
    let overlapping = times.windows(2).filter(|pair| pair[1] > begin && pair[0] < end);
    overlapping.map(|pair| pair[1].saturating_sub(pair[0])).max().unwrap_or_default()
}
