//! Tests which states load into a changed type.

use std::{
    collections::{BTreeMap, HashMap},
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use serde::Deserialize;
use serde_json::{Value, json};

use super::*;
use crate::encode;

/// Returns the field that `T` would lose from `state`, without a leading dot. Following the error's advice must let the
/// state load.
fn lost<T: Serialize + DeserializeOwned + 'static>(
    state: &(impl Serialize + DeserializeOwned),
) -> Option<String> {
    let bytes = encode(state).unwrap();
    let error = read_state::<T>(&mut &bytes[..], &[]).err()?;
    let Ok(EncodingError::LostField(name)) = error.downcast() else { panic!("another error") };
    assert!(
        read_state::<T>(&mut &bytes[..], Box::leak(Box::new([&*name.to_string().leak()]))).is_ok(),
        "{name}"
    );
    Some(name.trim_start_matches('.').to_owned())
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
    for empty in [json!(null), json!(0), json!(0.0), json!(false), json!(""), json!([]), json!({})] {
        assert_eq!(lost_from(&json!({ "title": "ann", "cents": 450, "balance": empty })), None);
        assert_eq!(lost_from(&json!({ "balance": empty })), None);
    }
}

#[test]
fn collection_of_empty_values_is_data() {
    let zero = serde_json::to_value(Duration::ZERO).unwrap();
    let accounts = json!({ "ann": { "balance": 0 }, "bob": { "balance": 0 } });
    for data in [json!([0]), json!([null]), json!([[]]), json!([{}]), json!({ "ann": null }), accounts, zero]
    {
        assert_eq!(lost_from(&json!({ "name": "ann", "balance": data })).unwrap(), "balance");
        assert_eq!(lost_from(&json!({ "balance": data })).unwrap(), "balance");
    }
    fn field<T>(value: T) -> BTreeMap<String, T> {
        BTreeMap::from([("jobs".to_owned(), value)])
    }
    assert_eq!(lost::<Account>(&field(vec![0_u8; 15])).unwrap(), "jobs");
    assert_eq!(lost::<Untagged>(&field(BTreeMap::from([(7, 0)]))).unwrap(), "jobs");
    assert_eq!(lost::<Account>(&field(Vec::<u8>::new())), None);
}

#[test]
fn aliased_collection_of_empty_values_is_not_lost() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Renamed<T> {
        V1 {
            #[serde(alias = "old")]
            new: T,
        },
    }
    #[derive(Serialize, Deserialize)]
    struct Grown {
        balance: u64,
        #[serde(default)]
        a_new_field: Duration,
    }
    let state = |old| json!({ "type": "V1", "old": old });
    let account = json!({ "balance": 0 });
    assert_eq!(lost::<Renamed<Vec<u8>>>(&state(json!([0, 0]))), None);
    assert_eq!(lost::<Renamed<Vec<Grown>>>(&state(json!([account, account]))), None);
    assert_eq!(
        lost::<Renamed<HashMap<String, Grown>>>(&state(json!({ "ann": account, "bob": account }))),
        None
    );
}

#[test]
fn name_with_a_dot_matches_only_at_the_top_level() {
    #[derive(Serialize, Deserialize)]
    struct Shop {
        users: Vec<Account>,
    }
    let load = |state: &Value, removed| {
        let error = read_state::<Shop>(&mut &encode(state).unwrap()[..], removed).err()?;
        Some(error.to_string())
    };
    let own = json!({ "note": "a", "users": [{}] });
    let both = json!({ "note": "a", "users": [{ "note": "b" }] });
    let error = load(&own, &[]).unwrap();
    assert!(error.contains("the field `note`") && error.contains(r#"add ".note" to"#), "{error}");
    assert_eq!(load(&own, &[".note"]), None);
    assert!(load(&both, &[".note"]).unwrap().contains(r#"add "note" to"#));
    assert_eq!(load(&both, &["note"]), None);
}

#[test]
fn migration_inside_a_tag_loads_once_its_old_field_is_listed() {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Stored {
        New { cents: u64 },
        Old { dollars: u64 },
    }
    #[derive(Serialize, Deserialize)]
    #[serde(from = "Stored")]
    struct Price {
        cents: u64,
    }
    impl From<Stored> for Price {
        fn from(stored: Stored) -> Self {
            match stored {
                Stored::New { cents } => Self { cents },
                Stored::Old { dollars } => Self { cents: 100 * dollars },
            }
        }
    }
    let bytes = encode(&json!({ "tea": { "dollars": 4 } })).unwrap();
    let load = |removed| read_state::<BTreeMap<String, Price>>(&mut &bytes[..], removed);
    let error = load(&[]).map(drop).unwrap_err().to_string();
    assert!(error.contains(r#"`#[serde(from)]` converts it, add "dollars" to"#), "{error}");
    assert_eq!(load(&["dollars"]).unwrap()["tea"].cents, 400);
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

#[test]
fn tagged_records_are_decoded_once_even_if_they_gain_a_field() {
    static DECODES: AtomicUsize = AtomicUsize::new(0);
    fn count<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
        DECODES.fetch_add(1, Ordering::Relaxed);
        String::deserialize(deserializer)
    }
    #[derive(Default, Serialize, Deserialize)]
    enum Mode {
        #[default]
        Normal,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Record {
        User {
            #[serde(deserialize_with = "count")]
            name: String,
            #[serde(default)]
            mode: Mode,
        },
    }
    #[derive(Serialize, Deserialize)]
    struct State {
        accounts: BTreeMap<String, Account>,
        records: HashMap<String, Record>,
    }
    for record in
        [json!({ "type": "User", "name": "ann", "mode": "Normal" }), json!({ "type": "User", "name": "ann" })]
    {
        let records: Value = (0..1_000).map(|key| (key.to_string(), record.clone())).collect();
        DECODES.store(0, Ordering::Relaxed);
        assert_eq!(
            lost::<State>(&json!({ "accounts": { "1": { "name": "bob" } }, "records": records })),
            None
        );
        assert_eq!(DECODES.load(Ordering::Relaxed), 1_000);
    }
}
