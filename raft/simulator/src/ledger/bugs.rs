//! Bugs that a scenario plants in the [ledger](super): commands that are nondeterministic, or that make it fail.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    panic::resume_unwind,
};

use quorate::admin::Comparison;

use crate::{
    context::{Context, local, name_of},
    os::Process,
    plan::Bug,
    violation::ensure,
};

/// A nondeterministic command.
#[derive(Default)]
pub(crate) struct Divergence {
    /// The command's group, until no server reports the divergence any more.
    pub(crate) group: Option<usize>,
    /// The command's number, and the machine on which its effect differs. `None` once the application is fixed.
    pub(crate) command: Option<(u64, IpAddr)>,
}

/// Returns whether the command with this number has a different effect on the current machine.
pub(super) fn diverges(number: u64) -> bool {
    let command = local::<Divergence>().borrow().command;
    command.is_some_and(|(planted, host)| planted == number && Process::current().machine().host() == host)
}

const NO_FALSE_ALARMS: &str = "absence of false alarms";

/// Reports a violation if a comparison shows divergence in a group without a nondeterministic command.
pub(crate) fn check_alarms(context: &Context, comparisons: &[Comparison]) {
    let planted = local::<Divergence>().borrow().group.map(name_of);
    for comparison in comparisons.iter().filter(|comparison| comparison.differs()) {
        let is_planted = planted.as_ref() == Some(&comparison.group);
        context.report(0, ensure(is_planted, NO_FALSE_ALARMS, || comparison.to_string()));
    }
}

/// The panic message of a planted bug.
pub const MESSAGE: &str = "a planted bug";

/// The [commands](crate::commands::Command::Poison) that have a planted bug.
#[derive(Default)]
pub struct Poisons {
    pub by_number: BTreeMap<u64, Planted>,
}

/// The status of one planted command.
#[derive(Default)]
pub struct Planted {
    /// The machines that run the fixed application, which can apply the command.
    pub corrected: BTreeSet<IpAddr>,
    /// The machines that have applied the command.
    pub applied: BTreeSet<IpAddr>,
    /// Whether the bug triggers in the state machine's timer instead of in the command itself.
    pub is_timer: bool,
    /// Whether a skip of the command reported success.
    pub is_skipped: bool,
    /// Whether the membership may have changed since the command was planted. If so, a replica that applied
    /// the command may have left before the skip.
    pub has_new_members: bool,
}

/// Runs `change` on the status of a planted command, creating the status if necessary.
pub fn with_planted<T>(number: u64, change: impl FnOnce(&mut Planted) -> T) -> T {
    change(local::<Poisons>().borrow_mut().by_number.entry(number).or_default())
}

/// Panics or aborts after the command has modified the state, unless this machine runs the fixed application.
pub(super) fn fail_in_apply(number: u64, bug: Bug) {
    let process = Process::current();
    let host = process.machine().host();
    let is_alive = process.is_alive();
    let is_corrected = with_planted(number, |planted| {
        let is_corrected = planted.corrected.contains(&host);
        if is_corrected && is_alive {
            planted.applied.insert(host);
        }
        is_corrected
    });
    if !is_corrected {
        if bug == Bug::Abort {
            process.kill();
        }
        fail();
    }
}

/// Panics in the state machine's timer, unless this machine runs the fixed application.
pub(super) fn fail_in_timer(number: u64) {
    if !with_planted(number, |planted| planted.corrected.contains(&Process::current().machine().host())) {
        fail();
    }
}

/// Panics without invoking the panic hook, so that the simulator does not report the panic.
fn fail() {
    resume_unwind(Box::new(MESSAGE));
}
