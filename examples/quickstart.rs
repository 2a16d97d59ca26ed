//! Three servers replicate a job queue. The leader is killed, and the others keep serving.
//!
//! Run it with `cargo run`. Add `-- --keep-running` to leave the servers running under load, so that you can
//! try the `quorate` CLI.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

use std::{
    collections::VecDeque,
    error::Error,
    io,
    panic::resume_unwind,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use quorate::{Replicated, Server, admin::ReplicaRole, server::ServerError};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Queue(VecDeque<String>);

#[derive(Serialize, Deserialize)]
enum Command {
    Add(String),
    Take,
}

impl Replicated for Queue {
    type Command = Command;
    type Reply = Option<String>;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, command: Command) -> Option<String> {
        match command {
            Command::Add(job) => {
                self.0.push_back(job);
                None
            }
            Command::Take => self.0.pop_front(),
        }
    }

    fn query(&self, (): ()) {}
}

const ADDRESSES: [&str; 3] = ["127.0.0.1:7411", "127.0.0.1:7412", "127.0.0.1:7413"];

/// Starts a server with its own data directory and address. In production, it would also have its own
/// machine.
fn start(data: &Path, address: &str) -> Result<Server<Queue>, ServerError> {
    Server::builder(data.join(address.replace(':', "-")))
        .listen(address)
        .cluster(ADDRESSES)
        // Disable leadership transfer on shutdown, so that stopping a server looks like a crash.
        .configure(|config| config.node.stop_transfer_ticks = 0)
        .start(Queue::default())
}

fn main() -> Result<(), Box<dyn Error>> {
    let data = tempfile::tempdir()?;
    // Start all three servers concurrently, because each one waits for the others.
    let started = thread::scope(|scope| {
        let starting = ADDRESSES.map(|address| scope.spawn(|| start(data.path(), address)));
        starting.map(|server| server.join().unwrap_or_else(|panic| resume_unwind(panic)))
    });
    let mut servers = started.into_iter().collect::<Result<Vec<_>, _>>()?;
    println!("Three servers form a cluster.\n");

    servers[0].call(Command::Add("paint the fence".into()))?;
    servers[1].call(Command::Add("feed the cat".into()))?;
    println!("The first two servers each add a job.");
    println!("The third server sees both: {:?}\n", servers[2].read(|queue| queue.0.clone())?);

    let leads = |server: &Server<Queue>| server.server_status().main.role == ReplicaRole::Leader;
    let leader =
        servers.iter().position(leads).ok_or("leader changed unexpectedly; run the example again")?;
    println!("The leader, server {}, is killed.", leader + 1);
    let killed = Instant::now();
    servers.remove(leader).stop()?;

    let job = servers[0].call(Command::Take)?;
    println!(
        "The others elect a new leader. After {} ms, a client gets a job: {job:?}\n",
        killed.elapsed().as_millis()
    );

    let restarted = start(data.path(), ADDRESSES[leader])?;
    println!("Server {} restarts and catches up: {:?}", leader + 1, restarted.read(|queue| queue.0.clone())?);
    if std::env::args().any(|argument| argument == "--keep-running") {
        servers.push(restarted);
        keep_running(&servers)?;
    }
    Ok(())
}

/// Adds and takes jobs on all servers until the user presses Enter.
fn keep_running(servers: &[Server<Queue>]) -> io::Result<()> {
    println!("\nAll servers keep running. Try these commands in another terminal:\n");
    for command in ["status", "members", "transfer n1"] {
        println!("  cargo run --package quorate-cli -- {command} --server {}", ADDRESSES[0]);
    }
    println!("\nPress Enter to stop them.");
    let is_over = AtomicBool::new(false);
    let work = |server: &Server<Queue>| {
        while !is_over.load(Ordering::Relaxed) {
            // Ignore errors: calls fail while there is no leader, but later ones may succeed.
            let _added = server.call(Command::Add("sweep the floor".into()));
            let _taken = server.call(Command::Take);
            thread::sleep(Duration::from_millis(5));
        }
    };
    thread::scope(|scope| {
        for server in servers {
            scope.spawn(|| work(server));
        }
        let read = io::stdin().read_line(&mut String::new());
        is_over.store(true, Ordering::Relaxed);
        read.map(drop)
    })
}
