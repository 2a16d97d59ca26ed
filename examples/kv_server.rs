//! A server of a replicated key-value store. `examples/README.md` shows how to start three of them.

use std::{error::Error, path::PathBuf};

use clap::Parser;
use quorate::{
    Server,
    logging::{self, Level},
};
use quorate_examples::kv_store::Store;

/// A server of a replicated key-value store.
#[derive(Parser)]
struct Arguments {
    /// The directory for the data of this server. Each server needs a different one.
    #[arg(long)]
    data: PathBuf,
    /// The address at which clients and the other servers reach this one.
    #[arg(long, value_name = "HOST:PORT")]
    listen: String,
    /// The addresses of all servers of a new cluster, including this one. Pass the same list to each of them.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', group = "others")]
    cluster: Vec<String>,
    /// The address of any server of an existing cluster, to join that cluster.
    #[arg(long, value_name = "HOST:PORT", group = "others")]
    join: Option<String>,
    /// Join without a vote: as a read replica, or to replace another server with `quorate replace`.
    #[arg(long, requires = "others")]
    learner: bool,
    /// Replace the server that had this address, because its data are lost.
    #[arg(long, requires = "others")]
    take_over: bool,
    /// A file with the secret of the cluster. Needed if the servers run on several machines.
    #[arg(long, value_name = "PATH")]
    secret_file: Option<PathBuf>,
    /// The address of a dashboard, a web page that shows the cluster, such as 127.0.0.1:8080.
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
