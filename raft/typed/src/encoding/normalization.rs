//! Finds out why a float or a string has changed in a round trip. The type may have normalized it, for example by
//! rounding, which is allowed. Or the type may have ignored it and filled in a default, which loses data.
//!
//! **A type may normalize only what it has read.** Each field ([site](super::keys::Path::site)) in which the decoded
//! value differs is therefore [probed](super::probe), to test whether the type reads it.

use std::{
    collections::BTreeSet,
    hash::{BuildHasherDefault, DefaultHasher},
};

use serde::{Serialize, de::DeserializeOwned};

use super::{
    digest::{Fingerprint, field_names, fingerprint},
    error::{EncodingError, Error, reason},
    input::Input,
    keys::{Key, for_each_key, for_each_key_by_site, hash},
    limits::Limits,
    probe::{Prober, try_decode},
    shorten::shorten,
    to_vec,
};

/// Up to this many keys are probed in the whole value. A shortened copy would not pay for itself, and a type may not expect
/// one.
const WHOLE_PROBES_MAX: usize = 4;

/// How much more often each path has each data in an original encoding than in the second one.
#[cfg_attr(
    not(test),
    expect(clippy::disallowed_types, reason = "its hasher is fixed, and it is not iterated")
)]
struct Surplus(std::collections::HashMap<u64, i64, BuildHasherDefault<DefaultHasher>>);

impl Surplus {
    fn new(original: &[u8], reencoded: &[u8]) -> Result<Self, Error> {
        let mut surplus = Self(Default::default());
        for (encoded, sign) in [(original, 1), (reencoded, -1)] {
            for_each_key(encoded, |key| {
                *surplus.0.entry(hash(key.path.hash, key.data)).or_default() += sign;
            })?;
        }
        Ok(surplus)
    }

    /// Returns 1 for a key of the original whose value has changed, and -1 for what it has changed to.
    fn sign(&self, key: &Key<'_>) -> i64 {
        self.0[&hash(key.path.hash, key.data)].signum()
    }
}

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
    let surplus = Surplus::new(original, &reencoded)?;
    let mut may_shorten = true;
    for (encoded, sign) in [(original, 1), (&reencoded, -1)] {
        let mut sites = BTreeSet::new();
        let mut changed = BTreeSet::new();
        for_each_key_by_site(Input::Slice(encoded), &fields, |key| {
            if surplus.sign(key) == sign && sites.insert((key.path.site, key.content)) {
                changed.insert(key.value.start);
            }
        })?;
        may_shorten = may_shorten
            && changed.len() > WHOLE_PROBES_MAX
            && reads_when_shortened::<T>(encoded, &changed, &fields, sign == 1)?;
        if !may_shorten {
            probe(encoded, expected, &changed, &fields)?;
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
    is_original: bool,
) -> Result<bool, EncodingError> {
    let (copy, positions) = shorten(encoded, positions, fields)?;
    let Some(decoded) = try_decode::<T>(&copy) else { return Ok(false) };
    if is_original {
        // A shorter list may match another variant of an untagged enum, which keeps a value that the real one drops.
        let surplus = Surplus::new(&copy, &to_vec(&decoded, usize::MAX, Limits::VALUE)?)?;
        let mut are_changed = true;
        for_each_key(&copy, |key| {
            are_changed &= !positions.contains(&key.value.start) || surplus.sign(key) == 1;
        })?;
        if !are_changed {
            return Ok(false);
        }
    }
    Ok(probe(&copy, fingerprint(&decoded)?, &positions, fields).is_ok())
}

/// Fails if the type ignores the value of a key at one of these `positions`.
fn probe<T: Serialize + DeserializeOwned>(
    encoded: &[u8],
    expected: Fingerprint<T>,
    positions: &BTreeSet<usize>,
    fields: &BTreeSet<u64>,
) -> Result<(), EncodingError> {
    let prober = Prober::new(encoded, expected);
    let mut ignored = None;
    for_each_key(encoded, |key| {
        if ignored.is_none() && positions.contains(&key.value.start) && prober.is_ignored(key, fields) {
            ignored = Some(reason(format_args!("decoding ignores `{}`", key.path.name())));
        }
    })?;
    ignored.map_or(Ok(()), |reason| Err(EncodingError::RoundTripMismatch(reason)))
}
