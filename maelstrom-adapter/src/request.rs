//! Parses a client's request, and encodes it for the state machine.

use std::collections::HashMap;

use bytes::Bytes;
use maelstrom::{Error, ErrorCode, Result, internals::tokens, raw::Message};
use quorate_typed::{Replicated, encode_new_command, internals::encode_query};
use serde::Serialize;

use crate::options::COMMAND_BYTES_MAX;

/// A client's request, encoded for the state machine.
pub(crate) enum Request {
    Command(Bytes),
    Query(Bytes),
}

impl Request {
    /// Parses a message as a query of `S` if possible, and otherwise as a command.
    ///
    /// # Errors
    /// Returns the response to a request that is unknown, malformed or exceeds a limit.
    pub(crate) fn parse<S: Replicated>(message: &Message<'_>) -> Result<Self> {
        let size = message.body().len();
        if size > COMMAND_BYTES_MAX {
            let limit = COMMAND_BYTES_MAX >> 20;
            return Err(malformed(&format!("the request is {size} bytes, but the limit is {limit} MiB")));
        }
        let query_error = match message.parse::<S::Query>() {
            Ok(query) => {
                reject_rounded_integer(message.body(), &query)?;
                return encode_query(&query).map(Self::Query).map_err(|error| malformed(&error));
            }
            Err(error) => error,
        };
        let command_error = match message.parse::<S::Command>() {
            Ok(command) => {
                reject_rounded_integer(message.body(), &command)?;
                // The node checks the same limits, but its rejection does not say which one was exceeded.
                let bytes = encode_new_command(&command).map_err(|error| malformed(&error))?;
                // The command stays in the log for a while, so release the spare capacity.
                return Ok(Self::Command(bytes.into_boxed_slice().into()));
            }
            Err(error) => error,
        };
        // `Query = ()` would report every unknown request type as malformed.
        let has_queries = serde_json::from_str::<S::Query>("null").is_err();
        if has_queries && command_error.code() == ErrorCode::NotSupported {
            return Err(query_error);
        }
        Err(command_error)
    }
}

/// Fails if parsing `body` as `request` has changed an integer. `serde_json` reads an integer of more than 64 bits
/// as a float, so two different keys could become one.
fn reject_rounded_integer(body: &str, request: &impl Serialize) -> Result {
    let mut integers = HashMap::new();
    for token in tokens(body) {
        if let Some(float) = rounded(token) {
            integers.insert(float.to_bits(), token);
        }
    }
    if integers.is_empty() {
        return Ok(());
    }
    // The type may have ignored the integer, or stored it in 128 bits.
    let parsed = serde_json::to_string(request).unwrap_or_default();
    for token in tokens(&parsed).filter(|token| !is_integer(token)) {
        if let Ok(float) = token.parse::<f64>()
            && let Some(integer) = integers.get(&float.to_bits())
        {
            return Err(malformed(&format!("the integer {integer} would be rounded; send it as a string")));
        }
    }
    Ok(())
}

/// Returns the nearest float, if `token` is an integer that neither 64 bits nor a float can hold.
fn rounded(token: &str) -> Option<f64> {
    if !is_integer(token) || token.parse::<i64>().is_ok() || token.parse::<u64>().is_ok() {
        return None;
    }
    let float: f64 = token.parse().ok()?;
    // Clients write large floats without an exponent: either exactly, or as the shortest digits and then zeros.
    let is_float = token == format!("{float:.0}") || token == float.to_string();
    if is_float { None } else { Some(float) }
}

fn is_integer(token: &str) -> bool {
    token.trim_start_matches('-').bytes().all(|byte| byte.is_ascii_digit())
}

fn malformed(reason: &impl ToString) -> Error {
    Error::new(ErrorCode::MalformedRequest, reason.to_string())
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, de::DeserializeOwned};
    use serde_json::Value;

    use super::*;

    fn is_accepted<T: Serialize + DeserializeOwned>(body: &str) -> bool {
        reject_rounded_integer(body, &serde_json::from_str::<T>(body).unwrap()).is_ok()
    }

    #[test]
    fn floats_strings_and_64_bit_integers_are_accepted() {
        let numbers = [
            "18446744073709551615",
            "-9223372036854775808",
            "18446744073709551616",
            "18446744073709552000",
            "0.10000000000000001",
            "18446744073709551617.0",
            "1e300",
            "-0",
            r#""18446744073709551617""#,
        ];
        for number in numbers {
            assert!(is_accepted::<Value>(number), "{number}");
        }
    }

    #[test]
    fn long_integer_is_accepted_if_the_type_keeps_or_ignores_it() {
        #[derive(Serialize, Deserialize)]
        struct Wide {
            id: u128,
        }
        let body = r#"{"id":18446744073709551617,"trace":99999999999999999999999}"#;
        assert!(is_accepted::<Wide>(body));
        assert!(!is_accepted::<Value>(body));
    }
}
