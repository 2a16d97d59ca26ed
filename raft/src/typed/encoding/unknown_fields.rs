//! Finds the fields of an encoded command that its type has ignored.
//!
//! For `tag`, `untagged` and `flatten`, serde copies items into a buffer, and decodes them from there. The deserializer
//! cannot see which of them are dropped. So the ignored fields are found from outside, in two steps:
//!
//! 1. The decoded command is encoded again. A field that is still there, at the same place and with the same value, is
//!    known.
//! 2. Any other field may be known too: it may have an `alias`, or be left out by `skip_serializing_if`. So it is
//!    probed: the command is decoded again with another value in this field. If that changes nothing, the field is
//!    ignored.
//!
//! The result depends only on the bytes and the type, so all servers with the same program agree on it.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher as _},
    ops::Range,
};

use cbor4ii::core::{dec, major};

use super::{
    FORMAT, decode,
    deserializer::Deserializer,
    error::{EncodingError, Error, reason},
    fingerprint::fingerprint,
    input::Input,
    serializer::serialize,
};

/// The value with which a field is probed: a byte string that is not UTF-8. Most types refuse it.
const PROBE: &[u8] = b"\x46\xffprobe";

/// Each probe decodes the whole command. The probes of a command may decode this many bytes together, but are at least
/// [`PROBES_MIN`]. If that is not enough, the next field counts as unknown.
const PROBED_BYTES_MAX: usize = 64 << 20;
const PROBES_MIN: usize = 64;

/// An entry of a map, at any depth.
struct Field {
    /// A hash of its key, of the keys around it, and of its value unless that is an array or a map. Positions in arrays
    /// do not count, because sets change their order.
    id: u64,
    key: Range<usize>,
    value: Range<usize>,
}

/// Returns an error if `bytes` contain a field that was ignored when `command` was decoded from them.
pub(super) fn require_known<T>(bytes: &[u8], command: &T) -> Result<(), Error>
where
    T: serde::Serialize + serde::de::DeserializeOwned,
{
    let mut again = Vec::new();
    let again = serialize(command, &mut again, None).is_ok().then_some(again);
    if again.as_deref() == Some(bytes) {
        return Ok(());
    }
    let probes_max = (PROBED_BYTES_MAX / bytes.len()).max(PROBES_MIN);
    let is_ignored = |value: Range<usize>| {
        let probed = decode::<T>(&[&bytes[..value.start], PROBE, &bytes[value.end..]].concat());
        probed.is_ok_and(|probed| fingerprint(&probed).ok() == fingerprint(command).ok())
    };
    for (probes, Field { key, value, .. }) in missing_fields(bytes, again.as_deref())?.into_iter().enumerate()
    {
        if probes == probes_max || is_ignored(value) {
            return Err(unknown(&bytes[key]));
        }
    }
    Ok(())
}

fn unknown(key: &[u8]) -> Error {
    let name = decode::<String>(&[&[FORMAT], key].concat()).unwrap_or_else(|_| format!("{key:02x?}"));
    EncodingError::UnknownField(reason(name)).into()
}

/// Returns the fields that occur more often in `bytes` than in `again`.
fn missing_fields(bytes: &[u8], again: Option<&[u8]>) -> Result<Vec<Field>, Error> {
    let (mut fields, mut surplus) = (fields_of(bytes)?, BTreeMap::<u64, isize>::new());
    for field in &fields {
        *surplus.entry(field.id).or_default() += 1;
    }
    for field in again.and_then(|again| fields_of(again).ok()).unwrap_or_default() {
        *surplus.entry(field.id).or_default() -= 1;
    }
    fields.retain(|field| surplus[&field.id] > 0);
    // An unknown field comes before the fields inside it, so that the error names it.
    fields.sort_by_key(|field| field.key.start);
    Ok(fields)
}

fn fields_of(bytes: &[u8]) -> Result<Vec<Field>, Error> {
    let mut walk = Walk { bytes, fields: Vec::new() };
    walk.item(&mut Deserializer::new(Input::Slice(bytes))?, 0)?;
    Ok(walk.fields)
}

/// Collects the fields of an encoded value.
struct Walk<'a> {
    bytes: &'a [u8],
    fields: Vec<Field>,
}

impl Walk<'_> {
    /// Reads the next item, and returns whether it is an array or a map. `path` is a hash of the keys around it.
    fn item(&mut self, input: &mut Deserializer<'_>, path: u64) -> Result<bool, Error> {
        let major = dec::if_major(input.peek()?);
        if major != major::ARRAY && major != major::MAP {
            return input.skip().map(|()| false);
        }
        input.container(|elements| {
            while elements.has_next()? {
                if major == major::MAP {
                    self.field(elements.deserializer, path)?;
                } else {
                    self.item(elements.deserializer, path)?;
                }
            }
            Ok(true)
        })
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
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
