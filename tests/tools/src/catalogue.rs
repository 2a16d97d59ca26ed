//! The mutants: the original code, the replacement, and the error that it causes.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde::Deserialize;

/// A change of one or two lines that breaks something.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Mutant {
    pub(crate) name: String,
    /// The name of its file in the catalogue.
    #[serde(skip)]
    pub(crate) topic: String,
    /// The path from the root of the repository, with `/`.
    pub(crate) file: String,
    /// What goes wrong, in one sentence.
    pub(crate) wrong: String,
    /// The id of the same bug, if it is a known one. `raft/consensus/tests/known_bugs/main.rs` explains the ids.
    pub(crate) known_bug: Option<String>,
    /// The check that must catch it, unless any check is sufficient.
    pub(crate) check: Option<String>,
    /// The original code. It must be in the file exactly once.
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

/// Why a mutant cannot be created.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CatalogueError {
    #[error("{path} cannot be read: {source}")]
    Unreadable { path: String, source: std::io::Error },
    #[error("{path} is no list of mutants: {source}")]
    Malformed { path: String, source: Box<toml::de::Error> },
    #[error("mutant {mutant}: its text stands {count} times in {file}, not once: {}\n{text}", advice(*.count))]
    Moved { mutant: String, file: String, count: usize, text: String },
}

fn advice(count: usize) -> &'static str {
    if count == 0 {
        "the code has changed, so write down what stands there now"
    } else {
        "add a line of what stands around it"
    }
}

/// Returns all mutants, ordered by topic, and in the order of the catalogue.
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
    /// Returns whether it matches one of the filters.
    pub(crate) fn is_meant_by(&self, filters: &[String]) -> bool {
        let of_bug = |filter: &str| self.known_bug.as_ref().is_some_and(|bug| bug == filter);
        filters.iter().any(|filter| {
            self.topic == *filter
                || self.name.contains(filter.as_str())
                || self.file == *filter
                || of_bug(filter)
        })
    }

    /// Returns the folder of the package whose code it changes.
    pub(crate) fn package(&self) -> &str {
        self.file.split_once("/src/").map_or("", |(package, _)| package)
    }

    /// Returns the text of the file with the change.
    ///
    /// # Errors
    /// Returns [`CatalogueError::Moved`] if the original code is not in the file exactly once.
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
            assert!(names.insert(mutant.name.clone()), "there are two mutants {}", mutant.name);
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
        assert!(gone.contains("stands 0 times") && gone.contains("the code has changed"), "{gone}");
        let twice = mutant.change(&mutant.out.repeat(2)).unwrap_err().to_string();
        assert!(twice.contains("stands 2 times") && twice.contains("around it"), "{twice}");
    }
}
