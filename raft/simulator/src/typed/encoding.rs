//! Encodes and decodes the user's values. A value that does not round-trip fails the simulation.

use bytes::Bytes;
use quorate::{node::typed::internals::encode_answer, state};
use serde::{Serialize, de::DeserializeOwned};

use crate::violation::fail;

/// Encodes a query, a reply or an answer.
pub(super) fn encoded<T: Serialize + DeserializeOwned>(value: &T) -> Bytes {
    let encoded = encode_answer::<T>(value, usize::MAX);
    encoded.unwrap_or_else(|error| fail(&format!("cannot encode a query, reply or answer: {error}"))).into()
}

pub(super) fn encoded_command<T: Serialize + DeserializeOwned>(command: &T) -> Bytes {
    let encoded = state::encode_new_command(command);
    encoded.unwrap_or_else(|error| fail(&format!("cannot encode a command: {error}"))).into()
}

pub(super) fn decoded<T: DeserializeOwned>(bytes: &Bytes) -> T {
    let decoded = state::decode(bytes);
    decoded.unwrap_or_else(|error| fail(&format!("cannot decode a command, reply or state: {error}")))
}
