//! Checks the guide's page of capacities against the constants in the code.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use super::{
    expect_none,
    source::{repository, sources},
};

const PAGE: &str = "docs/guide/limits.md";
const NO_CAPACITY: &str = "not a capacity: ";

/// Returns the constants of the library and the core, as `path: NAME` with their values.
fn constants() -> BTreeMap<String, String> {
    let mut constants = BTreeMap::new();
    for file in sources() {
        if !crate::source::LIBRARY.iter().any(|folder| file.path.starts_with(folder)) {
            continue;
        }
        // The constants of tests are indented, or in files of their own.
        let is_in_library = !file.path.contains("tests");
        let is_constant =
            |line: &&String| is_in_library && (line.starts_with("const ") || line.starts_with("pub"));
        let outermost = file.lines.iter().filter(is_constant).map(String::as_str);
        constants.extend(file.code().map(|(_, line)| line).chain(outermost).filter_map(|line| {
            let (name, rest) = line.split_once("const ")?.1.split_once(": ")?;
            let value = rest.split_once(" = ")?.1.trim_end_matches(';');
            Some((format!("{}: {name}", file.path), value.to_owned()))
        }));
    }
    constants
}

/// Returns the HTML comments of the page. Each is `path: NAME = value`, or `not a capacity: path: NAME`.
fn comments() -> BTreeSet<String> {
    let page = fs::read_to_string(repository().join(PAGE)).unwrap();
    page.split("<!-- ").skip(1).filter_map(|rest| Some(rest.split_once(" -->")?.0.to_owned())).collect()
}

#[test]
fn every_maximum_is_on_the_page_of_capacities_with_its_value() {
    let (constants, mut comments) = (constants(), comments());
    assert!(constants.len() > 100, "the constants are not where they are looked for");
    let mut missing = Vec::new();
    for (name, value) in constants {
        let is_listed =
            comments.remove(&format!("{name} = {value}")) || comments.remove(&format!("{NO_CAPACITY}{name}"));
        if !is_listed && name.contains("MAX") {
            missing.push(format!("{name} = {value}"));
        }
    }
    expect_none(&missing, &format!("describe these in {PAGE}, or declare there that they are no capacities"));
    let outdated: Vec<_> = comments.into_iter().collect();
    expect_none(&outdated, &format!("the code has other values or no such constants: update {PAGE}"));
}
