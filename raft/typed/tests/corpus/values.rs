//! Each value is tried as a command, a query, an answer and a state.

use std::{collections::BTreeMap, net::Ipv4Addr, time::Duration};

use chrono::{DateTime, TimeDelta};
use quorate_node::BoxError;
use quorate_typed::{
    decode, decode_command, decode_new_command, encode_new_command,
    internals::{decode_query, encode_answer, encode_query},
};
use rust_decimal::Decimal;
use serde_json::json;
use uuid::Uuid;

use crate::{
    Data, NOTHING,
    Outcome::{self, Intact, Normalized, Refused, SilentlyChanged, Unreadable},
    Report, restore, snapshot,
    types::{
        Adjacent, Even, Fallback, Flattened, Ignored, Labeled, OneWay, Order, Parent, Place, Rounded,
        Sample as S, Stamped, Strict, Tagged, Transparent, Trimmed, Untagged, ViaValue,
    },
};

/// The expected outcomes as a command, a query, an answer and a state.
type Outcomes = [Outcome; 4];

const INTACT: Outcomes = [Intact; 4];
const REFUSED: Outcomes = [Refused; 4];
/// The type normalizes a float or a string that it reads. Only a state must round-trip exactly.
const NORMALIZED: Outcomes = [Normalized, Normalized, Normalized, Refused];
/// `Serialize` does not expose the difference, so no check can detect it.
const UNDETECTED: Outcomes = [Normalized; 4];

/// A name, a value, its outcomes, and its normal form if it has one.
type Row<T> = (&'static str, T, Outcomes, Option<T>);

pub(crate) fn check(report: &mut Report) {
    let tables = [names_and_defaults(), skips(), representations(), normalizers(), libraries(), adapters()];
    for (name, value, expected, normal) in tables.into_iter().flatten() {
        check_value(report, name, &value, expected, normal.as_ref());
    }
    check_read_fields(report);
    check_ignored_fields(report);
}

#[rustfmt::skip]
fn names_and_defaults() -> Vec<Row<S>> {
    vec![
        ("rename", S::Rename { name: "ann".into() }, INTACT, None),
        ("rename_all", S::RenameAll { user_name: "ann".into() }, INTACT, None),
        ("rename_all(serialize), no default", S::RenameAllOneWay { user_name: "ann".into() }, REFUSED, None),
        ("alias", S::Alias { name: "ann".into() }, INTACT, None),
        ("default, zero", S::Default { retries: 0 }, INTACT, None),
        ("Some(None)", S::Options(Some(None)), INTACT, None),
    ]
}

#[rustfmt::skip]
fn skips() -> Vec<Row<S>> {
    let skip = |cache: &str| S::Skip { id: 1, cache: cache.into() };
    let secret = |secret: &str| S::SkipSerializing { id: 1, secret: secret.into() };
    let ignored = |count, ratio| S::IgnoredNumbers { count, ratio };
    vec![
        ("skip", skip("warm"), UNDETECTED, Some(skip(""))),
        ("skip_serializing", secret("key"), UNDETECTED, Some(secret(""))),
        ("skip_serializing, no default", S::SkipSerializingRequired { secret: "key".into() }, REFUSED, None),
        ("skip_deserializing, default numbers", ignored(0, 0.0), INTACT, None),
        ("skip_deserializing, integer", ignored(7, 0.0), REFUSED, None),
        ("skip_deserializing, float", ignored(0, 0.5), REFUSED, None),
        ("skip_deserializing, default decimal", S::IgnoredDecimal { total: Decimal::ZERO }, INTACT, None),
        ("skip_deserializing, decimal", S::IgnoredDecimal { total: decimal("9.99") }, REFUSED, None),
        ("skip_deserializing, counter default", S::IgnoredCounter { serial: 0 }, REFUSED, None),
        ("skip_serializing_if, omitted", S::SkipIf { tags: vec![] }, INTACT, None),
        ("skip_serializing_if, present", S::SkipIf { tags: vec![0] }, INTACT, None),
        ("skip_serializing_if, no default", S::SkipIfRequired { tags: vec![] }, REFUSED, None),
        ("skip_serializing_if, other default", S::SkipIfOtherDefault { retries: 0 }, REFUSED, None),
        ("skip_serializing_if, trimmed away", S::TrimAndSkipIf { name: " ".into() }, REFUSED, None),
    ]
}

#[rustfmt::skip]
fn representations() -> Vec<Row<S>> {
    let open = |key: &str| S::Open(Flattened { outer: 1, inner: [(key.into(), json!([0, null]))].into() });
    vec![
        ("flatten, map", open("other"), INTACT, None),
        ("flatten, colliding key", open("outer"), REFUSED, None),
        ("tag, 128-bit integer", S::Wide(Tagged::Item(Parent { child: u128::MAX })), REFUSED, None),
        ("tag and content, unit", S::Adjacent(Adjacent::Unit), INTACT, None),
        ("tag and content, tuple", S::Adjacent(Adjacent::Pair(0, "a".into())), INTACT, None),
        ("untagged, number", S::Untagged(Untagged::Number(1)), INTACT, None),
        ("untagged, struct", S::Untagged(Untagged::Short { id: 1 }), INTACT, None),
        ("untagged, shadowed", S::Untagged(Untagged::Long { id: 1, note: "a".into() }), REFUSED, None),
        ("transparent", S::Transparent(Transparent { name: "ann".into() }), INTACT, None),
        ("other", S::Fallback(Fallback::Other), INTACT, None),
        ("deny_unknown_fields", S::Strict(Strict { id: 1 }), INTACT, None),
        ("try_from, valid", S::Even(Even(2)), INTACT, None),
        ("try_from, invalid", S::Even(Even(3)), REFUSED, None),
        ("Value", S::Json(json!({ "a": [1, -1, 0.5, null, ""], "b": { "c": {} } })), INTACT, None),
    ]
}

#[rustfmt::skip]
fn normalizers() -> Vec<Row<S>> {
    let unstable = [Refused, Normalized, Normalized, Refused];
    vec![
        ("lowercase", S::Lowercase("Ann".into()), NORMALIZED, Some(S::Lowercase("ann".into()))),
        ("lowercase, already normal", S::Lowercase("ann".into()), INTACT, None),
        ("escape", S::Escape("&".into()), unstable, Some(S::Escape("&amp;".into()))),
        ("clamp float, to maximum", S::ClampFloat(7.5), NORMALIZED, Some(S::ClampFloat(1.0))),
        ("clamp float, to zero", S::ClampFloat(-7.5), NORMALIZED, Some(S::ClampFloat(0.0))),
        ("clamp integer", S::ClampInteger(101), REFUSED, None),
        ("round float", S::RoundFloat(2.25), NORMALIZED, Some(S::RoundFloat(2.0))),
    ]
}

#[rustfmt::skip]
fn libraries() -> Vec<Row<S>> {
    let seconds = |nanos| S::Seconds(DateTime::from_timestamp(1_700_000_000, nanos).unwrap());
    let float = |text| S::FloatDecimal(decimal(text));
    // Decoding drops the sign, which `PartialEq` ignores but `Serialize` exposes.
    let unsigned = [Intact, Intact, Intact, Refused];
    vec![
        ("chrono, offset", S::Zoned("2024-02-29T12:00:00.5+05:30".parse().unwrap()), INTACT, None),
        ("chrono, date", S::Date("2024-02-29".parse().unwrap()), INTACT, None),
        ("chrono, negative delta", S::Delta(TimeDelta::milliseconds(-1500)), INTACT, None),
        ("chrono, ts_seconds with a fraction", seconds(5), UNDETECTED, Some(seconds(0))),
        ("uuid, compact", S::CompactUuid(Uuid::from_u128(7)), INTACT, None),
        ("uuid, map keys", S::UuidKeys([(Uuid::nil(), 0), (Uuid::max(), 1)].into()), INTACT, None),
        ("decimal, trailing zeros", S::Decimal(decimal("1.500")), INTACT, None),
        ("decimal, maximum", S::Decimal(Decimal::MAX), INTACT, None),
        ("decimal, negative zero", S::Decimal(-Decimal::ZERO), unsigned, None),
        ("float decimal", float("19.99"), INTACT, None),
        ("float decimal, negative zero", S::FloatDecimal(-Decimal::ZERO), INTACT, None),
        ("float decimal, excess digits", float("0.50000000000000000001"), UNDETECTED, Some(float("0.5"))),
    ]
}

#[rustfmt::skip]
fn adapters() -> Vec<Row<S>> {
    let strings = |texts: &[&str]| texts.iter().map(|&text| text.to_owned()).collect::<Vec<_>>();
    let separated = |texts: &[&str]| S::Separated(strings(texts));
    let fraction = |seconds, nanos| S::Fraction(Duration::new(seconds, nanos));
    vec![
        ("DisplayFromStr", S::Display(u128::MAX), INTACT, None),
        ("DurationSecondsWithFrac", fraction(1, 500_000_000), INTACT, None),
        ("DurationSecondsWithFrac, excess digits", fraction(1 << 31, 1), UNDETECTED, Some(fraction(1 << 31, 0))),
        ("DefaultOnError", S::Lenient(7), INTACT, None),
        ("NoneAsEmptyString, None", S::EmptyIsNone(None), INTACT, None),
        ("NoneAsEmptyString, empty", S::EmptyIsNone(Some(String::new())), REFUSED, None),
        ("OneOrMany, one", S::OneOrMany(strings(&["a"])), INTACT, None),
        ("OneOrMany, many", S::OneOrMany(strings(&["a", "b"])), INTACT, None),
        ("StringWithSeparator", separated(&["a", "b"]), INTACT, None),
        ("StringWithSeparator, comma", separated(&["a,b"]), UNDETECTED, Some(separated(&["a", "b"]))),
        ("Bytes", S::Bytes(vec![0, 255]), INTACT, None),
        ("Map, duplicate key", S::PairsAsMap(vec![("a".into(), 1), ("a".into(), 2)]), INTACT, None),
        ("Seq", S::MapAsPairs(BTreeMap::from([("a".into(), 0)])), INTACT, None),
    ]
}

#[rustfmt::skip]
fn check_read_fields(report: &mut Report) {
    let trimmed = |name: &str| Trimmed { name: name.into() };
    check_everywhere(report, vec![
        ("trim", trimmed(" ann "), NORMALIZED, Some(trimmed("ann"))),
        ("trim, to empty", trimmed(" "), NORMALIZED, Some(trimmed(""))),
    ]);
    let rounded = |price| Rounded { price: decimal(price) };
    check_everywhere(report, vec![
        ("round decimal", rounded("1.239"), NORMALIZED, Some(rounded("1.24"))),
        ("round decimal, to zero", rounded("0.001"), NORMALIZED, Some(rounded("0.00"))),
    ]);
    let at = DateTime::from_timestamp(1_700_000_000, 1).unwrap();
    let order = Order { id: Uuid::from_u128(7), at, price: decimal("1.50"), host: Ipv4Addr::LOCALHOST };
    check_everywhere(report, vec![("library types", order, INTACT, None)]);
    check_everywhere(report, vec![("try_from Value", ViaValue { id: 1 }, INTACT, None)]);
}

#[rustfmt::skip]
fn check_ignored_fields(report: &mut Report) {
    let ignored = |note: &str| Ignored { id: 1, note: note.into() };
    check_everywhere(report, vec![
        ("skip_deserializing, default string", ignored(""), INTACT, None),
        ("skip_deserializing, string", ignored("urgent"), REFUSED, None),
    ]);
    let labeled = |name: &str, note: &str| Labeled { name: name.into(), note: note.into() };
    check_everywhere(report, vec![
        ("non-empty default, kept", labeled("ann", "unknown"), INTACT, None),
        ("non-empty default, replaced", labeled("ann", "urgent"), REFUSED, None),
        ("non-empty default, cleared", labeled("ann", ""), REFUSED, None),
        ("non-empty default, kept, trim", labeled(" ann", "unknown"), NORMALIZED, Some(labeled("ann", "unknown"))),
        ("non-empty default, replaced, trim", labeled(" ann", "urgent"), REFUSED, None),
    ]);
    check_everywhere(report, vec![("clock default", Stamped { id: 1, at: DateTime::UNIX_EPOCH }, REFUSED, None)]);
    check_everywhere(report, vec![
        ("rename_all(serialize), default", OneWay { user_name: String::new() }, INTACT, None),
        ("rename_all(serialize), string", OneWay { user_name: "ann".into() }, REFUSED, None),
    ]);
}

fn decimal(text: &str) -> Decimal {
    text.parse().unwrap()
}

fn check_everywhere<T: Data>(report: &mut Report, rows: Vec<Row<T>>) {
    for (name, value, expected, normal) in rows {
        for place in Place::ALL {
            let normal = normal.as_ref().map(|normal| place.put(normal));
            check_value(
                report,
                &format!("{name} [{place:?}]"),
                &place.put(&value),
                expected,
                normal.as_ref(),
            );
        }
    }
}

fn check_value<T: Data>(report: &mut Report, name: &str, value: &T, expected: Outcomes, normal: Option<&T>) {
    let results = [
        ("command", as_command(value)),
        ("query", as_query(value).map(Ok)),
        ("answer", as_answer(value).map(Ok)),
        ("state", snapshot(value).map(|bytes| restore::<T, NOTHING>(value.clone(), &bytes))),
    ];
    for (index, (role, result)) in results.iter().enumerate() {
        let actual = match result {
            Ok(Ok(decoded)) if decoded == value => Intact,
            Ok(Ok(decoded)) if Some(decoded) == normal => Normalized,
            Ok(Ok(_)) => SilentlyChanged,
            Ok(Err(_)) => Unreadable,
            Err(_) => Refused,
        };
        report.record(&format!("value: {name}"), role, expected[index], actual, result);
    }
}

/// The outer error is a refusal. The inner one occurs once the command is in the log.
fn as_command<T: Data>(value: &T) -> Result<Result<T, BoxError>, BoxError> {
    let bytes = encode_new_command(value)?;
    let admitted = decode_new_command::<T>(&bytes)?;
    Ok(match decode_command::<T>(&bytes) {
        Ok(applied) if applied == admitted => Ok(applied),
        Ok(applied) => Err(format!("applied as {applied:?}, but admitted as {admitted:?}").into()),
        Err(error) => Err(error.into()),
    })
}

fn as_query<T: Data>(value: &T) -> Result<T, BoxError> {
    Ok(decode_query(&encode_query(value)?)?)
}

fn as_answer<T: Data>(value: &T) -> Result<T, BoxError> {
    Ok(decode(&encode_answer::<T>(value, usize::MAX)?)?)
}
