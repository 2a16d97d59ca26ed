//! Records the calls that a simulation makes into a user's database.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;

use crate::{
    commands::Command,
    context::local,
    workload::{comparison::Progress, input::Input, releases},
};

/// These limits keep the check short.
const CALLS_MAX: usize = 2_000;
const QUERIES_MAX: usize = 32;

/// A call that may change the database.
pub(crate) enum Call {
    Command(Bytes),
    Time(Duration),
    Version(u32),
}

impl Call {
    pub(crate) const fn input(&self) -> Input<'_> {
        match self {
            Self::Command(command) => Input::Command(command),
            Self::Time(passed) => Input::Time(*passed),
            Self::Version(version) => Input::Version(*version),
        }
    }

    /// Returns the size of a command, in bytes.
    pub(crate) fn size(&self) -> usize {
        if let Self::Command(command) = self { command.len() } else { 0 }
    }
}

/// The history of a group from its start, until a backup is restored.
#[derive(Default)]
pub(crate) struct Script {
    pub(crate) calls: Vec<Call>,
    /// Distinct queries that clients have sent.
    pub(crate) queries: Vec<Bytes>,
    /// The ledger's digest, clock and version after the last call.
    digest: u64,
    clock: Duration,
    version: u32,
}

/// The script of each group that has a database.
#[derive(Default)]
pub(crate) struct Scripts {
    pub(crate) by_group: BTreeMap<usize, Script>,
}

/// Gives a group a script, so that its database is checked even if the simulation fails before the first command.
pub(crate) fn begin(group: usize) {
    with_script(group, |_| {});
}

/// Records a command, unless another replica has applied it first. `before` is the ledger's digest before the
/// command, and `after` is its progress after it.
pub(crate) fn record_command(group: usize, before: u64, after: Progress<'_>, command: &Command) {
    with_script(group, |script| {
        if before != script.digest || script.calls.len() >= CALLS_MAX {
            return;
        }
        script.digest = after.view.digest;
        let Command::User(.., command) = command else { return };
        while script.version <= after.view.upgrades {
            script.version += 1;
            script.calls.extend(releases::versions(group, script.version).map(Call::Version));
        }
        if after.clock > script.clock {
            script.calls.push(Call::Time(after.clock.saturating_sub(script.clock)));
            script.clock = after.clock;
        }
        script.calls.push(Call::Command(command.clone()));
    });
}

pub(crate) fn record_query(group: usize, query: &Bytes) {
    with_script(group, |script| {
        if script.queries.len() < QUERIES_MAX && !script.queries.contains(query) {
            script.queries.push(query.clone());
        }
    });
}

fn with_script(group: usize, record: impl FnOnce(&mut Script)) {
    record(local::<Scripts>().borrow_mut().by_group.entry(group).or_default());
}
