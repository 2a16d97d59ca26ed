//! Each value is written by one version of a type and read by another, as a stored state and as a logged command.

use std::{collections::BTreeMap, time::Duration};

use chrono::DateTime;
use quorate_typed::{decode_command, encode};
use rust_decimal::Decimal;
use uuid::Uuid;

use crate::{
    DOLLARS, Data, NOTE, NOTHING,
    Outcome::{self, Applied, Halts, Loads, SilentlyChanged, Stops},
    Report, TOP_LEVEL_NOTE, restore,
    types::{
        Aliased, Base, Cents, Dollars, Extended, Extra, Ignored, Level, Optional, Parent, Place, Sparse,
        Stamped, Strict, Tagged, ViaValue, WithBytes,
    },
};

/// The expected outcomes as a stored state and as a logged command.
type Outcomes = [Outcome; 2];

const ACCEPTED: Outcomes = [Loads, Applied];
const REJECTED: Outcomes = [Stops, Halts];
/// A state may drop a field that has no data or is listed as removed. A command may drop only a null.
const STATE_ONLY: Outcomes = [Loads, Halts];
/// A command is applied if its type reads every field, even if a state's data would not reappear.
const COMMAND_ONLY: Outcomes = [Stops, Applied];

const BASE: Base = Base { id: 1 };

pub(crate) fn check(report: &mut Report) {
    check_dropped_fields(report);
    check_added_fields(report);
    check_changed_fields(report);
    check_removed_fields(report);
}

/// Each row is both an upgrade that removes a field, and the rollback of one that adds it.
#[rustfmt::skip]
fn check_dropped_fields(report: &mut Report) {
    let extra = |extra| Extended { id: 1, note: None, extra: Some(extra) };
    let rows = [
        ("drop a string", noted("urgent"), REJECTED),
        ("drop an empty string", noted(""), STATE_ONLY),
        ("drop a number", extra(Extra::Number(7)), REJECTED),
        ("drop 0", extra(Extra::Number(0)), STATE_ONLY),
        ("drop true", extra(Extra::Flag(true)), REJECTED),
        ("drop false", extra(Extra::Flag(false)), STATE_ONLY),
        ("drop []", extra(Extra::List(vec![])), STATE_ONLY),
        ("drop [0]", extra(Extra::List(vec![0])), REJECTED),
        ("drop {}", extra(Extra::Map(BTreeMap::new())), STATE_ONLY),
        ("drop {ann: 0}", extra(Extra::Map([("ann".into(), 0)].into())), REJECTED),
        ("drop (0, false)", extra(Extra::Tuple((0, false))), REJECTED),
        ("drop Duration::ZERO", extra(Extra::Duration(Duration::ZERO)), REJECTED),
        ("drop a default enum", extra(Extra::Level(Level::default())), REJECTED),
        ("drop a default Decimal", extra(Extra::Decimal(Decimal::default())), REJECTED),
        ("drop a default Uuid", extra(Extra::Uuid(Uuid::default())), REJECTED),
        ("drop a default DateTime", extra(Extra::Time(DateTime::default())), REJECTED),
    ];
    for (name, old, expected) in rows {
        everywhere(report, name, &old, &BASE, expected);
    }
    everywhere(report, "drop no bytes", &WithBytes { id: 1, bytes: vec![] }, &BASE, STATE_ONLY);
    everywhere(report, "drop a zero byte", &WithBytes { id: 1, bytes: vec![0] }, &BASE, REJECTED);
}

#[rustfmt::skip]
fn check_added_fields(report: &mut Report) {
    let optional = |note: Option<&str>| Optional { id: 1, note: note.map(Into::into) };
    everywhere(report, "add an Option", &BASE, &optional(None), ACCEPTED);
    everywhere(report, "roll back an Option, None", &optional(None), &BASE, ACCEPTED);
    everywhere(report, "roll back an Option, Some", &optional(Some("urgent")), &BASE, REJECTED);
    everywhere(report, "add skip_serializing_if field", &BASE, &sparse(""), ACCEPTED);
    everywhere(report, "roll back skip_serializing_if field, omitted", &sparse(""), &BASE, ACCEPTED);
    everywhere(report, "roll back skip_serializing_if field, used", &sparse("urgent"), &BASE, REJECTED);
    top_level::<_, _, NOTHING>(report, "add a required field", &BASE, &WithBytes { id: 1, bytes: vec![] }, REJECTED);
    top_level::<_, _, NOTHING>(report, "deny_unknown_fields, None", &optional(None), &Strict { id: 1 }, REJECTED);
    everywhere(report, "try_from Value, known fields", &BASE, &ViaValue { id: 1 }, ACCEPTED);
    everywhere(report, "try_from Value, null field", &optional(None), &ViaValue { id: 1 }, ACCEPTED);
    everywhere(report, "try_from Value, unknown field", &noted("urgent"), &ViaValue { id: 1 }, REJECTED);
}

#[rustfmt::skip]
fn check_changed_fields(report: &mut Report) {
    let aliased = Aliased { id: 1, comment: "urgent".into() };
    everywhere(report, "rename with alias", &noted("urgent"), &aliased, ACCEPTED);
    everywhere(report, "roll back a rename", &aliased, &sparse(""), REJECTED);
    everywhere(report, "explicit default", &noted(""), &sparse(""), ACCEPTED);
    // A type that still writes a field knows it, and discards its value on purpose.
    everywhere(report, "add skip_deserializing", &noted("urgent"), &Ignored { id: 1, note: String::new() }, ACCEPTED);
    let stamped = Stamped { id: 1, at: DateTime::UNIX_EPOCH };
    everywhere(report, "drop a string beside a clock default", &noted("urgent"), &stamped, REJECTED);
    let (dollars, cents) = (Dollars { dollars: 4 }, Cents { cents: 400 });
    everywhere(report, "from migration", &dollars, &cents, COMMAND_ONLY);
    everywhere(report, "from migration, done", &cents, &cents, ACCEPTED);
    top_level::<_, _, NOTHING>(report, "roll back a migration", &cents, &dollars, REJECTED);

    // Only a foreign client writes a key twice: {"type": "Item", "a": 1, "a": 2}.
    let duplicate = b"\x02\xa3\x64type\x64Item\x61a\x01\x61a\x02";
    let last = Tagged::Item(BTreeMap::from([("a".to_owned(), 2_u32)]));
    as_command(report, "duplicate key [Tag]", duplicate, &last, Applied);
}

#[rustfmt::skip]
fn check_removed_fields(report: &mut Report) {
    let old = noted("urgent");
    let (old_parent, parent) = (Parent { child: old.clone() }, Parent { child: BASE });
    let (old_tagged, tagged) = (Tagged::Item(old.clone()), Tagged::Item(BASE));
    let other = Extended { extra: Some(Extra::Number(7)), ..old.clone() };
    top_level::<_, _, NOTHING>(report, "nothing listed, top level", &old, &BASE, REJECTED);
    top_level::<_, _, NOTE>(report, "note listed, top level", &old, &BASE, STATE_ONLY);
    top_level::<_, _, NOTE>(report, "note listed, another field dropped", &other, &BASE, REJECTED);
    everywhere_with::<_, _, NOTE>(report, "note listed, nested", &old, &BASE, STATE_ONLY);
    top_level::<_, _, TOP_LEVEL_NOTE>(report, ".note listed, top level", &old, &BASE, STATE_ONLY);
    top_level::<_, _, TOP_LEVEL_NOTE>(report, ".note listed, top-level tag", &old_tagged, &tagged, STATE_ONLY);
    top_level::<_, _, TOP_LEVEL_NOTE>(report, ".note listed, nested", &old_parent, &parent, REJECTED);
    let (dollars, cents) = (Dollars { dollars: 4 }, Cents { cents: 400 });
    everywhere_with::<_, _, DOLLARS>(report, "from migration, dollars listed", &dollars, &cents, ACCEPTED);
}

fn noted(note: &str) -> Extended {
    Extended { id: 1, note: Some(note.into()), extra: None }
}

fn sparse(note: &str) -> Sparse {
    Sparse { id: 1, note: note.into() }
}

fn everywhere<O: Data, N: Data>(report: &mut Report, name: &str, old: &O, new: &N, expected: Outcomes) {
    everywhere_with::<O, N, NOTHING>(report, name, old, new, expected);
}

fn everywhere_with<O: Data, N: Data, const LIST: usize>(
    report: &mut Report,
    name: &str,
    old: &O,
    new: &N,
    expected: Outcomes,
) {
    for place in Place::ALL {
        let name = format!("{name} [{place:?}]");
        top_level::<_, _, LIST>(report, &name, &place.put(old), &place.put(new), expected);
    }
}

/// `new` is the expected value. If both roles reject `old`, it only selects the type.
fn top_level<O: Data, N: Data, const LIST: usize>(
    report: &mut Report,
    name: &str,
    old: &O,
    new: &N,
    [state, command]: Outcomes,
) {
    // A snapshot and a command have the same encoding.
    let bytes = encode(old).unwrap();
    as_state::<N, LIST>(report, name, &bytes, new, state);
    as_command(report, name, &bytes, new, command);
}

fn as_state<N: Data, const LIST: usize>(
    report: &mut Report,
    name: &str,
    bytes: &[u8],
    new: &N,
    expected: Outcome,
) {
    let result = restore::<N, LIST>(new.clone(), bytes);
    let actual = result.as_ref().map_or(Stops, |state| if state == new { Loads } else { SilentlyChanged });
    report.record(&format!("upgrade: {name}"), "state", expected, actual, &result);
}

fn as_command<N: Data>(report: &mut Report, name: &str, bytes: &[u8], new: &N, expected: Outcome) {
    let result = decode_command::<N>(bytes);
    let actual =
        result.as_ref().map_or(Halts, |command| if command == new { Applied } else { SilentlyChanged });
    report.record(&format!("upgrade: {name}"), "command", expected, actual, &result);
}
