//! Records which test caught each mutant, so that the next run tries that test first.

use std::{collections::BTreeMap, fs, path::PathBuf};

use crate::Error;

/// The history file, relative to the repository root. Each line names a mutant, the check that caught it and,
/// if known, the test.
pub(crate) const FILE: &str = "tests/tools/mutants/caught_by.txt";

/// Maps each mutant's name to the check and test that caught it.
pub(crate) struct History {
    path: PathBuf,
    caught_by: BTreeMap<String, String>,
}

impl History {
    /// Reads the history file. A missing or unreadable file yields an empty history.
    pub(crate) fn open(path: PathBuf) -> Self {
        let text = fs::read_to_string(&path).unwrap_or_default();
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        Self { path, caught_by: lines.map(|(mutant, rest)| (mutant.to_owned(), rest.to_owned())).collect() }
    }

    /// Returns the check and test that caught a mutant.
    pub(crate) fn of(&self, mutant: &str) -> Option<(&str, Option<&str>)> {
        let mut words = self.caught_by.get(mutant)?.split(' ');
        Some((words.next()?, words.next()))
    }

    /// Records the check and test that caught a mutant.
    pub(crate) fn note(&mut self, mutant: &str, check: &str, test: Option<&str>) -> Result<(), Error> {
        let caught_by = test.map_or_else(|| check.to_owned(), |test| format!("{check} {test}"));
        self.caught_by.insert(mutant.to_owned(), caught_by);
        let lines: Vec<_> =
            self.caught_by.iter().map(|(mutant, rest)| format!("{mutant} {rest}\n")).collect();
        fs::write(&self.path, lines.concat()).map_err(Error::at(&self.path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_persists_across_runs_and_tolerates_a_corrupt_file() {
        let path = std::env::temp_dir().join(format!("quorate-mutants-{}.txt", std::process::id()));
        fs::write(&path, "corrupt").unwrap();
        let mut history = History::open(path.clone());
        assert_eq!(history.of("a"), None);
        history.note("a", "paper", Some("figure_8")).unwrap();
        history.note("b", "unit", None).unwrap();
        let history = History::open(path.clone());
        assert_eq!(
            [history.of("a"), history.of("b")],
            [Some(("paper", Some("figure_8"))), Some(("unit", None))]
        );
        fs::remove_file(path).unwrap();
    }
}
