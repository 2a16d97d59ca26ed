//! Options for comparisons, and reasons for skipping one.

use std::{fmt::Display, path::PathBuf, time::Duration};

use crate::Failure;

/// Options shared by all comparisons.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// The number of rounds. Each side is measured once per round.
    pub rounds: usize,
    /// The run time per side and round. Overrides the default passed to [`Options::turn`].
    pub turn: Option<Duration>,
    /// Whether instructions are counted too, where a comparison can do so.
    pub instructions: bool,
    /// A case is measured if its name has all of these words.
    pub words: Vec<String>,
    /// An existing scratch directory on a real disk: `target/compare`. Each comparison removes its own files.
    pub directory: PathBuf,
}

/// Why a comparison was skipped. This is only an error if the comparison was requested by name.
#[derive(Debug, thiserror::Error)]
pub enum Omitted {
    /// A required program is not installed.
    #[error("{program} is not installed; {remedy}")]
    Missing {
        /// The missing program.
        program: &'static str,
        /// How to install it.
        remedy: &'static str,
    },
    /// No case matches the filter.
    #[error("no case matches all of {words:?}; available cases:\n{names}")]
    NoCase {
        /// The filter words.
        words: Vec<String>,
        /// The available cases, one per line.
        names: String,
    },
}

impl Options {
    /// Returns the run time per side and round: the requested one, or else `default`.
    #[must_use]
    pub fn turn(&self, default: Duration) -> Duration {
        self.turn.unwrap_or(default)
    }

    /// Returns the cases whose names contain all filter words as whole, space-separated words.
    ///
    /// # Errors
    /// [`Omitted::NoCase`].
    pub fn select<C: Display>(&self, cases: impl IntoIterator<Item = C>) -> Result<Vec<C>, Failure> {
        let (selected, others): (Vec<_>, Vec<_>) =
            cases.into_iter().partition(|case| self.selects(&case.to_string()));
        if selected.is_empty() {
            let names: Vec<_> = others.iter().map(|case| format!("  {case}")).collect();
            return Err(Omitted::NoCase { words: self.words.clone(), names: names.join("\n") }.into());
        }
        Ok(selected)
    }

    /// Returns whether the case `name` matches the filter.
    #[must_use]
    pub fn selects(&self, name: &str) -> bool {
        self.words.iter().all(|word| name.split_whitespace().any(|part| part == word))
    }
}
