//! A simulation's history from the application's point of view.

use std::{fmt, time::Duration};

use serde::Serialize;

/// Limits for the text output: how many recent events are shown, and how many characters of each state.
const EVENTS_MAX: usize = 20;
const STATE_MAX: usize = 400;

/// A workload's history: client requests, replies, faults, and the state machine step at which a violation
/// was detected. The `Display` output is abridged; [the HTML page](super::html()) shows everything.
#[derive(Debug, Default, Serialize)]
pub struct Story {
    events: Vec<Event>,
    step: Option<StateStep>,
    has_ended: bool,
}

#[derive(Debug, Serialize)]
struct Event {
    /// The time in seconds.
    at: f64,
    text: String,
    is_request: bool,
    /// The reply's arrival time and text.
    reply: Option<(f64, String)>,
}

/// One call into the user's state machine on one replica.
#[derive(Debug, Serialize)]
pub(crate) struct StateStep {
    /// Whether this step caused the violation. If not, it is the last command before the violation.
    pub(crate) has_failed: bool,
    pub(crate) server: String,
    pub(crate) input: String,
    pub(crate) reply: Option<String>,
    /// The state before and after the step. `None` for on-disk state machines.
    pub(crate) before: Option<String>,
    pub(crate) after: Option<String>,
    pub(crate) changes: Vec<String>,
}

impl Story {
    /// Adds a fault or one of its consequences, such as a restart. Returns the event's index.
    pub(crate) fn add_fault(&mut self, at: Duration, text: String) -> usize {
        self.events.push(Event { at: at.as_secs_f64(), text, is_request: false, reply: None });
        self.events.len() - 1
    }

    /// Appends `text` to the event at index `event`.
    pub(crate) fn amend(&mut self, event: usize, text: &str) {
        self.events[event].text.push_str(text);
    }

    /// Adds a request, and returns the event's index.
    pub(crate) fn add_request(&mut self, at: Duration, text: String) -> usize {
        self.events.push(Event { at: at.as_secs_f64(), text, is_request: true, reply: None });
        self.events.len() - 1
    }

    pub(crate) fn add_reply(&mut self, request: usize, at: Duration, text: String) {
        self.events[request].reply = Some((at.as_secs_f64(), text));
    }

    /// Truncates the story at the violation, because the simulation runs slightly past it.
    pub(crate) fn end(&mut self, at: Duration, step: Option<StateStep>) {
        let end = at.as_secs_f64();
        self.events.retain(|event| event.at <= end);
        for event in &mut self.events {
            if event.reply.as_ref().is_some_and(|(at, _)| *at > end) {
                event.reply = None;
            }
        }
        self.step = step;
        self.has_ended = true;
    }

    /// Returns whether the story ends with a violation.
    pub(crate) const fn has_ended(&self) -> bool {
        self.has_ended
    }
}

impl fmt::Display for Story {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (earlier, latest) = self.events.split_at(self.events.len().saturating_sub(EVENTS_MAX));
        // Show earlier faults too, because their effects can appear much later.
        let faults: Vec<_> = earlier.iter().filter(|event| !event.is_request).collect();
        let faults = &faults[faults.len().saturating_sub(EVENTS_MAX)..];
        for fault in faults {
            writeln!(f, "{fault}")?;
        }
        if earlier.len() > faults.len() {
            writeln!(f, "{:>11}  ({} earlier lines omitted)", "…", earlier.len() - faults.len())?;
        }
        for event in latest {
            writeln!(f, "{event}")?;
        }
        match &self.step {
            Some(step) => write!(f, "\n{step}"),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>9.3} s  {}", self.at, self.text)?;
        match &self.reply {
            Some((at, reply)) => write!(f, " → {reply} (at {at:.3} s)"),
            None if self.is_request => f.write_str(" → no reply yet"),
            None => Ok(()),
        }
    }
}

impl fmt::Display for StateStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let which = if self.has_failed { "the failing step" } else { "the last step" };
        write!(f, "  {which}, on {}: {}", self.server, self.input)?;
        match &self.reply {
            Some(reply) => writeln!(f, " → {reply}")?,
            None => writeln!(f)?,
        }
        for (name, state) in [("before:", &self.before), ("after: ", &self.after)] {
            if let Some(state) = state {
                let shown: String = state.chars().take(STATE_MAX).collect();
                writeln!(f, "    {name} {shown}{}", if shown.len() < state.len() { "…" } else { "" })?;
            }
        }
        for change in &self.changes {
            writeln!(f, "    {change}")?;
        }
        Ok(())
    }
}
