//! Prints a node's status as text: a line for the node, a row for each member, and a line for each condition.

use std::fmt;

use super::{MemberReport, NodeStatus};
use crate::{
    consensus::{NodeId, Progress, ProgressState, StateRole},
    health::Condition,
};

const HEADINGS: [&str; 7] = ["member", "address", "role", "matched", "behind", "last heard", "state"];
/// The columns with numbers, which are aligned to the right.
const NUMBERS: [usize; 3] = [3, 4, 5];
const ADDRESS: usize = 1;

/// Printed for values that this node does not know.
const UNKNOWN: &str = "-";

type Row = [String; HEADINGS.len()];

impl fmt::Display for NodeStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let core = &self.core;
        if let Some(reason) = &self.stopped {
            // The node's information about the other members is out of date.
            return write!(f, "{} {reason}", core.id);
        }
        let (last, committed, applied) = (core.last_index, core.hard_state.commit, self.applied());
        let quiesced = if self.is_quiesced { ", quiesced" } else { "" };
        write!(f, "{} ({}, term {}{quiesced}): ", core.id, core.role, core.hard_state.term)?;
        write!(f, "log up to {last}, committed {committed}, applied {applied}")?;
        self.write_members(f)?;
        self.conditions().iter().try_for_each(|condition| write!(f, "\n  ! {condition}"))
    }
}

impl NodeStatus {
    fn write_members(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let members = self.members().into_iter().map(row);
        let rows: Vec<Row> = std::iter::once(HEADINGS.map(str::to_owned)).chain(members).collect();
        for row in &rows {
            let mut line = String::new();
            for (column, cell) in row.iter().enumerate() {
                if column == ADDRESS && self.addresses.is_empty() {
                    continue;
                }
                let width = rows.iter().map(|row| row[column].len()).max().unwrap_or_default();
                line += &if NUMBERS.contains(&column) {
                    format!("  {cell:>width$}")
                } else {
                    format!("  {cell:width$}")
                };
            }
            write!(f, "\n{}", line.trim_end())?;
        }
        Ok(())
    }

    /// Returns the members of the cluster, as this node sees them.
    #[must_use]
    pub fn members(&self) -> Vec<MemberReport> {
        self.core.membership.members().map(|member| self.member(member)).collect()
    }

    fn member(&self, member: NodeId) -> MemberReport {
        let core = &self.core;
        let heard = self.last_heard.iter().find(|(node, _)| *node == member);
        let progress = core.progress.iter().find(|(node, _)| *node == member).map(|(_, progress)| progress);
        let (matched, state) = if member == core.id {
            // A leader counts its own copy of an entry only when that is durable.
            ((core.role == StateRole::Leader).then_some(core.durable), "this node")
        } else if self.silent_members.contains(&member) {
            (progress.map(|progress| progress.matched), "silent")
        } else {
            (progress.map(|progress| progress.matched), progress.map_or("", describe_state))
        };
        MemberReport {
            node: member.0,
            address: self.addresses.get(&member).cloned().unwrap_or_default(),
            role: self.role_of(member).to_owned(),
            matched: matched.map(|matched| matched.0),
            behind: matched.map(|matched| core.last_index.0.saturating_sub(matched.0)),
            last_heard_ms: heard.map(|(_, time)| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
            state: state.to_owned(),
        }
    }

    fn role_of(&self, member: NodeId) -> &'static str {
        let voters = &self.core.membership.voters;
        if self.core.leader == Some(member) {
            "leader"
        } else if voters.incoming.contains(member) {
            "voter"
        } else if voters.outgoing.contains(member) {
            "leaving"
        } else {
            "learner"
        }
    }

    /// Returns what is wrong with the node, the most severe first. On a [`Server`](crate::Server), this includes what is wrong
    /// with its disk and its connections. Unlike the fields, the list is that of the time of this call.
    #[must_use]
    pub fn conditions(&self) -> Vec<Condition> {
        self.conditions.list()
    }
}

fn row(member: MemberReport) -> Row {
    let or_unknown = |text: Option<String>| text.unwrap_or_else(|| UNKNOWN.to_owned());
    let number = |number: Option<u64>| or_unknown(number.map(|number| number.to_string()));
    #[expect(clippy::cast_precision_loss, reason = "it is shown in tenths of a second")]
    let heard = member.last_heard_ms.map(|time| format!("{:.1} s", time as f64 / 1e3));
    [
        NodeId(member.node).to_string(),
        or_unknown(Some(member.address).filter(|address| !address.is_empty())),
        member.role,
        number(member.matched),
        number(member.behind),
        or_unknown(heard),
        or_unknown(Some(member.state).filter(|state| !state.is_empty())),
    ]
}

fn describe_state(progress: &Progress) -> &'static str {
    match progress.state {
        ProgressState::Probe => "probing",
        ProgressState::Replicate => "replicating",
        ProgressState::Snapshot => "receiving a snapshot",
    }
}
