//! The library reaches the operating system only through `raft/src/env`. Otherwise, a simulation would use the real
//! one, block its only real thread, or no longer repeat a seed.

use crate::{
    expect_none,
    source::{Source, sources},
};

/// What must not appear in a line of code, or in an import after its braces are expanded.
const FORBIDDEN: &[&str] = &[
    // Clocks and random numbers.
    "std::time::Instant",
    "SystemTime::now",
    "OsRng",
    "rand::rng(",
    "rand::random",
    "HashMap",
    "HashSet",
    // Threads and blocking.
    "std::thread",
    "thread_local!",
    "std::sync::Mutex",
    "std::sync::RwLock",
    "std::sync::Condvar",
    "std::sync::Barrier",
    "std::sync::mpsc",
    "parking_lot",
    "crossbeam_channel",
    "MutexGuard::unlocked",
    // Sockets and files.
    "std::net::Tcp",
    "std::net::Udp",
    ".to_socket_addrs(",
    "mio::",
    "rustix",
    "signal_hook",
    "std::fs",
    "std::os",
    "std::process",
    "LocalFileSystem",
    ".exists()",
    ".is_dir()",
    ".is_file()",
];

/// A part of a path, and what may be used in the files that have it.
const EXCEPTIONS: &[(&str, &[&str])] = &[
    // The HTTP port of the dashboard is not simulated.
    ("dashboard", &["std::net::Tcp", "std::thread", "std::time::Instant", "mio::", "parking_lot"]),
    // Users may pass any type of address. IP addresses are converted without the operating system.
    ("transport/tcp/mod.rs", &[".to_socket_addrs("]),
    // This is where users find the type.
    ("storage/mod.rs", &["LocalFileSystem"]),
    // This set is never iterated.
    ("worker.rs", &["HashSet"]),
];

/// Returns the paths that a tree of imports names. `std::{fs, io::Read}` gives `std::fs` and `std::io::Read`.
fn expand(tree: &str) -> Vec<String> {
    let (mut paths, mut prefixes, mut path) = (Vec::new(), vec![String::new()], String::new());
    for character in tree.chars().filter(|character| !character.is_whitespace()) {
        match character {
            '{' => prefixes.push(path.clone()),
            ',' | '}' | ';' => {
                paths.push(path);
                prefixes.truncate(prefixes.len() - usize::from(character == '}'));
                path = prefixes.last().unwrap().clone();
            }
            _ => path.push(character),
        }
    }
    paths
}

/// Returns the lines of code with their numbers, and each imported path as a line of its own.
fn lines_and_imports(file: &Source) -> Vec<(usize, String)> {
    let (mut found, mut import) = (Vec::new(), String::new());
    for (number, line) in file.code() {
        let is_import = line.split_whitespace().find(|word| !word.starts_with("pub")) == Some("use");
        if import.is_empty() && !is_import {
            found.push((number, line.to_owned()));
            continue;
        }
        import.push_str(line.split_once("use ").map_or(line, |(_, tree)| tree));
        if line.ends_with(';') {
            found.extend(expand(&std::mem::take(&mut import)).into_iter().map(|path| (number, path)));
        }
    }
    found
}

fn offences(file: &Source) -> Vec<String> {
    let is_allowed =
        |word: &str| EXCEPTIONS.iter().any(|(path, words)| file.path.contains(path) && words.contains(&word));
    let offends = |text: &str| FORBIDDEN.iter().any(|word| text.contains(word) && !is_allowed(word));
    let lines = lines_and_imports(file).into_iter().filter(|(_, text)| offends(text));
    lines.map(|(number, text)| file.at(number, &text)).collect()
}

#[test]
fn only_env_calls_the_operating_system() {
    let is_checked =
        |file: &Source| file.path.starts_with("raft/src/") && !file.path.starts_with("raft/src/env/");
    let found: Vec<_> = sources().into_iter().filter(is_checked).flat_map(|file| offences(&file)).collect();
    expect_none(
        &found,
        "use `crate::env` instead, or a `BTreeMap`, so that simulations can replace and repeat it",
    );
}

#[test]
fn nested_imports_are_seen() {
    let text =
        "use std::{\n    sync::{Arc, Mutex},\n    time::{Duration, Instant},\n};\nuse crate::env::thread;";
    let file = Source { path: "a.rs".to_owned(), lines: text.lines().map(str::to_owned).collect() };
    assert_eq!(offences(&file), ["a.rs:4: std::sync::Mutex", "a.rs:4: std::time::Instant"]);
}
