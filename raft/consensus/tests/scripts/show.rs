//! Formats entries, Readys and node state for script output.

use std::{collections::BTreeMap, fmt::Debug};

use quorate_consensus::{
    ChangeStep, ConfChange, Entry, EntryKind, ForwardOutcome, HardState, LogIndex, MemStorage, NodeId,
    Progress, ProgressState, ReadOutcome, Ready, Status, Storage, Transition,
};

use crate::Result;

fn entry(entry: &Entry) -> String {
    let what = match entry.kind() {
        EntryKind::Normal => String::from_utf8_lossy(entry.data()).into_owned(),
        EntryKind::Noop => "blank".to_owned(),
        EntryKind::ConfChange => ConfChange::from_data(entry.data()).map_or("?".to_owned(), |it| change(&it)),
    };
    format!("{} {what}", entry.id).trim_end().to_owned()
}

pub(crate) fn change(change: &ConfChange) -> String {
    if change.is_leave() {
        return "leave".to_owned();
    }
    let mut words: Vec<_> = change
        .steps
        .iter()
        .map(|step| match step {
            ChangeStep::AddVoter(node) => format!("add-voter={}", node.0),
            ChangeStep::AddLearner(node) => format!("add-learner={}", node.0),
            ChangeStep::Remove(node) => format!("remove={}", node.0),
        })
        .collect();
    match change.transition {
        Transition::Auto if words.is_empty() => words.push("nothing".to_owned()),
        Transition::Auto => {}
        Transition::Implicit => words.push("transition=implicit".to_owned()),
        Transition::Explicit => words.push("transition=explicit".to_owned()),
    }
    words.join(" ")
}

fn node(node: Option<NodeId>) -> String {
    node.map_or("nobody".to_owned(), |node| node.to_string())
}

fn hard_state(state: HardState) -> String {
    format!("term={} vote={} commit={}", state.term, node(state.vote), state.commit)
}

/// Returns a line for the snapshot that a Ready restores, and one for the entries that it applies.
pub(crate) fn applies(ready: &Ready) -> Vec<String> {
    let restore = ready.restore.iter().map(|it| format!("restores snapshot {} ({})", it.last, it.membership));
    let entries: Vec<_> = ready.committed_entries.iter().flatten().map(entry).collect();
    restore.chain((!entries.is_empty()).then(|| format!("applies {}", entries.join(", ")))).collect()
}

/// Lists the work in a Ready, except for its messages.
pub(crate) fn ready(ready: &Ready) -> String {
    let mut lines = vec![format!("takes Ready {}", ready.number)];
    if let Some(snapshot) = &ready.snapshot {
        lines.push(format!("write snapshot {}", snapshot.last));
    }
    for run in &ready.entries {
        lines.push(format!("write {run}"));
    }
    if let Some(state) = ready.hard_state {
        lines.push(format!("write {}", hard_state(state)));
    }
    if ready.must_sync {
        lines.push("wait until that is durable".to_owned());
    }
    if let Some(snapshot) = &ready.restore {
        lines.push(format!("restore snapshot {}", snapshot.last));
    }
    for run in &ready.committed_entries {
        lines.push(format!("apply {run}"));
    }
    lines.join("\n  ")
}

pub(crate) fn status(status: &Status) -> String {
    let (leader, vote) = (node(status.leader), node(status.hard_state.vote));
    let mut text = format!(
        "is {}, leader={leader} vote={vote} last={} durable={} commit={} applied={} {}",
        status.role,
        status.last_index,
        status.durable,
        status.hard_state.commit,
        status.applied,
        status.membership
    );
    for (node, progress) in &status.progress {
        text.push_str(&format!("\n  {}", self::progress(*node, progress)));
    }
    text
}

fn progress(node: NodeId, progress: &Progress) -> String {
    let Progress { matched, next, .. } = progress;
    let state = match progress.state {
        ProgressState::Probe if progress.paused => "probe, waiting".to_owned(),
        ProgressState::Probe => "probe".to_owned(),
        ProgressState::Replicate => format!("replicate{}", window(progress)),
        ProgressState::Snapshot => format!("snapshot {}, waiting", progress.covered()),
    };
    let silent = if progress.recent_active { "" } else { ", silent" };
    format!("{node} matched={matched} next={next} {state}{silent}")
}

fn window(progress: &Progress) -> String {
    let full = if progress.paused { ", full" } else { "" };
    match progress.inflight_messages {
        0 => String::new(),
        count => format!(", {count} in flight{full}"),
    }
}

/// Lists the snapshot, the entries and the hard state on a disk.
pub(crate) fn disk(storage: &MemStorage) -> Result<String> {
    let (first, last) = (storage.first_index()?, storage.last_index()?);
    let mut words = Vec::new();
    if first > LogIndex(1) {
        words.push(format!("snapshot {}@{}", first.previous(), storage.term(first.previous())?));
    }
    if first <= last {
        words.extend(storage.entries(first, last, usize::MAX)?.iter().map(entry));
    }
    Ok(format!("{} ({})", words.join(", "), hard_state(storage.hard_state())).trim_start().to_owned())
}

/// The ids of the reads and of the forwarded proposals of each node, oldest first.
#[derive(Default)]
pub(crate) struct Requests(BTreeMap<(u64, &'static str), Vec<String>>);

impl Requests {
    /// Returns `read 2` for the second read of a node. The real ids come from the seed, and mean nothing to a
    /// reader.
    pub(crate) fn name(&mut self, id: u64, kind: &'static str, request: impl Debug) -> String {
        let (known, request) = (self.0.entry((id, kind)).or_default(), format!("{request:?}"));
        if !known.contains(&request) {
            known.push(request.clone());
        }
        format!("{kind} {}", 1 + known.iter().take_while(|other| **other != request).count())
    }

    /// Returns a line for each forwarded proposal, read and transfer that ends with this Ready.
    pub(crate) fn outcomes(&mut self, id: u64, ready: &Ready) -> Vec<String> {
        let mut lines = Vec::new();
        for forward in &ready.forwards {
            let name = self.name(id, "forward", forward.id);
            lines.push(match forward.outcome {
                ForwardOutcome::Appended(entry) => format!("{name} -> {entry}"),
                ForwardOutcome::Rejected => format!("{name} -> rejected"),
                ForwardOutcome::StorageFull => format!("{name} -> rejected, disk full"),
                ForwardOutcome::Unknown => format!("{name} -> unknown"),
            });
        }
        for read in &ready.reads {
            let name = self.name(id, "read", read.id);
            lines.push(match read.outcome {
                ReadOutcome::At(index) => format!("{name} -> sees entry {index}"),
                ReadOutcome::Lost => format!("{name} -> lost"),
            });
        }
        lines.extend(ready.transfers.iter().map(|it| format!("transfer to {} -> {}", it.to, it.outcome)));
        lines
    }
}
