//! Checks the style rules of `CONTRIBUTING.md` that no compiler checks, for the repository's own files.
//!
//! Each failure names the file and the line, and says what to write instead.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test should fail at once if an assumption is wrong"
)]

mod documents;
mod environment;
mod guarantees;
mod known_bugs;
mod layers;
mod limits;
mod monitoring;
mod source;
mod warnings;

use source::{Source, indent, is_library, repository, sources};

/// Fails with one line for each offence.
fn expect_none(offences: &[String], instead: &str) {
    assert!(offences.is_empty(), "{instead}:\n  {}", offences.join("\n  "));
}

fn offences(files: &[Source], offends: impl Fn(&str) -> bool) -> Vec<String> {
    let lines = files.iter().flat_map(|file| file.code().map(move |line| (file, line)));
    lines.filter(|(_, (_, text))| offends(text)).map(|(file, (number, text))| file.at(number, text)).collect()
}

/// Returns whether `text` contains `word` as a whole identifier.
fn names(text: &str, word: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    text.match_indices(word).any(|(start, _)| {
        let (before, after) = (&text[..start], &text[start + word.len()..]);
        !before.ends_with(is_part) && !after.starts_with(is_part)
    })
}

/// Returns all files except this one, which must contain the forbidden words.
fn others() -> Vec<Source> {
    sources().into_iter().filter(|file| file.path != "tests/tidy/main.rs").collect()
}

#[test]
fn no_file_is_longer_than_800_lines() {
    let long = |file: &&Source| file.lines.len() > 800;
    let offences: Vec<_> =
        sources().iter().filter(long).map(|f| format!("{}: {}", f.path, f.lines.len())).collect();
    expect_none(&offences, "split the file by what its parts are about");
}

#[test]
fn no_function_is_longer_than_70_lines() {
    let mut offences = Vec::new();
    for file in sources() {
        for (start, line) in file.lines.iter().enumerate() {
            let is_function =
                names(line, "fn") && line.trim_end().ends_with('{') && !line.trim_start().starts_with("//");
            // The code is formatted, so a function ends at the first `}` with the same indentation.
            let is_end = |other: &&String| indent(other) == indent(line) && other.trim() == "}";
            let is_code = |line: &&String| !line.trim().is_empty() && !line.trim_start().starts_with("//");
            let body = file.lines[start + 1..].iter().take_while(|line| !is_end(line));
            if is_function && body.filter(is_code).count() > 70 {
                offences.push(file.at(start + 1, line));
            }
        }
    }
    expect_none(&offences, "give the function's steps names of their own");
}

#[test]
fn core_knows_no_thread_clock_file_socket_or_upper_layer() {
    // Clones of the in-memory storage share their data, so it needs a lock. The core only uses it through its trait.
    let is_core = |file: &Source| {
        file.path.starts_with("raft/consensus/src") && file.path != "raft/consensus/src/storage/memory.rs"
    };
    let core: Vec<_> = sources().into_iter().filter(is_core).collect();
    let forbidden = [
        "std::thread",
        "std::time",
        "std::net",
        "std::fs",
        "std::sync::Mutex",
        "rand::rng",
        "thread_rng",
        "Instant",
        "SystemTime",
        "HashMap",
        "HashSet",
    ];
    let found = offences(&core, |text| forbidden.iter().any(|word| names(text, word)));
    expect_none(&found, "pass it in: time is ticks, chance is a seed, order is a vector's");
}

#[test]
fn library_code_does_not_panic_on_what_it_is_given() {
    let library: Vec<_> = sources().into_iter().filter(is_library).collect();
    let panics = [".unwrap()", ".expect(\"", "panic!(", "todo!(", "unimplemented!(", "unreachable!("];
    let found = offences(&library, |text| panics.iter().any(|word| text.contains(word)));
    expect_none(&found, "return an error, or ignore and count it; asserts are for relations of our own");
}

#[test]
fn banned_words() {
    let banned = [
        ("prs", "progress"),
        ("pr", "progress"),
        ("rd", "ready"),
        ("hs", "hard_state"),
        ("ss", "soft state: leadership"),
        ("ents", "entries"),
        ("msgs", "messages"),
        ("TODO", "do it, or leave it out and say so in the documentation"),
        ("FIXME", "mend it"),
        ("XXX", "say what is the matter"),
    ];
    // Field names of other protocols are in quotes, such as the `"msgs"` of Maelstrom's kafka.
    let is_ours = |line: &str, word: &str| names(&line.replace(&format!("\"{word}\""), ""), word);
    for (word, instead) in banned {
        let lines = |file: &Source| -> Vec<String> {
            let all = file.lines.iter().enumerate().filter(|(_, line)| is_ours(line, word));
            all.map(|(number, line)| file.at(number + 1, line)).collect()
        };
        let found: Vec<_> = others().iter().flat_map(lines).collect();
        expect_none(&found, &format!("instead of `{word}` write `{instead}`"));
    }
    // `get_mut` is the standard library's name for the contents of a lock.
    let getters = offences(&others(), |text| text.contains("fn get_") && !text.contains("fn get_mut("));
    expect_none(&getters, "name it after what it gives: `leader()`, not `get_leader()`");
}

#[test]
fn retired_names_stay_retired() {
    let retired = [
        ("pass_time", "advance_time"),
        ("due_in", "next_deadline"),
        ("will_pass", "is_retryable"),
        ("call_off", "cancel"),
        ("hand_out", "handle_ready, schedule"),
        ("BackOff", "Backoff"),
        ("Witness", "Tracer"),
        ("Blank", "Noop"),
        ("Inquiry", "EmptyAppend"),
        ("Greeting", "Hello"),
        ("Twins", "DuplicateNode"),
        ("Outlet", "PeerWriter"),
        ("Inlet", "LoopSender"),
        ("Errands", "BlockingPool"),
        ("Lookout", "HeartbeatThread"),
        ("lookout", "heartbeat_thread"),
        ("Seat", "Registration"),
        ("Beat", "ServerHeartbeat"),
        ("Lull", "QuiesceNotice"),
        ("is_asleep", "is_quiesced"),
        ("is_at_rest", "can_quiesce"),
        ("upkeep", "segment_gc"),
        ("housekeeper", "background worker"),
        ("founders", "initial_members"),
        ("founder", "initial member"),
        ("Weather", "NetworkConditions"),
        ("Agenda", "EventQueue"),
        ("Observer", "Checker"),
    ];
    let mut found = Vec::new();
    for file in others() {
        // Most files contain none of the words, and searching a whole file is much faster than searching each line.
        let text = file.lines.join("\n");
        for (word, instead) in retired.iter().filter(|(word, _)| names(&text, word)) {
            found.push(format!("{}: `{word}` is called `{instead}`", file.path));
        }
    }
    expect_none(&found, "use the term that an engineer of this field would search for");
}

#[test]
fn public_errors_show_their_text_through_debug() {
    let library = sources().into_iter().filter(|file| file.path.starts_with("raft/") && is_library(file));
    let mut offences = Vec::new();
    for file in library {
        for (start, line) in file.lines.iter().enumerate() {
            let derives =
                line.contains("derive(") && names(line, "Debug") && line.contains("thiserror::Error");
            let mut items =
                file.lines[start..].iter().filter(|line| names(line, "enum") || names(line, "struct"));
            if derives && items.next().is_some_and(|item| item.starts_with("pub ")) {
                offences.push(file.at(start + 1, line));
            }
        }
    }
    expect_none(&offences, "leave `Debug` out, and invoke `debug_as_display!` below the type");
}

#[test]
fn every_file_opens_with_what_it_is() {
    let silent = |file: &&Source| !file.lines.first().is_some_and(|line| line.starts_with("//! "));
    let offences: Vec<_> = sources().iter().filter(silent).map(|file| file.path.clone()).collect();
    expect_none(&offences, "open the file with `//!` and one sentence");
}

#[test]
fn every_module_of_the_library_is_on_the_map() {
    let map = std::fs::read_to_string(repository().join("docs/ARCHITECTURE.md")).unwrap();
    let files = sources();
    // Only the folders directly in `raft/src` count. Each of them explains its own files.
    let folders =
        files.iter().filter_map(|file| file.path.strip_prefix("raft/src/")?.strip_suffix("/mod.rs"));
    let is_on_map =
        |folder: &str| map.contains(&format!("{folder}/")) || map.contains(&format!("`{folder}`"));
    let missing = folders.filter(|folder| !folder.contains('/') && !is_on_map(folder));
    let offences: Vec<_> = missing.map(str::to_owned).collect();
    expect_none(&offences, "say in docs/ARCHITECTURE.md what the module is for");
}

#[test]
fn a_relaxed_lint_carries_its_reason() {
    let mut offences = Vec::new();
    for file in others() {
        for (start, line) in file.lines.iter().enumerate() {
            let relaxes = ["#[allow(", "#![allow(", "#[expect(", "#![expect("];
            let attribute = || {
                let end = file.lines[start..].iter().position(|line| line.contains(")]")).unwrap_or_default();
                file.lines[start..=start + end].concat()
            };
            if relaxes.iter().any(|word| line.trim_start().starts_with(word))
                && !attribute().contains("reason = ")
            {
                offences.push(file.at(start + 1, line));
            }
        }
    }
    expect_none(&offences, "write `#[expect(lint, reason = \"...\")]`");
}
