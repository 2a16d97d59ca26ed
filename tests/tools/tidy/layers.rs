//! Checks that the modules in the `quorate` and `quorate-node` crates form acyclic layers.

use std::collections::BTreeMap;

use super::{
    expect_none,
    source::{Source, sources},
};

/// The modules in `raft/server/src`, from the lowest layer to the highest. A module may import only earlier ones.
const SERVER_LAYERS: &str = "task sessions state metadata status protocol connection error data_dir backup recovery replica client admin services \
    cluster rpc dashboard server group_api internals";

/// The modules in `raft/node/src`, from lowest to highest. Each line is a layer in `docs/ARCHITECTURE.md`.
const NODE_LAYERS: &str = "\
    clock log_time options error request metrics leadership status state_machine epoch_header export transport \
    report job_queue snapshotter writer fetcher applier \
    driver quiesce \
    main_loop \
    handle node internals";

/// Returns a file's code without comments or the trailing test module.
fn code(file: &Source) -> String {
    let lines = file.lines.iter().take_while(|line| *line != "mod tests {");
    lines.map(|line| line.split("//").next().unwrap()).collect::<Vec<_>>().join("\n")
}

/// Returns the first segment of each path at the start of `text`: `{a::b, c::{d, e}}; ...` yields `a` and
/// `c`.
fn roots(text: &str) -> Vec<&str> {
    let word = |at: usize| text[at..].trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next();
    if !text.starts_with('{') {
        return word(0).into_iter().collect();
    }
    let (mut depth, mut roots) = (0, Vec::new());
    for (at, c) in text.char_indices() {
        depth += i32::from(c == '{') - i32::from(c == '}');
        match depth {
            0 => break,
            1 if c == '{' || c == ',' => roots.extend(word(at + 1)),
            _ => {}
        }
    }
    roots
}

/// Maps each name that the crate root re-exports from one of its `layers` to the defining module.
fn homes(root: &Source, layers: &[&str]) -> BTreeMap<String, String> {
    let code = code(root);
    let (_, exports) = code.split_once("pub use self::{").unwrap();
    let (exports, _) = exports.split_once("\n};").unwrap();
    let mut homes = BTreeMap::new();
    let mut module = "";
    for line in exports.lines() {
        // Each module's re-exports start on a line that is indented one level.
        if let Some(path) = line.strip_prefix("    ").filter(|path| path.starts_with(char::is_alphabetic)) {
            module = roots(path)[0];
        }
        let names = line.split(|c: char| !c.is_alphanumeric() && c != '_');
        for name in names.filter(|name| !name.is_empty() && !layers.contains(name)) {
            homes.insert(name.to_owned(), module.to_owned());
        }
    }
    homes
}

/// Returns the paths in the crate at `directory` that refer to a higher layer.
fn upward_paths(directory: &str, layers: &str) -> Vec<String> {
    let layers: Vec<_> = layers.split_whitespace().collect();
    let files = sources();
    let root = format!("{directory}lib.rs");
    let homes = homes(files.iter().find(|file| file.path == root).unwrap(), &layers);
    let layer = |name: &str| {
        let module = homes.get(name).map_or(name, String::as_str);
        layers.iter().position(|layer| *layer == module)
    };
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| !file.path.contains("tests") && file.path != root) {
        let Some(path) = file.path.strip_prefix(directory) else { continue };
        let module = path.split(['/', '.']).next().unwrap();
        let own = layer(module).unwrap_or_else(|| panic!("module {module} is not assigned to a layer"));
        for name in code(file).split("crate::").skip(1).flat_map(roots) {
            if layer(name) > Some(own) {
                violations.push(format!("{}: {name}", file.path));
            }
        }
    }
    violations
}

#[test]
fn modules_import_only_lower_layers() {
    assert_eq!(roots("{a::b,\n c::{d, e}}; f, g"), ["a", "c"]);
    let mut violations = upward_paths("raft/server/src/", SERVER_LAYERS);
    violations.extend(upward_paths("raft/node/src/", NODE_LAYERS));
    expect_none(
        &violations,
        "these paths refer to a higher layer (see tests/tools/tidy/layers.rs); move the shared code to a \
         lower one",
    );
}
