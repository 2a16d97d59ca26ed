//! Checks that the documented code for `RawNode` and `Node` uses only the crates that its reader has.
//!
//! Doctests and examples cannot check this, because they can use every dependency of their package.

use std::collections::BTreeSet;

use super::{documents::read, expect_none, source::sources};

/// The crates below `quorate`, by their directory in `raft`.
const LOWER_CRATES: [&str; 5] = ["consensus", "log", "node", "tcp", "typed"];

/// Returns the lines of the code blocks whose language is one of `languages`, without hidden doctest lines.
fn code(text: &str, languages: &[&str]) -> String {
    let blocks = text.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'));
    let blocks = blocks.filter(|(info, _)| languages.contains(&info.split(',').next().unwrap()));
    let lines = blocks.flat_map(|(_, body)| body.lines());
    lines.filter(|line| !line.trim_start().starts_with("# ")).collect::<Vec<_>>().join("\n")
}

/// Removes the groups from imports such as `std::{time::Duration}`, because their paths start with modules.
fn without_import_groups(code: &str) -> String {
    let mut kept = String::new();
    let mut depth = 0;
    for character in code.chars() {
        match character {
            '{' if kept.ends_with("::") => depth += 1,
            '}' if depth > 0 => depth -= 1,
            _ if depth > 0 => {}
            _ => kept.push(character),
        }
    }
    kept
}

/// Returns a violation for each package that starts a path in `code` and is not `listed`.
fn unlisted(place: &str, code: &str, listed: &[String]) -> Vec<String> {
    let code = without_import_groups(code);
    let lines = code.lines().filter_map(|line| line.split("//").next());
    let paths = lines.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':'));
    let roots: BTreeSet<_> = paths.filter_map(|path| Some(path.split_once("::")?.0)).collect();
    let lock_file = read("Cargo.lock").replace('-', "_");
    let packages = roots.into_iter().filter(|root| lock_file.contains(&format!("name = \"{root}\"")));
    let missing = packages.filter(|package| !listed.iter().any(|name| name.replace('-', "_") == *package));
    missing.map(|package| format!("{place}: {package}")).collect()
}

#[test]
fn guide_pages_list_the_crates_that_their_code_uses() {
    let files = sources();
    let mut violations = Vec::new();
    // Excerpts omit the imports, so also check the examples that they come from.
    for (page, examples) in [
        ("docs/guide/raw_node.md", &["examples/raw_cluster/"][..]),
        ("docs/guide/nodes.md", &["examples/own_transport/", "examples/storage/"]),
        ("docs/guide/from_raft_rs.md", &[]),
    ] {
        let text = read(page);
        let manifest = code(&text, &["toml"]);
        let listed: Vec<_> =
            manifest.lines().filter_map(|line| Some(line.split_once(" = ")?.0.to_owned())).collect();
        violations.extend(unlisted(page, &code(&text, &["rust"]), &listed));
        for file in &files {
            if examples.iter().any(|example| file.path.starts_with(example)) {
                let source = file.lines.join("\n");
                let before_tests = source.split("#[test]").next().unwrap();
                violations.extend(unlisted(&format!("{page}, in {}", file.path), before_tests, &listed));
            }
        }
    }
    expect_none(&violations, "add these crates to a `toml` block of the page, or use a re-export");
}

#[test]
fn readme_examples_need_only_the_crate_that_they_show() {
    let readme = read("README.md");
    let (before_server, _) = readme.split_once("use quorate::{Replicated, Server};").unwrap();
    let levels = ["quorate-consensus", "quorate-node"].map(str::to_owned);
    let mut violations = unlisted("README.md", &code(before_server, &["rust"]), &levels);
    for name in LOWER_CRATES {
        let page = format!("raft/{name}/README.md");
        violations.extend(unlisted(&page, &code(&read(&page), &["rust"]), &[format!("quorate-{name}")]));
    }
    expect_none(&violations, "the reader does not have these crates; use a re-export");
}

#[test]
fn api_examples_of_lower_crates_need_only_those_crates_and_serde() {
    let mut listed = LOWER_CRATES.map(|name| format!("quorate-{name}")).to_vec();
    listed.push("serde".to_owned());
    let mut violations = Vec::new();
    for file in sources() {
        if LOWER_CRATES.iter().any(|name| file.path.starts_with(&format!("raft/{name}/src/"))) {
            let lines = file.lines.iter().map(|line| line.trim_start());
            let comments: Vec<_> =
                lines.filter_map(|line| line.strip_prefix("//!").or(line.strip_prefix("///"))).collect();
            let examples = code(&comments.join("\n"), &["", "no_run", "rust"]);
            violations.extend(unlisted(&file.path, &examples, &listed));
        }
    }
    expect_none(&violations, "the reader does not have these crates; use a re-export");
}
