//! Tells a type that normalizes a float or a string from one that replaces it with a default.
//!
//! **A type may normalize only what it has read.** Each [site](super::keys::Path::site) at which the decoded value
//! differs is therefore [probed](super::probe).

use std::{
    collections::BTreeSet,
    hash::{BuildHasherDefault, DefaultHasher},
};

use serde::{Serialize, de::DeserializeOwned};

use super::{
    digest::{Fingerprint, field_names, fingerprint},
    error::{EncodingError, reason},
    input::Input,
    keys::{for_each_key, for_each_key_by_site, hash},
    limits::Limits,
    probe::{Prober, try_fingerprint},
    shorten::shorten,
    to_vec,
};

/// Fails if `decoded` differs from its `original` encoding in a value that the type ignores.
pub(super) fn require_read<T: Serialize + DeserializeOwned>(
    original: &[u8],
    decoded: T,
) -> Result<(), EncodingError> {
    let reencoded = to_vec(&decoded, usize::MAX, Limits::VALUE)?;
    let fields = field_names(&decoded);
    let expected = fingerprint(&decoded)?;
    drop(decoded);

    // Two variants of a tagged enum may share a site, and only one of them read it. So probe a changed value in both
    // encodings, and empty values, which most defaults are, apart from others.
    let encodings = [(original, 1), (&reencoded, -1)];
    #[cfg_attr(
        not(test),
        expect(clippy::disallowed_types, reason = "its hasher is fixed, and it is not iterated")
    )]
    let mut surplus = std::collections::HashMap::<u64, i64, BuildHasherDefault<DefaultHasher>>::default();
    for (encoded, sign) in encodings {
        for_each_key(encoded, |key| *surplus.entry(hash(key.path.hash, key.data)).or_default() += sign)?;
    }
    for (encoded, sign) in encodings {
        let mut sites = BTreeSet::new();
        let mut changed = BTreeSet::new();
        for_each_key_by_site(Input::Slice(encoded), &fields, |key| {
            let has_changed = surplus[&hash(key.path.hash, key.data)].signum() == sign;
            if has_changed && sites.insert((key.path.site, key.content)) {
                changed.insert(key.value.start);
            }
        })?;
        if !changed.is_empty() && !reads_when_shortened::<T>(encoded, &changed, &fields)? {
            probe(encoded, expected, &changed)?;
        }
    }
    Ok(())
}

/// Returns whether a shortened copy of `encoded` shows that the type reads the values at these `positions`. The type may
/// reject such a copy or treat it differently, so only probes of the whole can refuse a value.
fn reads_when_shortened<T: Serialize + DeserializeOwned>(
    encoded: &[u8],
    positions: &BTreeSet<usize>,
    fields: &BTreeSet<u64>,
) -> Result<bool, EncodingError> {
    let (copy, positions) = shorten(encoded, positions, fields)?;
    Ok(try_fingerprint::<T>(&copy).is_some_and(|expected| probe(&copy, expected, &positions).is_ok()))
}

/// Fails if the type ignores the value of a key at one of these `positions`.
fn probe<T: Serialize + DeserializeOwned>(
    encoded: &[u8],
    expected: Fingerprint<T>,
    positions: &BTreeSet<usize>,
) -> Result<(), EncodingError> {
    let prober = Prober::new(encoded, expected);
    let mut ignored = None;
    for_each_key(encoded, |key| {
        if ignored.is_none() && positions.contains(&key.value.start) && prober.is_ignored(key) {
            ignored = Some(reason(format_args!("decoding ignores `{}`", key.path.name())));
        }
    })?;
    ignored.map_or(Ok(()), |reason| Err(EncodingError::RoundTripMismatch(reason)))
}
