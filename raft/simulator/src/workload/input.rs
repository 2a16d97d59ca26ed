//! The calls into a user's in-memory state machine.

use std::time::Duration;

use bytes::Bytes;
use quorate::state::Digest;

use crate::typed::{AnyState, AnyTypedWorkload};

/// The input of one call into a user's state machine.
#[derive(Clone, Copy)]
pub(crate) enum Input<'a> {
    Command(&'a Bytes),
    Query(&'a Bytes),
    Time(Duration),
    Version(u32),
    Epoch(u64),
}

impl Input<'_> {
    /// Passes this input to the state machine. Returns the reply to a command, or the answer to a query.
    pub(super) fn give_to(self, state: &mut dyn AnyState) -> Option<Bytes> {
        match self {
            Self::Command(command) => return Some(state.apply(command)),
            Self::Query(query) => return Some(state.query(query)),
            Self::Time(passed) => state.advance_time(passed),
            Self::Version(version) => state.begin_version(version),
            Self::Epoch(epoch) => state.begin_epoch(epoch),
        }
        None
    }

    /// Formats the reply or the answer to this input.
    pub(super) fn output_text(self, workload: &dyn AnyTypedWorkload, output: &Bytes) -> String {
        match self {
            Self::Query(_) => workload.answer_text(output),
            _ => workload.reply_text(output),
        }
    }

    pub(super) fn output_digest(self, workload: &dyn AnyTypedWorkload, output: &Bytes) -> Option<Digest> {
        match self {
            Self::Query(_) => workload.answer_digest(output).ok(),
            _ => workload.reply_digest(output).ok(),
        }
    }

    pub(crate) fn describe(self, workload: &dyn AnyTypedWorkload) -> String {
        match self {
            Self::Command(command) => format!("the command {}", workload.command_text(command)),
            Self::Query(query) => format!("the query {}", workload.query_text(query)),
            Self::Time(passed) => format!("`advance_time({passed:?})`"),
            Self::Version(version) => format!("`begin_version({version})`"),
            Self::Epoch(epoch) => format!("`begin_epoch({epoch})`"),
        }
    }
}
