//! Parses a client's request, and encodes it for the state machine.

use bytes::Bytes;
use maelstrom::{Error, ErrorCode, Result, raw::Message};
use quorate_typed::{Replicated, encode, internals::encode_new_command};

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
                return encode(&query).map(Self::Query).map_err(|error| malformed(&error));
            }
            Err(error) => error,
        };
        let command_error = match message.parse::<S::Command>() {
            Ok(command) => {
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

fn malformed(reason: &impl ToString) -> Error {
    Error::new(ErrorCode::MalformedRequest, reason.to_string())
}
