//! Runs a cluster's servers as child processes that can be killed, paused and restarted.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Write as _},
    net::TcpListener,
    ops::{Range, RangeInclusive},
    path::{Path, PathBuf},
    process::{Child, ChildStdin, Command, ExitStatus, Stdio},
    sync::{
        atomic::{AtomicU16, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

#[cfg(unix)]
use rustix::process::{Pid, Signal, kill_process};
use test_support::raise_descriptor_limit;

/// The range of ports. It is below the ports that operating systems use for outgoing connections. Otherwise, such a
/// connection could use the port of a server that is being restarted.
const PORTS: Range<u16> = 20_000..32_000;

/// Why servers cannot be run.
#[derive(Debug, thiserror::Error)]
pub enum ServersError {
    /// There are no free ports.
    #[error("no free port between {} and {}; stop the processes that use them", PORTS.start, PORTS.end)]
    NoPorts,
    /// A process or its files could not be created.
    #[error("cannot start n{id} ({source}); check the permissions of {}", path.display())]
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
    addresses: BTreeMap<u64, String>,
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
        raise_descriptor_limit();
        let address = |id: u64| free_address().map(|address| (id, address));
        let addresses = (1..=count).map(address).collect::<Result<BTreeMap<_, _>, _>>()?;
        Ok(Self {
            program,
            directory,
            flags,
            addresses,
            running: BTreeMap::new(),
            restores_old_copies: false,
        })
    }

    /// Makes killed servers start again with the data that they had at the kill before. This is as if their disks were
    /// restored from a backup, which is not allowed.
    pub fn restore_old_copies(&mut self) {
        self.restores_old_copies = true;
    }

    /// Returns the ids of all servers.
    pub(crate) fn ids(&self) -> RangeInclusive<u64> {
        1..=self.addresses.len() as u64
    }

    /// Returns the address of server `id`.
    #[must_use]
    pub fn address(&self, id: u64) -> &str {
        self.addresses.get(&id).map_or("", String::as_str)
    }

    /// Returns the addresses of all servers, in the order of their ids.
    #[must_use]
    pub fn member_addresses(&self) -> Vec<String> {
        self.addresses.values().cloned().collect()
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
        command.arg("--cluster").arg(self.member_addresses().join(",")).args(&self.flags);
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

    /// Replaces the data by the backup, and keeps a backup of the current data for the next time.
    fn exchange_data(&self, id: u64) {
        let (data, copy) = (self.data(id), self.directory.join(format!("n{id}.copy")));
        let latest = self.directory.join(format!("n{id}.latest"));
        // If there are no backups, the test does not find this fault, and fails.
        let _copied = copy_directory(&data, &latest);
        if copy.exists() {
            let _replaced = fs::remove_dir_all(&data).and_then(|()| fs::rename(&copy, &data));
        }
        let _kept = fs::rename(&latest, &copy);
    }

    /// Pauses or resumes server `id`.
    #[cfg(unix)]
    pub(crate) fn set_paused(&self, id: u64, is_paused: bool) {
        if let Some(process) = self.running.get(&id) {
            let signal = if is_paused { Signal::STOP } else { Signal::CONT };
            // This fails only if the process has exited, which is detected elsewhere.
            let _exited = kill_process(Pid::from_child(&process.child), signal);
        }
    }

    #[cfg(windows)]
    pub(crate) fn set_paused(&self, _id: u64, is_paused: bool) {
        assert!(!is_paused, "plans contain no pauses on Windows");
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

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_directory(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

fn failed(id: u64, path: &Path) -> impl FnOnce(io::Error) -> ServersError {
    let path = path.to_owned();
    move |source| ServersError::Start { id, path, source }
}

/// Returns a free address on the loopback interface.
fn free_address() -> Result<String, ServersError> {
    static TAKEN: AtomicU16 = AtomicU16::new(0);
    let width = PORTS.end - PORTS.start;
    // Concurrent programs begin to search at ports that are far apart.
    // If one of them took an address that a server of another one has just left, their clusters would be mixed up.
    let begin = u64::from(std::process::id()) * 3701 % u64::from(width);
    let begin = u16::try_from(begin).unwrap_or_default();
    let ports =
        (0..width).map(|_| PORTS.start + begin.wrapping_add(TAKEN.fetch_add(1, Ordering::Relaxed)) % width);
    let free =
        ports.map(|port| format!("127.0.0.1:{port}")).find(|address| TcpListener::bind(address).is_ok());
    free.ok_or(ServersError::NoPorts)
}
