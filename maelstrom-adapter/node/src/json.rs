//! Measures JSON text without deserializing it.
//!
//! A limit in bytes does not bound the cost of deserializing: as a `serde_json::Value`, the eight bytes of
//! `{"a":0},` take over 600 bytes, and serde buffers all fields of a tagged enum, even unknown ones. A serde
//! visitor cannot do the counting, because it stops at deep nesting and at numbers such as `1e999`, which the
//! application's type may skip.

use std::{fmt, iter};

/// The maximum number of objects in a body.
const OBJECTS_MAX: usize = 100_000;

/// The maximum number of values in a body, including arrays and objects but not keys.
const VALUES_MAX: usize = 1 << 20;

/// The limit that a body exceeds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TooComplex {
    /// The limit on objects.
    Objects,
    /// The limit on values.
    Values,
}

impl fmt::Display for TooComplex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Objects => write!(f, "the body has more than {OBJECTS_MAX} JSON objects"),
            Self::Values => write!(f, "the body has more than {VALUES_MAX} JSON values"),
        }
    }
}

impl std::error::Error for TooComplex {}

/// Checks that `body`, which is valid JSON, can be deserialized in bounded memory. Does not allocate.
///
/// # Errors
/// Fails as soon as the number of objects or values exceeds its limit.
pub fn check_complexity(body: &str) -> Result<(), TooComplex> {
    // Each object and each value takes at least one byte.
    if body.len() <= OBJECTS_MAX.min(VALUES_MAX) {
        return Ok(());
    }
    let mut objects = 0;
    let mut values: usize = 0;
    for token in tokens(body) {
        match token {
            "{" => {
                objects += 1;
                values += 1;
            }
            // The previous token was a key.
            ":" => values = values.saturating_sub(1),
            "," | "]" | "}" => {}
            _ => values += 1,
        }
        if objects > OBJECTS_MAX {
            return Err(TooComplex::Objects);
        }
        if values > VALUES_MAX {
            return Err(TooComplex::Values);
        }
    }
    Ok(())
}

/// Splits valid JSON into punctuation marks, quoted strings, numbers and keywords.
pub fn tokens(json: &str) -> impl Iterator<Item = &str> {
    let mut rest = json;
    iter::from_fn(move || {
        rest = rest.trim_ascii_start();
        let length = match rest.as_bytes().first()? {
            b'"' => string_length(rest),
            b'[' | b']' | b'{' | b'}' | b',' | b':' => 1,
            _ => rest.find([',', ']', '}', ' ', '\t', '\r', '\n']).unwrap_or(rest.len()),
        };
        let (token, after) = rest.split_at(length);
        rest = after;
        Some(token)
    })
}

/// Returns the length of the string at the start of `json`, including its quotes.
fn string_length(json: &str) -> usize {
    for (position, _) in json.match_indices('"').skip(1) {
        let backslashes = json[..position].bytes().rev().take_while(|byte| *byte == b'\\').count();
        if backslashes.is_multiple_of(2) {
            return position + 1;
        }
    }
    json.len()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn string_is_one_token(text in r#"["\\{}\[\],: aß\n]{0,12}"#) {
            let string = serde_json::to_string(&text).unwrap();
            let json = format!(" {{{string} :[ -1.5e3\t,{string},null]}}\r");
            let expected = ["{", &string, ":", "[", "-1.5e3", ",", &string, ",", "null", "]", "}"];
            prop_assert_eq!(tokens(&json).collect::<Vec<_>>(), expected);
        }
    }
}
