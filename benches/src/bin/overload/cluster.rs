//! Three server processes and their state machine.

use std::{
    collections::BTreeMap,
    env, fs,
    io::{self, Read as _},
    net::TcpListener,
    path::Path,
    process::{Child, Command as Process, Stdio},
    thread,
    time::Duration,
};

use quorate::{
    Client, Replicated, Server,
    admin::{Admin, ServerStatus},
};
use quorate_benches::Failure;
use serde::{Deserialize, Serialize};

/// The number of values in the state.
pub(crate) const KEYS: u32 = 1_200;

/// The size of each value.
pub(crate) const VALUE_BYTES: usize = 1_000;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Store(BTreeMap<u32, String>);

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Put(u32, String),
    /// Replies with all values, to measure commands with large replies.
    Export,
    /// Sleeps for this many milliseconds.
    Sleep(u64),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Query {
    Get(u32),
    /// Returns all values.
    List,
}

impl Replicated for Store {
    type Command = Command;
    type Reply = Vec<String>;
    type Query = Query;
    type Answer = Vec<String>;

    fn apply(&mut self, command: Command) -> Vec<String> {
        match command {
            Command::Put(key, value) => drop(self.0.insert(key, value)),
            Command::Sleep(millis) => thread::sleep(Duration::from_millis(millis)),
            Command::Export => return self.0.values().cloned().collect(),
        }
        Vec::new()
    }

    fn query(&self, query: Query) -> Vec<String> {
        match query {
            Query::Get(key) => self.0.get(&key).cloned().into_iter().collect(),
            Query::List => self.0.values().cloned().collect(),
        }
    }
}

/// Runs a server with default settings until stdin closes. `cap` overrides `max_client_commands`.
pub(crate) fn serve(
    directory: &Path,
    address: &str,
    cluster: &[String],
    cap: Option<usize>,
) -> Result<(), Failure> {
    let _server = Server::builder(directory)
        .listen(address)
        .cluster(cluster)
        .configure(|config| config.max_client_commands = cap.unwrap_or(config.max_client_commands))
        .start(Store::default())?;
    io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

/// The processes, which are killed when this is dropped.
pub(crate) struct Cluster {
    processes: Vec<Child>,
    addresses: Vec<String>,
}

impl Cluster {
    /// Starts the servers, and fills their state.
    pub(crate) fn start(directory: &Path, cap: Option<usize>) -> Result<Self, Failure> {
        let ports = (0..3).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<io::Result<Vec<_>>>()?;
        let addresses = ports.into_iter().map(|port| Ok(port.local_addr()?.to_string()));
        let mut cluster = Self { processes: Vec::new(), addresses: addresses.collect::<io::Result<_>>()? };
        for (number, address) in cluster.addresses.iter().enumerate() {
            let mut process = Process::new(env::current_exe()?);
            process.args(["--serve", address, "--cluster", &cluster.addresses.join(",")]);
            process.args(cap.map(|cap| format!("--cap={cap}")));
            process.arg("--directory").arg(directory.join(number.to_string()));
            cluster.processes.push(process.stdin(Stdio::piped()).spawn()?);
        }
        let client = cluster.client().with_timeout(Duration::from_secs(60));
        let put = |key| client.call_async(Command::Put(key, "x".repeat(VALUE_BYTES)));
        for mut call in (0..KEYS).map(put).collect::<Vec<_>>() {
            call.wait(Duration::from_secs(60))?;
        }
        Ok(cluster)
    }

    pub(crate) fn client(&self) -> Client<Store> {
        Client::new(&self.addresses)
    }

    /// Returns the leader's status, fetched over new connections. Fails unless all servers respond.
    pub(crate) fn leader(&self) -> Result<ServerStatus, Failure> {
        let mut status = Admin::builder(&self.addresses).build().status()?;
        if let Some((server, error)) = status.unreachable.first_key_value() {
            return Err(format!("{server}: {error}").into());
        }
        Ok(status.leader.and_then(|leader| status.servers.remove(&leader)).ok_or("there is no leader")?)
    }

    /// Returns the maximum of the `/proc/PID/status` field `name` across all servers, in bytes.
    pub(crate) fn memory(&self, name: &str) -> Result<usize, Failure> {
        let mut greatest = 0;
        for process in &self.processes {
            let status = fs::read_to_string(format!("/proc/{}/status", process.id()))?;
            let line = status.lines().find_map(|line| line.strip_prefix(name)).ok_or("a server exited")?;
            greatest = greatest.max(line.trim().trim_end_matches(" kB").parse::<usize>()? << 10);
        }
        Ok(greatest)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // The process may have exited already.
            let _ended = process.kill().and_then(|()| process.wait());
        }
    }
}
