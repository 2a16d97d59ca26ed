//! Compares two values of a type that implements only `Serialize`.
//!
//! A fingerprint is a hash of everything that a value tells a serializer. That is more than its encoding contains: the
//! names of types, the widths of integers, each `Some`. So the fingerprint changes if an untagged enum is decoded as
//! another variant, even though both have the same bytes.
//!
//! The order of the elements of lists and maps does not count, because a decoded `HashSet` or `HashMap` has another one.
//! The hash detects mistakes in types. It is not meant to resist an attacker, who could send any value anyway.

use std::{
    any::type_name,
    mem::{Discriminant, discriminant},
};

use serde::ser::{self, Serialize};

use super::error::Error;

/// The hash, and the variant if the value is an enum. Only the latter tells apart untagged variants with equal fields.
pub(super) type Fingerprint<T> = (u64, Discriminant<T>);

/// Returns the fingerprint of a value that was encoded or decoded, so that its depth is known to be limited.
pub(super) fn fingerprint<T: Serialize>(value: &T) -> Result<Fingerprint<T>, Error> {
    Ok((value.serialize(Hash::START)?.0, discriminant(value)))
}

/// The hash of what was serialized so far. As a serializer, it adds a value and returns the new hash.
#[derive(Clone, Copy)]
struct Hash(u64);

/// The types of serde's data model.
#[derive(Clone, Copy)]
enum Kind {
    Bool,
    Signed,
    Unsigned,
    Float,
    Char,
    Text,
    Bytes,
    None,
    Some,
    Unit,
    Newtype,
    List,
    Tuple,
    Map,
    Struct,
}

impl Hash {
    /// Digits of π. Any number without a pattern would do.
    const START: Self = Self(0x243f_6a88_85a3_08d3);

    /// Multiplies by 2⁶⁴ divided by the golden ratio, and folds the product, so that each bit affects all others.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "both halves are used")]
    fn word(self, word: u64) -> Self {
        let product = u128::from(self.0 ^ word) * 0x9e37_79b9_7f4a_7c15;
        Self(product as u64 ^ (product >> 64) as u64)
    }

    #[inline]
    fn kind(self, kind: Kind) -> Self {
        self.word(kind as u64)
    }

    #[inline]
    fn bytes(self, bytes: impl AsRef<[u8]>) -> Self {
        let (words, rest) = bytes.as_ref().as_chunks();
        let hash = self.word(bytes.as_ref().len() as u64);
        let hash = words.iter().fold(hash, |hash, word| hash.word(u64::from_le_bytes(*word)));
        hash.word(rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)))
    }

    fn unordered(self, kind: Kind) -> Unordered {
        Unordered { before: self.kind(kind), key: Self::START, sum: 0 }
    }
}

/// Implements the methods for numbers. Their width is part of the hash, because it is the length of their bytes.
macro_rules! numbers {
    ($($kind:ident: $($method:ident($type:ty))*;)*) => {$($(
        #[inline]
        fn $method(self, value: $type) -> Result<Self, Error> {
            Ok(self.kind(Kind::$kind).bytes(value.to_le_bytes()))
        }
    )*)*};
}

impl ser::Serializer for Hash {
    type Ok = Self;
    type Error = Error;
    type SerializeSeq = Unordered;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Unordered;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    numbers! {
        Signed: serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128);
        Unsigned: serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128);
        Float: serialize_f32(f32) serialize_f64(f64);
    }

    fn serialize_bool(self, value: bool) -> Result<Self, Error> {
        Ok(self.kind(Kind::Bool).word(value.into()))
    }

    fn serialize_char(self, value: char) -> Result<Self, Error> {
        Ok(self.kind(Kind::Char).word(value.into()))
    }

    fn serialize_str(self, value: &str) -> Result<Self, Error> {
        Ok(self.kind(Kind::Text).bytes(value))
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<Self, Error> {
        Ok(self.kind(Kind::Bytes).bytes(value))
    }

    fn serialize_none(self) -> Result<Self, Error> {
        Ok(self.kind(Kind::None))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Self, Error> {
        value.serialize(self.kind(Kind::Some))
    }

    fn serialize_unit(self) -> Result<Self, Error> {
        Ok(self.kind(Kind::Unit))
    }

    fn serialize_unit_struct(self, name: &str) -> Result<Self, Error> {
        self.bytes(name).serialize_unit()
    }

    fn serialize_unit_variant(self, name: &'static str, index: u32, _variant: &str) -> Result<Self, Error> {
        self.word(index.into()).serialize_unit_struct(name)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &str, value: &T) -> Result<Self, Error> {
        value.serialize(self.kind(Kind::Newtype).bytes(name))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        index: u32,
        _variant: &str,
        value: &T,
    ) -> Result<Self, Error> {
        self.word(index.into()).serialize_newtype_struct(name, value)
    }

    fn serialize_seq(self, _length: Option<usize>) -> Result<Unordered, Error> {
        Ok(self.unordered(Kind::List))
    }

    /// The type of the collection is part of the hash, so that a list differs from a set with the same elements.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Result<Self, Error> {
        let mut list = self.bytes(type_name::<I>()).unordered(Kind::List);
        elements
            .into_iter()
            .try_for_each(|element| ser::SerializeSeq::serialize_element(&mut list, &element))?;
        ser::SerializeSeq::end(list)
    }

    fn serialize_tuple(self, length: usize) -> Result<Self, Error> {
        Ok(self.kind(Kind::Tuple).word(length as u64))
    }

    fn serialize_tuple_struct(self, name: &str, length: usize) -> Result<Self, Error> {
        self.bytes(name).serialize_tuple(length)
    }

    fn serialize_tuple_variant(self, name: &str, index: u32, _: &str, length: usize) -> Result<Self, Error> {
        self.word(index.into()).bytes(name).serialize_tuple(length)
    }

    fn serialize_map(self, _length: Option<usize>) -> Result<Unordered, Error> {
        Ok(self.unordered(Kind::Map))
    }

    fn serialize_struct(self, name: &str, length: usize) -> Result<Self, Error> {
        Ok(self.kind(Kind::Struct).bytes(name).word(length as u64))
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        _: &str,
        length: usize,
    ) -> Result<Self, Error> {
        self.word(index.into()).serialize_struct(name, length)
    }
}

/// Implements serde's traits for tuples and structs, which differ only in their names.
macro_rules! ordered {
    ($($trait:ident::$method:ident($($name:ident)?))*) => {$(
        impl ser::$trait for Hash {
            type Ok = Self;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &str,)? value: &T) -> Result<(), Error> {
                *self = value.serialize((*self)$(.bytes($name))?)?;
                Ok(())
            }

            fn end(self) -> Result<Self, Error> {
                Ok(self)
            }
        }
    )*};
}

ordered! {
    SerializeTuple::serialize_element()
    SerializeTupleStruct::serialize_field()
    SerializeTupleVariant::serialize_field()
    SerializeStruct::serialize_field(name)
    SerializeStructVariant::serialize_field(name)
}

/// A list or a map. The hashes of its elements are added up, so that their order does not matter.
struct Unordered {
    before: Hash,
    /// The hash of the last key of a map.
    key: Hash,
    sum: u64,
}

impl ser::SerializeSeq for Unordered {
    type Ok = Hash;
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.sum = self.sum.wrapping_add(value.serialize(Hash::START)?.0);
        Ok(())
    }

    fn end(self) -> Result<Hash, Error> {
        Ok(self.before.word(self.sum))
    }
}

impl ser::SerializeMap for Unordered {
    type Ok = Hash;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = key.serialize(Hash::START)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.sum = self.sum.wrapping_add(value.serialize(self.key)?.0);
        Ok(())
    }

    fn end(self) -> Result<Hash, Error> {
        ser::SerializeSeq::end(self)
    }
}
