//! Runs the CLI as a subprocess against live servers, as an operator would.

// These tests use `sh`, named pipes and file modes.
#![cfg(unix)]
#![expect(clippy::unwrap_used, clippy::panic, reason = "a test that cannot continue has failed")]

mod certificates;
mod compact;
mod directories;
mod errors;
mod operations;
mod secret;
mod skip;
mod status;
mod verify;

use std::{
    io::Write as _,
    net::{Ipv4Addr, TcpListener},
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
    process::{Command, Output},
    sync::atomic::{AtomicU8, Ordering},
    thread,
    time::{Duration, Instant},
};

use quorate::{Server, ServerBuilder};

/// How long a test waits for an expected event.
const TIMEOUT: Duration = Duration::from_secs(60);

const SECRET: &str = "0123456789abcdef0123456789abcdef";

/// A cluster whose servers run in this process.
struct Cluster {
    data: tempfile::TempDir,
    addresses: Vec<String>,
    servers: Vec<Server<()>>,
}

/// The output and the exit code of the command.
#[derive(Debug)]
struct Ran {
    code: i32,
    output: String,
    errors: String,
}

impl Cluster {
    /// Starts a cluster of `size` servers.
    fn of(size: usize) -> Self {
        let data = tempfile::tempdir().unwrap();
        let mut secret = std::fs::OpenOptions::new();
        let secret = secret.write(true).create_new(true).mode(0o600).open(data.path().join("secret"));
        secret.unwrap().write_all(SECRET.as_bytes()).unwrap();
        let mut cluster = Self { addresses: free_addresses(size), servers: Vec::new(), data };
        let starting: Vec<_> = cluster
            .addresses
            .iter()
            .map(|address| {
                let builder = cluster.builder(address).cluster(cluster.addresses.clone());
                thread::spawn(move || builder.start(()).unwrap())
            })
            .collect();
        cluster.servers = starting.into_iter().map(|server| server.join().unwrap()).collect();
        cluster.wait_until_healthy();
        cluster
    }

    /// Starts a cluster of one server that others can join, which requires a restart with `join`.
    fn growable() -> Self {
        let mut cluster = Self::of(1);
        cluster.servers.clear();
        let address = &cluster.addresses[0];
        cluster.servers.push(cluster.builder(address).join(address).start(()).unwrap());
        cluster.wait_until_healthy();
        cluster
    }

    fn builder(&self, address: &str) -> ServerBuilder<()> {
        let builder = Server::builder(self.directory(address)).listen(address).timeout(TIMEOUT);
        builder.secret_file(self.secret_file()).unwrap().configure(|config| {
            config.tcp.overrides.max_backoff = Duration::from_millis(200);
            config.disk.segment_bytes = 1 << 20;
        })
    }

    fn directory(&self, address: &str) -> PathBuf {
        self.data.path().join(address.replace(':', "-"))
    }

    fn secret_file(&self) -> PathBuf {
        self.data.path().join("secret")
    }

    /// Runs the command with the address of the first server.
    fn run(&self, arguments: &[&str]) -> Ran {
        self.run_against(&self.addresses[0], arguments)
    }

    fn run_against(&self, server: &str, arguments: &[&str]) -> Ran {
        let secret = self.secret_file();
        run(Command::new(COMMAND).args(arguments).args(["--server", server, "--secret-file"]).arg(secret))
    }

    fn wait_until_healthy(&self) {
        wait_until("the cluster is healthy", || self.run(&["status"]).code == 0);
    }
}

const COMMAND: &str = env!("CARGO_BIN_EXE_quorate");

fn run(command: &mut Command) -> Ran {
    for variable in ["SERVER", "SECRET_FILE", "AUTHORITY", "CERTIFICATE", "KEY"] {
        if !command.get_envs().any(|(name, _)| name == format!("QUORATE_{variable}").as_str()) {
            command.env_remove(format!("QUORATE_{variable}"));
        }
    }
    let Output { status, stdout, stderr } = command.stdin(std::process::Stdio::null()).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Ran { code: status.code().unwrap(), output: text(stdout), errors: text(stderr) }
}

/// Returns unused addresses, sorted in the order in which initial members get their node IDs. On Linux, each
/// call uses a different loopback address, so that tests cannot reach each other's servers.
fn free_addresses(count: usize) -> Vec<String> {
    static CALLS: AtomicU8 = AtomicU8::new(1);
    let ip = if cfg!(target_os = "linux") {
        let [.., high, low] = std::process::id().to_be_bytes();
        Ipv4Addr::new(127, high | 0x80, low, CALLS.fetch_add(1, Ordering::Relaxed))
    } else {
        Ipv4Addr::LOCALHOST
    };
    let listeners: Vec<_> = (0..count).map(|_| TcpListener::bind((ip, 0)).unwrap()).collect();
    let mut addresses: Vec<_> =
        listeners.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect();
    addresses.sort();
    addresses
}

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(50));
    }
}

/// Replaces the nth address in `text` with `{n}`, so that the output is the same in every run.
fn with_names(text: &str, addresses: &[String]) -> String {
    let named = |text: String, (place, address): (usize, &String)| {
        text.replace(address.as_str(), &format!("{{{}}}", place + 1))
    };
    addresses.iter().enumerate().fold(text.to_owned(), named)
}
