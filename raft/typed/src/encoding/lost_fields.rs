//! Loads a state, unless its type would lose some of the data.
//!
//! A type can lose only the items that it skips, or that serde buffers for `tag`, `untagged` and `flatten`. These
//! items are collected while the snapshot is decoded, and are called its [`Residue`]. An item is lost if neither its
//! key nor its data reappears when the loaded state is encoded again.
//!
//! The check works per [site](super::keys::Path::site). A site is one field of the type, and covers that field in all
//! elements of a collection. There are two steps:
//!
//! 1. The hashes of the data are summed for each site, once over the residue and once over a new encoding of the
//!    loaded state. That encoding is streamed, so it is never in memory as a whole. The sums are equal if the type is
//!    unchanged or has only gained fields.
//! 2. If they differ, the new encoding is decoded too, which yields a second residue. The keys of the two residues
//!    are then [compared](super::keys) at the sites whose sums differ.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read},
};

use serde::{Serialize, de::DeserializeOwned};

use super::{
    BUFFER_BYTES,
    digest::field_names,
    error::{EncodingError, Error},
    input::{Input, Lent},
    keys::{Content, Key, KeyCounts, for_each_key_by_site, hash},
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
    removed_fields: &'static [&'static str],
) -> io::Result<T> {
    let mut residue = Residue::new();
    let state = read(source, Some(&mut residue))?;
    if residue.is_empty() {
        return Ok(state);
    }
    match find_lost_field(&state, &residue, removed_fields) {
        Ok(None) => Ok(state),
        Ok(Some(name)) => Err(io::Error::other(EncodingError::LostField(name.into()))),
        // A state that does not round-trip proves no loss, and no snapshot of it passes verification.
        Err(error) => io::Error::from(error).downcast::<EncodingError>().map(|_| state),
    }
}

/// Returns a field of the `original` that `state` has lost, in the form for `removed_fields`.
fn find_lost_field<T: Serialize + DeserializeOwned + 'static>(
    state: &T,
    original: &Residue,
    removed_fields: &'static [&'static str],
) -> Result<Option<String>, Error> {
    let mut layout = Layout { fields: BTreeSet::new(), removed_fields };
    // A small residue without data is not worth a pass over the state.
    if original.bytes.len() < BUFFER_BYTES && layout.sums(Input::Slice(&original.bytes))?.is_empty() {
        return Ok(None);
    }
    layout.fields = field_names(state);
    let sums = layout.sums(Input::Slice(&original.bytes))?;
    if sums.is_empty() {
        return Ok(None);
    }
    if !original.is_in_tuple {
        let layout = layout.clone();
        let own = read_back(state, move |source| layout.sums(Input::stream(source, &Lent::default(), None)))?;
        if sums.iter().all(|(site, sum)| own.get(site) == Some(sum)) {
            return Ok(None);
        }
    }
    let own = read_back(state, |source| {
        let mut residue = Residue::new();
        read::<T>(source, Some(&mut residue))?;
        Ok(if residue.is_empty() { NOTHING.to_vec() } else { residue.bytes })
    })?;
    let own_sums = layout.sums(Input::Slice(&own))?;
    let has_changed = |key: &Key<'_>| sums.get(&key.path.site) != own_sums.get(&key.path.site);
    if sums == own_sums { Ok(None) } else { layout.compare(&original.bytes, &own, has_changed) }
}

/// The encoding of null.
const NOTHING: [u8; 2] = [super::FORMAT, cbor4ii::core::marker::NULL];

/// Calls `read` with a stream of the encoded `state`.
fn read_back<T: Send + 'static>(
    state: &impl Serialize,
    read: impl FnOnce(&mut dyn Read) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    write_and_verify(&mut io::sink(), |output| write(state, output), read)?
}

/// The names that a state's type has, and those that it had.
#[derive(Clone)]
struct Layout {
    fields: BTreeSet<u64>,
    removed_fields: &'static [&'static str],
}

impl Layout {
    /// Calls `visit` for each key. In a state, a collection or struct that has elements is data, whatever they are.
    fn for_each_key(&self, encoded: &[u8], mut visit: impl FnMut(&Key<'_>)) -> Result<(), Error> {
        for_each_key_by_site(Input::Slice(encoded), &self.fields, |key| {
            let content = if has_own_data(key) { Content::Data } else { key.content };
            visit(&Key { content, ..key.clone() });
        })
    }

    fn must_keep(&self, key: &Key<'_>) -> bool {
        has_own_data(key) && !key.path.has_any(self.removed_fields)
    }

    /// Returns a hash of the data and its paths, in any order, for each site that has data.
    fn sums(&self, input: Input<'_>) -> Result<BTreeMap<u64, u64>, Error> {
        let mut sums = BTreeMap::<u64, u64>::new();
        for_each_key_by_site(input, &self.fields, |key| {
            if self.must_keep(key) {
                let sum = sums.entry(key.path.site).or_default();
                *sum = sum.wrapping_add(hash(key.path.hash, key.data ^ key.inner_name.unwrap_or_default()));
            }
        })?;
        Ok(sums)
    }

    /// Returns the first field of `original` that is lost in `own`.
    fn compare(
        &self,
        original: &[u8],
        own: &[u8],
        has_changed: impl Fn(&Key<'_>) -> bool,
    ) -> Result<Option<String>, Error> {
        let is_suspect = |key: &Key<'_>| has_changed(key) && self.must_keep(key);
        // How much more often each piece of data occurs in the original, under any key. The keys are all that a map of
        // empty values has, so one of them stands for it.
        let mut data_surplus = BTreeMap::<u64, i64>::new();
        let mut name_surplus = BTreeMap::<u64, i64>::new();
        self.for_each_key(original, |key| {
            if let Some(name) = key.inner_name
                && is_suspect(key)
            {
                name_surplus.insert(name, 0);
            }
        })?;
        for (encoded, sign) in [(original, 1), (own, -1)] {
            self.for_each_key(encoded, |key| {
                if key.data != 0 && is_suspect(key) {
                    *data_surplus.entry(key.data).or_default() += sign;
                }
                if let Some(surplus) = name_surplus.get_mut(&key.path.name_hash) {
                    *surplus += sign;
                }
            })?;
        }
        data_surplus.retain(|_, surplus| *surplus > 0);
        name_surplus.retain(|_, surplus| *surplus > 0);
        if data_surplus.is_empty() && name_surplus.is_empty() {
            return Ok(None);
        }

        let mut counts = KeyCounts::default();
        let is_counted = |key: &Key<'_>| has_changed(key) || key.maps > 0;
        self.for_each_key(own, |key| {
            if is_counted(key) {
                counts.add_reencoded(key);
            }
        })?;
        self.for_each_key(original, |key| counts.add_original(key))?;
        let mut lost = None;
        self.for_each_key(original, |key| {
            if lost.is_some() || !is_suspect(key) {
                return;
            }
            let is_data_missing = data_surplus.contains_key(&key.data)
                || key.inner_name.is_some_and(|name| name_surplus.contains_key(&name));
            let is_key_missing =
                counts.is_hidden(key) || (counts.is_missing(key) && counts.shortfall(key).is_some());
            if is_data_missing && is_key_missing {
                let path = counts.outermost_missing(key.path);
                lost = Some(format!("{}{}", if path.is_top_level() { "." } else { "" }, path.name()));
            }
        })?;
        Ok(lost)
    }
}

/// Returns whether the value of `key` has data or elements for which no key inside it accounts.
const fn has_own_data(key: &Key<'_>) -> bool {
    key.data != 0 || key.inner_name.is_some()
}

#[cfg(test)]
mod tests;
