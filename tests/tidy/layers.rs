//! Checks that modules form layers without cycles.

use std::collections::BTreeMap;

use super::{
    expect_none,
    source::{Source, sources},
};

/// The submodules of modules in `raft/src`, from the lowest layer to the highest. A module may import only earlier ones.
/// Modules with `+` between them share a layer: the events of the main loop contain the parts that send them.
/// `consensus` is the core, which is a crate of its own.
const LAYERS: [(&str, &str); 5] = [
    (
        "",
        "consensus env util overrides group logging metrics health state_machine storage transport runtime \
         task sessions typed metadata protocol error data_dir backup recovery repair replica client admin cluster rpc dashboard server \
         internals guide",
    ),
    (
        "runtime",
        "clock options error thread_role request guard status metrics job_queue commit_notices validate writer applier+driver \
         event+quiesce+shared+applier_pool+writer_thread+running_node main_loop leadership handle host+node",
    ),
    (
        "storage",
        "error format options shared segment log_state summary groups snapshot disk_reader recovery writer disk_storage \
         disk_log repair open offline inspect contents tests",
    ),
    ("transport", "heartbeat memory role tcp"),
    (
        "transport::tcp",
        "deadline statistics connect_error hello sockets threads security options error frame channel peer snapshot dial \
         client state handshake outbound inbound sender metrics",
    ),
];

/// A path from the root of the crate, such as `["runtime", "node", "Node"]`.
type ItemPath = Vec<String>;

fn item_path(text: &str) -> ItemPath {
    text.split("::").filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

/// Returns the module that a file in `raft/src` defines.
fn module_of(file: &Source) -> Option<ItemPath> {
    let path = file.path.strip_prefix("raft/src/")?.strip_suffix(".rs")?;
    Some(path.split('/').filter(|part| !["mod", "lib"].contains(part)).map(str::to_owned).collect())
}

/// Returns the code of a file without comments, and without the tests at its end.
fn code(file: &Source) -> String {
    let lines = file.lines.iter().take_while(|line| *line != "mod tests {");
    lines.map(|line| line.split("//").next().unwrap()).collect::<Vec<_>>().join("\n")
}

/// Returns the paths at the beginning of `text`: `a::{b, c::d}; ...` gives `a::b` and `a::c::d`.
fn expand(text: &str) -> Vec<ItemPath> {
    let (mut paths, mut prefixes, mut path) = (Vec::new(), Vec::<String>::new(), String::new());
    for c in text.chars().chain([';']) {
        if c.is_alphanumeric() || "_:*".contains(c) || (c.is_whitespace() && !prefixes.is_empty()) {
            path.push(c);
            continue;
        }
        // The first word leaves out `as name`.
        let own = path.split_whitespace().next().unwrap_or_default();
        let whole = format!("{}{own}", prefixes.last().map_or("", String::as_str));
        if c == '{' && own.ends_with("::") {
            prefixes.push(whole);
        } else {
            paths.extend((!own.is_empty()).then(|| item_path(whole.trim_end_matches("::self"))));
            if c == '}' {
                prefixes.pop();
            }
            if prefixes.is_empty() {
                break;
            }
        }
        path.clear();
    }
    paths
}

/// Turns a path that is written in `module` into one from the root.
fn absolute(module: &[String], path: &[String]) -> ItemPath {
    match path.split_first() {
        Some((first, rest)) if first == "crate" => rest.to_vec(),
        Some((first, rest)) if first == "super" => absolute(&module[..module.len().saturating_sub(1)], rest),
        Some((first, rest)) if first == "self" => absolute(module, rest),
        _ => [module, path].concat(),
    }
}

/// Returns the paths that follow one of `starts` in a file, from the root. If `is_included`, they begin with it.
fn paths_at(file: &Source, module: &[String], starts: &[&str], is_included: bool) -> Vec<ItemPath> {
    let code = code(file);
    let is_part = |c: char| c.is_alphanumeric() || "_:".contains(c);
    let found = starts.iter().flat_map(|start| code.match_indices(start));
    let found = found.filter(|(at, _)| !code[..*at].ends_with(is_part));
    let paths =
        found.flat_map(|(at, start)| expand(&code[if is_included { at } else { at + start.len() }..]));
    paths.map(|path| absolute(module, &path)).collect()
}

/// Follows re-exports to the module that defines an item.
fn resolve(mut path: ItemPath, re_exports: &BTreeMap<ItemPath, ItemPath>) -> ItemPath {
    while let Some(original) = (1..=path.len()).find_map(|length| re_exports.get(&path[..length])) {
        path.clone_from(original);
    }
    path
}

/// Returns the files of the library that are not tests, with their modules.
fn modules() -> Vec<(Source, ItemPath)> {
    let files = sources().into_iter().filter(|file| !file.path.contains("tests"));
    files.filter_map(|file| module_of(&file).map(|module| (file, module))).collect()
}

#[test]
fn a_module_imports_only_lower_layers() {
    let modules = modules();
    let mut re_exports = BTreeMap::new();
    for (file, module) in &modules {
        for original in paths_at(file, module, &["pub use ", "pub(crate) use "], false) {
            let name = [module, &original[original.len() - 1..]].concat();
            // A function may have the name of its module.
            if !original.starts_with(&name) {
                re_exports.insert(name, original);
            }
        }
    }
    assert_eq!(resolve(item_path("Node"), &re_exports), item_path("runtime::node::Node"));
    let mut offences = Vec::new();
    for (file, module) in &modules {
        for import in paths_at(file, module, &["crate::", "super::"], true) {
            let import = resolve(import, &re_exports);
            let shared = module.iter().zip(&import).take_while(|(one, other)| one == other).count();
            let order = LAYERS.iter().find(|(parent, _)| item_path(parent) == module[..shared]);
            let layer = |path: &ItemPath| {
                let own = path.get(shared)?;
                order?.1.split_whitespace().position(|layer| layer.split('+').any(|name| name == own))
            };
            if layer(module).zip(layer(&import)).is_some_and(|(own, other)| own < other) {
                offences.push(format!("{}: {}", file.path, import.join("::")));
            }
        }
    }
    expect_none(&offences, "move what both need to a lower layer: the order is in tests/tidy/layers.rs");
}

#[test]
fn every_module_has_a_layer() {
    let mut offences = Vec::new();
    for (file, module) in modules() {
        let Some((name, parent)) = module.split_last() else { continue };
        let order = LAYERS.iter().find(|(listed, _)| item_path(listed) == parent);
        let is_missing =
            order.is_some_and(|(_, order)| !order.split([' ', '+']).any(|listed| listed == name));
        if is_missing {
            offences.push(file.path);
        }
    }
    expect_none(&offences, "add the module to the order in tests/tidy/layers.rs");
}

#[test]
fn the_runtime_knows_no_particular_transport_or_storage() {
    let mut offences = Vec::new();
    for (file, module) in modules() {
        let forbidden: &[&str] = match module.first().map(String::as_str) {
            Some("runtime") => &["TcpTransport", "tcp::", "storage::", "DiskStorage", "DiskLog"],
            Some("transport") => &["storage::", "DiskStorage", "DiskLog"],
            _ => &[],
        };
        let code = code(&file);
        // A warning may mention a transport, in backticks.
        let found = forbidden.iter().filter(|name| code.replace(&format!("`{name}`"), "").contains(*name));
        offences.extend(found.map(|name| format!("{}: {name}", file.path)));
    }
    expect_none(&offences, "use the traits `Transport`, `Storage` and `FileSystem`");
}
