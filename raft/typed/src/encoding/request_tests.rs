//! Tests which commands and queries are admitted, and what it costs to decide that.

use std::{
    cell::Cell,
    collections::{BTreeMap, HashMap, HashSet},
};

use proptest::{collection, prelude::*};
use serde::Deserialize;
use serde_json::{Value, json};

use super::*;

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Order {
    Clear,
    Put {
        #[serde(alias = "name")]
        key: u8,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ttl: Option<u8>,
        #[serde(default, skip_serializing_if = "HashSet::is_empty")]
        tags: HashSet<u8>,
        owner: Option<u8>,
    },
    Delete {
        #[serde(flatten)]
        target: Target,
    },
    Batch {
        orders: Vec<Self>,
    },
}

#[derive(Serialize, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    key: u8,
}

/// Returns the result of admitting `bytes`. Panics if a leader would disagree, or if a replica would not apply them.
fn admit<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<(), EncodingError> {
    let admitted = decode_new_command::<T>(bytes).map(drop);
    assert_eq!(decode_forwarded_command::<T>(bytes).map(drop), admitted);
    if admitted.is_ok() {
        assert_eq!(decode_command::<T>(bytes).map(drop), Ok(()));
    }
    admitted
}

/// Returns the field in `command` that `T` does not know. A replica must halt on the same field.
fn unknown_field<T: Serialize + DeserializeOwned>(command: &Value) -> Option<String> {
    let bytes = encode(command).unwrap();
    assert_eq!(decode_command::<T>(&bytes).err(), admit::<T>(&bytes).err());
    rejected_field::<T>(command)
}

/// Returns the field for which `command` is not admitted.
fn rejected_field<T: Serialize + DeserializeOwned>(command: &Value) -> Option<String> {
    let bytes = encode(command).unwrap();
    assert!(decode::<T>(&bytes).is_ok(), "replies and states may have unknown fields");
    admit::<T>(&bytes).err().map(|error| {
        let EncodingError::UnknownField(name) = error else { panic!("{error}") };
        name.to_string()
    })
}

fn batch(orders: &[Value]) -> Value {
    json!({ "type": "Batch", "orders": orders })
}

#[test]
fn unknown_field_is_detected_at_any_depth() {
    assert_eq!(unknown_field::<Vec<Target>>(&json!([{ "key": 1 }, { "key": 1, "ttl": 0 }])).unwrap(), "ttl");
    assert_eq!(unknown_field::<Order>(&json!({ "type": "Clear", "ttl": 5 })).unwrap(), "ttl");
    let nested = json!({ "type": "Delete", "key": 1, "ttl": { "seconds": [5] } });
    assert_eq!(unknown_field::<Order>(&nested).unwrap(), "ttl");

    let fields = BTreeMap::from([("key".to_owned(), 1), ("ttl".to_owned(), 5)]);
    let in_key = encode(&BTreeMap::from([(fields, ())])).unwrap();
    assert_eq!(admit::<BTreeMap<Target, ()>>(&in_key), Err(EncodingError::UnknownField("ttl".into())));
    assert_eq!(
        decode_command::<BTreeMap<Target, ()>>(&in_key).err(),
        admit::<BTreeMap<Target, ()>>(&in_key).err()
    );
    let in_some = b"\x02\xdaSome\xa2\x63key\x01\x63ttl\x05";
    assert_eq!(admit::<Option<Target>>(in_some), Err(EncodingError::UnknownField("ttl".into())));
    assert_eq!(decode_command::<Option<Target>>(in_some).err(), admit::<Option<Target>>(in_some).err());
}

#[test]
fn field_of_another_variant_does_not_hide_an_unknown_one() {
    let put = json!({ "type": "Put", "key": 1, "ttl": 5, "owner": null });
    for (field, count) in [("ttl", 2), ("ttl", 1_000), ("owner", 2), ("owner", 1_000)] {
        for place in [0, count - 1] {
            let mut orders = vec![put.clone(); count];
            orders[place] = json!({ "type": "Delete", "key": 1, field: 5 });
            assert_eq!(unknown_field::<Order>(&batch(&orders)), Some(field.to_owned()));
        }
    }
}

#[test]
fn default_of_another_variant_does_not_hide_an_unknown_field() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Step {
        Put {
            #[serde(default)]
            dry_run: bool,
            #[serde(default)]
            timeout: std::time::Duration,
        },
        Delete {},
    }
    for (field, value) in [("dry_run", json!(true)), ("timeout", json!({ "secs": 1, "nanos": 0 }))] {
        let steps = json!([{ "type": "Put" }, { "type": "Delete", field: value }]);
        assert_eq!(rejected_field::<Vec<Step>>(&steps).unwrap(), field);
        assert!(
            decode_command::<Vec<Step>>(&encode(&steps).unwrap()).is_ok(),
            "d126a2c7 has logged such commands"
        );
        let steps = json!([{ "type": "Put" }, { "type": "Put", field: value }, { "type": "Delete" }]);
        assert_eq!(unknown_field::<Vec<Step>>(&steps), None);
    }
}

#[test]
fn reordered_defaulted_and_null_fields_pass() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    struct Named {}
    assert_eq!(unknown_field::<Named>(&json!({ "type": "Named" })), None);
    let put = json!({ "type": "Put", "key": 1, "ttl": null, "tags": [1, 2, 3, 4, 5], "newer": null });
    assert_eq!(unknown_field::<Order>(&batch(&[put, json!({ "type": "Put", "key": 2 })])), None);
    // The head of the key is longer than necessary, and the map has no length.
    assert_eq!(admit::<Value>(b"\x02\xbf\x78\x01k\x00\xff"), Ok(()));
}

/// A client in another language may send every optional field.
#[test]
fn any_number_of_records_with_explicit_nulls_passes() {
    #[derive(Serialize, Deserialize)]
    struct Point {
        x: f64,
        y: f64,
    }
    #[derive(Serialize, Deserialize)]
    struct Record {
        ends: (Point, Point),
        #[serde(skip_serializing_if = "Option::is_none")]
        label: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        color: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        width: Option<u8>,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Command {
        Draw { records: Vec<Record> },
    }
    let point = json!({ "x": 1, "y": 2.5 });
    let record = json!({ "ends": [point, point], "label": null, "color": null, "width": null });
    for count in (0..70).chain([1_000]) {
        let command = json!({ "type": "Draw", "records": vec![&record; count] });
        assert_eq!(unknown_field::<Command>(&command), None, "{count} records");
    }
}

#[test]
fn alias_and_explicit_empty_value_are_rejected_only_in_buffered_commands() {
    assert_eq!(rejected_field::<Order>(&json!({ "type": "Put", "name": 1 })).unwrap(), "name");
    assert_eq!(rejected_field::<Order>(&json!({ "type": "Put", "key": 1, "tags": [] })).unwrap(), "tags");

    #[derive(Serialize, Deserialize)]
    enum Plain {
        Put {
            #[serde(alias = "name")]
            key: u8,
            #[serde(default, skip_serializing_if = "Vec::is_empty")]
            tags: Vec<String>,
        },
    }
    assert_eq!(unknown_field::<Plain>(&json!({ "Put": { "name": 1, "tags": [], "newer": null } })), None);
}

/// Returns the logged `command` as the type encodes it, and how often it was decoded.
fn replay<T: Serialize + DeserializeOwned>(command: &Value) -> (Result<Value, EncodingError>, usize) {
    let bytes = encode(command).unwrap();
    DECODES.set(0);
    let decoded = decode_command::<Counted<T>>(&bytes);
    (decoded.map(|command| serde_json::to_value(command).unwrap()), DECODES.get())
}

#[test]
fn logged_command_may_use_an_alias_or_an_omitted_value() {
    let logged = |key| json!({ "type": "Put", "name": key, "tags": [] });
    let applied = |key| json!({ "type": "Put", "key": key, "owner": null });
    assert_eq!(replay::<Order>(&logged(1)), (Ok(applied(1)), 5));
    assert_eq!(replay::<Order>(&applied(1)), (Ok(applied(1)), 1), "nothing is missing, so nothing is probed");

    let tagged = json!({ "type": "Put", "key": 1, "tags": [7], "owner": null });
    let orders = |order: &dyn Fn(u8) -> Value| {
        batch(&(1..=255).map(order).chain([tagged.clone()]).collect::<Vec<_>>())
    };
    assert_eq!(replay::<Order>(&orders(&logged)), (Ok(orders(&applied)), 5), "each path is probed once");
}

#[test]
fn logged_map_of_records_is_probed_a_bounded_number_of_times() {
    let record = |key: u32| (key.to_string(), json!({ "type": "Put", "name": 1 }));
    let (decoded, decodes) = replay::<BTreeMap<String, Order>>(&(0..1_000).map(record).collect());
    assert_eq!((decoded.unwrap()["999"]["key"].as_u64(), decodes), (Some(1), 66));
}

#[test]
fn new_field_in_a_logged_command_halts_an_old_replica() {
    let unknown = |name: &str| Err(EncodingError::UnknownField(name.into()));
    let put = json!({ "type": "Put", "name": 1, "tags": [] });
    for value in
        [json!(5), json!(false), json!([]), (0..100).map(|key| (key.to_string(), json!(1))).collect()]
    {
        assert_eq!(replay::<Order>(&json!({ "type": "Put", "name": 1, "newer": value })).0, unknown("newer"));
        let delete = json!({ "type": "Delete", "key": 1, "newer": value });
        assert_eq!(replay::<Order>(&batch(&[put.clone(), delete])).0, unknown("newer"));
    }
    let delete = json!({ "type": "Delete", "key": 1, "tags": [1] });
    assert_eq!(replay::<Order>(&batch(&[put, delete])).0, unknown("tags"));
}

/// Reads two fields by hand, and tolerates any value in the second.
#[derive(Serialize, Deserialize)]
#[serde(try_from = "Value")]
struct Parsed {
    key: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    force: bool,
}

impl TryFrom<Value> for Parsed {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        let key = value["key"].as_u64().or(value["name"].as_u64()).ok_or("no key")?;
        Ok(Self { key, force: value["force"].as_bool().unwrap_or(false) })
    }
}

#[test]
fn type_that_is_parsed_from_json_halts_only_at_a_field_that_it_ignores() {
    for value in [json!(true), json!(false), json!(7), json!("x"), json!([]), json!({ "a": 1 })] {
        let command = json!({ "key": 1, "only_if_absent": value });
        assert_eq!(unknown_field::<Parsed>(&command).unwrap(), "only_if_absent");
        assert_eq!(unknown_field::<Vec<Parsed>>(&json!([{ "key": 2 }, command])).unwrap(), "only_if_absent");
    }
    assert_eq!(replay::<Parsed>(&json!({ "name": 1, "force": false })).0, Ok(json!({ "key": 1 })));
}

#[test]
fn logged_field_that_is_read_but_no_longer_written_is_applied() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Command {
        Put {
            #[serde(default, skip_serializing)]
            legacy: String,
        },
    }
    let bytes = encode(&json!({ "type": "Put", "legacy": "x" })).unwrap();
    let Command::Put { legacy } = decode_command(&bytes).unwrap();
    assert_eq!(legacy, "x");
}

/// Reads any value, and turns all but one into the same default.
pub(super) fn language<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(if Value::deserialize(deserializer)? == "de" { "de" } else { "en" }.to_owned())
}

#[test]
fn logged_field_that_accepts_any_value_is_applied() {
    #[derive(Serialize, Deserialize)]
    struct Greet {
        #[serde(alias = "lang", default = "english", deserialize_with = "language")]
        language: String,
    }
    #[derive(Serialize, Deserialize)]
    struct Traced {
        #[serde(alias = "data")]
        payload: Value,
        #[serde(default = "next_trace")]
        trace: usize,
    }
    fn english() -> String {
        "en".to_owned()
    }
    fn next_trace() -> usize {
        DECODES.get()
    }
    assert_eq!(replay::<Greet>(&json!({ "lang": "en" })).0, Ok(json!({ "language": "en" })));
    assert_eq!(replay::<Traced>(&json!({ "data": { "a": 1 } })).0.unwrap()["payload"], json!({ "a": 1 }));
    assert!(replay::<Traced>(&json!({ "payload": 1, "newer": 1 })).0.is_err());
}

#[test]
fn error_shows_no_key_around_the_unknown_one() {
    let command = json!({ "secret token": { "key": 1, "ttl": 5 } });
    assert_eq!(unknown_field::<BTreeMap<String, Target>>(&command).unwrap(), "ttl");
}

#[test]
fn duplicate_keys_in_a_buffered_command_are_rejected() {
    let map = [&b"\xb8\x40"[..], &b"\x60\x00".repeat(64)].concat();
    let nested = (0..5).fold(map, |item, _| [&b"\x82"[..], &item, &item].concat());
    let bytes = [&[FORMAT][..], &nested].concat();
    assert_eq!(admit::<Value>(&bytes), Err(EncodingError::UnknownField("".into())));
    assert!(decode_command::<Value>(&bytes).is_ok());
}

/// Turns every error into `None`, as `deserialize_with` functions often do.
#[derive(Serialize)]
#[serde(transparent)]
struct Lenient<T>(Option<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Lenient<T> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(Option::deserialize(deserializer).ok().flatten()))
    }
}

#[derive(Serialize, Deserialize)]
struct Tolerant<T> {
    n: Lenient<T>,
}

#[test]
fn swallowed_error_does_not_overflow_the_stack() {
    #[derive(Serialize, Deserialize)]
    struct Tree {
        n: Lenient<Vec<Self>>,
    }
    let levels = b"\xa1\x61n\x81".repeat(10_000);
    // After each swallowed error, the outer list goes on with the remaining levels.
    let bytes = [b"\x02\x9f\xa2\x61x\x00\x61n\x80", &levels[..], b"\xa1\x61n\x80\xff"].concat();
    assert_eq!(admit::<Vec<Tree>>(&bytes), Err(EncodingError::TooDeep));
    assert_eq!(decode_command::<Vec<Tree>>(&bytes).err(), Some(EncodingError::TooDeep));
}

#[test]
fn swallowed_depth_error_fails_the_decode() {
    for depth in 100..130 {
        // The innermost array is empty, so no input is left over after an error.
        let bytes = [b"\x02\xa1\x61n", &b"\x81".repeat(depth - 1)[..], b"\x80"].concat();
        assert_eq!(admit::<Tolerant<Value>>(&bytes), Err(EncodingError::TooDeep), "{depth} levels");
    }
    // Wrappers take no bytes, so only the type's own decoding can count them.
    #[derive(Serialize, Deserialize)]
    struct Link(Lenient<Box<Self>>);
    let chain = |links| [&[FORMAT][..], &b"\xdaSome".repeat(links), b"\xf6"].concat();
    assert_eq!(admit::<Link>(&chain(99)), Ok(()));
    assert_eq!(admit::<Link>(&chain(100)), Err(EncodingError::TooDeep));
}

#[test]
fn malformed_request_does_not_reach_the_type() {
    // Each item fails without being consumed, so this list would never end.
    for item in [&b"\x61\xff"[..], b"\xfc"] {
        let bytes = [b"\x02\x9f", item, b"\xff"].concat();
        assert!(matches!(admit::<Vec<Lenient<String>>>(&bytes), Err(EncodingError::TypeMismatch(_))));
        assert!(matches!(
            decode_command::<Vec<Lenient<String>>>(&bytes),
            Err(EncodingError::TypeMismatch(_))
        ));
    }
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
    assert!(matches!(decode_new_command::<Body>(&bytes), Err(EncodingError::RoundTripMismatch(_))));
    assert!(decode_forwarded_command::<Body>(&bytes).is_ok(), "the follower has made that comparison");
    assert!(decode_command::<Body>(&bytes).is_ok(), "a committed command is always applied");
}

thread_local! {
    static DECODES: Cell<usize> = const { Cell::new(0) };
}

/// Counts how often it is decoded.
#[derive(Serialize)]
struct Counted<T>(T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Counted<T> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        DECODES.set(DECODES.get() + 1);
        T::deserialize(deserializer).map(Self)
    }
}

/// Checks the cost of deciding on `bytes` against the cost of plain decoding.
fn check_cost<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
    let plain = allocation_counter::measure(|| drop(decode::<T>(bytes))).bytes_max;
    let decoders = [decode_command, decode_forwarded_command, decode_new_command::<Counted<T>>];
    // A replica probes an unknown field, and the first key inside it.
    let probes = if decode_forwarded_command::<T>(bytes).is_ok() { 0 } else { 2 };
    for (decode, decodes_max) in decoders.into_iter().zip([1 + probes, 1, 2]) {
        DECODES.set(0);
        let peak = allocation_counter::measure(|| drop(decode(bytes))).bytes_max;
        assert!(DECODES.get() <= decodes_max, "decoded {} times", DECODES.get());
        assert!(peak <= 3 * plain + 8 * bytes.len() as u64 + 8_192, "{peak} bytes for {}", bytes.len());
    }
}

#[test]
fn large_map_and_large_unknown_field_cost_little_more_than_decoding() {
    let map: HashMap<String, u32> = (0..5_000).map(|number| (number.to_string(), number)).collect();
    check_cost::<HashMap<String, u32>>(&encode(&map).unwrap());
    check_cost::<Value>(&encode(&map).unwrap());
    check_cost::<Target>(&encode(&json!({ "key": 1, "unknown": map })).unwrap());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn verdict_and_cost_do_not_depend_on_the_shape(
        widths in collection::vec(prop_oneof![1..6_usize, 30..70_usize], 1..7),
        is_unknown: bool,
    ) {
        let mut command = json!({ "type": "Put", "key": 1, "ttl": null, "other": is_unknown.then_some(2) });
        let mut leaves = 1;
        for width in widths {
            leaves *= width;
            if leaves < 2_000 {
                command = batch(&vec![command; width]);
            }
        }
        prop_assert_eq!(unknown_field::<Order>(&command).is_some(), is_unknown);
        check_cost::<Order>(&encode(&command).unwrap());
    }
}
