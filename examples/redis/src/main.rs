//! A replicated server for a few Redis commands. `examples/README.md` shows how to start a cluster of three.
//!
//! Each connection has an [ordered](quorate::Group::ordered) handle, so its requests are pipelined without changing
//! their meaning. One [change feed](quorate::LocalGroup::subscribe) wakes the connections that block in `BLPOP`.

mod arguments;
mod connection;
mod resp;
mod socket;
mod store;
mod waiters;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::{error::Error, net::TcpListener, path::PathBuf, sync::mpsc, thread, time::Duration};

use clap::Parser;
use quorate::{Group, Server};

/// How often a waiting thread checks whether its client is gone or the server is draining.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a client may delay the shutdown, or leave its reply buffer full.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

static IS_DRAINING: AtomicBool = AtomicBool::new(false);

/// A replicated server for a few Redis commands.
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
    let front_end = server.clone();
    let (on_drained, drained) = mpsc::channel();
    thread::spawn(move || {
        serve_until_drained(listener, &front_end);
        on_drained.send(())
    });
    server.run_until_signal_with(move || {
        IS_DRAINING.store(true, Relaxed);
        let _timed_out = drained.recv_timeout(CLIENT_TIMEOUT);
    })?;
    Ok(())
}

fn serve_until_drained(listener: TcpListener, server: &Server<store::Store>) {
    let waiters = &waiters::Waiters::start(server.clone());
    thread::scope(|scope| {
        while !is_draining() {
            if socket::is_readable(&listener, CHECK_INTERVAL)
                && let Ok((socket, _)) = listener.accept()
            {
                let serve = move || connection::serve(&socket, &Group::ordered(server), waiters);
                // An error closes only this connection.
                let _spawned = thread::Builder::new().spawn_scoped(scope, serve);
            }
        }
        // Refuse new connections while the scope waits for the open ones.
        drop(listener);
    });
}

fn is_draining() -> bool {
    IS_DRAINING.load(Relaxed)
}
