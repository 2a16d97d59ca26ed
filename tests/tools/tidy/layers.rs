//! Checks that the modules of the crate `quorate` form layers without cycles. Cargo does that for the crates below it.

use super::{
    expect_none,
    source::{Source, sources},
};

/// The modules in `raft/src`, from the lowest layer to the highest. A module may import only earlier ones.
const LAYERS: &str = "task sessions state metadata protocol error data_dir backup recovery repair replica client admin cluster rpc \
    dashboard server internals";

/// Returns the code of a file without comments, and without the tests at its end.
fn code(file: &Source) -> String {
    let lines = file.lines.iter().take_while(|line| *line != "mod tests {");
    lines.map(|line| line.split("//").next().unwrap()).collect::<Vec<_>>().join("\n")
}

/// Returns the first parts of the paths at the beginning of `text`: `{a::b, c::{d, e}}; ...` gives `a` and `c`.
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

#[test]
fn a_module_imports_only_lower_layers() {
    assert_eq!(roots("{a::b,\n c::{d, e}}; f, g"), ["a", "c"]);
    let layer = |module: &str| LAYERS.split_whitespace().position(|layer| layer == module);
    let mut offences = Vec::new();
    for file in sources().iter().filter(|file| !file.path.contains("tests") && file.path != "raft/src/lib.rs")
    {
        let Some(module) = file.path.strip_prefix("raft/src/").and_then(|path| path.split(['/', '.']).next())
        else {
            continue;
        };
        let (own, code) = (layer(module).expect("each module is in `LAYERS`"), code(file));
        // The root exports `Server`, `Client` and `Admin` from the modules with these names, and `Group` and `Pending` from `client`.
        let home = |name: &str| {
            if ["Group", "Pending"].contains(&name) {
                "client".to_owned()
            } else {
                name.to_lowercase().replace("builder", "")
            }
        };
        let higher =
            code.split("crate::").skip(1).flat_map(roots).filter(|name| layer(&home(name)) > Some(own));
        offences.extend(higher.map(|name| format!("{}: {name}", file.path)));
    }
    expect_none(
        &offences,
        "move what both need to a lower layer: the order is in tests/tools/tidy/layers.rs",
    );
}
