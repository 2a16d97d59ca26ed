//! Reads and adds the golden files in `files/`, which has a directory for each release in `releases.txt`, and `next/`
//! for what was added since. In a file of examples, each line holds a name and hex-encoded bytes.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Set this environment variable to add missing golden files to `next/`. No existing file is ever changed.
const ADD: &str = "QUORATE_ADD_FORMATS";

const NEXT: &str = "next";

pub(crate) fn path(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats/files").join(release).join(name)
}

/// Returns the releases that have a golden file with this name, oldest first.
pub(crate) fn releases_with(name: &str) -> Vec<&'static str> {
    let listed = include_str!("releases.txt").lines().filter(|line| !line.starts_with('#'));
    listed.chain([NEXT]).filter(|release| path(release, name).exists()).collect()
}

/// Returns the golden files with this name, oldest first.
pub(crate) fn all(name: &str) -> Vec<PathBuf> {
    let releases = releases_with(name);
    assert!(!releases.is_empty(), "there is no golden file {name}: run the test with {ADD}=1");
    releases.into_iter().map(|release| path(release, name)).collect()
}

/// Returns where to write a new golden file, if that is requested and `next/` has none with this name.
pub(crate) fn to_add(name: &str) -> Option<PathBuf> {
    let file = path(NEXT, name);
    if std::env::var_os(ADD).is_none() || file.exists() {
        return None;
    }
    fs::create_dir_all(path(NEXT, "")).unwrap();
    Some(file)
}

/// Returns the name and bytes of each example in a golden file.
pub(crate) fn examples(file: &Path) -> Vec<(String, Vec<u8>)> {
    let example = |line: &str| {
        let (name, digits) = line.split_once(": ").unwrap();
        let digits: Vec<_> = digits.chars().map(|digit| digit.to_digit(16).unwrap()).collect();
        (
            name.to_owned(),
            digits.chunks(2).map(|pair| u8::try_from(pair[0] << 4 | pair[1]).unwrap()).collect(),
        )
    };
    fs::read_to_string(file).unwrap().lines().map(example).collect()
}

/// Returns the examples in the golden files with this name, of all releases.
pub(crate) fn read(name: &str) -> Vec<(String, Vec<u8>)> {
    all(name).iter().flat_map(|file| examples(file)).collect()
}

/// Checks that the latest golden file with this name has all the examples, in their current encoding.
pub(crate) fn expect_today(name: &str, today: &[(&str, Vec<u8>)]) {
    let latest = releases_with(name).pop();
    let known = latest.map(|release| examples(&path(release, name))).unwrap_or_default();
    let mut is_complete = true;
    let mut text = String::new();
    for (example, bytes) in today {
        match known.iter().find(|(known, _)| known == example) {
            Some((_, before)) => assert_eq!(
                before, bytes,
                "the format of `{example}` has changed: give it a new version, go on reading this one, and add a file for the new one"
            ),
            None => is_complete = false,
        }
        let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        text += &format!("{example}: {digits}\n");
    }
    if is_complete {
        return;
    }
    let Some(file) = to_add(name) else {
        panic!("{name} lacks examples: see \"Format compatibility\" in tests/README.md to add them");
    };
    fs::write(file, text).unwrap();
}
