//! Compares the user's state across replicas after every step, so that a report can name the step and field
//! at which they diverged.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use cbor4ii::core::{Value, dec::Decode as _, utils::SliceReader};
use quorate::state::Digest;

use super::{get, releases};
use crate::{
    commands::View,
    context::{Context, local, names},
    os::Process,
    violation::{BrokenGuarantee, Violation},
};

/// How many recent encoded states are kept. For a replica that lags further behind, the report can only say that
/// the digests differ.
const KEPT_STATES: usize = 1_000;

/// The maximum number of characters of a value in a report.
const VALUE_MAX: usize = 100;

/// Identifies a state by its group, command digest, time, epoch and number of version upgrades. A command count
/// would be ambiguous, because restoring a backup rewinds it.
type Key = (usize, u64, Duration, u64, u32);

/// A replica's position in the log. Replicas with equal progress must have equal states.
#[derive(Clone, Copy)]
pub(crate) struct Progress<'a> {
    pub(crate) view: &'a View,
    pub(crate) clock: Duration,
    pub(crate) epoch: u64,
}

/// The kind of step that changed the state.
#[derive(Clone, Copy)]
pub(crate) enum Cause<'a> {
    Command(&'a Bytes),
    Time,
    Version,
}

/// Compares this replica's state with the state of the first replica that took the same step.
pub(crate) fn compare(
    group: usize,
    progress: Progress<'_>,
    cause: Cause<'_>,
    digest: impl FnOnce() -> Option<Digest>,
    encode: impl FnOnce() -> Option<Bytes>,
) {
    let process = Process::current();
    let Progress { view, clock, epoch } = progress;
    let Some(context) = Context::current() else { return };
    if !process.is_alive() || !releases::is_comparable(view) {
        return;
    }
    let Some(digest) = digest() else { return };
    let key = (group, view.digest, clock, epoch, view.upgrades);
    let server = names::current_server();
    let Err(difference) = local::<FirstStates>().borrow_mut().compare(key, server, digest, encode) else {
        return;
    };
    let position = view.position;
    let details = match cause {
        Cause::Command(command) => {
            let text = get(group).map(|workload| workload.command_text(command)).unwrap_or_default();
            format!("command {position}: {difference}; the command is {text}")
        }
        Cause::Time => format!("`advance_time`, which follows command {position}: {difference}"),
        Cause::Version => format!("`begin_version`, which follows command {position}: {difference}"),
    };
    let message = format!("the states first differ after {details}");
    context.report(group, Err(BrokenGuarantee::new(Violation::EQUAL_STATES, message)));
}

/// The state after each step, as recorded by the first replica to execute it.
#[derive(Default)]
struct FirstStates {
    /// Each state's digest, and the name of the server that recorded it.
    digests: BTreeMap<Key, (Digest, String)>,
    encoded: VecDeque<(Key, Bytes)>,
}

impl FirstStates {
    /// Records the state if `key` is new. Otherwise compares it with the recorded state, and describes any
    /// difference in the error.
    fn compare(
        &mut self,
        key: Key,
        server: String,
        digest: Digest,
        encode: impl FnOnce() -> Option<Bytes>,
    ) -> Result<(), String> {
        let Some((first, first_server)) = self.digests.get(&key) else {
            self.digests.insert(key, (digest, server));
            if let Some(state) = encode() {
                self.encoded.push_back((key, state));
            }
            self.encoded.drain(..self.encoded.len().saturating_sub(KEPT_STATES));
            return Ok(());
        };
        if *first == digest {
            return Ok(());
        }
        let server = if server == *first_server { format!("{server} after a restart") } else { server };
        let first = self.encoded.iter().find(|(known, _)| *known == key);
        let field = match (first, encode()) {
            (Some((_, first)), Some(second)) => first_difference(first, &second),
            _ => None,
        };
        Err(match field {
            Some((path, first, second)) => {
                format!("`{path}` is {first} on {first_server}, and {second} on {server}")
            }
            None => format!("the digests on {first_server} and {server} differ"),
        })
    }
}

/// Decodes a state as untyped CBOR, skipping the leading format byte.
fn decode(state: &[u8]) -> Option<Value> {
    Value::decode(&mut SliceReader::new(state.get(1..)?)).ok()
}

/// The path of a field in which two states differ, followed by its value in each state.
pub(crate) type Difference = (String, String, String);

/// Returns the fields that differ between two encoded states.
pub(super) fn differences(one: &[u8], other: &[u8]) -> Vec<Difference> {
    let Some((one, other)) = decode(one).zip(decode(other)) else { return Vec::new() };
    // Sets are encoded as lists in arbitrary order, so consider the order only if nothing else differs.
    let found = differences_at("state", &one, &other, false);
    if found.is_empty() { differences_at("state", &one, &other, true) } else { found }
}

pub(super) fn first_difference(one: &[u8], other: &[u8]) -> Option<Difference> {
    differences(one, other).into_iter().next()
}

/// Returns an encoded state as text.
pub(super) fn state_text(state: &[u8]) -> Option<String> {
    Some(text(&decode(state)?, true))
}

fn differences_at(path: &str, one: &Value, other: &Value, is_ordered: bool) -> Vec<Difference> {
    let part = |path: String, one: Option<&Value>, other: Option<&Value>| match (one, other) {
        (Some(one), Some(other)) => differences_at(&path, one, other, is_ordered),
        _ => vec![(path, shown(one), shown(other))],
    };
    match (one, other) {
        _ if text(one, is_ordered) == text(other, is_ordered) => Vec::new(),
        (Value::Map(one), Value::Map(other)) => {
            let [one, other] = [one, other].map(|entries| {
                entries.iter().map(|(key, value)| (selector(key), value)).collect::<BTreeMap<_, _>>()
            });
            let keys: BTreeSet<_> = one.keys().chain(other.keys()).collect();
            let of_key =
                |key: &String| part(format!("{path}{key}"), one.get(key).copied(), other.get(key).copied());
            keys.into_iter().flat_map(of_key).collect()
        }
        (Value::Array(one), Value::Array(other)) => {
            let pair_up = |ones: Vec<(usize, &Value)>, others: Vec<(usize, &Value)>| -> Vec<Difference> {
                let of_number = |number: usize| {
                    let one = ones.get(number).copied();
                    let other = others.get(number).copied();
                    let position = one.or(other).map_or(0, |(position, _)| position);
                    part(
                        format!("{path}[{position}]"),
                        one.map(|(_, value)| value),
                        other.map(|(_, value)| value),
                    )
                };
                (0..ones.len().max(others.len())).flat_map(of_number).collect()
            };
            let as_lists = pair_up(one.iter().enumerate().collect(), other.iter().enumerate().collect());
            if is_ordered {
                return as_lists;
            }
            // The array may be a set, or a list whose elements shifted after a removal. Also compare it without
            // the common elements, and report whichever comparison finds fewer differences.
            let as_sets = pair_up(without_equal(one, other), without_equal(other, one));
            if as_sets.len() < as_lists.len() { as_sets } else { as_lists }
        }
        (Value::Tag(_, one), Value::Tag(_, other)) => differences_at(path, one, other, is_ordered),
        _ => vec![(path.to_owned(), shown(Some(one)), shown(Some(other)))],
    }
}

/// Returns the elements of `own` that have no equal in `others`, with their positions.
fn without_equal<'a>(own: &'a [Value], others: &[Value]) -> Vec<(usize, &'a Value)> {
    let mut others: Vec<_> = others.iter().map(|value| text(value, false)).collect();
    let mut found = Vec::new();
    for (position, value) in own.iter().enumerate() {
        let text = text(value, false);
        match others.iter().position(|other| *other == text) {
            Some(equal) => {
                others.swap_remove(equal);
            }
            None => found.push((position, value)),
        }
    }
    found
}

/// Returns the path segment for a field or map key.
fn selector(key: &Value) -> String {
    match key {
        Value::Text(name) if name.chars().all(|it| it.is_alphanumeric() || it == '_') => format!(".{name}"),
        _ => format!("[{}]", text(key, true)),
    }
}

fn shown(value: Option<&Value>) -> String {
    match value {
        Some(value) => text(value, true).chars().take(VALUE_MAX).collect(),
        None => "absent".to_owned(),
    }
}

/// Formats a value canonically, so that equal values give the same text. Map entries are always sorted. List
/// elements are sorted unless `is_ordered` is true.
fn text(value: &Value, is_ordered: bool) -> String {
    let joined = |mut parts: Vec<String>, is_ordered: bool| {
        if !is_ordered {
            parts.sort();
        }
        parts.join(", ")
    };
    match value {
        Value::Null => "null".to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Integer(value) => value.to_string(),
        Value::Float(value) => format!("{value:?}"),
        Value::Text(value) => format!("{value:?}"),
        Value::Bytes(bytes) => format!("[{}]", joined(bytes.iter().map(u8::to_string).collect(), is_ordered)),
        Value::Tag(_, value) => text(value, is_ordered),
        Value::Array(values) => {
            format!("[{}]", joined(values.iter().map(|it| text(it, is_ordered)).collect(), is_ordered))
        }
        Value::Map(entries) => {
            let entry =
                |(key, value): &(Value, Value)| format!("{}: {}", text(key, true), text(value, is_ordered));
            format!("{{{}}}", joined(entries.iter().map(entry).collect(), false))
        }
        other => format!("{other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{HashMap, HashSet};

    use quorate::state::encode;
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Serialize, Deserialize)]
    struct Shop {
        customers: HashSet<u32>,
        orders: HashMap<u32, Vec<(String, u32)>>,
    }

    fn shop(orders: &[(&str, u32)]) -> Shop {
        let mut all: HashMap<_, _> = (0..50).map(|number| (number, Vec::new())).collect();
        all.insert(7, orders.iter().map(|(item, count)| ((*item).to_owned(), *count)).collect());
        Shop { customers: (0..50).collect(), orders: all }
    }

    fn compared(one: &Shop, other: &Shop) -> Result<(), String> {
        let mut states = FirstStates::default();
        for (server, shop) in [("n1", one), ("n2", other)] {
            let digest = Digest::of(shop).unwrap();
            states.compare(Key::default(), server.to_owned(), digest, || encode(shop).ok())?;
        }
        Ok(())
    }

    #[test]
    fn comparison_locates_changed_element_among_duplicates() {
        let [one, other] = [[100, 100, 100], [76, 100, 100]].map(|accounts| encode(&accounts).unwrap());
        assert_eq!(differences(&one, &other), [("state[0]".into(), "100".into(), "76".into())]);
    }

    #[test]
    fn comparison_names_the_differing_field_and_ignores_set_order() {
        let one = shop(&[("tea", 1), ("jam", 2)]);
        assert_eq!(compared(&one, &shop(&[("tea", 1), ("jam", 2)])), Ok(()));
        let changed = compared(&one, &shop(&[("tea", 1), ("jam", 3)]));
        assert_eq!(changed.unwrap_err(), "`state.orders[7][1][1]` is 2 on n1, and 3 on n2");
        let missing = compared(&one, &shop(&[("jam", 2)]));
        assert_eq!(missing.unwrap_err(), r#"`state.orders[7][0]` is ["tea", 1] on n1, and absent on n2"#);
    }
}
