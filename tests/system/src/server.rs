//! The server process: a regular [`Server`] with disk fault injection.
//!
//! The crash test writes one request per line to stdin and reads the responses from stdout. The requests are
//! `state GROUP`, `values`, `heap`, `transfer ADDRESS`, `start NAME` and `panic MESSAGE`.

use std::{
    error::Error,
    io,
    panic::{AssertUnwindSafe, catch_unwind, set_hook},
    path::PathBuf,
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use clap::Parser;
use maelstrom_adapter::LossyFileSystem;
use parking_lot::RwLock;
use quorate::{
    Consistency, LocalGroup, Server,
    logging::{self, Level},
    server::ServerError,
};
use stats_alloc::INSTRUMENTED_SYSTEM;

use crate::registers::Registers;

/// How long a request may take.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The response for a group that has no replica on this server, which happens only with more than three
/// servers.
pub(crate) const NO_REPLICA: &str = "no replica";

/// How long a faulty disk holds back writes that it has reported as durable.
const LIE: Duration = Duration::from_millis(100);

/// Command-line options for a server process.
#[derive(Parser, Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are the flags of a command line")]
pub struct Arguments {
    /// The data directory.
    #[arg(long)]
    pub data: PathBuf,
    /// The address to listen on for clients and peers.
    #[arg(long)]
    pub listen: String,
    /// The addresses of the initial members.
    #[arg(long, value_delimiter = ',')]
    pub cluster: Vec<String>,
    /// The tick interval, in milliseconds.
    #[arg(long, default_value_t = 50)]
    pub tick_ms: u64,
    /// The number of named groups, in addition to the main group.
    #[arg(long, default_value_t = 0)]
    pub groups: u64,
    /// Lose unsynced data when the process is killed.
    #[arg(long)]
    pub lose_unsynced: bool,
    /// Turn most fsyncs into no-ops.
    #[arg(long, requires = "lose_unsynced")]
    pub lie: bool,
    /// Scrub the whole log every second.
    #[arg(long)]
    pub scrub: bool,
    /// Use the soak test's settings: less logging and fewer entries in memory.
    #[arg(long)]
    pub soak: bool,
}

/// Runs a server until its standard input is closed.
///
/// # Errors
/// Fails if the server does not start, or stops by itself.
pub fn run(arguments: Arguments) -> Result<(), Box<dyn Error>> {
    let requests = requests();
    let mut builder = Server::builder(arguments.data)
        .listen(arguments.listen)
        .cluster(arguments.cluster)
        .logger(logging::to_stderr(if arguments.soak { Level::Info } else { Level::Debug }))
        .configure(|config| {
            config.node.tick = Duration::from_millis(arguments.tick_ms);
            // Segments and snapshots are small, so that there are many of them.
            config.node.compact_after_bytes = 32 << 10;
            config.disk.segment_bytes = 64 << 10;
            if arguments.scrub {
                config.scrub_interval = Some(Duration::from_secs(1));
            }
            if arguments.soak {
                // With the default, this cache would fill for most of the test, which would look like a leak.
                config.raft.max_log_bytes_in_memory = 16 << 10;
            }
        });
    if arguments.lose_unsynced {
        let files =
            if arguments.lie { LossyFileSystem::lying(LIE) } else { LossyFileSystem::new(Duration::ZERO) };
        builder = builder.configure(|config| config.disk.file_system = Arc::new(files));
    }
    let server = Arc::new(builder.start(Registers::default())?);
    let groups = Arc::new(RwLock::new(Vec::new()));
    // This waits until the other servers agree that the groups exist. They may send requests to this server in the
    // meantime.
    let starting = thread::spawn({
        let (server, groups) = (Arc::clone(&server), Arc::clone(&groups));
        move || start_groups(&server, arguments.groups, &groups)
    });
    let mut starting = Some(starting);
    loop {
        match requests.recv_timeout(Duration::from_millis(100)) {
            Ok(request) => answer(&server, &groups.read(), &request),
            Err(_) => {
                if let Some(started) = starting.take_if(|starting| starting.is_finished()) {
                    started.join().map_err(|_| "the group startup thread panicked")??;
                }
                if let Some(reason) = server.stop_reason() {
                    return Err(reason.into());
                }
            }
        }
    }
}

/// Returns the name of a group. Numbering starts at 1, because 0 denotes the main group.
pub(crate) fn group_name(group: u64) -> String {
    format!("registers {group}")
}

fn start_groups(
    server: &Server<Registers>,
    count: u64,
    groups: &RwLock<Vec<LocalGroup<Registers>>>,
) -> Result<(), ServerError> {
    for group in 1..=count {
        let group = server.group(group_name(group)).start(Registers::default())?;
        groups.write().push(group);
    }
    Ok(())
}

fn answer(server: &Server<Registers>, groups: &[LocalGroup<Registers>], request: &str) {
    match request.split_once(' ') {
        Some(("transfer", address)) => println!("{}", transfer(server, address)),
        Some(("start", name)) => println!("{}", start_group(server, name)),
        Some(("panic", message)) => println!("{}", panic_in_read(server, message.to_owned())),
        Some(("state", group)) => println!("{}", state(server, groups, group.parse().unwrap_or_default())),
        None if request == "heap" => println!("{}", heap_bytes()),
        None if request == "values" => println!("{}", values(server)),
        _ => println!("unknown request: {request}"),
    }
}

/// Returns how many bytes are allocated, if [`INSTRUMENTED_SYSTEM`] is the allocator.
fn heap_bytes() -> usize {
    let stats = INSTRUMENTED_SYSTEM.stats();
    stats.bytes_allocated.saturating_sub(stats.bytes_deallocated)
}

/// Transfers leadership of the main group to the server at `address`.
fn transfer(server: &Server<Registers>, address: &str) -> String {
    let transferred = server.admin().group("main").transfer(address).wait(TIMEOUT);
    transferred.map_or_else(|error| error.to_string(), |()| "done".to_owned())
}

fn start_group(server: &Server<Registers>, name: &str) -> String {
    let started = server.group(name).timeout(TIMEOUT).start(Registers::default());
    started.map_or_else(|error| error.to_string(), |_| "done".to_owned())
}

/// Panics on the thread that reads the state, with a hook that does not block if the standard error is full.
fn panic_in_read(server: &Server<Registers>, message: String) -> &'static str {
    let logger = logging::non_blocking(logging::to_stderr(Level::Error));
    set_hook(Box::new(move |panic| slog::error!(logger, "{panic}")));
    let server = server.with_consistency(Consistency::Local).with_timeout(TIMEOUT);
    let read = || server.read::<()>(move |_| panic!("{message}"));
    let has_panicked = catch_unwind(AssertUnwindSafe(read)).is_err();
    logging::flush();
    if has_panicked { "done" } else { "the read did not run" }
}

/// Returns what the replica on this server has applied, and how many voters its group has.
fn state(server: &Server<Registers>, groups: &[LocalGroup<Registers>], group: usize) -> String {
    let group = match group.checked_sub(1).map(|position| groups.get(position)) {
        None => &**server,
        Some(None) => return "not started".to_owned(),
        Some(Some(group)) => group,
    };
    let Some(status) = group.status() else { return NO_REPLICA.to_owned() };
    let voters = status.core.membership.voters.nodes().count();
    let digest = group.with_consistency(Consistency::Local).read(Registers::digest);
    digest.map_or_else(|error| error.to_string(), |digest| format!("{digest} {voters}"))
}

/// Returns the register values in the local replica of the main group, such as `1=7 4=9`.
fn values(server: &Server<Registers>) -> String {
    server.with_consistency(Consistency::Local).read(Registers::to_string).unwrap_or_default()
}

/// Returns the lines of the standard input. At its end the process exits, so that it does not keep running after the
/// crash test.
fn requests() -> mpsc::Receiver<String> {
    let (sender, requests) = mpsc::channel();
    thread::spawn(move || {
        for line in io::stdin().lines().map_while(Result::ok) {
            // If there is no receiver, the server has ended.
            let _ended = sender.send(line);
        }
        logging::flush();
        std::process::exit(0);
    });
    requests
}
