//! The prompt: reads SQL, sends it to the servers, and prints the rows.

use std::{
    error::Error,
    io::{IsTerminal as _, stdin},
};

use quorate::{CallError, Client, state::OnDisk};
use sqlite_example::{Answer, Command, Database, Reply, Value};

use crate::input::Input;

/// Runs the prompt until EOF. Piped input stops at the first error, because later statements may depend on
/// the failed one.
pub(crate) fn run(client: &Client<OnDisk<Database>>) -> Result<(), Box<dyn Error>> {
    let is_terminal = stdin().is_terminal();
    if is_terminal {
        eprintln!(
            "End each statement with `;`. `.migrate NAME SQL` runs SQL only once. Press Ctrl-D to exit."
        );
        eprint!("sql> ");
    }
    let mut input = Input::default();
    for (number, line) in (1_u64..).zip(stdin().lines()) {
        let commands = input.push_line(&line?);
        match execute(client, &commands) {
            Ok(()) => {}
            Err(error) if is_terminal => eprintln!("error: {error}"),
            Err(error) => return Err(format!("line {number}: {error}").into()),
        }
        if is_terminal {
            eprint!("{}> ", if input.is_empty() { "sql" } else { "..." });
        }
    }
    if !input.is_empty() {
        return Err("incomplete SQL at end of input was not run; is a `;` or `COMMIT;` missing?".into());
    }
    Ok(())
}

fn execute(client: &Client<OnDisk<Database>>, commands: &[Command]) -> Result<(), Box<dyn Error>> {
    for command in commands {
        for row in send(client, command)?? {
            println!("{}", row.iter().map(text).collect::<Vec<_>>().join("|"));
        }
    }
    Ok(())
}

/// Tries SQL as a query first, because only SQLite knows whether a statement writes.
fn send(client: &Client<OnDisk<Database>>, command: &Command) -> Result<Reply, CallError> {
    if let Command::Execute(sql) = command
        && let Answer::ReadOnly(reply) = client.query(sql)?
    {
        return Ok(reply);
    }
    client.call(command)
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Integer(number) => number.to_string(),
        Value::Real(number) => format!("{number:?}"),
        Value::Text(text) => text.clone(),
        Value::Blob(bytes) => bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
    }
}
