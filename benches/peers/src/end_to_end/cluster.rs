//! The three server processes of a store.

use std::{
    ffi::OsString,
    fs::File,
    io,
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use super::{
    client::Client,
    failure::{EndToEndError, LoadError},
    load::{Data, Extent, Load, Measured, Operation},
};
use crate::machine::{cpu_seconds, file_system_of};

pub(super) const SERVERS: usize = 3;

/// How long servers may take until they agree on a leader.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts and connects to one store's servers, which are numbered from 0.
pub(super) trait Store {
    fn name(&self) -> &'static str;

    /// Returns the program of a server, followed by its arguments.
    fn command_line(&self, server: usize) -> Vec<OsString>;

    /// Returns the leader, if all servers respond and agree on it.
    fn leader(&self, runtime: &Runtime) -> Option<Leader>;

    /// Returns a client that connects to `server` first.
    fn client(&self, runtime: &Runtime, server: usize) -> Result<Client, LoadError>;
}

#[derive(Clone, Copy)]
pub(super) struct Leader {
    pub(super) server: usize,
    pub(super) term: u64,
}

/// The processes, which are killed when this is dropped.
pub(super) struct Cluster {
    pub(super) store: Box<dyn Store>,
    /// The single thread of the clients.
    pub(super) runtime: Runtime,
    pub(super) processes: Vec<Child>,
    directory: TempDir,
}

/// The cost of one load run.
pub(super) struct Cost {
    pub(super) measured: Measured,
    /// The three servers' CPU time per response, in microseconds.
    pub(super) servers: f64,
    /// The client's CPU time per response, in microseconds.
    pub(super) client: f64,
    /// The number of new terms during the load run.
    pub(super) elections: u64,
}

impl Cluster {
    /// Starts a store's servers, with their data in a new subdirectory of `parent`.
    pub(super) fn start<S: Store + 'static>(
        parent: &Path,
        store: impl FnOnce(&Path) -> io::Result<S>,
    ) -> Result<Self, EndToEndError> {
        if file_system_of(parent) == "tmpfs" {
            return Err(EndToEndError::InMemory { path: parent.to_owned() });
        }
        let directory = TempDir::with_prefix_in("end_to_end-", parent)?;
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let store = Box::new(store(directory.path())?);
        let mut cluster = Self { store, runtime, processes: Vec::new(), directory };
        for server in 0..SERVERS {
            cluster.processes.push(cluster.spawn(server)?);
        }
        Ok(cluster)
    }

    /// Kills a server if it is still running, and starts it again.
    pub(super) fn restart(&mut self, server: usize) -> io::Result<()> {
        self.processes[server].kill()?;
        self.processes[server].wait()?;
        self.processes[server] = self.spawn(server)?;
        Ok(())
    }

    /// Kills all servers, and restarts them once all have exited.
    pub(super) fn restart_all(&mut self) -> io::Result<()> {
        for process in &mut self.processes {
            process.kill()?;
        }
        for process in &mut self.processes {
            process.wait()?;
        }
        for server in 0..SERVERS {
            self.processes[server] = self.spawn(server)?;
        }
        Ok(())
    }

    fn spawn(&self, server: usize) -> io::Result<Child> {
        let log = self.directory.path().join(format!("n{server}.log"));
        // `setpriv` ensures that the server is killed when this process exits for any reason.
        Command::new("setpriv")
            .args(["--pdeathsig", "KILL"])
            .args(self.store.command_line(server))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::options().create(true).append(true).open(log)?)
            .spawn()
    }

    /// Writes and reads every key, to populate the store and warm up the servers.
    pub(super) fn fill(&mut self, data: Data, in_flight: usize) -> Result<(), EndToEndError> {
        let extent = Extent::Count(data.keys);
        for operation in [Operation::Put, Operation::Read] {
            self.measure(&Load { operation, data, clients: 1, in_flight, extent, seed: 0 })?;
        }
        Ok(())
    }

    /// Runs a load with new clients connected to the leader.
    pub(super) fn measure(&mut self, load: &Load) -> Result<Cost, EndToEndError> {
        let leader = self.wait_for_leader()?;
        let clients = self.connect(leader, load).map_err(|error| self.failed(error))?;
        let before = self.cpu_seconds()?;
        let measured = self.runtime.block_on(load.run(&clients)).map_err(|error| self.failed(error))?;
        let after = self.cpu_seconds()?;
        let elections = self.wait_for_leader()?.term - leader.term;
        let [servers, client] = [0, 1].map(|side| (after[side] - before[side]) * 1e6 / measured.answers());
        Ok(Cost { measured, servers, client, elections })
    }

    /// Returns the clients for a load. If it is timed, they first run it for a moment, so that handshakes and
    /// the growth of flow control windows are not measured.
    fn connect(&self, leader: Leader, load: &Load) -> Result<Vec<Client>, LoadError> {
        let mut clients = Vec::new();
        for _ in 0..load.clients {
            clients.push(self.store.client(&self.runtime, leader.server)?);
        }
        if let Extent::Time(time) = load.extent {
            let warm_up = Load { extent: Extent::Time(time / 8), seed: 0, ..*load };
            self.runtime.block_on(warm_up.run(&clients))?;
        }
        Ok(clients)
    }

    pub(super) fn wait_for_leader(&self) -> Result<Leader, EndToEndError> {
        let begin = Instant::now();
        while begin.elapsed() < TIMEOUT {
            if let Some(leader) = self.store.leader(&self.runtime) {
                return Ok(leader);
            }
            thread::sleep(Duration::from_millis(50));
        }
        Err(EndToEndError::NoLeader { name: self.store.name() })
    }

    pub(super) fn failed(&self, source: LoadError) -> EndToEndError {
        EndToEndError::Load { name: self.store.name(), source }
    }

    /// Returns the servers' total CPU time and this process's CPU time.
    fn cpu_seconds(&self) -> Result<[f64; 2], EndToEndError> {
        let servers = self.processes.iter().map(|process| cpu_seconds(&process.id().to_string()));
        let both = servers.sum::<Option<f64>>().zip(cpu_seconds("self"));
        both.map(Into::into).ok_or(EndToEndError::Died { name: self.store.name() })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // This fails only for a process that is gone.
            let _ended = process.kill().and_then(|()| process.wait());
        }
    }
}
