//! What an operator reads.

use std::sync::{Arc, Mutex};

use quorate::logging::{Level, Logger};
use slog::{Drain, Never, OwnedKVList, Record, o};

/// Keeps log messages, from level info on. The mutex is one of the standard library because a logger must be unwind safe.
#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<Vec<(Level, String)>>>);

impl Drain for Log {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), Never> {
        if record.level().is_at_least(Level::Info) {
            self.0.lock().unwrap().push((record.level(), record.msg().to_string()));
        }
        Ok(())
    }
}

impl Log {
    pub(crate) fn logger(&self) -> Logger {
        Logger::root(self.clone(), o!())
    }

    pub(crate) fn lines(&self) -> Vec<(Level, String)> {
        quorate::logging::flush();
        self.0.lock().unwrap().clone()
    }

    /// How many messages contain `what`.
    pub(crate) fn count(&self, what: &str) -> usize {
        self.lines().iter().filter(|(_, line)| line.contains(what)).count()
    }
}
