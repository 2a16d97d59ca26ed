//! Loads a state, unless its type would lose some of the data.
//!
//! A type can lose only what it skips or buffers, which is the snapshot's [`Residue`]. If that holds any data, the state
//! is encoded and decoded once more, and the two residues are [compared](super::keys). Data is lost if neither its key
//! nor the data itself reappears.

use std::{
    collections::BTreeMap,
    io::{self, Read},
};

use serde::{Serialize, de::DeserializeOwned};

use super::{
    error::{EncodingError, Error},
    keys::{Key, KeyCounts, for_each_key, hash},
    residue::Residue,
    snapshot::{read, write},
};
use crate::verify::write_and_verify;

/// Decodes a state from a stream. The data of `removed_fields` is dropped.
///
/// # Errors
/// Returns the stream's error, or an [`EncodingError`], which is [`LostField`](EncodingError::LostField) if the type
/// ignores any other field that is not empty.
pub fn read_state<T: Serialize + DeserializeOwned + 'static>(
    source: &mut dyn Read,
    removed_fields: &[&str],
) -> io::Result<T> {
    let (state, residue) = read_with_residue::<T>(source)?;
    let Some(original) = residue else { return Ok(state) };
    let data = data_hash(&original, removed_fields)?;
    if data == 0 {
        return Ok(state);
    }
    let read_back = |source: &mut dyn Read| read_with_residue::<T>(source).map(|(_, residue)| residue);
    // A state that does not round-trip proves no loss, and no snapshot of it passes verification.
    let own = match write_and_verify(&mut io::sink(), |output| write(&state, output), read_back) {
        Ok(Ok(own)) => own.unwrap_or_else(|| NOTHING.to_vec()),
        Ok(Err(_)) => return Ok(state),
        Err(error) => return error.downcast::<EncodingError>().map(|_| state),
    };
    if data_hash(&own, removed_fields)? != data {
        require_none_lost(&original, &own, removed_fields)?;
    }
    Ok(state)
}

/// The encoding of null.
const NOTHING: [u8; 2] = [super::FORMAT, cbor4ii::core::marker::NULL];

fn read_with_residue<T: DeserializeOwned>(source: &mut dyn Read) -> Result<(T, Option<Vec<u8>>), Error> {
    let mut residue = Residue::new();
    let value = read(source, Some(&mut residue))?;
    Ok((value, residue.finish()))
}

/// Calls `visit` for each key in `encoded` that has data of its own, except inside `removed_fields`.
fn for_each_key_with_data(
    encoded: &[u8],
    removed_fields: &[&str],
    mut visit: impl FnMut(&Key<'_>),
) -> Result<(), Error> {
    for_each_key(encoded, |key| {
        if key.data != 0 && !key.path.has_any(removed_fields) {
            visit(key);
        }
    })
}

/// Returns a hash of all data and its paths, in any order, or 0 if there is no data.
fn data_hash(encoded: &[u8], removed_fields: &[&str]) -> Result<u64, Error> {
    let mut sum = 0_u64;
    for_each_key_with_data(encoded, removed_fields, |key| {
        sum = sum.wrapping_add(hash((key.path.hash, key.data)));
    })?;
    Ok(sum)
}

fn require_none_lost(original: &[u8], own: &[u8], removed_fields: &[&str]) -> Result<(), Error> {
    // How much more often each piece of data occurs in the original, under any key.
    let mut surplus = BTreeMap::<u64, i64>::new();
    for_each_key_with_data(original, removed_fields, |key| *surplus.entry(key.data).or_default() += 1)?;
    for_each_key_with_data(own, removed_fields, |key| *surplus.entry(key.data).or_default() -= 1)?;

    let counts = KeyCounts::new(original, own)?;
    let mut lost = None;
    for_each_key_with_data(original, removed_fields, |key| {
        let is_key_missing =
            counts.is_hidden(key) || (counts.is_missing(key) && counts.shortfall(key).is_some());
        if lost.is_none() && is_key_missing && surplus[&key.data] > 0 {
            lost = Some(counts.outermost_missing(key.path).name().into());
        }
    })?;
    lost.map_or(Ok(()), |name| Err(EncodingError::LostField(name).into()))
}

#[cfg(test)]
mod tests;
