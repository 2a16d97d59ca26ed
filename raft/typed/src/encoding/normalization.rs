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
    digest::{field_names, fingerprint},
    error::{EncodingError, reason},
    input::Input,
    keys::{for_each_key, for_each_key_by_site, hash},
    limits::Limits,
    probe::Prober,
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
    let mut probed = BTreeSet::new();
    let mut ignored = None;
    for (encoded, sign) in encodings {
        let prober = Prober::new(encoded, expected);
        for_each_key_by_site(Input::Slice(encoded), &fields, |key| {
            let has_changed = surplus[&hash(key.path.hash, key.data)].signum() == sign;
            if has_changed && probed.insert((sign, key.path.site, key.content)) && prober.is_ignored(key) {
                ignored.get_or_insert_with(|| reason(format_args!("decoding ignores `{}`", key.path.name())));
            }
        })?;
    }
    ignored.map_or(Ok(()), |reason| Err(EncodingError::RoundTripMismatch(reason)))
}
