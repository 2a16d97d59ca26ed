//! Checks that each guarantee in the guide names a mutant and the check that caught it.

use std::fs;

use super::{expect_none, source::repository};

const MUTANT: &str = "- Mutant ";

fn read(path: &str) -> String {
    fs::read_to_string(repository().join(path)).unwrap()
}

#[test]
fn every_guarantee_names_a_mutant() {
    let page = read("docs/guide/guarantees.md");
    // Each guarantee is a paragraph that begins with a bold sentence.
    let guarantees: Vec<_> = page.split("\n\n**").skip(1).collect();
    assert!(guarantees.len() > 20, "cannot parse the guarantees in guarantees.md");
    let unchecked = guarantees.into_iter().filter(|text| !text.lines().any(|line| line.starts_with(MUTANT)));
    let violations: Vec<_> = unchecked.map(|text| text.lines().next().unwrap().to_owned()).collect();
    expect_none(&violations, "name a mutant that breaks each of these guarantees");
}

#[test]
fn every_mutant_of_a_guarantee_exists_and_was_caught_by_its_check() {
    let (page, caught_by) = (read("docs/guide/guarantees.md"), read("tests/tools/mutants/caught_by.txt"));
    let topics = fs::read_dir(repository().join("tests/tools/mutants/catalogue")).unwrap();
    let catalogue: String = topics.map(|topic| fs::read_to_string(topic.unwrap().path()).unwrap()).collect();
    let violation = |line: &str| {
        let quoted: Vec<_> = line.split('`').skip(1).step_by(2).collect();
        let [mutant, check] = quoted[..] else {
            return Some(format!("{line}: expected a mutant and a check"));
        };
        if !catalogue.contains(&format!("\nname = \"{mutant}\"\n")) {
            return Some(format!("{mutant} is not in the catalog"));
        }
        let is_caught = caught_by.lines().any(|line| line.split(' ').take(2).eq([mutant, check]));
        (!is_caught).then(|| format!("caught_by.txt has no record of {check} catching {mutant}"))
    };
    let violations: Vec<_> =
        page.lines().filter(|line| line.starts_with(MUTANT)).filter_map(violation).collect();
    expect_none(&violations, "guarantees.md does not match the results of `cargo mutants-check`");
}
