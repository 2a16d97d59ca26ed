//! Tests that admitting a request costs work and memory in proportion to its size.

use std::{cell::Cell, collections::BTreeMap};

use proptest::{collection, prelude::*};
use serde::Deserialize;
use serde_json::{Value, json};

use super::*;

thread_local! {
    pub(super) static DECODED_BYTES: Cell<usize> = const { Cell::new(0) };
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tree {
    Leaf {
        #[serde(alias = "k")]
        key: u8,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ttl: Option<f32>,
    },
    List {
        items: Vec<Self>,
    },
    Map {
        items: BTreeMap<String, Self>,
    },
}

#[derive(Serialize, Deserialize)]
struct Get {
    key: u8,
}

/// Admits `bytes` as a command and as a query, and checks the cost of each against that of plain decoding.
fn admit<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<(), EncodingError> {
    let size = bytes.len().max(8 << 10);
    let plain = allocation_counter::measure(|| drop(decode::<T>(bytes)));
    let mut result = Ok(());
    for admit in [decode_query::<T>, decode_new_command::<T>] {
        DECODED_BYTES.set(0);
        let memory = allocation_counter::measure(|| result = admit(bytes).map(drop));
        assert!(DECODED_BYTES.get() <= 36 * size, "{} bytes decoded for {size}", DECODED_BYTES.get());
        let (peak, limit) = (memory.bytes_max, 3 * plain.bytes_max + 8 * size as u64);
        assert!(peak <= limit, "{peak} bytes allocated for {size}");
    }
    result
}

/// Nests `leaf` in containers of the given widths, innermost first. Each is a map if its flag is set.
fn tree(leaf: Value, levels: &[(usize, bool)]) -> Value {
    levels.iter().fold(leaf, |item, &(width, is_map)| {
        let named: Value = (0..width).map(|name| (name.to_string(), item.clone())).collect();
        if is_map {
            json!({ "type": "Map", "items": named })
        } else {
            json!({ "type": "List", "items": vec![item; width] })
        }
    })
}

/// Encodes a value, but writes the key `k` with a needlessly long head.
fn with_long_keys(value: &Value) -> Vec<u8> {
    let bytes = encode(value).unwrap();
    let is_key = |at: usize| bytes[at..].starts_with(b"\x61k");
    (0..bytes.len()).flat_map(|at| if is_key(at) { vec![0x78, 1] } else { vec![bytes[at]] }).collect()
}

#[test]
fn unusual_encoding_of_keys_needs_no_probes() {
    let bytes = with_long_keys(&json!(vec![vec![json!({ "k": 0 }); 64]; 40]));
    assert_eq!(admit::<Value>(&bytes), Ok(()));
    assert!(DECODED_BYTES.get() <= 2 * bytes.len());
}

#[test]
fn contents_of_an_unknown_field_are_not_indexed() {
    let entries = [&b"\xba\x00\x01\x00\x00"[..], &[0; 2 << 16]].concat();
    let nested = [&b"\x02\xa2\x63key\x01\x61x"[..], &entries].concat();
    let flat = [&b"\x02\xba\x00\x01\x00\x01\x63key\x01"[..], &[7; 2 << 16]].concat();
    for bytes in [nested, flat] {
        assert!(matches!(admit::<Get>(&bytes), Err(EncodingError::UnknownField(_))));
    }
}

#[test]
fn thousands_of_aliased_and_omitted_fields_pass_in_nested_collections() {
    let leaf = json!({ "type": "Leaf", "k": 1, "ttl": null });
    let binary = [(2, false); 11];
    for levels in
        [&[(64, false), (40, false)][..], &[(20, true), (10, false), (10, true)], &[(3_000, true)], &binary]
    {
        assert_eq!(admit::<Tree>(&encode(&tree(leaf.clone(), levels)).unwrap()), Ok(()), "{levels:?}");
    }
}

/// A client in another language may send every optional field.
#[test]
fn records_with_dozens_of_omitted_fields_pass() {
    macro_rules! optional {
        ($($field:ident)*) => {
            #[derive(Serialize, Deserialize)]
            struct Optional {
                $(#[serde(default, skip_serializing_if = "Option::is_none")] $field: Option<u8>,)*
            }
            const FIELDS: &[&str] = &[$(stringify!($field)),*];
        };
    }
    optional!(aa ab ac ad ae af ag ah ai aj ba bb bc bd be bf bg bh bi bj ca cb cc cd ce cf cg ch ci cj da db dc dd de df dg dh);
    #[derive(Serialize, Deserialize)]
    struct Record {
        text: String,
        #[serde(flatten)]
        optional: Optional,
    }
    let record = |text: String| -> Value {
        FIELDS.iter().map(|field| (*field, Value::Null)).chain([("text", text.into())]).collect()
    };
    let mut records: Vec<_> = (0..500).map(|number| record(number.to_string())).collect();
    assert_eq!(admit::<Vec<Record>>(&encode(&records).unwrap()), Ok(()));
    assert_eq!(admit::<Record>(&encode(&record("x".repeat(100_000))).unwrap()), Ok(()));
    records[499]["zz"] = Value::Null;
    assert_eq!(
        admit::<Vec<Record>>(&encode(&records).unwrap()),
        Err(EncodingError::UnknownField("zz".into()))
    );
}

#[test]
#[ignore = "known limitation: see docs/guide/limits.md"]
fn recursive_untagged_enum_is_decoded_in_linear_time() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Chain {
        A { next: Box<Self>, a: u8 },
        B { next: Box<Self>, b: u8 },
        End(u8),
    }
    let bytes = encode(&(0..16).fold(json!(0), |next, _| json!({ "next": next, "b": 1 }))).unwrap();
    let allocations = allocation_counter::measure(|| drop(decode::<Chain>(&bytes))).count_total;
    assert!(allocations <= 32 * bytes.len() as u64, "{allocations} allocations");
}

#[test]
fn value_that_our_client_would_refuse_is_not_admitted() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Body {
        Text(String),
        Blob(Bytes),
    }
    let bytes = encode(&json!([104, 105])).unwrap();
    assert!(matches!(admit::<Body>(&bytes), Err(EncodingError::RoundTripMismatch(_))));
    assert!(decode_command::<Body>(&bytes).is_ok(), "a committed command is always applied");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn cost_is_proportional_to_size(
        levels in collection::vec((prop_oneof![1..6_usize, 30..70_usize], any::<bool>()), 1..7),
        is_long: bool,
        is_unknown: bool,
    ) {
        let mut leaves = 1;
        let levels: Vec<_> = levels.into_iter().take_while(|(width, _)| { leaves *= width; leaves < 3_000 }).collect();
        let leaf = json!({ "type": "Leaf", "k": 1, (if is_unknown { "other" } else { "ttl" }): 2 });
        let value = tree(leaf, &levels);
        let bytes = if is_long { with_long_keys(&value) } else { encode(&value).unwrap().to_vec() };
        prop_assert_eq!(admit::<Value>(&bytes), Ok(()));
        match admit::<Tree>(&bytes) {
            Err(EncodingError::TooComplex) => {}
            result => prop_assert_eq!(result.is_err(), is_unknown),
        }
    }
}
