//! Hashes any value that implements `Serialize`. There are two kinds of hashes:
//!
//! - A [`Digest`] lets replicas detect that their states have diverged. It is compared across application
//!   versions, so it ignores anything that can change without changing the state: type names, integer widths
//!   and field order.
//! - A [`fingerprint`] lets one process check that a value round-trips, or has changed. It covers everything that the
//!   value passes to a serializer, which is more than its encoding contains. It therefore changes if an untagged
//!   enum is decoded as a different variant, even though both have the same bytes. There are two partial
//!   fingerprints: a [`shape`] sets the content of floats and strings apart, and a [`sample`] covers only the length
//!   and the start of large collections and strings.
//!
//! Element order is ignored in sets and maps, because equal `HashSet`s and `HashMap`s iterate in different
//! orders. Serde presents a set like a list, so only the collection's type name distinguishes them. List
//! order affects digests but not fingerprints. Fingerprints ignore it because a `Serialize` implementation may
//! collect a `Vec` from a `HashMap`, in arbitrary order. In a digest, that can cause a false divergence alarm, which
//! is tolerable. In a fingerprint, it would make every snapshot fail its round-trip check.
//!
//! These hashes detect accidental errors. They are not meant to resist an attacker, who could send any value
//! anyway.

use std::{
    any::type_name,
    collections::BTreeSet,
    fmt::Display,
    mem::{self, Discriminant, discriminant},
    ops::AddAssign,
};

use serde::ser::{self, Serialize, SerializeSeq as _};

use super::{
    error::{EncodingError, Error},
    limits::{Level, Limits},
};

/// A 64-bit hash of a state, which replicas compare to detect divergence. Not meant to resist an attacker.
///
/// Digests can be summed in any order, so a database's digest is the sum of its rows' digests:
///
/// ```
/// # use quorate_typed::Digest;
/// # fn main() -> Result<(), quorate_typed::EncodingError> {
/// let mut digest = Digest::default();
/// for (account, balance) in [("ann", 70), ("bob", 30)] {
///     digest += Digest::of(&("balances", account, balance))?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[must_use]
pub struct Digest {
    value: u64,
    /// The hashes of the names and types of all fields that were seen.
    layout: BTreeSet<u64>,
}

impl Digest {
    /// Returns the digest of `value` as serde sees it. Element order matters in tuples, arrays, slices, and
    /// the list types of the standard library and `rpds`, such as `Vec` and `VecDeque`. It is ignored in
    /// other collections, because equal sets and maps must have equal digests.
    ///
    /// # Errors
    /// [`EncodingError`] if the value is nested too deeply, or its implementation of `Serialize` fails.
    pub fn of<T: Serialize + ?Sized>(value: &T) -> Result<Self, EncodingError> {
        let mut hasher = Hasher::<false>::new(Limits::VALUE);
        Ok(Self { value: hasher.hash_of(START, value)?, layout: hasher.layout })
    }

    /// Returns the hash of the data.
    pub const fn value(&self) -> u64 {
        self.value
    }

    /// Returns a hash of the field names and types. If this hash differs between two application versions, a
    /// digest mismatch need not be a divergence: one version may just have a new field.
    pub fn layout(&self) -> u64 {
        self.layout.iter().fold(START, |hash, field| mix::<false>(hash, *field))
    }
}

impl AddAssign for Digest {
    fn add_assign(&mut self, other: Self) {
        self.value = self.value.wrapping_add(other.value);
        self.layout.extend(other.layout);
    }
}

/// A value's hash and, if the value is an enum, its discriminant. Only the discriminant tells apart untagged
/// variants with equal fields.
pub(crate) type Fingerprint<T> = (u64, Discriminant<T>);

/// Returns the fingerprint of a value. The value must already have been encoded or decoded, which bounds its
/// depth.
pub(crate) fn fingerprint<T: Serialize>(value: &T) -> Result<Fingerprint<T>, Error> {
    fingerprint_within(value, Limits::NONE)
}

pub(super) fn fingerprint_within<T: Serialize>(value: &T, limits: Limits) -> Result<Fingerprint<T>, Error> {
    let mut hasher = Hasher::<true>::new(limits);
    Ok((hasher.hash_of(START, value)?, discriminant(value)))
}

/// Splits a [`fingerprint`] in two. The first part ignores the content of floats and strings, except in map keys. The
/// second is a hash of that content, which covers the length and the start of a long string.
pub(super) fn shape<T: Serialize>(value: &T) -> Result<(Fingerprint<T>, u64), Error> {
    let mut hasher = Hasher::<true> { contents: Some(0), ..Hasher::new(Limits::NONE) };
    Ok(((hasher.hash_of(START, value)?, discriminant(value)), hasher.contents.unwrap_or_default()))
}

/// The second part of a [`shape`] covers this many bytes of one string, which is enough to tell it from a default.
const SHAPE_PREFIX: usize = 64;

/// Returns the [`text_hash`] of each field name and variant name in a `value` that was just decoded, and the
/// [`tuple_hash`] of each tuple. An encoding does not tell structs and tuples from collections.
pub(super) fn field_names<T: Serialize>(value: &T) -> BTreeSet<u64> {
    let mut hasher = Hasher::<true> { lists_names: true, ..Hasher::new(Limits::NONE) };
    // A name that is missing after an error only makes its site coarser.
    let _hash = hasher.hash_of(START, value);
    hasher.layout
}

/// Returns the hash that a fingerprint has for this string as a map key.
#[inline]
pub(super) fn text_hash(text: impl AsRef<[u8]>) -> u64 {
    mix_bytes::<true>(mix::<true>(START, Kind::Text as u64), text)
}

/// Stands for the unnamed fields of a tuple or an array with this length, among the [`field_names`].
pub(super) fn tuple_hash(length: usize) -> u64 {
    mix::<true>(START ^ Kind::Tuple as u64, length as u64)
}

/// Like [`fingerprint`], but covers only the length and the start of large collections and strings. This takes bounded
/// time, unless a `Serialize` implementation first copies or sorts its whole collection.
///
/// Samples are comparable only for one and the same value, whose hash maps keep their order.
pub(crate) fn sample<T: Serialize>(value: &T) -> Result<u64, Error> {
    let mut hasher = Hasher::<true> { sample_left: Some(SAMPLE_ELEMENTS), ..Hasher::new(Limits::VALUE) };
    hasher.hash_of(START, value)
}

/// Returns a [`sample`] that covers all of `value`, or `None` if it has `elements` or more in all its collections. This
/// also limits the bytes that are covered of one string. Equal values have the same full sample.
pub(crate) fn full_sample<T: Serialize>(value: &T, elements: u32) -> Option<u64> {
    let mut hasher =
        Hasher::<true> { sample_left: Some(elements), sample_prefix: elements, ..Hasher::new(Limits::VALUE) };
    let hash = hasher.hash_of(START, value).ok()?;
    if hasher.sample_left == Some(0) { None } else { Some(hash) }
}

/// A [`sample`] covers this many elements of all collections together, and then only their lengths.
const SAMPLE_ELEMENTS: u32 = 4_096;

/// A [`sample`] covers this many elements of one collection, and this many bytes of one string.
const SAMPLE_PREFIX: u32 = 1_024;

/// Returns whether `type_name` names a collection whose element order is chosen by the application.
fn is_list(type_name: &str) -> bool {
    let path = type_name.trim_start_matches('&').split('<').next().unwrap_or_default();
    let name = path.rsplit("::").next().unwrap_or_default();
    path.starts_with('[')
        || matches!(name, "Vec" | "VecDeque" | "LinkedList" | "Vector" | "List" | "Queue" | "Stack")
}

/// Digits of π. Any number without a pattern would do.
const START: u64 = 0x243f_6a88_85a3_08d3;

/// 2⁶⁴ divided by the golden ratio.
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// Adds a word to a hash, so that each bit affects all others.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "both halves are used")]
pub(super) fn mix<const IS_EXACT: bool>(hash: u64, word: u64) -> u64 {
    if IS_EXACT {
        // Each command needs two fingerprints, and one folded multiply is more than twice as fast as the code
        // below.
        let product = u128::from(hash ^ word) * u128::from(GOLDEN);
        return product as u64 ^ (product >> 64) as u64;
    }
    // The SplitMix64 finalizer, which makes sums of hashes as well distributed as the hashes themselves.
    let hash = (hash ^ word).wrapping_add(GOLDEN);
    let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

#[inline]
fn mix_bytes<const IS_EXACT: bool>(hash: u64, bytes: impl AsRef<[u8]>) -> u64 {
    let (words, rest) = bytes.as_ref().as_chunks();
    let hash = mix::<IS_EXACT>(hash, bytes.as_ref().len() as u64);
    let hash = words.iter().fold(hash, |hash, word| mix::<IS_EXACT>(hash, u64::from_le_bytes(*word)));
    mix::<IS_EXACT>(hash, rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)))
}

/// Value kinds. Their discriminants are part of the digest, so add new ones at the end.
#[derive(Clone, Copy)]
enum Kind {
    Bool,
    Natural,
    Negative,
    Float,
    Text,
    Bytes,
    None,
    Some,
    Unit,
    Variant,
    List,
    Map,
    // Only fingerprints distinguish the following kinds from those above.
    Signed,
    Char,
    Newtype,
    Tuple,
    Struct,
}

/// A serializer that adds a value to its hash. `IS_EXACT` is true for a fingerprint, and false for a digest.
struct Hasher<const IS_EXACT: bool> {
    hash: u64,
    limits: Limits,
    /// Stays empty for a fingerprint, unless it `lists_names`.
    layout: BTreeSet<u64>,
    /// Whether this collects the [`field_names`].
    lists_names: bool,
    /// For a [`shape`], the sum of the hashes of the floats and strings.
    contents: Option<u64>,
    /// For a [`sample`], the number of elements that it may still cover.
    sample_left: Option<u32>,
    /// See [`SAMPLE_PREFIX`].
    sample_prefix: u32,
    /// Whether the error that is being returned only ends the sample of a collection.
    is_leaving: bool,
}

/// A sequence, tuple, map or struct whose parts are being added.
struct Parts<'a, const IS_EXACT: bool> {
    hasher: &'a mut Hasher<IS_EXACT>,
    /// The combined hashes of the parts so far.
    parts: u64,
    /// The hash of the most recent map key.
    key: u64,
    /// The number of elements that a [`sample`] has covered.
    sampled: u32,
}

impl<const IS_EXACT: bool> Hasher<IS_EXACT> {
    const fn new(limits: Limits) -> Self {
        Self {
            hash: START,
            limits,
            layout: BTreeSet::new(),
            lists_names: false,
            contents: None,
            sample_left: None,
            sample_prefix: SAMPLE_PREFIX,
            is_leaving: false,
        }
    }

    /// Returns the hash of `value` alone, seeded with `start`.
    fn hash_of<T: Serialize + ?Sized>(&mut self, start: u64, value: &T) -> Result<u64, Error> {
        let outer = mem::replace(&mut self.hash, start);
        let limits = self.limits;
        match value.serialize(&mut *self) {
            // A sample leaves a collection with an error, which is the only way to stop its iteration.
            Err(_) if self.is_leaving => {
                self.is_leaving = false;
                self.limits = limits;
            }
            result => result?,
        }
        Ok(mem::replace(&mut self.hash, outer))
    }

    fn word(&mut self, kind: Kind, word: u64) -> &mut Self {
        self.hash = mix::<IS_EXACT>(mix::<IS_EXACT>(self.hash, kind as u64), word);
        self
    }

    fn bytes(&mut self, kind: Kind, bytes: impl AsRef<[u8]>) -> &mut Self {
        self.hash = mix_bytes::<IS_EXACT>(mix::<IS_EXACT>(self.hash, kind as u64), bytes);
        self
    }

    /// Adds the content of a float, a string or a byte string.
    fn content(&mut self, kind: Kind, bytes: &[u8]) -> &mut Self {
        let prefix = |length: usize| &bytes[..bytes.len().min(length)];
        if let Some(contents) = &mut self.contents
            && !matches!(kind, Kind::Bytes)
        {
            let hash = mix_bytes::<IS_EXACT>(self.hash ^ bytes.len() as u64, prefix(SHAPE_PREFIX));
            *contents = contents.wrapping_add(hash);
            self.word(kind, 0)
        } else if self.sample_left.is_some() {
            let covered = prefix(self.sample_prefix as usize);
            self.word(kind, bytes.len() as u64).bytes(kind, covered)
        } else {
            self.bytes(kind, bytes)
        }
    }

    /// Adds the length of a collection to a [`sample`].
    fn length(&mut self, length: Option<usize>) -> &mut Self {
        if self.sample_left.is_some() {
            self.word(Kind::List, length.unwrap_or_default() as u64)
        } else {
            self
        }
    }

    /// Adds data that affects only fingerprints, such as a type name.
    fn detail(&mut self, kind: Kind, bytes: impl AsRef<[u8]>) -> &mut Self {
        if IS_EXACT { self.bytes(kind, bytes) } else { self }
    }

    fn variant(&mut self, name: &str, index: u32, variant: &str) -> &mut Self {
        self.note_name(variant);
        // Two variants may have been renamed to the same name, so a fingerprint needs the index.
        if IS_EXACT {
            self.bytes(Kind::Variant, name).word(Kind::Variant, index.into())
        } else {
            self.bytes(Kind::Variant, variant)
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "both halves are used")]
    fn integer(&mut self, kind: Kind, magnitude: u128) {
        self.word(kind, magnitude as u64);
        if let high @ 1.. = (magnitude >> 64) as u64 {
            self.word(kind, high);
        }
    }

    /// Adds a float, whose own width has these `bytes`.
    fn float(&mut self, value: f64, bytes: &[u8]) {
        if IS_EXACT {
            self.word(Kind::Float, bytes.len() as u64).content(Kind::Float, bytes);
        } else {
            // The bit pattern of a computed NaN varies between CPUs.
            self.word(Kind::Float, if value.is_nan() { u64::MAX } else { value.to_bits() });
        }
    }

    /// Records that the value has a field of the type `T`. `name` is the hash of its name.
    fn note_field<T: ?Sized>(&mut self, name: u64) {
        if !IS_EXACT {
            self.layout.insert(mix_bytes::<IS_EXACT>(name, type_name::<T>()));
        }
    }

    #[inline]
    fn note_name(&mut self, name: &str) {
        if self.lists_names {
            self.layout.insert(text_hash(name));
        }
    }

    #[inline]
    fn note_tuple(&mut self, length: usize) -> &mut Self {
        if self.lists_names {
            self.layout.insert(tuple_hash(length));
        }
        self
    }

    fn wrapped<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.limits.enter(Level::Wrapper)?;
        value.serialize(&mut *self)?;
        self.limits.leave(Level::Wrapper);
        Ok(())
    }

    fn begin(&mut self) -> Result<Parts<'_, IS_EXACT>, Error> {
        self.limits.enter(Level::Container)?;
        Ok(Parts { hasher: self, parts: 0, key: START, sampled: 0 })
    }
}

impl<const IS_EXACT: bool> Parts<'_, IS_EXACT> {
    fn add_ordered<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.parts = self.hasher.hash_of(mix::<IS_EXACT>(START, self.parts), value)?;
        Ok(())
    }

    fn add_unordered<T: Serialize + ?Sized>(&mut self, key: u64, value: &T) -> Result<(), Error> {
        self.parts = self.parts.wrapping_add(self.hasher.hash_of(key, value)?);
        Ok(())
    }

    /// Fails if a [`sample`] must not cover another element of this collection.
    #[inline]
    fn next_element(&mut self) -> Result<(), Error> {
        let Some(left) = &mut self.hasher.sample_left else { return Ok(()) };
        if *left == 0 || self.sampled == self.hasher.sample_prefix {
            self.hasher.word(Kind::List, self.parts);
            self.hasher.is_leaving = true;
            return Err(EncodingError::TooComplex.into());
        }
        *left -= 1;
        self.sampled += 1;
        Ok(())
    }

    fn add_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.next_element()?;
        self.add_unordered(START, value)
    }

    fn add_unnamed<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.hasher.note_field::<T>(START);
        self.add_ordered(value)
    }

    fn add_named<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Error> {
        self.hasher.note_name(name);
        let name = mix_bytes::<IS_EXACT>(START, name);
        self.hasher.note_field::<T>(name);
        // Untagged variants may differ only in field order, so fingerprints depend on it.
        self.add_unordered(if IS_EXACT { name ^ self.parts } else { name }, value)
    }

    fn finish(self, kind: Kind) {
        self.hasher.limits.leave(Level::Container);
        self.hasher.word(kind, self.parts);
    }
}

/// Implements the serializer's infallible methods.
macro_rules! scalars {
    ($($method:ident($($name:ident: $type:ty),*) => |$hasher:ident| $add:expr;)*) => {$(
        fn $method(self, $($name: $type),*) -> Result<(), Error> {
            let $hasher = self;
            $add;
            Ok(())
        }
    )*};
}

/// Implements the serializer methods that widen a number to the largest type of its kind. A fingerprint
/// hashes the number's bytes instead, which captures its width.
macro_rules! widened {
    ($($kind:ident, $wide:ident: $($method:ident($type:ty))*;)*) => {$($(
        fn $method(self, value: $type) -> Result<(), Error> {
            self.detail(Kind::$kind, value.to_le_bytes());
            if IS_EXACT { Ok(()) } else { self.$wide(value.into()) }
        }
    )*)*};
}

impl<'a, const IS_EXACT: bool> ser::Serializer for &'a mut Hasher<IS_EXACT> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Parts<'a, IS_EXACT>;
    type SerializeTuple = Parts<'a, IS_EXACT>;
    type SerializeTupleStruct = Parts<'a, IS_EXACT>;
    type SerializeTupleVariant = Parts<'a, IS_EXACT>;
    type SerializeMap = Parts<'a, IS_EXACT>;
    type SerializeStruct = Parts<'a, IS_EXACT>;
    type SerializeStructVariant = Parts<'a, IS_EXACT>;

    widened! {
        Signed, serialize_i128: serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64);
        Natural, serialize_u128: serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64);
    }

    scalars! {
        serialize_bool(value: bool) => |it| it.word(Kind::Bool, value.into());
        serialize_u128(value: u128) => |it| it.integer(Kind::Natural, value);
        serialize_i128(value: i128) => |it| it
            .detail(Kind::Signed, [])
            .integer(if value < 0 { Kind::Negative } else { Kind::Natural }, value.unsigned_abs());
        serialize_f32(value: f32) => |it| it.float(value.into(), &value.to_le_bytes());
        serialize_f64(value: f64) => |it| it.float(value, &value.to_le_bytes());
        serialize_char(value: char) => |it| it.detail(Kind::Char, []).bytes(Kind::Text, value.encode_utf8(&mut [0; 4]));
        serialize_str(value: &str) => |it| it.content(Kind::Text, value.as_bytes());
        serialize_bytes(value: &[u8]) => |it| it.content(Kind::Bytes, value);
        serialize_none() => |it| it.word(Kind::None, 0);
        serialize_unit() => |it| it.word(Kind::Unit, 0);
        serialize_unit_struct(name: &str) => |it| it.detail(Kind::Struct, name).word(Kind::Unit, 0);
        serialize_unit_variant(name: &str, index: u32, variant: &str) => |it| it.variant(name, index, variant);
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.word(Kind::Some, 0).wrapped(value)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &str, value: &T) -> Result<(), Error> {
        self.note_field::<T>(START);
        self.detail(Kind::Newtype, name).wrapped(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &str,
        index: u32,
        variant: &str,
        value: &T,
    ) -> Result<(), Error> {
        let mut parts = self.variant(name, index, variant).begin()?;
        parts.add_unnamed(value)?;
        parts.finish(Kind::List);
        Ok(())
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Parts<'a, IS_EXACT>, Error> {
        self.length(length).begin()
    }

    /// The type of the collection is part of a fingerprint, so that a list differs from a set with the same
    /// elements.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Result<(), Error> {
        let is_ordered = !IS_EXACT && is_list(type_name::<I>());
        let elements = elements.into_iter();
        let mut list = self.detail(Kind::List, type_name::<I>()).length(elements.size_hint().1).begin()?;
        for element in elements {
            list.next_element()?;
            if is_ordered { list.add_ordered(&element) } else { list.add_unordered(START, &element) }?;
        }
        list.end()
    }

    /// Fingerprints include the type, so that a value serialized through `Display` differs from a string.
    fn collect_str<T: Display + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.detail(Kind::Text, type_name::<T>()).serialize_str(&value.to_string())
    }

    fn serialize_tuple(self, length: usize) -> Result<Parts<'a, IS_EXACT>, Error> {
        self.note_tuple(length).detail(Kind::Tuple, []).begin()
    }

    fn serialize_tuple_struct(self, name: &str, length: usize) -> Result<Parts<'a, IS_EXACT>, Error> {
        self.note_tuple(length).detail(Kind::Tuple, name).begin()
    }

    fn serialize_tuple_variant(
        self,
        name: &str,
        index: u32,
        variant: &str,
        length: usize,
    ) -> Result<Parts<'a, IS_EXACT>, Error> {
        self.variant(name, index, variant).serialize_tuple(length)
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Parts<'a, IS_EXACT>, Error> {
        self.length(length).begin()
    }

    fn serialize_struct(self, name: &str, _length: usize) -> Result<Parts<'a, IS_EXACT>, Error> {
        self.detail(Kind::Struct, name).begin()
    }

    fn serialize_struct_variant(
        self,
        name: &str,
        index: u32,
        variant: &str,
        _length: usize,
    ) -> Result<Parts<'a, IS_EXACT>, Error> {
        self.variant(name, index, variant).begin()
    }

    /// A digest uses the human-readable form, like the encoding. A fingerprint uses the compact form, in
    /// which an `IpAddr` differs from a string.
    fn is_human_readable(&self) -> bool {
        !IS_EXACT
    }
}

/// Implements serde's traits for sequences, tuples and structs, which differ only in their names.
macro_rules! fields {
    ($($trait:ident::$method:ident($($name:ident)?) => $add:ident, $kind:ident;)*) => {$(
        impl<const IS_EXACT: bool> ser::$trait for Parts<'_, IS_EXACT> {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &str,)? value: &T) -> Result<(), Error> {
                self.$add($($name,)? value)
            }

            fn end(self) -> Result<(), Error> {
                self.finish(Kind::$kind);
                Ok(())
            }
        }
    )*};
}

fields! {
    SerializeSeq::serialize_element() => add_element, List;
    SerializeTuple::serialize_element() => add_unnamed, List;
    SerializeTupleStruct::serialize_field() => add_unnamed, List;
    SerializeTupleVariant::serialize_field() => add_unnamed, List;
    SerializeStruct::serialize_field(name) => add_named, Map;
    SerializeStructVariant::serialize_field(name) => add_named, Map;
}

impl<const IS_EXACT: bool> ser::SerializeMap for Parts<'_, IS_EXACT> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.next_element()?;
        let contents = self.hasher.contents.take();
        self.key = self.hasher.hash_of(START, key)?;
        self.hasher.contents = contents;
        // Add `str` keys to the layout, because they are field names: serde presents a struct with `flatten`
        // as a map with `str` keys, whereas collections have owned keys.
        if (!IS_EXACT || self.hasher.lists_names) && type_name::<T>() == type_name::<str>() {
            self.hasher.layout.insert(self.key);
        }
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add_unordered(self.key, value)
    }

    fn end(self) -> Result<(), Error> {
        self.finish(Kind::Map);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
