//! Writes serde's data model as CBOR.

use std::{any::type_name, io::Write, mem};

use cbor4ii::core::{
    enc::{self, Encode},
    major, marker,
    types::{Array, Bytes, Map, Nothing, Null, Tag},
};
use serde::ser::{self, Serialize};

use super::{
    BUFFER_BYTES, BYTE_LIST_TAG, FORMAT, SOME_TAG,
    error::{EncodingError, Error},
    limits::{Budget, Level, Limits},
};

/// Spare buffer capacity, reserved initially and after a long string, to avoid frequent reallocation.
const SPARE_BYTES: usize = 128;

/// The policy for a full output buffer.
pub(super) enum Overflow<'a> {
    /// Grow the buffer, unless it would exceed `max_bytes`.
    Grow { max_bytes: usize },
    /// Flush the buffer to this stream. The caller must write any bytes that remain at the end.
    Stream(&'a mut dyn Write),
}

/// Appends the format byte and `value` to `buffer`.
pub(super) fn serialize<'a, T: Serialize>(
    value: &T,
    buffer: &'a mut Vec<u8>,
    overflow: Overflow<'a>,
    limits: Limits,
) -> Result<(), Error> {
    buffer.reserve(if matches!(overflow, Overflow::Stream(_)) { BUFFER_BYTES } else { SPARE_BYTES });
    buffer.push(FORMAT);
    let output = Output { buffer, overflow };
    value.serialize(&mut Serializer { output, limits, somes: 0, is_in_byte_list: false })
}

/// One type for both kinds of output, so that each `Serialize` implementation is monomorphized only once.
struct Output<'a> {
    buffer: &'a mut Vec<u8>,
    overflow: Overflow<'a>,
}

impl Output<'_> {
    #[cold]
    fn push_to_full_buffer(&mut self, bytes: &[u8]) -> Result<(), Error> {
        match &mut self.overflow {
            Overflow::Stream(stream) => {
                stream.write_all(self.buffer)?;
                self.buffer.clear();
                if bytes.len() > BUFFER_BYTES {
                    return Ok(bytes.chunks(BUFFER_BYTES).try_for_each(|piece| stream.write_all(piece))?);
                }
            }
            &mut Overflow::Grow { max_bytes: max } if self.buffer.len() + bytes.len() > max => {
                return Err(EncodingError::TooLarge { max }.into());
            }
            Overflow::Grow { .. } => self.buffer.reserve(bytes.len() + SPARE_BYTES),
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }
}

impl enc::Write for Output<'_> {
    type Error = Error;

    #[inline]
    fn push(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if bytes.len() > self.buffer.capacity() - self.buffer.len() {
            return self.push_to_full_buffer(bytes);
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }
}

struct Serializer<'a> {
    output: Output<'a>,
    limits: Limits,
    /// The number of `Some`s directly around the next item. They are written only if that item is null.
    somes: u16,
    /// Whether `u8`s are written as raw bytes of a byte string rather than as CBOR items.
    is_in_byte_list: bool,
}

impl<'a> Serializer<'a> {
    #[inline]
    fn put(&mut self, item: &impl Encode) -> Result<(), Error> {
        self.somes = 0;
        Ok(item.encode(&mut self.output)?)
    }

    /// Starts an array or map. An indefinite-length one must be terminated with a break.
    fn begin(&mut self, major: u8, length: Option<usize>) -> Result<Container<'_, 'a>, Error> {
        self.limits.enter(Level::Container)?;
        self.somes = 0;
        match (major, length) {
            (major::MAP, Some(length)) => Map::bounded(length, &mut self.output),
            (major::MAP, None) => Map::unbounded(&mut self.output),
            (_, Some(length)) => Array::bounded(length, &mut self.output),
            (_, None) => Array::unbounded(&mut self.output),
        }?;
        Ok(Container { serializer: self, needs_break: length.is_none(), is_in_variant: false })
    }

    /// Starts a single-entry map keyed by the variant name, and within it the array or map of the variant's
    /// fields.
    fn begin_variant(&mut self, name: &str, major: u8, length: usize) -> Result<Container<'_, 'a>, Error> {
        self.begin(major::MAP, Some(1))?.serializer.put(&name)?;
        Ok(Container { is_in_variant: true, ..self.begin(major, Some(length))? })
    }

    fn wrapped<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.limits.enter(Level::Wrapper)?;
        value.serialize(&mut *self)?;
        self.limits.leave(Level::Wrapper);
        Ok(())
    }

    /// Starts a list of `u8`s as a byte string. An array would need up to two bytes per element.
    fn begin_byte_list(&mut self, length: usize) -> Result<(), Error> {
        // `cbor4ii` writes only complete byte strings, so encode the head as an integer and change its major
        // type.
        let mut head = Vec::with_capacity(9);
        (length as u64)
            .encode(&mut Output { buffer: &mut head, overflow: Overflow::Grow { max_bytes: usize::MAX } })?;
        head[0] |= major::BYTES << 5;
        self.put(&Tag(BYTE_LIST_TAG, Nothing))?;
        self.is_in_byte_list = true;
        enc::Write::push(&mut self.output, &head)
    }
}

/// Implements the methods for types that map directly to CBOR.
macro_rules! primitives {
    ($($method:ident: $type:ty),*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<(), Error> {
            self.put(&value)
        }
    )*};
}

/// The serializer and deserializer are both human-readable, which is serde's default. Types such as `IpAddr`
/// have a compact form and a readable one, and serde always expects the readable one inside `tag`, `untagged`
/// and `flatten`.
impl<'s, 'a> ser::Serializer for &'s mut Serializer<'a> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Container<'s, 'a>;
    type SerializeTuple = Container<'s, 'a>;
    type SerializeTupleStruct = Container<'s, 'a>;
    type SerializeTupleVariant = Container<'s, 'a>;
    type SerializeMap = Container<'s, 'a>;
    type SerializeStruct = Container<'s, 'a>;
    type SerializeStructVariant = Container<'s, 'a>;

    primitives! {
        serialize_bool: bool, serialize_str: &str, serialize_f32: f32, serialize_f64: f64,
        serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_i128: i128,
        serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_u128: u128
    }

    #[inline]
    fn serialize_u8(self, value: u8) -> Result<(), Error> {
        if self.is_in_byte_list { enc::Write::push(&mut self.output, &[value]) } else { self.put(&value) }
    }

    fn serialize_char(self, value: char) -> Result<(), Error> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        self.put(&Bytes(value))
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.somes += 1;
        self.wrapped(value)
    }

    #[inline]
    fn serialize_unit(self) -> Result<(), Error> {
        for _ in 0..mem::take(&mut self.somes) {
            self.put(&Tag(SOME_TAG, Nothing))?;
        }
        self.put(&Null)
    }

    fn serialize_unit_struct(self, _name: &str) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _name: &str, _index: u32, variant: &str) -> Result<(), Error> {
        self.put(&variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _name: &str, value: &T) -> Result<(), Error> {
        self.wrapped(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _name: &str,
        _index: u32,
        variant: &str,
        value: &T,
    ) -> Result<(), Error> {
        let mut map = self.begin(major::MAP, Some(1))?;
        map.field(variant, value)?;
        map.finish()
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Container<'s, 'a>, Error> {
        self.begin(major::ARRAY, length)
    }

    /// Serde does not distinguish a `Vec<u8>` from other lists, so this checks the element type's name. If a
    /// compiler ever names it differently, the list is written as an array, which decodes to the same value.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Result<(), Error> {
        let elements = elements.into_iter();
        let (at_least, at_most) = elements.size_hint();
        let length = at_most.filter(|at_most| *at_most == at_least);
        if let (Some(length), "&u8") = (length, type_name::<I::Item>()) {
            self.begin_byte_list(length)?;
            for byte in elements {
                byte.serialize(&mut *self)?;
            }
            self.is_in_byte_list = false;
            return Ok(());
        }
        let mut array = self.begin(major::ARRAY, length)?;
        for element in elements {
            array.item(&element)?;
        }
        array.finish()
    }

    fn serialize_tuple(self, length: usize) -> Result<Container<'s, 'a>, Error> {
        self.begin(major::ARRAY, Some(length))
    }

    fn serialize_tuple_struct(self, _name: &str, length: usize) -> Result<Container<'s, 'a>, Error> {
        self.begin(major::ARRAY, Some(length))
    }

    fn serialize_tuple_variant(
        self,
        _name: &str,
        _index: u32,
        variant: &str,
        length: usize,
    ) -> Result<Container<'s, 'a>, Error> {
        self.begin_variant(variant, major::ARRAY, length)
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Container<'s, 'a>, Error> {
        // The decoder cannot tell maps from structs inside `tag`, `untagged` and `flatten`, so they are counted here
        // too. A struct with a flattened field is a map of unknown length.
        if length.is_some_and(|length| length > 0) {
            self.limits.charge(Budget::Maps, 1)?;
        }
        self.begin(major::MAP, length)
    }

    fn serialize_struct(self, _name: &str, length: usize) -> Result<Container<'s, 'a>, Error> {
        self.begin(major::MAP, Some(length))
    }

    fn serialize_struct_variant(
        self,
        _name: &str,
        _index: u32,
        variant: &str,
        length: usize,
    ) -> Result<Container<'s, 'a>, Error> {
        self.begin_variant(variant, major::MAP, length)
    }
}

/// An array or a map that is being written.
struct Container<'s, 'a> {
    serializer: &'s mut Serializer<'a>,
    needs_break: bool,
    /// Whether this container is wrapped in a variant's map, which is closed along with it.
    is_in_variant: bool,
}

impl Container<'_, '_> {
    fn item<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(&mut *self.serializer)
    }

    fn field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Error> {
        self.serializer.put(&name)?;
        self.item(value)
    }

    #[inline]
    fn finish(self) -> Result<(), Error> {
        self.serializer.limits.leave(Level::Container);
        if self.is_in_variant {
            self.serializer.limits.leave(Level::Container);
        }
        if self.needs_break {
            enc::Write::push(&mut self.serializer.output, &[marker::BREAK])
        } else {
            Ok(())
        }
    }
}

/// Implements serde's traits for containers, which differ only in their names.
macro_rules! containers {
    ($($trait:ident { $($method:ident($($name:ident)?) => $by:ident),* })*) => {$(
        impl ser::$trait for Container<'_, '_> {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($name: &str,)? value: &T) -> Result<(), Error> {
                self.$by($($name,)? value)
            })*

            fn end(self) -> Result<(), Error> {
                self.finish()
            }
        }
    )*};
}

containers! {
    SerializeSeq { serialize_element() => item }
    SerializeTuple { serialize_element() => item }
    SerializeTupleStruct { serialize_field() => item }
    SerializeTupleVariant { serialize_field() => item }
    SerializeMap { serialize_key() => item, serialize_value() => item }
    SerializeStruct { serialize_field(name) => field }
    SerializeStructVariant { serialize_field(name) => field }
}
