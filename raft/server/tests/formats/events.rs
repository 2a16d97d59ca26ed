//! The log of `quorate-events`, and the messages of its consumers.

use quorate::state::{decode_command, encode};
use quorate_events::{EventCommand, EventLog, EventPage, EventQuery, Limit};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::files;

/// Golden files, oldest first.
const FILES: [&str; 1] = ["events-1"];

/// Builds a message whose constructor is private.
fn message<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn commands() -> Vec<(&'static str, EventCommand)> {
    vec![
        ("register", EventCommand::register("new")),
        ("resume", message(json!({"Resume": {"consumer": "model", "position": [7, 2]}}))),
        ("acknowledge", message(json!({"Acknowledge": {"consumer": "webhook", "position": [7, 3]}}))),
        ("remove", EventCommand::remove("new")),
    ]
}

/// Each query, after the names of its example and of its page's.
fn queries() -> Vec<(&'static str, &'static str, EventQuery)> {
    let read = |after: [u64; 2], max_bytes: u64| {
        message(json!({"Read": {
            "consumer": "model", "after": after, "skips_acknowledged": false, "through": 70, "offset": 1,
            "max_bytes": max_bytes,
        }}))
    };
    vec![
        ("read", "events", read([7, 65], 1_000)),
        ("read at the end", "empty", read([9, 70], 1_000)),
        ("read a large event", "fragment", read([7, 2], 4)),
        ("read a freed event", "freed", read([7, 1], 1_000)),
        ("read another history", "discarded", read([7, 67], 1_000)),
        ("ask for the status", "status", message(json!("Status"))),
    ]
}

/// Returns a log with two epochs and two chunks, of which the first is partly freed.
fn log(limit: Limit) -> EventLog<String> {
    let mut log = EventLog::new(limit).with_consumer("webhook");
    for number in 1..=70 {
        log.begin_epoch(if number <= 66 { 7 } else { 9 });
        log.push_weighted(format!("event {number}"), number % 3);
    }
    for (_, command) in commands() {
        log.apply(command);
    }
    log
}

#[test]
fn logs_and_messages_of_every_version_decode_unchanged() {
    let logs = [("log", log(Limit::Backpressure(500))), ("dropping log", log(Limit::DropOldest(500)))];
    let mut today = Vec::new();
    let mut pages = vec![("no log", EventPage::NO_LOG)];
    today.extend(logs.iter().map(|(name, log)| (*name, encode(log).unwrap().to_vec())));
    today.extend(commands().iter().map(|(name, command)| (*name, encode(command).unwrap().to_vec())));
    for (name, page_name, query) in queries() {
        today.push((name, encode(&query).unwrap().to_vec()));
        pages.push((page_name, logs[0].1.query(query)));
    }
    today.extend(pages.iter().map(|(name, page)| (*name, encode(page).unwrap().to_vec())));
    files::expect_today(FILES[FILES.len() - 1], &today);

    for (name, bytes) in FILES.into_iter().flat_map(files::read) {
        if let Some((_, log)) = logs.iter().find(|(known, _)| *known == name) {
            assert_eq!(decode_command(&bytes).as_ref(), Ok(log), "{name}");
        } else if let Some((_, command)) = commands().into_iter().find(|(known, _)| *known == name) {
            assert_eq!(decode_command(&bytes), Ok(command), "{name}");
        } else if let Some((.., query)) = queries().into_iter().find(|(known, ..)| *known == name) {
            assert_eq!(decode_command(&bytes), Ok(query), "{name}");
        } else {
            let (_, page) = pages.iter().find(|(known, _)| *known == name).unwrap();
            assert_eq!(decode_command(&bytes).as_ref(), Ok(page), "{name}");
        }
    }
}
