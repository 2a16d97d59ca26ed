//! Enforces the style rules in `CONTRIBUTING.md` that neither the compiler nor clippy checks.
//!
//! Each failure names the file and the line, and says what to write instead.

mod dependencies;
mod documents;
mod golden_files;
mod guarantees;
mod layers;
mod monitoring;
mod phrases;
mod source;

use source::{Source, is_library, repository, sources};

/// Fails if there are violations, listing one per line.
fn expect_none(violations: &[String], instead: &str) {
    assert!(violations.is_empty(), "{instead}:\n  {}", violations.join("\n  "));
}

/// Returns whether `text` contains `word` as a whole identifier.
fn names(text: &str, word: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    text.match_indices(word).any(|(start, _)| {
        let (before, after) = (&text[..start], &text[start + word.len()..]);
        !before.ends_with(is_part) && !after.starts_with(is_part)
    })
}

#[test]
fn public_errors_include_message_in_debug() {
    let library = sources().into_iter().filter(|file| file.path.starts_with("raft/") && is_library(file));
    let mut violations = Vec::new();
    for file in library {
        for (start, line) in file.lines.iter().enumerate() {
            let derives =
                line.contains("derive(") && names(line, "Debug") && line.contains("thiserror::Error");
            let mut items =
                file.lines[start..].iter().filter(|line| names(line, "enum") || names(line, "struct"));
            if derives && items.next().is_some_and(|item| item.starts_with("pub ")) {
                violations.push(file.at(start + 1, line));
            }
        }
    }
    expect_none(&violations, "public errors must not derive `Debug`; use `debug_with_message!` instead");
}

#[test]
fn every_file_starts_with_a_module_doc_comment() {
    let silent = |file: &&Source| !file.lines.first().is_some_and(|line| line.starts_with("//! "));
    let violations: Vec<_> = sources().iter().filter(silent).map(|file| file.path.clone()).collect();
    expect_none(&violations, "these files must start with a `//!` summary");
}

#[test]
fn every_module_is_listed_in_architecture_md() {
    let map = std::fs::read_to_string(repository().join("docs/ARCHITECTURE.md")).unwrap();
    let files = sources();
    // Check only the top-level directories in `raft/server/src`. Each one documents its own files.
    let directories =
        files.iter().filter_map(|file| file.path.strip_prefix("raft/server/src/")?.strip_suffix("/mod.rs"));
    let is_on_map =
        |directory: &str| map.contains(&format!("{directory}/")) || map.contains(&format!("`{directory}`"));
    let missing = directories.filter(|directory| !directory.contains('/') && !is_on_map(directory));
    let violations: Vec<_> = missing.map(str::to_owned).collect();
    expect_none(&violations, "these modules are not described in docs/ARCHITECTURE.md");
}

#[test]
fn features_and_request_stages_list_their_files() {
    let directories =
        ["client/handle", "client/queue", "client/route", "cluster", "connection", "rpc", "services"];
    let mut violations = Vec::new();
    for file in sources().iter().filter(|file| file.path.ends_with("/mod.rs") && !file.path.contains("tests"))
    {
        let Some(path) = file.path.strip_prefix("raft/server/src/") else { continue };
        if !directories.iter().any(|directory| path.starts_with(directory)) {
            continue;
        }
        let header: String = file.lines.iter().map_while(|line| line.strip_prefix("//!")).collect();
        let modules = file.lines.iter().filter_map(|line| line.strip_suffix(';')?.split_once("mod "));
        for (_, module) in modules.filter(|(_, module)| *module != "tests") {
            if !header.contains(&format!("[`{module}`]")) && !header.contains(&format!("]({module})")) {
                violations.push(format!("{}: {module}", file.path));
            }
        }
    }
    expect_none(&violations, "link these modules in the `//!` comment of their directory's top file");
}
