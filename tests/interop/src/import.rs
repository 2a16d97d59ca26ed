//! Imports the storage of a raft-rs node. `docs/guide/from_raft_rs.md` shows this code.

use protobuf::Message as _;
use quorate_consensus::{EntryId, Ready, Snapshot, StorageWriter, wire};
use raft::GetEntriesContext;

/// Copies `old` into the empty storage `new`. `state` is the serialized state machine as of index `applied`.
pub(crate) fn import(
    old: &impl raft::Storage,
    applied: u64,
    state: Vec<u8>,
    new: &mut impl StorageWriter,
) -> Result<(), Box<dyn std::error::Error>> {
    let stored = old.initial_state()?;
    let snapshot = Snapshot {
        last: EntryId::new(old.term(applied)?, applied),
        membership: wire::decode_membership(stored.conf_state.write_to_bytes()?.into())?,
        data: state.into(),
    };
    let mut entries = Vec::new();
    for index in applied + 1..=old.last_index()? {
        let read = old.entries(index, index + 1, None, GetEntriesContext::empty(false))?;
        entries.push(wire::decode_entry(read[0].write_to_bytes()?.into())?);
    }
    new.write(&Ready {
        snapshot: Some(Box::new(snapshot)),
        entries: vec![entries.try_into()?],
        hard_state: Some(wire::decode_hard_state(stored.hard_state.write_to_bytes()?.into())?),
        must_sync: true,
        ..Ready::default()
    })?;
    Ok(())
}
