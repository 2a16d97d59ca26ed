//! Runs a server in a child process, so that a test can freeze it or skew its clock.

use std::{
    env,
    io::{self, BufRead as _, BufReader, Read as _},
    net::SocketAddr,
    path::Path,
    process::{Child, ChildStdout, Command, Stdio},
    thread,
};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::*;

/// Set in the child process: the data directory, the server's address and the cluster's addresses, one per line.
const SETTINGS: &str = "QUORATE_TEST_SERVER";

/// A server with a dashboard. The child process runs the current test, which must start with [`serve_if_child`].
pub(super) struct ServerProcess {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl ServerProcess {
    /// Starts the server at `address`. `skew` shifts its wall clock, as in `+10m`.
    pub(super) fn spawn(data: &Path, address: &str, cluster: &[String], skew: Option<&str>) -> Self {
        let program = env::current_exe().unwrap();
        let mut command = Command::new(&program);
        if let Some(skew) = skew {
            command = Command::new("faketime");
            command.args(["-m", "--exclude-monotonic", "-f", skew]).arg(program);
        }
        let directory = data.join(directory_name(address));
        command.args([thread::current().name().unwrap(), "--exact", "--ignored", "--nocapture"]);
        command.env(SETTINGS, format!("{}\n{address}\n{}", directory.display(), cluster.join("\n")));
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
        let output = BufReader::new(child.stdout.take().unwrap());
        Self { child, output }
    }

    /// Waits until the server has started, and returns the address of its dashboard. Call this only once.
    pub(super) fn wait_for_page(&mut self) -> SocketAddr {
        let mut lines = self.output.by_ref().lines().map(Result::unwrap);
        lines.find_map(|line| line.strip_prefix("page ")?.parse().ok()).expect("the server has exited")
    }

    pub(super) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        self.signal(Signal::CONT);
        // `wait` closes the child's input, which ends it. A signal would reach only `faketime`, not the server.
        let status = self.child.wait().unwrap();
        assert!(status.success() || thread::panicking(), "the server failed: {status}");
    }
}

/// In a [`ServerProcess`], runs the server until the test drops it, and returns true.
pub(super) fn serve_if_child() -> bool {
    let Ok(settings) = env::var(SETTINGS) else { return false };
    let settings: Vec<_> = settings.lines().collect();
    // The test may fail while the server still waits for its peers, so watch the input from the start.
    let parent = thread::spawn(|| {
        io::stdin().read_to_end(&mut Vec::new()).unwrap();
        std::process::exit(0);
    });
    let builder = server_in(Path::new(settings[0]), settings[1]).cluster(settings[2..].iter().copied());
    let server = start_one(builder.dashboard("127.0.0.1:0"));
    println!("\npage {}", server.dashboard_address().unwrap());
    parent.join().unwrap();
    true
}
