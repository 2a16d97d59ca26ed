//! A replicated server for a few Redis commands. `examples/README.md` shows how to start a cluster of three.
//!
//! Each connection has an [ordered](quorate::Group::ordered) handle, so its requests are pipelined without changing
//! their meaning. One [change feed](quorate::LocalGroup::subscribe) wakes the connections that block in `BLPOP`.

mod connection;
mod store;
mod waiters;

use std::{error::Error, net::TcpListener, path::PathBuf, sync::Arc, thread, time::Duration};

use clap::Parser;
use quorate::{Group, Server};

/// A replicated server for GET, SET, INCR, LPUSH and BLPOP.
#[derive(Parser)]
struct Arguments {
    /// Address for Redis clients, which are not authenticated.
    #[arg(long, value_name = "HOST:PORT")]
    redis: String,
    /// Data directory. Each server needs its own.
    #[arg(long)]
    data: PathBuf,
    /// Address at which the other servers reach this one.
    #[arg(long, value_name = "HOST:PORT")]
    listen: String,
    /// The `--listen` addresses of all initial members, including this server.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
    cluster: Vec<String>,
    /// File containing the cluster secret. Required if the servers run on different machines.
    #[arg(long, value_name = "PATH")]
    secret_file: Option<PathBuf>,
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Arguments::parse();
    let mut builder = Server::builder(arguments.data).listen(arguments.listen).cluster(arguments.cluster);
    if let Some(path) = arguments.secret_file {
        builder = builder.secret_file(path)?;
    }
    let server = builder.start(store::Store::default())?;
    server.wait_ready(Duration::MAX)?;
    let listener = TcpListener::bind(arguments.redis)?;
    let waiters = waiters::Waiters::start(server.clone());
    let front_end = server.clone();
    thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let group = Group::ordered(&front_end);
            let waiters = Arc::clone(&waiters);
            // An error closes only this connection.
            let _spawned = thread::Builder::new().spawn(move || connection::serve(&socket, &group, &waiters));
        }
    });
    Ok(server.run_until_signal()?)
}
