//! The mutant catalog. Each entry gives the original code, its replacement and the resulting bug.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde::Deserialize;

/// A one- or two-line change that introduces a bug.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Mutant {
    pub(crate) name: String,
    /// The name of the catalog file that defines the mutant.
    #[serde(skip)]
    pub(crate) topic: String,
    /// The `/`-separated path relative to the repository root.
    pub(crate) file: String,
    /// A one-sentence description of the bug.
    pub(crate) wrong: String,
    /// The ID of the known bug that the mutant reproduces, if any. `raft/consensus/tests/scenarios/main.rs`
    /// explains the IDs.
    pub(crate) known_bug: Option<String>,
    /// The check that must catch the mutant, or `None` if any check will do.
    pub(crate) check: Option<String>,
    /// The original code, which must occur exactly once in the file.
    out: String,
    /// The replacement.
    #[serde(rename = "in")]
    into: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Topic {
    mutant: Vec<Mutant>,
}

/// An error loading or applying a mutant.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CatalogueError {
    #[error("cannot read {path}: {source}")]
    Unreadable { path: String, source: std::io::Error },
    #[error("cannot parse mutants in {path}: {source}")]
    Malformed { path: String, source: Box<toml::de::Error> },
    #[error("mutant {mutant}: pattern occurs {count} times in {file}, expected once; {}\n{text}", advice(*.count))]
    Moved { mutant: String, file: String, count: usize, text: String },
}

fn advice(count: usize) -> &'static str {
    if count == 0 { "update it to match the current code" } else { "add a line of context" }
}

/// Returns all mutants, sorted by topic and then in definition order.
pub(crate) fn load(root: &Path) -> Result<Vec<Mutant>, CatalogueError> {
    let directory = root.join("tests/tools/mutants/catalogue");
    let unreadable = |path: &Path| {
        let path = path.display().to_string();
        move |source| CatalogueError::Unreadable { path, source }
    };
    let entries = fs::read_dir(&directory).map_err(unreadable(&directory))?;
    let mut paths: Vec<PathBuf> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "toml"));
    paths.sort();
    let mut mutants = Vec::new();
    for path in paths {
        let text = fs::read_to_string(&path).map_err(unreadable(&path))?;
        let topic: Topic = toml::from_str(&text).map_err(|source| CatalogueError::Malformed {
            path: path.display().to_string(),
            source: Box::new(source),
        })?;
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        mutants.extend(topic.mutant.into_iter().map(|mutant| Mutant { topic: name.clone(), ..mutant }));
    }
    Ok(mutants)
}

impl Mutant {
    /// Returns whether the mutant matches any of the filters.
    pub(crate) fn matches_any(&self, filters: &[String]) -> bool {
        let of_bug = |filter: &str| self.known_bug.as_ref().is_some_and(|bug| bug == filter);
        filters.iter().any(|filter| {
            self.topic == *filter
                || self.name.contains(filter.as_str())
                || self.file == *filter
                || of_bug(filter)
        })
    }

    /// Returns the directory of the package that the mutant modifies.
    pub(crate) fn package(&self) -> &str {
        self.file.split_once("/src/").map_or("", |(package, _)| package)
    }

    /// Returns the file contents with the mutation applied.
    ///
    /// # Errors
    /// Returns [`CatalogueError::Moved`] unless the original code occurs exactly once in the file.
    pub(crate) fn change(&self, original: &str) -> Result<String, CatalogueError> {
        let count = original.matches(&self.out).count();
        if count == 1 {
            Ok(original.replacen(&self.out, &self.into, 1))
        } else {
            let (mutant, file, text) = (self.name.clone(), self.file.clone(), self.out.clone());
            Err(CatalogueError::Moved { mutant, file, count, text })
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn root() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
    }

    #[test]
    fn every_mutant_pattern_occurs_in_the_code_exactly_once() {
        for mutant in load(&root()).unwrap() {
            let original = fs::read_to_string(root().join(&mutant.file)).unwrap();
            let changed = mutant.change(&original).unwrap_or_else(|error| panic!("{error}"));
            assert_ne!(changed, original, "{} changes nothing", mutant.name);
        }
    }

    #[test]
    fn names_are_unique() {
        let mut names = BTreeSet::new();
        for mutant in load(&root()).unwrap() {
            assert!(names.insert(mutant.name.clone()), "duplicate mutant name {}", mutant.name);
        }
    }

    /// Returns the comment lines of all `.rs` files at or below `path`.
    fn comments(path: &Path) -> String {
        if path.is_dir() && !path.ends_with("target") {
            fs::read_dir(path).unwrap().map(|entry| comments(&entry.unwrap().path())).collect()
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(path).unwrap();
            text.lines().filter(|line| line.trim_start().starts_with("//")).collect()
        } else {
            String::new()
        }
    }

    #[test]
    fn every_known_bug_of_a_mutant_is_described_in_a_comment() {
        let text = ["raft", "tests"].map(|directory| comments(&root().join(directory))).concat();
        for mutant in load(&root()).unwrap() {
            if let Some(bug) = &mutant.known_bug {
                assert!(text.contains(&format!(" {bug}: ")), "{}: no comment describes {bug}", mutant.name);
            }
        }
    }

    #[test]
    fn missing_and_ambiguous_patterns_give_different_errors() {
        let mutant = load(&root()).unwrap().swap_remove(0);
        let gone = mutant.change("other text").unwrap_err().to_string();
        assert!(gone.contains("occurs 0 times") && gone.contains("match the current code"), "{gone}");
        let twice = mutant.change(&mutant.out.repeat(2)).unwrap_err().to_string();
        assert!(twice.contains("occurs 2 times") && twice.contains("line of context"), "{twice}");
    }
}
