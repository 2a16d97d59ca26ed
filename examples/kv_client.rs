//! Sends a single request to a `kv_server` cluster.
//!
//! `cargo run --example kv_client -- --servers 127.0.0.1:7001,127.0.0.1:7002 put color red`
#![expect(clippy::print_stdout, reason = "the client prints the response")]

use std::{error::Error, path::PathBuf};

use clap::{Parser, Subcommand};
use quorate::{Client, Consistency};
use quorate_examples::kv_store::{Command, Query, Store};

/// Sends a single request to a `kv_server` cluster.
#[derive(Parser)]
struct Arguments {
    /// Addresses of one or more servers in the cluster. At least one must be running.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
    servers: Vec<String>,
    /// File containing the cluster secret, if the cluster uses one.
    #[arg(long, value_name = "PATH")]
    secret_file: Option<PathBuf>,
    /// Read from a single server's replica. The answer may be stale, but no quorum is needed.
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
