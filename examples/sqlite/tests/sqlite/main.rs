//! Tests of the example: its SQL on one machine, in simulated clusters, and in real processes that are
//! killed.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod batches;
mod locks;
mod processes;
mod prompt;
mod simulation;
mod sql;

use sqlite_example::{Command, Reply, Sql, Value};

/// Returns a command whose time is noon on 3 February 2001.
fn sql(text: &str, seed: u64) -> Sql {
    Sql { text: text.to_owned(), parameters: Vec::new(), now_ms: 981_201_600_250, seed }
}

fn execute(text: &str) -> Command {
    Command::Execute(sql(text, 1))
}

/// Returns the values of a reply in one line, or its error.
fn text(reply: Reply) -> String {
    let text = |value: Value| match value {
        Value::Integer(number) => number.to_string(),
        Value::Text(text) => text,
        other => format!("{other:?}"),
    };
    reply.map_or_else(
        |error| format!("error: {error}"),
        |rows| rows.into_iter().flatten().map(text).collect::<Vec<_>>().join(" "),
    )
}
