//! Remembers which check has caught each mutant, so that the next run begins with it.

use std::{collections::BTreeMap, fs, path::PathBuf};

use crate::Error;

/// The check that has caught each mutant, by its name.
pub(crate) struct History {
    path: PathBuf,
    caught_by: BTreeMap<String, String>,
}

impl History {
    /// Reads the file. If there is none, or if it cannot be read, nothing is remembered.
    pub(crate) fn open(path: PathBuf) -> Self {
        let text = fs::read(&path).unwrap_or_default();
        Self { path, caught_by: serde_json::from_slice(&text).unwrap_or_default() }
    }

    pub(crate) fn of(&self, mutant: &str) -> Option<&str> {
        self.caught_by.get(mutant).map(String::as_str)
    }

    /// Records that this check has caught the mutant.
    pub(crate) fn note(&mut self, mutant: &str, check: &str) -> Result<(), Error> {
        self.caught_by.insert(mutant.to_owned(), check.to_owned());
        let failed = |source| Error::File { path: self.path.display().to_string(), source };
        let text = serde_json::to_vec_pretty(&self.caught_by).map_err(|error| failed(error.into()))?;
        fs::write(&self.path, text).map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_run_knows_the_check_and_a_damaged_file_is_no_obstacle() {
        let path = std::env::temp_dir().join(format!("quorate-mutants-{}.json", std::process::id()));
        fs::write(&path, "damaged").unwrap();
        let mut history = History::open(path.clone());
        assert_eq!(history.of("a"), None);
        history.note("a", "paper").unwrap();
        assert_eq!(History::open(path.clone()).of("a"), Some("paper"));
        fs::remove_file(path).unwrap();
    }
}
