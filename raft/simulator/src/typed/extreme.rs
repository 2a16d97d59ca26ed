//! Mutates commands to have extreme arguments, such as a lease that never expires.

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::Random;

/// The limits of the usual integer types.
const NUMBERS: [i128; 9] = [
    0,
    u8::MAX as i128,
    u16::MAX as i128,
    i32::MIN as i128,
    i32::MAX as i128,
    u32::MAX as i128,
    i64::MIN as i128,
    i64::MAX as i128,
    u64::MAX as i128,
];

/// The maximum number of mutations to try per command. Many have no effect, or give a value that does not
/// deserialize.
const ATTEMPTS: usize = 32;

/// The per-mille probability of applying a further mutation. It is low because a command usually triggers a
/// bug only if its other fields, such as IDs, are intact.
const ANOTHER_CHANGE: u32 = 200;

/// Returns a copy of `command` in which one field, or occasionally several, has an extreme value: a number at
/// the limit of its type, or an empty or unusual string or list. Returns `None` if the command cannot be
/// represented as JSON.
pub(super) fn variant<T: Serialize + DeserializeOwned>(command: &T, random: &mut Random) -> Option<T> {
    let mut json = serde_json::to_value(command).ok()?;
    for _ in 0..ATTEMPTS {
        let mut changed = json.clone();
        change_one(&mut changed, random);
        if changed == json || T::deserialize(&changed).is_err() {
            continue;
        }
        json = changed;
        if !random.per_mille(ANOTHER_CHANGE) {
            break;
        }
    }
    T::deserialize(json).ok()
}

/// Descends along a random path into `value`, and may replace what it finds with an extreme value.
fn change_one(value: &mut Value, random: &mut Random) {
    match value {
        Value::Array(items) if random.per_mille(100) => items.clear(),
        Value::Array(items) => {
            let indexes: Vec<_> = (0..items.len()).collect();
            if let Some(&at) = random.pick(&indexes) {
                change_one(&mut items[at], random);
            }
        }
        Value::Object(fields) if !fields.is_empty() => {
            let at = random.index(fields.len());
            if let Some(field) = fields.values_mut().nth(at) {
                change_one(field, random);
            }
        }
        Value::Number(_) | Value::Null => {
            // Bias toward the largest number, which triggers the most bugs.
            let at = random.index(2 * NUMBERS.len()).min(NUMBERS.len() - 1);
            *value = serde_json::to_value(NUMBERS[at]).unwrap_or_default();
        }
        // Strings are often keys. Change them rarely, so that the command still refers to existing data.
        Value::String(text) if random.per_mille(200) => {
            *text = ["", "\0", "ß€𝄞"][random.index(3)].to_owned();
        }
        Value::String(_) | Value::Object(_) | Value::Bool(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn most_variants_change_exactly_one_field() {
        let mut random = Random::new(1, "test");
        let mut by_changes = [0; 4];
        for _ in 0..1000 {
            let fields = variant(&[7_u64; 3], &mut random).unwrap();
            let changes = fields.iter().filter(|field| **field != 7).count();
            by_changes[changes] += 1;
        }
        assert!(by_changes[1] > 750, "{by_changes:?}");
        assert!(by_changes[2] > 50, "some bugs need two extreme fields: {by_changes:?}");
    }

    #[test]
    fn numbers_reach_the_limits_of_their_types() {
        type Command = (String, u32, i64, Duration, Option<u64>);
        let command: Command = ("key".to_owned(), 7, 7, Duration::from_secs(7), None);
        let mut random = Random::new(1, "test");
        let all: Vec<_> = (0..500).map(|_| variant(&command, &mut random).unwrap()).collect();
        let is_found = |test: fn(&Command) -> bool| all.iter().any(test);
        assert!(is_found(|found| found.0.is_empty()) && is_found(|found| found.1 == u32::MAX));
        assert!(is_found(|found| found.2 == i64::MIN) && is_found(|found| found.4 == Some(u64::MAX)));
        assert!(is_found(|found| found.0 == "key" && found.3.as_secs() == u64::MAX));
    }
}
