//! Injects commands that make the state machine fail, and simulates an operator who handles them as the guide
//! describes. The plan's other faults continue in the meantime.
//!
//! A fixed application can apply such a command. The resulting state change is not visible in any reply, so
//! the history stays linearizable even if the only server that applied the command is lost.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    panic::resume_unwind,
    time::Duration,
};

use quorate::{
    admin::{AdminError, FailureCause},
    node::Failure,
};

use super::{AdminTask, Operators};
use crate::{
    counts::Count,
    os::{self, Process},
    plan::{Bug, PowerLoss, Target},
    random::Random,
    servers::{
        Step, TICK,
        clients::{Clients, OneShot},
        hosts::Hosts,
        ledger::Command,
        names,
        program::STATUS_INTERVAL,
        shared::{Context, name_of},
    },
};

const FINALITY: &str = "finality of a skip";

/// The message of the panics.
const MESSAGE: &str = "a planted bug";

/// How long a server that applied the command stays down. The skip cannot succeed during this time.
const DOWNTIME: Duration = Duration::from_secs(15);

/// How long a late operator leaves a failure alone.
const LATE: Duration = Duration::from_secs(10);

/// The number of failed skips in a row after which the operator suspects that a repair blocks them.
const FAILED_SKIPS_MAX: u32 = 5;

thread_local! {
    /// The planted commands by their numbers. All simulated threads run on this real thread.
    static PLANTED: RefCell<BTreeMap<u64, Planted>> = const { RefCell::new(BTreeMap::new()) };
}

/// The status of one planted command.
#[derive(Default)]
struct Planted {
    /// The machines whose programs can apply it.
    corrected: BTreeSet<IpAddr>,
    /// The machines on which it was applied.
    applied: BTreeSet<IpAddr>,
    /// Whether it breaks the timer.
    is_timer: bool,
    /// Whether a skip was reported as done.
    is_skipped: bool,
    /// Whether replicas have come or gone since it was planted. One that has applied it may be gone.
    has_new_members: bool,
}

/// Fails after the state was modified, unless this machine runs the fixed application.
pub(in crate::servers) fn fail_in_apply(number: u64, bug: Bug) {
    let process = Process::current();
    let (host, is_alive) = (process.machine().host(), process.is_alive());
    let is_corrected = with(number, |planted| {
        let is_corrected = planted.corrected.contains(&host);
        planted.applied.extend(Some(host).filter(|_| is_corrected && is_alive));
        is_corrected
    });
    if !is_corrected {
        if bug == Bug::Abort {
            process.kill();
        }
        fail();
    }
}

/// Fails, unless the program on this machine is corrected.
pub(in crate::servers) fn fail_in_timer(number: u64) {
    if !with(number, |planted| planted.corrected.contains(&Process::current().machine().host())) {
        fail();
    }
}

/// Panics in a way that the simulator does not report.
fn fail() {
    resume_unwind(Box::new(MESSAGE));
}

/// Returns whether a planted bug explains this failure.
pub(in crate::servers) fn is_planted(failure: &Failure) -> bool {
    // The retry of a failed batch reports the actual cause.
    let is_temporary = matches!(failure.cause, FailureCause::Promise | FailureCause::BatchCommit);
    failure.message == MESSAGE
        || (failure.cause == FailureCause::Abort && number_in(failure).is_some())
        || (is_temporary && PLANTED.with_borrow(|planted| !planted.is_empty()))
}

/// Returns the number of the planted command that a failure shows.
fn number_in(failure: &Failure) -> Option<u64> {
    let Command::Poison(number, _) = serde_json::from_str(failure.command.as_ref()?).ok()? else {
        return None;
    };
    Some(number)
}

fn with<T>(number: u64, change: impl FnOnce(&mut Planted) -> T) -> T {
    PLANTED.with_borrow_mut(|planted| change(planted.entry(number).or_default()))
}

/// The operator who handles failures, one at a time.
pub(in crate::servers) struct FailureOperator {
    context: Context,
    random: Random,
    /// The programs that send the planted commands.
    senders: Vec<OneShot>,
    /// The groups in which a bug may still trigger because no later command has been applied, each with the
    /// client that is sending one, if any.
    suspects: BTreeMap<usize, Option<OneShot>>,
    /// The operation in progress, and the number of the command that it skips.
    task: Option<(AdminTask<()>, Option<u64>)>,
    /// The earliest time for the next operation. The servers have published the effects of the last one by
    /// then.
    due: Duration,
    /// For a command, the host that loses its power during the first skip, and how long after its beginning.
    interruptions: BTreeMap<u64, (usize, Duration)>,
    /// The time of the next such power failure, the host, the command, and the downtime.
    crash: Option<(Duration, usize, u64, Duration)>,
    /// The number of skips that have failed since a command was last skipped or fixed.
    failed_skips: u32,
}

impl FailureOperator {
    /// Begins a simulation, in which nothing is planted yet.
    pub(in crate::servers) fn new(context: &Context) -> Self {
        PLANTED.take();
        let (senders, suspects, interruptions) = Default::default();
        let (context, random) = (context.clone(), Random::new(context.plan.seed, "failures"));
        Self {
            context,
            random,
            senders,
            suspects,
            task: None,
            due: Duration::ZERO,
            interruptions,
            crash: None,
            failed_skips: 0,
        }
    }

    /// Has a client send a command with this bug.
    pub(in crate::servers) fn plant(
        &mut self,
        hosts: &mut Hosts,
        clients: &Clients,
        group: usize,
        bug: Bug,
        corrected: Option<(Target, Duration)>,
    ) -> Step {
        let group = if self.context.wanted_groups().contains(&group) { group } else { 0 };
        // A broken timer is never skipped.
        let corrected = corrected.filter(|_| bug != Bug::Timer);
        let corrected =
            corrected.map(|(target, after)| Ok((hosts.resolve(group, target)?, after))).transpose()?;
        let number = self.context.next_number();
        let at_once = corrected.filter(|(_, after)| after.is_zero()).map(|(at, _)| hosts[at].machine.host());
        with(number, |planted| {
            planted.corrected.extend(at_once);
            planted.is_timer = bug == Bug::Timer;
        });
        self.interruptions.extend(corrected.map(|corrected| (number, corrected)));
        self.send_unchecked(hosts, clients, group, Command::Poison(number, bug));
        hosts.disturb();
        Ok(())
    }

    fn send_unchecked(&mut self, hosts: &Hosts, clients: &Clients, group: usize, command: Command) {
        let sender =
            clients.start_one_shot(group, hosts.contact_addresses(), |caller| caller.send_unchecked(command));
        self.senders.push(sender);
        self.suspects.insert(group, None).flatten().into_iter().for_each(OneShot::kill);
    }

    /// Describes a planted bug that is not handled yet, if there is one.
    pub(in crate::servers) fn unhandled(&self, hosts: &Hosts) -> Option<String> {
        let suspect = self.suspects.keys().next();
        self.known(hosts)
            .or_else(|| Some(format!("group {} has applied nothing since the bug was injected", suspect?)))
    }

    fn known(&self, hosts: &Hosts) -> Option<String> {
        let FailureOperator { senders, task, due, crash, .. } = &self;
        let reported = hosts
            .statuses()
            .find_map(|status| Some(format!("{} says: {}", status.node, status.failures.values().next()?)));
        let is_busy = !senders.is_empty() || task.is_some() || crash.is_some() || self.context.now() < *due;
        reported.or_else(|| is_busy.then(|| "an operator is still handling a failure".to_owned()))
    }

    pub(in crate::servers) fn tick(&mut self, hosts: &mut Hosts, operators: &Operators, clients: &Clients) {
        let now = self.context.now();
        for sender in self.senders.extract_if(.., |sender| sender.is_finished()).collect::<Vec<_>>() {
            sender.kill();
            // Sometimes delay the operator, so that other groups keep writing for a long time while this one
            // is halted.
            let is_late = self.context.wanted_groups().len() > 1 && self.random.per_mille(300);
            self.due = now + if is_late { LATE } else { 2 * STATUS_INTERVAL };
        }
        if let Some((_, at, number, downtime)) = self.crash.take_if(|(due, ..)| *due <= now) {
            self.context.note(format!(
                "{} loses power and gets a fixed application that can apply command {number}",
                names::server(at)
            ));
            with(number, |planted| planted.corrected.insert(hosts[at].machine.host()));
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

    /// Skips a failure that a server reports.
    fn begin_handling(&mut self, hosts: &mut Hosts, operators: &Operators) {
        let mut failures: Vec<_> = hosts.statuses().flat_map(|status| status.failures.clone()).collect();
        failures.retain(|(_, failure)| matches!(failure.cause, FailureCause::Panic | FailureCause::Abort));
        if let Some((group, failure)) = self.random.pick(&failures).cloned() {
            self.begin_skip(hosts, operators, group, &failure);
            hosts.disturb();
        }
    }

    fn begin_skip(&mut self, hosts: &Hosts, operators: &Operators, group: usize, failure: &Failure) {
        let (index, number) = (failure.index, number_in(failure));
        self.context.note(format!("skip index {index} of group {group} "));
        if let Some(number) = number
            && let Some((at, after)) = self.interruptions.remove(&number)
        {
            let downtime = if after.is_zero() { DOWNTIME } else { after };
            self.crash = Some((self.context.now() + after, at, number, downtime));
        }
        let task = operators.start_admin(hosts, move |admin| {
            // A server that has applied the command is down by then.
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
            PLANTED.with_borrow_mut(|planted| {
                planted.values_mut().filter(|it| it.is_timer).for_each(|it| it.corrected.extend(machines()));
            });
            self.context.count(Count::TimersCorrected);
            return restart_failed(hosts, |failure| failure.command.is_none());
        }
        let is_final = end.is_ok() || rejection.contains("has applied") || self.is_blocked_by_repair(hosts);
        let Some(number) = number.filter(|_| is_final) else {
            self.failed_skips += 1;
            return;
        };
        self.failed_skips = 0;
        // The bug is fixed in any case. After a skip, that must make no difference to any server that starts
        // later.
        with(number, |planted| {
            planted.is_skipped |= end.is_ok();
            planted.corrected.extend(hosts.iter().map(|host| host.machine.host()));
        });
        if end.is_ok() {
            self.context.count(Count::Skips);
            return;
        }
        self.context.count(Count::SkipsRejected);
        restart_failed(hosts, |failure| number_in(failure) == Some(number));
    }

    /// Returns whether skips keep failing while a server waits for a repair. A failed on-disk state machine cannot
    /// supply the snapshot for it, so the guide's limits advise fixing the application instead.
    fn is_blocked_by_repair(&self, hosts: &Hosts) -> bool {
        self.context.is_on_disk()
            && self.failed_skips >= FAILED_SKIPS_MAX
            && hosts.iter().any(|host| host.is_wanted && !host.machine.disk().corrupt_files().is_empty())
    }
}

/// Restarts the servers that report such a failure.
fn restart_failed(hosts: &mut Hosts, is_corrected: impl Fn(&Failure) -> bool) {
    for at in 0..hosts.len() {
        if hosts[at].status().is_some_and(|status| status.failures.values().any(|it| is_corrected(it))) {
            hosts.stop(at, STATUS_INTERVAL);
        }
    }
    hosts.disturb();
}

/// Checks that no server whose promise the skip required ever applied the skipped command.
fn check_promises(hosts: &Hosts) {
    let broken = PLANTED.with_borrow_mut(|planted| {
        planted.iter_mut().find_map(|(number, planted)| {
            planted.has_new_members |= hosts.is_reconfiguring;
            let host = planted.applied.first();
            Some((*number, *host.filter(|_| planted.is_skipped && !planted.has_new_members)?))
        })
    });
    if let Some((number, host)) = broken {
        hosts.context.violate(0, FINALITY, format!("command {number} was skipped, but {host} applied it"));
    }
}

/// Checks that no replica contains a command that was skipped. They must have converged.
pub(in crate::servers) fn check_skips(hosts: &Hosts) -> Step {
    for (at, running) in hosts.iter().enumerate().filter_map(|(at, host)| Some((at, host.running.as_ref()?)))
    {
        let output = running.output.lock();
        let samples = output.samples.values().filter_map(|samples| samples.front());
        let mut applied = samples.flat_map(|sample| &sample.contents.poisons);
        if let Some(number) = applied.find(|number| with(**number, |planted| planted.is_skipped)) {
            return Err(hosts.context.violate(
                0,
                FINALITY,
                format!("{} contains the skipped command {number}", names::server(at)),
            ));
        }
    }
    Ok(())
}
