//! Tests which states load into a changed type.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use serde::Deserialize;
use serde_json::{Value, json};

use super::*;
use crate::encode;

/// Returns the field that `T` would lose from `state`. Listing that field as removed must let the state load.
fn lost<T: Serialize + DeserializeOwned + 'static>(
    state: &(impl Serialize + DeserializeOwned),
) -> Option<String> {
    let bytes = encode(state).unwrap();
    let error = read_state::<T>(&mut &bytes[..], &[]).err()?;
    let Ok(EncodingError::LostField(name)) = error.downcast() else { panic!("another error") };
    assert!(read_state::<T>(&mut &bytes[..], &[&name]).is_ok(), "{name}");
    Some(name.to_string())
}

#[derive(Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
struct Account {
    #[serde(alias = "title")]
    name: String,
    cents: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct Flattened {
    #[serde(default)]
    total: u64,
    #[serde(flatten)]
    account: Account,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Open(Account),
    Closed {
        #[serde(default)]
        balance: u64,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Open(Account),
}

#[derive(Serialize, Deserialize)]
enum Plain {
    Empty,
    Count(u8),
    Open(Account),
}

/// Returns what each way of embedding an [`Account`] loses from `account`, which must be the same.
fn lost_from(account: &Value) -> Option<String> {
    let with = |key: &str, value: Value| {
        let mut account = account.clone();
        account[key] = value;
        account
    };
    let tagged = with("type", json!("Open"));
    let keyed: HashMap<_, _> = (0..20).map(|key| (key, tagged.clone())).collect();
    let found = [
        lost::<Account>(account),
        lost::<Option<Box<Account>>>(account),
        lost::<Flattened>(&with("total", json!(450))),
        lost::<Tagged>(&tagged),
        lost::<HashMap<u8, Tagged>>(&keyed),
        lost::<Vec<Untagged>>(&json!([{}, account, {}])),
        lost::<Vec<Plain>>(&json!(["Empty", { "Count": 1 }, { "Open": account }, { "Open": {} }])),
        lost::<(u8, Account, Value)>(&json!([1, account, { "b": 450 }])),
    ];
    assert!(found.iter().all(|it| *it == found[0]), "{found:?}");
    found[0].clone()
}

#[test]
fn field_with_data_is_named_however_it_is_embedded() {
    let long_text = json!("x".repeat(200_000));
    for data in [json!(450), json!(true), json!(-0.5), json!([0, 1]), json!({ "a": { "b": [2] } }), long_text]
    {
        assert_eq!(lost_from(&json!({ "name": "ann", "balance": data })).unwrap(), "balance");
    }
    let long = "a_field_with_a_name_that_is_long";
    assert_eq!(lost_from(&json!({ long: 1 })).unwrap(), long);
}

#[test]
fn empty_and_aliased_fields_are_not_lost() {
    let zero = serde_json::to_value(Duration::ZERO).unwrap();
    for empty in [json!(null), json!(0), json!(0.0), json!(false), json!(""), json!([[], 0]), zero] {
        assert_eq!(lost_from(&json!({ "title": "ann", "cents": 450, "balance": empty })), None);
    }
}

#[test]
fn equal_key_or_data_elsewhere_does_not_hide_a_loss() {
    assert_eq!(lost_from(&json!({ "cents": 450, "balance": 450 })).unwrap(), "balance");
    assert_eq!(lost::<(BTreeMap<String, u8>, Account)>(&json!([{ "key": 1 }, { "key": 1 }])).unwrap(), "key");
    for closed in [json!({ "type": "Closed" }), json!({ "type": "Closed", "balance": 450 })] {
        assert_eq!(
            lost::<Vec<Tagged>>(&json!([closed, { "type": "Open", "balance": 450 }])).unwrap(),
            "balance"
        );
    }
}

#[test]
fn field_of_a_map_key_is_named() {
    let key = |field: &str| BTreeMap::from([(field.to_owned(), "ann".to_owned())]);
    assert_eq!(lost::<BTreeMap<Account, Vec<u8>>>(&BTreeMap::from([(key("name"), [1])])), None);
    assert_eq!(lost::<BTreeMap<Account, Vec<u8>>>(&BTreeMap::from([(key("owner"), [1])])).unwrap(), "owner");
}

#[test]
fn field_that_the_type_writes_but_ignores_is_not_lost() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    struct Named {
        #[serde(skip_deserializing)]
        cached: u8,
    }
    assert_eq!(lost::<Vec<Named>>(&json!([{ "type": "Named", "cached": 1 }])), None);
    // Next to a map without that key, the counts are those of a field that one element has lost.
    assert_eq!(
        lost::<(Named, Account)>(&json!([{ "type": "Named", "cached": 1 }, { "owner": 0 }])).unwrap(),
        "cached"
    );
    let named = json!({ "type": "Named", "cached": 0 });
    assert_eq!(lost::<(Named, Account)>(&json!([named, { "owner": 2 }])).unwrap(), "owner");
}

#[test]
fn plain_state_is_loaded_without_a_copy_of_its_bytes() {
    let state: Vec<_> =
        (0..20_000).map(|cents| Account { name: "x".repeat(100), cents: Some(cents) }).collect();
    let bytes = encode(&state).unwrap();
    let plain = allocation_counter::measure(|| drop(read::<Vec<Account>>(&mut &bytes[..], None))).bytes_max;
    let checked =
        allocation_counter::measure(|| drop(read_state::<Vec<Account>>(&mut &bytes[..], &[]))).bytes_max;
    assert!(checked <= plain + 1_000, "{checked} bytes instead of {plain}");
}
