//! Prints reports and plans as tables.

use std::fmt;

use super::{
    inspect::{DataDirReport, GroupDataReport},
    merge::MergedLog,
    plan::{Choice, Plan},
};
use crate::{
    consensus::{EntryId, LogIndex, NodeId},
    group::{GroupId, describe_group},
    metadata::ClusterMetadata,
    storage::describe_entries,
};

/// Printed in empty cells.
const NOTHING: &str = "-";

/// A table. The first row contains the headings.
struct Rows<const COLUMNS: usize>(Vec<[String; COLUMNS]>);

impl<const COLUMNS: usize> fmt::Display for Rows<COLUMNS> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(rows) = self;
        let widths: [usize; COLUMNS] =
            std::array::from_fn(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or_default());
        for row in rows {
            let cells = row.iter().zip(widths).map(|(cell, width)| format!("  {cell:width$}"));
            write!(f, "\n{}", cells.collect::<String>().trim_end())?;
        }
        Ok(())
    }
}

/// Prints one line for the server, one for each group, and one for the damage.
impl fmt::Display for DataDirReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.directory.display())?;
        match &self.server {
            Some(server) => write!(f, "{} of cluster {:016x}", server.node, server.cluster)?,
            None => f.write_str("an unknown server")?,
        }
        let initial = self.server.as_ref().map(|server| &server.initial_members);
        let main = self
            .groups
            .get(&GroupId::METADATA)
            .and_then(|held| MergedLog::of(GroupId::METADATA, &[(0, held)]));
        let metadata = main.map(|main| main.metadata(initial, main.last.index.0)).unwrap_or_default();
        let headings = ["group", "last entry", "committed", "voters", "state"].map(str::to_owned);
        let rows = self.groups().map(|(group, held)| self.row(group, held, &metadata));
        write!(f, "{}", Rows(std::iter::once(headings).chain(rows).collect()))?;
        self.damage.iter().try_for_each(|damage| write!(f, "\n  ! {damage}"))
    }
}

impl DataDirReport {
    fn row(&self, group: GroupId, held: &GroupDataReport, metadata: &ClusterMetadata) -> [String; 5] {
        // A log with many damaged places would fill the screen.
        const RUNS_SHOWN: usize = 3;
        let mut runs = held.damaged_entries().map(|run| describe_entries(run.first, run.last));
        let mut damage: Vec<_> = runs.by_ref().take(RUNS_SHOWN).collect();
        damage.extend(Some(runs.count()).filter(|more| *more > 0).map(|more| format!("{more} more places")));
        damage.extend(held.is_snapshot_damaged().then(|| "the snapshot".to_owned()));
        damage.extend(self.damage.as_ref().map(|_| "see below".to_owned()));
        damage.extend(held.damage.clone());
        let state = match (damage.is_empty(), held.has_lost_entries()) {
            (false, _) => format!("damaged: {}", damage.join(", ")),
            (true, true) => "has lost entries".to_owned(),
            (true, false) => "whole".to_owned(),
        };
        let name = if group == GroupId::MAIN { MAIN.to_owned() } else { metadata.name_of(group) };
        // A damaged entry may have changed the voters.
        let log = MergedLog::of(group, &[(0, held)]).filter(|log| log.last.index.0 == log.end);
        let voters =
            log.and_then(|log| log.membership()).map(|members| list(members.voters.incoming.nodes()));
        [
            name,
            or_nothing(held.last()),
            held.committed().to_string(),
            voters.unwrap_or_else(|| NOTHING.to_owned()),
            state,
        ]
    }
}

const MAIN: &str = "(main)";

/// Prints one row for each group, followed by the losses and by advice for the operator.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster {:016x} continues as a new cluster with these groups:", self.server.cluster)?;
        let headings = ["group", "last entry", "from", "lost", "may also be lost"].map(str::to_owned);
        let rows = self.choices.iter().map(|choice| self.row(choice));
        write!(f, "{}", Rows(std::iter::once(headings).chain(rows).collect()))?;
        self.losses().iter().try_for_each(|loss| write!(f, "\n  ! {loss}"))?;
        for report in self.reports.iter().filter(|report| report.server.is_none()) {
            let directory = report.directory.display();
            write!(
                f,
                "\n  ! {directory} has lost its identity: make sure that it is from this cluster, or leave it out"
            )?;
        }
        let advice = if self.has_majority() {
            "these servers are a majority: first start them as they are, instead of creating a new cluster. They repair \
             each other, or log what they are waiting for"
        } else {
            "if the missing servers are only cut off, they may still serve clients: make sure that they are \
             stopped, and that none of them is started again"
        };
        write!(f, "\n  ! {advice}")
    }
}

impl Plan {
    fn row(&self, choice: &Choice) -> [String; 5] {
        let name = if choice.group == GroupId::MAIN { MAIN } else { &choice.name };
        let from: Vec<_> = self.directories_of(choice).map(|path| path.display().to_string()).collect();
        let lost = entries_after(choice.last.index, choice.end);
        let unknown = match (&choice.missing[..], &lost) {
            ([], None) => "nothing".to_owned(),
            ([], Some(_)) => "later entries, if the lost ones changed the voters".to_owned(),
            (missing, _) => format!("later entries, if only {} had them", list(missing)),
        };
        [
            name.to_owned(),
            choice.last.to_string(),
            from.join(" "),
            lost.unwrap_or_else(|| NOTHING.to_owned()),
            unknown,
        ]
    }

    /// Returns one sentence for each loss that needs the operator's consent.
    pub(super) fn losses(&self) -> Vec<String> {
        let mut losses = Vec::new();
        for Choice { name, last, committed, end, unreadable, .. } in &self.choices {
            let group = describe_group(name);
            if let Some(lost) = entries_after(last.index, *end) {
                let certainty = match entries_after(last.index, *committed) {
                    Some(_) if committed == end => "all of that was committed".to_owned(),
                    Some(entries) => format!("at least {entries} had been committed"),
                    None => "it cannot be known whether any of that was committed".to_owned(),
                };
                let hole = last.index.next();
                losses.push(format!(
                    "{group} loses {lost}, because no directory has an intact entry {hole} that belongs to its log; \
                     {certainty}"
                ));
            }
            if !unreadable.is_empty() {
                losses.push(format!(
                    "{group} loses any entries after {end}, because the end of the log cannot be read on {}",
                    list(unreadable)
                ));
            }
        }
        losses.extend(
            self.lost.iter().map(|lost| format!("{} is lost: {}", describe_group(&lost.name), lost.reason)),
        );
        losses
    }
}

/// Describes the entries after `before`, up to `last`, if there are any.
fn entries_after(before: LogIndex, last: LogIndex) -> Option<String> {
    (last > before).then(|| describe_entries(before.0 + 1, last.0))
}

fn or_nothing(entry: Option<EntryId>) -> String {
    entry.map_or_else(|| NOTHING.to_owned(), |entry| entry.to_string())
}

fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" ")
}
