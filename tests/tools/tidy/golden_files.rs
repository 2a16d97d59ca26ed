//! Checks that no golden file changes or disappears. Each directory of golden files lists them with their hashes in its
//! file `checksums`, to which lines are only ever added.

use std::{collections::BTreeSet, fs, path::Path};

use blake2::{Blake2s256, Digest as _};

use super::{expect_none, source::repository};

const FORMATS: &str = "raft/server/tests/formats";

/// Adds the line for each file in `directory` to `lines`. `prefix` is the directory's path within its release.
fn checksums(directory: &Path, prefix: &str, lines: &mut BTreeSet<String>) {
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        if entry.path().is_dir() {
            checksums(&entry.path(), &format!("{name}/"), lines);
        } else if name != "checksums" {
            let hash = Blake2s256::digest(fs::read(entry.path()).unwrap());
            let digits: String = hash.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
            lines.insert(format!("{digits} {name}"));
        }
    }
}

#[test]
fn golden_files_never_change() {
    let formats = repository().join(FORMATS);
    let releases = fs::read_to_string(formats.join("releases.txt")).unwrap();
    let mut directories: BTreeSet<_> = releases.lines().filter(|line| !line.starts_with('#')).collect();
    if formats.join("files/next").exists() {
        directories.insert("next");
    }
    for release in &directories {
        let directory = formats.join("files").join(release);
        assert!(directory.is_dir(), "release {release} has no directory in {FORMATS}/files");
        let listed = fs::read_to_string(directory.join("checksums")).unwrap_or_default();
        let listed: BTreeSet<_> = listed.lines().map(str::to_owned).collect();
        let mut found = BTreeSet::new();
        checksums(&directory, "", &mut found);

        let lost: Vec<_> = listed.difference(&found).cloned().collect();
        let advice =
            "have changed or are missing; restore them from git, and give a changed format a new version";
        expect_none(&lost, &format!("these golden files of {release} {advice}"));
        let added: Vec<_> = found.difference(&listed).cloned().collect();
        expect_none(&added, &format!("add these lines to {FORMATS}/files/{release}/checksums"));
    }
    let present = fs::read_dir(formats.join("files")).unwrap().map(|entry| entry.unwrap().file_name());
    let names = present.map(|name| name.to_string_lossy().into_owned());
    let unlisted: Vec<_> = names.filter(|name| !directories.contains(name.as_str())).collect();
    expect_none(&unlisted, &format!("no test reads these, because they are not in {FORMATS}/releases.txt"));
}
