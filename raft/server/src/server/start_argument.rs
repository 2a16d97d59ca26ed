//! Handles the state that the application passes to `start`: records it for a new group, and reports that an
//! existing group ignores it. `state/initial.rs` explains why.

use std::panic::{AssertUnwindSafe, catch_unwind};

use slog::{Logger, info, warn};

use crate::{
    error::ServerError,
    node::{Component, StartError, StateError, StopReason},
    state::{EncodingError, InitialState, StartArgument, StateDirs},
    util::panics::panic_message,
};

/// The maximum size of an encoded initial state. Every server keeps the record for as long as the group exists.
const INITIAL_STATE_BYTES_MAX: usize = 1 << 20;

/// Returns the record of `argument`. `carrier_bytes` is the size limit of the message or entry that will
/// contain the record.
pub(super) fn record(
    argument: &dyn StartArgument,
    states: &StateDirs,
    carrier_bytes: usize,
) -> Result<InitialState, ServerError> {
    let max_bytes = INITIAL_STATE_BYTES_MAX.min(carrier_bytes / 2);
    match catch_unwind(AssertUnwindSafe(|| argument.to_initial_state(states, max_bytes))) {
        Ok(Ok(initial)) => Ok(initial),
        Ok(Err(error)) => Err(match error.downcast::<EncodingError>().map(|error| *error) {
            Ok(EncodingError::TooLarge { .. }) => ServerError::InitialStateTooLarge { max_bytes },
            Ok(error) => ServerError::InitialStateNotEncoded(error),
            Err(error) => StartError::from(StateError::new(error)).into(),
        }),
        Err(payload) => {
            let message = panic_message(&*payload).into();
            Err(ServerError::Stopped(StopReason::Panicked { part: Component::StateMachine, message }))
        }
    }
}

/// Logs that `argument` is ignored, if it differs from the `recorded` initial state of `what`.
///
/// Passing an empty state to an existing group is normal. An argument that is larger than the record probably
/// holds data that the application expects to find in the group, so that case is a warning.
pub(super) fn report_if_ignored(
    argument: &dyn StartArgument,
    recorded: Option<&InitialState>,
    what: &str,
    logger: &Logger,
) {
    let encode = AssertUnwindSafe(|| argument.encode_initial_state(INITIAL_STATE_BYTES_MAX));
    let is_larger = match (catch_unwind(encode), recorded) {
        (Ok(Ok(own)), Some(recorded)) if !argument.is_same_initial_state(&own, recorded) => {
            own.size() > recorded.size()
        }
        (Ok(Err(EncodingError::TooLarge { .. })), _) => true,
        _ => return,
    };
    let ignored = format!("ignoring the state passed to `start`, because {what} already exists");
    if is_larger {
        warn!(logger, "{ignored}; to add data to it, send commands");
    } else {
        info!(logger, "{ignored}");
    }
}
