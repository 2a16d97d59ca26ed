//! Deserializes CBOR into serde's data model.
//!
//! The input is untrusted, so the nesting [depth](super::limits) is limited and length prefixes are not relied
//! on: memory for a string is allocated only as its bytes arrive.

use std::{borrow::Cow, mem};

use cbor4ii::core::{
    dec::{self, Decode, Read as _, Reference},
    major, marker,
    types::{Array, Bytes, Map, Negative, Tag, UncheckedStr},
};
use serde::de::{self, DeserializeSeed, IgnoredAny, Visitor, value::SeqDeserializer};

use super::{
    BYTE_LIST_TAG, FORMAT, SOME_TAG,
    error::{EncodingError, Error},
    input::Input,
    limits::{BUFFER_ITEM_BYTES, Budget, Collection, Level, Limits},
    residue::{Mark, Residue},
};

/// Collections preallocate at most this many elements, whatever length the input claims.
const RESERVED_ELEMENTS_MAX: usize = 256;

/// The CBOR tags for positive and negative integers wider than 64 bits.
const BIG_POSITIVE_TAG: u64 = 2;
const BIG_NEGATIVE_TAG: u64 = 3;

/// The first byte of a tag whose number has four bytes, such as [`SOME_TAG`].
const SOME_TAG_HEAD: u8 = 0xda;

/// What a NaN is decoded as for a comparison: a number that most ranges allow, and that real data hardly contains.
const NAN_SUBSTITUTE: f32 = f32::MIN_POSITIVE;

/// Numbers and lengths below this are embedded in an item's first byte. Most are, so they have fast paths.
pub(super) const SHORT_END: usize = 24;

pub(super) struct Deserializer<'de> {
    input: Input<'de>,
    limits: Limits,
    /// Whether the type skipped an item other than null, or read one through `deserialize_any`. Serde uses
    /// `deserialize_any` to buffer items, and may later drop them unnoticed.
    pub(super) may_have_ignored: bool,
    /// Whether the map key that is being read may name a field of a struct.
    may_be_field: bool,
    /// Whether the next item is decoded into a pointer, such as a `Box`, which hides its size from its container.
    is_behind_pointer: bool,
    /// While an item is read without its type, the memory that was charged for the maps in serde's buffer.
    buffered_bytes: Option<u32>,
    /// Whether a NaN is decoded as [`NAN_SUBSTITUTE`].
    replaces_nan: bool,
}

impl<'de> Deserializer<'de> {
    /// Reads the format byte at the start of `input`.
    #[inline]
    pub(super) fn new(input: Input<'de>) -> Result<Self, Error> {
        let mut deserializer = Self {
            input,
            limits: Limits::VALUE,
            may_have_ignored: false,
            may_be_field: false,
            is_behind_pointer: false,
            buffered_bytes: None,
            replaces_nan: false,
        };
        match deserializer.peek()? {
            FORMAT => deserializer.input.advance(1),
            other => return Err(EncodingError::UnknownFormat(other).into()),
        }
        Ok(deserializer)
    }

    #[inline]
    pub(super) fn with_limits(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }

    /// Decodes each NaN as a number, so that the value can equal itself.
    pub(super) fn without_nan(self) -> Self {
        Self { replaces_nan: true, ..self }
    }

    /// Decodes a value that must span the rest of the input.
    pub(super) fn read_all<T: de::Deserialize<'de>>(&mut self) -> Result<T, Error> {
        let value = T::deserialize(&mut *self);
        // The type may have swallowed this error. Its value would then depend on the limit, which is not the same
        // when a command is admitted and when it is applied.
        self.limits.check()?;
        let value = value?;
        self.require_end().map(|()| value)
    }

    pub(super) fn require_end(&mut self) -> Result<(), Error> {
        if self.bytes_left()? == 0 { Ok(()) } else { Err(EncodingError::TrailingBytes.into()) }
    }

    /// Returns the length of the rest of a slice, or of what a stream has buffered.
    #[inline]
    pub(super) fn bytes_left(&mut self) -> Result<usize, Error> {
        Ok(self.input.fill(1)?.as_ref().len())
    }

    #[inline]
    pub(super) fn peek(&mut self) -> Result<u8, Error> {
        self.input.fill(1)?.as_ref().first().copied().ok_or_else(|| Error::custom("unexpected end of input"))
    }

    #[inline]
    pub(super) fn take<T: Decode<'de>>(&mut self) -> Result<T, Error> {
        Ok(T::decode(&mut self.input)?)
    }

    /// Reads a tag's number, but not the item after it.
    pub(super) fn take_tag(&mut self) -> Result<u64, Error> {
        Ok(Tag::tag(&mut self.input)?)
    }

    /// Decodes an element, a field or the data of a variant, whose container accounts for its size.
    #[inline]
    fn part<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.is_behind_pointer = is_pointer::<S::Value>();
        seed.deserialize(self)
    }

    /// Charges the size of a `T` that is about to be decoded, if no container does.
    #[inline]
    fn charge_if_boxed<T>(&mut self) -> Result<(), Error> {
        let is_boxed = self.is_behind_pointer && !is_pointer::<T>();
        self.is_behind_pointer = is_pointer::<T>();
        if is_boxed { self.limits.charge(Budget::Memory, size_of::<T>()) } else { Ok(()) }
    }

    /// Reads the value inside a `Some` or a newtype struct.
    fn wrapped<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        self.charge_if_boxed::<T>()?;
        self.limits.enter(Level::Wrapper)?;
        let value = read(self);
        self.limits.leave(Level::Wrapper);
        value
    }

    /// Reads the array or map that comes next. `read` must read all of its elements.
    fn container<T>(
        &mut self,
        read: impl FnOnce(&mut Elements<'_, 'de>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.charge_if_boxed::<T>()?;
        let mut elements = self.begin_container()?;
        let value = read(&mut elements);
        elements.deserializer.limits.leave(Level::Container);
        if let Some(residue) = elements.deserializer.input.residue() {
            residue.end_container();
        }
        if value.is_ok() && elements.has_next()? {
            return Err(Error::custom("too many elements for the type"));
        }
        value
    }

    /// Calls `read` for each element of the array that comes next, or for each entry of the map.
    #[inline]
    pub(super) fn for_each_element(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.container(|elements| {
            while elements.has_next()? {
                read(elements.deserializer)?;
            }
            Ok(())
        })
    }

    #[inline]
    fn begin_container(&mut self) -> Result<Elements<'_, 'de>, Error> {
        let first = self.peek()?;
        let is_map = dec::if_major(first) == major::MAP;
        let left = match embedded(first) {
            Some(length) => {
                self.input.advance(1);
                Some(length)
            }
            None if is_map => Map::len(&mut self.input)?,
            None => Array::len(&mut self.input)?,
        };
        self.limits.enter(Level::Container)?;
        if let Some(residue) = self.input.residue() {
            residue.begin_container(is_map);
        }
        Ok(Elements {
            deserializer: self,
            left,
            collection: None,
            key_bytes: 0,
            entry: Mark::default(),
            is_first: true,
        })
    }

    /// Like [`item`](Self::item), for an item that the type may drop.
    fn untyped<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        if let Some(residue) = self.input.residue() {
            residue.keep();
        }
        let is_outermost = self.buffered_bytes.is_none();
        self.buffered_bytes.get_or_insert(0);
        let value = self.copied(|deserializer| deserializer.collection(visitor));
        if is_outermost {
            // Serde frees its buffer as soon as it has built the value.
            self.limits.refund(self.buffered_bytes.take().unwrap_or_default());
        }
        self.may_be_field = true;
        value
    }

    /// Calls `read`, and copies what it reads to the residue.
    #[inline]
    fn copied<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        let was_copying = self.input.residue().is_some_and(|residue| residue.set_copying(true));
        let value = read(self);
        if let Some(residue) = self.input.residue() {
            residue.set_copying(was_copying);
        }
        value
    }

    #[inline]
    fn mark(&mut self) -> Mark {
        self.input.residue().map_or_else(Mark::default, |residue: &mut Residue| residue.mark())
    }

    /// Passes the next item, of any type, to `visitor`. Leaf items are read in separate methods to keep each
    /// nesting level's stack frame small in debug builds.
    fn item<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        match dec::if_major(self.peek()?) {
            major::ARRAY => self.container(|elements| visitor.visit_seq(elements)),
            major::MAP => self.container(|entries| visitor.visit_map(entries)),
            major::TAG => self.tagged(visitor),
            major::STRING => self.text(visitor),
            _ => self.scalar(visitor),
        }
    }

    /// Like [`item`](Self::item), for a visitor that stores its elements on the heap, unless they turn out to be fields.
    fn collection<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        let major = dec::if_major(self.peek()?);
        if major != major::ARRAY && major != major::MAP {
            return self.item(visitor);
        }
        self.container(|elements| {
            elements.collection = Some(Collection::of::<V::Value>());
            if major == major::MAP { visitor.visit_map(elements) } else { visitor.visit_seq(elements) }
        })
    }

    /// Reads a string. Most are short field names, which are taken directly from the input buffer.
    #[inline]
    fn text<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        let available = self.input.fill(1)?;
        let end = short_text_end(available.as_ref());
        let value = match available {
            Reference::Long(bytes) if end <= bytes.len() => visitor.visit_borrowed_str(utf8(&bytes[1..end])?),
            Reference::Short(bytes) if end <= bytes.len() => visitor.visit_str(utf8(&bytes[1..end])?),
            Reference::Long(_) | Reference::Short(_) => {
                let UncheckedStr::<Cow<'_, [u8]>>(text) = self.take()?;
                return visit_text(text, visitor);
            }
        };
        self.input.advance(end);
        value
    }

    /// Reads a string without validating it. A short one is copied to `buffer`, which spares a stream an allocation.
    #[inline]
    pub(super) fn text_bytes<'a>(&mut self, buffer: &'a mut [u8; SHORT_END]) -> Result<Cow<'a, [u8]>, Error>
    where
        'de: 'a,
    {
        let available = self.input.fill(1)?;
        let end = short_text_end(available.as_ref());
        match available.as_ref().first_chunk() {
            Some(bytes) if end <= SHORT_END => *buffer = *bytes,
            Some(_) | None => return Ok(self.take::<UncheckedStr<Cow<'de, [u8]>>>()?.0),
        }
        self.input.advance(end);
        Ok(Cow::Borrowed(&buffer[1..end]))
    }

    fn scalar<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        let first = self.peek()?;
        match (dec::if_major(first), first) {
            (major::UNSIGNED, _) if embedded(first).is_some() => {
                self.input.advance(1);
                visitor.visit_u64(first.into())
            }
            (major::UNSIGNED, _) => visitor.visit_u64(self.take()?),
            (major::NEGATIVE, _) => {
                let number = -1 - i128::from(self.take::<Negative<u64>>()?.0);
                match i64::try_from(number) {
                    Ok(number) => visitor.visit_i64(number),
                    Err(_) => visitor.visit_i128(number),
                }
            }
            (major::BYTES, _) => visit_bytes(self.take::<Bytes<_>>()?.0, visitor),
            (_, marker::FALSE | marker::TRUE) => visitor.visit_bool(self.take()?),
            (_, marker::F32) => visitor.visit_f32(self.float(f32::is_nan)?),
            (_, marker::F64) => visitor.visit_f64(self.float(f64::is_nan)?),
            (_, marker::NULL) => {
                self.input.advance(1);
                visitor.visit_unit()
            }
            _ => Err(Error::custom(format_args!("invalid initial byte {first:#04x}"))),
        }
    }

    #[inline]
    fn float<F: Decode<'de> + From<f32> + Copy>(&mut self, is_nan: impl Fn(F) -> bool) -> Result<F, Error> {
        let number = self.take()?;
        if self.replaces_nan && is_nan(number) { Ok(NAN_SUBSTITUTE.into()) } else { Ok(number) }
    }

    fn tagged<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        match self.take_tag()? {
            SOME_TAG => self.wrapped(|inner| visitor.visit_some(inner)),
            BYTE_LIST_TAG => {
                let Bytes::<Cow<'_, [u8]>>(bytes) = self.take()?;
                de::Deserializer::deserialize_any(SeqDeserializer::new(bytes.iter().copied()), visitor)
            }
            BIG_POSITIVE_TAG => visitor.visit_u128(self.big_number()?),
            BIG_NEGATIVE_TAG => visitor.visit_i128(-1 - self.big_number::<i128>()?),
            tag => Err(Error::custom(format_args!("unknown CBOR tag {tag}"))),
        }
    }

    fn big_number<T: TryFrom<u128>>(&mut self) -> Result<T, Error> {
        let Bytes::<Cow<'_, [u8]>>(digits) = self.take()?;
        let add = |number: u128, digit: &u8| Some(number.checked_mul(256)? | u128::from(*digit));
        let number = digits.iter().try_fold(0, add).and_then(|number| number.try_into().ok());
        number.ok_or_else(|| Error::custom("integer exceeds 128 bits"))
    }

    /// Reads past the next item, which must be well-formed. This accepts the same input as [`IgnoredAny`], but every
    /// command passes through here on every server, so it bypasses serde for containers and strings.
    pub(super) fn skip(&mut self) -> Result<(), Error> {
        match dec::if_major(self.peek()?) {
            major::ARRAY => self.for_each_element(Self::skip),
            major::MAP => self.for_each_element(|entry| entry.skip().and_then(|()| entry.skip())),
            major::STRING => {
                let mut buffer = [0; SHORT_END];
                let text = self.text_bytes(&mut buffer)?;
                if text.is_ascii() { Ok(()) } else { utf8(&text).map(drop) }
            }
            _ => self.item(IgnoredAny).map(drop),
        }
    }
}

/// Returns whether `T` consists of one owning pointer, as a `Box`, an `Arc` and an `Option` of either do.
const fn is_pointer<T>() -> bool {
    size_of::<T>() == size_of::<usize>() && mem::needs_drop::<T>()
}

/// Returns the number or the length that is embedded in the `first` byte of an item, if any.
#[inline]
fn embedded(first: u8) -> Option<usize> {
    let argument = usize::from(first & 0x1f);
    if argument < SHORT_END { Some(argument) } else { None }
}

/// Returns where the string at the start of `bytes` ends, or `usize::MAX` if its length is not embedded.
#[inline]
fn short_text_end(bytes: &[u8]) -> usize {
    bytes.first().and_then(|first| embedded(*first)).map_or(usize::MAX, |length| length + 1)
}

#[inline]
fn utf8(bytes: &[u8]) -> Result<&str, Error> {
    str::from_utf8(bytes).map_err(Error::custom)
}

fn visit_text<'de, V: Visitor<'de>>(text: Cow<'de, [u8]>, visitor: V) -> Result<V::Value, Error> {
    match text {
        Cow::Borrowed(text) => visitor.visit_borrowed_str(utf8(text)?),
        Cow::Owned(text) => visitor.visit_string(String::from_utf8(text).map_err(Error::custom)?),
    }
}

fn visit_bytes<'de, V: Visitor<'de>>(bytes: Cow<'de, [u8]>, visitor: V) -> Result<V::Value, Error> {
    match bytes {
        Cow::Borrowed(bytes) => visitor.visit_borrowed_bytes(bytes),
        Cow::Owned(bytes) => visitor.visit_byte_buf(bytes),
    }
}

/// Implements methods that pass the next item to the visitor, which checks its type.
macro_rules! items {
    ($($method:ident($($type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $type,)* visitor: V) -> Result<V::Value, Error> {
            self.item(visitor)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for &mut Deserializer<'de> {
    type Error = Error;

    items! {
        deserialize_bool() deserialize_f64() deserialize_char()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_string() deserialize_byte_buf() deserialize_unit() deserialize_unit_struct(&str)
        deserialize_tuple(usize) deserialize_tuple_struct(&str, usize) deserialize_struct(&str, &[&str])
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.collection(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.collection(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.may_have_ignored = true;
        if matches!(dec::if_major(self.peek()?), major::ARRAY | major::MAP) {
            self.limits.charge(Budget::Untyped, 1)?;
        }
        self.untyped(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.may_have_ignored |= self.peek()? != marker::NULL;
        self.untyped(visitor)
    }

    /// Rejects an `f64` that serde would silently round, such as one written by an application version with a
    /// different field type.
    #[expect(clippy::cast_possible_truncation, reason = "the result is compared with the original")]
    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.peek()? != marker::F64 {
            return self.item(visitor);
        }
        let number: f64 = self.take()?;
        if f64::from(number as f32).to_bits() != number.to_bits() {
            return Err(Error::custom("a number does not fit into an f32"));
        }
        visitor.visit_f64(number)
    }

    /// Accepts any item, not only a string, because the keys of a flattened map may have any type.
    #[inline]
    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.may_be_field = true;
        if dec::if_major(self.peek()?) == major::STRING { self.text(visitor) } else { self.item(visitor) }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if dec::if_major(self.peek()?) != major::STRING {
            return self.item(visitor);
        }
        let UncheckedStr(text) = self.take()?;
        visit_text(self.input.lend(text), visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if dec::if_major(self.peek()?) != major::BYTES {
            return self.item(visitor);
        }
        let Bytes(bytes) = self.take()?;
        visit_bytes(self.input.lend(bytes), visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.peek()? {
            marker::NULL => {
                self.charge_if_boxed::<V::Value>()?;
                self.input.advance(1);
                visitor.visit_none()
            }
            // Only `SOME_TAG` has this head. Other known tags have a shorter one and belong to the inner
            // value.
            SOME_TAG_HEAD if self.take_tag()? != SOME_TAG => Err(Error::custom("unknown CBOR tag")),
            _ => self.wrapped(|inner| visitor.visit_some(inner)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        self.wrapped(|inner| visitor.visit_newtype_struct(inner))
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        if dec::if_major(self.peek()?) != major::MAP {
            self.charge_if_boxed::<V::Value>()?;
            return visitor.visit_enum(Variant { deserializer: self, has_data: false });
        }
        self.container(|entries| {
            if !entries.has_next()? {
                return Err(Error::custom("missing enum variant name"));
            }
            visitor.visit_enum(Variant { deserializer: entries.deserializer, has_data: true })
        })
    }
}

/// The elements of an array, or the entries of a map.
struct Elements<'d, 'de> {
    deserializer: &'d mut Deserializer<'de>,
    /// Number of elements remaining, or `None` for an indefinite-length container.
    left: Option<usize>,
    /// `None` for a tuple or a struct, which holds its elements inline.
    collection: Option<Collection>,
    /// The size of the current map key.
    key_bytes: usize,
    /// Where the current map entry starts in the residue.
    entry: Mark,
    /// Whether no map key has been read yet.
    is_first: bool,
}

impl Elements<'_, '_> {
    /// Returns whether another element follows. If so, the caller must read it.
    #[inline]
    fn has_next(&mut self) -> Result<bool, Error> {
        if self.left.is_none() && dec::is_break(&mut self.deserializer.input)? {
            self.left = Some(0);
        }
        let has_next = self.left != Some(0);
        self.left = self.left.map(|left| left.saturating_sub(1));
        Ok(has_next)
    }

    /// Charges the memory of an element or a map entry of this size.
    #[inline]
    fn charge(&mut self, bytes: usize, is_map: bool) -> Result<(), Error> {
        let Deserializer { limits, buffered_bytes, .. } = &mut *self.deserializer;
        if limits.budgets.is_none() {
            return Ok(());
        }
        if let Some(collection) = &mut self.collection {
            limits.charge(Budget::Memory, collection.add(bytes, self.left.unwrap_or_default(), is_map))?;
        } else if let Some(buffered) = buffered_bytes
            && self.key_bytes >= BUFFER_ITEM_BYTES
        {
            // The key is kept as an item in the buffer, whereas a struct only matches it.
            limits.charge(Budget::Memory, bytes)?;
            *buffered += u32::try_from(bytes).unwrap_or_default();
        }
        Ok(())
    }
}

impl<'de> de::SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        if !self.has_next()? {
            return Ok(None);
        }
        self.charge(size_of::<S::Value>(), false)?;
        let start = self.deserializer.mark();
        let element = self.deserializer.part(seed);
        if let Some(residue) = self.deserializer.input.residue() {
            residue.end_element(start, self.collection.is_none());
        }
        element.map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        self.left.map(|left| left.min(RESERVED_ELEMENTS_MAX))
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        if !self.has_next()? {
            return Ok(None);
        }
        self.entry = self.deserializer.mark();
        self.deserializer.may_be_field = false;
        let key = self.deserializer.copied(|deserializer| deserializer.part(seed))?;
        self.key_bytes = size_of::<S::Value>();
        if self.is_first && !self.deserializer.may_be_field {
            self.deserializer.limits.charge(Budget::Maps, 1)?;
        }
        self.is_first = false;
        if self.deserializer.may_be_field && !self.collection.as_ref().is_some_and(Collection::is_standard) {
            self.collection = None;
        }
        Ok(Some(key))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.charge(self.key_bytes + size_of::<S::Value>(), true)?;
        let start = self.deserializer.mark();
        let value = self.deserializer.part(seed);
        if let Some(residue) = self.deserializer.input.residue() {
            residue.end_entry(self.entry, start);
        }
        value
    }

    fn size_hint(&self) -> Option<usize> {
        de::SeqAccess::size_hint(self)
    }
}

/// An enum variant's name and optional data.
struct Variant<'d, 'de> {
    deserializer: &'d mut Deserializer<'de>,
    has_data: bool,
}

impl<'d, 'de> Variant<'d, 'de> {
    fn data(self) -> Result<&'d mut Deserializer<'de>, Error> {
        if self.has_data { Ok(self.deserializer) } else { Err(Error::custom("missing enum variant data")) }
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        // The name of a variant with data is a map key.
        let name = if self.has_data {
            self.deserializer.copied(|deserializer| seed.deserialize(deserializer))?
        } else {
            seed.deserialize(&mut *self.deserializer)?
        };
        Ok((name, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        if self.has_data { Err(Error::custom("unexpected data for a unit variant")) } else { Ok(()) }
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        self.data()?.part(seed)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _length: usize, visitor: V) -> Result<V::Value, Error> {
        self.data()?.item(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _fields: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.data()?.item(visitor)
    }
}
