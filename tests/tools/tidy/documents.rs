//! Checks that documentation links resolve and that code excerpts match the examples.

use std::{
    fs,
    path::{Component, Path, PathBuf},
};

use super::{
    expect_none,
    source::{repository, sources},
};

pub(crate) fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(repository().join(path)).unwrap()
}

/// Returns the paths of all Markdown files, relative to the repository root.
fn documents() -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(repository().join(&directory)).unwrap() {
            let entry = entry.unwrap();
            let (name, path) = (entry.file_name(), directory.join(entry.file_name()));
            let is_ours = !name.to_string_lossy().starts_with('.') && name != "target" && name != "store";
            if entry.file_type().unwrap().is_dir() && is_ours {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "md") {
                found.push(path);
            }
        }
    }
    assert!(found.len() > 20, "found too few Markdown files");
    found
}

/// Returns all link targets in `text`, skipping code blocks.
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

/// Returns the anchors of a document's headings, as GitHub generates them.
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

/// Returns the file that a link points to, if it is in the repository.
fn target(from: &Path, link: &str) -> Option<PathBuf> {
    // Only the READMEs that rustdoc includes may link to items.
    let is_item = link.contains("::") && from.ends_with("README.md") && !from.starts_with("docs");
    if is_item || link.contains("://") || link.starts_with("mailto:") {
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
fn links_between_documents_resolve() {
    let mut violations = Vec::new();
    for document in documents() {
        for link in links(&read(&document)) {
            let (address, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let Some(target) = target(&document, address).map(|target| plain(&target)) else { continue };
            let is_there = repository().join(&target).exists();
            let is_markdown = target.extension().is_some_and(|extension| extension == "md");
            let has_anchor =
                || anchor.is_empty() || !is_markdown || anchors(&read(&target)).iter().any(|a| a == anchor);
            if !is_there || !has_anchor() {
                violations.push(format!("{}: {link}", document.display()));
            }
        }
    }
    expect_none(&violations, "broken links");
}

/// Returns the directory of the package that contains a file.
fn package_of(path: &Path) -> Option<&Path> {
    path.ancestors().find(|directory| repository().join(directory).join("Cargo.toml").exists())
}

#[test]
fn published_readmes_link_only_within_their_package() {
    let is_published = |page: &&PathBuf| {
        let manifest = fs::read_to_string(repository().join(page.with_file_name("Cargo.toml")));
        page.ends_with("README.md") && manifest.is_ok_and(|manifest| manifest.contains("\"/README.md\""))
    };
    let documents = documents();
    let pages: Vec<_> = documents.iter().filter(is_published).collect();
    assert!(pages.len() > 5, "found too few published crates");
    let mut violations = Vec::new();
    for page in pages {
        for link in links(&read(page)) {
            let Some(target) = target(page, link.split('#').next().unwrap()) else { continue };
            if package_of(&plain(&target)) != package_of(page) {
                violations.push(format!("{}: {link}", page.display()));
            }
        }
    }
    expect_none(
        &violations,
        "these links point outside their package; mention the file without linking to it",
    );
}

/// Rustdoc cannot link to repository files, so comments refer to them by path.
#[test]
fn paths_in_documents_and_comments_exist() {
    let directories = ["benches/", "docs/", "examples/", "maelstrom-adapter/", "raft/", "tests/"];
    let pages = documents().into_iter().map(|page| (page.display().to_string(), read(page)));
    let comments = sources().into_iter().map(|file| {
        let comments = file.lines.into_iter().filter(|line| line.trim_start().starts_with("//"));
        (file.path, comments.collect())
    });
    let mut violations = Vec::new();
    for (path, text) in pages.chain(comments) {
        for quoted in text.split('`').filter(|text| directories.iter().any(|f| text.starts_with(f))) {
            let file = quoted.split_once("::").map_or(quoted, |(file, _)| file);
            // The path may also be relative to an enclosing package or module.
            if !Path::new(&path).ancestors().any(|base| repository().join(base).join(file).exists()) {
                violations.push(format!("{path}: {file}"));
            }
        }
    }
    expect_none(&violations, "these files do not exist");
}

/// Returns the text from the line `first` to the line `last`, without comment markers.
fn part(text: &str, first: &str, last: &str) -> String {
    let lines = text
        .lines()
        .map(|line| line.strip_prefix("//!").map_or(line, |line| line.strip_prefix(' ').unwrap_or(line)));
    let lines: Vec<_> = lines.skip_while(|line| *line != first).collect();
    let end = lines.iter().position(|line| *line == last);
    let end = end.unwrap_or_else(|| panic!("no line `{last}` found after `{first}`"));
    lines[..=end].join("\n")
}

#[test]
fn server_example_matches_in_readmes_and_crate_docs() {
    let program = |path| part(&read(path), "use quorate::{Replicated, Server};", "```");
    assert_eq!(program("README.md"), program("raft/server/README.md"));
    assert_eq!(program("README.md"), program("raft/server/src/lib.rs"));
}

#[test]
fn node_guide_starts_with_the_three_nodes_example() {
    let example = read("examples/three_nodes/node.rs").replace("pub(crate) ", "");
    let (_header, program) = example.split_once("\n\n").unwrap();
    assert!(read("docs/guide/nodes.md").contains(program), "copy the example into the guide");
}

/// Rustdoc does not compile these excerpts, so each must match consecutive lines of an example, ignoring
/// indentation.
#[test]
fn guide_excerpts_match_examples() {
    let unindented =
        |text: &str| text.lines().flat_map(|line| ["\n", line.trim()]).collect::<String>() + "\n";
    let files = ["main", "node", "storage", "tcp", "tests"];
    let mut files = files.map(|file| unindented(&read(format!("examples/raw_cluster/{file}.rs")))).to_vec();
    for file in ["service", "state", "transport"] {
        files.push(unindented(&read(format!("examples/own_transport/{file}.rs"))));
    }
    files.push(unindented(&read("examples/storage/tests.rs")));
    files.push(unindented(&read("tests/interop/src/import.rs")));
    let page =
        ["raw_node", "nodes", "from_raft_rs"].map(|page| read(format!("docs/guide/{page}.md"))).concat();
    let excerpts: Vec<_> =
        page.split("```rust,ignore\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    assert!(excerpts.len() > 10, "found too few excerpts in the guide");
    let is_outdated = |excerpt: &&str| !files.iter().any(|file| file.contains(&unindented(excerpt)));
    let violations: Vec<_> = excerpts.into_iter().filter(is_outdated).map(str::to_owned).collect();
    expect_none(&violations, "these guide excerpts are out of date; copy them from the examples");
}

#[test]
fn maelstrom_node_readme_matches_echo_example() {
    let example = read("maelstrom-adapter/examples/echo.rs");
    let (_, code) = example.split_once("\n\n").unwrap();
    let is_shown = read("maelstrom-adapter/node/README.md").contains(code);
    assert!(
        is_shown,
        "maelstrom-adapter/node/README.md is out of date; copy in maelstrom-adapter/examples/echo.rs \
         without its header comment"
    );
}

/// Returns whether Maelstrom accepts the nemesis and concurrency flags. The workbench is more permissive.
fn is_valid_for_maelstrom(flags: &str) -> bool {
    let value = |flag: &str| flags.split_whitespace().skip_while(|word| *word != flag).nth(1);
    let has_known_faults = matches!(value("--nemesis"), None | Some("partition"));
    let is_lin_kv = matches!(value("-w"), None | Some("lin-kv"));
    has_known_faults && (!is_lin_kv || matches!(value("--concurrency"), Some("2n" | "4n")))
}

#[test]
fn documented_commands_have_flags_that_maelstrom_accepts() {
    let mut commands = Vec::new();
    for file in sources().iter().filter(|file| file.path.starts_with("maelstrom-adapter/examples/")) {
        let header: String = file.lines.iter().map_while(|line| line.strip_prefix("//!")).collect();
        let command = header.split('`').find(|code| code.contains("workbench test "));
        let command =
            command.unwrap_or_else(|| panic!("{} does not document a workbench command", file.path));
        commands.push(format!("{}: {command}", file.path));
    }
    // Skip the workbench README, which documents faults that Maelstrom does not support.
    for page in documents().iter().filter(|page| !page.starts_with("maelstrom-adapter/workbench")) {
        for line in read(page).replace("\\\n", "").lines() {
            if line.contains("maelstrom test -") || line.contains("workbench test -") {
                commands.push(format!("{}: {line}", page.display()));
            }
        }
    }
    assert!(commands.len() > 15, "found too few documented commands");
    commands.retain(|command| !is_valid_for_maelstrom(command));
    expect_none(
        &commands,
        "Maelstrom 0.2.4 accepts only `--nemesis partition`, and lin-kv needs `--concurrency 2n` or `4n`",
    );
}

#[test]
fn every_kind_of_condition_is_in_the_guide() {
    let (table, guide) = (read("raft/env/src/health/kind.rs"), read("docs/guide/conditions.md"));
    let names: Vec<_> =
        table.lines().filter_map(|line| line.split_once(": \"")?.1.split('"').next()).collect();
    assert!(names.len() > 20, "cannot parse the condition table in kind.rs");
    let missing = names.into_iter().filter(|name| !guide.contains(&format!("| `{name}` |")));
    expect_none(
        &missing.map(str::to_owned).collect::<Vec<_>>(),
        "these conditions are missing from docs/guide/conditions.md",
    );
}

#[test]
fn documented_limits_match_constants() {
    // Each constant is listed in an HTML comment as `path: NAME = value`.
    let page = read("docs/guide/limits.md");
    let comments: Vec<_> = page.split("<!-- ").skip(1).filter_map(|rest| rest.split(" -->").next()).collect();
    assert!(comments.len() > 2, "cannot parse the constants in limits.md");
    let is_outdated = |comment: &&str| {
        let (path, constant) = comment.split_once(": ").unwrap();
        let (name, value) = constant.split_once(" = ").unwrap();
        let (name, value) = (format!("const {name}: "), format!(" = {value};"));
        !read(path).lines().any(|line| line.contains(&name) && line.ends_with(&value))
    };
    let violations: Vec<_> = comments.into_iter().filter(is_outdated).map(str::to_owned).collect();
    expect_none(&violations, "these constants differ from the code; update docs/guide/limits.md");
}

#[test]
fn guide_pages_with_code_are_compiled() {
    let included = read("tests/system/src/documents.rs");
    let pages = documents().into_iter().filter(|page| page.starts_with("docs/guide"));
    let with_code =
        pages.filter(|page| read(page).lines().any(|line| ["```rust", "```rust,no_run"].contains(&line)));
    let violations: Vec<_> =
        with_code.map(|page| page.display().to_string()).filter(|page| !included.contains(page)).collect();
    expect_none(&violations, "add these pages to tests/system/src/documents.rs");
}
