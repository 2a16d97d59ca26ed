//! Serializes a [`LogIndex`] as its number, for `#[serde(with = "serde_index")]`. The types of the core have no serde
//! implementations.

use serde::{Deserialize as _, Deserializer, Serializer};

use crate::consensus::LogIndex;

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
pub(crate) fn serialize<S: Serializer>(index: &LogIndex, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(index.0)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<LogIndex, D::Error> {
    u64::deserialize(deserializer).map(LogIndex)
}
