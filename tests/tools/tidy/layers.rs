//! Checks that the modules in the `quorate`, `quorate-node` and `quorate-simulator` crates form acyclic layers.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    documents::read,
    expect_none,
    source::{Source, sources},
};

/// The modules in `raft/server/src`, from the lowest layer to the highest. A module may import only earlier ones.
const SERVER_LAYERS: &str = "task sessions state metadata status protocol connection error data_dir backup recovery replica client admin services \
    cluster rpc dashboard server group_api internals";

/// The layers inside a module of the server, from the bottom up. Modules in one layer may not import each other.
const SERVER_SUBLAYERS: [(&str, &[&str]); 2] = [
    ("client", &["error", "route", "queue", "handle"]),
    (
        "cluster",
        &["upgrade", "bootstrap divergence skip backup", "membership repair", "monitoring", "operations"],
    ),
];

/// The modules in `raft/node/src`, from lowest to highest. Each line is a layer in `docs/ARCHITECTURE.md`.
const NODE_LAYERS: &str = "\
    clock log_time options error request metrics leadership status state_machine epoch_header export transport \
    report job_queue snapshotter writer fetcher applier \
    driver \
    host main_loop \
    handle node internals";

/// Returns a file's code without comments or the trailing test module.
fn code(file: &Source) -> String {
    let lines = file.lines.iter().take_while(|line| *line != "mod tests {");
    lines.map(|line| line.split("//").next().unwrap()).collect::<Vec<_>>().join("\n")
}

/// Expands the path or `use` tree at the start of `text`: `a::{b, c::d}; ...` yields `a::b` and `a::c::d`.
fn expand(text: &str) -> Vec<Vec<&str>> {
    let mut paths = Vec::new();
    let mut path = Vec::new();
    // The length of the path at each open brace.
    let mut prefixes = Vec::new();
    let mut rest = text;
    loop {
        rest = rest.trim_start();
        if let Some(inner) = rest.strip_prefix('{') {
            prefixes.push(path.len());
            rest = inner;
            continue;
        }
        let length = rest.find(|c: char| !c.is_alphanumeric() && !"_*".contains(c));
        let (name, after) = rest.split_at(length.unwrap_or(rest.len()));
        path.push(name);
        if let Some(next) = after.strip_prefix("::") {
            rest = next;
            continue;
        }
        if !name.is_empty() {
            paths.push(path.clone());
        }
        let Some(prefix) = prefixes.last() else { return paths };
        path.truncate(*prefix);
        let end = after.find([',', '}']).unwrap();
        if after[end..].starts_with('}') {
            prefixes.pop();
        }
        rest = &after[end + 1..];
    }
}

/// Returns the paths in a file that start with `crate` or `super`, relative to the crate root. `module` is its own
/// path.
fn imports<'a>(code: &'a str, module: &[&'a str]) -> Vec<Vec<&'a str>> {
    let mut imports = Vec::new();
    for (start, _) in code.match_indices("crate::") {
        imports.extend(expand(&code[start..]).into_iter().map(|path| path[1..].to_vec()));
    }
    for (start, _) in code.match_indices("super::").filter(|(start, _)| !code[..*start].ends_with("::")) {
        for path in expand(&code[start..]) {
            let steps = path.iter().take_while(|name| **name == "super").count();
            imports.push([&module[..module.len().saturating_sub(steps)], &path[steps..]].concat());
        }
    }
    imports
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
            module = path.split([':', ',']).next().unwrap();
        }
        let names = line.split(|c: char| !c.is_alphanumeric() && c != '_');
        for name in names.filter(|name| !name.is_empty() && !layers.contains(name)) {
            homes.insert(name.to_owned(), module.to_owned());
        }
    }
    homes
}

/// Returns whether a file in the module `from` may not import `to`, given the `sublayers` of the directory that has
/// both. A name in no layer belongs to the directory's own file, which is above them all.
fn breaks_sublayers(sublayers: &[&str], from: &str, to: &str) -> bool {
    let layer = |name| sublayers.iter().position(|layer| layer.split(' ').any(|module| module == name));
    let own = layer(from).unwrap_or_else(|| panic!("module {from} is not assigned to a layer"));
    from != to && layer(to).is_none_or(|other| other >= own)
}

/// Returns the paths in the crate at `directory` that refer to a higher layer.
fn upward_paths(directory: &str, layers: &str, inner: &[(&str, &[&str])]) -> Vec<String> {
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
        let module: Vec<_> = path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
        let own =
            layer(module[0]).unwrap_or_else(|| panic!("module {} is not assigned to a layer", module[0]));
        let sublayers = inner.iter().find(|(name, _)| *name == module[0]).map(|(_, sublayers)| *sublayers);
        for import in imports(&code(file), &module) {
            let is_upward = match (sublayers, &module[..], &import[..]) {
                (Some(sublayers), [outer, from, ..], [same, to, ..]) if outer == same => {
                    breaks_sublayers(sublayers, from, to)
                }
                _ => layer(import[0]) > Some(own),
            };
            if is_upward {
                violations.push(format!("{}: {}", file.path, import.join("::")));
            }
        }
    }
    violations
}

#[test]
fn imports_are_expanded_and_resolved() {
    let code = "use super::super::a; use super::b::{c as _, d::*}; use crate::{\n e::{f, g},\n h,\n}; crate::i::j(k, l)";
    let paths: Vec<_> = imports(code, &["x", "y", "z"]).iter().map(|path| path.join("::")).collect();
    assert_eq!(paths, ["e::f", "e::g", "h", "i::j", "x::a", "x::y::b::c", "x::y::b::d::*"]);
}

#[test]
fn modules_import_only_lower_layers() {
    let mut violations = upward_paths("raft/server/src/", SERVER_LAYERS, &SERVER_SUBLAYERS);
    violations.extend(upward_paths("raft/node/src/", NODE_LAYERS, &[]));
    expect_none(
        &violations,
        "these paths refer to a higher layer (see tests/tools/tidy/layers.rs); move the shared code to a \
         lower one",
    );
}

/// Returns the modules in the second column of the map in the simulator's README, from lowest to highest.
fn simulator_layers() -> String {
    let readme = read("raft/simulator/README.md");
    let cells = readme.lines().filter_map(|line| line.strip_prefix('|')?.split('|').nth(1));
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect::<Vec<_>>().join(" ")
}

/// Returns the modules in the crate at `directory` that a sibling imports, directly or not, although they import it.
fn cycles(directory: &str) -> Vec<String> {
    let mut edges = BTreeSet::new();
    for file in sources().iter().filter(|file| !file.path.contains("tests")) {
        let Some(path) = file.path.strip_prefix(directory) else { continue };
        let module: Vec<_> = path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
        for import in imports(&code(file), &module) {
            if let Some(depth) = module.iter().zip(&import).position(|(own, other)| own != other) {
                edges.insert((module[..=depth].join("::"), import[..=depth].join("::")));
            }
        }
    }
    // Remove the modules that import nothing or that nothing imports, until only cycles remain.
    loop {
        let before = edges.clone();
        edges.retain(|(from, to)| {
            before.iter().any(|(next, _)| next == to) && before.iter().any(|(_, previous)| previous == from)
        });
        if edges.len() == before.len() {
            return edges.iter().map(|(from, to)| format!("{from} imports {to}")).collect();
        }
    }
}

#[test]
fn simulator_follows_its_module_map() {
    let directory = "raft/simulator/src/";
    expect_none(
        &upward_paths(directory, &simulator_layers(), &[]),
        "these paths refer to a later row of the map in raft/simulator/README.md",
    );
    expect_none(
        &cycles(directory),
        "these imports form a cycle; move the shared code to a module of its own",
    );
}
