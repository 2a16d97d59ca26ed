//! Loggers: one for the trace of a simulation, and one that a test reads.

use std::sync::{Arc, Mutex};

use quorate::logging::{Level, Logger};
use slog::{Drain, Never, OwnedKVList, Record, o};

use super::try_os;

/// Returns a logger that writes to the trace of the simulation. In real time, it prints warnings.
pub(crate) fn to_trace() -> Logger {
    try_os().map_or_else(|| quorate::logging::to_stderr(Level::Warning), |_| Logger::root(ToTrace, o!()))
}

struct ToTrace;

impl Drain for ToTrace {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), Never> {
        try_os().inspect(|os| os.trace(|| record.msg().to_string()));
        Ok(())
    }
}

/// Keeps log messages, from level info on. The mutex is one of the standard library because a logger must be unwind safe.
#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<Vec<(Level, String)>>>);

impl Drain for Log {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        ToTrace.log(record, values)?;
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
