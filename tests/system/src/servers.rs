//! The servers of a cluster as child processes, which can be killed, paused and started again.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Write as _},
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, ChildStdin, Command, ExitStatus, Stdio},
    sync::{
        atomic::{AtomicU16, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};

/// The range of ports. It is below the ports that operating systems use for outgoing connections. Otherwise, such a
/// connection could use the port of a server that is being restarted.
const PORTS: std::ops::Range<u16> = 20_000..32_000;

/// Why servers cannot be run.
#[derive(Debug, thiserror::Error)]
pub enum ServersError {
    /// There are no free ports.
    #[error("no free ports on this machine between {} and {}: end what holds them", PORTS.start, PORTS.end)]
    NoPorts,
    /// A process or its files could not be created.
    #[error("n{id} cannot be run: see that {} can be written and run ({source})", path.display())]
    Start {
        /// The id of the server.
        id: u64,
        /// The program, or a file of the server.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

/// The servers of one cluster. Each has its own directory and log file. All of them are killed when this is dropped.
pub struct Servers {
    program: PathBuf,
    directory: PathBuf,
    flags: Vec<String>,
    /// The addresses of all servers that were ever members of the cluster.
    addresses: BTreeMap<u64, String>,
    /// The addresses of the initial members, in the form in which all of them get the list.
    bootstrap: String,
    /// The initial members that have never lost their data.
    initial_members: BTreeSet<u64>,
    /// The current members.
    members: Vec<u64>,
    running: BTreeMap<u64, Process>,
    /// Whether killed servers start again with older data.
    restores_old_copies: bool,
}

struct Process {
    child: Child,
    input: Option<ChildStdin>,
    answers: mpsc::Receiver<String>,
}

impl Servers {
    /// Prepares the servers `1..=count`, which create a cluster when they are started. `program` is the crash test
    /// itself. `flags` are passed to each server.
    ///
    /// # Errors
    /// Returns [`ServersError::NoPorts`].
    pub fn new(
        program: PathBuf,
        directory: PathBuf,
        count: u64,
        flags: Vec<String>,
    ) -> Result<Self, ServersError> {
        let members: Vec<_> = (1..=count).collect();
        let address = |id: &u64| Ok((*id, free_address()?));
        let addresses: BTreeMap<_, _> = members.iter().map(address).collect::<Result<_, ServersError>>()?;
        let bootstrap = addresses.values().cloned().collect::<Vec<_>>().join(",");
        let initial_members = members.iter().copied().collect();
        Ok(Self {
            program,
            directory,
            flags,
            addresses,
            bootstrap,
            initial_members,
            members,
            running: BTreeMap::new(),
            restores_old_copies: false,
        })
    }

    /// Makes killed servers start again with the data that they had at the kill before. This is as if their disks were
    /// restored from a backup, which is not allowed.
    pub fn restore_old_copies(&mut self) {
        self.restores_old_copies = true;
    }

    /// Returns the members of the cluster.
    #[must_use]
    pub fn members(&self) -> &[u64] {
        &self.members
    }

    /// Returns the address of server `id`.
    #[must_use]
    pub fn address(&self, id: u64) -> &str {
        self.addresses.get(&id).map_or("", String::as_str)
    }

    /// Returns the addresses of the members.
    #[must_use]
    pub fn member_addresses(&self) -> Vec<String> {
        self.members.iter().map(|id| self.address(*id).to_owned()).collect()
    }

    /// Returns the log file of server `id`.
    #[must_use]
    pub fn log(&self, id: u64) -> PathBuf {
        self.directory.join(format!("n{id}.log"))
    }

    /// Returns the data directory of server `id`.
    #[must_use]
    pub fn data(&self, id: u64) -> PathBuf {
        self.directory.join(format!("n{id}"))
    }

    /// Returns the process id of server `id`, if it is running.
    #[must_use]
    pub fn pid(&self, id: u64) -> Option<u32> {
        self.running.get(&id).map(|process| process.child.id())
    }

    /// Starts server `id`, unless it is running.
    ///
    /// # Errors
    /// Returns [`ServersError::Start`].
    pub fn start(&mut self, id: u64) -> Result<(), ServersError> {
        if self.running.contains_key(&id) {
            return Ok(());
        }
        let log = self.log(id);
        let output = File::options().create(true).append(true).open(&log).map_err(failed(id, &log))?;
        let mut command = Command::new(&self.program);
        command.arg("serve").arg("--data").arg(self.data(id)).args(["--listen", self.address(id)]);
        command.args(self.join_address(id)).args(&self.flags);
        // When this process ends in any way, the pipe is closed, and the server ends too.
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(output).spawn();
        let mut child = child.map_err(failed(id, &self.program))?;
        let (sender, answers) = mpsc::channel();
        let (input, stdout) = (child.stdin.take(), child.stdout.take());
        thread::spawn(move || {
            let lines = stdout.into_iter().flat_map(|stdout| BufReader::new(stdout).lines());
            lines.map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        self.running.insert(id, Process { child, input, answers });
        Ok(())
    }

    /// Returns the arguments with which a new server joins the cluster. A server that has data ignores them.
    fn join_address(&self, id: u64) -> Vec<String> {
        if self.initial_members.contains(&id) {
            return vec!["--cluster".to_owned(), self.bootstrap.clone()];
        }
        let others = self.members.iter().filter(|member| **member != id);
        others.flat_map(|other| ["--join".to_owned(), self.address(*other).to_owned()]).collect()
    }

    /// Starts a new server, which joins the cluster.
    ///
    /// # Errors
    /// Returns a [`ServersError`].
    pub fn add(&mut self, id: u64) -> Result<(), ServersError> {
        self.addresses.insert(id, free_address()?);
        self.members.push(id);
        self.start(id)
    }

    /// Starts a new cluster, after the old one has lost all its data. The first of `members` already has the data of
    /// the new cluster, and the others join it.
    ///
    /// # Errors
    /// Returns a [`ServersError`].
    pub fn reset(&mut self, members: Vec<u64>) -> Result<(), ServersError> {
        for id in std::mem::take(&mut self.members) {
            self.empty(id)?;
            // Otherwise, many rounds would fill the disk.
            let log = self.log(id);
            fs::remove_file(&log).map_err(failed(id, &log))?;
        }
        members.into_iter().try_for_each(|id| self.add(id))
    }

    /// Kills a server that was removed from the cluster.
    pub fn forget(&mut self, id: u64) {
        self.members.retain(|member| *member != id);
        self.kill(id);
    }

    /// Kills server `id`, and removes its data.
    ///
    /// # Errors
    /// Returns [`ServersError::Start`] if the data cannot be removed.
    pub fn empty(&mut self, id: u64) -> Result<(), ServersError> {
        self.kill(id);
        self.initial_members.remove(&id);
        let data = self.data(id);
        fs::remove_dir_all(&data).map_err(failed(id, &data))
    }

    /// Kills server `id` at once (`kill -9`), if it is running. If it had already ended, returns its exit status.
    pub fn kill(&mut self, id: u64) -> Option<ExitStatus> {
        let mut process = self.running.remove(&id)?;
        let status = process.child.try_wait().ok().flatten();
        // Both only fail if the process is already gone.
        let _gone = process.child.kill();
        let _status = process.child.wait();
        if self.restores_old_copies {
            self.exchange_data(id);
        }
        status
    }

    /// Sends SIGTERM to server `id`, and waits for its end. Returns its exit status, or `None` if it had to be killed after
    /// `timeout`.
    pub fn terminate(&mut self, id: u64, timeout: Duration) -> Option<ExitStatus> {
        self.signal(id, Signal::TERM);
        let begin = Instant::now();
        while self.ended().iter().all(|(ended, _)| *ended != id) && begin.elapsed() < timeout {
            thread::sleep(Duration::from_millis(10));
        }
        self.kill(id)
    }

    /// Replaces the data by the backup, and keeps a backup of the current data for the next time.
    fn exchange_data(&self, id: u64) {
        let (data, copy) = (self.data(id), self.directory.join(format!("n{id}.copy")));
        let latest = self.directory.join(format!("n{id}.latest"));
        // If there are no backups, the test does not find this fault, and fails.
        let _copied = Command::new("cp").arg("-r").args([&data, &latest]).status();
        if copy.exists() {
            let _replaced = fs::remove_dir_all(&data).and_then(|()| fs::rename(&copy, &data));
        }
        let _kept = fs::rename(&latest, &copy);
    }

    /// Pauses server `id`, until it is [resumed](Self::resume).
    pub fn pause(&self, id: u64) {
        self.signal(id, Signal::STOP);
    }

    /// Continues server `id`.
    pub fn resume(&self, id: u64) {
        self.signal(id, Signal::CONT);
    }

    fn signal(&self, id: u64, signal: Signal) {
        if let Some(process) = self.running.get(&id) {
            // This only fails if the process has ended, which is noticed elsewhere.
            let _ended = kill_process(Pid::from_child(&process.child), signal);
        }
    }

    /// Sends a request to server `id`, and waits for the answer. Returns `None` if there is none in time.
    pub fn ask(&mut self, id: u64, request: &str, timeout: Duration) -> Option<String> {
        let process = self.running.get_mut(&id)?;
        // These are late answers to earlier requests.
        process.answers.try_iter().for_each(drop);
        writeln!(process.input.as_mut()?, "{request}").ok()?;
        process.answers.recv_timeout(timeout).ok()
    }

    /// Returns the servers that have ended without being killed, with their exit status.
    pub fn ended(&mut self) -> Vec<(u64, ExitStatus)> {
        let status =
            |(id, process): (&u64, &mut Process)| Some((*id, process.child.try_wait().ok().flatten()?));
        self.running.iter_mut().filter_map(status).collect()
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for id in self.running.keys().copied().collect::<Vec<_>>() {
            self.kill(id);
        }
    }
}

fn failed(id: u64, path: &Path) -> impl FnOnce(io::Error) -> ServersError {
    let path = path.to_owned();
    move |source| ServersError::Start { id, path, source }
}

/// Returns a free address on the loopback interface.
fn free_address() -> Result<String, ServersError> {
    static TAKEN: AtomicU16 = AtomicU16::new(0);
    let width = PORTS.end - PORTS.start;
    // Concurrent programs begin to search at ports that are far apart, because some of them need hundreds of addresses.
    // If one of them took an address that a server of another one has just left, their clusters would be mixed up.
    let begin = u64::from(std::process::id()) * 3701 % u64::from(width);
    let begin = u16::try_from(begin).unwrap_or_default();
    let ports =
        (0..width).map(|_| PORTS.start + begin.wrapping_add(TAKEN.fetch_add(1, Ordering::Relaxed)) % width);
    let free =
        ports.map(|port| format!("127.0.0.1:{port}")).find(|address| TcpListener::bind(address).is_ok());
    free.ok_or(ServersError::NoPorts)
}
