//! Terminal output and prompts. Avoids `println!`, which panics if the reader has closed stdout.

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

/// Prints a line. Ignores a broken pipe (from `| head`, for example), so that the exit code still reflects
/// the command's result.
pub(crate) fn print(line: impl Display) -> Result<(), Failure> {
    match writeln!(io::stdout(), "{}", printable(line)) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

/// Escapes all control characters but line feeds, because names and messages come from files and servers.
pub(crate) fn printable(text: impl Display) -> String {
    text.to_string().split('\n').map(quorate::internals::escape).collect::<Vec<_>>().join("\n")
}

pub(crate) fn print_json(value: &impl Serialize) -> Result<(), Failure> {
    print(serde_json::to_string_pretty(value).map_err(Failure::of)?)
}

/// Returns a progress bar, which is only visible on a terminal, and disappears when it is dropped.
pub(crate) fn progress_bar(template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_spinner());
    ProgressBar::no_length().with_style(style)
}

/// Prints `consequences` and asks for confirmation. Fails if the user declines.
pub(crate) fn confirm(options: &Options, consequences: &str, question: &str) -> Result<(), Failure> {
    let consequences = printable(consequences);
    if options.yes {
        eprintln!("{}", consequences.trim_start());
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        return Err(Failure::Usage(format!(
            "{}\nCannot ask for confirmation without a terminal; add --yes to confirm",
            consequences.trim_start()
        )));
    }
    eprint!("{consequences}\n{question} [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::Failed("canceled; nothing was changed".to_owned())),
    }
}

/// Waits for an operation to complete. On a terminal, a spinner shows what is blocking it.
pub(crate) fn wait(options: &Options, mut operation: Operation) -> Result<(), Failure> {
    let bar = progress_bar("{spinner} {msg} ({elapsed})");
    let begin = Instant::now();
    let timeout = options.timeout.unwrap_or(Duration::MAX);
    loop {
        match operation.wait(timeout.saturating_sub(begin.elapsed()).min(INTERVAL)) {
            Err(AdminError::InProgress(blocker)) if begin.elapsed() < timeout => {
                bar.set_message(printable(blocker));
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
