//! The variants and fields that a type has, as data that a server can send to another one.
//!
//! With the schema of another server's command type, a server can tell that the other one cannot decode a command. The
//! opposite does not hold: a schema does not show everything that `Deserialize` checks.

use std::collections::{BTreeMap, BTreeSet};

use cbor4ii::core::{dec, major, marker};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    deserializer::Deserializer,
    error::{EncodingError, Error, reason},
    input::Input,
    tracer::{Kind, trace},
};

/// A schema describes at most this many types. Further ones accept everything.
const TYPES_MAX: usize = 10_000;

/// A type, followed by all types inside it. They refer to each other by their positions, because they may be recursive.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Schema(Vec<Type>);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Type {
    /// A type without variants and fields, or one that does not show them.
    Any,
    /// The data of a variant that has none.
    Unit,
    Integer {
        min: i64,
        max: u64,
    },
    Option(usize),
    Newtype(usize),
    List(usize),
    Tuple(Vec<usize>),
    Map {
        key: usize,
        value: usize,
    },
    Struct(BTreeMap<String, usize>),
    Enum(BTreeMap<String, usize>),
    /// An enum with `#[serde(tag = "…")]`. Serde does not show the fields of its variants.
    Tagged {
        tag: String,
        variants: BTreeSet<String>,
    },
}

impl Schema {
    /// Returns the schema of `T`. It depends neither on the names of Rust's types, nor on the order of fields and variants.
    pub(crate) fn of<T: DeserializeOwned>() -> Self {
        Self::traced(trace::<T>)
    }

    fn traced(trace: fn(&[usize]) -> (Option<&'static str>, Kind)) -> Self {
        // The types that were found, each with the path that leads to it.
        let (root, mut types) = (trace(&[]), Vec::new());
        let mut found = vec![(Vec::new(), root.1)];
        let mut positions = BTreeMap::from([(root, 0)]);
        while let Some((path, kind)) = found.get(types.len()).filter(|_| types.len() < TYPES_MAX).cloned() {
            let mut child = |step: usize| {
                let path = [&path[..], &[step]].concat();
                let (visitor, kind) = trace(&path);
                let position = *positions.entry((visitor, kind)).or_insert(found.len());
                if visitor.is_some() && position < found.len() {
                    return position;
                }
                found.push((path, kind));
                found.len() - 1
            };
            let mut named = |names: &[&str]| {
                let steps: BTreeMap<_, _> = names.iter().copied().zip(0..).collect();
                steps.into_iter().map(|(name, step)| (name.to_owned(), child(step))).collect()
            };
            types.push(match kind {
                Kind::Struct(fields) => Type::Struct(named(fields)),
                Kind::Enum(variants) => Type::Enum(named(variants)),
                Kind::Any | Kind::TagNamed(_) => Type::Any,
                Kind::Unit => Type::Unit,
                Kind::Integer(min, max) => Type::Integer { min, max },
                Kind::Option => Type::Option(child(0)),
                Kind::Newtype => Type::Newtype(child(0)),
                Kind::List => Type::List(child(0)),
                Kind::Tuple(length) => Type::Tuple((0..length).map(child).collect()),
                Kind::Map => Type::Map { key: child(0), value: child(1) },
                Kind::Tagged(tag, variants) => Type::Tagged {
                    tag: tag.to_owned(),
                    variants: variants.iter().map(|variant| (*variant).to_owned()).collect(),
                },
            });
        }
        Self(types)
    }

    /// Returns a number that differs between different schemas, for operators.
    pub(crate) fn checksum(&self) -> u32 {
        crc32fast::hash(&super::encode(self).unwrap_or_default())
    }

    /// Returns the name of a variant or field in the encoded `value` that the type does not have, or whose data it cannot
    /// hold. The name is empty if that is true of the value as a whole.
    pub(crate) fn unknown_part(&self, value: &[u8]) -> Option<String> {
        let checked =
            Deserializer::new(Input::Slice(value)).and_then(|mut input| self.check(&mut input, 0, ""));
        let EncodingError::UnknownField(name) = checked.err()?.into() else { return None };
        Some(name.to_string())
    }

    /// Reads the next item, which belongs to the variant or field `name`.
    fn check(&self, input: &mut Deserializer<'_>, position: usize, name: &str) -> Result<(), Error> {
        let first = input.peek()?;
        match (self.unwrapped(position, first), dec::if_major(first)) {
            (Type::Integer { min, max }, _) => match i128::deserialize(input) {
                Ok(number) if (i128::from(*min)..=i128::from(*max)).contains(&number) => Ok(()),
                _ => Err(unknown(name)),
            },
            (Type::Unit, _) => Err(unknown(name)),
            (Type::List(element), major::ARRAY) => each(input, |input| self.check(input, *element, name)),
            (Type::Tuple(elements), major::ARRAY) => {
                let mut rest = elements.iter();
                each(input, |input| self.check(input, *rest.next().ok_or_else(|| unknown(name))?, name))
            }
            (Type::Map { key, value }, major::MAP) => each(input, |input| {
                self.check(input, *key, name).and_then(|()| self.check(input, *value, name))
            }),
            (Type::Struct(names) | Type::Enum(names), major::MAP) => each(input, |input| {
                let name = String::deserialize(&mut *input)?;
                self.check(input, *names.get(&name).ok_or_else(|| unknown(&name))?, &name)
            }),
            (Type::Enum(variants), major::STRING) => {
                let name = String::deserialize(input)?;
                if variants.contains_key(&name) { Ok(()) } else { Err(unknown(&name)) }
            }
            (Type::Tagged { tag, variants }, major::MAP) => each(input, |input| {
                if String::deserialize(&mut *input)? != *tag {
                    return input.skip();
                }
                let name = String::deserialize(input)?;
                if variants.contains(&name) { Ok(()) } else { Err(unknown(&name)) }
            }),
            _ => input.skip(),
        }
    }

    /// Returns the type inside options and newtypes, which do not show in the encoding. `first` is the item's first byte.
    fn unwrapped(&self, mut position: usize, first: u8) -> &Type {
        // A schema comes from outside, so it may contain a cycle, or a position that does not exist.
        for _ in 0..self.0.len() {
            match self.0.get(position) {
                Some(Type::Option(_)) if first == marker::NULL || dec::if_major(first) == major::TAG => break,
                Some(Type::Option(inner) | Type::Newtype(inner)) => position = *inner,
                Some(other) => return other,
                None => break,
            }
        }
        &Type::Any
    }
}

/// Calls `read` for each element or entry of the array or map that comes next.
fn each(
    input: &mut Deserializer<'_>,
    mut read: impl FnMut(&mut Deserializer<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    input.container(|elements| {
        while elements.has_next()? {
            read(elements.deserializer)?;
        }
        Ok(())
    })
}

fn unknown(name: &str) -> Error {
    EncodingError::UnknownField(reason(name)).into()
}

#[cfg(test)]
mod tests {
    use std::{net::IpAddr, num::NonZeroU8};

    use serde_json::{Value, json};

    use super::*;
    use crate::typed::encoding::{decode_command, encode};

    #[derive(Serialize, Deserialize)]
    enum Command {
        Batch(Vec<Command>),
        Reset,
        Put(NonZeroU8, IpAddr, Box<Command>, Option<Mode>),
        Move {
            #[serde(alias = "target")]
            to: Place,
            #[serde(default)]
            modes: BTreeMap<IpAddr, Mode>,
        },
        Event(Event),
        Other(Value),
    }

    #[derive(Serialize, Deserialize)]
    enum Mode {
        Fast,
    }

    #[derive(Serialize, Deserialize)]
    struct Place(u8);

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Event {
        Login { user: String },
    }

    #[test]
    fn a_schema_finds_the_part_of_a_command_that_its_type_cannot_decode() {
        let schema = Schema::of::<Command>();
        for (command, part) in [
            (json!("Reset"), None),
            (json!("Redeem"), Some("Redeem")),
            (json!({ "Redeem": { "points": 1 } }), Some("Redeem")),
            (json!({ "Reset": { "all": true } }), Some("Reset")),
            (json!({ "Batch": ["Reset", { "Batch": ["Reset"] }] }), None),
            (json!({ "Batch": ["Reset", { "Batch": ["Undo"] }] }), Some("Undo")),
            (json!({ "Put": [1, "::1", "Reset", null] }), None),
            (json!({ "Put": [1, "::1", "Reset", "Fast"] }), None),
            (json!({ "Put": [1, "::1", "Reset", "Slow"] }), Some("Slow")),
            (json!({ "Put": [1, "::1", "Reset", null, 5] }), Some("Put")),
            (json!({ "Move": { "target": 255, "modes": { "::1": "Fast" } } }), None),
            (json!({ "Move": { "to": 256 } }), Some("to")),
            (json!({ "Move": { "to": 1, "speed": 2 } }), Some("speed")),
            (json!({ "Move": { "to": 1, "modes": { "::1": "Slow" } } }), Some("Slow")),
            (json!({ "Event": { "user": "Ann", "type": "Login" } }), None),
            (json!({ "Event": { "user": "Ann", "type": "Logout" } }), Some("Logout")),
            (json!({ "Other": { "anything": [1] } }), None),
        ] {
            let bytes = encode(&command).unwrap();
            assert_eq!(schema.unknown_part(&bytes).as_deref(), part, "{command}");
            assert_eq!(decode_command::<Command>(&bytes).is_ok(), part.is_none(), "{command}");
        }
    }

    #[test]
    fn the_names_of_types_and_the_order_of_variants_do_not_count() {
        #[derive(Deserialize)]
        enum One {
            A,
            B(#[expect(dead_code, reason = "only its type counts")] u8),
        }
        #[derive(Deserialize)]
        enum Two {
            B(#[expect(dead_code, reason = "only its type counts")] u8),
            A,
        }
        assert_eq!(Schema::of::<One>(), Schema::of::<Two>());
        assert_ne!(Schema::of::<One>().checksum(), Schema::of::<Mode>().checksum());
    }

    #[test]
    fn a_schema_with_a_cycle_or_a_wrong_position_accepts_everything() {
        for types in [vec![], vec![Type::Newtype(0)], vec![Type::List(7)], vec![Type::List(0)]] {
            assert_eq!(Schema(types).unknown_part(&encode(&[[1]]).unwrap()), None);
        }
    }
}
