//! Hand-written serde implementations, and field validators for the derived ones.
//!
//! The validators are attached with `deserialize_with`, so a value is checked whether it is deserialized on
//! its own or nested in another.

use alloc::{boxed::Box, vec::Vec};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _, ser::Error as _};

use super::validate;
use crate::{
    ConfChange, Context, Entries, Entry, EntryId, EntryKind, Membership, NodeId, Proposal, SnapshotData,
};

pub(crate) fn node<'de, D: Deserializer<'de>>(input: D) -> Result<NodeId, D::Error> {
    validate::node(NodeId::deserialize(input)?).map_err(D::Error::custom)
}

pub(crate) fn nodes<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<NodeId>, D::Error> {
    validate::nodes(Vec::deserialize(input)?).map_err(D::Error::custom)
}

pub(crate) fn vote<'de, D: Deserializer<'de>>(input: D) -> Result<Option<NodeId>, D::Error> {
    Ok(Option::deserialize(input)?.and_then(|node| validate::node(node).ok()))
}

/// Encodes an optional index, using 0 for `None`.
pub(crate) mod optional_index {
    use super::{Deserialize as _, Deserializer, Serialize as _, Serializer};
    use crate::LogIndex;

    pub(crate) fn serialize<S: Serializer>(index: &Option<LogIndex>, output: S) -> Result<S::Ok, S::Error> {
        index.unwrap_or_default().serialize(output)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Option<LogIndex>, D::Error> {
        Ok(LogIndex::deserialize(input)?.non_zero())
    }
}

pub(crate) fn committed<'de, D: Deserializer<'de>>(input: D) -> Result<Option<EntryId>, D::Error> {
    Ok(Option::deserialize(input)?.and_then(validate::committed))
}

pub(crate) fn base<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Box<Membership>>, D::Error> {
    let base = Option::deserialize(input)?.map(validate::with_voter);
    Ok(base.transpose().map_err(D::Error::custom)?.map(Box::new))
}

pub(crate) fn snapshot_last<'de, D: Deserializer<'de>>(input: D) -> Result<EntryId, D::Error> {
    validate::snapshot_last(EntryId::deserialize(input)?).map_err(D::Error::custom)
}

pub(crate) fn snapshot_membership<'de, D: Deserializer<'de>>(input: D) -> Result<Membership, D::Error> {
    validate::with_voter(Membership::deserialize(input)?).map_err(D::Error::custom)
}

/// A [`Proposal`] whose data has not been checked against its kind.
#[derive(Deserialize)]
#[serde(rename = "Proposal")]
struct RawProposal {
    kind: EntryKind,
    context: Context,
    data: Bytes,
}

impl<'de> Deserialize<'de> for Proposal {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let RawProposal { kind, context, mut data } = RawProposal::deserialize(input)?;
        if kind == EntryKind::ConfChange {
            let change = ConfChange::from_data(&data)
                .ok_or_else(|| D::Error::custom("malformed membership change"))?;
            let base = change.base.map(|base| validate::with_voter(*base).map(Box::new));
            data = ConfChange { base: base.transpose().map_err(D::Error::custom)?, ..change }.to_data();
        }
        Ok(Self { kind, context, data })
    }
}

/// Serializes an entry as its ID and a [`Proposal`], so the format is independent of the in-memory layout.
impl Serialize for Entry {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        let kind = self.kind();
        let context = self.context().clone();
        let data = self.data().clone();
        (self.id, Proposal { kind, context, data }).serialize(output)
    }
}

impl<'de> Deserialize<'de> for Entry {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        <(EntryId, Proposal)>::deserialize(input).map(|(id, content)| content.into_entry(id))
    }
}

impl Serialize for Entries {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        output.collect_seq(self)
    }
}

impl Serialize for Context {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        output.serialize_bytes(self.as_bytes())
    }
}

impl<'de> Deserialize<'de> for Context {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        Bytes::deserialize(input).map(Self::new)
    }
}

/// Reads the whole snapshot into memory. Fails if it cannot be read.
impl Serialize for SnapshotData {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        output.serialize_bytes(&self.to_bytes().map_err(S::Error::custom)?)
    }
}
