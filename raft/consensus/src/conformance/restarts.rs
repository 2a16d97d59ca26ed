//! Storage contract rules for a node's startup state. These checks also reopen durable storage.

use crate::{
    ChangeStep, ConfChange, Config, Entries, EntryId, EntryKind, HardState, LogIndex, Membership, NodeId,
    Proposal, RawNode, Ready, Snapshot, Storage, StorageWriter, discard_logger,
};

use super::{
    Rule,
    comparison::{Finding, has_snapshot, log, same, unavailable},
    subject::{Subject, compact, hard_state, initial_members, install, ready, snapshot, write},
};

pub(super) fn rules<W: StorageWriter>() -> Vec<Rule<W>> {
    vec![
        Rule("`RaftState` describes the snapshot, or the initial members if there is none", raft_state),
        Rule("`has_lost_entries` is stored with the rest of the hard state", lost_entries),
        Rule("a node started with `Config::applied` recovers the membership from the log", node),
        Rule("large indexes sort numerically, and large indexes and terms are not truncated", large_numbers),
    ]
}

fn raft_state<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    // A node that joins a running cluster starts with an empty membership.
    for members in [initial_members(), Membership::default()] {
        let mut storage = subject.create(members.clone());
        let mut check = |storage: W, when: &str, made: Option<&Snapshot>| -> Finding<W> {
            has_state(&storage.reader(), when, made, &members)?;
            let storage = subject.reopen(storage)?;
            has_state(&storage.reader(), &format!("{when} and a restart"), made, &members).map(|()| storage)
        };
        storage = check(storage, "after creation", None)?;
        write(&mut storage, &ready(0, &[1; 6], Some(hard_state(1, None, 6))))?;
        storage = check(storage, "after a committed membership change", None)?;
        // Like the result of `RawNode::create_snapshot`, these snapshots bypass the snapshot saver.
        let plain = |term, index| Snapshot { membership: initial_members(), ..snapshot(term, index) };
        for (made, keep) in [(plain(1, 2), 0), (snapshot(1, 5), 2)] {
            storage.compact(made.clone(), keep)?;
            storage = check(storage, &format!("after `compact` with keep={keep}"), Some(&made))?;
        }
        write(&mut storage, &install(&plain(2, 8), &[2], hard_state(2, None, 9)))?;
        check(storage, "after a snapshot from the leader", Some(&plain(2, 8)))?;
    }
    Ok(())
}

/// Checks that the snapshot `made` is in effect, or the `initial` members if there is none.
fn has_state(reader: &impl Storage, when: &str, made: Option<&Snapshot>, initial: &Membership) -> Finding {
    if let Some(made) = made {
        return has_snapshot(reader, when, made);
    }
    let state = reader.initial_state()?;
    same(&format!("`snapshot_index` {when}"), &state.snapshot_index, &LogIndex::ZERO)?;
    same(&format!("the membership {when}"), &state.membership, initial)
}

fn lost_entries<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_log(&[1])?;
    for has_lost_entries in [true, false] {
        let written = HardState { has_lost_entries, ..hard_state(1, Some(2), 0) };
        write(&mut storage, &ready(0, &[], Some(written)))?;
        storage = subject.reopen(storage)?;
        same("the hard state", &storage.reader().initial_state()?.hard_state, &written)?;
    }
    Ok(())
}

/// Node 4 joins with empty storage. Its state machine has applied two of three changes, and there is no
/// snapshot.
fn node<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.create(Membership::default());
    let voters = |count| Membership::of_voters((1..=count).map(NodeId));
    for index in 1..=3 {
        let base = Some(Box::new(voters(index + 2)));
        let change = ConfChange { base, ..ConfChange::single(ChangeStep::AddVoter(NodeId(index + 3))) };
        let proposal = Proposal { kind: EntryKind::ConfChange, ..Proposal::command(change.to_data()) };
        let entries = Vec::from_iter(Entries::try_from(vec![proposal.into_entry(EntryId::new(1, index))]));
        write(&mut storage, &Ready { entries, ..ready(0, &[], Some(hard_state(1, None, index))) })?;
    }
    let storage = subject.reopen(storage)?;
    let config = Config { applied: LogIndex(2), ..Config::new(NodeId(4)) };
    let node =
        RawNode::with_seed(config, storage.reader(), discard_logger(), 1).map_err(|error| error.to_string());
    same("the membership of the node", &node.as_ref().map(RawNode::membership), &Ok(&voters(5)))
}

/// Appends, overwrites and compacts across the values at which common encodings fail: decimal strings with
/// and without padding, little-endian and signed bytes, varints, and narrow integers.
fn large_numbers<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.open();
    for boundary in [10, 1 << 7, 1 << 8, 1 << 16, 1 << 31, 1 << 32, 10_u64.pow(14)] {
        let before = boundary - 1;
        let after = boundary + 1;
        let installed = snapshot(before, boundary - 3);
        write(&mut storage, &install(&installed, &[before; 4], hard_state(before, None, boundary - 3)))?;
        storage = subject.reopen(storage)?;
        same("the first index", &storage.reader().first_index()?, &LogIndex(boundary - 2))?;
        same("the last index", &storage.reader().last_index()?, &LogIndex(after))?;
        let expected = [boundary - 2, before, boundary, after].map(|index| format!("{index}@{before}"));
        same("the log", &log(&storage.reader())?, &expected.join(" "))?;

        write(&mut storage, &ready(boundary - 2, &[boundary], Some(hard_state(boundary, None, before))))?;
        same("the last index after an overwrite", &storage.reader().last_index()?, &LogIndex(before))?;
        unavailable("the term of a replaced entry", storage.reader().term(LogIndex(boundary)))?;

        let written = hard_state(boundary, Some(boundary), after);
        write(&mut storage, &ready(before, &[boundary; 2], Some(written)))?;
        compact(&mut storage, &snapshot(boundary, before), 0)?;
        compact(&mut storage, &snapshot(boundary, boundary), 0)?;
        storage = subject.reopen(storage)?;
        let reader = storage.reader();
        same("the log after `compact`", &log(&reader)?, &format!("{after}@{boundary}"))?;
        same("the hard state", &reader.initial_state()?.hard_state, &written)?;
        has_snapshot(&reader, "after `compact`", &snapshot(boundary, boundary))?;
    }
    Ok(())
}
