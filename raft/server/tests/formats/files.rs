//! Reads and checks the golden files in `files/`. Each line holds a name and hex-encoded bytes.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Set this environment variable to add missing examples to the latest golden files. Existing examples are
/// never changed.
const ADD: &str = "QUORATE_ADD_FORMATS";

pub(crate) fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats/files").join(name)
}

pub(crate) fn may_add() -> bool {
    std::env::var_os(ADD).is_some()
}

/// Returns the name and bytes of each line in a golden file.
pub(crate) fn read(file: &str) -> Vec<(String, Vec<u8>)> {
    let text = fs::read_to_string(path(file)).unwrap_or_default();
    let line = |line: &str| {
        let (name, digits) = line.split_once(": ").unwrap();
        let digits: Vec<_> = digits.chars().map(|digit| digit.to_digit(16).unwrap()).collect();
        (
            name.to_owned(),
            digits.chunks(2).map(|pair| u8::try_from(pair[0] << 4 | pair[1]).unwrap()).collect(),
        )
    };
    text.lines().map(line).collect()
}

/// Checks that the current encoding matches `file`, the latest golden file for its format.
pub(crate) fn expect_today(file: &str, today: &[(&str, Vec<u8>)]) {
    let known = read(file);
    let mut added = String::new();
    for (name, bytes) in today {
        match known.iter().find(|(known, _)| known == name) {
            Some((_, before)) => assert_eq!(
                before, bytes,
                "the format of `{name}` has changed: give it a new version, go on reading this one, and add a file for the new one"
            ),
            None if may_add() => {
                let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
                added += &format!("{name}: {digits}\n");
            }
            None => panic!("{file} has no `{name}`: run the test with {ADD}=1, and commit what it adds"),
        }
    }
    if !added.is_empty() {
        let before = fs::read_to_string(path(file)).unwrap_or_default();
        fs::write(path(file), before + &added).unwrap();
    }
}
