//! Tests whether a type reads a key, by decoding a value in which that key's entry is changed.

use std::{
    cell::OnceCell,
    collections::BTreeSet,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
};

use cbor4ii::core::types::Map;
use serde::{Serialize, de::DeserializeOwned};

use super::{Fingerprint, decode, fingerprint, input::Input, keys::Key};

/// A byte string that is not UTF-8, which most types reject.
const PROBE: &[u8] = b"\x46\xffprobe";

/// Values of each JSON type. A type that reads a value rejects the first of these, unless it tolerates anything. Then
/// one of them should change its result.
const JSON_PROBES: [&[u8]; 8] = [
    b"\x82\x65probe\x18\x65",  // ["probe", 101]
    b"\xa1\x65probe\x65probe", // {"probe": "probe"}
    b"\x65probe",
    b"\x63101",
    b"\x18\x65", // 101
    b"\x00",
    b"\xf5", // true
    b"\xf4", // false
];

/// A key that no type knows.
const OTHER_NAME: &[u8] = b"\x66\0probe";

/// The head of a map whose length follows in eight bytes.
const LONG_MAP: u8 = 0xbb;

/// Probes the keys of one encoded `T`.
pub(super) struct Prober<'a, T> {
    encoded: &'a [u8],
    /// What `encoded` has decoded to.
    expected: Fingerprint<T>,
    /// Whether it does so every time. With a default such as the current time, no two results are the same.
    is_repeatable: OnceCell<bool>,
}

impl<'a, T: Serialize + DeserializeOwned> Prober<'a, T> {
    pub(super) const fn new(encoded: &'a [u8], expected: Fingerprint<T>) -> Self {
        Self { encoded, expected, is_repeatable: OnceCell::new() }
    }

    /// Returns whether the type ignores the value of `key`. Most types disprove that with the first probe. For one of the
    /// [`fields`](super::digest::field_names), that probe invents no value, which its decoder might not expect.
    pub(super) fn is_ignored(&self, key: &Key<'_>, fields: &BTreeSet<u64>) -> bool {
        let has_field_name = fields.contains(&key.path.name_hash);
        if has_field_name && self.is_field(key) {
            return false;
        }
        try_decode::<T>(&self.replace(key.value.clone(), JSON_PROBES[0])).is_some()
            && (has_field_name || !self.is_field(key))
            && self.ignores_any_value(key)
    }

    /// Returns whether the type rejects a second copy of `key`. A derived struct does so for exactly the fields that it
    /// reads, even if it accepts any value for them.
    pub(super) fn is_field(&self, key: &Key<'_>) -> bool {
        let mut input = Input::Slice(&self.encoded[key.map_start..]);
        // The value as a whole is in no map, and is always read.
        let Ok(length) = Map::len(&mut input) else { return true };
        let Input::Slice(entries) = input else { return true };
        let mut bytes = self.replace(key.start..key.start, &self.encoded[key.start..key.value.end]);
        if let Some(length) = length {
            let head = [LONG_MAP].into_iter().chain((length as u64 + 1).to_be_bytes());
            bytes.splice(key.map_start..self.encoded.len() - entries.len(), head);
        }
        try_decode::<T>(&bytes).is_none()
    }

    /// Returns whether the result is the same with bytes in place of the value of `key`.
    pub(super) fn ignores_bytes(&self, key: &Key<'_>) -> bool {
        self.decodes_the_same(&self.replace(key.value.clone(), PROBE))
    }

    /// Returns whether the result is the same with any value for `key`, which [is no field](Self::is_field). This also
    /// works for a type that is parsed from a `serde_json::Value`, which rejects bytes even where the type ignores them.
    pub(super) fn ignores_any_value(&self, key: &Key<'_>) -> bool {
        let with_value = |value| self.replace(key.value.clone(), value);
        if !self.is_repeatable.get_or_init(|| self.decodes_the_same(self.encoded)) {
            return try_decode::<T>(&with_value(PROBE)).is_some();
        }
        // An entry that a duplicate key overwrites accepts any value too, but shows once it has a name of its own.
        self.decodes_the_same(&self.replace(key.start..key.value.start, OTHER_NAME))
            && JSON_PROBES.iter().all(|probe| self.decodes_the_same(&with_value(probe)))
    }

    fn replace(&self, range: Range<usize>, item: &[u8]) -> Vec<u8> {
        [&self.encoded[..range.start], item, &self.encoded[range.end..]].concat()
    }

    fn decodes_the_same(&self, bytes: &[u8]) -> bool {
        try_decode::<T>(bytes).is_some_and(|value| fingerprint(&value).ok() == Some(self.expected))
    }
}

/// Decodes bytes that the type did not write. A panic counts as a rejection.
pub(super) fn try_decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    catch_unwind(AssertUnwindSafe(|| decode(bytes).ok())).ok()?
}
