//! What the command prints, and what it asks its user. `println` would panic if the reader has closed the
//! standard output.

use std::{
    fmt::Display,
    io::{self, IsTerminal as _, Write as _},
    time::{Duration, Instant},
};

use indicatif::{ProgressBar, ProgressStyle};
use quorate::admin::{AdminError, Operation};
use serde::Serialize;

use crate::{failure::Failure, options::Options};

/// How often the progress of an operation is updated.
const INTERVAL: Duration = Duration::from_millis(500);

/// If a reader such as `head` has closed the output, the command goes on, so that its exit code stays true.
pub(crate) fn print(line: impl Display) -> Result<(), Failure> {
    match writeln!(io::stdout(), "{line}") {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

pub(crate) fn print_json(value: &impl Serialize) -> Result<(), Failure> {
    print(serde_json::to_string_pretty(value).map_err(Failure::of)?)
}

/// Returns a progress bar, which is only visible on a terminal, and disappears when it is dropped.
pub(crate) fn progress_bar(template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_spinner());
    ProgressBar::no_length().with_style(style)
}

/// Asks the user for confirmation, and fails if it is refused. `consequences` describes in sentences what
/// will change.
pub(crate) fn confirm(options: &Options, consequences: &str, question: &str) -> Result<(), Failure> {
    if options.yes {
        eprintln!("{}", consequences.trim_start());
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        return Err(Failure::Usage(format!(
            "{}\nThere is no terminal to ask for confirmation: add --yes to confirm",
            consequences.trim_start()
        )));
    }
    eprint!("{consequences}\n{question} [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::Failed("nothing was done".to_owned())),
    }
}

/// Waits for the end of an operation. Meanwhile, a terminal shows what it waits for.
pub(crate) fn wait(options: &Options, mut operation: Operation) -> Result<(), Failure> {
    let bar = progress_bar("{spinner} {msg} ({elapsed})");
    let begin = Instant::now();
    let timeout = options.timeout.unwrap_or(Duration::MAX);
    loop {
        match operation.wait(timeout.saturating_sub(begin.elapsed()).min(INTERVAL)) {
            Err(AdminError::InProgress(blocker)) if begin.elapsed() < timeout => {
                bar.set_message(blocker);
                bar.tick();
            }
            end => {
                bar.finish_and_clear();
                let Err(AdminError::InProgress(blocker)) = end else { return Ok(end?) };
                return Err(Failure::InProgress(blocker));
            }
        }
    }
}
