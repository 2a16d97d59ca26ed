//! Fuzzes the message decoder.

use bytes::{BufMut, Bytes, BytesMut};
use quorate::consensus::{
    ConfChange, EntryId, EntryKind, Membership, Message,
    wire::{decode, encode},
};

use super::{choices::Choices, messages::Known};

/// Decodes `data` as a message and as each format of membership change, and also uses it to generate a
/// message. Anything that decodes must round-trip, and must not be larger than its encoding.
///
/// # Panics
/// Panics if this is not true.
pub fn wire(data: &[u8]) {
    message(data);
    chosen(data);
    for entry_type in [1, 2] {
        message(&append_of(entry_type, data));
    }
    if let Some(change) = ConfChange::from_data(&Bytes::copy_from_slice(data)) {
        assert_eq!(change.to_data(), data, "a change of membership has one form");
    }
}

fn message(data: &[u8]) {
    let Ok(envelope) = decode(Bytes::copy_from_slice(data)) else { return };
    assert!(items(&envelope.message) <= data.len(), "{envelope} came from {} bytes", data.len());
    let mut buffer = BytesMut::new();
    encode(&envelope, &mut buffer).expect("it is all in memory");
    assert_eq!(decode(buffer.freeze()), Ok(envelope), "it says the same again");
}

/// Checks that a message arrives unchanged, or is refused.
fn chosen(data: &[u8]) {
    let last = EntryId::new(4, 9);
    let sender = Known { id: 1, term: 5, last, commit: 7, written: 3, applied: 6 };
    let sent = sender.envelope(&mut Choices::of(data));
    let mut buffer = BytesMut::new();
    encode(&sent, &mut buffer).expect("it is all in memory");
    let buffer = buffer.freeze();
    message(&buffer);
    // The entries may be invalid, for example an empty entry with a command. In this case, they arrive as something
    // else.
    let has_entries = matches!(sent.message, Message::AppendRequest { .. } | Message::Propose { .. });
    let arrived = decode(buffer);
    assert!(has_entries || arrived.is_err() || arrived == Ok(sent), "it arrived as {arrived:?}");
}

/// Returns the number of elements in a message. Each of them must have at least one byte in the encoded form.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other variants have a constant size")]
fn items(message: &Message) -> usize {
    match message {
        Message::AppendRequest { entries, .. } => {
            entries.iter().map(|entry| 1 + content(entry.kind(), entry.data())).sum()
        }
        Message::Propose { proposals, .. } => {
            proposals.iter().map(|one| 1 + content(one.kind, &one.data)).sum()
        }
        Message::ProposeRejected { sequences, .. } => sequences.len(),
        Message::SnapshotRequest { snapshot, .. } => {
            let Membership { learners, learners_next, voters, .. } = &snapshot.membership;
            let voters = voters.incoming.nodes().len() + voters.outgoing.nodes().len();
            voters
                + learners.len()
                + learners_next.len()
                + usize::try_from(snapshot.data.size()).unwrap_or(usize::MAX)
        }
        _ => 0,
    }
}

/// The data of a command is sent unchanged. A change of membership is converted, and takes nine bytes for each step.
fn content(kind: EntryKind, data: &Bytes) -> usize {
    if kind == EntryKind::ConfChange { data.len() / 9 } else { data.len() }
}

/// Returns an append with one entry of this type and with this `data`. Types 1 and 2 are the two forms of a change of
/// membership.
fn append_of(entry_type: u8, data: &[u8]) -> Vec<u8> {
    let mut entry = vec![0x08, entry_type, 0x10, 1, 0x18, 1, 0x22];
    put_length(&mut entry, data.len());
    entry.put_slice(data);
    let mut message = vec![0x08, 3, 0x10, 2, 0x18, 1, 0x20, 1, 0x3a];
    put_length(&mut message, entry.len());
    message.put_slice(&entry);
    message
}

/// Writes a number with seven bits in each byte, the lowest first. The eighth bit says whether more bytes follow.
fn put_length(buffer: &mut Vec<u8>, length: usize) {
    let mut left = length as u64;
    loop {
        let byte = left.to_le_bytes()[0] & 0x7f;
        left >>= 7;
        if left == 0 {
            buffer.push(byte);
            return;
        }
        buffer.push(byte | 0x80);
    }
}
