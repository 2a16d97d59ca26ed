//! Tests whether a type reads a value, by decoding it with another value in its place.

use std::{cell::LazyCell, ops::Range};

use serde::{Serialize, de::DeserializeOwned};

use super::{Fingerprint, decode, fingerprint, keys::Key};

/// A byte string that is not UTF-8, which most types reject.
pub(super) const PROBE: &[u8] = b"\x46\xffprobe";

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

/// Returns a function that tells whether its input decodes to the `expected` value, as `encoded` should.
///
/// With a default such as the current time, no two results are the same. Any result then counts as the same, so only
/// an error shows that a probe was read.
pub(super) fn decodes_to<T: Serialize + DeserializeOwned>(
    expected: Fingerprint<T>,
    encoded: &[u8],
) -> impl Fn(&[u8]) -> bool {
    let result = |bytes: &[u8]| fingerprint(&decode::<T>(bytes).ok()?).ok();
    let is_repeatable = LazyCell::new(move || result(encoded) == Some(expected));
    move |bytes| result(bytes).is_some_and(|decoded| decoded == expected || !*is_repeatable)
}

pub(super) fn replace(encoded: &[u8], range: Range<usize>, item: &[u8]) -> Vec<u8> {
    [&encoded[..range.start], item, &encoded[range.end..]].concat()
}

/// Returns whether `encoded` `decodes_the_same` with any JSON value for `key`. Unlike [`PROBE`], this works for a type
/// that is converted from a `serde_json::Value`, which rejects bytes even where the type ignores them.
pub(super) fn accepts_any_json(
    encoded: &[u8],
    key: &Key<'_>,
    decodes_the_same: impl Fn(&[u8]) -> bool,
) -> bool {
    JSON_PROBES.iter().all(|probe| decodes_the_same(&replace(encoded, key.value.clone(), probe)))
}
