//! Finds the fields of an encoded command or query that were ignored during decoding.
//!
//! In a new request, **every key must [reappear](super::keys), unless its value is null**. That is cheap to check, but
//! also rejects some keys that the type knows, such as an `alias`. A command that is already in the log cannot be
//! rejected, so its check is more lenient. Decoding it fails only if a key does not reappear and a
//! [probe](super::probe) proves that the type ignores that key.

use std::collections::BTreeSet;

use serde::{Serialize, de::DeserializeOwned};

use super::{
    Fingerprint,
    error::{EncodingError, Error},
    keys::{Key, KeyCounts, for_each_key},
    probe::Prober,
};

/// The most paths that are probed because none of their keys reappears. Each entry of a map has paths of its own, so
/// without a limit, the cost could be quadratic. The limit hides no field of a newer application version: that version
/// has admitted the command only if all keys reappeared, so its new field is among the first that are missing here.
const PROBED_PATHS_MAX: usize = 64;

/// Fails with [`EncodingError::UnknownField`] if a key in `original` does not reappear in `reencoded`.
pub(super) fn require_all_reappear(original: &[u8], reencoded: &[u8]) -> Result<(), Error> {
    let counts = KeyCounts::new(original, reencoded)?;
    let mut first = FirstKey::default();
    for_each_key(original, |key| {
        if counts.is_missing(key) || counts.is_hidden(key) {
            first.offer(key);
        }
    })?;
    first.into_result()
}

/// Fails with [`EncodingError::UnknownField`] if a key in `original` does not reappear in `reencoded`, and the type
/// ignores its value when it decodes the `command`.
pub(super) fn require_none_ignored<T: Serialize + DeserializeOwned>(
    original: &[u8],
    reencoded: &[u8],
    command: Fingerprint<T>,
) -> Result<(), Error> {
    let counts = KeyCounts::new(original, reencoded)?;
    let prober = Prober::new(original, command);
    let mut fields = BTreeSet::new();
    let mut is_ignored = |key: &Key<'_>| {
        if prober.ignores_bytes(key) {
            return true;
        }
        // The records of a map all have the same fields, so one further probe for each name is enough.
        if fields.contains(&key.path.name_hash) || prober.is_field(key) {
            fields.insert(key.path.name_hash);
            return false;
        }
        prober.ignores_any_value(key)
    };
    let mut probed = BTreeSet::new();
    let mut first = FirstKey::default();
    for_each_key(original, |key| {
        if !counts.is_missing(key) || !first.would_take(key) {
            return;
        }
        let must_probe = match counts.shortfall(key) {
            None => false,
            Some(0) => probed.len() < PROBED_PATHS_MAX && probed.insert((key.path.hash, key.content)),
            // Some variants of an enum know this key, so a probe says nothing about its other occurrences.
            Some(_) => true,
        };
        if must_probe && is_ignored(key) {
            first.offer(key);
        }
    })?;
    first.into_result()
}

/// The position and the name of the first unknown key in the encoding, which encloses any others that it overlaps.
#[derive(Default)]
struct FirstKey(Option<(usize, String)>);

impl FirstKey {
    fn would_take(&self, key: &Key<'_>) -> bool {
        self.0.as_ref().is_none_or(|(start, _)| key.value.start < *start)
    }

    fn offer(&mut self, key: &Key<'_>) {
        if self.would_take(key) {
            self.0 = Some((key.value.start, key.path.name().into()));
        }
    }

    fn into_result(self) -> Result<(), Error> {
        match self.0 {
            Some((_, name)) => Err(EncodingError::UnknownField(name.into()).into()),
            None => Ok(()),
        }
    }
}
