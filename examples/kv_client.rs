//! Sends one request to the servers of `kv_server`.
//!
//! `cargo run --example kv_client -- --servers 127.0.0.1:7001,127.0.0.1:7002 put color red`
#![expect(clippy::print_stdout, reason = "the user reads it")]

use std::{error::Error, path::PathBuf};

use clap::{Parser, Subcommand};
use quorate::{Client, Consistency};
use quorate_examples::kv_store::{Command, Query, Store};

/// Sends one request to the servers of `kv_server`.
#[derive(Parser)]
struct Arguments {
    /// Some servers of the cluster. One of them must be running.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
    servers: Vec<String>,
    /// A file with the secret of the cluster, if it has one.
    #[arg(long, value_name = "PATH")]
    secret_file: Option<PathBuf>,
    /// Read the copy of one server. The answer may be outdated, but this works even if most servers are down.
    #[arg(long)]
    local: bool,
    #[command(subcommand)]
    request: Request,
}

#[derive(Subcommand)]
enum Request {
    #[command(flatten)]
    Query(Query),
    #[command(flatten)]
    Command(Command),
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Arguments::parse();
    let mut builder = Client::<Store>::builder(arguments.servers);
    if let Some(path) = arguments.secret_file {
        builder = builder.secret_file(path)?;
    }
    let client = builder.build();

    let consistency = if arguments.local { Consistency::Local } else { Consistency::Linearizable };
    match arguments.request {
        Request::Query(query) => println!("{}", client.with_consistency(consistency).query(query)?),
        Request::Command(command) => println!("{}", client.call(command)?),
    }
    Ok(())
}
