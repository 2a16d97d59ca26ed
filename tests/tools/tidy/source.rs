//! Loads the repository's source files as lines.

use std::path::{Path, PathBuf};

/// One source file.
pub(crate) struct Source {
    /// The `/`-separated path relative to the repository root.
    pub(crate) path: String,
    pub(crate) lines: Vec<String>,
}

pub(crate) fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns all `.rs` files in the repository.
pub(crate) fn sources() -> Vec<Source> {
    let root = repository();
    let mut found = Vec::new();
    for package in ["raft", "maelstrom-adapter", "examples", "benches", "tests"] {
        collect(&root, &root.join(package), &mut found);
    }
    assert!(found.len() > 50, "found too few source files");
    found.sort_unstable_by(|one, other| one.path.cmp(&other.path));
    found
}

fn collect(root: &Path, directory: &Path, found: &mut Vec<Source>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            // Skip code that uses other libraries' names, which do not follow our rules.
            if !["target", "benches/peers", "tests/interop"].iter().any(|skipped| path.ends_with(skipped)) {
                collect(root, &path, found);
            }
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            let path = path.strip_prefix(root).unwrap().to_string_lossy().replace('\\', "/");
            found.push(Source { path, lines: text.lines().map(str::to_owned).collect() });
        }
    }
}

/// Returns whether the file is library code that applications link.
pub(crate) fn is_library(file: &Source) -> bool {
    let is_of_a_package = file.path.starts_with("raft/") || file.path.starts_with("maelstrom-adapter/");
    is_of_a_package && file.path.contains("/src/") && !file.path.contains("/bin/")
}

impl Source {
    /// Formats a line and its location for a failure message.
    pub(crate) fn at(&self, number: usize, line: &str) -> String {
        format!("{}:{number}: {}", self.path, line.trim())
    }
}
