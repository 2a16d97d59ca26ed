//! Checks that the library still has the phrases by which the simulator recognizes its errors and warnings.
//!
//! Otherwise, rewording a message would silently disable a check.

use super::{
    expect_none,
    source::{Source, is_library, sources},
};

const SIMULATOR: [&str; 2] = ["raft/simulator/src/", "tests/simulation/src/"];

/// The starts of the calls that search a message.
const SEARCHES: [&str; 3] = [".contains(\"", ".starts_with(\"", ".split_once(\""];

/// Returns a file's code without comments and tests. A string that continues on the next line is joined.
fn code(file: &Source) -> String {
    let lines = file.lines.iter().take_while(|line| *line != "mod tests {").map(|line| line.trim_start());
    let lines: Vec<_> = lines.filter(|line| !line.starts_with("//")).collect();
    lines.join("\n").replace("\\\n", "")
}

#[test]
fn library_has_the_phrases_that_the_simulator_searches_for() {
    let is_test = |file: &Source| file.path.rsplit("/src/").next().unwrap().contains("tests");
    let (simulator, others): (Vec<_>, Vec<_>) = sources()
        .into_iter()
        .filter(|file| !is_test(file) && !file.path.contains("/bin/"))
        .partition(|file| SIMULATOR.iter().any(|directory| file.path.starts_with(directory)));
    let library: String = others.iter().filter(|file| is_library(file)).map(code).collect();
    let mut searched = 0;
    let mut violations = Vec::new();
    for file in &simulator {
        let code = code(file);
        for rest in SEARCHES.iter().flat_map(|search| code.split(search).skip(1)) {
            let (phrase, _) = rest.split_once('"').unwrap();
            // A single word is a name, and not part of a message.
            if phrase.trim().contains(' ') {
                searched += 1;
                if !library.contains(phrase) {
                    violations.push(format!("{}: {phrase}", file.path));
                }
            }
        }
    }
    assert!(searched > 10, "found only {searched} phrases");
    expect_none(&violations, "no message of the library has these phrases; search for the new wording");
}
