//! Loggers that write to the simulation trace or capture messages for assertions.

use std::sync::{Arc, Mutex};

use quorate_env::logging::Pairs;
use quorate_node::logging::{Level, Logger};
use slog::{Drain, Never, OwnedKVList, Record, o};

use super::try_os;

/// Returns a logger that writes to the trace of the simulation. In real time, a failed test shows its warnings.
pub fn to_trace() -> Logger {
    match try_os() {
        Some(_) => Logger::root(ToTrace, o!()),
        None => Logger::root(ToTestOutput.filter_level(Level::Warning).ignore_res(), o!()),
    }
}

/// Logs with `eprintln!`, which the test harness captures. It does not capture the library's `to_stderr`.
struct ToTestOutput;

impl Drain for ToTestOutput {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        eprintln!("{} {} {}", record.level().as_short_str(), record.msg(), Pairs::of(record, values));
        Ok(())
    }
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

/// Keeps log messages, from level info on. The mutexes are those of the standard library because a logger must be unwind safe.
#[derive(Clone, Default)]
pub struct Log {
    messages: Arc<Mutex<Vec<(Level, String)>>>,
    text: Arc<Mutex<String>>,
}

impl Drain for Log {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        ToTrace.log(record, values)?;
        self.text.lock().unwrap().push_str(&format!("{} {}\n", record.msg(), Pairs::of(record, values)));
        if record.level().is_at_least(Level::Info) {
            self.messages.lock().unwrap().push((record.level(), record.msg().to_string()));
        }
        Ok(())
    }
}

impl Log {
    pub fn logger(&self) -> Logger {
        Logger::root(self.clone(), o!())
    }

    pub fn lines(&self) -> Vec<(Level, String)> {
        quorate_node::logging::flush();
        self.messages.lock().unwrap().clone()
    }

    /// Returns the messages of all levels, with their key-value pairs.
    pub fn text(&self) -> String {
        quorate_node::logging::flush();
        self.text.lock().unwrap().clone()
    }

    /// How many messages contain `what`.
    pub fn count(&self, what: &str) -> usize {
        self.lines().iter().filter(|(_, line)| line.contains(what)).count()
    }
}
