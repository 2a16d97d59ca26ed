//! Formats directory reports and recovery plans for operators.

use std::{collections::BTreeSet, fmt, path::PathBuf};

use super::{
    inspect::{DataDirReport, GroupDataReport},
    merge::MergedLog,
    plan::{GroupPlan, RecoveryPlan},
};
use crate::{
    consensus::{LogIndex, NodeId},
    group::{GroupId, describe_group},
    log::internals::describe_entries,
    state::RECOVER_AGAIN,
};

/// Prints one line for the server, one per group, and one for any corruption.
impl fmt::Display for DataDirReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.directory.display())?;
        match &self.server {
            Some(server) => write!(f, "{} of cluster {:016x}", server.node, server.cluster)?,
            None => f.write_str("an unknown server")?,
        }
        let initial = self.server.as_ref().map(|server| &server.initial_members);
        let held = self.groups.get(&GroupId::METADATA);
        let log = held.and_then(|held| MergedLog::of(GroupId::METADATA, &[(0, held)]));
        let metadata = log.map(|log| log.metadata(initial, log.last.index.0)).unwrap_or_default();
        for (&group, held) in &self.groups {
            let name = metadata.name_of(group);
            let last = held.last().unwrap_or_default();
            write!(f, "\n  {name}: up to entry {last}, committed up to {}", held.committed())?;
            // Show the voters only if the whole log is readable, because a corrupt entry may have changed
            // them.
            let log = MergedLog::of(group, &[(0, held)]).filter(|log| log.last.index.0 == log.end);
            if let Some(membership) = log.and_then(|log| log.membership()) {
                write!(f, ", voters {}", list(membership.voters.incoming.nodes()))?;
            }
            write!(f, ", {}", self.condition(held))?;
        }
        self.corruption.iter().try_for_each(|corruption| write!(f, "\n  ! {corruption}"))
    }
}

impl DataDirReport {
    /// Describes any corruption in a group's data.
    fn condition(&self, held: &GroupDataReport) -> String {
        // A log with many corrupt ranges would fill the screen.
        const RUNS_SHOWN: usize = 3;
        let runs = held.parts.iter().flat_map(|part| &part.corrupt);
        let mut runs = runs.map(|run| describe_entries(run.first, run.last));
        let mut corruption: Vec<_> = runs.by_ref().take(RUNS_SHOWN).collect();
        corruption
            .extend(Some(runs.count()).filter(|more| *more > 0).map(|more| format!("{more} more ranges")));
        let is_snapshot_corrupt = held.parts.last().is_some_and(|part| part.is_snapshot_corrupt);
        if is_snapshot_corrupt {
            corruption.push("the snapshot".to_owned());
        }
        corruption.extend(self.corruption.as_ref().map(|_| "see below".to_owned()));
        corruption.extend(held.corruption.clone());
        match (corruption.is_empty(), held.has_lost_entries()) {
            (false, _) => format!("corrupt: {}", corruption.join(", ")),
            (true, true) => "has lost entries".to_owned(),
            (true, false) if held.has_state => "log intact, database not checked".to_owned(),
            (true, false) => "intact".to_owned(),
        }
    }
}

/// Prints each directory's contents, one line per group, the data losses, and advice for the operator.
impl fmt::Display for RecoveryPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for report in &self.reports {
            write!(f, "{report}\n\n")?;
        }
        write!(f, "cluster {:016x} continues as a new cluster with these groups:", self.server.cluster)?;
        for group in &self.groups {
            let GroupPlan { name, last, end, missing, .. } = group;
            write!(f, "\n  {name}: up to entry {last} from {}", self.directories_of(group))?;
            if let Some(database) = self.database_of(group) {
                write!(f, ", with the database {}", database.display())?;
            }
            if !missing.is_empty() {
                write!(f, "; later entries are lost if only {} had them", list(missing))?;
            } else if *end > last.index {
                write!(f, "; entries after {end} may be lost too, if the lost ones changed the voters")?;
            }
            let replicas = self.reports.iter().filter_map(|report| report.groups.get(&group.group));
            let promised: BTreeSet<_> =
                replicas.flat_map(|held| held.skips.promises.keys().copied()).collect();
            for index in promised.difference(&group.skipped) {
                write!(
                    f,
                    "; a skip of entry {index} was promised and may have been decided, but is not kept"
                )?;
            }
        }
        for loss in &self.losses() {
            write!(f, "\n  ! {loss}")?;
        }
        if self.groups.iter().any(|group| self.database_of(group).is_some()) {
            write!(f, "\n  ! database not checked: {RECOVER_AGAIN}")?;
        }
        for report in self.reports.iter().filter(|report| report.server.is_none()) {
            let directory = report.directory.display();
            write!(
                f,
                "\n  ! {directory} has lost its identity; keep it unless it belongs to another cluster, \
                 because it may hold the only copy of the latest commands"
            )?;
        }
        let advice = if self.has_majority() {
            "these servers are a majority, so try starting them as they are before creating a new cluster; \
             they will repair each other or log what they are waiting for"
        } else {
            "if the missing servers are only partitioned, they may still be serving clients; make sure \
             that they are stopped and never restarted"
        };
        write!(f, "\n  ! {advice}")
    }
}

impl RecoveryPlan {
    /// Lists the directories that supply a group's data. The first one supplies the snapshot.
    pub(super) fn directories_of(&self, group: &GroupPlan) -> String {
        let first = group.log.snapshot_from;
        let others: BTreeSet<_> = group.sources().filter(|from| *from != first).collect();
        let name = |from: usize| self.reports[from].directory.display().to_string();
        std::iter::once(first).chain(others).map(name).collect::<Vec<_>>().join(" ")
    }

    /// Returns the directory of the database from which a group continues, if there is one.
    fn database_of(&self, group: &GroupPlan) -> Option<PathBuf> {
        let report = &self.reports[group.log.snapshot_from];
        let held = report.groups.get(&group.group).filter(|held| held.has_state)?;
        Some(report.directory.join("states").join(held.state_name(group.group)))
    }

    /// Returns one sentence for each loss that needs the operator's consent.
    pub(super) fn losses(&self) -> Vec<String> {
        let mut losses = Vec::new();
        for GroupPlan { name, last, committed, end, unreadable, .. } in &self.groups {
            let group = describe_group(name);
            if let Some(lost) = entries_after(last.index, *end) {
                let certainty = match entries_after(last.index, *committed) {
                    Some(_) if committed == end => "all lost entries were committed".to_owned(),
                    Some(entries) => format!("at least {entries} had been committed"),
                    None => "it is unknown whether any lost entry was committed".to_owned(),
                };
                let hole = last.index.next();
                losses.push(format!(
                    "{group} loses {lost} because no directory has an intact entry {hole} that matches its \
                     log; {certainty}"
                ));
            }
            if !unreadable.is_empty() {
                losses.push(format!(
                    "{group} loses any entries after {end}, because the end of the log cannot be read on {}",
                    list(unreadable)
                ));
            }
        }
        for (name, reason) in &self.lost {
            losses.push(format!("{} is lost: {reason}", describe_group(name)));
        }
        losses
    }
}

/// Describes the entries after `before`, up to `last`, if there are any.
fn entries_after(before: LogIndex, last: LogIndex) -> Option<String> {
    (last > before).then(|| describe_entries(before.0 + 1, last.0))
}

fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" ")
}
