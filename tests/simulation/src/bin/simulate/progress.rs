//! Shows a progress bar on a terminal, or prints periodic progress lines otherwise.

use std::{
    fmt::Write as _,
    io::{self, IsTerminal as _},
    time::{Duration, Instant},
};

use indicatif::{ProgressBar, ProgressStyle};

use crate::{batch::Limits, summary::Summary};

/// The interval between progress lines if stderr is not a terminal.
const PLAIN: Duration = Duration::from_secs(30);

/// Shows the progress of simulations.
pub(crate) struct Progress {
    bar: Option<ProgressBar>,
    began: Instant,
    /// When the last progress line was printed. Only used without a bar.
    told: Instant,
}

impl Progress {
    /// Creates a progress display, which uses a bar only if stderr is a terminal.
    #[must_use]
    pub(crate) fn new(limits: Limits) -> Self {
        let now = Instant::now();
        let bar = if io::stderr().is_terminal() { Some(bar(limits)) } else { None };
        Self { bar, began: now, told: now }
    }

    /// Updates the progress bar or, without a bar, prints a progress line if one is due.
    pub(crate) fn show(&mut self, summary: &Summary) {
        let elapsed = self.began.elapsed();
        if let Some(bar) = &self.bar {
            bar.set_position(summary.seeds());
            bar.set_message(words(summary, elapsed));
        } else if self.told.elapsed() >= PLAIN {
            self.told = Instant::now();
            eprintln!("{} seeds, {}", summary.seeds(), words(summary, elapsed));
        }
    }

    /// Hides the progress bar while `print` runs.
    pub(crate) fn pause<T>(&self, print: impl FnOnce() -> T) -> T {
        match &self.bar {
            Some(bar) => bar.suspend(print),
            None => print(),
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

fn bar(limits: Limits) -> ProgressBar {
    let (bar, template) = match limits.seeds {
        Some(seeds) => (ProgressBar::new(seeds), "{bar:24} {pos}/{len} seeds, {msg}"),
        None => (ProgressBar::new_spinner(), "{spinner} {pos} seeds, {msg}"),
    };
    let style = ProgressStyle::with_template(template);
    bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

fn words(summary: &Summary, elapsed: Duration) -> String {
    let seconds = elapsed.as_secs_f64().max(0.001);
    let simulated = summary.simulated().as_secs_f64();
    let mut words = format!("{:.1}/s, ", summary.seeds() as f64 / seconds);
    let hours = simulated / 3600.0;
    let times = simulated / seconds;
    let faults = summary.faults();
    let _ = write!(words, "{hours:.1} h simulated, {times:.0} × real time, {faults} faults");
    if summary.violations() > 0 {
        let _ = write!(words, ", {} violations", summary.violations());
    }
    words
}
