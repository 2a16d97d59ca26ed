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
//!    probe decodes only an **excerpt** of the command, in which each long list or map is truncated to one
//!    element.
//!
//! The result depends only on the bytes and the type, so all servers running the same application version
//! agree on it.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash},
    ops::Range,
};

use cbor4ii::core::{dec, major};

use super::{
    FORMAT, decode,
    deserializer::Deserializer,
    digest::fingerprint,
    error::{EncodingError, Error, reason},
    input::Input,
    serializer::{Overflow, serialize},
};

/// The value used to probe a field: a byte string that is not valid UTF-8, which most types reject.
const PROBE: &[u8] = b"\x46\xffprobe";

/// Lists and maps with more elements than this are truncated in an excerpt. Tuples and structs must stay
/// intact, but are hardly ever this long.
const LONG: usize = 64;

/// The heads of an array and of a map with one element.
const ARRAY_OF_ONE: u8 = 0x81;
const MAP_OF_ONE: u8 = 0xa1;

/// An entry of a map, at any depth.
struct Field {
    /// A hash of the field's key, its enclosing keys, and its value unless that is an array or map. Array
    /// positions are ignored, because set order is not stable.
    id: u64,
    key: Range<usize>,
    value: Range<usize>,
}

/// An array or a map with more than [`LONG`] elements.
struct LongContainer {
    range: Range<usize>,
    /// The container's CBOR head in an excerpt.
    head: u8,
    /// The start offset of each element, followed by the end offset of the last one.
    bounds: Vec<usize>,
}

/// Returns an error if `bytes` contains a field that was ignored when decoding `command`, or if probing would
/// decode more than `budget` bytes. An ignored field is no error if its value's first byte is in `harmless`.
pub(super) fn require_known<T>(
    bytes: &[u8],
    command: &T,
    mut budget: usize,
    harmless: &[u8],
) -> Result<(), Error>
where
    T: serde::Serialize + serde::de::DeserializeOwned,
{
    let mut again = Vec::new();
    let again =
        serialize(command, &mut again, Overflow::Grow { max_bytes: usize::MAX }).is_ok().then_some(again);
    if again.as_deref() == Some(bytes) {
        return Ok(());
    }
    let walk = Walk::of(bytes)?;
    let whole = fingerprint(command)?;
    let mut decoded = |bytes: &[u8]| {
        budget = budget.checked_sub(bytes.len()).ok_or(EncodingError::TooComplex)?;
        Ok::<_, EncodingError>(decode::<T>(bytes).ok().and_then(|value| fingerprint(&value).ok()))
    };
    for Field { key, value, .. } in walk.fields_missing_in(again.as_deref()) {
        if harmless.contains(&bytes[value.start]) {
            continue;
        }
        let excerpt = decoded(&walk.excerpt(value, &bytes[value.clone()]))?;
        let is_known = excerpt.is_some() && decoded(&walk.excerpt(value, PROBE))? != excerpt;
        // The type may depend on the truncated elements, so only the whole command can prove that a field is
        // ignored.
        if !is_known && decoded(&[&bytes[..value.start], PROBE, &bytes[value.end..]].concat())? == Some(whole)
        {
            return Err(unknown(&bytes[key.clone()]));
        }
    }
    Ok(())
}

fn unknown(key: &[u8]) -> Error {
    let name = decode::<String>(&[&[FORMAT], key].concat()).unwrap_or_else(|_| format!("{key:02x?}"));
    EncodingError::UnknownField(reason(name)).into()
}

/// Collects the fields and the long containers of an encoded value.
struct Walk<'a> {
    bytes: &'a [u8],
    fields: Vec<Field>,
    long: Vec<LongContainer>,
}

impl<'a> Walk<'a> {
    fn of(bytes: &'a [u8]) -> Result<Self, Error> {
        let mut walk = Self { bytes, fields: Vec::new(), long: Vec::new() };
        walk.item(&mut Deserializer::new(Input::Slice(bytes))?, 0)?;
        // Sort outer fields before nested ones, so that the error names the outermost unknown field.
        walk.fields.sort_by_key(|field| field.key.start);
        walk.long.sort_by_key(|container| container.range.start);
        Ok(walk)
    }

    /// Returns the fields that occur more often in this value than in `again`, its re-encoded form.
    fn fields_missing_in(&self, again: Option<&[u8]>) -> impl Iterator<Item = &Field> {
        let mut surplus = BTreeMap::<u64, isize>::new();
        for field in &self.fields {
            *surplus.entry(field.id).or_default() += 1;
        }
        for field in again.and_then(|again| Walk::of(again).ok()).iter().flat_map(|walk| &walk.fields) {
            *surplus.entry(field.id).or_default() -= 1;
        }
        self.fields.iter().filter(move |field| surplus[&field.id] > 0)
    }

    /// Returns the excerpt for the field whose value is at `place`, with that value replaced by `value`.
    fn excerpt(&self, place: &Range<usize>, value: &[u8]) -> Vec<u8> {
        let mut excerpt = Vec::new();
        self.copy(0..self.bytes.len(), (place, value), &mut excerpt);
        excerpt
    }

    /// Appends the excerpt of the bytes in `range` to `out`.
    fn copy(&self, range: Range<usize>, (place, value): (&Range<usize>, &[u8]), out: &mut Vec<u8>) {
        let mut at = range.start;
        while at < range.end {
            let next = self.long.get(self.long.partition_point(|container| container.range.start < at));
            let next = next.filter(|container| container.range.start < range.end);
            let until = next.map_or(range.end, |container| container.range.start);
            if (at..=until).contains(&place.start) && place.end <= range.end {
                out.extend_from_slice(&self.bytes[at..place.start]);
                out.extend_from_slice(value);
                at = place.end;
                continue;
            }
            out.extend_from_slice(&self.bytes[at..until]);
            let Some(LongContainer { range, head, bounds }) = next else { return };
            // Keep the element with the field, or else the first one.
            let kept = bounds.partition_point(|bound| *bound <= place.start);
            let kept = if (1..bounds.len()).contains(&kept) { kept } else { 1 };
            out.push(*head);
            self.copy(bounds[kept - 1]..bounds[kept], (place, value), out);
            at = range.end;
        }
    }

    /// Reads the next item and returns whether it is an array or map. `path` is a hash of its enclosing keys.
    fn item(&mut self, input: &mut Deserializer<'_>, path: u64) -> Result<bool, Error> {
        let major = dec::if_major(input.peek()?);
        if major != major::ARRAY && major != major::MAP {
            return input.skip().map(|()| false);
        }
        let start = self.position(input)?;
        let mut bounds = Vec::new();
        input.container(|elements| {
            bounds.push(self.position(elements.deserializer)?);
            while elements.has_next()? {
                if major == major::MAP {
                    self.field(elements.deserializer, path)?;
                } else {
                    self.item(elements.deserializer, path)?;
                }
                bounds.push(self.position(elements.deserializer)?);
            }
            Ok(())
        })?;
        if bounds.len() - 1 > LONG {
            let head = if major == major::MAP { MAP_OF_ONE } else { ARRAY_OF_ONE };
            self.long.push(LongContainer { range: start..self.position(input)?, head, bounds });
        }
        Ok(true)
    }

    fn field(&mut self, input: &mut Deserializer<'_>, path: u64) -> Result<(), Error> {
        let start = self.position(input)?;
        // A key may be a struct, which has fields of its own.
        let is_container = self.item(input, path)?;
        let key = start..self.position(input)?;
        let path = if is_container { path } else { hash((path, &self.bytes[key.clone()])) };
        let is_container = self.item(input, path)?;
        let value = key.end..self.position(input)?;
        let id = if is_container { path } else { hash((path, &self.bytes[value.clone()])) };
        self.fields.push(Field { id, key, value });
        Ok(())
    }

    fn position(&self, input: &mut Deserializer<'_>) -> Result<usize, Error> {
        Ok(self.bytes.len() - input.available()?)
    }
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}
