//! Checks that each guarantee in the guide names a test, and that the test exists.

use std::fs;

use super::{expect_none, source::repository};

/// The start of a line that names a test. The rest of the line is a link from the test's name to its file.
const TEST: &str = "- Test: ";

fn page() -> String {
    fs::read_to_string(repository().join("docs/guide/guarantees.md")).unwrap()
}

/// Returns whether `link` names a function in the linked file that is a test and is not ignored.
fn is_link_to_test(link: &str) -> bool {
    let Some((name, path)) = link.split_once("](") else { return false };
    let name = name.trim_matches(['[', '`']);
    let path = repository().join("docs/guide").join(path.trim_end_matches(')'));
    let Ok(code) = fs::read_to_string(path) else { return false };
    let Some((before, _)) = code.split_once(&format!("fn {name}(")) else { return false };
    let lines_above = before.trim_end().lines().rev().map(str::trim);
    let attributes: Vec<_> = lines_above.take_while(|line| line.starts_with("#[")).collect();
    attributes.contains(&"#[test]") && !attributes.iter().any(|line| line.starts_with("#[ignore"))
}

#[test]
fn every_guarantee_names_a_test() {
    let page = page();
    // Each guarantee is a paragraph that begins with a bold sentence.
    let guarantees: Vec<_> = page.split("\n\n**").skip(1).collect();
    assert!(guarantees.len() > 20, "cannot parse the guarantees in guarantees.md");
    let unchecked = guarantees.into_iter().filter(|text| !text.lines().any(|line| line.starts_with(TEST)));
    let violations: Vec<_> = unchecked.map(|text| text.lines().next().unwrap().to_owned()).collect();
    expect_none(&violations, "name a test that checks each of these guarantees");
}

#[test]
fn every_test_of_a_guarantee_exists() {
    let page = page();
    let links = page.lines().filter_map(|line| line.strip_prefix(TEST));
    let violations: Vec<_> = links.filter(|link| !is_link_to_test(link)).map(str::to_owned).collect();
    expect_none(&violations, "these tests are missing or ignored; update docs/guide/guarantees.md");
}
