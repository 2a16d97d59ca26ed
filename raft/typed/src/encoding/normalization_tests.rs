//! Tests types that change the content of a float or a string when they are decoded.

use std::{
    cell::Cell,
    collections::{BTreeMap, HashSet},
    io, panic,
    time::Duration,
};

use proptest::prelude::*;
use serde::Deserialize;
use serde_json::Value;

use super::*;

/// Is rounded on the way to a float, and again on the way back.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "f64", into = "f64")]
struct Seconds(Duration);

impl From<f64> for Seconds {
    #[expect(clippy::cast_possible_truncation, reason = "the rounding is what is tested")]
    fn from(seconds: f64) -> Self {
        Self(Duration::new(seconds as u64, (seconds.fract() * 1e9) as u32))
    }
}

impl From<Seconds> for f64 {
    fn from(seconds: Seconds) -> Self {
        seconds.0.as_secs_f64()
    }
}

/// Drops the sign of zero, as a decimal type does.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "String")]
struct Amount(String);

impl From<String> for Amount {
    fn from(text: String) -> Self {
        Self(text.replace("-0.00", "0.00"))
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
struct Tags(HashSet<String>);

impl From<String> for Tags {
    fn from(text: String) -> Self {
        Self(text.split(',').map(str::to_owned).collect())
    }
}

impl From<Tags> for String {
    fn from(tags: Tags) -> Self {
        Vec::from_iter(tags.0).join(",")
    }
}

fn is_sent<T: Serialize + DeserializeOwned>(value: &T) -> bool {
    encode_query(value).is_ok() && encode_answer::<T>(value, usize::MAX).is_ok()
}

proptest! {
    #[test]
    fn rounded_float_is_sent_and_an_accepted_command_can_be_snapshotted(nanos in 0..100_000_000_000_u64) {
        let value = Seconds(Duration::from_nanos(nanos));
        prop_assert!(is_sent(&value));
        if let Ok(bytes) = encode_new_command(&value) {
            let state = vec![decode_new_command::<Seconds>(&bytes).unwrap()];
            prop_assert!(write_verified(&state, &mut io::sink()).is_ok());
        }
    }
}

#[test]
fn normalized_string_is_sent_but_is_no_state() {
    let zero = Amount("-0.00".to_owned());
    assert!(is_sent(&zero) && encode(&zero).is_err());
    assert_eq!(decode_new_command::<Amount>(&encode_new_command(&zero).unwrap()).unwrap().0, "0.00");

    let tags = Tags((0..30).map(|tag| tag.to_string()).collect());
    assert!(is_sent(&tags));
    assert!(encode_new_command(&tags).is_err(), "no snapshot could store it");
}

#[test]
fn other_differences_are_rejected() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Number {
        Short(f32),
        Long(f64),
    }
    #[derive(Serialize, Deserialize)]
    struct Named {
        #[serde(default = "unnamed", skip_serializing_if = "String::is_empty")]
        name: String,
    }
    fn unnamed() -> String {
        "unnamed".to_owned()
    }
    assert!(is_sent(&[Number::Short(0.5)]) && !is_sent(&[Number::Long(0.5)]));
    assert!(!is_sent(&Named { name: String::new() }));
}

#[derive(Clone, Serialize, Deserialize)]
struct User {
    #[serde(skip_deserializing)]
    id: String,
    name: String,
}

fn user(id: &str) -> User {
    User { id: id.to_owned(), name: "ann".to_owned() }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Step {
    Create(User),
    Delete { id: String },
    Pay { id: Amount },
    Prices { prices: BTreeMap<String, Amount> },
}

/// Returns the error for `value`, which must be the same for a command, a query and an answer.
fn refusal<T: Serialize + DeserializeOwned>(value: &T) -> Option<EncodingError> {
    let error = encode_new_command(value).err();
    assert_eq!(encode_query(value).err(), error);
    assert_eq!(encode_answer::<T>(value, usize::MAX).err(), error);
    error
}

fn ignores(field: &str) -> Option<EncodingError> {
    Some(EncodingError::RoundTripMismatch(format!("decoding ignores `{field}`").into()))
}

#[test]
fn value_that_decoding_ignores_is_refused() {
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default, rename_all(serialize = "camelCase"))]
    struct Quote {
        unit_price: f64,
    }
    assert_eq!(refusal(&user("u1")), ignores("id"));
    assert_eq!(refusal(&[user(""), user(&"u".repeat(5_000))]), ignores("id"));
    assert_eq!(refusal(&Step::Create(user("u1"))), ignores("id"));
    assert_eq!(refusal(&Quote { unit_price: 0.5 }), ignores("unitPrice"));
    assert_eq!(refusal(&(user(""), Quote::default())), None);
}

#[test]
fn value_that_is_normalized_to_a_fallback_is_sent() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Command {
        Greet {
            #[serde(default, deserialize_with = "request_tests::language")]
            language: String,
        },
    }
    assert_eq!(refusal(&Command::Greet { language: "xx".to_owned() }), None);
}

#[test]
fn normalized_values_do_not_hide_an_ignored_one() {
    let zero = || Amount("-0.00".to_owned());
    let prices = Step::Prices { prices: (0..1_000).map(|key| (key.to_string(), zero())).collect() };
    for other in [prices, Step::Pay { id: zero() }, Step::Delete { id: String::new() }] {
        assert_eq!(refusal(&other), None);
        assert_eq!(refusal(&[other.clone(), Step::Create(user("u1"))]), ignores("id"));
        assert_eq!(refusal(&[Step::Create(user("u1")), other]), ignores("id"));
    }
}

#[test]
fn entries_of_a_map_share_their_probes() {
    let cost = |amount: &str| {
        let prices = (0..2_000).map(|key| (key.to_string(), Amount(amount.to_owned()))).collect();
        let answer = Step::Prices { prices };
        allocation_counter::measure(|| assert!(is_sent(&answer))).count_total
    };
    assert!(cost("-0.00") < 4 * cost("0.00"));
}

thread_local! {
    static PANICS: Cell<u32> = const { Cell::new(0) };
}

/// Is rounded, and expects nothing but the numbers that it writes.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "Value")]
struct Strict(f64);

impl From<Value> for Strict {
    fn from(value: Value) -> Self {
        let Some(number) = value.as_f64() else {
            PANICS.set(PANICS.get() + 1);
            panic::resume_unwind(Box::new("not a number"));
        };
        Self(number.round())
    }
}

#[test]
fn decoder_of_a_field_gets_no_invented_value() {
    #[derive(Serialize, Deserialize)]
    struct Payment {
        amount: Strict,
    }
    assert_eq!(refusal(&Payment { amount: Strict(0.4) }), None);
    assert_eq!(PANICS.get(), 0);
}

#[test]
fn decoder_that_panics_on_a_probe_reads_its_value() {
    assert_eq!(refusal(&BTreeMap::from([("ann".to_owned(), Strict(0.4))])), None);
    assert!(PANICS.get() > 0);
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Report<T> {
    Rows { rows: T },
}

#[derive(Clone, Serialize, Deserialize)]
struct Three<T> {
    a: T,
    b: T,
    c: T,
}

/// Has enough sites to be probed in a shortened copy.
type Row = Three<Three<Three<Amount>>>;

fn row(amount: &str) -> Row {
    fn three<T: Clone>(value: T) -> Three<T> {
        Three { a: value.clone(), b: value.clone(), c: value }
    }
    three(three(three(Amount(amount.to_owned()))))
}

#[test]
fn probes_of_many_fields_do_not_decode_every_row() {
    fn check<T: Serialize + DeserializeOwned>(arrange: fn(Row) -> T) {
        let cost = |amount: &str| {
            let answer = Report::Rows { rows: arrange(row(amount)) };
            allocation_counter::measure(|| assert!(is_sent(&answer))).count_total
        };
        assert!(cost("-0.00") < 2 * cost("0.00"), "{} and {}", cost("-0.00"), cost("0.00"));
    }
    check(|row| vec![row; 400]);
    check(|row| vec![vec![(7, row); 20]; 20]);
    check(|row| BTreeMap::from_iter((0..400).map(|key| (key.to_string(), row.clone()))));
}

#[test]
fn decoder_never_sees_a_part_of_a_small_collection() {
    thread_local! {
        static FEWEST: Cell<usize> = const { Cell::new(usize::MAX) };
    }
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(from = "Vec<u32>")]
    struct Months(Vec<u32>);
    impl From<Vec<u32>> for Months {
        fn from(months: Vec<u32>) -> Self {
            FEWEST.set(FEWEST.get().min(months.len()));
            Self(months)
        }
    }
    for count in [3, 400] {
        assert!(is_sent(&Report::Rows { rows: vec![(row("-0.00"), Months(vec![7; 12])); count] }));
        assert_eq!(FEWEST.get(), 12, "with {count} rows");
    }
}

#[test]
fn ignored_value_is_found_anywhere_in_a_long_list() {
    /// Cannot be decoded with fewer elements.
    #[derive(Serialize, Deserialize)]
    #[serde(try_from = "Vec<Step>")]
    struct Thousand(Vec<Step>);
    impl TryFrom<Vec<Step>> for Thousand {
        type Error = usize;

        fn try_from(steps: Vec<Step>) -> Result<Self, usize> {
            if steps.len() == 1_000 { Ok(Self(steps)) } else { Err(steps.len()) }
        }
    }
    let payments = vec![Step::Pay { id: Amount("-0.00".to_owned()) }; 1_000];
    assert_eq!(refusal(&(row("-0.00"), Thousand(payments.clone()))), None);
    for position in [0, 500, 999] {
        let mut steps = payments.clone();
        steps[position] = Step::Create(user("u1"));
        assert_eq!(refusal(&(row("-0.00"), Report::Rows { rows: steps.clone() })), ignores("id"));
        assert_eq!(
            refusal(&(row("-0.00"), BTreeMap::from_iter((0_u16..).zip(steps.clone())))),
            ignores("id")
        );
        assert_eq!(refusal(&(row("-0.00"), Thousand(steps))), ignores("id"));
    }
}

#[test]
fn ignored_value_is_found_if_a_shorter_list_matches_another_variant() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Series {
        Dense {
            values: Vec<u32>,
            unit: String,
        },
        Sparse {
            values: Vec<Option<u32>>,
            #[serde(skip_deserializing)]
            unit: String,
        },
    }
    let values = || (0..2_000).map(Some).chain([None]).collect();
    let sparse = || Series::Sparse { values: values(), unit: "kg".to_owned() };
    assert_eq!(refusal(&sparse()), ignores("unit"));
    assert_eq!(refusal(&(row("-0.00"), sparse())), ignores("unit"));
}

#[test]
fn state_error_shows_no_key_and_blames_no_shared_clone() {
    let tags = Tags((0..30).map(|tag| tag.to_string()).collect());
    let state = BTreeMap::from([("secret token".to_owned(), Amount("-0.00".to_owned()))]);
    for written in [write_verified(&state, &mut io::sink()), write_verified(&tags, &mut io::sink())] {
        let Err(WriteError::Io(error)) = written else { panic!() };
        let message = error.to_string();
        assert!(message.contains("decodes to a different value") && !message.contains("secret"), "{error}");
    }
}
