//! Tests that values are either preserved or rejected, and that no input exhausts the stack or memory.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    fmt::{self, Debug},
    io,
    net::IpAddr,
    thread,
};

use proptest::{collection, option, prelude::*};
use serde::{Deserialize, de};
use serde_json::{Value, json};

use super::*;

fn read<T: Serialize + DeserializeOwned + 'static>(source: &mut dyn io::Read) -> io::Result<T> {
    read_state(source, &[])
}

/// Covers every type in serde's data model, and every kind of null directly inside an `Option`.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Any {
    Unit,
    Scalars(bool, char, String, Bytes, Vec<u8>, IpAddr),
    Integers((i8, i16, i32, i64), (u8, u16, u32, u64)),
    Wide(i128, u128),
    Floats(Bits<f32>, Bits<f64>),
    Nulls(Option<Option<Option<()>>>, Option<UnitStruct>, Option<Newtype<Option<u8>>>, Option<Value>),
    Option(Option<Box<Self>>),
    List(Vec<Self>),
    Map(BTreeMap<(i8, Option<bool>), Self>),
    Struct {
        pair: Pair,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rest: Option<Box<Self>>,
    },
    Tagged(Box<Tagged>),
    Adjacent(Box<Adjacent>),
    Flattened(Box<Flattened>),
    Untagged(Untagged),
}

/// A float whose `Debug` output tells all NaNs apart.
#[derive(Clone, Serialize, Deserialize)]
struct Bits<F>(F);

impl Debug for Bits<f32> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.to_bits().fmt(f)
    }
}

impl Debug for Bits<f64> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.to_bits().fmt(f)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct UnitStruct;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Newtype<T>(T);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Pair(u8, [i16; 2]);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Empty,
    Full { any: Any },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "type", content = "content")]
enum Adjacent {
    Full(Any),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Flattened {
    name: u8,
    #[serde(flatten)]
    rest: BTreeMap<String, Any>,
}

/// Some values of each later variant are decoded as an earlier one.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Short(u8),
    Long(u64),
    Char(char),
    Text(String),
    Unit(()),
    Option(Option<()>),
}

/// With `is_awkward`, the values include those that serde itself cannot decode.
fn any_value(is_awkward: bool) -> impl Strategy<Value = Any> {
    let json =
        prop_oneof![Just(Value::Null), any::<(i64, bool)>().prop_map(|pair| json!({ "a": [pair, null] }))];
    let bits = (any::<u32>(), any::<u64>(), any::<bool>());
    let plain =
        prop_oneof![
            Just(Any::Unit),
            Just(Any::Tagged(Box::new(Tagged::Empty))),
            any::<(bool, char, String, Vec<u8>, Vec<u8>, IpAddr)>()
                .prop_map(|(a, b, c, d, e, f)| Any::Scalars(a, b, c, d.into(), e, f)),
            (any::<(i8, i16, i32, i64)>(), any::<(u8, u16, u32, u64)>())
                .prop_map(|(a, b)| Any::Integers(a, b)),
            bits.prop_map(|(a, b, is_nan)| {
                let (a, b) = if is_nan { (a | 0x7f80_0000, b | 0x7ff << 52) } else { (a, b) };
                Any::Floats(Bits(f32::from_bits(a)), Bits(f64::from_bits(b)))
            }),
            (any::<(Option<Option<Option<()>>>, bool, Option<Option<u8>>)>(), option::of(json))
                .prop_map(|((a, b, c), d)| Any::Nulls(a, b.then_some(UnitStruct), c.map(Newtype), d)),
        ];
    let untagged = prop_oneof![
        (0..512_u64).prop_map(Untagged::Long),
        ".{0,2}".prop_map(Untagged::Text),
        any::<Option<()>>().prop_map(Untagged::Option),
    ];
    let wide = (any::<(i128, u128)>(), 0..128).prop_map(|((a, b), shift)| Any::Wide(a >> shift, b >> shift));
    let awkward = prop_oneof![wide, untagged.prop_map(Any::Untagged)];
    let leaf = if is_awkward { prop_oneof![3 => plain, 1 => awkward].boxed() } else { plain.boxed() };
    // The key `name` collides with the flattened map's sibling field.
    let key = if is_awkward { "name|[a-c]" } else { "[a-c]" };
    leaf.prop_recursive(4, 24, 3, move |inner| {
        let boxed = option::of(inner.clone().prop_map(Box::new));
        prop_oneof![
            boxed.clone().prop_map(Any::Option),
            collection::vec(inner.clone(), 0..3).prop_map(Any::List),
            collection::btree_map(any::<(i8, Option<bool>)>(), inner.clone(), 0..3).prop_map(Any::Map),
            (any::<(u8, [i16; 2])>(), boxed)
                .prop_map(|((a, b), rest)| Any::Struct { pair: Pair(a, b), rest }),
            inner.clone().prop_map(|any| Any::Tagged(Box::new(Tagged::Full { any }))),
            inner.clone().prop_map(|any| Any::Adjacent(Box::new(Adjacent::Full(any)))),
            collection::btree_map(key, inner, 0..3)
                .prop_map(|rest| Any::Flattened(Box::new(Flattened { name: 1, rest }))),
        ]
    })
}

/// Returns whether `value` is accepted. Panics if it is changed, or if commands and states are treated
/// differently.
fn is_preserved<T: Serialize + DeserializeOwned + Debug + 'static>(value: &T) -> bool {
    let mut snapshot = Vec::new();
    let is_written = write_verified(value, &mut snapshot).is_ok();
    let Ok(bytes) = encode(value) else {
        assert!(!is_written, "{value:?}");
        return false;
    };
    assert!(is_written && snapshot == bytes, "{value:?}");
    for decoded in [decode_command::<T>(&bytes).unwrap(), read(&mut &bytes[..]).unwrap()] {
        assert_eq!(format!("{decoded:?}"), format!("{value:?}"));
    }
    true
}

proptest! {
    #[test]
    fn ordinary_values_are_preserved(value in any_value(false), wide: (i128, u128), shift in 0..128) {
        prop_assert!(is_preserved(&value), "{:?}", encode(&value));
        prop_assert!(is_preserved(&Any::Wide(wide.0 >> shift, wide.1 >> shift)));
    }

    #[test]
    fn well_formed_means_that_serde_can_ignore_it(
        value in any_value(true),
        edits in collection::vec(any::<(prop::sample::Index, u8)>(), 0..3),
        is_cut: bool,
    ) {
        let mut bytes = to_vec(&value, usize::MAX, Limits::VALUE).unwrap();
        for (position, byte) in edits {
            *position.get_mut(&mut bytes) = byte;
        }
        bytes.truncate(bytes.len() - usize::from(is_cut));
        let expected = decode_noting_ignored::<de::IgnoredAny>(&bytes, Limits::NEW_COMMAND).map(drop);
        let result = require_well_formed(&bytes, Limits::NEW_COMMAND);
        prop_assert_eq!(result.map_err(EncodingError::from), expected.map_err(EncodingError::from));
    }

    #[test]
    fn whatever_a_rust_client_sends_is_admitted(values in collection::vec(any_value(true), 1..4)) {
        // The server encodes a `HashMap` in another order, so it has to compare the keys.
        let command: HashMap<usize, Any> = values.into_iter().enumerate().collect();
        if let Ok(bytes) = encode_new_command(&command) {
            prop_assert_eq!(decode_new_command::<HashMap<usize, Any>>(&bytes).err(), None);
        }
    }

    #[test]
    fn any_value_is_preserved_or_rejected(value in any_value(true)) {
        is_preserved(&value);
    }

    #[test]
    fn corrupt_bytes_are_a_value_or_an_error(value in any_value(false), changes: [(usize, u8); 2]) {
        let mut bytes = encode(&value).unwrap().to_vec();
        let length = bytes.len();
        changes.iter().for_each(|(at, byte)| bytes[at % length] = *byte);
        let whole = decode::<Any>(&bytes).ok();
        let streamed = read::<Any>(&mut &bytes[..]);
        // Only a state is checked for lost fields, and a corrupt name loses its field.
        let cause = streamed.as_ref().err().and_then(|error| error.get_ref()?.downcast_ref());
        if !matches!(cause, Some(EncodingError::LostField(_))) {
            prop_assert_eq!(format!("{whole:?}"), format!("{:?}", streamed.ok()));
        }
        prop_assert!(decode_command::<Any>(&bytes).is_err() || whole.is_some());
    }
}

#[test]
fn value_that_does_not_round_trip_is_rejected() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Limit {
        #[serde(default = "ten", skip_serializing_if = "Option::is_none")]
        limit: Option<u8>,
    }
    fn ten() -> Option<u8> {
        Some(10)
    }
    #[derive(Debug, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Payment {
        Deposit { cents: u8 },
        Withdrawal { cents: u8 },
    }
    assert!(is_preserved(&Limit { limit: Some(3) }) && !is_preserved(&Limit { limit: None }));
    assert!(is_preserved(&Payment::Deposit { cents: 1 }) && !is_preserved(&Payment::Withdrawal { cents: 1 }));
    assert!(is_preserved(&[Untagged::Long(256)]) && !is_preserved(&[Untagged::Long(255)]));
    #[derive(Debug, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Numbers {
        Set(BTreeSet<u8>),
        List(Vec<u8>),
    }
    assert!(is_preserved(&[Numbers::Set([1, 3].into())]) && !is_preserved(&[Numbers::List(vec![3, 1])]));
    #[derive(Debug, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Host {
        Name(String),
        Address(IpAddr),
    }
    let (name, address) = (Host::Name("10.0.0.1".to_owned()), Host::Address([10, 0, 0, 1].into()));
    assert!(is_preserved(&[name]) && !is_preserved(&[address]));
    assert_eq!(decode::<f32>(&encode(&0.5_f64).unwrap()), Ok(0.5));
    assert!(decode::<f32>(&encode(&1e300_f64).unwrap()).is_err());
}

#[test]
fn large_values_and_hash_collections_are_preserved() {
    let map: HashMap<u32, HashSet<u32>> = (0..50).map(|key| (key, (0..key).collect())).collect();
    let value = (map, "x".repeat(3 * BUFFER_BYTES), vec![200_u8; 2 * BUFFER_BYTES]);
    let mut snapshot = Vec::new();
    write_verified(&value, &mut snapshot).unwrap();
    assert_eq!(read(&mut &snapshot[..]).ok().as_ref(), Some(&value));
    assert_eq!(encode(&value).unwrap(), snapshot);
    assert_eq!(encode(&vec![200_u8; 1_000]).unwrap().len(), 1_006, "one byte per element");
}

#[test]
fn deep_nesting_does_not_overflow_stack() {
    /// A recursive type whose levels consume no input.
    #[derive(Serialize, Deserialize)]
    struct Chain(Option<Box<Self>>);
    #[derive(Deserialize)]
    struct Ignoring {}

    fn deepest(wrap: impl Fn(Any) -> Any) -> usize {
        let mut value = Any::Unit;
        for depth in 0.. {
            value = wrap(value);
            match encode(&value) {
                Ok(bytes) => assert!(decode_command::<Any>(&bytes).is_ok()),
                Err(EncodingError::TooDeep) => return depth,
                Err(error) => panic!("{error}"),
            }
        }
        panic!()
    }
    let test = || {
        assert_eq!(deepest(|any| Any::List(vec![any])), 64);
        assert_eq!(deepest(|any| Any::Option(Some(Box::new(any)))), 128);
        assert_eq!(deepest(|any| Any::Tagged(Box::new(Tagged::Full { any }))), 64);
        let flattened = |any| Flattened { name: 1, rest: [("a".to_owned(), any)].into() };
        assert_eq!(deepest(|any| Any::Flattened(Box::new(flattened(any)))), 64);

        // Arrays, arrays without a length, maps as keys and as values, and `Some`.
        for level in [&b"\x81"[..], b"\x9f", b"\xa1", b"\xa1\x61a", b"\xdaSome"] {
            let nested = [b"\x02\xa1\x61a", &level.repeat(100_000)[..]].concat();
            assert_eq!(decode::<Ignoring>(&nested).err(), Some(EncodingError::TooDeep), "skipped");
            assert_eq!(decode::<Tagged>(&nested).err(), Some(EncodingError::TooDeep), "buffered");
            assert!(decode::<Value>(&nested).is_err() && read::<Untagged>(&mut &nested[..]).is_err());
        }
        assert_eq!(decode::<Chain>(&[FORMAT, 5]).err(), Some(EncodingError::TooDeep));
    };
    // Half the default thread stack size.
    thread::Builder::new().stack_size(1 << 20).spawn(test).unwrap().join().unwrap();
}

#[test]
fn value_is_rejected_before_encoding_overflows_the_stack() {
    struct Endless;
    impl Serialize for Endless {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            [Self].serialize(serializer)
        }
    }
    impl<'de> Deserialize<'de> for Endless {
        fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            de::IgnoredAny::deserialize(deserializer).map(|_| Self)
        }
    }
    assert!(write(&Endless, &mut io::sink()).unwrap_err().to_string().contains("nested"));
    let Err(WriteError::Io(error)) = write_verified(&Endless, &mut io::sink()) else { panic!() };
    assert!(error.to_string().contains("nested") && sample(&Endless).is_err());
}

#[test]
fn declared_length_does_not_drive_allocation() {
    /// A visitor that trusts the declared length, as some crates' collections do.
    struct Trusting;
    impl<'de> de::Visitor<'de> for Trusting {
        type Value = usize;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list")
        }

        fn visit_seq<A: de::SeqAccess<'de>>(self, list: A) -> Result<usize, A::Error> {
            Err(de::Error::invalid_length(
                Vec::<u64>::with_capacity(list.size_hint().unwrap()).capacity(),
                &self,
            ))
        }
    }
    let huge = |head: &[u8]| [&[FORMAT], head, &(1_u64 << 60).to_be_bytes()].concat();
    let list = huge(b"\x9b");
    let reserved =
        de::Deserializer::deserialize_seq(&mut Deserializer::new(Input::Slice(&list)).unwrap(), Trusting);
    assert_eq!(
        EncodingError::from(reserved.unwrap_err()),
        EncodingError::TypeMismatch("invalid length 256, expected a list".into())
    );
    // A byte string, a text string, an array, a map, a byte list and a bignum.
    for head in [&b"\x5b"[..], b"\x7b", b"\x9b", b"\xbb", b"\xd8\x40\x5b", b"\xc2\x5b"] {
        assert!(decode::<Value>(&huge(head)).is_err() && read::<Value>(&mut &huge(head)[..]).is_err());
    }
}
