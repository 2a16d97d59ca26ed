//! Records the latest steps of a user's state machine, so that a failure report can end with the failing
//! step.

use std::time::Duration;

use bytes::Bytes;

use super::comparison::{differences, state_text};
use crate::{trace::StateStep, violation::Violation};

/// The maximum number of changes that are listed for a step.
const CHANGES_MAX: usize = 8;

/// The latest steps of a user's state machine. They are recorded only when tracing is enabled.
#[derive(Default)]
pub(crate) struct Steps {
    latest: Option<RecordedStep>,
    /// The latest command, as executed by the first replica to apply it.
    latest_command: Option<RecordedStep>,
}

/// One call into the user's state machine on one replica.
pub(crate) struct RecordedStep {
    pub(crate) at: Duration,
    pub(crate) server: String,
    pub(crate) input: String,
    /// Whether the input is a command that no replica has applied before.
    pub(super) is_new_command: bool,
    /// The encoded state before the call, or `None` for an on-disk state machine.
    pub(crate) before: Option<Bytes>,
    /// The reply as text and the encoded state after the call. `None` until the call returns.
    pub(crate) end: Option<(Option<String>, Option<Bytes>)>,
}

impl Steps {
    pub(crate) fn begin(&mut self, step: RecordedStep) {
        let earlier = self.latest.replace(step);
        if let Some(earlier) = earlier
            && earlier.is_new_command
        {
            self.latest_command = Some(earlier);
        }
    }

    pub(crate) fn end(&mut self, reply: Option<String>, after: Option<Bytes>) {
        if let Some(step) = &mut self.latest {
            step.end = Some((reply, after));
        }
    }

    /// Returns the step that caused a violation, or the last command if no step did.
    pub(crate) fn explain(self, violation: &Violation) -> Option<StateStep> {
        // The latest step failed if it never returned, or if the violation has its timestamp. Timestamps are
        // unique to a scheduler time slice.
        let has_failed =
            self.latest.as_ref().is_some_and(|step| step.end.is_none() || step.at == violation.at);
        let step = match self.latest {
            Some(latest) if has_failed || latest.is_new_command => latest,
            _ => self.latest_command?,
        };
        let (reply, after) = step.end.unwrap_or_default();
        let changes = match (&step.before, &after) {
            (Some(before), Some(after)) => differences(before, after),
            _ => Vec::new(),
        };
        let before = step.before.as_deref().and_then(state_text);
        let mut after = after.as_deref().and_then(state_text);
        if after.is_some() && after == before {
            after = Some("the same".to_owned());
        }
        let describe = |(path, before, after)| format!("`{path}` was {before}, and is {after}");
        Some(StateStep {
            has_failed,
            server: step.server,
            input: step.input,
            reply,
            before,
            after,
            changes: changes.into_iter().take(CHANGES_MAX).map(describe).collect(),
        })
    }
}
