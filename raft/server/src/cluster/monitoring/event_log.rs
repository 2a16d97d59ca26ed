//! Retains a server's recent important log messages for its reports, independently of the application's
//! logger.
//!
//! Warnings and errors are retained, as are info messages with one of the tags `start`, `election`, `follow`,
//! `membership` or `resolved` (the cause of a warning has cleared).

use std::{collections::VecDeque, panic::AssertUnwindSafe, sync::Arc};

use slog::{Drain, Level, Logger, Never, OwnedKVList, Record, o};

use crate::{
    admin::Event,
    env::{self, sync::Mutex},
    group::group_suffix,
    logging::Pairs,
};

/// Maximum number of retained events.
const EVENTS_MAX: usize = 200;

/// A list of recent events, shared by all clones. It is unwind safe, as loggers must be, because a panic
/// leaves the list unchanged.
#[derive(Clone, Default)]
pub(crate) struct EventLog(Arc<AssertUnwindSafe<Mutex<VecDeque<Event>>>>);

impl EventLog {
    /// Returns a logger that records events and forwards all messages to `logger`.
    pub(crate) fn logger(&self, logger: Logger) -> Logger {
        Logger::root(RecordingDrain { events: self.clone(), logger }, o!())
    }

    /// Returns all events, oldest first.
    pub(super) fn list(&self) -> Vec<Event> {
        self.0.lock().iter().cloned().collect()
    }

    fn record(&self, event: Event) {
        let mut events = self.0.lock();
        if events.len() >= EVENTS_MAX {
            // Evict the oldest event of the most frequent kind, so that a flood of warnings does not evict
            // the election that caused them.
            let count = |kind: &str| events.iter().filter(|event| event.kind == kind).count();
            let oldest = (0..events.len()).rev().max_by_key(|position| count(&events[*position].kind));
            oldest.map(|position| events.remove(position));
        }
        events.push_back(event);
    }
}

struct RecordingDrain {
    events: EventLog,
    logger: Logger,
}

impl Drain for RecordingDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, of_logger: &OwnedKVList) -> Result<(), Never> {
        if let Some(kind) = kind(record) {
            let group = Pairs::of(record, of_logger).take("group");
            // Skip per-group elections, because there may be thousands of groups.
            if group.is_none() || !matches!(kind, "election" | "follow" | "membership") {
                let text = format!("{}{}", record.msg(), group_suffix(group.as_deref()));
                let clock_ms = env::unix_millis();
                let kind = kind.to_owned();
                self.events.record(Event { clock_ms, kind, text });
            }
        }
        Drain::log(&self.logger, record, of_logger)
    }

    fn is_enabled(&self, level: Level) -> bool {
        level.is_at_least(Level::Info) || Drain::is_enabled(&self.logger, level)
    }
}

/// Returns the event kind of a log record, or `None` if it should not be retained.
fn kind<'a>(record: &'a Record<'a>) -> Option<&'a str> {
    match record.level() {
        Level::Critical | Level::Error => Some("error"),
        Level::Warning => Some("warning"),
        Level::Info => Some(record.tag()).filter(|tag| !tag.is_empty()),
        Level::Debug | Level::Trace => None,
    }
}

#[cfg(test)]
mod tests {
    use slog::{Discard, error, info, warn};

    use super::*;

    fn logger(events: &EventLog) -> Logger {
        events.logger(Logger::root(Discard, o!()))
    }

    #[test]
    fn tagged_events_warnings_and_errors_are_kept_in_order() {
        let events = EventLog::default();
        let logger = logger(&events);
        let of_group = logger.new(o!("group" => "orders"));
        info!(logger, # "election", "n{} leads", 2);
        info!(logger, "nobody asks for this");
        info!(of_group, # "election", "n3 leads");
        warn!(of_group, "the disk is full"; "free" => 0);
        error!(logger, "the log is given up");
        warn!(logger, "no leader"; "group" => crate::group::METADATA_NAME);
        let kept: Vec<_> = events.list().into_iter().map(|event| (event.kind, event.text)).collect();
        let expected = [
            ("election", "n2 leads"),
            ("warning", "the disk is full (group orders)"),
            ("error", "the log is given up"),
            ("warning", "no leader (metadata)"),
        ];
        assert_eq!(kept, expected.map(|(kind, text)| (kind.to_owned(), text.to_owned())));
    }

    #[test]
    fn flood_of_one_kind_does_not_evict_others() {
        let events = EventLog::default();
        let logger = logger(&events);
        info!(logger, # "election", "n1 leads");
        (0..1_000).for_each(|number| warn!(logger, "warning {number}"));
        let kept = events.list();
        assert_eq!((kept.len(), kept[0].text.as_str()), (EVENTS_MAX, "n1 leads"));
        assert_eq!((kept[1].text.as_str(), kept[199].text.as_str()), ("warning 801", "warning 999"));
    }
}
