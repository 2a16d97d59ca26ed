//! The types of the corpus.

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use chrono::{DateTime, FixedOffset, NaiveDate, TimeDelta, Utc};
use rust_decimal::Decimal;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use serde_with::{
    As, Bytes, DefaultOnError, DisplayFromStr, DurationSecondsWithFrac, Map, NoneAsEmptyString, OneOrMany,
    Same, Seq, StringWithSeparator, formats::CommaSeparator,
};
use uuid::Uuid;

/// Derives [`Data`](crate::Data) for each item.
macro_rules! data {
    ($($item:item)*) => {
        $(#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)] $item)*
    };
}

/// Where a row puts its value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Place {
    Plain,
    Tag,
    Flatten,
    List,
    Map,
}

impl Place {
    pub(crate) const ALL: [Self; 5] = [Self::Plain, Self::Tag, Self::Flatten, Self::List, Self::Map];

    pub(crate) fn put<T: Clone>(self, value: &T) -> Placed<T> {
        let value = value.clone();
        match self {
            Self::Plain => Placed::Plain(value),
            Self::Tag => Placed::Tag(Tagged::Item(value)),
            Self::Flatten => Placed::Flatten(Flattened { outer: 1, inner: value }),
            Self::List => Placed::List(vec![value; 3]),
            Self::Map => Placed::Map((0..300).map(|key| (format!("key{key}"), value.clone())).collect()),
        }
    }
}

// Containers.
data! {
    pub(crate) enum Placed<T> {
        Plain(T),
        Tag(Tagged<T>),
        Flatten(Flattened<T>),
        List(Vec<T>),
        Map(BTreeMap<String, T>),
    }

    #[serde(tag = "type")]
    pub(crate) enum Tagged<T> { Item(T) }

    pub(crate) struct Flattened<T> { pub outer: u32, #[serde(flatten)] pub inner: T }

    pub(crate) struct Parent<T> { pub child: T }
}

// Values that are tried in one place only. They share an enum, so that the codec is instantiated once.
data! {
    pub(crate) enum Sample {
        #[serde(rename = "renamed")]
        Rename { #[serde(rename = "n")] name: String },
        #[serde(rename_all = "camelCase")]
        RenameAll { user_name: String },
        #[serde(rename_all(serialize = "camelCase"))]
        RenameAllOneWay { user_name: String },
        Alias { #[serde(alias = "login", default)] name: String },
        Default { #[serde(default = "three")] retries: u32 },
        Skip { id: u32, #[serde(skip)] cache: String },
        SkipSerializing { id: u32, #[serde(skip_serializing, default)] secret: String },
        SkipSerializingRequired { #[serde(skip_serializing)] secret: String },
        IgnoredNumbers { #[serde(skip_deserializing)] count: u32, #[serde(skip_deserializing)] ratio: f64 },
        IgnoredDecimal { #[serde(skip_deserializing)] total: Decimal },
        IgnoredCounter { #[serde(skip_deserializing, default = "counter")] serial: u32 },
        SkipIf { #[serde(default, skip_serializing_if = "Vec::is_empty")] tags: Vec<u32> },
        SkipIfRequired { #[serde(skip_serializing_if = "Vec::is_empty")] tags: Vec<u32> },
        SkipIfOtherDefault { #[serde(default = "three", skip_serializing_if = "is_zero")] retries: u32 },
        TrimAndSkipIf {
            #[serde(default, deserialize_with = "trim", skip_serializing_if = "String::is_empty")]
            name: String,
        },
        Options(Option<Option<u32>>),
        Open(Flattened<BTreeMap<String, Value>>),
        Wide(Tagged<Parent<u128>>),
        Adjacent(Adjacent),
        Untagged(Untagged),
        Transparent(Transparent),
        Fallback(Fallback),
        Strict(Strict),
        Even(Even),
        Json(Value),
        Lowercase(#[serde(deserialize_with = "lowercase")] String),
        Escape(#[serde(deserialize_with = "escape")] String),
        ClampFloat(#[serde(deserialize_with = "clamp_float")] f64),
        ClampInteger(#[serde(deserialize_with = "clamp_integer")] u32),
        RoundFloat(#[serde(deserialize_with = "round_float")] f64),
        Zoned(DateTime<FixedOffset>),
        Date(NaiveDate),
        Delta(TimeDelta),
        Seconds(#[serde(with = "chrono::serde::ts_seconds")] DateTime<Utc>),
        CompactUuid(#[serde(with = "uuid::serde::compact")] Uuid),
        UuidKeys(BTreeMap<Uuid, u32>),
        Decimal(Decimal),
        FloatDecimal(#[serde(with = "rust_decimal::serde::float")] Decimal),
        Display(#[serde(with = "As::<DisplayFromStr>")] u128),
        Fraction(#[serde(with = "As::<DurationSecondsWithFrac<f64>>")] Duration),
        Lenient(#[serde(with = "As::<DefaultOnError>")] u32),
        EmptyIsNone(#[serde(with = "As::<NoneAsEmptyString>")] Option<String>),
        OneOrMany(#[serde(with = "As::<OneOrMany<Same>>")] Vec<String>),
        Separated(#[serde(with = "As::<StringWithSeparator<CommaSeparator, String>>")] Vec<String>),
        Bytes(#[serde(with = "As::<Bytes>")] Vec<u8>),
        PairsAsMap(#[serde(with = "As::<Map<Same, Same>>")] Vec<(String, u32)>),
        MapAsPairs(#[serde(with = "As::<Seq<(Same, Same)>>")] BTreeMap<String, u32>),
    }

    #[serde(tag = "type", content = "content", rename_all = "snake_case")]
    pub(crate) enum Adjacent { Unit, Pair(u32, String) }

    #[serde(untagged)]
    pub(crate) enum Untagged { Number(u32), Short { id: u32 }, Long { id: u32, note: String } }

    #[serde(transparent)]
    pub(crate) struct Transparent { pub name: String }

    #[serde(tag = "type")]
    pub(crate) enum Fallback { Known, #[serde(other)] Other }

    #[serde(deny_unknown_fields)]
    pub(crate) struct Strict { pub id: u32 }

    #[serde(try_from = "u32", into = "u32")]
    pub(crate) struct Even(pub u32);
}

// Values that are tried in every place.
data! {
    pub(crate) struct Trimmed { #[serde(deserialize_with = "trim")] pub name: String }

    pub(crate) struct Rounded { #[serde(deserialize_with = "round_decimal")] pub price: Decimal }

    pub(crate) struct Ignored { pub id: u32, #[serde(skip_deserializing)] pub note: String }

    pub(crate) struct Labeled {
        #[serde(deserialize_with = "trim")]
        pub name: String,
        #[serde(skip_deserializing, default = "unknown")]
        pub note: String,
    }

    pub(crate) struct Stamped { pub id: u32, #[serde(skip_deserializing, default = "clock")] pub at: DateTime<Utc> }

    #[serde(rename_all(serialize = "camelCase"))]
    pub(crate) struct OneWay { #[serde(default)] pub user_name: String }

    pub(crate) struct Order {
        pub id: Uuid,
        pub at: DateTime<Utc>,
        pub price: Decimal,
        #[serde(with = "As::<DisplayFromStr>")]
        pub host: Ipv4Addr,
    }

    #[serde(try_from = "Value", into = "Value")]
    pub(crate) struct ViaValue { pub id: u32 }
}

// Versions of a type, for upgrades.
data! {
    pub(crate) struct Base { pub id: u32 }

    /// A version with more fields than [`Base`]. A row sets one of them, which is encoded without its `Option`.
    #[derive(Default)]
    pub(crate) struct Extended {
        pub id: u32,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub note: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub extra: Option<Extra>,
    }

    /// Each variant is encoded like its content.
    #[serde(untagged)]
    pub(crate) enum Extra {
        Number(u32),
        Flag(bool),
        List(Vec<u32>),
        Tuple((u32, bool)),
        Duration(Duration),
        Map(BTreeMap<String, u32>),
        Level(Level),
        Uuid(Uuid),
        Time(DateTime<Utc>),
        Decimal(Decimal),
    }

    #[derive(Default)]
    pub(crate) enum Level { #[default] Low }

    pub(crate) struct WithBytes { pub id: u32, pub bytes: Vec<u8> }

    pub(crate) struct Optional { pub id: u32, pub note: Option<String> }

    pub(crate) struct Sparse {
        pub id: u32,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        pub note: String,
    }

    pub(crate) struct Aliased { pub id: u32, #[serde(alias = "note", default)] pub comment: String }

    pub(crate) struct Dollars { pub dollars: u32 }

    #[serde(from = "StoredAmount")]
    pub(crate) struct Cents { pub cents: u32 }

    #[serde(untagged)]
    enum StoredAmount { New { cents: u32 }, Old { dollars: u32 } }
}

impl From<StoredAmount> for Cents {
    fn from(stored: StoredAmount) -> Self {
        match stored {
            StoredAmount::New { cents } => Self { cents },
            StoredAmount::Old { dollars } => Self { cents: dollars * 100 },
        }
    }
}

impl TryFrom<u32> for Even {
    type Error = &'static str;

    fn try_from(number: u32) -> Result<Self, Self::Error> {
        if number.is_multiple_of(2) { Ok(Self(number)) } else { Err("the number is odd") }
    }
}

impl From<Even> for u32 {
    fn from(even: Even) -> Self {
        even.0
    }
}

impl TryFrom<Value> for ViaValue {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        let id = value["id"].as_u64().and_then(|id| id.try_into().ok());
        Ok(Self { id: id.ok_or("the ID is missing")? })
    }
}

impl From<ViaValue> for Value {
    fn from(value: ViaValue) -> Self {
        json!({ "id": value.id })
    }
}

fn three() -> u32 {
    3
}

fn unknown() -> String {
    "unknown".into()
}

/// Returns a new number on each call, and never 0.
fn counter() -> u32 {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Returns a later time on each call, and never the Unix epoch.
fn clock() -> DateTime<Utc> {
    DateTime::from_timestamp(counter().into(), 0).unwrap()
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

fn trim<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(String::deserialize(deserializer)?.trim().into())
}

fn lowercase<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(String::deserialize(deserializer)?.to_lowercase())
}

/// Changes its own output again, so there is no normal form that round-trips.
fn escape<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(String::deserialize(deserializer)?.replace('&', "&amp;"))
}

fn clamp_float<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    Ok(f64::deserialize(deserializer)?.clamp(0.0, 1.0))
}

fn clamp_integer<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    Ok(u32::deserialize(deserializer)?.min(100))
}

fn round_float<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    Ok(f64::deserialize(deserializer)?.round())
}

fn round_decimal<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Decimal, D::Error> {
    Ok(<Decimal as Deserialize>::deserialize(deserializer)?.round_dp(2))
}
