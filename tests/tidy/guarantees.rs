//! Checks the guide's page of guarantees: each guarantee must name tests or checks of the simulator, and they must exist.

use std::fs;

use super::{
    expect_none,
    known_bugs::tests,
    source::{repository, sources},
};

const TEST: &str = "- Test: ";
const SIMULATION: &str = "- Simulation: ";

fn page() -> String {
    fs::read_to_string(repository().join("raft/src/guide/guarantees.md")).unwrap()
}

/// Returns everything between backticks in the lines that begin with `prefix`.
fn names<'a>(page: &'a str, prefix: &str) -> Vec<&'a str> {
    let lines = page.lines().filter_map(|line| line.strip_prefix(prefix));
    lines.flat_map(|line| line.split('`').skip(1).step_by(2)).collect()
}

#[test]
fn every_guarantee_names_a_test_or_a_check() {
    let page = page();
    // Each guarantee is a paragraph that begins with a bold sentence.
    let guarantees: Vec<_> = page.split("\n\n**").skip(1).collect();
    assert!(guarantees.len() > 20, "the page has another form");
    let unchecked = guarantees.into_iter().filter(|text| names(text, TEST).is_empty());
    let unchecked = unchecked.filter(|text| names(text, SIMULATION).is_empty());
    let offences: Vec<_> = unchecked.map(|text| text.lines().next().unwrap().to_owned()).collect();
    expect_none(&offences, "name the test or the check of the simulator that holds these guarantees");
}

#[test]
fn every_test_that_a_guarantee_names_exists() {
    let (page, tests) = (page(), tests());
    let exists = |name: &str| {
        name.split_once("::").is_some_and(|(file, test)| tests.get(file).is_some_and(|t| t.contains(test)))
    };
    let missing: Vec<_> =
        names(&page, TEST).into_iter().filter(|name| !exists(name)).map(str::to_owned).collect();
    expect_none(&missing, "there are no such tests");
}

#[test]
fn every_check_that_a_guarantee_names_is_in_the_simulator() {
    let page = page();
    let files = sources().into_iter().filter(|file| file.path.starts_with("raft/simulator/src/"));
    let code: String = files.flat_map(|file| file.lines).collect();
    let missing = names(&page, SIMULATION).into_iter().filter(|name| !code.contains(&format!("\"{name}\"")));
    expect_none(&missing.map(str::to_owned).collect::<Vec<_>>(), "the simulator has no such checks");
}
