//! Prints reports and plans as tables.

use std::fmt;

use super::{
    inspect::{DataDirReport, GroupDataReport},
    plan::{Choice, Plan},
};
use crate::{
    consensus::{EntryId, NodeId},
    group::GroupId,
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
        let headings = ["group", "last entry", "committed", "voters", "state"].map(str::to_owned);
        let rows = self.groups().map(|(group, held)| self.row(group, held));
        write!(f, "{}", Rows(std::iter::once(headings).chain(rows).collect()))?;
        self.damage.iter().try_for_each(|damage| write!(f, "\n  ! {damage}"))
    }
}

impl DataDirReport {
    fn row(&self, group: GroupId, held: &GroupDataReport) -> [String; 5] {
        let state = match &held.damage {
            // The damage is printed once, below the table.
            Some(damage) if self.damage.as_ref() == Some(damage) => "damaged".to_owned(),
            Some(damage) => format!("damaged: {damage}"),
            None if held.has_lost_entries => "has lost entries".to_owned(),
            None => "whole".to_owned(),
        };
        let name = self.name(group).map_or_else(|| group.to_string(), str::to_owned);
        let name = if group == GroupId::MAIN { MAIN.to_owned() } else { name };
        [name, or_nothing(held.last()), held.committed.to_string(), list(&held.voters.0), state]
    }
}

const MAIN: &str = "(main)";

/// Prints one row for each group, followed by warnings for the operator.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster {:016x} continues as a new cluster with these groups:", self.server.cluster)?;
        let headings = ["group", "last entry", "from", "what may be lost"].map(str::to_owned);
        let rows = self.choices.iter().map(|choice| self.row(choice));
        write!(f, "{}", Rows(std::iter::once(headings).chain(rows).collect()))?;
        for lost in &self.lost {
            write!(f, "\n  ! the group {} is lost: {}", lost.name, lost.reason)?;
        }
        for report in &self.reports {
            if let Some(damage) = &report.damage {
                write!(f, "\n  ! not used: {damage}")?;
            }
        }
        if self.is_needless() {
            f.write_str(
                "\n  ! these servers are a majority, and nothing needs to be recovered: start them as they are, and replace the others",
            )
        } else {
            f.write_str(
                "\n  ! if the missing servers are only cut off, they may still serve clients: make sure that they are stopped, and that none of \
                 them is started again",
            )
        }
    }
}

impl Plan {
    fn row(&self, choice: &Choice) -> [String; 4] {
        let name = if choice.group == GroupId::MAIN { MAIN } else { &choice.name };
        let from = self.directory_of(choice).display().to_string();
        let lost = if choice.missing.is_empty() {
            "nothing".to_owned()
        } else {
            format!("later entries, if only {} had them", list(&choice.missing))
        };
        [name.to_owned(), choice.last.to_string(), from, lost]
    }
}

fn or_nothing(entry: Option<EntryId>) -> String {
    entry.map_or_else(|| NOTHING.to_owned(), |entry| entry.to_string())
}

fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" ")
}
