//! Tests the limits on the number of containers in a request.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::*;

#[derive(Serialize, Deserialize)]
struct Point {
    x: u8,
}

#[derive(Serialize, Deserialize)]
struct FlatPoint {
    #[serde(flatten)]
    point: Point,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "t")]
enum Tagged<T> {
    P { rows: T },
}

/// Returns the encoding of `count` rows `{"x": 1}`, after `prefix`.
fn rows(prefix: &[u8], count: u32) -> Vec<u8> {
    [&[FORMAT], prefix, b"\x9a", &count.to_be_bytes(), &b"\xa1\x61x\x01".repeat(count as usize)].concat()
}

/// The start of a [`Tagged`].
const TAG: &[u8] = b"\xa2\x61t\x61P\x64rows";

fn assert_refused_early<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
    let peak = allocation_counter::measure(|| {
        assert_eq!(decode_new_command::<T>(bytes).err(), Some(EncodingError::TooComplex));
    });
    assert!(peak.bytes_max < 200 << 20, "{} bytes", peak.bytes_max);
}

#[test]
fn too_many_maps_are_refused_before_they_are_built() {
    assert_refused_early::<Value>(&rows(b"", 1_000_000));
    assert_refused_early::<Vec<BTreeMap<String, u8>>>(&rows(b"", 500_000));
    assert_refused_early::<Tagged<Value>>(&rows(TAG, 1_250_000));
}

#[test]
fn limit_applies_to_new_commands_and_queries_only() {
    let too_complex = Some(EncodingError::TooComplex);
    let bytes = rows(TAG, 250_001);
    assert_eq!(decode_query::<Tagged<Value>>(&bytes).err(), too_complex);
    let logged = decode_command::<Tagged<Value>>(&bytes).unwrap();
    assert_eq!(encode_new_command(&logged).err(), too_complex);
    assert_eq!(encode_query(&logged).err(), too_complex);
    assert!(encode_answer::<Tagged<Value>>(logged, usize::MAX).is_ok());
}

#[test]
fn maps_up_to_the_limit_and_more_structs_pass() {
    assert!(decode_query::<Value>(&rows(b"", 250_000)).is_ok());
    assert!(decode_query::<Vec<Point>>(&rows(b"", 260_000)).is_ok());
    assert!(decode_query::<Tagged<Vec<FlatPoint>>>(&rows(TAG, 260_000)).is_ok());
    assert!(decode_query::<Vec<FlatPoint>>(&rows(b"", 260_000)).is_ok());
}

#[test]
fn type_cannot_swallow_the_error() {
    #[derive(Serialize)]
    struct Lenient;
    impl<'de> Deserialize<'de> for Lenient {
        fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            let _ignored = Value::deserialize(deserializer);
            Ok(Self)
        }
    }
    assert_eq!(decode_query::<Lenient>(&rows(b"", 250_001)).err(), Some(EncodingError::TooComplex));
}
