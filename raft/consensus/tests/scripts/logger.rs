//! A logger that captures the core's decisions as script output.

use std::{
    fmt::{self, Write},
    sync::mpsc::{self, Receiver, Sender},
};

use slog::{Drain, KV, Key, Level, Logger, OwnedKVList, Record, Serializer, o};

/// Returns a logger for records that are at least as important as `level`, and the receiver of its lines.
pub(crate) fn channel(level: Level) -> (Logger, Receiver<String>) {
    let (sender, receiver) = mpsc::channel();
    (Logger::root(Lines(sender).filter_level(level).fuse(), o!()), receiver)
}

struct Lines(Sender<String>);

impl Drain for Lines {
    type Ok = ();
    type Err = slog::Error;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> slog::Result {
        let mut line = Line(record.msg().to_string());
        record.kv().serialize(record, &mut line)?;
        self.0.send(line.0).map_err(|_| slog::Error::Other)
    }
}

/// Appends the keys and values of a record, such as ` (hint 2@1)`. It omits the term, with which each line
/// begins.
struct Line(String);

impl Serializer for Line {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        if key != "term" {
            write!(self.0, " ({key} {value})")?;
        }
        Ok(())
    }
}
