//! Shows the progress of long operations.

use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use quorate::client::{Operation, OperationError};

use crate::{failure::Failure, options::duration};

/// The options for waiting until an operation is done.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Spinner {
    /// How long to wait for the end. After that, the cluster continues the operation without this command [default:
    /// until it is done]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    timeout: Option<Duration>,
}

/// How often the progress is updated.
const ROUND: Duration = Duration::from_millis(500);

impl Spinner {
    /// Waits for the end of an operation. Meanwhile, a terminal shows that it is still running, together with the text
    /// that `news` returns.
    pub(crate) fn for_end_of(
        self,
        mut operation: Operation,
        what: &str,
        news: impl Fn() -> Option<String>,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        // This is only visible on a terminal.
        let bar = ProgressBar::new_spinner().with_style(style("{spinner} {msg} ({elapsed})"));
        loop {
            let left =
                self.timeout.map_or(ROUND, |timeout| timeout.saturating_sub(began.elapsed()).min(ROUND));
            match operation.wait(left) {
                Err(OperationError::InProgress(_))
                    if self.timeout.is_none_or(|timeout| began.elapsed() < timeout) =>
                {
                    let news = if bar.is_hidden() { None } else { news() };
                    bar.set_message(news.map_or_else(|| what.to_owned(), |news| format!("{what}: {news}")));
                    bar.tick();
                }
                end => {
                    bar.finish_and_clear();
                    return Ok(end?);
                }
            }
        }
    }
}

/// Returns a progress bar for something of known length. It is only visible on a terminal.
pub(crate) fn bar(template: &str) -> ProgressBar {
    ProgressBar::new(0).with_style(style(template))
}

/// Parses a template. The templates in this program are valid. If one were not, the default style would be used.
fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_spinner())
}
