//! Finds the fields of an encoded command that were ignored during decoding.
//!
//! For `tag`, `untagged` and `flatten`, serde buffers items and decodes them from the buffer, so the
//! deserializer cannot see which ones are dropped. The decoded command is therefore encoded again, and **every key
//! must reappear, unless its value is null**. Keys are counted per path. Array positions are not part of a path,
//! because the order of a set is not stable.
//!
//! The result depends only on the bytes and the type, so all servers running the same application version
//! agree on it.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
};

use cbor4ii::core::{dec, major, marker, types::UncheckedStr};

use super::{
    deserializer::Deserializer,
    error::{EncodingError, Error},
    input::Input,
};

/// An error shows this many of the innermost keys of a path, and this many bytes of each.
const SHOWN_KEYS_MAX: usize = 8;
const SHOWN_KEY_BYTES_MAX: usize = 64;

/// Stands for every key that is not a text string. Only text can name a field, so counting the others is enough.
const OTHER_KEY: &[u8] = b"*";

/// How many keys of the re-encoded command with one path have no counterpart in the original yet.
#[derive(Default)]
struct Unmatched {
    all: usize,
    nulls: usize,
}

/// Fails with [`EncodingError::UnknownField`] if a key in `original` does not reappear in `reencoded`.
pub(super) fn require_known(original: &[u8], reencoded: &[u8]) -> Result<(), Error> {
    if original == reencoded {
        return Ok(());
    }
    let mut paths = BTreeMap::<u64, Unmatched>::new();
    for_each_key(reencoded, |path, is_null| {
        let unmatched = paths.entry(path.hash).or_default();
        unmatched.all += 1;
        unmatched.nulls += usize::from(is_null);
        Ok(())
    })?;
    for_each_key(original, |path, is_null| {
        let mut absent = Unmatched::default();
        let unmatched = paths.get_mut(&path.hash).unwrap_or(&mut absent);
        // A null need not reappear. If it does, it must not stand in for an ignored key in another array element.
        if is_null {
            if unmatched.nulls == 0 {
                return Ok(());
            }
            unmatched.nulls -= 1;
        }
        unmatched.all = unmatched.all.checked_sub(1).ok_or_else(|| path.unknown_field())?;
        Ok(())
    })
}

/// Calls `visit` with the path of each map key in `encoded`, and with whether the key's value is null.
fn for_each_key(
    encoded: &[u8],
    mut visit: impl FnMut(&Path<'_>, bool) -> Result<(), Error>,
) -> Result<(), Error> {
    let root = Path { parent: None, key: &[], hash: 0 };
    visit_item(&mut Deserializer::new(Input::Slice(encoded))?, &root, &mut visit)
}

type Visit<'a> = dyn FnMut(&Path<'_>, bool) -> Result<(), Error> + 'a;

fn visit_item(items: &mut Deserializer<'_>, path: &Path<'_>, visit: &mut Visit<'_>) -> Result<(), Error> {
    match dec::if_major(items.peek()?) {
        major::ARRAY => items.for_each_element(|items| visit_item(items, path, visit)),
        major::MAP => items.for_each_element(|items| visit_entry(items, path, visit)),
        major::TAG => {
            items.take_tag()?;
            visit_item(items, path, visit)
        }
        _ => items.skip(),
    }
}

fn visit_entry(items: &mut Deserializer<'_>, map: &Path<'_>, visit: &mut Visit<'_>) -> Result<(), Error> {
    let key = if dec::if_major(items.peek()?) == major::STRING {
        items.take::<UncheckedStr<Cow<'_, [u8]>>>()?.0
    } else {
        // The key may be a struct, which has fields of its own.
        visit_item(items, &map.join(OTHER_KEY), visit)?;
        OTHER_KEY.into()
    };
    let path = map.join(&key);
    visit(&path, items.peek()? == marker::NULL)?;
    visit_item(items, &path, visit)
}

/// A map key, and the keys that enclose it.
struct Path<'a> {
    /// `None` for the command as a whole, which has no key.
    parent: Option<&'a Self>,
    key: &'a [u8],
    /// A hash of all the keys.
    hash: u64,
}

impl<'a> Path<'a> {
    fn join(&'a self, key: &'a [u8]) -> Self {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((self.hash, key));
        Self { parent: Some(self), key, hash }
    }

    fn unknown_field(&self) -> EncodingError {
        let mut keys = Vec::new();
        let mut path = self;
        while let Some(parent) = path.parent
            && keys.len() < SHOWN_KEYS_MAX
        {
            keys.insert(0, String::from_utf8_lossy(&path.key[..path.key.len().min(SHOWN_KEY_BYTES_MAX)]));
            path = parent;
        }
        EncodingError::UnknownField(keys.join(".").into())
    }
}
