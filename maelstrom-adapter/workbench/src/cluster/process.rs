//! A node process and its I/O threads.
//!
//! On Linux, no node outlives the workbench, even if the node is paused and the workbench gets SIGKILL. The
//! workbench starts each node through a hidden subcommand, which requests SIGKILL on its parent's death and
//! then executes the node binary. Elsewhere, an orphaned node is expected to exit when its stdin closes.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::cluster::{
    node_names::Names,
    pipes::{self, Inbox, Origin, Outbox},
};
use crate::platform;

/// The hidden subcommand that executes a node binary.
pub(crate) const SUBCOMMAND: &str = "run-node";

/// The node binary and its arguments.
#[derive(Debug, Clone)]
pub(crate) struct NodeProgram {
    pub(crate) binary: PathBuf,
    pub(crate) arguments: Vec<String>,
    /// The flag used to pass the node its data directory, if it has one.
    pub(crate) data_directory_flag: Option<String>,
    pub(crate) is_stderr_shown: bool,
    /// The names of all nodes.
    pub(crate) names: Names,
}

/// The maximum number of messages queued for a paused node, in addition to those in its pipe. Further
/// messages are dropped. Maelstrom has the same limit.
const MESSAGES_FOR_PAUSED_MAX: usize = 10;

/// The number of bytes queued for a node above which further messages are dropped.
const BACKLOG_BYTES_MAX: usize = 64 << 20;

/// How often to poll for process exit.
const POLL: Duration = Duration::from_millis(2);

pub(crate) struct Process {
    child: Child,
    /// The thread that writes the log file. It exits when the node closes its stderr.
    log_writer: Option<JoinHandle<()>>,
    outbox: Arc<Outbox>,
    /// Messages queued since the last flush.
    unsent: Vec<u8>,
    unsent_count: usize,
    is_paused: bool,
}

impl Process {
    /// Starts a process that is tied to the lifetime of the calling thread. Its stderr is written to `log`.
    ///
    /// # Errors
    /// Fails if the process cannot be spawned.
    pub(crate) fn start(
        program: &NodeProgram,
        data_directory: &Path,
        origin: Origin,
        log: File,
        inbox: &Arc<Inbox>,
    ) -> io::Result<Self> {
        let mut command = node_command(&program.binary)?;
        command.args(&program.arguments);
        if let Some(flag) = &program.data_directory_flag {
            command.arg(flag).arg(data_directory);
        }
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let outbox = Arc::new(Outbox::default());
        if let Some(stdin) = child.stdin.take() {
            let outbox = Arc::clone(&outbox);
            thread::spawn(move || pipes::fill_stdin(stdin, &outbox));
        }
        if let Some(stdout) = child.stdout.take() {
            let (inbox, names) = (Arc::clone(inbox), program.names.clone());
            thread::spawn(move || pipes::read_stdout(stdout, origin, &names, &inbox));
        }
        let is_shown = program.is_stderr_shown;
        let name = program.names.of(origin.node).to_owned();
        let stderr = child.stderr.take();
        let log_writer =
            stderr.map(|stderr| thread::spawn(move || pipes::keep_stderr(stderr, &name, log, is_shown)));
        Ok(Self { child, log_writer, outbox, unsent: Vec::new(), unsent_count: 0, is_paused: false })
    }

    /// Queues a line; `flush` sends it. Returns whether there was room for it.
    pub(crate) fn send(&mut self, line: &[u8]) -> bool {
        if self.outbox.waiting_bytes() + self.unsent.len() > BACKLOG_BYTES_MAX {
            return false;
        }
        let has_room = !self.is_paused || self.outbox.waiting() + self.unsent_count < MESSAGES_FOR_PAUSED_MAX;
        if has_room {
            self.unsent.extend_from_slice(line);
            self.unsent_count += 1;
        }
        has_room
    }

    /// Passes all queued lines to the writer thread.
    pub(crate) fn flush(&mut self) {
        if !self.unsent.is_empty() {
            self.outbox.append(&mut self.unsent, std::mem::take(&mut self.unsent_count));
        }
    }

    pub(crate) fn pause(&mut self) {
        self.is_paused = true;
        platform::set_paused(&self.child, true);
    }

    /// Resumes the process if it is paused.
    pub(crate) fn resume(&mut self) {
        self.is_paused = false;
        platform::set_paused(&self.child, false);
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Kills the process without waiting for it to exit, which a disk write may delay.
    pub(crate) fn kill(&mut self) {
        let _exited = self.child.kill();
        self.unsent.clear();
        self.unsent_count = 0;
        self.outbox.close();
    }

    /// Asks the process to exit by closing its stdin once the queue is drained.
    pub(crate) fn request_exit(&mut self) {
        self.resume();
        self.outbox.close();
    }

    /// Kills the process and waits for it to exit.
    pub(crate) fn end(&mut self) {
        self.kill();
        // An error means that the process is already gone.
        let _ = self.child.wait();
    }

    /// Returns the exit status if the process exits before `deadline`.
    pub(crate) fn wait_until(&mut self, deadline: Instant) -> Option<ExitStatus> {
        loop {
            if let Ok(Some(status)) = self.child.try_wait() {
                return Some(status);
            }
            if Instant::now() >= deadline {
                return None;
            }
            thread::sleep(POLL);
        }
    }

    /// Waits until all of the node's stderr has been written to its log file.
    pub(crate) fn wait_for_log(&self, deadline: Instant) {
        let is_writing = |writer: &JoinHandle<()>| !writer.is_finished();
        while self.log_writer.as_ref().is_some_and(is_writing) && Instant::now() < deadline {
            thread::sleep(POLL);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.end();
    }
}

/// Returns the command that starts `program` as a node. The spawning thread must outlive the node.
fn node_command(program: &Path) -> io::Result<Command> {
    if !cfg!(target_os = "linux") {
        return Ok(Command::new(program));
    }
    let mut command = Command::new(std::env::current_exe()?);
    command.arg(SUBCOMMAND).arg("--").arg(program);
    Ok(command)
}

/// Replaces this process with the node binary. Returns only on failure.
#[cfg(target_os = "linux")]
pub(crate) fn become_node(command: &[String]) -> io::Error {
    use std::os::unix::process::CommandExt as _;

    use rustix::process::{Signal, set_parent_process_death_signal};

    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        return error.into();
    }
    match command.split_first() {
        Some((program, arguments)) => Command::new(program).args(arguments).exec(),
        None => io::ErrorKind::InvalidInput.into(),
    }
}
