//! Runs three servers and an SQL prompt. Subcommands run a single server, only the prompt, or an import.
//! From the repository root:
//!
//! ```sh
//! cargo run --manifest-path examples/sqlite/Cargo.toml
//! ```

mod input;
mod prompt;

use std::{
    error::Error,
    panic::resume_unwind,
    path::{Path, PathBuf},
    process::ExitCode,
    thread,
    time::Duration,
};

use clap::{Args, Parser, Subcommand};
use quorate::{
    Client, Server, ServerBuilder,
    logging::{self, Level},
    state::OnDisk,
};
use sqlite_example::Database;

const CLUSTER: [&str; 3] = ["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"];

/// Replicated SQLite. Without a subcommand, starts three servers (with data in store/sqlite) and a prompt.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    part: Option<Part>,
}

#[derive(Subcommand)]
enum Part {
    /// Run a single server.
    Server(ServerArguments),
    /// Read SQL from stdin and send it to the servers.
    Prompt(PromptArguments),
    /// Create the first server's data directory from an existing SQLite database. Run this only once.
    Import(ImportArguments),
}

#[derive(Args)]
struct ServerArguments {
    /// Data directory. Each server needs its own.
    #[arg(long)]
    data: PathBuf,
    /// Address at which clients and other servers reach this server.
    #[arg(long, value_name = "HOST:PORT")]
    listen: String,
    /// Addresses of all initial members of a new cluster, including this server. Pass the same list to each.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', group = "others")]
    cluster: Vec<String>,
    /// Join an existing cluster, given the addresses of any of its servers. The list may include this server.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', group = "others")]
    join: Vec<String>,
    /// Join as a non-voting member, to act as a read replica or to replace a server with `quorate replace`.
    #[arg(long, requires = "others")]
    learner: bool,
    /// Replace the server that previously had this address and lost its data.
    #[arg(long, requires = "others")]
    take_over: bool,
    /// File containing the cluster secret. Required if the servers run on different machines.
    #[arg(long, value_name = "PATH")]
    secret_file: Option<PathBuf>,
    /// Serve a web dashboard of the cluster at this address, such as 127.0.0.1:8080.
    #[arg(long, value_name = "HOST:PORT")]
    dashboard: Option<String>,
}

#[derive(Args)]
struct PromptArguments {
    /// Addresses of one or more servers in the cluster. At least one must be running.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
    servers: Vec<String>,
    /// File containing the cluster secret, if the cluster uses one.
    #[arg(long, value_name = "PATH")]
    secret_file: Option<PathBuf>,
}

#[derive(Args)]
struct ImportArguments {
    /// The database to import. It is not modified.
    #[arg(long, value_name = "PATH")]
    from: PathBuf,
    /// Data directory to create. It must be empty or not exist.
    #[arg(long)]
    data: PathBuf,
}

fn main() -> ExitCode {
    let result = match Arguments::parse().part {
        None => run_all(),
        Some(Part::Server(arguments)) => run_server(arguments),
        Some(Part::Prompt(arguments)) => run_prompt(arguments),
        Some(Part::Import(arguments)) => run_import(&arguments),
    };
    if let Err(error) = result {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run_all() -> Result<(), Box<dyn Error>> {
    // Start all three servers concurrently, because each one waits for the others.
    let mut starting = Vec::new();
    for (number, address) in (1..).zip(CLUSTER) {
        starting.push(thread::spawn(move || {
            let builder = server_in(format!("store/sqlite/{number}")).listen(address).cluster(CLUSTER);
            builder.start(OnDisk::new(Database::open))
        }));
    }
    let mut servers = Vec::new();
    for thread in starting {
        servers.push(thread.join().unwrap_or_else(|panic| resume_unwind(panic))?);
    }
    let result = prompt::run(&Client::<OnDisk<Database>>::builder(CLUSTER).build());
    for server in &servers {
        server.stop()?;
    }
    result
}

fn server_in(data: impl AsRef<Path>) -> ServerBuilder<OnDisk<Database>> {
    // Fsync the WAL often, so that each fsync is small and barely delays Raft log fsyncs.
    Server::builder(data).configure(|config| config.node.sync_state_after = Duration::from_millis(50))
}

fn run_server(arguments: ServerArguments) -> Result<(), Box<dyn Error>> {
    let mut builder =
        server_in(arguments.data).listen(arguments.listen).logger(logging::to_stderr(Level::Info));
    if !arguments.cluster.is_empty() {
        builder = builder.cluster(arguments.cluster);
    }
    for member in arguments.join {
        builder = builder.join(member);
    }
    if arguments.learner {
        builder = builder.learner();
    }
    if arguments.take_over {
        builder = builder.take_over();
    }
    if let Some(path) = arguments.secret_file {
        builder = builder.secret_file(path)?;
    }
    if let Some(address) = arguments.dashboard {
        builder = builder.dashboard(address);
    }
    let server = builder.start(OnDisk::new(Database::open))?;
    Ok(server.run_until_signal()?)
}

fn run_import(arguments: &ImportArguments) -> Result<(), Box<dyn Error>> {
    let ImportArguments { from, data } = arguments;
    sqlite_example::import(from, data).map_err(|error| error as Box<dyn Error>)?;
    println!("imported {} into {}; start all servers with --join", from.display(), data.display());
    Ok(())
}

fn run_prompt(arguments: PromptArguments) -> Result<(), Box<dyn Error>> {
    let mut builder = Client::<OnDisk<Database>>::builder(arguments.servers);
    if let Some(path) = arguments.secret_file {
        builder = builder.secret_file(path)?;
    }
    prompt::run(&builder.build())
}
