//! Starts three servers and a prompt for SQL, or one of these parts. Run it from the root of the repository:
//!
//! ```sh
//! cargo run --manifest-path examples/sqlite/Cargo.toml
//! ```

use std::{
    error::Error,
    io::{IsTerminal as _, stdin},
    panic::resume_unwind,
    thread,
};

use quorate::{
    Client, Server,
    server::ServerError,
    typed::{CallError, OnDisk},
};
use sqlite_example::{Command, Database, Sql, Value};

const CLUSTER: &str = "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403";

const USAGE: &str = "usage: sqlite-example                                  three servers in store/sqlite, and a prompt
       sqlite-example server DIRECTORY ADDRESS CLUSTER   one server; CLUSTER is a list of addresses with commas
       sqlite-example prompt CLUSTER";

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => {
            // Each server waits for the others, so all three are started at the same time.
            let spawn = |(number, address)| {
                thread::spawn(move || start(&format!("store/sqlite/{number}"), address, CLUSTER))
            };
            let starting: Vec<_> = (1..).zip(CLUSTER.split(',')).map(spawn).collect();
            let started =
                starting.into_iter().map(|server| server.join().unwrap_or_else(|panic| resume_unwind(panic)));
            let servers = started.collect::<Result<Vec<_>, _>>()?;
            prompt(CLUSTER)?;
            Ok(servers.iter().try_for_each(Server::stop)?)
        }
        ["server", directory, address, cluster] => {
            Ok(start(directory, address, cluster)?.run_until_signal()?)
        }
        ["prompt", cluster] => prompt(cluster),
        _ => {
            eprintln!("{USAGE}");
            std::process::exit(2)
        }
    }
}

fn start(directory: &str, address: &str, cluster: &str) -> Result<Server<OnDisk<Database>>, ServerError> {
    Server::open(directory).listen(address).cluster(cluster.split(',')).start(OnDisk::new(Database::open))
}

fn prompt(cluster: &str) -> Result<(), Box<dyn Error>> {
    let client = Client::<OnDisk<Database>>::builder(cluster.split(',')).connect();
    let show_prompt = || stdin().is_terminal().then(|| eprint!("sql> "));
    eprintln!("Each line is one transaction. `.migrate NAME SQL` runs SQL only once. End with Ctrl-D.");
    show_prompt();
    for line in stdin().lines() {
        let line = line?;
        let command = match line.strip_prefix(".migrate ").and_then(|rest| rest.split_once(' ')) {
            Some((name, text)) => Command::Migrate(name.to_owned(), Sql::new(text, [])),
            None => Command::Execute(Sql::new(line, [])),
        };
        // Only SQLite knows whether a statement writes.
        let reply = match client.query(&command) {
            Err(CallError::NotReadOnly) => client.call(&command),
            reply => reply,
        };
        match reply.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(rows) => {
                rows.iter().for_each(|row| println!("{}", row.iter().map(text).collect::<Vec<_>>().join("|")))
            }
            Err(error) => println!("error: {error}"),
        }
        show_prompt();
    }
    Ok(())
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
