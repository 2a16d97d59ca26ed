//! Injects commands that make the state machine fail, and simulates an operator who handles them as the guide
//! describes. The plan's other faults continue in the meantime.
//!
//! A fixed application can apply such a command. The resulting state change is not visible in any reply, so
//! the history stays linearizable even if the only server that applied the command is lost.

use std::{collections::BTreeMap, time::Duration};

use quorate::{
    admin::{AdminError, FailureCause},
    node::Failure,
};
use quorate_simulator::{
    Count, Random,
    clients::machines::{Clients, OneShot},
    cluster::Operator,
    commands::Command,
    context::{Context, Step, TICK, local, name_of, names},
    ledger::bugs::{MESSAGE, Poisons, with_planted},
    operators::{AdminTask, Operators},
    os,
    plan::{Bug, PowerLoss, Target},
    servers::{hosts::Hosts, program::STATUS_INTERVAL},
};

const FINALITY: &str = "finality of a skip";

/// How long a server that applied the command stays down. The skip cannot succeed during this time.
const DOWNTIME: Duration = Duration::from_secs(15);

/// How long a slow operator waits before handling a failure.
const LATE: Duration = Duration::from_secs(10);

/// The number of consecutive failed skips after which the operator suspects that a pending repair is blocking
/// the skip.
const FAILED_SKIPS_MAX: u32 = 5;

/// A power failure that interrupts a skip. The server restarts with the fixed application.
struct ScheduledCrash {
    due: Duration,
    host: usize,
    /// The number of the planted command that the fixed application can apply.
    number: u64,
    downtime: Duration,
}

/// Returns whether a planted bug explains this failure.
pub(crate) fn is_planted(failure: &Failure) -> bool {
    // These causes are temporary. When a failed batch is retried, the actual cause is reported.
    let is_temporary = matches!(failure.cause, FailureCause::Promise | FailureCause::BatchCommit);
    failure.message == MESSAGE
        || (failure.cause == FailureCause::Abort && number_in(failure).is_some())
        || (is_temporary && !local::<Poisons>().borrow().by_number.is_empty())
}

/// Returns the number of the planted command that caused a failure, if any.
fn number_in(failure: &Failure) -> Option<u64> {
    let Command::Poison(number, _) = serde_json::from_str(failure.command.as_ref()?).ok()? else {
        return None;
    };
    Some(number)
}

/// The operator who handles failures, one at a time.
pub(crate) struct FailureOperator {
    context: Context,
    random: Random,
    /// The clients that send the planted commands.
    senders: Vec<OneShot>,
    /// The groups in which a planted bug may still trigger because no later command has been applied. The
    /// value is the client that is sending a follow-up command, if any.
    suspects: BTreeMap<usize, Option<OneShot>>,
    /// The operation in progress, and the number of the command that it skips.
    task: Option<(AdminTask<()>, Option<u64>)>,
    /// The earliest start time of the next operation. The delay lets the server statuses reflect the previous
    /// operation.
    due: Duration,
    /// Maps a command number to the host that loses power during the first attempt to skip that command, and
    /// the delay before the power failure.
    interruptions: BTreeMap<u64, (usize, Duration)>,
    /// The crash scheduled to interrupt the current attempt to skip a command.
    crash: Option<ScheduledCrash>,
    /// The number of skips that have failed since a command was last skipped or fixed.
    failed_skips: u32,
}

impl FailureOperator {
    pub(crate) fn new(context: &Context) -> Self {
        Self {
            context: context.clone(),
            random: Random::new(context.plan.seed, "failures"),
            senders: Vec::new(),
            suspects: BTreeMap::new(),
            task: None,
            due: Duration::ZERO,
            interruptions: BTreeMap::new(),
            crash: None,
            failed_skips: 0,
        }
    }

    /// Starts a client that sends a command with this bug.
    ///
    /// `corrected` specifies a server and a delay. When the delay has elapsed after the skip starts, the
    /// server loses power and gets the fixed application. With a delay of zero, the server has the fix from
    /// the start, so it can apply the command.
    pub(super) fn plant(
        &mut self,
        hosts: &mut Hosts,
        clients: &Clients,
        group: usize,
        bug: Bug,
        corrected: Option<(Target, Duration)>,
    ) -> Step {
        let group = if self.context.wanted_groups().contains(&group) { group } else { 0 };
        let corrected = match corrected {
            // A broken timer is never skipped, so there is no skip to interrupt.
            Some((target, after)) if bug != Bug::Timer => Some((hosts.resolve(group, target)?, after)),
            _ => None,
        };
        let number = self.context.next_number();
        with_planted(number, |planted| planted.is_timer = bug == Bug::Timer);
        if let Some((at, after)) = corrected {
            if after.is_zero() {
                let host = hosts[at].machine.host();
                with_planted(number, |planted| planted.corrected.insert(host));
            }
            self.interruptions.insert(number, (at, after));
        }
        self.send_unchecked(hosts, clients, group, Command::Poison(number, bug));
        hosts.disturb();
        Ok(())
    }

    fn send_unchecked(&mut self, hosts: &Hosts, clients: &Clients, group: usize, command: Command) {
        let sender =
            clients.start_one_shot(group, hosts.contact_addresses(), |caller| caller.send_unchecked(command));
        self.senders.push(sender);
        let previous = self.suspects.insert(group, None);
        if let Some(Some(follow_up)) = previous {
            follow_up.kill();
        }
    }

    /// Describes a failure that a server reports or that the operator is still handling, if there is one.
    fn known(&self, hosts: &Hosts) -> Option<String> {
        let FailureOperator { senders, task, due, crash, .. } = &self;
        let reported = hosts
            .statuses()
            .find_map(|status| Some(format!("{} says: {}", status.node, status.failures.values().next()?)));
        let is_busy = !senders.is_empty() || task.is_some() || crash.is_some() || self.context.now() < *due;
        reported.or_else(|| is_busy.then(|| "an operator is still handling a failure".to_owned()))
    }

    /// Sends a follow-up command to expose latent failures: a planted command may still be unapplied, and a
    /// broken timer only fails when time advances.
    fn check_suspects(&mut self, hosts: &Hosts, clients: &Clients) {
        if self.suspects.is_empty() || self.known(hosts).is_some() {
            return;
        }
        let wanted = self.context.wanted_groups();
        for (group, sender) in std::mem::take(&mut self.suspects) {
            let sender = match sender {
                Some(sender) if !wanted.contains(&group) => {
                    sender.kill();
                    continue;
                }
                Some(sender) if !sender.is_finished() => Some(sender),
                Some(sender) => {
                    self.due = self.context.now() + 2 * STATUS_INTERVAL;
                    if sender.has_succeeded() {
                        continue;
                    }
                    None
                }
                None => Some(clients.start_one_shot(group, hosts.contact_addresses(), |caller| {
                    caller.send_unchecked(Command::Nop)
                })),
            };
            self.suspects.insert(group, sender);
        }
    }

    /// Picks a panic or abort that a server reports, and starts skipping the entry that caused it.
    fn begin_handling(&mut self, hosts: &mut Hosts, operators: &Operators) {
        let mut failures: Vec<_> = hosts.statuses().flat_map(|status| status.failures.clone()).collect();
        failures.retain(|(_, failure)| matches!(failure.cause, FailureCause::Panic | FailureCause::Abort));
        if let Some((group, failure)) = self.random.pick(&failures).cloned() {
            self.begin_skip(hosts, operators, group, &failure);
            hosts.disturb();
        }
    }

    fn begin_skip(&mut self, hosts: &Hosts, operators: &Operators, group: usize, failure: &Failure) {
        let index = failure.index;
        let number = number_in(failure);
        self.context.note(format!("skip index {index} of group {group} "));
        if let Some(number) = number
            && let Some((at, after)) = self.interruptions.remove(&number)
        {
            let downtime = if after.is_zero() { DOWNTIME } else { after };
            let due = self.context.now() + after;
            self.crash = Some(ScheduledCrash { due, host: at, number, downtime });
        }
        let task = operators.start_admin(hosts, move |admin| {
            // Wait one tick, so that a crash with zero delay first takes down the server that applied the
            // command.
            os::sleep(TICK);

            admin.group(name_of(group)).skip(index).wait(Duration::MAX)
        });
        self.task = Some((task, number));
    }

    fn on_operation_ended(&mut self, hosts: &mut Hosts, number: Option<u64>, end: &Result<(), AdminError>) {
        self.context.note(format!("the skip attempt finished: {end:?}"));
        let rejection =
            if let Err(AdminError::Rejected { message: text, .. }) = end { text.as_str() } else { "" };
        if rejection.contains("only commands can be skipped")
            || (number.is_none() && rejection.contains("has applied"))
        {
            let machines = || hosts.iter().map(|host| host.machine.host());
            for timer_bug in local::<Poisons>().borrow_mut().by_number.values_mut().filter(|it| it.is_timer) {
                timer_bug.corrected.extend(machines());
            }
            self.context.count(Count::TimersCorrected);
            return restart(hosts, failed_hosts(hosts, |failure| failure.command.is_none()));
        }
        let is_final = end.is_ok() || rejection.contains("has applied") || self.is_blocked_by_repair(hosts);
        let number = match number {
            Some(number) if is_final => number,
            _ => {
                self.failed_skips += 1;
                return;
            }
        };
        self.failed_skips = 0;
        // Deploy the fix even if the skip succeeded. A server that starts later must still skip the command,
        // although it could now apply it.
        with_planted(number, |planted| {
            planted.is_skipped |= end.is_ok();
            planted.corrected.extend(hosts.iter().map(|host| host.machine.host()));
        });
        if end.is_ok() {
            self.context.count(Count::Skips);
            return;
        }
        self.context.count(Count::SkipsRejected);
        let is_corrected = |failure: &Failure| number_in(failure) == Some(number);
        // The guide says to restart intact servers first. The others follow after the next rejected skip.
        let mut first = failed_hosts(hosts, is_corrected);
        let is_intact = |at: &usize| hosts[*at].machine.disk().corrupt_files().is_empty();
        if !self.context.plan.restarts_together
            && !rejection.contains("has applied")
            && first.iter().any(is_intact)
        {
            first.retain(is_intact);
        }
        restart(hosts, first);
    }

    /// Returns whether skips keep failing while a server waits for a repair. A failed on-disk state machine
    /// cannot supply the snapshot that the repair needs. The guide documents this limitation and advises
    /// fixing the application instead.
    fn is_blocked_by_repair(&self, hosts: &Hosts) -> bool {
        self.context.is_on_disk()
            && self.failed_skips >= FAILED_SKIPS_MAX
            && hosts.iter().any(|host| host.is_wanted && !host.machine.disk().corrupt_files().is_empty())
    }
}

impl Operator for FailureOperator {
    fn unfinished(&self, hosts: &Hosts) -> Option<String> {
        if let Some(known) = self.known(hosts) {
            return Some(known);
        }
        let suspect = self.suspects.keys().next()?;
        Some(format!("group {suspect} has applied nothing since the bug was injected"))
    }

    fn tick(&mut self, hosts: &mut Hosts, operators: &Operators, clients: &Clients) {
        let now = self.context.now();
        for sender in self.senders.extract_if(.., |sender| sender.is_finished()).collect::<Vec<_>>() {
            sender.kill();
            // Sometimes delay the operator, so that other groups keep writing for a long time while this one
            // is halted.
            let is_late = self.context.wanted_groups().len() > 1 && self.random.per_mille(300);
            self.due = now + if is_late { LATE } else { 2 * STATUS_INTERVAL };
        }
        if let Some(crash) = self.crash.take_if(|crash| crash.due <= now) {
            let ScheduledCrash { host: at, number, downtime, .. } = crash;
            self.context.note(format!(
                "{} loses power and gets a fixed application that can apply command {number}",
                names::server(at)
            ));
            with_planted(number, |planted| planted.corrected.insert(hosts[at].machine.host()));
            hosts.crash(at, PowerLoss::Whole, downtime);
            hosts.disturb();
        }
        if let Some(((process, task), number)) = self.task.take_if(|((_, task), _)| task.is_finished()) {
            let end = task.join().unwrap_or(Err(AdminError::Aborted));
            process.kill();
            self.on_operation_ended(hosts, number, &end);
            self.due = now + 2 * STATUS_INTERVAL;
        }
        if self.task.is_none() && now >= self.due {
            self.begin_handling(hosts, operators);
        }
        self.check_suspects(hosts, clients);
        check_promises(hosts);
    }
}

/// Returns the hosts whose servers report a failure for which `is_corrected` returns true.
fn failed_hosts(hosts: &Hosts, is_corrected: impl Fn(&Failure) -> bool) -> Vec<usize> {
    (0..hosts.len())
        .filter(|at| {
            hosts[*at].status().is_some_and(|status| status.failures.values().any(|it| is_corrected(it)))
        })
        .collect()
}

fn restart(hosts: &mut Hosts, failed: Vec<usize>) {
    for at in failed {
        hosts.stop(at, STATUS_INTERVAL);
    }
    hosts.disturb();
}

/// Checks that a skipped command was never applied by any server that had to agree to the skip.
fn check_promises(hosts: &Hosts) {
    for (number, planted) in &mut local::<Poisons>().borrow_mut().by_number {
        planted.has_new_members |= hosts.is_reconfiguring;
        if planted.is_skipped
            && !planted.has_new_members
            && let Some(host) = planted.applied.first()
        {
            hosts.context.violate(
                0,
                FINALITY,
                format!("command {number} was skipped, but {host} applied it"),
            );
        }
    }
}

/// Checks that no replica contains a skipped command. Call this only after the replicas have converged.
pub(crate) fn check_skips(hosts: &Hosts) -> Step {
    for (at, host) in hosts.iter().enumerate() {
        let Some(running) = &host.running else { continue };
        let output = running.output.lock();
        let samples = output.samples.values().filter_map(|samples| samples.front());
        let mut applied = samples.flat_map(|sample| &sample.contents.poisons);
        if let Some(number) = applied.find(|number| with_planted(**number, |planted| planted.is_skipped)) {
            return Err(hosts.context.violate(
                0,
                FINALITY,
                format!("{} contains the skipped command {number}", names::server(at)),
            ));
        }
    }
    Ok(())
}
