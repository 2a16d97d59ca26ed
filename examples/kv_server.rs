//! A replicated key-value server. `examples/README.md` shows how to start a cluster of three.

use std::{error::Error, path::PathBuf};

use clap::Parser;
use quorate::{
    Server,
    logging::{self, Level},
};
use quorate_examples::kv_store::Store;

/// A replicated key-value server.
#[derive(Parser)]
struct Arguments {
    /// Data directory. Each server needs its own.
    #[arg(long)]
    data: PathBuf,
    /// Address at which clients and other servers reach this server.
    #[arg(long, value_name = "HOST:PORT")]
    listen: String,
    /// Addresses of all initial members of a new cluster, including this server. Pass the same list to each.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', group = "others")]
    cluster: Vec<String>,
    /// Join an existing cluster, given the address of any of its servers.
    #[arg(long, value_name = "HOST:PORT", group = "others")]
    join: Option<String>,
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

fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Arguments::parse();
    let mut builder =
        Server::builder(arguments.data).listen(arguments.listen).logger(logging::to_stderr(Level::Info));
    if !arguments.cluster.is_empty() {
        builder = builder.cluster(arguments.cluster);
    }
    if let Some(member) = arguments.join {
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
    let server = builder.start(Store::default())?;
    Ok(server.run_until_signal()?)
}
