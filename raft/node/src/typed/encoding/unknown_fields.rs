//! Finds the fields of an encoded command that were ignored during decoding.
//!
//! For `tag`, `untagged` and `flatten`, serde buffers items and decodes them from the buffer, so the
//! deserializer cannot see which ones are dropped. Ignored fields are therefore detected externally, in two
//! steps:
//!
//! 1. The decoded command is re-encoded. A field that reappears at the same path with the same value is
//!    known.
//! 2. Any other field may still be known, because it may have an `alias` or be omitted by
//!    `skip_serializing_if`. Such a field is probed by decoding the command again with a different value in
//!    it. If the result is unchanged, the field is ignored. A list may have thousands of such fields, so a
//!    probe decodes only an **excerpt** of the command, in which each list or map is truncated to one element.
//!    The first attempt also leaves out other omitted fields and most of each long string.
//!
//! The result depends only on the bytes and the type, so all servers running the same application version
//! agree on it.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash},
    ops::Range,
};

use cbor4ii::core::{
    dec::{self, Decode as _},
    major, marker,
    types::{Array, Bytes, Map, Negative, Tag, UncheckedStr},
};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    FORMAT, SOME_TAG, decode,
    deserializer::{Deserializer, EMPTY_VALUES},
    digest::{Fingerprint, fingerprint},
    error::{EncodingError, Error, reason},
    input::Input,
};

/// The value used to probe a field: a byte string that is not valid UTF-8, which most types reject.
const PROBE: &[u8] = b"\x46\xffprobe";

/// The heads of an array and of a map with one element.
const ARRAY_OF_ONE: u8 = 0x81;
const MAP_OF_ONE: u8 = 0xa1;

/// The head of a map that a break byte ends.
const OPEN_MAP: u8 = 0xbf;

/// Stands for a long string in an excerpt.
const SHORT_TEXT: &[u8] = b"\x61x";
const SHORT_BYTES: &[u8] = b"\x41x";

/// How likely it is that an array or a map is a collection. Tuples and structs look the same in CBOR, but cannot be
/// decoded if they are truncated.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Collection {
    /// Its elements are all arrays or maps, and more than [`NESTED`] if it is a map. In an array, that many suffice.
    Likely,
    /// It has more than [`LONG`] elements.
    Certain,
}

const NESTED: usize = 4;
const LONG: usize = 64;

/// Returns an error if `bytes` contains a field that was ignored when decoding `command`, whose own encoding is
/// `again`. An ignored field is no error if its value's first byte is in `harmless`. Fails with
/// [`EncodingError::TooComplex`] if the bytes to index and to decode exceed `budget`.
pub(super) fn require_known<T: Serialize + DeserializeOwned>(
    (bytes, again): (&[u8], Option<&[u8]>),
    command: &T,
    budget: usize,
    harmless: &[u8],
) -> Result<(), Error> {
    if again == Some(bytes) {
        return Ok(());
    }
    let mut index = Index { budget, ..Index::default() };
    if let Some(again) = again {
        index.count(Items(again), 1, 0, Side::Reencoded)?;
    }
    index.count(Items(bytes), 1, 0, Side::Original)?;
    if !index.has_missing_field {
        return Ok(());
    }
    index.collections.sort_unstable_by_key(|(range, _)| range.start);
    let whole = fingerprint(command)?;
    let mut search = Search::<T> {
        items: Items(bytes),
        index,
        whole,
        harmless,
        elements: Vec::new(),
        known: Default::default(),
    };
    search.visit(1, 0).map(drop)
}

/// Well-formed CBOR of limited depth. Items are identified by their offsets.
#[derive(Clone, Copy)]
struct Items<'a>(&'a [u8]);

/// The head of an array, a map, or a `Some`, which counts as an array of one.
struct Head {
    is_map: bool,
    /// The number of elements, unless a break byte ends them.
    length: Option<usize>,
    /// The offset after the head.
    end: usize,
}

impl Items<'_> {
    /// Returns the head of the item at `at`, or `None` if it contains no other items.
    fn head(self, at: usize) -> Result<Option<Head>, Error> {
        let mut input = Input::Slice(&self.0[at..]);
        let (is_map, length) = match dec::if_major(self.0[at]) {
            major::ARRAY => (false, Array::len(&mut input)?),
            major::MAP => (true, Map::len(&mut input)?),
            major::TAG if Tag::tag(&mut input)? == SOME_TAG => (false, Some(1)),
            _ => return Ok(None),
        };
        Ok(Some(Head { is_map, length, end: self.0.len() - Deserializer::inside(input).available()? }))
    }

    /// Calls `visit` with the start of each element or entry, for which it returns the end. Returns the container's end.
    fn each(self, head: &Head, mut visit: impl FnMut(usize) -> Result<usize, Error>) -> Result<usize, Error> {
        let Some(length) = head.length else {
            let mut at = head.end;
            while self.0[at] != marker::BREAK {
                at = visit(at)?;
            }
            return Ok(at + 1);
        };
        (0..length).try_fold(head.end, |at, _| visit(at))
    }

    fn end(self, at: usize) -> Result<usize, Error> {
        let mut input = Deserializer::inside(Input::Slice(&self.0[at..]));
        input.skip()?;
        Ok(self.0.len() - input.available()?)
    }

    /// If the item at `at` is a long text or byte string in one piece, returns a short one and its end, in constant time.
    fn shorten(self, at: usize) -> Option<(&'static [u8], usize)> {
        let mut input = Input::Slice(&self.0[at..]);
        let (short, content) = match dec::if_major(self.0[at]) {
            major::STRING => (SHORT_TEXT, UncheckedStr::<&[u8]>::decode(&mut input).ok()?.0),
            major::BYTES => (SHORT_BYTES, Bytes::<&[u8]>::decode(&mut input).ok()?.0),
            _ => return None,
        };
        let end = self.0.len() - Deserializer::inside(input).available().ok()?;
        (content.len() > LONG).then_some((short, end))
    }

    /// Adds the item at `at` to the hash `path`, in a way that does not depend on its encoding. Containers add nothing,
    /// and neither do byte strings, which may be re-encoded as arrays.
    fn extend_path(self, path: u64, at: usize) -> Result<u64, Error> {
        let input = &mut Input::Slice(&self.0[at..]);
        #[expect(
            clippy::cast_precision_loss,
            reason = "a float field accepts integers, and this is only a hash"
        )]
        let number = match (dec::if_major(self.0[at]), self.0[at]) {
            (major::ARRAY | major::MAP | major::BYTES | major::TAG, _) => return Ok(path),
            (major::STRING, _) => return Ok(hash((path, UncheckedStr::<Cow<'_, [u8]>>::decode(input)?.0))),
            (major::UNSIGNED, _) => u64::decode(input)? as f64,
            (major::NEGATIVE, _) => -1.0 - Negative::<u64>::decode(input)?.0 as f64,
            (_, marker::F32) => f32::decode(input)?.into(),
            (_, marker::F64) => f64::decode(input)?,
            (_, other) => return Ok(hash((path, other))),
        };
        Ok(hash((path, number.to_bits())))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Original,
    Reencoded,
}

/// What one pass over a command and its re-encoded form has found.
#[derive(Default)]
struct Index {
    /// For each field of the re-encoded form, how much more often it occurs there than in the original. A field is
    /// identified by a hash of its key, its enclosing keys and its value. Array positions are ignored, because set
    /// order is not stable.
    surplus: BTreeMap<u64, isize>,
    has_missing_field: bool,
    /// The collections in the original.
    collections: Vec<(Range<usize>, Collection)>,
    budget: usize,
}

impl Index {
    fn spend(&mut self, bytes: usize) -> Result<(), EncodingError> {
        self.budget = self.budget.checked_sub(bytes).ok_or(EncodingError::TooComplex)?;
        Ok(())
    }

    /// Counts the fields in the item at `at`, and returns its end. `path` is a hash of its enclosing keys.
    fn count(&mut self, items: Items<'_>, at: usize, path: u64, side: Side) -> Result<usize, Error> {
        let Some(head) = items.head(at)? else { return items.end(at) };
        let mut length = 0;
        let mut nested = 0;
        let end = items.each(&head, |mut at| {
            let mut path = path;
            if head.is_map {
                // A key may be a struct, which has fields of its own.
                let key = at;
                at = self.count(items, key, path, side)?;
                path = items.extend_path(path, key)?;
                self.count_field(items.extend_path(path, at)?, side)?;
            }
            length += 1;
            nested += usize::from(matches!(dec::if_major(items.0[at]), major::ARRAY | major::MAP));
            self.count(items, at, path, side)
        })?;
        let is_uniform = nested == length && length > 1;
        let has_many = nested > NESTED;
        let is_likely = if head.is_map { is_uniform && has_many } else { is_uniform || has_many };
        if side == Side::Original && (is_likely || length > LONG) {
            self.spend(size_of::<(Range<usize>, Collection)>())?;
            self.collections
                .push((at..end, if length > LONG { Collection::Certain } else { Collection::Likely }));
        }
        Ok(end)
    }

    fn is_missing(&self, id: u64) -> bool {
        self.surplus.get(&id).is_none_or(|surplus| *surplus < 0)
    }

    fn count_field(&mut self, id: u64, side: Side) -> Result<(), EncodingError> {
        match (self.surplus.get_mut(&id), side) {
            (Some(surplus), Side::Reencoded) => *surplus += 1,
            (None, Side::Reencoded) => {
                self.spend(size_of::<(u64, isize)>())?;
                self.surplus.insert(id, 1);
            }
            (Some(surplus), Side::Original) => {
                *surplus -= 1;
                self.has_missing_field |= *surplus < 0;
            }
            (None, Side::Original) => self.has_missing_field = true,
        }
        Ok(())
    }
}

/// Probes the fields that are missing in the re-encoded form, outer ones first.
struct Search<'a, T> {
    items: Items<'a>,
    index: Index,
    /// The fingerprint of the decoded command.
    whole: Fingerprint<T>,
    harmless: &'a [u8],
    /// The starts of the elements that enclose the current field, and of that field.
    elements: Vec<usize>,
    /// For each kind of excerpt, the last one without a probe, and what it decodes to.
    known: [(Vec<u8>, Option<Fingerprint<T>>); 2],
}

impl<T: Serialize + DeserializeOwned> Search<'_, T> {
    /// Probes the fields in the item at `at`, and returns its end.
    fn visit(&mut self, at: usize, path: u64) -> Result<usize, Error> {
        let items = self.items;
        let Some(head) = items.head(at)? else { return items.end(at) };
        items.each(&head, |element| {
            self.elements.push(element);
            let mut at = element;
            let mut path = path;
            if head.is_map {
                at = self.visit(element, path)?;
                path = items.extend_path(path, element)?;
                let is_missing = self.index.is_missing(items.extend_path(path, at)?);
                if is_missing
                    && !self.harmless.contains(&items.0[at])
                    && self.is_ignored(at..items.end(at)?)?
                {
                    return Err(unknown(&items.0[element..at]));
                }
            }
            let end = self.visit(at, path);
            self.elements.pop();
            end
        })
    }

    fn is_ignored(&mut self, value: Range<usize>) -> Result<bool, Error> {
        self.index.spend(value.len())?;
        for truncated in [Collection::Likely, Collection::Certain] {
            let original = self.excerpt(truncated, None)?;
            if self.known[truncated as usize].0 != original {
                let decoded = self.decode(&original)?;
                self.known[truncated as usize] = (original, decoded);
            } else if self.known[truncated as usize].1.is_none() {
                self.index.spend(original.len())?;
            }
            if let Some(known) = self.known[truncated as usize].1
                && self.decode(&self.excerpt(truncated, Some(&value))?)? != Some(known)
            {
                return Ok(false);
            }
        }
        // The type may depend on the truncated elements, so only the whole command can prove that a field is
        // ignored.
        let bytes = self.items.0;
        Ok(self.decode(&[&bytes[..value.start], PROBE, &bytes[value.end..]].concat())? == Some(self.whole))
    }

    fn decode(&mut self, bytes: &[u8]) -> Result<Option<Fingerprint<T>>, EncodingError> {
        self.index.spend(bytes.len())?;
        Ok(decode::<T>(bytes).ok().and_then(|value| fingerprint(&value).ok()))
    }

    /// Returns the excerpt around the current field, with the value at `probed` replaced.
    fn excerpt(&self, truncated: Collection, probed: Option<&Range<usize>>) -> Result<Vec<u8>, Error> {
        let mut excerpt = vec![FORMAT];
        self.copy((1, 0), (truncated, probed), &mut excerpt)?;
        Ok(excerpt)
    }

    /// Appends the excerpt of the item at `at` to `out`, and returns the item's end.
    fn copy(
        &self,
        (at, path): (usize, u64),
        how @ (truncated, probed): (Collection, Option<&Range<usize>>),
        out: &mut Vec<u8>,
    ) -> Result<usize, Error> {
        let Self { items, index, .. } = self;
        let is_brief = truncated == Collection::Likely;
        let probe = probed.filter(|probed| probed.start == at).map(|probed| (PROBE, probed.end));
        if let Some((replacement, end)) = probe.or_else(|| items.shorten(at).filter(|_| is_brief)) {
            out.extend_from_slice(replacement);
            return Ok(end);
        }
        let Some(head) = items.head(at)? else {
            let end = items.end(at)?;
            out.extend_from_slice(&items.0[at..end]);
            return Ok(end);
        };
        let copy_element = |element, may_omit: bool, out: &mut Vec<u8>| {
            if !head.is_map {
                return self.copy((element, path), how, out);
            }
            let before = out.len();
            let value = self.copy((element, path), (Collection::Certain, probed), out)?;
            let key_bytes = out.len() - before;
            let path = items.extend_path(path, element)?;
            let is_empty =
                EMPTY_VALUES.contains(&items.0[value]) && probed.is_none_or(|it| it.start != value);
            if may_omit && is_empty && key_bytes <= LONG && index.is_missing(items.extend_path(path, value)?)
            {
                out.truncate(before);
                return Ok(value + 1);
            }
            self.copy((value, path), how, out)
        };
        let found = index.collections.binary_search_by_key(&at, |(range, _)| range.start).ok();
        if let Some((range, _)) =
            found.map(|it| &index.collections[it]).filter(|(_, kind)| *kind >= truncated)
        {
            // Keep the element with the field, or else the first one.
            let kept = self.elements.iter().find(|element| (head.end..range.end).contains(element));
            out.push(if head.is_map { MAP_OF_ONE } else { ARRAY_OF_ONE });
            copy_element(*kept.unwrap_or(&head.end), false, out)?;
            return Ok(range.end);
        }
        out.extend_from_slice(if head.is_map { &[OPEN_MAP] } else { &items.0[at..head.end] });
        let end = items.each(&head, |element| copy_element(element, is_brief, out))?;
        if head.is_map || head.length.is_none() {
            out.push(marker::BREAK);
        }
        Ok(end)
    }
}

fn unknown(key: &[u8]) -> Error {
    let name = decode::<String>(&[&[FORMAT], key].concat());
    EncodingError::UnknownField(reason(
        name.unwrap_or_else(|_| format!("{:02x?}", &key[..key.len().min(LONG)])),
    ))
    .into()
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}
