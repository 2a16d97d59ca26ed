//! Console output: a status line during the run and the report at the end. No other module prints anything.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use crate::report::statistics::Counts;

/// The status line, on stderr.
pub(crate) struct Progress {
    start: Instant,
    next: Instant,
    is_terminal: bool,
}

impl Progress {
    pub(crate) fn new(start: Instant) -> Self {
        let is_terminal = io::stderr().is_terminal();
        let mut progress = Self { start, next: start, is_terminal };
        progress.next += progress.interval();
        progress
    }

    fn interval(&self) -> Duration {
        if self.is_terminal { Duration::from_millis(250) } else { Duration::from_secs(5) }
    }

    /// Returns when the next status line update is due.
    pub(crate) fn next_due(&self) -> Instant {
        self.next
    }

    /// Updates the status line if an update is due. `what` describes the current activity.
    pub(crate) fn show(&mut self, now: Instant, counts: Counts, what: impl FnOnce() -> String) {
        if now < self.next {
            return;
        }
        self.next = now + self.interval();
        let seconds = now.duration_since(self.start).as_secs_f64();
        let line = format!(
            "{seconds:7.1} s  ok {}  failed {}  unknown {}  {}",
            counts.ok,
            counts.failed,
            counts.unknown,
            what()
        );
        // On a terminal, the new line replaces the old one.
        notice_raw(&if self.is_terminal { format!("\r{line}\x1b[K") } else { format!("{line}\n") });
    }

    /// Terminates the status line so that it stays visible.
    pub(crate) fn finish(&self) {
        if self.is_terminal {
            notice_raw("\n");
        }
    }
}

/// Writes a line to stderr.
pub(crate) fn notice(text: &str) {
    notice_raw(&format!("{text}\n"));
}

fn notice_raw(text: &str) {
    // If stderr is closed, there is nowhere to report the error.
    let _ = io::stderr().lock().write_all(text.as_bytes());
}

/// Writes the report to stdout.
pub(crate) fn print(report: &str) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(report.as_bytes())?;
    stdout.flush()
}
