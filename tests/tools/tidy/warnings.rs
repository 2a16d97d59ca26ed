//! Checks the list of warnings in the guide: it must have exactly the messages that the library logs for operators.

use std::{collections::BTreeSet, fs};

use super::{
    expect_none,
    source::{Source, repository, sources},
};

const LIST: &str = "docs/guide/warnings.md";

/// Returns whether the code runs in servers: the library and the core.
fn runs_in_servers(file: &Source) -> bool {
    crate::source::LIBRARY.iter().any(|folder| file.path.starts_with(folder))
        && !file.path.ends_with("tests.rs")
        // The registry logs the messages that are given to `raise!`.
        && !file.path.starts_with("raft/env/src/health/")
}

/// Returns the code of a file without its tests.
fn code_of(file: &Source) -> String {
    let code = file.lines.iter().take_while(|line| !line.starts_with("mod tests {"));
    code.flat_map(|line| [line.as_str(), "\n"]).collect()
}

/// Returns the warnings and errors that the file logs, with `…` in the place of values. The watchdog first collects its messages.
fn messages(file: &Source) -> Vec<String> {
    let code = code_of(file);
    let calls = ["warn!(", "error!(", "crit!(", "raise!(", "event!("]
        .into_iter()
        .flat_map(|call| code.match_indices(call));
    // This excludes `compile_error!`.
    let calls = calls.filter(|(start, _)| !code[..*start].ends_with('_'));
    // The name of an event is no sentence.
    let message =
        |(start, _): (usize, _)| texts(&code[start..]).step_by(2).find(|text| text.contains([' ', '…']));
    let collected = code.match_indices("format!(").filter(|_| file.path.contains("/watchdog/"));
    let collected = collected.map(|(start, _)| first_text(&code[start..])).filter(|text| text.len() > 40);
    // A message that is only passed on stands elsewhere.
    calls.filter_map(message).filter(|text| text != "…").chain(collected).collect()
}

/// Returns the text after each quote. Every other one is a string literal.
fn texts(code: &str) -> impl Iterator<Item = String> {
    code.match_indices('"').map(|(start, _)| first_text(&code[start..]))
}

/// Returns the first string literal, as a reader of the log sees it.
fn first_text(code: &str) -> String {
    let mut characters = code.chars().skip_while(|c| *c != '"').skip(1).peekable();
    let mut text = String::new();
    while let Some(character) = characters.next().filter(|c| *c != '"') {
        match character {
            '\\' if characters.peek() == Some(&'\n') => {
                while characters.next_if(|c| c.is_whitespace()).is_some() {}
            }
            '\\' => text.extend(characters.next()),
            '{' => {
                while characters.next().is_some_and(|c| c != '}') {}
                // Two values in a row look like one.
                if !text.ends_with('…') {
                    text.push('…');
                }
            }
            _ => text.push(character),
        }
    }
    text
}

/// Returns the messages that the guide explains. Each is a bold line with code. Code that contains backticks is between
/// double backticks and spaces.
fn explained() -> BTreeSet<String> {
    let list = fs::read_to_string(repository().join(LIST)).unwrap();
    let message = |line: &str| {
        let code = line.strip_prefix("**")?.strip_suffix("**")?;
        let with_backticks = || code.strip_prefix("`` ")?.strip_suffix(" ``");
        with_backticks().or_else(|| code.strip_prefix('`')?.strip_suffix('`')).map(str::to_owned)
    };
    list.lines().filter_map(message).collect()
}

#[test]
fn every_warning_is_explained_and_nothing_else() {
    let logged: BTreeSet<_> =
        sources().iter().filter(|file| runs_in_servers(file)).flat_map(messages).collect();
    assert!(logged.len() > 30, "the warnings are not where they are looked for");
    let explained = explained();
    let unexplained: Vec<_> = logged.difference(&explained).cloned().collect();
    expect_none(&unexplained, &format!("say in {LIST} what these messages mean, and what to do"));
    let code: Vec<_> = sources().iter().filter(|file| runs_in_servers(file)).map(code_of).collect();
    let literals = code.iter().flat_map(|code| texts(code)).collect();
    let left_over: Vec<_> = explained.difference(&literals).cloned().collect();
    expect_none(&left_over, &format!("no code logs these messages any more: remove them from {LIST}"));
}

#[test]
fn every_warning_says_something_by_itself() {
    let is_empty = |message: &String| message.chars().filter(|c| c.is_alphabetic()).count() < 12;
    let logged = sources().into_iter().filter(runs_in_servers).flat_map(|file| messages(&file));
    let offences: Vec<_> = logged.filter(is_empty).collect();
    expect_none(&offences, "say in the message what has happened, so that it can be found in the guide");
}

#[test]
fn every_kind_of_condition_is_in_the_guide() {
    let read = |path: &str| fs::read_to_string(repository().join(path)).unwrap();
    let (table, guide) = (read("raft/env/src/health/kind.rs"), read("docs/guide/health.md"));
    let names: Vec<_> =
        table.lines().filter_map(|line| line.split_once(": \"")?.1.split('"').next()).collect();
    assert!(names.len() > 20, "the table has another form");
    let missing = names.into_iter().filter(|name| !guide.contains(&format!("| `{name}` |")));
    expect_none(
        &missing.map(str::to_owned).collect::<Vec<_>>(),
        "describe these conditions in guide/health.md",
    );
}
