//! Checks documents: their links must work, and the code in them must be the code of the examples.

use std::{
    fs,
    path::{Component, Path, PathBuf},
};

use super::{expect_none, source::repository};

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(repository().join(path)).unwrap()
}

/// Returns all Markdown files, with paths from the root of the repository.
fn documents() -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![PathBuf::new()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(repository().join(&folder)).unwrap() {
            let entry = entry.unwrap();
            let (name, path) = (entry.file_name(), folder.join(entry.file_name()));
            let is_ours = !name.to_string_lossy().starts_with('.') && name != "target" && name != "store";
            if entry.file_type().unwrap().is_dir() && is_ours {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "md") {
                found.push(path);
            }
        }
    }
    assert!(found.len() > 20, "the documents are not where they are looked for");
    found
}

/// Returns the targets of all links in a text, except for those in code.
fn links(text: &str) -> Vec<String> {
    let mut is_code = false;
    let mut found = Vec::new();
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        }
        if !is_code {
            let targets = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
            found.extend(targets.map(str::to_owned));
        }
    }
    found
}

/// Returns the anchors of a document's headings, as GitHub and rustdoc generate them.
fn anchors(text: &str) -> Vec<String> {
    let headings = text.lines().filter(|line| line.starts_with('#') && line.contains("# "));
    let anchor = |heading: &str| -> String {
        let kept = heading
            .trim_start_matches('#')
            .trim()
            .chars()
            .filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        kept.map(|c| if c == ' ' { '-' } else { c.to_ascii_lowercase() }).collect()
    };
    headings.map(anchor).collect()
}

/// Returns the file that a link leads to, if it is in the repository.
fn target(from: &Path, link: &str) -> Option<PathBuf> {
    // This is a page of the guide.
    if let Some(page) = link.strip_prefix("super::") {
        return Some(from.with_file_name(page).with_extension("md"));
    }
    if link.contains("::") || link.contains("://") || link.starts_with("mailto:") {
        return None;
    }
    Some(if link.is_empty() { from.to_owned() } else { from.parent()?.join(link) })
}

/// Removes `..` from a path.
fn plain(path: &Path) -> PathBuf {
    path.components().fold(PathBuf::new(), |mut plain, component| {
        if component == Component::ParentDir {
            plain.pop();
        } else {
            plain.push(component);
        }
        plain
    })
}

#[test]
fn links_between_documents_lead_somewhere() {
    let mut offences = Vec::new();
    for document in documents() {
        for link in links(&read(&document)) {
            let (address, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let Some(target) = target(&document, address).map(|target| plain(&target)) else { continue };
            let is_there = repository().join(&target).exists();
            let is_markdown = target.extension().is_some_and(|extension| extension == "md");
            let has_anchor =
                || anchor.is_empty() || !is_markdown || anchors(&read(&target)).iter().any(|a| a == anchor);
            if !is_there || !has_anchor() {
                offences.push(format!("{}: {link}", document.display()));
            }
        }
    }
    expect_none(&offences, "these links lead nowhere");
}

/// Rustdoc cannot link to the files of the repository, so the guide names them by their paths.
#[test]
fn files_that_the_guide_names_exist() {
    let folders = ["docs/", "examples/", "maelstrom-adapter/", "raft/", "tests/"];
    let mut offences = Vec::new();
    for page in documents().iter().filter(|path| path.starts_with("docs/guide")) {
        for quoted in read(page).split('`').filter(|text| folders.iter().any(|f| text.starts_with(f))) {
            let file = quoted.split_once("::").map_or(quoted, |(file, _)| file);
            if !repository().join(file).exists() {
                offences.push(format!("{}: {file}", page.display()));
            }
        }
    }
    expect_none(&offences, "these files do not exist");
}

/// Returns the text from the line `first` to the line `last`, without comment markers.
fn part(text: &str, first: &str, last: &str) -> String {
    let lines = text
        .lines()
        .map(|line| line.strip_prefix("//!").map_or(line, |line| line.strip_prefix(' ').unwrap_or(line)));
    let lines: Vec<_> = lines.skip_while(|line| *line != first).collect();
    let end = lines.iter().position(|line| *line == last);
    let end = end.unwrap_or_else(|| panic!("there is no line `{last}` after `{first}`"));
    lines[..=end].join("\n")
}

#[test]
fn the_first_pages_show_the_code_that_runs() {
    let state = |path| part(&read(path), "#[derive(Clone, Default, Serialize, Deserialize)]", "}");
    let machine = |path| part(&read(path), "impl Replicated for Queue {", "}");
    let program = |path| part(&read(path), "use std::collections::VecDeque;", "```");
    for shown in ["README.md", "raft/src/lib.rs"] {
        assert_eq!(state(shown), state("examples/quickstart.rs"), "{shown}");
        assert_eq!(machine(shown), machine("examples/quickstart.rs"), "{shown}");
    }
    assert_eq!(program("README.md"), program("raft/src/lib.rs"));
}

#[test]
fn the_guide_shows_the_example_with_axum_as_it_is() {
    let example = read("examples/axum/src/main.rs");
    let example = example.split("\n#[cfg(test)]").next().unwrap();
    let is_shown = read("docs/guide/async_programs.md").contains(example);
    assert!(is_shown, "copy examples/axum/src/main.rs into docs/guide/async_programs.md, without its tests");
}

/// Rustdoc does not compile these excerpts. Each must be a sequence of whole lines of the example, apart from indentation.
#[test]
fn the_guide_shows_excerpts_of_the_examples_as_they_are() {
    let unindented =
        |text: &str| text.lines().flat_map(|line| ["\n", line.trim()]).collect::<String>() + "\n";
    let files = ["main", "node", "storage", "tcp", "tests", "../three_nodes"];
    let files = files.map(|file| unindented(&read(format!("examples/raw_cluster/{file}.rs"))));
    let page = read("docs/guide/raw_node.md") + &read("docs/guide/nodes.md");
    let excerpts: Vec<_> =
        page.split("```rust,ignore\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    assert!(excerpts.len() > 10, "the excerpts are not where they are looked for");
    let is_outdated = |excerpt: &&str| !files.iter().any(|file| file.contains(&unindented(excerpt)));
    let offences: Vec<_> = excerpts.into_iter().filter(is_outdated).map(str::to_owned).collect();
    expect_none(&offences, "copy these from the examples into the guide again");
}

#[test]
fn the_guide_shows_the_first_maelstrom_node_as_it_is() {
    let example = read("maelstrom-adapter/examples/echo.rs");
    let (_, code) = example.split_once("\n\n").unwrap();
    for shown in ["docs/guide/maelstrom.md", "maelstrom-adapter/node/README.md"] {
        assert!(
            read(shown).contains(code),
            "copy maelstrom-adapter/examples/echo.rs into {shown}, without its head"
        );
    }
}

#[test]
fn the_guide_shows_the_versions_of_a_program_that_a_test_updates() {
    let page = read("docs/guide/upgrades.md");
    for version in 1..=3 {
        let program = format!("raft/tests/nodes/program_versions/version_{version}.rs");
        let text = read(&program);
        let (_, code) = text.split_once("\n\n").unwrap();
        assert!(page.contains(code), "copy {program} into docs/guide/upgrades.md, without its head");
    }
}
