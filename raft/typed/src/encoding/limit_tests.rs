//! Tests the limits on the memory of a request.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use serde::Deserialize;
use serde_json::Value;

use super::*;

/// Takes 4 kB of memory, and can be decoded from `{}`. Its size keeps the requests of these tests short.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Patch {
    cells: Option<[[u128; 16]; 16]>,
}

/// As many patches as fit into 256 MiB, and a number that exceeds the limit.
const FITTING: u32 = 65_000;
const TOO_MANY: u32 = 82_000;

#[derive(Serialize, Deserialize)]
struct Wrapper<T> {
    #[serde(default)]
    inner: T,
}

#[derive(Serialize, Deserialize)]
struct Flat {
    #[serde(flatten)]
    patch: Patch,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Column {
    A,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "t")]
enum Tagged<T> {
    P { rows: T },
}

/// The start of a [`Tagged`].
const TAG: &[u8] = b"\xa2\x61t\x61P\x64rows";

const EMPTY: &[u8] = b"\xa0";

/// `{"x": 1}`
const POINT: &[u8] = b"\xa1\x61x\x01";

/// Returns the encoding of a list with `count` times this `row`, after `prefix`.
fn rows(prefix: &[u8], count: u32, row: &[u8]) -> Vec<u8> {
    [&[FORMAT], prefix, b"\x9a", &count.to_be_bytes(), &row.repeat(count as usize)].concat()
}

#[track_caller]
fn assert_refused_early<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
    let peak = allocation_counter::measure(|| {
        assert_eq!(decode_new_command::<T>(bytes).err(), Some(EncodingError::TooComplex));
    });
    // A growing `Vec` briefly has its old buffer, and a new one of twice the size.
    assert!(peak.bytes_max < 3 * (320 << 20), "{} bytes", peak.bytes_max);
}

#[test]
fn large_structs_are_refused_before_they_are_built() {
    let count = 4 * TOO_MANY;
    assert_refused_early::<Vec<Patch>>(&rows(b"", count, EMPTY));
    assert_refused_early::<Vec<Flat>>(&rows(b"", count, EMPTY));
    assert_refused_early::<Vec<Option<Patch>>>(&rows(b"", count, b"\xf6"));
    assert_refused_early::<Vec<Box<Patch>>>(&rows(b"", count, EMPTY));
    assert_refused_early::<Vec<Wrapper<Option<Box<Patch>>>>>(&rows(b"", count, b"\xa1\x65inner\xa0"));
}

#[test]
fn list_is_refused_by_its_length_or_while_it_grows() {
    let bytes = rows(b"", TOO_MANY, EMPTY);
    let peak = allocation_counter::measure(|| assert!(decode_query::<Vec<Patch>>(&bytes).is_err()));
    assert!(peak.bytes_max < 2 << 20, "{} bytes", peak.bytes_max);
    let without_length = [&[FORMAT, 0x9f], &EMPTY.repeat(4 * TOO_MANY as usize)[..], &[0xff]].concat();
    assert_refused_early::<Vec<Patch>>(&without_length);
}

#[test]
fn small_maps_and_sets_are_refused_before_they_are_built() {
    assert_refused_early::<Value>(&rows(b"", 2_000_000, POINT));
    assert_refused_early::<Vec<BTreeSet<Patch>>>(&rows(b"", 30_000, b"\x81\xa0"));
    assert_refused_early::<Vec<BTreeMap<Column, Patch>>>(&rows(b"", 30_000, b"\xa1\x61A\xa0"));
    assert_refused_early::<Vec<HashMap<u8, Patch>>>(&rows(b"", 70_000, b"\xa1\x00\xa0"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn maps_are_counted_but_structs_are_not() {
    #[derive(Serialize, Deserialize)]
    struct Point {
        x: u8,
    }
    let too_complex = Some(EncodingError::TooComplex);
    let peak = allocation_counter::measure(|| {
        assert_eq!(decode_query::<Value>(&rows(b"", 640_000, POINT)).err(), too_complex);
    });
    assert!(peak.bytes_max < 200 << 20, "{} bytes", peak.bytes_max);
    let tagged = rows(TAG, 250_001, POINT);
    assert_eq!(decode_query::<Tagged<Value>>(&tagged).err(), too_complex);
    assert!(decode_new_command::<Tagged<Vec<Point>>>(&tagged).is_ok());
    assert!(decode_command::<Tagged<Value>>(&tagged).is_ok());
}

/// Can be decoded from `{}`, but is encoded with 64 fields, which take 4 kB in serde's buffer.
#[derive(Deserialize)]
struct Wide {}

impl Serialize for Wide {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map((0..64).map(|_| ("", ())))
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn buffered_request_is_refused_after_at_most_one_decoding() {
    assert_refused_early::<Tagged<Vec<Patch>>>(&rows(TAG, 1_250_000, EMPTY));
    assert_refused_early::<Tagged<Value>>(&rows(TAG, 660_000, POINT));
    assert_refused_early::<Tagged<Vec<Wide>>>(&rows(TAG, TOO_MANY, EMPTY));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn buffer_is_charged_only_until_its_value_is_built() {
    let bytes = rows(b"", TOO_MANY, &[TAG, EMPTY].concat());
    assert!(decode_new_command::<Vec<Tagged<Wide>>>(&bytes).is_ok());
}

#[test]
fn limit_applies_to_new_commands_and_queries_only() {
    let too_complex = Some(EncodingError::TooComplex);
    let bytes = rows(b"", TOO_MANY, EMPTY);
    assert_eq!(decode_query::<Vec<Box<Patch>>>(&bytes).err(), too_complex);
    let logged = decode_command::<Vec<Box<Patch>>>(&bytes).unwrap();
    assert_eq!(encode_new_command(&logged).err(), too_complex);
    assert_eq!(encode_query(&logged).err(), too_complex);
    assert!(encode_answer::<Vec<Box<Patch>>>(logged, usize::MAX).is_ok());
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn memory_is_counted_once_and_only_if_it_stays_in_use() {
    /// Is decoded through a much larger type.
    #[derive(Serialize, Deserialize)]
    #[serde(from = "Patch")]
    struct Compact {}
    impl From<Patch> for Compact {
        fn from(_: Patch) -> Self {
            Self {}
        }
    }
    fn is_admitted<T: Serialize + DeserializeOwned>(prefix: &[u8], count: u32, row: &[u8]) -> bool {
        decode_new_command::<T>(&rows(prefix, count, row)).is_ok()
    }
    let nested = b"\xa1\x65inner\xa1\x65inner\xa0";
    assert!(is_admitted::<Vec<Wrapper<Option<Wrapper<Patch>>>>>(b"", FITTING, nested));
    assert!(is_admitted::<Vec<Box<(Patch,)>>>(b"", FITTING, b"\x81\xa0"));
    assert!(is_admitted::<Tagged<Vec<Flat>>>(TAG, FITTING, EMPTY));
    assert!(is_admitted::<Vec<Compact>>(b"", TOO_MANY, EMPTY));
    assert!(is_admitted::<Vec<Option<Box<Patch>>>>(b"", TOO_MANY, b"\xf6"));
    assert!(is_admitted::<Vec<HashSet<u8>>>(b"", 660_000, b"\x81\x00"));
    assert!(is_admitted::<Value>(b"", 250_000, POINT));
}

#[test]
fn type_cannot_swallow_the_error() {
    #[derive(Serialize)]
    struct Lenient;
    impl<'de> Deserialize<'de> for Lenient {
        fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            let _ignored = Vec::<Box<Patch>>::deserialize(deserializer);
            Ok(Self)
        }
    }
    assert_eq!(decode_query::<Lenient>(&rows(b"", TOO_MANY, EMPTY)).err(), Some(EncodingError::TooComplex));
}
