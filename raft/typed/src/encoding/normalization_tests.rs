//! Tests types that change the content of a float or a string when they are decoded.

use std::{
    collections::{BTreeMap, HashSet},
    io,
    time::Duration,
};

use proptest::prelude::*;
use serde::Deserialize;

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

#[test]
fn state_error_names_the_path_and_no_shared_clone() {
    #[derive(Serialize, Deserialize)]
    struct Item {
        count: u8,
        tags: Tags,
    }
    let tags = Tags((0..30).map(|tag| tag.to_string()).collect());
    let state = BTreeMap::from([("items".to_owned(), [Item { count: 1, tags }])]);
    let Err(WriteError::Io(error)) = write_verified(&state, &mut io::sink()) else { panic!() };
    assert!(error.to_string().contains("`items.tags` decodes to a different value"), "{error}");
}
