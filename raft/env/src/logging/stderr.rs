//! Writes log messages to stderr, one line each.

use std::{
    io::{self, Write as _},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use slog::{Drain, Never, OwnedKVList, Record};

use super::{pairs::Pairs, queue::logged_at};
use crate::util::text::escape;

/// A drain that writes to stderr without filtering.
pub(super) struct Stderr;

impl Drain for Stderr {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, of_logger: &OwnedKVList) -> Result<(), Never> {
        // Use a single write, so that lines from different threads or processes do not interleave.
        let line = line(record, of_logger, UNIX_EPOCH + Duration::from_millis(logged_at()));
        // Ignore errors, because there is no other place to report them.
        let _written = io::stderr().lock().write_all(line.as_bytes());
        Ok(())
    }
}

fn line(record: &Record<'_>, of_logger: &OwnedKVList, now: SystemTime) -> String {
    let pairs = Pairs::of(record, of_logger);
    let time = humantime::format_rfc3339_millis(now);
    // Errors from other libraries can span multiple lines.
    let message = escape(&record.msg().to_string().replace('\n', " "));
    format!("{time} {} {message} {pairs}", record.level().as_short_str()).trim_end().to_owned() + "\n"
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use slog::{Logger, info, o, warn};

    use super::*;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<String>>>);

    impl Drain for Lines {
        type Ok = ();
        type Err = Never;

        fn log(&self, record: &Record<'_>, of_logger: &OwnedKVList) -> Result<(), Never> {
            let now = UNIX_EPOCH + Duration::from_millis(1_797_701_641_023);
            self.0.lock().unwrap().push(line(record, of_logger, now));
            Ok(())
        }
    }

    #[test]
    fn message_is_one_line_with_timestamp_and_ordered_pairs() {
        let lines = Lines::default();
        let logger = Logger::root(lines.clone(), o!("node" => "n1")).new(o!("peer" => "n2"));
        warn!(logger, "cannot connect"; "why" => "not\nthere", "times" => 4);
        info!(Logger::root(lines.clone(), o!()), "two\nlines");
        assert_eq!(
            *lines.0.lock().unwrap(),
            [
                "2026-12-19T17:34:01.023Z WARN cannot connect node=n1 peer=n2 why=\"not\\nthere\" times=4\n",
                "2026-12-19T17:34:01.023Z INFO two lines\n",
            ]
        );
    }
}
