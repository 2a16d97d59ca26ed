//! Tests the example on a single database, in simulated clusters, and with real processes that get killed.

mod batches;
mod import;
mod locks;
mod processes;
mod prompt;
mod simulation;
mod sql;

use quorate::state::OnDiskStateMachine as _;
use sqlite_example::{Answer, Command, Database, Reply, Sql, Value, View};

/// Returns `Sql` with the time fixed at noon on February 3, 2001.
fn sql(text: &str, seed: u64) -> Sql {
    Sql { text: text.to_owned(), parameters: Vec::new(), now_ms: 981_201_600_250, seed }
}

fn execute(text: &str) -> Command {
    Command::Execute(sql(text, 1))
}

/// Formats a reply's values, or its error, as a single line.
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

/// Like [`text`], for the answer to a query.
fn answer_text(answer: Answer) -> String {
    match answer {
        Answer::ReadOnly(reply) => text(reply),
        Answer::Writes => "(writes)".to_owned(),
    }
}

fn query(view: &View, text: &str) -> String {
    answer_text(Database::query(view, sql(text, 1)).unwrap())
}
