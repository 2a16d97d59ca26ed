//! Finds out which variants and fields a type has, from what its `Deserialize` asks for.
//!
//! Each call of [`trace`] follows one **path** into the type: a list of positions of variants, fields or elements. At its
//! end, decoding is aborted with an error that tells what the type has asked for there. So no whole value is needed,
//! unlike with the crate `serde-reflection`, which fails for every type that validates its input.

use std::{
    any::type_name,
    fmt::Display,
    panic::{AssertUnwindSafe, catch_unwind},
};

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, IntoDeserializer as _, Visitor, value::MapDeserializer,
};

/// An element of a tuple can only be reached through samples of the earlier ones, and the value in a map through a sample
/// of its key. These texts are tried in them: they are valid as strings, addresses, UUIDs and times.
const SAMPLE_TEXTS: [&str; 5] =
    ["1", "0.0.0.0", "0.0.0.0:1", "00000000-0000-0000-0000-000000000000", "1970-01-01T00:00:00Z"];

/// The sample of a recursive type is given up at this depth.
const SAMPLE_DEPTH: usize = 32;

type Names = &'static [&'static str];

/// What a type asks a deserializer for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Kind {
    Any,
    Unit,
    Integer(i64, u64),
    Option,
    Newtype,
    List,
    Tuple(usize),
    Map,
    Struct(Names),
    Enum(Names),
    /// The type wants a map with this key, so it may be an enum with such a tag.
    TagNamed(&'static str),
    Tagged(&'static str, Names),
}

/// Returns what `T` asks for at the end of `path`, and the name of the visitor that asks, by which a type is recognized
/// when it occurs again. The visitors of variants have no names of their own.
pub(super) fn trace<T: DeserializeOwned>(path: &[usize]) -> (Option<&'static str>, Kind) {
    let run = |text, tag| {
        let tracer = Tracer { path: Some(path), text, tag, depth: 0 };
        match catch_unwind(AssertUnwindSafe(|| T::deserialize(tracer).err())) {
            Ok(Some(Stop::Found(visitor, kind))) => Some((visitor, kind)),
            _ => None,
        }
    };
    let found = SAMPLE_TEXTS.into_iter().find_map(|text| match run(text, None)? {
        (_, Kind::TagNamed(tag)) => run(text, Some(tag)),
        found => Some(found),
    });
    found.unwrap_or((None, Kind::Any))
}

/// Why decoding has ended.
#[derive(Debug, thiserror::Error)]
#[error("the type is only being traced")]
enum Stop {
    Found(Option<&'static str>, Kind),
    MissingField(&'static str),
    UnknownVariant(Names),
    Failed,
}

impl de::Error for Stop {
    fn custom<T: Display>(_message: T) -> Self {
        Self::Failed
    }

    fn missing_field(field: &'static str) -> Self {
        Self::MissingField(field)
    }

    fn unknown_variant(_variant: &str, expected: Names) -> Self {
        Self::UnknownVariant(expected)
    }
}

#[derive(Clone, Copy)]
struct Tracer<'a> {
    /// The rest of the path. `None` beside the path, where a sample value is needed.
    path: Option<&'a [usize]>,
    text: &'static str,
    /// The name of the tag that the type at the end of the path has asked for in an earlier attempt.
    tag: Option<&'static str>,
    depth: usize,
}

impl Tracer<'_> {
    /// Ends decoding if this is the end of the path. Otherwise returns the next step, and the tracer for the child there.
    fn enter(self, visitor: Option<&'static str>, kind: Kind) -> Result<(Option<usize>, Self), Stop> {
        match self.path {
            Some([]) => Err(Stop::Found(visitor, kind)),
            Some([step, rest @ ..]) => Ok((Some(*step), Self { path: Some(rest), ..self })),
            None if self.depth < SAMPLE_DEPTH => Ok((None, Self { depth: self.depth + 1, ..self })),
            None => Err(Stop::Failed),
        }
    }

    fn tuple<'de, V: Visitor<'de>>(
        self,
        name: Option<&'static str>,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        let (step, child) = self.enter(name, Kind::Tuple(length))?;
        visitor.visit_seq(Children { child, step, next: 0, length, key: None })
    }

    fn fields<'de, V: Visitor<'de>>(
        self,
        name: Option<&'static str>,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        let (step, child) = self.enter(name, Kind::Struct(fields))?;
        match step {
            Some(step) => {
                let key = fields.get(step).copied();
                visitor.visit_map(Children { child, step: Some(1), next: 0, length: 2, key })
            }
            None => visitor.visit_seq(Children { child, step, next: 0, length: fields.len(), key: None }),
        }
    }
}

/// Implements the methods for types without children: what they are in a schema, and their sample.
macro_rules! leaves {
    ($($method:ident($($type:ty)?) => $kind:expr, $visit:ident($($sample:expr)?);)*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $type,)? visitor: V) -> Result<V::Value, Stop> {
            self.enter(Some(""), $kind)?;
            visitor.$visit($($sample)?)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for Tracer<'_> {
    type Error = Stop;

    leaves! {
        deserialize_u8() => Kind::Integer(0, u8::MAX.into()), visit_u8(1);
        deserialize_u16() => Kind::Integer(0, u16::MAX.into()), visit_u16(1);
        deserialize_u32() => Kind::Integer(0, u32::MAX.into()), visit_u32(1);
        deserialize_u64() => Kind::Integer(0, u64::MAX), visit_u64(1);
        deserialize_i8() => Kind::Integer(i8::MIN.into(), 0x7f), visit_i8(1);
        deserialize_i16() => Kind::Integer(i16::MIN.into(), 0x7fff), visit_i16(1);
        deserialize_i32() => Kind::Integer(i32::MIN.into(), 0x7fff_ffff), visit_i32(1);
        deserialize_i64() => Kind::Integer(i64::MIN, u64::MAX >> 1), visit_i64(1);
        deserialize_u128() => Kind::Any, visit_u128(1);
        deserialize_i128() => Kind::Any, visit_i128(1);
        deserialize_f32() => Kind::Any, visit_f32(1.0);
        deserialize_f64() => Kind::Any, visit_f64(1.0);
        deserialize_bool() => Kind::Any, visit_bool(false);
        deserialize_char() => Kind::Any, visit_char('1');
        deserialize_bytes() => Kind::Any, visit_bytes(&[]);
        deserialize_byte_buf() => Kind::Any, visit_bytes(&[]);
        deserialize_unit() => Kind::Any, visit_unit();
        deserialize_unit_struct(&str) => Kind::Any, visit_unit();
        deserialize_ignored_any() => Kind::Any, visit_unit();
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.enter(Some(""), Kind::Any)?;
        visitor.visit_borrowed_str(self.text)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.deserialize_str(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.deserialize_str(visitor)
    }

    /// An enum with a tag names the tag when it gets an empty map, and its variants when the tag has a wrong value.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        if self.path.is_none() {
            return visitor.visit_unit();
        }
        let entries = MapDeserializer::new(self.tag.map(|tag| (tag, "\0")).into_iter());
        let kind = match (visitor.visit_map(entries).err(), self.tag) {
            (Some(Stop::MissingField(tag)), None) => Kind::TagNamed(tag),
            (Some(Stop::UnknownVariant(variants)), Some(tag)) => Kind::Tagged(tag, variants),
            _ => Kind::Any,
        };
        Err(Stop::Found(Some(""), kind))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        match self.enter(Some(type_name::<V>()), Kind::Option)? {
            (Some(_), child) => visitor.visit_some(child),
            (None, _) => visitor.visit_none(),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Stop> {
        visitor.visit_newtype_struct(self.enter(Some(type_name::<V>()), Kind::Newtype)?.1)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        let (step, child) = self.enter(Some(type_name::<V>()), Kind::List)?;
        visitor.visit_seq(Children { child, step, next: 0, length: step.map_or(0, |_| 1), key: None })
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        let (step, child) = self.enter(Some(type_name::<V>()), Kind::Map)?;
        visitor.visit_map(Children { child, step, next: 0, length: step.map_or(0, |_| 2), key: None })
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Stop> {
        self.tuple(Some(type_name::<V>()), length, visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.fields(Some(type_name::<V>()), fields, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        let (step, child) = self.enter(Some(type_name::<V>()), Kind::Enum(variants))?;
        // A sample takes another variant at each depth, because some of them may be recursive.
        let step = step.unwrap_or(self.depth % variants.len().max(1));
        visitor.visit_enum(Variant(variants.get(step).ok_or(Stop::Failed)?, child))
    }
}

/// The elements of a list, or alternately the keys and values of a map. The one at `step` continues the path.
struct Children<'a> {
    child: Tracer<'a>,
    step: Option<usize>,
    next: usize,
    length: usize,
    /// The name of the only field, if the map is a struct.
    key: Option<&'static str>,
}

impl<'de> de::SeqAccess<'de> for Children<'_> {
    type Error = Stop;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Stop> {
        if self.next == self.length {
            return Ok(None);
        }
        let path = self.child.path.filter(|_| self.step == Some(self.next));
        self.next += 1;
        match self.key.take() {
            Some(key) => seed.deserialize(key.into_deserializer()).map(Some),
            None => seed.deserialize(Tracer { path, ..self.child }).map(Some),
        }
    }
}

impl<'de> de::MapAccess<'de> for Children<'_> {
    type Error = Stop;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Stop> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Stop> {
        de::SeqAccess::next_element_seed(self, seed)?.ok_or(Stop::Failed)
    }
}

/// The name of a variant, and the tracer for its data.
struct Variant<'a>(&'static str, Tracer<'a>);

impl<'de, 'a> de::EnumAccess<'de> for Variant<'a> {
    type Error = Stop;
    type Variant = Tracer<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Tracer<'a>), Stop> {
        seed.deserialize(self.0.into_deserializer()).map(|variant| (variant, self.1))
    }
}

impl<'de> de::VariantAccess<'de> for Tracer<'_> {
    type Error = Stop;

    fn unit_variant(self) -> Result<(), Stop> {
        self.enter(Some(""), Kind::Unit).map(drop)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Stop> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Stop> {
        self.tuple(None, length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Stop> {
        self.fields(None, fields, visitor)
    }
}
