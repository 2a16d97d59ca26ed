//! Compares the user's state across replicas after every step, so that a report can name the step and field
//! at which they diverged.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use cbor4ii::core::{Value, dec::Decode as _, utils::SliceReader};
use quorate::state::Digest;

use super::{CONTEXT, get, programs};
use crate::{
    os::Process,
    servers::{ledger::Contents, names},
    violation::{BrokenGuarantee, Violation},
};

/// The number of the latest steps whose whole states are kept. A replica that is further behind is compared
/// by its digest.
const KEPT_STATES: usize = 1_000;

/// The maximum number of characters of a value in a report.
const VALUE_MAX: usize = 100;

/// Identifies a state: its group, the digest of its commands, its time, its epoch, and how many versions have
/// begun. The number of commands would not do, because a restored cluster continues from an earlier one.
type Key = (usize, u64, Duration, u64, u32);

/// The step that has changed a state.
#[derive(Clone, Copy)]
pub(in crate::servers) enum Cause<'a> {
    Command(&'a Bytes),
    Time,
    Version,
}

/// Compares the user's state in this replica with that of the first replica that has taken the same step.
pub(super) fn compare(
    group: usize,
    contents: &Contents,
    cause: Cause<'_>,
    digest: impl FnOnce() -> Option<Digest>,
    encode: impl FnOnce() -> Option<Bytes>,
) {
    let (process, view) = (Process::current(), &contents.view);
    let context =
        CONTEXT.with_borrow(Clone::clone).filter(|_| process.is_alive() && programs::is_comparable(view));
    let Some((context, digest)) = context.and_then(|context| Some((context, digest()?))) else { return };
    let (key, server) =
        ((group, view.digest, contents.clock, contents.epoch, view.upgrades), names::current_server());
    let Err(difference) = context.lock().first_states.compare(key, server, digest, encode) else { return };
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
pub(in crate::servers) struct FirstStates {
    /// Each digest with the name of its server.
    digests: BTreeMap<Key, (Digest, String)>,
    encoded: VecDeque<(Key, Bytes)>,
}

impl FirstStates {
    /// Compares the state on `server` with the first one at the same moment. If they differ, says where.
    fn compare(
        &mut self,
        key: Key,
        server: String,
        digest: Digest,
        encode: impl FnOnce() -> Option<Bytes>,
    ) -> Result<(), String> {
        let Some((first, first_server)) = self.digests.get(&key) else {
            self.digests.insert(key, (digest, server));
            self.encoded.extend(encode().map(|state| (key, state)));
            self.encoded.drain(..self.encoded.len().saturating_sub(KEPT_STATES));
            return Ok(());
        };
        if *first == digest {
            return Ok(());
        }
        let server = if server == *first_server { format!("{server} after a restart") } else { server };
        let first = self.encoded.iter().find(|(known, _)| *known == key);
        let field = first.zip(encode()).and_then(|((_, first), second)| first_difference(first, &second));
        Err(match field {
            Some((path, first, second)) => {
                format!("`{path}` is {first} on {first_server}, and {second} on {server}")
            }
            None => format!("the digests on {first_server} and {server} differ"),
        })
    }
}

/// Decodes a state without its type. The first byte names the format.
fn decode(state: &[u8]) -> Option<Value> {
    Value::decode(&mut SliceReader::new(state.get(1..)?)).ok()
}

/// The path of a part in which two states differ, and the texts of that part in both.
pub(super) type Difference = (String, String, String);

/// Returns the parts in which two encoded states differ.
pub(super) fn differences(one: &[u8], other: &[u8]) -> Vec<Difference> {
    let Some((one, other)) = decode(one).zip(decode(other)) else { return Vec::new() };
    // A set is encoded like a list, so look at the order last.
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
                    let (one, other) = (ones.get(number), others.get(number));
                    let position = one.or(other).map_or(0, |it| it.0);
                    part(format!("{path}[{position}]"), one.map(|it| it.1), other.map(|it| it.1))
                };
                (0..ones.len().max(others.len())).flat_map(of_number).collect()
            };
            let as_lists = pair_up(one.iter().enumerate().collect(), other.iter().enumerate().collect());
            if is_ordered {
                return as_lists;
            }
            // It may be a set, or a list from which something was removed. Take the shorter explanation.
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
            Some(equal) => drop(others.swap_remove(equal)),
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
    value.map_or_else(|| "absent".to_owned(), |value| text(value, true).chars().take(VALUE_MAX).collect())
}

/// Returns a text that is the same for equal values. Maps are sorted, and so are lists unless they are
/// ordered.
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
        [("n1", one), ("n2", other)].into_iter().try_for_each(|(server, shop)| {
            states.compare(Key::default(), server.to_owned(), Digest::of(shop).unwrap(), || encode(shop).ok())
        })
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
